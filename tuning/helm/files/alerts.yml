# Prometheus alert rules for what only corestone reports. Load them beside etcd's mixin.
# docs/monitoring.md gives the remedy for each. The label `job` identifies a cluster.
# Edit tuning/monitoring/alerts.yml, and copy it to tuning/helm/files/alerts.yml.
groups:
  - name: corestone
    rules:
      - alert: CorestoneStoreCorrupt
        expr: corestone_store_corrupt > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The store of {{ $labels.instance }} is corrupt. Replace the member, or salvage it if it has no peers."

      - alert: CorestoneAlarmActive
        expr: >-
          max by (job, alarm_type, server_id) (
            etcd_debugging_server_alarms and on (job, instance) corestone_build_info
          ) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Member {{ $labels.server_id }} of {{ $labels.job }} has raised the {{ $labels.alarm_type }} alarm."

      - alert: CorestoneKeyspaceFailed
        expr: max by (job, instance, keyspace) (corestone_keyspace_state{keyspace!="default",state="failed"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} has failed on {{ $labels.instance }}. Read its log."

      - alert: CorestoneKeyspaceNoQuorum
        expr: max by (job, instance, keyspace) (corestone_keyspace_state{keyspace!="default",state="no_quorum"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} has no leader at {{ $labels.instance }}. Run corestone ctl cluster check."

      - alert: CorestoneKeyspaceAlarmed
        expr: max by (job, instance, keyspace) (corestone_keyspace_state{keyspace!="default",state="alarmed"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} is full or has an alarm at {{ $labels.instance }}. Run corestone ctl alarm list."

      - alert: CorestoneKeyspaceCatchingUp
        expr: max by (job, instance, keyspace) (corestone_keyspace_state{keyspace!="default",state="catching_up"}) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} is still catching up on {{ $labels.instance }}. Stop no other member."

      # increase() misses what a process counted before its first scrape. The other two terms cover a new
      # series and a restart.
      - alert: CorestoneCorruptPagesFound
        expr: >-
          increase(corestone_pages_broken_total[1h]) > 0
          or (corestone_pages_broken_total > 0 unless last_over_time(corestone_pages_broken_total[1h] offset 1h))
          or (corestone_pages_broken_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found corrupt pages in the last hour. Check its disk."

      - alert: CorestoneStoreReseeded
        expr: >-
          increase(corestone_store_reseeds_total[1h]) > 0
          or (corestone_store_reseeds_total > 0 unless last_over_time(corestone_store_reseeds_total[1h] offset 1h))
          or (corestone_store_reseeds_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} discarded its store to fetch another member's. Check its disk and memory."

      - alert: CorestoneRollbackRecoveryStuck
        expr: corestone_rollback_recovery_in_progress > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot finish recovering from an old copy of its data directory. Start the voters that its log names."

      - alert: CorestoneCheckpointsDelayWrites
        expr: rate(corestone_apply_waits_total[5m]) / rate(corestone_steps_total[5m]) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Writes on {{ $labels.instance }} wait for checkpoints. Its disk is too slow for the write rate."

      - alert: CorestoneHistoryCutShort
        expr: increase(corestone_early_compactions_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} compacts history before its retention has passed. Raise the quota, or shorten the retention."

      - alert: CorestoneAlarmEnded
        expr: increase(corestone_alarms_ended_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has ended a NOSPACE alarm, under which writes were refused. Find out what filled the store."

      - alert: CorestoneAppendsRefused
        expr: increase(corestone_appends_refused_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses appends, because a store is nearly full. Add consumers, compact, or raise the limit."

      - alert: CorestoneDiskStalled
        expr: corestone_disk_stalled > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} does not respond. Check the disk, its load and its I/O limits."

      - alert: CorestoneMemoryBudgetExceeded
        expr: sum without (kind) (corestone_memory_used_bytes) > 1.1 * corestone_memory_budget_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} needs more memory than its budget. Raise its memory limit and its budget."

      - alert: CorestoneKernelDropsPages
        expr: rate(corestone_page_cache_major_faults_total[5m]) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The kernel drops pages that {{ $labels.instance }} counts on. Lower its memory budget, or free memory on its host."

      # More than one step in 20 s takes longer than 131 ms, which exceeds the default heartbeat interval.
      - alert: CorestoneEventLoopStalls
        expr: >-
          rate(corestone_step_duration_seconds_count[5m])
          - ignoring (le) rate(corestone_step_duration_seconds_bucket{le="0.131072"}[5m])
          > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "An event loop of {{ $labels.instance }} stalls. Check for CPU throttling, swapping and major page faults."

      - alert: CorestoneOverloaded
        expr: max without (core) (rate(corestone_core_busy_seconds_total[5m])) > 0.85
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A core of {{ $labels.instance }} is full. corestone_keyspace_core shows which keyspaces it runs."

      - alert: CorestoneStandbyLagging
        expr: corestone_standby_lag_seconds > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is over 30 s behind its source. Run `corestone ctl follow status`."

      - alert: CorestoneAuditLinesDropped
        expr: >-
          increase(corestone_audit_lines_dropped_total[1h]) > 0
          or (corestone_audit_lines_dropped_total > 0 unless last_over_time(corestone_audit_lines_dropped_total[1h] offset 1h))
          or (corestone_audit_lines_dropped_total > 0 and on (job, instance) time() - process_start_time_seconds < 3600)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} dropped lines of its audit log. Check the disk of --audit-log."

      - alert: CorestoneFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) corestone_build_info
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its file descriptors. Raise the limit, or find the client that leaks connections."

      - alert: CorestoneCertificateExpiresSoon
        expr: corestone_certificate_renewal_due > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.subject }} in --{{ $labels.flag }} of {{ $labels.instance }} expires soon. Replace it."

      - alert: CorestoneCertificateExpiring
        expr: corestone_certificate_expiry_timestamp_seconds - time() < 3 * 86400 and corestone_certificate_renewal_due > 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.subject }} in --{{ $labels.flag }} of {{ $labels.instance }} expires within 3 days, or has expired. Replace it."

      - alert: CorestoneCertificateFileUnusable
        expr: corestone_certificate_files_unusable > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} would not start with its present --{{ $labels.flag }}. Correct the file that its log names."

      - alert: CorestonePeerReconnectRefused
        expr: corestone_peer_reconnect_refused > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "TLS fails on a new connection from {{ $labels.instance }} to member {{ $labels.To }}. Restart no member, and run `corestone ctl cluster check`."

      - alert: CorestoneClocksDiffer
        expr: abs(corestone_peer_clock_offset_seconds) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The clocks of {{ $labels.instance }} and of member {{ $labels.To }} differ by over 1 s. Synchronize them."

      - alert: CorestoneMixedReleases
        expr: count by (job) (count by (job, release) (corestone_build_info)) > 1
        for: 6h
        labels:
          severity: info
        annotations:
          summary: "The members of {{ $labels.job }} run different releases. Finish the upgrade."

      - alert: CorestoneClusterVersionNotRaised
        expr: max by (job) (corestone_cluster_version) < min by (job) (corestone_cluster_version_max)
        for: 1d
        labels:
          severity: info
        annotations:
          summary: "All members of {{ $labels.job }} support a higher cluster version. Run `corestone ctl cluster upgrade`."

  # These need a scrape of `corestone backup run --listen-metrics`.
  - name: corestone-backup
    rules:
      - alert: CorestoneBackupNotRestorable
        expr: corestone_backup_restorable == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The archive of keyspace {{ $labels.keyspace }} lacks a file that a restore of its current data needs. Read the backup's log."

      - alert: CorestoneBackupLagging
        expr: corestone_backup_lag_seconds > 60
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The archive of keyspace {{ $labels.keyspace }} is over 60 s behind. Read the backup's log."

      - alert: CorestoneBackupFilesMissing
        expr: corestone_backup_missing_files > 0
        labels:
          severity: warning
        annotations:
          summary: "The archive of keyspace {{ $labels.keyspace }} has lost files. Run `corestone backup verify`."

      - alert: CorestoneBackupGap
        expr: increase(corestone_backup_gaps_total[1h]) > 0 or (corestone_backup_gaps_total > 0 unless corestone_backup_gaps_total offset 1h)
        labels:
          severity: warning
        annotations:
          summary: "The archive of keyspace {{ $labels.keyspace }} has a gap or a new timeline. Run `corestone backup list`."

      - alert: CorestoneBackupClockWrong
        expr: corestone_backup_clock_trusted == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Restores of keyspace {{ $labels.keyspace }} to the current time are refused. Check the clocks of the backup's host and storage."

      - alert: CorestoneBackupKeyspacesUnknown
        expr: corestone_backup_keyspace_list_age_seconds > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot list the keyspaces, so new ones are not backed up. Check its --endpoints."

      - alert: CorestoneBackupDown
        expr: up == 0 and on (job, instance) max_over_time(corestone_backup_keyspace_list_age_seconds[7d])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The continuous backup at {{ $labels.instance }} is down. Read the end of its log, and start it."
