page:install-on-windows() {
    seed
    on seed 'cp build/editor build/editor.exe'
    run seed
}
