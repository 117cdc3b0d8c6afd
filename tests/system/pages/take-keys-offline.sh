page:take-keys-offline() {
    fleet
    on seed 'mkdir /media/alice /media/publisher'
    means[61d27a9e0d6c5b1f]=$(key_of root)
    answer seed 'generate carol'
    on seed 'cp /media/alice/alice.pub /media/bob/bob.pub /media/carol/carol.pub .'
    answer seed 'root sign'
    answer peer '--keys /media/bob'
    run seed
    on seed 'updraft publish build --product editor --version 1.1.0 --key /media/publisher/releases-editor.pem'
    has 1.1.0
}
