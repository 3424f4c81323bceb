# Tests of the alert about old backups. They span a day, so they evaluate the rules less often.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 4m

tests:
  - name: one cluster has no backup, and in another the node with the last one restarts
    interval: 4m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_backup_timestamp_seconds{job="bitacora",cluster="c",instance="node1"}', values: 0x450}
      - {series: 'bitacora_backup_timestamp_seconds{job="bitacora",cluster="d",instance="node1"}', values: 0x450}
      - {series: 'bitacora_backup_timestamp_seconds{job="bitacora",cluster="d",instance="node2"}', values: 0x150 36000x10 0x290}
    promql_expr_test:
      - {eval_time: 25h, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 27h
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraBackupOld",severity="warning",cluster="c"}', value: 1}]

  - name: the lag counts from the interval on
    interval: 4m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x10}
      - {series: 'bitacora_backup_lag_seconds{job="bitacora",cluster="c",instance="node1"}', values: 0+240x10}
      - {series: 'bitacora_backup_interval_seconds{job="bitacora",cluster="c",instance="node1"}', values: 10x10}
      - {series: 'bitacora_backup_lag_seconds{job="bitacora",cluster="d",instance="node1"}', values: 0+240x10}
      - {series: 'bitacora_backup_interval_seconds{job="bitacora",cluster="d",instance="node1"}', values: 3600x10}
    promql_expr_test:
      - {eval_time: 16m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 36m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraBackupOld",severity="warning",reason="schedule_behind",cluster="c"}', value: 1}]
