# Tests of the alerts about heartbeats and replication.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 15s

tests:
  - name: up to 5 % of missed heartbeats are tolerated
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x60}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x60}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+300x60}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+300x60}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="timeout"}', values: 0+12x60}
      # Misses with different reasons are added.
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="timeout"}', values: 0+9x60}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0+9x60}
    promql_expr_test:
      - {eval_time: 1m30s, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraHeartbeatMisses",severity="warning",instance="node1",peer="node3"}', value: 1}]
    alert_rule_test:
      - eval_time: 10m
        alertname: BitacoraHeartbeatMisses
        exp_alerts:
          - exp_labels: {job: bitacora, cluster: c, instance: node1, peer: node3, severity: warning}
            exp_annotations:
              summary: 6% of the heartbeats from node1 to node3 fail.
              description: The follower is down, slow or unreachable, or the network drops packets. First check whether one follower or all followers are affected. If all are, the leader is the likely cause.
              runbook: docs/runbooks/BitacoraHeartbeatMisses.md

  - name: a follower is down for 20 s, as in a restart; no alert fires
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x300}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x300}
      - {series: 'up{job="bitacora",cluster="c",instance="node3"}', values: 1x60 0x3 1x236}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x300}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x60 2x3 3x236}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 3x300}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x300}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x300}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node3"}', values: 1x60 stale _x3 0x1 1x235}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x300}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node3"}', values: 5x60 stale _x3 5x236}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+100x300}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x300}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+100x300}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+100x300}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x60 100+100x3 400x236}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+100x60 6000x3 6100+100x236}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x300}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x60 5+5x3 0x236}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x300}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x60 100+100x3 0x236}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+100x300}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 0+100x60 6000x3 6100+100x236}
      - {series: 'bitacora_leader_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2"}', values: 0x300}
      # A node also counts missed heartbeats before it receives the first one.
      - {series: 'bitacora_leader_heartbeat_misses_total{job="bitacora",cluster="c",instance="node3"}', values: 0x60 stale _x3 0 90x235}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node2"}', values: 0.05x300}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node3"}', values: 0.05x60 stale _x3 0.05x236}
    promql_expr_test:
      - {eval_time: 25m, expr: 'count_over_time(ALERTS{alertstate="firing"}[25m])', exp_samples: []}
      # The five-minute ratio alone would exceed the threshold.
      - eval_time: 8m
        expr: round(instance_peer:bitacora_heartbeat_misses:ratio_rate5m{peer="node3"}, 0.001)
        exp_samples: [{labels: '{job="bitacora",cluster="c",instance="node1",peer="node3"}', value: 0.067}]

  - name: the leader is down for 15 s, and another one leads; no alert fires
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x60 0x2 1x237}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x300}
      - {series: 'up{job="bitacora",cluster="c",instance="node3"}', values: 1x300}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node2"}', values: 2x300}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x60 stale _x2 0x237}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node2"}', values: 0x60 2x2 3x237}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node2",role="voter"}', values: 3x300}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x60 stale _x2 0x237}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x60 1x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x60 stale _x2 0x1 1x236}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node2"}', values: 1x300}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node3"}', values: 1x300}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x60 stale _x2 0x1 6x236}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 5x60 6x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node3"}', values: 5x60 6x240}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+100x60 stale}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x60 stale}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x60 stale}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x60 stale}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+100x60 stale}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x60 stale}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x60 stale}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x60 stale}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node2",peer="node3"}', values: _x61 100+100x239}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2",peer="node3",reason="connect"}', values: _x61 0x239}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node2",peer="node3"}', values: _x61 100+100x239}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: _x61 100+100x239}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2",peer="node1",reason="connect"}', values: _x61 100+100x2 300x237}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: _x61 0x2 100+100x237}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node2",peer="node3"}', values: _x61 0x239}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: _x61 5+5x2 0x236}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node2",peer="node3"}', values: _x61 0x239}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: _x61 100+100x2 0x236}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node2",peer="node1",result="success"}', values: _x61 0x2 100+100x237}
      - {series: 'bitacora_leader_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1"}', values: 0x60 stale _x2 0 90x236}
      - {series: 'bitacora_leader_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2"}', values: 0x60 6x240}
      - {series: 'bitacora_leader_heartbeat_misses_total{job="bitacora",cluster="c",instance="node3"}', values: 0x60 6x240}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node1"}', values: 0.05x60 stale _x2 0.05x237}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node2"}', values: 0.05x300}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node3"}', values: 0.05x300}
    promql_expr_test:
      - {eval_time: 25m, expr: 'count_over_time(ALERTS{alertstate="firing"}[25m])', exp_samples: []}

  - name: heartbeats that a follower misses, relative to its own interval
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      # 20 heartbeats per second are expected. The nodes miss 1.2 and 0.8 of them.
      - {series: 'bitacora_leader_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2"}', values: 0+18x60}
      - {series: 'bitacora_leader_heartbeat_misses_total{job="bitacora",cluster="c",instance="node3"}', values: 0+12x60}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node2"}', values: 0.05x60}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node3"}', values: 0.05x60}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraHeartbeatMisses",severity="warning",instance="node2"}', value: 1}]
    alert_rule_test:
      - eval_time: 10m
        alertname: BitacoraHeartbeatMisses
        exp_alerts:
          - exp_labels: {job: bitacora, cluster: c, instance: node2, severity: warning}
            exp_annotations:
              summary: 6% of the heartbeats from the leader to node2 fail.
              description: The follower is down, slow or unreachable, or the network drops packets. First check whether one follower or all followers are affected. If all are, the leader is the likely cause.
              runbook: docs/runbooks/BitacoraHeartbeatMisses.md

  - name: a leader sends its heartbeats late
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_heartbeat_send_delays_total{job="bitacora",cluster="late",instance="node1"}', values: 0+18x60}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="late",instance="node1"}', values: 0.05x60}
      - {series: 'bitacora_heartbeat_send_delays_total{job="bitacora",cluster="healthy",instance="node1"}', values: 0+12x60}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="healthy",instance="node1"}', values: 0.05x60}
    promql_expr_test:
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 10m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraRuntimeStalls",cluster="late",severity="warning",instance="node1"}', value: 1}]

  - name: a follower that is 9 s behind is healthy, one of 11 s is not, and one that catches up in a minute is healthy again
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x60}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x60}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 9x60}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 11x60}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node4"}', values: 0x35 100x4 0x20}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraFollowerLagging",severity="warning",instance="node1",peer="node3"}', value: 1}]

  - name: acknowledgements on either side of 150 ms
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x100}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node2",le="0.1"}', values: 0+900x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node2",le="0.15"}', values: 0+995x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node2",le="0.25"}', values: 0+1000x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node2",le="+Inf"}', values: 0+1000x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node3",le="0.1"}', values: 0+900x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node3",le="0.15"}', values: 0+980x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node3",le="0.25"}', values: 0+1000x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node3",le="+Inf"}', values: 0+1000x100}
      # An idle follower: its quantile is NaN.
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node4",le="0.15"}', values: 7x100}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node4",le="+Inf"}', values: 7x100}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 20m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraReplicationAckSlow",severity="warning",instance="node1",peer="node3"}', value: 1}]
      - {eval_time: 20m, expr: 'count(instance_peer:bitacora_replication_ack_duration_seconds:p99_5m >= 0)', exp_samples: [{labels: '{}', value: 2}]}

  - name: misaddressed peer messages alert; malformed requests do not
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_peer_messages_refused_total{job="bitacora",cluster="c",instance="node1",reason="wrong_cluster"}', values: 0+2x80}
      - {series: 'bitacora_peer_messages_refused_total{job="bitacora",cluster="c",instance="node2",reason="malformed"}', values: 0+2x80}
      - {series: 'bitacora_peer_messages_refused_total{job="bitacora",cluster="c",instance="node3",reason="wrong_node"}', values: 0x20 1x60}
    promql_expr_test:
      - eval_time: 18m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraPeerMessagesRefused",severity="warning",instance="node1",reason="wrong_cluster"}', value: 1}]
