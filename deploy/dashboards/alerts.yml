# Example alert rules. Tune the thresholds for your cluster.
groups:
  - name: nube
    rules:
      - alert: NubeNoLeader
        expr: max(nube_raft_has_leader) == 0 or absent(nube_raft_has_leader)
        for: 15s
        labels: {severity: page}
        annotations:
          summary: No controller knows a leader; nothing can be changed.
          todo: Run `cloudctl doctor`; a majority of the controllers must run.
      - alert: NubeControllerDown
        expr: up{job="nube-controller"} == 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: Controller {{ $labels.instance }} does not answer.
          todo: Bring it back before another one fails.
      - alert: NubeFailover
        expr: increase(nube_raft_leader_changes_total[10m]) >= 2
        labels: {severity: ticket}
        annotations:
          summary: Leadership changed {{ $value }} times within ten minutes.
          todo: Check the disks and the network between the controllers.
      - alert: NubeDiskFull
        expr: nube_raft_storage_full == 1
        labels: {severity: page}
        annotations:
          summary: The log of {{ $labels.instance }} waits for disk space.
          todo: Free some space; nothing is lost, and writes resume automatically.
      - alert: NubeDiskFilling
        expr: nube_disk_free_bytes / nube_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Less than a tenth of the disk of {{ $labels.instance }} is free.
          todo: Free some space, or move the data directory.
      - alert: NubeMemberBehind
        expr: max by (member) (nube_raft_member_lag_entries) > 10000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Member {{ $labels.member }} is {{ $value }} entries behind.
          todo: Check its disk and its log; it does not count as a spare.
      - alert: NubeNodeUnreachable
        expr: max(nube_nodes{state="unreachable"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} hosts are unreachable; their guests are left alone."
          todo: Run `cloudctl doctor`, and check the host and its agent.
      - alert: NubeAgentWithoutLeader
        expr: nube_agent_has_leader == 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: The agent of {{ $labels.instance }} has no leader.
          todo: Check the network from the host to the controllers.
      - alert: NubeWritesFail
        expr: sum(rate(nube_proposals_total{result="failed"}[5m])) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} log entries per second end without an outcome."
          todo: Check the leader's log, and look for leader changes.
      - alert: NubeSlowWrites
        expr: histogram_quantile(0.99, sum by (le) (rate(nube_proposal_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: One in a hundred changes takes more than {{ $value }} s.
          todo: Run `cloudctl doctor` on the controllers; it measures their disks.
      - alert: NubeClockWrong
        expr: abs(nube_clock_offset_seconds) > 0.5
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: The clock of {{ $labels.instance }} is {{ $value }} s off from the other controllers'.
          todo: Check its time service (NTP). Replicated time and bills do not follow it.
      - alert: NubeClocksDisagree
        expr: nube_clock_agreeing_voters == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: No majority of the controllers' clocks agrees; replicated time advances unchecked.
          todo: Check the time service (NTP) of every controller.
      - alert: NubeProblems
        expr: max(nube_problems{severity="failure"}) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: The cluster lists {{ $value }} failures.
          todo: Run `cloudctl status`, which names the next step for each.
      - alert: NubeBackupsFail
        expr: max(nube_backup_schedules_failing) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} backup schedules fail."
          todo: Run `cloudctl operation list --all-projects -o wide`.
      - alert: NubeMovesFail
        expr: max(delta(nube_moves{state="failed"}[1h])) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "Moves have failed in the last hour."
          todo: Run `cloudctl operation list --all-projects -o wide`.
      - alert: NubeWebhooksFail
        expr: max(nube_webhooks_failing) > 0 and max(nube_webhook_messages_pending) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} webhooks do not accept their messages."
          todo: Run `cloudctl webhook list` in the projects that have webhooks.
      - alert: NubeMailFails
        expr: max(nube_mails_failing) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} mails are not delivered."
          todo: Run `cloudctl mail list`.
      - alert: NubeSiteCertificateFails
        expr: max(nube_site_certificate_failures) > 0
        for: 6h
        labels: {severity: ticket}
        annotations:
          summary: "The site's certificate is not issued or renewed."
          todo: Run `cloudctl site show`.
      - alert: NubeScalingGroupsStuck
        expr: max(nube_scaling_groups{state=~"blocked|gave_up"}) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} scaling groups cannot reach their size."
          todo: Check the free capacity with `cloudctl node list`.
