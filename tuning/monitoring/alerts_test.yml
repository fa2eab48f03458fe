# Tests of alerts.yml: `promtool test rules alerts_test.yml`. In each, one member or cluster has the
# fault, and the others must stay quiet.
rule_files:
  - alerts.yml
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - { series: 'corestone_store_corrupt{job="c",instance="a"}', values: 0 0 1x5 }
      - { series: 'corestone_store_corrupt{job="c",instance="b"}', values: 0x7 }
    alert_rule_test:
      - { alertname: CorestoneStoreCorrupt, eval_time: 1m, exp_alerts: [] }
      - alertname: CorestoneStoreCorrupt
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a }
            exp_annotations:
              summary: "The store of a is corrupt. Replace the member, or salvage it if it has no peers."

  - interval: 1m
    input_series:
      - { series: 'etcd_debugging_server_alarms{job="c",instance="a",alarm_type="NOSPACE",server_id="7f"}', values: _ _ 1x3 stale }
      - { series: 'etcd_debugging_server_alarms{job="c",instance="b",alarm_type="NOSPACE",server_id="7f"}', values: _ _ 1x3 stale }
      - { series: 'etcd_debugging_server_alarms{job="etcd",instance="e",alarm_type="NOSPACE",server_id="1"}', values: 1x9 }
      - { series: 'corestone_build_info{job="c",instance="a",release="0.2.0"}', values: 1x9 }
      - { series: 'corestone_build_info{job="c",instance="b",release="0.2.0"}', values: 1x9 }
    alert_rule_test:
      - { alertname: CorestoneAlarmActive, eval_time: 1m, exp_alerts: [] }
      - alertname: CorestoneAlarmActive
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, alarm_type: NOSPACE, server_id: 7f }
            exp_annotations:
              summary: "Member 7f of c has raised the NOSPACE alarm."
      - { alertname: CorestoneAlarmActive, eval_time: 8m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - { series: 'corestone_pages_broken_total{job="c",instance="a"}', values: 0x4 2x90 }
      - { series: 'corestone_pages_broken_total{job="c",instance="b"}', values: 0x95 }
    alert_rule_test:
      - { alertname: CorestoneCorruptPagesFound, eval_time: 3m, exp_alerts: [] }
      - alertname: CorestoneCorruptPagesFound
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a found corrupt pages in the last hour. Check its disk."
      - { alertname: CorestoneCorruptPagesFound, eval_time: 80m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - { series: 'corestone_store_reseeds_total{job="c",instance="a"}', values: 0x4 1x90 }
      - { series: 'corestone_store_reseeds_total{job="c",instance="b"}', values: 0x95 }
    alert_rule_test:
      - { alertname: CorestoneStoreReseeded, eval_time: 3m, exp_alerts: [] }
      - alertname: CorestoneStoreReseeded
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a discarded its store to fetch another member's. Check its disk and memory."
      - { alertname: CorestoneStoreReseeded, eval_time: 80m, exp_alerts: [] }

  # a counted before its first scrape, b restarted and counted as many again, and c only missed scrapes.
  - interval: 1m
    input_series:
      - { series: 'corestone_pages_broken_total{job="c",instance="a"}', values: _x130 2x80 }
      - { series: 'corestone_pages_broken_total{job="c",instance="b"}', values: 2x210 }
      - { series: 'process_start_time_seconds{job="c",instance="b"}', values: 0x129 7800x80 }
      - { series: 'corestone_pages_broken_total{job="c",instance="c"}', values: 2x70 stale _x9 2x130 }
    alert_rule_test:
      - alertname: CorestoneCorruptPagesFound
        eval_time: 135m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a found corrupt pages in the last hour. Check its disk."
          - exp_labels: { severity: warning, job: c, instance: b }
            exp_annotations:
              summary: "b found corrupt pages in the last hour. Check its disk."
      - { alertname: CorestoneCorruptPagesFound, eval_time: 200m, exp_alerts: [] }

  # a counted before its first scrape, b restarted and counted as many again, and c only missed scrapes.
  - interval: 1m
    input_series:
      - { series: 'corestone_store_reseeds_total{job="c",instance="a"}', values: _x130 2x80 }
      - { series: 'corestone_store_reseeds_total{job="c",instance="b"}', values: 2x210 }
      - { series: 'process_start_time_seconds{job="c",instance="b"}', values: 0x129 7800x80 }
      - { series: 'corestone_store_reseeds_total{job="c",instance="c"}', values: 2x70 stale _x9 2x130 }
    alert_rule_test:
      - alertname: CorestoneStoreReseeded
        eval_time: 135m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a discarded its store to fetch another member's. Check its disk and memory."
          - exp_labels: { severity: warning, job: c, instance: b }
            exp_annotations:
              summary: "b discarded its store to fetch another member's. Check its disk and memory."
      - { alertname: CorestoneStoreReseeded, eval_time: 200m, exp_alerts: [] }

  # a counted before its first scrape, b restarted and counted as many again, and c only missed scrapes.
  - interval: 1m
    input_series:
      - { series: 'corestone_audit_lines_dropped_total{job="c",instance="a"}', values: _x130 2x80 }
      - { series: 'corestone_audit_lines_dropped_total{job="c",instance="b"}', values: 2x210 }
      - { series: 'process_start_time_seconds{job="c",instance="b"}', values: 0x129 7800x80 }
      - { series: 'corestone_audit_lines_dropped_total{job="c",instance="c"}', values: 2x70 stale _x9 2x130 }
    alert_rule_test:
      - alertname: CorestoneAuditLinesDropped
        eval_time: 135m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a dropped lines of its audit log. Check the disk of --audit-log."
          - exp_labels: { severity: warning, job: c, instance: b }
            exp_annotations:
              summary: "b dropped lines of its audit log. Check the disk of --audit-log."
      - { alertname: CorestoneAuditLinesDropped, eval_time: 200m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - { series: 'corestone_rollback_recovery_in_progress{job="c",instance="a"}', values: 1x9 }
      - { series: 'corestone_rollback_recovery_in_progress{job="c",instance="b"}', values: 1x2 0x7 }
    alert_rule_test:
      - { alertname: CorestoneRollbackRecoveryStuck, eval_time: 2m, exp_alerts: [] }
      - alertname: CorestoneRollbackRecoveryStuck
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a }
            exp_annotations:
              summary: "a cannot finish recovering from an old copy of its data directory. Start the voters that its log names."

  - interval: 1m
    input_series:
      - { series: 'corestone_apply_waits_total{job="c",instance="a"}', values: 0+2000x30 }
      - { series: 'corestone_steps_total{job="c",instance="a"}', values: 0+10000x30 }
      - { series: 'corestone_apply_waits_total{job="c",instance="b"}', values: 0+500x30 }
      - { series: 'corestone_steps_total{job="c",instance="b"}', values: 0+10000x30 }
    alert_rule_test:
      - { alertname: CorestoneCheckpointsDelayWrites, eval_time: 10m, exp_alerts: [] }
      - alertname: CorestoneCheckpointsDelayWrites
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "Writes on a wait for checkpoints. Its disk is too slow for the write rate."

  - interval: 1m
    input_series:
      - { series: 'corestone_early_compactions_total{job="c",instance="a"}', values: 0x10 1x90 }
    alert_rule_test:
      - { alertname: CorestoneHistoryCutShort, eval_time: 5m, exp_alerts: [] }
      - alertname: CorestoneHistoryCutShort
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a compacts history before its retention has passed. Raise the quota, or shorten the retention."
      - { alertname: CorestoneHistoryCutShort, eval_time: 90m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - { series: 'corestone_alarms_ended_total{job="c",instance="a"}', values: 0x10 1x90 }
    alert_rule_test:
      - { alertname: CorestoneAlarmEnded, eval_time: 5m, exp_alerts: [] }
      - alertname: CorestoneAlarmEnded
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a has ended a NOSPACE alarm, under which writes were refused. Find out what filled the store."
      - { alertname: CorestoneAlarmEnded, eval_time: 90m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - { series: 'corestone_appends_refused_total{job="c",instance="a"}', values: 0x10 1x30 }
    alert_rule_test:
      - { alertname: CorestoneAppendsRefused, eval_time: 5m, exp_alerts: [] }
      - alertname: CorestoneAppendsRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a refuses appends, because a store is nearly full. Add consumers, compact, or raise the limit."
      - { alertname: CorestoneAppendsRefused, eval_time: 30m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - { series: 'corestone_step_duration_seconds_count{job="c",instance="a"}', values: 0+10000x30 }
      - { series: 'corestone_step_duration_seconds_bucket{job="c",instance="a",le="0.131072"}', values: 0+9990x30 }
      - { series: 'corestone_step_duration_seconds_count{job="c",instance="b"}', values: 0+10000x30 }
      - { series: 'corestone_step_duration_seconds_bucket{job="c",instance="b",le="0.131072"}', values: 0+9999x30 }
    alert_rule_test:
      - { alertname: CorestoneEventLoopStalls, eval_time: 5m, exp_alerts: [] }
      - alertname: CorestoneEventLoopStalls
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "An event loop of a stalls. Check for CPU throttling, swapping and major page faults."

  - interval: 1m
    input_series:
      - { series: 'corestone_core_busy_seconds_total{job="c",instance="a",core="0"}', values: 0+1x30 }
      - { series: 'corestone_core_busy_seconds_total{job="c",instance="a",core="1"}', values: 0+57x30 }
      - { series: 'corestone_core_busy_seconds_total{job="c",instance="b",core="0"}', values: 0+45x30 }
      - { series: 'corestone_core_busy_seconds_total{job="c",instance="b",core="1"}', values: 0+45x30 }
    alert_rule_test:
      - { alertname: CorestoneOverloaded, eval_time: 10m, exp_alerts: [] }
      - alertname: CorestoneOverloaded
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "A core of a is full. corestone_keyspace_core shows which keyspaces it runs."

  - interval: 1m
    input_series:
      - { series: 'process_open_fds{job="c",instance="a"}', values: 900x15 }
      - { series: 'process_max_fds{job="c",instance="a"}', values: 1024x15 }
      - { series: 'corestone_build_info{job="c",instance="a",release="0.2.0"}', values: 1x15 }
      - { series: 'process_open_fds{job="c",instance="b"}', values: 700x15 }
      - { series: 'process_max_fds{job="c",instance="b"}', values: 1024x15 }
      - { series: 'corestone_build_info{job="c",instance="b",release="0.2.0"}', values: 1x15 }
      - { series: 'process_open_fds{job="other",instance="o"}', values: 1000x15 }
      - { series: 'process_max_fds{job="other",instance="o"}', values: 1024x15 }
    alert_rule_test:
      - { alertname: CorestoneFileDescriptorsLow, eval_time: 5m, exp_alerts: [] }
      - alertname: CorestoneFileDescriptorsLow
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a uses over 80 % of its file descriptors. Raise the limit, or find the client that leaks connections."

  # a has 20 days left, and b has 2. d has a certificate of 24 hours, and e is renewed just as that is due.
  - interval: 1m
    input_series:
      - { series: 'corestone_certificate_expiry_timestamp_seconds{job="c",instance="a",flag="cert-file",kind="certificate",subject="/CN=a"}', values: 1728000x20 }
      - { series: 'corestone_certificate_renewal_due{job="c",instance="a",flag="cert-file",kind="certificate",subject="/CN=a"}', values: 1x20 }
      - { series: 'corestone_certificate_expiry_timestamp_seconds{job="c",instance="b",flag="cert-file",kind="certificate",subject="/CN=b"}', values: 172800x20 }
      - { series: 'corestone_certificate_renewal_due{job="c",instance="b",flag="cert-file",kind="certificate",subject="/CN=b"}', values: 1x20 }
      - { series: 'corestone_certificate_expiry_timestamp_seconds{job="c",instance="d",flag="cert-file",kind="certificate",subject="/CN=d"}', values: 86400x20 }
      - { series: 'corestone_certificate_renewal_due{job="c",instance="d",flag="cert-file",kind="certificate",subject="/CN=d"}', values: 0x20 }
      - { series: 'corestone_certificate_expiry_timestamp_seconds{job="c",instance="e",flag="cert-file",kind="certificate",subject="/CN=e"}', values: 1296000x20 }
      - { series: 'corestone_certificate_renewal_due{job="c",instance="e",flag="cert-file",kind="certificate",subject="/CN=e"}', values: 0x15 1 1 0x3 }
    alert_rule_test:
      - { alertname: CorestoneCertificateExpiresSoon, eval_time: 10m, exp_alerts: [] }
      - alertname: CorestoneCertificateExpiresSoon
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a, flag: cert-file, kind: certificate, subject: /CN=a }
            exp_annotations:
              summary: "The certificate /CN=a in --cert-file of a expires soon. Replace it."
          - exp_labels: { severity: warning, job: c, instance: b, flag: cert-file, kind: certificate, subject: /CN=b }
            exp_annotations:
              summary: "The certificate /CN=b in --cert-file of b expires soon. Replace it."
      - alertname: CorestoneCertificateExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: b, flag: cert-file, kind: certificate, subject: /CN=b }
            exp_annotations:
              summary: "The certificate /CN=b in --cert-file of b expires within 3 days, or has expired. Replace it."

  - interval: 1m
    input_series:
      - { series: 'corestone_certificate_files_unusable{job="c",instance="a",flag="cert-file"}', values: 1x20 }
      - { series: 'corestone_certificate_files_unusable{job="c",instance="b",flag="cert-file"}', values: 0x18 1 1 }
      - { series: 'corestone_peer_reconnect_refused{job="c",instance="a",To="b2"}', values: 1x20 }
      - { series: 'corestone_peer_reconnect_refused{job="c",instance="a",To="c3"}', values: 0x20 }
      - { series: 'corestone_peer_clock_offset_seconds{job="c",instance="a",To="b2"}', values: -600x20 }
      - { series: 'corestone_peer_clock_offset_seconds{job="c",instance="a",To="c3"}', values: 0.5x20 }
    alert_rule_test:
      - alertname: CorestoneCertificateFileUnusable
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a, flag: cert-file }
            exp_annotations:
              summary: "a would not start with its present --cert-file. Correct the file that its log names."
      - alertname: CorestonePeerReconnectRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a, To: b2 }
            exp_annotations:
              summary: "TLS fails on a new connection from a to member b2. Restart no member, and run `corestone ctl cluster check`."
      - alertname: CorestoneClocksDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a, To: b2 }
            exp_annotations:
              summary: "The clocks of a and of member b2 differ by over 1 s. Synchronize them."

  - interval: 5m
    input_series:
      - { series: 'corestone_build_info{job="c",instance="a",release="0.1.0"}', values: 1x90 }
      - { series: 'corestone_build_info{job="c",instance="b",release="0.2.0"}', values: 1x90 }
      - { series: 'corestone_build_info{job="d",instance="a",release="0.2.0"}', values: 1x90 }
      - { series: 'corestone_build_info{job="d",instance="b",release="0.2.0"}', values: 1x90 }
    alert_rule_test:
      - { alertname: CorestoneMixedReleases, eval_time: 5h, exp_alerts: [] }
      - alertname: CorestoneMixedReleases
        eval_time: 7h
        exp_alerts:
          - exp_labels: { severity: info, job: c }
            exp_annotations:
              summary: "The members of c run different releases. Finish the upgrade."

  - interval: 5m
    input_series:
      - { series: 'corestone_cluster_version{job="c",instance="a"}', values: 1x310 }
      - { series: 'corestone_cluster_version_max{job="c",instance="a"}', values: 2x310 }
      - { series: 'corestone_cluster_version{job="d",instance="a"}', values: 1x310 }
      - { series: 'corestone_cluster_version_max{job="d",instance="a"}', values: 2x310 }
      - { series: 'corestone_cluster_version_max{job="d",instance="b"}', values: 1x310 }
    alert_rule_test:
      - { alertname: CorestoneClusterVersionNotRaised, eval_time: 20h, exp_alerts: [] }
      - alertname: CorestoneClusterVersionNotRaised
        eval_time: 25h
        exp_alerts:
          - exp_labels: { severity: info, job: c }
            exp_annotations:
              summary: "All members of c support a higher cluster version. Run `corestone ctl cluster upgrade`."

  - interval: 1m
    input_series:
      - { series: 'corestone_disk_stalled{job="c",instance="a"}', values: 0 0 1x5 }
      - { series: 'corestone_disk_stalled{job="c",instance="b"}', values: 0 0 1 0x4 }
    alert_rule_test:
      - { alertname: CorestoneDiskStalled, eval_time: 2m, exp_alerts: [] }
      - alertname: CorestoneDiskStalled
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a }
            exp_annotations:
              summary: "The disk of a does not respond. Check the disk, its load and its I/O limits."

  - interval: 1m
    input_series:
      - { series: 'corestone_memory_budget_bytes{job="c",instance="a"}', values: 1000x15 }
      - { series: 'corestone_memory_used_bytes{job="c",instance="a",kind="log"}', values: 700x15 }
      - { series: 'corestone_memory_used_bytes{job="c",instance="a",kind="dirty_pages"}', values: 500x15 }
      - { series: 'corestone_memory_budget_bytes{job="c",instance="b"}', values: 1000x15 }
      - { series: 'corestone_memory_used_bytes{job="c",instance="b",kind="log"}', values: 100x15 }
      - { series: 'corestone_memory_used_bytes{job="c",instance="b",kind="resident_pages"}', values: 900x15 }
    alert_rule_test:
      - { alertname: CorestoneMemoryBudgetExceeded, eval_time: 5m, exp_alerts: [] }
      - alertname: CorestoneMemoryBudgetExceeded
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a needs more memory than its budget. Raise its memory limit and its budget."

  - interval: 1m
    input_series:
      - { series: 'corestone_page_cache_major_faults_total{job="c",instance="a"}', values: 0+600x30 }
      - { series: 'corestone_page_cache_major_faults_total{job="c",instance="b"}', values: 0+6x30 }
    alert_rule_test:
      - { alertname: CorestoneKernelDropsPages, eval_time: 10m, exp_alerts: [] }
      - alertname: CorestoneKernelDropsPages
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "The kernel drops pages that a counts on. Lower its memory budget, or free memory on its host."

  - interval: 1m
    input_series:
      - { series: 'corestone_standby_lag_seconds{job="c",instance="a"}', values: 0+60x10 }
      - { series: 'corestone_standby_lag_seconds{job="c",instance="b"}', values: 0 60 90 0.005x7 }
    alert_rule_test:
      - { alertname: CorestoneStandbyLagging, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneStandbyLagging
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a is over 30 s behind its source. Run `corestone ctl follow status`."

  - interval: 1m
    input_series:
      - { series: 'corestone_audit_lines_dropped_total{job="c",instance="a"}', values: 0x5 40x90 }
      - { series: 'corestone_audit_lines_dropped_total{job="c",instance="b"}', values: 0x96 }
    alert_rule_test:
      - { alertname: CorestoneAuditLinesDropped, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneAuditLinesDropped
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a dropped lines of its audit log. Check the disk of --audit-log."
      - { alertname: CorestoneAuditLinesDropped, eval_time: 80m, exp_alerts: [] }

  - interval: 1m
    input_series:
      - { series: 'corestone_backup_restorable{job="c",instance="a",keyspace="k"}', values: 1 0x20 }
      - { series: 'corestone_backup_restorable{job="c",instance="b",keyspace="k"}', values: 1 0 0 1x18 }
    alert_rule_test:
      - { alertname: CorestoneBackupNotRestorable, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneBackupNotRestorable
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "The archive of keyspace k lacks a file that a restore of its current data needs. Read the backup's log."

  - interval: 1m
    input_series:
      - { series: 'corestone_backup_lag_seconds{job="c",instance="a",keyspace="k"}', values: 0+60x20 }
      - { series: 'corestone_backup_lag_seconds{job="c",instance="b",keyspace="k"}', values: 0 90 2x18 }
    alert_rule_test:
      - { alertname: CorestoneBackupLagging, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneBackupLagging
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "The archive of keyspace k is over 60 s behind. Read the backup's log."

  - interval: 1m
    input_series:
      - { series: 'corestone_backup_missing_files{job="c",instance="a",keyspace="k"}', values: 0x5 3x15 }
      - { series: 'corestone_backup_missing_files{job="c",instance="b",keyspace="k"}', values: 0x20 }
    alert_rule_test:
      - { alertname: CorestoneBackupFilesMissing, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneBackupFilesMissing
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "The archive of keyspace k has lost files. Run `corestone backup verify`."

  - interval: 1m
    input_series:
      - { series: 'corestone_backup_gaps_total{job="c",instance="a",keyspace="k"}', values: _x5 1x15 }
      - { series: 'corestone_backup_gaps_total{job="c",instance="b",keyspace="k"}', values: 0x20 }
    alert_rule_test:
      - { alertname: CorestoneBackupGap, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneBackupGap
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "The archive of keyspace k has a gap or a new timeline. Run `corestone backup list`."

  - interval: 1m
    input_series:
      - { series: 'corestone_backup_clock_trusted{job="c",instance="a",keyspace="k"}', values: 1 0x20 }
      - { series: 'corestone_backup_clock_trusted{job="c",instance="b",keyspace="k"}', values: 1 0 1x18 }
    alert_rule_test:
      - { alertname: CorestoneBackupClockWrong, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneBackupClockWrong
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "Restores of keyspace k to the current time are refused. Check the clocks of the backup's host and storage."

  - interval: 1m
    input_series:
      - { series: 'corestone_backup_keyspace_list_age_seconds{job="c",instance="a"}', values: 0+60x20 }
      - { series: 'corestone_backup_keyspace_list_age_seconds{job="c",instance="b"}', values: 1x20 }
    alert_rule_test:
      - { alertname: CorestoneBackupKeyspacesUnknown, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneBackupKeyspacesUnknown
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a }
            exp_annotations:
              summary: "a cannot list the keyspaces, so new ones are not backed up. Check its --endpoints."

  - interval: 1m
    input_series:
      - { series: 'up{job="c",instance="a"}', values: 1 0x20 }
      - { series: 'up{job="c",instance="b"}', values: 1 0x20 }
      - { series: 'corestone_backup_keyspace_list_age_seconds{job="c",instance="a"}', values: 1 stale }
    alert_rule_test:
      - { alertname: CorestoneBackupDown, eval_time: 4m, exp_alerts: [] }
      - alertname: CorestoneBackupDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a }
            exp_annotations:
              summary: "The continuous backup at a is down. Read the end of its log, and start it."

  - interval: 1m
    input_series:
      - { series: 'corestone_keyspace_state{job="c",instance="a",keyspace="k",shard="1",state="failed"}', values: 1x40 }
      - { series: 'corestone_keyspace_state{job="c",instance="b",keyspace="k",shard="1",state="running"}', values: 1x40 }
    alert_rule_test:
      - { alertname: CorestoneKeyspaceFailed, eval_time: 0m, exp_alerts: [] }
      - alertname: CorestoneKeyspaceFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "Keyspace k has failed on a. Read its log."

  - interval: 1m
    input_series:
      - { series: 'corestone_keyspace_state{job="c",instance="a",keyspace="k",shard="1",state="no_quorum"}', values: 1x40 }
      - { series: 'corestone_keyspace_state{job="c",instance="b",keyspace="k",shard="1",state="running"}', values: 1x40 }
    alert_rule_test:
      - { alertname: CorestoneKeyspaceNoQuorum, eval_time: 0m, exp_alerts: [] }
      - alertname: CorestoneKeyspaceNoQuorum
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "Keyspace k has no leader at a. Run corestone ctl cluster check."

  - interval: 1m
    input_series:
      - { series: 'corestone_keyspace_state{job="c",instance="a",keyspace="k",shard="1",state="alarmed"}', values: 1x40 }
      - { series: 'corestone_keyspace_state{job="c",instance="b",keyspace="k",shard="1",state="running"}', values: 1x40 }
    alert_rule_test:
      - { alertname: CorestoneKeyspaceAlarmed, eval_time: 0m, exp_alerts: [] }
      - alertname: CorestoneKeyspaceAlarmed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "Keyspace k is full or has an alarm at a. Run corestone ctl alarm list."

  - interval: 1m
    input_series:
      - { series: 'corestone_keyspace_state{job="c",instance="a",keyspace="k",shard="1",state="catching_up"}', values: 1x40 }
      - { series: 'corestone_keyspace_state{job="c",instance="b",keyspace="k",shard="1",state="running"}', values: 1x40 }
    alert_rule_test:
      - { alertname: CorestoneKeyspaceCatchingUp, eval_time: 29m, exp_alerts: [] }
      - alertname: CorestoneKeyspaceCatchingUp
        eval_time: 31m
        exp_alerts:
          - exp_labels: { severity: warning, job: c, instance: a, keyspace: k }
            exp_annotations:
              summary: "Keyspace k is still catching up on a. Stop no other member."
