page:update-tauri-apps() {
    local bundle=$scratch/work/src-tauri/target/release/bundle/appimage
    mkdir -p "$bundle"
    echo app >"$bundle/editor_2.0.0.AppImage"
    echo untrusted comment: signature | base64 >"$bundle/editor_2.0.0.AppImage.sig"
    seed
    run seed curl
    run peer
    on peer 'curl http://127.0.0.1:8888/feeds/tauri/editor/linux/x86_64/1.0.0 | grep 2.0.0'
}
