page:update-mac-apps() {
    seed
    proxy
    on seed 'python3 -m zipfile -c editor-2.0.0.zip build && cp editor-2.0.0.zip editor-2.0.0-arm64.zip'
    means[SIGNATURE]=$(head -c 64 /dev/zero | base64 -w 0)
    run seed
}
