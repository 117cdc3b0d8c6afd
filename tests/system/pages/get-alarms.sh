page:get-alarms() {
    seed
    on seed "printf '#!/bin/sh\ncat >/var/lib/updraft/mail\n' >/usr/sbin/sendmail && chmod +x /usr/sbin/sendmail"
    { echo '[[notify]]' && shown 'command = ['; } | on seed 'cat >>/var/lib/updraft/updraft.toml && systemctl restart updraft'
    run seed
    on seed 'grep "^Subject: Updraft" /var/lib/updraft/mail'
}
