# Alerts with severity "page" are urgent, and those with severity "ticket" can wait until morning.
# docs/reference/failures.md has a runbook for each alert. "ringraft manual failures" prints that page.
groups:
  - name: ringraft
    rules:
      - alert: RingraftNoLeader
        expr: max by (job) (ringraft_raft_has_leader) < 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: The cluster has no leader. Writes are refused; workers keep running and keep their results.
          runbook: docs/reference/failures.md#no-leader
      - alert: RingraftNodeDown
        expr: up{job="ringraft"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not answer; another node failure may stop writes."
          runbook: docs/reference/failures.md#a-node-does-not-answer
      - alert: RingraftVoterBehind
        expr: max by (job) (ringraft_raft_applied_index) - on (job) group_right ringraft_raft_applied_index > 10000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind."
          runbook: docs/reference/failures.md#a-voter-is-behind
      - alert: RingraftSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(ringraft_raft_fsync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The 99th percentile of fsync time on {{ $labels.instance }} is {{ $value | humanizeDuration }}.
          runbook: docs/reference/failures.md#writes-are-slow
      - alert: RingraftElections
        expr: max by (job) (increase(ringraft_raft_leader_changes_total[15m])) > 3
        labels: {severity: ticket}
        annotations:
          summary: The leader changed {{ $value | humanize }} times in a quarter of an hour.
          runbook: docs/reference/failures.md#the-leader-keeps-changing
      - alert: RingraftClockSkew
        expr: abs(ringraft_time_seconds - timestamp(ringraft_time_seconds)) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off. Leases are not affected.
          runbook: docs/reference/failures.md#a-clock-is-wrong
      - alert: RingraftQueueOld
        expr: max by (job) (ringraft_queue_oldest_age_seconds) > 3600
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: The oldest item has waited for {{ $value | humanizeDuration }}.
          runbook: docs/reference/failures.md#work-waits
      - alert: RingraftNobodyCan
        expr: max by (job) (ringraft_jobs_pending{reason=~"NoMatchingWorker|Unsatisfiable"}) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} items are waiting, and no worker can run them."
          runbook: docs/reference/failures.md#work-waits
      - alert: RingraftWorkersGone
        expr: max by (job) (ringraft_workers{state="dead"}) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} workers are down."
          runbook: docs/reference/failures.md#a-node-does-not-answer
      - alert: RingraftWorkFails
        expr: >-
          max by (job) (increase(ringraft_jobs_finished_total{outcome="failed"}[30m])) >
          max by (job) (increase(ringraft_jobs_finished_total{outcome="completed"}[30m]))
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: More items failed than were completed in half an hour.
          runbook: docs/reference/failures.md#work-fails
      - alert: RingraftNothingPromoted
        expr: max by (job) (ringraft_training_unpromoted_seconds) > 172800
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: A campaign has trained for {{ $value | humanizeDuration }} without a promotion.
          runbook: docs/reference/failures.md#no-model-is-promoted
      - alert: RingraftFenced
        expr: max by (job) (increase(ringraft_leases_fenced_total[15m])) > 10
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} results were refused because their leases were lost; workers are unreachable for longer than a lease lasts."
          runbook: docs/reference/failures.md#leases-are-lost
      - alert: RingraftLoopStopped
        expr: ringraft_background_loops_failed > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} background loops of {{ $labels.instance }} have failed; see that node's log."
          runbook: docs/reference/failures.md#a-node-is-degraded
      - alert: RingraftFilesMissing
        expr: max by (job) (ringraft_data_files_missing) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} files that the state refers to are on no node."
          runbook: docs/reference/failures.md#files-are-missing
      - alert: RingraftStoreFailing
        expr: max by (job) (ringraft_data_store_failing) > 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "The object store fails, so uploads and backups wait. `ringraft status` has the reason."
          runbook: docs/reference/failures.md#the-object-store-fails
      - alert: RingraftDiskFilling
        expr: min by (job) (ringraft_data_disk_full_seconds) < 259200
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: A voter's disk will be full in {{ $value | humanizeDuration }}.
          runbook: docs/reference/failures.md#disks-fill-up
      - alert: RingraftDiskFull
        expr: ringraft_data_room_bytes == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has no room for files."
          runbook: docs/reference/failures.md#disks-fill-up
      - alert: RingraftSelfPlayPaused
        expr: max by (job) (ringraft_data_selfplay_paused) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Self-play is paused, because the voters have no disk space for more games.
          runbook: docs/reference/failures.md#disks-fill-up
      # The two alerts below cover every kind of problem that has no alert of its own above.
      - alert: RingraftError
        expr: >-
          max by (job, kind) (ringraft_problems{severity="error",
          kind!~"voter_down|files_missing|store_failing|disks_full"}) > 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} errors of the kind {{ $labels.kind }}. `ringraft status` has the cause and the fix."
          runbook: docs/reference/failures.md#the-list-of-problems
      - alert: RingraftWarning
        expr: >-
          max by (job, kind) (ringraft_problems{severity="warning",
          kind!~"workers_down|no_worker|disk_filling"}) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} warnings of the kind {{ $labels.kind }}. `ringraft status` has the cause and the fix."
          runbook: docs/reference/failures.md#the-list-of-problems
