# Tests of the alert about a node that does not find its backup folder.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 15s

tests:
  - name: it fires for each node whose share stays away, until the share is back
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x40}
      - {series: 'bitacora_backup_folder_missing{job="bitacora",cluster="c",instance="node1"}', values: 0x3 1x19 0x16}
      # This share is mounted a moment after the start of its node.
      - {series: 'bitacora_backup_folder_missing{job="bitacora",cluster="c",instance="node2"}', values: 1x3 0x36}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 5m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraBackupFolderMissing",severity="warning",cluster="c",instance="node1"}', value: 1}]
      - {eval_time: 8m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
