# Tests of the alerts about a node's disk and machine.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 15s

tests:
  - name: an fsync of 100 ms is a warning, one of 500 ms is critical
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="0.05"}', values: 0+90x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="0.1"}', values: 0+99.5x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="0.25"}', values: 0+100x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="+Inf"}', values: 0+100x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node2",le="0.1"}', values: 0+98x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node2",le="0.25"}', values: 0+98x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node2",le="0.5"}', values: 0+100x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node2",le="+Inf"}', values: 0+100x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node3",le="0.5"}', values: 0+98x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node3",le="1"}', values: 0+100x30}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node3",le="+Inf"}', values: 0+100x30}
    promql_expr_test:
      - {eval_time: 5m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 20m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraWalFsyncSlow",severity="warning",instance="node2"}', value: 1}
          - {labels: '{alertname="BitacoraWalFsyncSlow",severity="warning",instance="node3"}', value: 1}
          - {labels: '{alertname="BitacoraWalFsyncSlow",severity="critical",instance="node3"}', value: 1}

  - name: the disk fails once, the node stops, and the alert stays although its series are gone
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_wal_errors_total{job="bitacora",cluster="c",instance="node1"}', values: 0x10 1 stale}
      - {series: 'bitacora_wal_errors_total{job="bitacora",cluster="c",instance="node2"}', values: 0x100}
      # The error occurred before the first scrape.
      - {series: 'bitacora_wal_errors_total{job="bitacora",cluster="c",instance="node3"}', values: _x10 1 stale}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraWalErrors",severity="critical",instance="node1"}', value: 1}, {labels: '{alertname="BitacoraWalErrors",severity="critical",instance="node3"}', value: 1}]
      - {eval_time: 24m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}

  - name: a disk that fills
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      # 6 GB per hour: 35 GB last for six hours, 20 GB for three. A half-full disk needs no alert
      # yet.
      - {series: 'bitacora_disk_free_bytes{job="bitacora",cluster="c",instance="slowly"}', values: 41e9-0.1e9x80}
      - {series: 'bitacora_disk_size_bytes{job="bitacora",cluster="c",instance="slowly"}', values: 100e9x80}
      - {series: 'bitacora_disk_free_bytes{job="bitacora",cluster="c",instance="soon"}', values: 26e9-0.1e9x80}
      - {series: 'bitacora_disk_size_bytes{job="bitacora",cluster="c",instance="soon"}', values: 100e9x80}
      - {series: 'bitacora_disk_free_bytes{job="bitacora",cluster="c",instance="new"}', values: _x55 20e9-0.1e9x25}
      - {series: 'bitacora_disk_size_bytes{job="bitacora",cluster="c",instance="new"}', values: _x55 100e9x25}
      - {series: 'bitacora_disk_free_bytes{job="bitacora",cluster="c",instance="half_full"}', values: 90e9-0.5e9x80}
      - {series: 'bitacora_disk_size_bytes{job="bitacora",cluster="c",instance="half_full"}', values: 100e9x80}
      - {series: 'bitacora_disk_free_bytes{job="bitacora",cluster="c",instance="little"}', values: 9e9x80}
      - {series: 'bitacora_disk_size_bytes{job="bitacora",cluster="c",instance="little"}', values: 100e9x80}
      - {series: 'bitacora_disk_free_bytes{job="bitacora",cluster="c",instance="large"}', values: 360e9x80}
      - {series: 'bitacora_disk_size_bytes{job="bitacora",cluster="c",instance="large"}', values: 4000e9x80}
      - {series: 'bitacora_disk_free_bytes{job="bitacora",cluster="c",instance="enough"}', values: 11e9x80}
      - {series: 'bitacora_disk_size_bytes{job="bitacora",cluster="c",instance="enough"}', values: 100e9x80}
    promql_expr_test:
      - eval_time: 75m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraDiskLow",severity="warning",instance="soon"}', value: 1}
          - {labels: '{alertname="BitacoraDiskLow",severity="critical",instance="little"}', value: 1}
    alert_rule_test:
      - eval_time: 75m
        alertname: BitacoraDiskLow
        exp_alerts:
          - exp_labels: {job: bitacora, cluster: c, instance: soon, severity: warning}
            exp_annotations:
              summary: "Node soon: the disk will be full within 4 hours at the current rate."
              description: "First check what is growing: the log, the snapshots, or unrelated files."
              runbook: docs/runbooks/BitacoraDiskLow.md
          - exp_labels: {job: bitacora, cluster: c, instance: little, severity: critical}
            exp_annotations:
              summary: "Node little: only 9% of the disk is free."
              description: A node without enough free space refuses writes. First delete or move unrelated files. Never delete files in a data directory.
              runbook: docs/runbooks/BitacoraDiskLow.md

  - name: free space below the reserve
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_disk_short{job="bitacora",cluster="c",instance="node1"}', values: 0x10 1x10 0x20}
      - {series: 'bitacora_disk_short{job="bitacora",cluster="c",instance="node2"}', values: 0x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 4m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraDiskLow",reason="below_reserve",severity="critical",instance="node1"}', value: 1}]
      - {eval_time: 8m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}

  - name: keys and values near their limit, on the leader and on a follower
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_state_size_bytes{job="bitacora",cluster="c",instance="node1"}', values: 900x20 901x20}
      - {series: 'bitacora_state_size_bytes{job="bitacora",cluster="c",instance="node2"}', values: 950x40}
      - {series: 'bitacora_state_max_bytes{job="bitacora",cluster="c",instance="node1"}', values: 1000x40}
      - {series: 'bitacora_state_max_bytes{job="bitacora",cluster="c",instance="node2"}', values: 1000x40}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x40}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x40}
    promql_expr_test:
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 8m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraStateNearlyFull",severity="warning",instance="node1"}', value: 1}]

  - name: damage that stays, blocked applying, and damage that is repaired
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_damaged_tables{job="bitacora",cluster="c",instance="node1"}', values: 0x20 1x20}
      - {series: 'bitacora_apply_blocked{job="bitacora",cluster="c",instance="node1"}', values: 0x40}
      - {series: 'bitacora_damaged_tables{job="bitacora",cluster="c",instance="node2"}', values: 0x40}
      - {series: 'bitacora_apply_blocked{job="bitacora",cluster="c",instance="node2"}', values: 0x20 1x20}
      - {series: 'bitacora_damaged_tables{job="bitacora",cluster="c",instance="node3"}', values: 0x30 1x2 0x7}
      - {series: 'bitacora_apply_blocked{job="bitacora",cluster="c",instance="node3"}', values: 0x40}
    promql_expr_test:
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 8m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraDataDamaged",severity="warning",instance="node1"}', value: 1}
          - {labels: '{alertname="BitacoraDataDamaged",severity="warning",instance="node2"}', value: 1}

  - name: a history that the disk cuts short, and one that is only new
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_history_start_timestamp_seconds{job="bitacora",cluster="c",instance="node1"}', values: 1x40}
      - {series: 'bitacora_history_full{job="bitacora",cluster="c",instance="node1"}', values: 0x20 1x20}
      - {series: 'bitacora_history_start_timestamp_seconds{job="bitacora",cluster="c",instance="node2"}', values: 1x40}
      - {series: 'bitacora_history_full{job="bitacora",cluster="c",instance="node2"}', values: 0x40}
    promql_expr_test:
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 8m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraHistoryShort",severity="warning",instance="node1"}', value: 1}

  - name: memory that stays high, and a short peak
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_memory_used_bytes{job="bitacora",cluster="c",instance="node1"}', values: 749x20 750x20}
      - {series: 'bitacora_memory_used_bytes{job="bitacora",cluster="c",instance="node2"}', values: 100x30 900x2 100x7}
      - {series: 'bitacora_memory_max_bytes{job="bitacora",cluster="c",instance="node1"}', values: 1000x40}
      - {series: 'bitacora_memory_max_bytes{job="bitacora",cluster="c",instance="node2"}', values: 1000x40}
    promql_expr_test:
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 8m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraMemoryHigh",severity="warning",instance="node1"}', value: 1}]

  - name: snapshots that fail, and that do not
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_snapshots_total{job="bitacora",cluster="c",instance="node1",op="create",result="error"}', values: 0x10 1x50}
      - {series: 'bitacora_snapshots_total{job="bitacora",cluster="c",instance="node2",op="create",result="ok"}', values: 0+1x60}
      - {series: 'bitacora_snapshots_total{job="bitacora",cluster="c",instance="node2",op="create",result="error"}', values: 0x60}
      - {series: 'bitacora_snapshots_total{job="bitacora",cluster="c",instance="node2",op="send",result="error"}', values: 0x10 1x5 2x45}
      - {series: 'bitacora_snapshots_total{job="bitacora",cluster="c",instance="node3",op="send",result="error"}', values: 0x10 1x2 2x2 3x46}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 20m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraSnapshotFailing",severity="warning",instance="node1",op="create",result="error"}', value: 1}, {labels: '{alertname="BitacoraSnapshotFailing",severity="warning",instance="node3",op="send",result="error"}', value: 1}]
      - {eval_time: 55m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}

  - name: timers on either side of 100 ms
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_runtime_loop_lag_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="0.1"}', values: 0+995x60}
      - {series: 'bitacora_runtime_loop_lag_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="0.25"}', values: 0+1000x60}
      - {series: 'bitacora_runtime_loop_lag_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="+Inf"}', values: 0+1000x60}
      - {series: 'bitacora_runtime_loop_lag_seconds_bucket{job="bitacora",cluster="c",instance="node2",le="0.1"}', values: 0+985x60}
      - {series: 'bitacora_runtime_loop_lag_seconds_bucket{job="bitacora",cluster="c",instance="node2",le="0.25"}', values: 0+1000x60}
      - {series: 'bitacora_runtime_loop_lag_seconds_bucket{job="bitacora",cluster="c",instance="node2",le="+Inf"}', values: 0+1000x60}
    promql_expr_test:
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraRuntimeStalls",severity="warning",instance="node2"}', value: 1}]

  - name: file descriptors
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'process_open_fds{job="bitacora",cluster="c",instance="node1"}', values: 850x80}
      - {series: 'process_max_fds{job="bitacora",cluster="c",instance="node1"}', values: 1000x80}
      - {series: 'process_open_fds{job="bitacora",cluster="c",instance="node2"}', values: 750x80}
      - {series: 'process_max_fds{job="bitacora",cluster="c",instance="node2"}', values: 1000x80}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 15m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraFileDescriptorsLow",severity="warning",instance="node1"}', value: 1}]

  - name: a rollout that takes half an hour, and one that got stuck
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_build_info{job="bitacora",cluster="rolling",instance="node1",version="1"}', values: 1x30 stale}
      - {series: 'bitacora_build_info{job="bitacora",cluster="rolling",instance="node1",version="2"}', values: _x30 1x70}
      - {series: 'bitacora_build_info{job="bitacora",cluster="rolling",instance="node2",version="2"}', values: 1x100}
      - {series: 'bitacora_build_info{job="bitacora",cluster="stuck",instance="node1",version="1"}', values: 1x100}
      - {series: 'bitacora_build_info{job="bitacora",cluster="stuck",instance="node2",version="2"}', values: 1x100}
    promql_expr_test:
      - {eval_time: 55m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 70m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraVersionSkew",cluster="stuck",severity="warning"}', value: 1}]

  - name: a node that is insecure for an hour, and one that is insecure for clients only
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_config_insecure{job="bitacora",cluster="c",instance="node1"}', values: 2x90}
      - {series: 'bitacora_config_insecure{job="bitacora",cluster="c",instance="node2"}', values: 1x90}
      - {series: 'bitacora_config_insecure{job="bitacora",cluster="c",instance="node3"}', values: 0x90}
    promql_expr_test:
      - {eval_time: 50m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 70m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraInsecure",severity="info",instance="node1"}', value: 1}]

  # Time starts at 0. 14 days are 1209600 s.
  - name: a certificate that expires in 14 days and 10 minutes, one that lasts longer, and none
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_tls_certificate_expires_seconds{job="bitacora",cluster="c",instance="node1",option="tls_cert"}', values: 1210200x30}
      - {series: 'bitacora_tls_certificate_expires_seconds{job="bitacora",cluster="c",instance="node2",option="tls_cert"}', values: 2592000x30}
      - {series: 'bitacora_tls_certificate_expires_seconds{job="bitacora",cluster="c",instance="node3",option="tls_cert"}', values: 0x30}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 15m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraCertificateExpires",severity="warning",instance="node1",option="tls_cert"}', value: 1}]

  # 7 days are 604800 s.
  - name: a token expires in 7 days and 10 minutes, and is then renewed
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_token_expires_seconds{job="bitacora",cluster="c",instance="node1"}', values: 605400x20 7776000x10}
      - {series: 'bitacora_token_expires_seconds{job="bitacora",cluster="d",instance="node1"}', values: 0x30}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 18m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraTokenExpires",severity="warning",cluster="c"}', value: 1}]
      - {eval_time: 25m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}

  - name: one node replaces its corrupt state at once, and another cannot
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_state_diverged{job="bitacora",cluster="c",instance="node1"}', values: 0 1 0x20}
      - {series: 'bitacora_state_diverged{job="bitacora",cluster="c",instance="node2"}', values: 0 1x20}
    promql_expr_test:
      - {eval_time: 15s, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 2m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraStateDiverged",severity="critical",instance="node2"}', value: 1}]

  - name: a disk lost what its node had acknowledged, and the old data is still there when the node is back
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_wal_lost_entries{job="bitacora",cluster="c",instance="node1"}', values: 0x40}
      - {series: 'bitacora_storage_size_bytes{job="bitacora",cluster="c",instance="node1",component="quarantine"}', values: 0x40}
      - {series: 'bitacora_wal_lost_entries{job="bitacora",cluster="c",instance="node2"}', values: 0x10 30x2 0x27}
      - {series: 'bitacora_storage_size_bytes{job="bitacora",cluster="c",instance="node2",component="quarantine"}', values: 0x12 67108864x10 0x17}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 165s
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraEntriesLost",severity="warning",instance="node2"}', value: 1}]
      - eval_time: 5m
        expr: max without (alertstate, job, cluster, component) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraEntriesLost",severity="warning",instance="node2"}', value: 1}]
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
