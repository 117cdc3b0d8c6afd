page:tutorial() {
    boot "$clean" seed peer
    install -D "$program" "$scratch/work/target/release/updraft"
    user seed
    user peer
    run anna@seed 'ssh B'
    on peer 'install target/release/updraft /usr/local/bin/'
    start anna@seed 'updraft seed' 'is up'
    run anna@seed 'scp hello.ticket'
    start anna@peer 'updraft peer' 'installed'
    run anna@peer cat
    run anna@seed 'updraft publish'
    until_on anna@peer 'grep "hello 2" ~/hello/current/hello.txt'
    run anna@peer 'updraft status'
    on anna@peer 'grep "hello 1" ~/hello/current/hello.txt'
    start anna@seed 'updraft peer' 'installed'
}
