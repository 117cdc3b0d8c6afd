page:install() {
    boot "$clean" seed peer
    cp "$package" "$scratch/work/"
    run seed 'updraft ticket'
    on peer 'apt-get install ./*.deb'
    run peer 'setup peer'
    listed peer
    run peer userdel
    install -D "$program" "$scratch/work/target/release/updraft"
    cp -r --parents node/packaging "$scratch/work/"
    run peer
    on peer 'updraft setup peer --join editor.ticket --subscribe editor=/opt/editor'
}
