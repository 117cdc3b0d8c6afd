# Alert rules for Prometheus: see docs/how-to/monitor-a-fleet.md
groups:
  - name: updraft-fleet
    rules:
      - alert: UpdraftChannelPaused
        expr: updraft_channel_paused == 1
        annotations:
          summary: "{{ $labels.product }}:{{ $labels.channel }} is paused or halted"
          description: "`updraft channel show` says why. After a halt, publish a fix. `updraft channel resume` ends a pause."
      - alert: UpdraftInstallsFail
        expr: sum by (product, channel) (updraft_fleet_nodes{state="failed"}) > 0
        for: 5m
        annotations:
          summary: "{{ $value }} machines could not install {{ $labels.product }}"
          description: "`updraft fleet --state failed` at the seed lists them."
      - alert: UpdraftServicesUnhealthy
        expr: sum by (product, channel) (updraft_fleet_nodes{state="unhealthy"}) > 0
        for: 2m
        annotations:
          summary: "{{ $labels.product }} fails its health check on {{ $value }} machines"
          description: "`updraft fleet --why` at the seed lists them, with their last lines of output."
      - alert: UpdraftMachinesBlocked
        expr: sum by (product, channel) (updraft_fleet_nodes{gate="machine"}) > 0
        for: 15m
        annotations:
          summary: "{{ $value }} machines lack free space or permissions for {{ $labels.product }}"
          description: "`updraft fleet --gate machine` at the seed lists them, with the reasons."
      - alert: UpdraftSeedDown
        expr: absent(updraft_fleet_gone)
        for: 10m
        annotations:
          summary: "Prometheus gets no metrics from the seed"
          description: "The seed is down, or Prometheus cannot reach it. `systemctl status updraft` at the seed says more."
      - alert: UpdraftMachinesGone
        expr: updraft_fleet_gone > 0
        for: 5m
        annotations:
          summary: "{{ $value }} machines no longer connect"
          description: "`updraft fleet --state gone` at the seed lists them. `updraft fleet forget` removes one."
      - alert: UpdraftRoleExpires
        expr: updraft_role_expires_in_seconds{role!~"timestamp|snapshot|channels|members"} < 30 * 86400
        annotations:
          summary: "The {{ $labels.role }} metadata expires in {{ $value | humanizeDuration }}"
          description: "Its key holders must sign it again: `updraft doctor` at the seed says how."

  - name: updraft-node
    rules:
      - alert: UpdraftHeadExpires
        expr: updraft_head_expires_in_seconds < 4 * 86400
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} will stop installing: its metadata expires in {{ $value | humanizeDuration }}"
          description: "The seed does not sign, or the machine cannot reach a peer."
      - alert: UpdraftNoNews
        expr: updraft_head_age_seconds > 86400
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} has had no new metadata from the seed for a day"
      - alert: UpdraftClockWrong
        expr: updraft_clock_trusted == 0
        for: 5m
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong; it installs nothing"
      - alert: UpdraftKeyStolen
        expr: updraft_equivocations > 0 or updraft_altered_releases > 0
        annotations:
          summary: "{{ $labels.instance }} has seen contradicting signatures"
          description: "A key was stolen, or two seeds use the same keys. `updraft status` says more."
