page:rotate-a-key() {
    fleet
    answer seed 'rotate timestamp'
    on seed 'mkdir /media/alice && updraft key export targets --output /media/alice/targets.pem --move
        updraft key generate editor-2027 --keys /media/publisher && updraft key generate dave --keys /media/dave
        cp /media/publisher/editor-2027.pub /media/dave/dave.pub .'
    answer seed 'targets apply'
    means[9f0c2a7751be03d4]=$(key_of root)
    answer seed
    on seed 'updraft publish build --product editor --version 1.1.0 --key /media/publisher/editor-2027.pem'
    has 1.1.0
}
