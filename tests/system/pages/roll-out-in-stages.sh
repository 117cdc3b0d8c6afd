page:roll-out-in-stages() {
    fleet --labels ring=lab
    publish 1.9.0
    has 1.9.0
    publish 2.0.0
    has 2.0.0
    run seed 'channel resume'
    run seed 'channel rollback editor'
    has 2.0.0
    run seed '--to 1.9.0'
    has 1.9.0
    on seed 'updraft channel yank editor 2.1.0 --undo'
    run seed
    has 2.2.0
}
