# Tests of the rules that only the dashboards use.

rule_files: [../rules/recording.yml]
evaluation_interval: 5s

tests:
  - name: a restart is noticed also if the counter does not fall
    interval: 5s
    input_series:
      - {series: 'process_start_time_seconds{job="bitacora",cluster="c",instance="node1"}', values: 1x3 18x3}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="c",instance="node1",op="put",result="ok"}', values: 2x3 3x3}
    promql_expr_test:
      - expr: sum(max_over_time(process:bitacora_writes_ok:sum[1d]))
        eval_time: 35s
        exp_samples: [{labels: '{}', value: 5}]

  - name: misses without a stale marker do not count again for the next process
    interval: 5s
    input_series:
      - {series: 'process_start_time_seconds{job="bitacora",cluster="c",instance="node1"}', values: 1x3 18x3}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 7x3}
    promql_expr_test:
      - expr: sum(max_over_time(process_peer:bitacora_heartbeat_misses:sum[1d]))
        eval_time: 35s
        exp_samples: [{labels: '{}', value: 7}]
