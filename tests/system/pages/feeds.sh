page:feeds() {
    seed
    on seed 'mkdir dist && echo app >dist/editor-2.0.0.AppImage'
    run seed 'updraft publish'
    run peer curl
    run seed
    proxy
    on peer "curl https://updates.example.org/${means[token/TOKEN]}/update | grep editor"
    on peer 'curl --disable --include https://updates.example.org/update | grep "^HTTP.* 401"'
}
