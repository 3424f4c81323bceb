# Tests of the alert about a backup folder with two heads.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 5s

tests:
  - name: a second head fires at its first scrape, also during an election, until it is settled
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x20}
      - {series: 'bitacora_backup_heads{job="bitacora",cluster="c",instance="node1"}', values: 1x3 2x3 0x12}
      - {series: 'bitacora_backup_heads{job="bitacora",cluster="c",instance="node2"}', values: 0x9 2x1 1x8}
      # An old and a new leader report the same head.
      - {series: 'bitacora_backup_heads{job="bitacora",cluster="d",instance="node1"}', values: 1x4 0x15}
      - {series: 'bitacora_backup_heads{job="bitacora",cluster="d",instance="node2"}', values: 0x3 1x16}
    promql_expr_test:
      - {eval_time: 55s, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 1m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraBackupConflict",severity="warning",cluster="c"}', value: 1}]
      - eval_time: 2m25s
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraBackupConflict",severity="warning",cluster="c"}', value: 1}]
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
