# Tests of the alerts about clients' requests.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 1m

tests:
  - name: the error budget of the writes
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      # 2 % of the writes fail: 20 times the error budget, in short and long windows.
      - {series: 'bitacora_writes_total{job="bitacora",cluster="bad",instance="node1",op="put",result="ok"}', values: 0+98x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="bad",instance="node1",op="put",result="timeout"}', values: 0+1x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="bad",instance="node1",op="write",result="no_quorum"}', values: 0+1x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="bad",instance="node1",op="put",result="rejected"}', values: 0+900x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="bad",instance="node1",op="put",result="invalid"}', values: 0+900x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="bad",instance="node1",op="put",result="not_leader"}', values: 0+900x420}
      # 1 % fails: more than 6 times the error budget, but less than 14 times.
      - {series: 'bitacora_writes_total{job="bitacora",cluster="poor",instance="node1",op="put",result="ok"}', values: 0+99x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="poor",instance="node1",op="put",result="internal"}', values: 0+1x420}
      # Errors of clients do not count as failures of the cluster.
      - {series: 'bitacora_writes_total{job="bitacora",cluster="clients",instance="node1",op="put",result="ok"}', values: 0+100x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="clients",instance="node1",op="put",result="rejected"}', values: 0+900x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="clients",instance="node1",op="put",result="invalid"}', values: 0+900x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="clients",instance="node1",op="put",result="not_leader"}', values: 0+900x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="clients",instance="node1",op="put",result="unknown"}', values: 0x420}
      # Little traffic at night: a few of the few writes fail.
      - {series: 'bitacora_writes_total{job="bitacora",cluster="night",instance="node1",op="put",result="ok"}', values: 0+0.1x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="night",instance="node1",op="put",result="timeout"}', values: 0+0.02x420}
      # The failures have ended, so the short window resolves the alert.
      - {series: 'bitacora_writes_total{job="bitacora",cluster="over",instance="node1",op="put",result="ok"}', values: 0+90x370 33300+100x50}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="over",instance="node1",op="put",result="timeout"}', values: 0+10x370 3700+0.1x50}
      # The failures have just begun, so the long window does not fire yet.
      - {series: 'bitacora_writes_total{job="bitacora",cluster="begun",instance="node1",op="put",result="ok"}', values: 0+100x420}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="begun",instance="node1",op="put",result="timeout"}', values: 0x390 0+5x30}
    promql_expr_test:
      - eval_time: 405m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraWriteErrorBudgetBurn",cluster="bad",severity="critical"}', value: 1}
          - {labels: '{alertname="BitacoraWriteErrorBudgetBurn",cluster="bad",severity="warning"}', value: 1}
          - {labels: '{alertname="BitacoraWriteErrorBudgetBurn",cluster="poor",severity="warning"}', value: 1}
      - eval_time: 360m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing",cluster="over"})
        exp_samples:
          - {labels: '{alertname="BitacoraWriteErrorBudgetBurn",cluster="over",severity="critical"}', value: 1}
          - {labels: '{alertname="BitacoraWriteErrorBudgetBurn",cluster="over",severity="warning"}', value: 1}
      # All four windows have this ratio.
      - eval_time: 405m
        expr: count by (cluster) ({__name__=~"cluster:bitacora_write_errors:ratio_rate.+",cluster="bad"} > 0.01999 < 0.02001)
        exp_samples: [{labels: '{cluster="bad"}', value: 4}]
      - eval_time: 405m
        expr: count by (cluster) ({__name__=~"cluster:bitacora_write_errors:ratio_rate.+",cluster="clients"} == 0)
        exp_samples: [{labels: '{cluster="clients"}', value: 4}]
    alert_rule_test:
      - eval_time: 405m
        alertname: BitacoraWriteErrorBudgetBurn
        exp_alerts:
          - exp_labels: {job: bitacora, cluster: bad, severity: critical}
            exp_annotations:
              summary: "Cluster bad: 2% of the writes fail."
              description: "The error rate is more than 14 times the error budget of 0.1 %. Two days at this rate exhaust the monthly budget. First check the result label of the failed writes."
              runbook: docs/runbooks/BitacoraWriteErrorBudgetBurn.md
          - exp_labels: {job: bitacora, cluster: bad, severity: warning}
            exp_annotations:
              summary: "Cluster bad: 2% of the writes have failed for hours."
              description: "The error rate is more than 6 times the error budget of 0.1 %. Five days at this rate exhaust the monthly budget. First check the result label of the failed writes."
              runbook: docs/runbooks/BitacoraWriteErrorBudgetBurn.md
          - exp_labels: {job: bitacora, cluster: poor, severity: warning}
            exp_annotations:
              summary: "Cluster poor: 1% of the writes have failed for hours."
              description: "The error rate is more than 6 times the error budget of 0.1 %. Five days at this rate exhaust the monthly budget. First check the result label of the failed writes."
              runbook: docs/runbooks/BitacoraWriteErrorBudgetBurn.md

  - name: writes on either side of 250 ms
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="slow",instance="node1",op="put",le="0.15"}', values: 0+900x30}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="slow",instance="node1",op="put",le="0.25"}', values: 0+980x30}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="slow",instance="node1",op="put",le="0.5"}', values: 0+1000x30}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="slow",instance="node1",op="put",le="+Inf"}', values: 0+1000x30}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="healthy",instance="node1",op="put",le="0.15"}', values: 0+900x30}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="healthy",instance="node1",op="put",le="0.25"}', values: 0+995x30}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="healthy",instance="node1",op="put",le="0.5"}', values: 0+1000x30}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="healthy",instance="node1",op="put",le="+Inf"}', values: 0+1000x30}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 20m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraWriteLatencyHigh",cluster="slow",severity="warning"}', value: 1}]

  - name: reads that fail; a missing key is not a failure
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_reads_total{job="bitacora",cluster="c",instance="node1",consistency="linearizable",result="ok"}', values: 0+98x30}
      - {series: 'bitacora_reads_total{job="bitacora",cluster="c",instance="node1",consistency="linearizable",result="error"}', values: 0+2x30}
      - {series: 'bitacora_reads_total{job="bitacora",cluster="c",instance="node1",consistency="stale",result="ok"}', values: 0+50x30}
      - {series: 'bitacora_reads_total{job="bitacora",cluster="c",instance="node1",consistency="stale",result="not_found"}', values: 0+149.2x30}
      - {series: 'bitacora_reads_total{job="bitacora",cluster="c",instance="node1",consistency="stale",result="error"}', values: 0+0.8x30}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 20m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraReadErrors",consistency="linearizable",severity="warning"}', value: 1}]
