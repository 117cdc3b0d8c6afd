page:share-the-dashboard() {
    seed
    user seed
    on seed 'useradd --system --user-group oauth2-proxy'
    write seed /etc/systemd/system/updraft-dashboard.service
    run seed
    # The test `team` has the real proxy.
    local request='curl --disable -f --unix-socket /run/updraft-dashboard/http.sock -H "X-Forwarded-Email: anna@example.org" http://updates.example.org/v1/status'
    until_on seed "sudo -u oauth2-proxy $request"
    on seed "if sudo -u anna $request; then exit 1; fi"
}
