page:update-electron-apps() {
    local files
    for files in Releases/releases.linux.json dist/latest-linux.yml; do
        mkdir "$scratch/work/${files%/*}" && echo index >"$scratch/work/$files"
    done
    # The page shows two ways to publish one version.
    seed
    run seed 'publish Releases'
    boot "$installed" seed
    seed
    on seed 'cp Releases/* dist/'
    run seed 'publish upload'
    write peer /var/lib/updraft/updraft.toml
    run peer
}
