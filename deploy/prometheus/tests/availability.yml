# Tests of the alerts about nodes, leaders and fault tolerance. Every test checks all firing alerts,
# so that no additional alert fires.

rule_files: [../rules/recording.yml, ../rules/alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster is silent
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x540}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x540}
      - {series: 'up{job="bitacora",cluster="c",instance="node3"}', values: 1x540}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x540}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x540}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 3x540}
      - {series: 'bitacora_cluster_info{job="bitacora",cluster="c",instance="node1",cluster_id="one",node_id="node1"}', values: 1x540}
      - {series: 'bitacora_cluster_info{job="bitacora",cluster="c",instance="node2",cluster_id="one",node_id="node2"}', values: 1x540}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x540}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x540}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node3"}', values: 0x540}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x540}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node2"}', values: 1x540}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x540}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 5x540}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node3"}', values: 5x540}
      - {series: 'bitacora_raft_leader_changes_total{job="bitacora",cluster="c",instance="node1"}', values: 1x540}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+5x540}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 3x540}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+5x540}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+5x540}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x540}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 3x540}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 0+5x540}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x540}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0.2x540}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node2",le="0.01"}', values: 0+50x540}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node2",le="+Inf"}', values: 0+50x540}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+100x540}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="timeout"}', values: 0+0.0833333x540}
      - {series: 'bitacora_heartbeat_send_delays_total{job="bitacora",cluster="c",instance="node1"}', values: 0+0.0833333x540}
      - {series: 'bitacora_leader_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2"}', values: 0+0.0833333x540}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node1"}', values: 0.05x540}
      - {series: 'bitacora_config_heartbeat_interval_seconds{job="bitacora",cluster="c",instance="node2"}', values: 0.05x540}
      - {series: 'bitacora_peer_messages_refused_total{job="bitacora",cluster="c",instance="node1",reason="wrong_cluster"}', values: 0x540}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="c",instance="node1",op="put",result="ok"}', values: 0+500x540}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="c",instance="node1",op="put",result="timeout"}', values: 0+0.0833333x540}
      - {series: 'bitacora_writes_total{job="bitacora",cluster="c",instance="node1",op="put",result="rejected"}', values: 0+250x540}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",op="put",le="0.01"}', values: 0+500x540}
      - {series: 'bitacora_write_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",op="put",le="+Inf"}', values: 0+500x540}
      - {series: 'bitacora_reads_total{job="bitacora",cluster="c",instance="node1",consistency="stale",result="ok"}', values: 0+500x540}
      - {series: 'bitacora_reads_total{job="bitacora",cluster="c",instance="node1",consistency="stale",result="not_found"}', values: 0+500x540}
      - {series: 'bitacora_reads_total{job="bitacora",cluster="c",instance="node1",consistency="stale",result="error"}', values: 0x540}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="0.01"}', values: 0+50x540}
      - {series: 'bitacora_wal_fsync_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="+Inf"}', values: 0+50x540}
      - {series: 'bitacora_wal_errors_total{job="bitacora",cluster="c",instance="node1"}', values: 0x540}
      - {series: 'bitacora_disk_free_bytes{job="bitacora",cluster="c",instance="node1"}', values: 50e9-83333.3x540}
      - {series: 'bitacora_disk_size_bytes{job="bitacora",cluster="c",instance="node1"}', values: 100e9x540}
      - {series: 'bitacora_raft_commit_index{job="bitacora",cluster="c",instance="node1"}', values: 100+500x540}
      - {series: 'bitacora_raft_applied_index{job="bitacora",cluster="c",instance="node1"}', values: 100+500x540}
      - {series: 'bitacora_snapshots_total{job="bitacora",cluster="c",instance="node1",op="create",result="error"}', values: 0x540}
      - {series: 'bitacora_runtime_loop_lag_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="0.01"}', values: 0+500x540}
      - {series: 'bitacora_runtime_loop_lag_seconds_bucket{job="bitacora",cluster="c",instance="node1",le="+Inf"}', values: 0+500x540}
      - {series: 'bitacora_log_lines_dropped_total{job="bitacora",cluster="c",instance="node1"}', values: 0x540}
      - {series: 'bitacora_trace_spans_dropped_total{job="bitacora",cluster="c",instance="node1"}', values: 0x540}
      - {series: 'bitacora_build_info{job="bitacora",cluster="c",instance="node1",version="0.1.0"}', values: 1x540}
      - {series: 'bitacora_build_info{job="bitacora",cluster="c",instance="node2",version="0.1.0"}', values: 1x540}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="c",instance="node1"}', values: 7x540}
      - {series: 'bitacora_restarts_total{job="bitacora",cluster="c",instance="node1",reason="memory_exhausted"}', values: 1x540}
      - {series: 'process_open_fds{job="bitacora",cluster="c",instance="node1"}', values: 100x540}
      - {series: 'process_max_fds{job="bitacora",cluster="c",instance="node1"}', values: 1024x540}
    promql_expr_test:
      - {eval_time: 5m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - {eval_time: 44m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 44m
        expr: instance:bitacora_leads:bool == 1
        exp_samples: [{labels: 'instance:bitacora_leads:bool{job="bitacora",cluster="c",instance="node1"}', value: 1}]
      - eval_time: 44m
        expr: cluster:bitacora_spare_voters:count
        exp_samples: [{labels: 'cluster:bitacora_spare_voters:count{job="bitacora",cluster="c"}', value: 1}]

  - name: a cluster of one has no fault tolerance and is silent
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x80}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 1x80}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 1x80}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 1x80}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x80}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 1x80}
    promql_expr_test:
      - {eval_time: 15m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 15m
        expr: cluster:bitacora_spare_voters:count
        exp_samples: [{labels: 'cluster:bitacora_spare_voters:count{job="bitacora",cluster="c"}', value: 0}]

  - name: nothing is scraped at all
    interval: 15s
    promql_expr_test:
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 6m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraMemberNotScraped",severity="critical"}', value: 1}]
    alert_rule_test:
      - eval_time: 6m
        alertname: BitacoraMemberNotScraped
        exp_alerts:
          - exp_labels: {job: bitacora, severity: critical}
            exp_annotations:
              summary: Prometheus has no bitacora node to scrape.
              description: Prometheus has no targets for the job bitacora, so no other alert can fire. First check the targets page and the scrape configuration of Prometheus.
              runbook: docs/runbooks/BitacoraMemberNotScraped.md

  - name: a follower dies
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x240}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x240}
      - {series: 'up{job="bitacora",cluster="c",instance="node3"}', values: 1x60 0x180}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x240}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x60 2x180}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 3x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x240}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+5x240}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x240}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 3x240}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+5x240}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+5x60 300x177}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x60 0+100x177}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x60 50x177}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 0+5x60 300x177}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x240}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x240}
    promql_expr_test:
      - {eval_time: 5m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      # No alert yet: the node may be restarting.
      - {eval_time: 6m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraMemberDown",severity="warning",instance="node3",peer="node3"}', value: 1}
          - {labels: '{alertname="BitacoraNoFaultTolerance",severity="warning"}', value: 1}
          - {labels: '{alertname="BitacoraReplicationStalled",severity="warning",instance="node1",peer="node3"}', value: 1}
      - eval_time: 10m
        expr: cluster:bitacora_spare_voters:count
        exp_samples: [{labels: 'cluster:bitacora_spare_voters:count{job="bitacora",cluster="c"}', value: 0}]
    alert_rule_test:
      - eval_time: 10m
        alertname: BitacoraMemberDown
        exp_alerts:
          - exp_labels: {job: bitacora, cluster: c, instance: node3, peer: node3, severity: warning}
            exp_annotations:
              summary: Node node3 of cluster c is down.
              description: Prometheus has failed to scrape this node for 2 minutes. First check that the process is running, and read the end of the node's log. Keep the data directory.
              runbook: docs/runbooks/BitacoraMemberDown.md
      - eval_time: 10m
        alertname: BitacoraReplicationStalled
        exp_alerts:
          - exp_labels: {job: bitacora, cluster: c, instance: node1, peer: node3, severity: warning}
            exp_annotations:
              summary: Follower node3 acknowledges no entries, although entries are pending.
              description: The follower is down, unreachable, or rejects the leader's entries. First check that its process is running. Then check the results of its acknowledgements.
              runbook: docs/runbooks/BitacoraReplicationStalled.md

  - name: the followers cannot reach each other
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x120}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x120}
      - {series: 'up{job="bitacora",cluster="c",instance="node3"}', values: 1x120}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x120}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x120}
      - {series: 'bitacora_cluster_fault_tolerance{job="bitacora",cluster="c",instance="node1"}', values: 1x60 0x60}
      - {series: 'bitacora_cluster_fault_tolerance{job="bitacora",cluster="c",instance="node2"}', values: 0x120}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 3x120}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x120}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x120}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x120}
    promql_expr_test:
      - {eval_time: 4m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 4m
        expr: cluster:bitacora_spare_voters:count
        exp_samples: [{labels: 'cluster:bitacora_spare_voters:count{job="bitacora",cluster="c"}', value: 1}]
      - eval_time: 9m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraNoFaultTolerance",severity="warning"}', value: 1}]

  - name: a follower that is installing a snapshot is not stalled
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x130}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x130}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x130}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x130}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 50x130}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 7x130}
      - {series: 'bitacora_replication_snapshot_received_bytes{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+100x60 6000x70}
      - {series: 'bitacora_replication_snapshot_decoded_bytes{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x60 0+50x70}
    promql_expr_test:
      - {eval_time: 5m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - {eval_time: 10m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}

  - name: a follower that makes no progress with a snapshot is stalled
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x130}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x130}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x130}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x130}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 50x130}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 7x130}
      - {series: 'bitacora_replication_snapshot_received_bytes{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+100x30 3000x100}
      - {series: 'bitacora_replication_snapshot_decoded_bytes{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x130}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertname="BitacoraReplicationStalled",alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraReplicationStalled",severity="warning",instance="node1",peer="node3"}', value: 1}

  - name: a follower that is up but far behind adds no fault tolerance
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x1350}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x180}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 2x180}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 4x180}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x180}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x180}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+5x180}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x180}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 3x180}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+5x180}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+5x180}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x180}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 3x180}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 0+5x180}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 9x180}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 11x180}
      # The lag in seconds does not include entries from before the leader's start.
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node4"}', values: 0+5x180}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node4",reason="connect"}', values: 0x180}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node4"}', values: 0x180}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node4"}', values: 6000x180}
      # A follower without missing entries has nothing to acknowledge.
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node5",result="success"}', values: 7x180}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node5"}', values: 0x180}
      # A node that lost an election has a higher term, but is not the leader.
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node3"}', values: 0x180}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node3"}', values: 9x180}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraFollowerLagging",severity="warning",instance="node1",peer="node3"}', value: 1}
          - {labels: '{alertname="BitacoraNoFaultTolerance",severity="warning"}', value: 1}

  - name: a majority is lost, and one of the lost targets vanished from the discovery
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x360}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x30 0x330}
      - {series: 'up{job="bitacora",cluster="c",instance="node3"}', values: 1x30 stale}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node2"}', values: 2x30 stale}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node2"}', values: 3x30 stale}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node2",role="voter"}', values: 3x30 stale}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 0x360}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x30 0x330}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 1x30 stale}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 5x30 stale}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: 0+5x30 stale}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2",peer="node1",reason="connect"}', values: 0x30 stale}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: 3x30 stale}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node2",peer="node1",result="success"}', values: 0+5x30 stale}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: 0x30 stale}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 12m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical"}', value: 1}
          - {labels: '{alertname="BitacoraMemberDown",severity="warning",instance="node2",peer="node2"}', value: 1}
          - {labels: '{alertname="BitacoraMemberHasNoLeader",severity="warning",instance="node1"}', value: 1}
          - {labels: '{alertname="BitacoraMemberNotScraped",severity="warning"}', value: 1}
          - {labels: '{alertname="BitacoraNoQuorum",severity="critical"}', value: 1}
    alert_rule_test:
      - eval_time: 12m
        alertname: BitacoraInsufficientMembers
        exp_alerts:
          - exp_labels: {job: bitacora, cluster: c, severity: critical}
            exp_annotations:
              summary: "Cluster c has no quorum. Nodes up: 1."
              description: Writes and linearizable reads fail until a quorum of nodes is up again. First start any one of the stopped nodes. Do not delete a data directory.
              runbook: docs/runbooks/BitacoraInsufficientMembers.md

  - name: a short election does not alert, an endless one does
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x10 0x4 1x40 0x40}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x100}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 1x10 2x90}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node2"}', values: 1x10 0x4 1x40 0x40}
    promql_expr_test:
      - {eval_time: 75s, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 7m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraNoQuorum",severity="critical"}', value: 1}
          - {labels: '{alertname="BitacoraMemberHasNoLeader",severity="warning",instance="node2"}', value: 1}

  - name: a leader that is partitioned from its followers is the only node that claims leadership
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x1350}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x180}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x30 1x150}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x180}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x30 0x150}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x180}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+5x30 150x150}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x30 0+100x150}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x30 50x150}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+5x30 150x150}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+5x30 150x150}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x30 0+100x150}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x30 50x150}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 0+5x30 150x150}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x180}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x180}
    promql_expr_test:
      - {eval_time: 2m30s, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraMemberHasNoLeader",severity="warning",instance="node1"}', value: 1}
          - {labels: '{alertname="BitacoraNoQuorum",severity="critical"}', value: 1}
          - {labels: '{alertname="BitacoraReplicationStalled",severity="warning",instance="node1",peer="node2"}', value: 1}
          - {labels: '{alertname="BitacoraReplicationStalled",severity="warning",instance="node1",peer="node3"}', value: 1}

  - name: a former leader that is partitioned keeps its frozen series, and none of them counts
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x1350}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node2"}', values: 2x240}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x30 1x210}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node2"}', values: 0x30 3x210}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x30 1x210}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 5x30 6x210}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+5x30 150x210}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x30 0+100x210}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x30 50x210}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+5x30 150x210}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+5x30 150x210}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x30 50x210}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 0+5x30 150x210}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x30 0+5x210}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x30 0+5x210}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+100x240}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x30 0+100x210}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node3",le="0.15"}', values: 0x240}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node3",le="0.5"}', values: 0+33.3333x240}
      - {series: 'bitacora_replication_ack_duration_seconds_bucket{job="bitacora",cluster="c",instance="node1",peer="node3",le="+Inf"}', values: 0+33.3333x240}
      # Here, node4 still responds to the old leader.
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node4"}', values: 0+100x240}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node4",reason="connect"}', values: 0x240}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node4"}', values: 0x240}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node4"}', values: 0x240}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: _x30 150+5x210}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2",peer="node1",reason="connect"}', values: _x30 0x210}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: _x30 3x210}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node2",peer="node1",result="success"}', values: _x30 150+5x210}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node2",peer="node3"}', values: _x30 150+5x210}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node2",peer="node3",reason="connect"}', values: _x30 0x210}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node2",peer="node3"}', values: _x30 3x210}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node2",peer="node3",result="success"}', values: _x30 150+5x210}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node2",peer="node1"}', values: _x30 0x210}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node2",peer="node3"}', values: _x30 0x210}
    promql_expr_test:
      - {eval_time: 18m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 18m
        expr: instance:bitacora_leads:bool == 1
        exp_samples: [{labels: 'instance:bitacora_leads:bool{job="bitacora",cluster="c",instance="node2"}', value: 1}]
      - eval_time: 18m
        expr: cluster:bitacora_voters_in_sync:count
        exp_samples: [{labels: 'cluster:bitacora_voters_in_sync:count{job="bitacora",cluster="c"}', value: 3}]

  # Series that end without a stale marker are what a restart of Prometheus leaves behind.
  - name: a former leader is overwritten with 0, and a leader that is down does not count
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x16}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x8 0x7}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x3 0x12}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x3 1x4}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node2"}', values: 1x8}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 1x3 2x12}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 1x3 2x4}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x16}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 2x16}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node2"}', values: 2x8}
    promql_expr_test:
      - eval_time: 2m
        expr: max by (instance) (instance:bitacora_leads:bool)
        exp_samples: [{labels: '{instance="node1"}', value: 0}, {labels: '{instance="node2"}', value: 1}]
      - eval_time: 3m
        expr: max by (instance) (instance:bitacora_leads:bool)
        exp_samples: [{labels: '{instance="node1"}', value: 0}, {labels: '{instance="node2"}', value: 0}]
      - eval_time: 3m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraNoQuorum",severity="critical"}', value: 1}]

  - name: the terms of three restarts of all nodes are no endless election
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x40}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 1x7 5x7 9x7 13x16}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="c",instance="node1"}', values: 0x7 120x7 240x7 360x16}
    promql_expr_test:
      - {eval_time: 9m, expr: 'ALERTS{severity="critical"}', exp_samples: []}

  - name: two leaders in one term
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x40}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 6x40}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x10 1x30}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 6x40}
    promql_expr_test:
      - {eval_time: 2m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 5m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraTwoLeadersInOneTerm",severity="critical"}', value: 1}]

  - name: nodes of two clusters share a label; one that is not bootstrapped yet does not count
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_cluster_info{job="bitacora",cluster="c",instance="node1",cluster_id="one",node_id="node1"}', values: 1x60}
      - {series: 'bitacora_cluster_info{job="bitacora",cluster="c",instance="node2",cluster_id="two",node_id="node2"}', values: 1x60}
      - {series: 'bitacora_cluster_info{job="bitacora",cluster="d",instance="node1",cluster_id="one",node_id="node1"}', values: 1x60}
      - {series: 'bitacora_cluster_info{job="bitacora",cluster="d",instance="node2",cluster_id="",node_id="node2"}', values: 1x60}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraClusterIdMismatch",cluster="c",severity="critical"}', value: 1}]

  - name: a rolling restart changes the leader as often as there are nodes, which does not alert; one more change does
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="rolling",instance="node1",role="voter"}', values: 3x100}
      - {series: 'bitacora_raft_leader_changes_total{job="bitacora",cluster="rolling",instance="node1"}', values: 1x10 2x10 3x10 4x60}
      # The node restarted in between, so its counter starts again.
      - {series: 'bitacora_raft_leader_changes_total{job="bitacora",cluster="rolling",instance="node2"}', values: 1x10 2x10 0x1 1x9 2x60}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="rolling-five",instance="node1",role="voter"}', values: 5x100}
      - {series: 'bitacora_raft_leader_changes_total{job="bitacora",cluster="rolling-five",instance="node1"}', values: 1x6 2x6 3x6 4x6 5x6 6x60}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="one",instance="node1",role="voter"}', values: 1x100}
      - {series: 'bitacora_raft_leader_changes_total{job="bitacora",cluster="one",instance="node1"}', values: 1x10 2x10 3x10 4x60}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="preferred",instance="node2",role="voter"}', values: 3x100}
      - {series: 'bitacora_raft_leader_changes_total{job="bitacora",cluster="preferred",instance="node2"}', values: 1x10 3x10 5x70}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="preferred",instance="node1"}', values: 0x10 165x10 330x70}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="rolling",instance="node1"}', values: 0x100}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="rolling-five",instance="node1"}', values: 0x100}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="one",instance="node1"}', values: 0x100}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="flapping",instance="node1"}', values: 0x100}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="flapping",instance="node1",role="voter"}', values: 3x100}
      - {series: 'bitacora_raft_leader_changes_total{job="bitacora",cluster="flapping",instance="node1"}', values: 1x10 2x10 3x10 4x10 5x50}
    promql_expr_test:
      - eval_time: 12m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraFrequentLeaderChanges",cluster="flapping",severity="warning"}', value: 1}]

  - name: the term keeps rising
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="storm",instance="node1"}', values: 5x40 6+1x20}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="calm",instance="node1"}', values: 5x40 6x5 7x5 8x10}
      # A restart just before the storm does not hide it.
      - {series: 'process_start_time_seconds{job="bitacora",cluster="storm",instance="node1"}', values: 0x39 600x60}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="calm",instance="node1"}', values: 0x100}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="old",instance="node1"}', values: 0x40 615x60}
      # A starting node does not know its term yet.
      - {series: 'bitacora_raft_term{job="bitacora",cluster="old",instance="node1"}', values: 900x40 stale 0x1 900x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 14m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraFrequentLeaderChanges",cluster="storm",severity="critical"}', value: 1}]
      - {eval_time: 24m, expr: 'count_over_time(ALERTS{alertstate="firing",cluster="old"}[24m])', exp_samples: []}

  - name: a node is crash looping
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="c",instance="node1"}', values: 1x10 160x10 310x10 460x30}
      - {series: 'process_start_time_seconds{job="bitacora",cluster="c",instance="node2"}', values: 1x10 160x10 310x40}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraNodeRestarting",instance="node1",severity="warning"}', value: 1}]

  - name: a node keeps restarting within its process
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x450}
      - {series: 'bitacora_restarts_total{job="bitacora",cluster="c",instance="node1",reason="memory_exhausted"}', values: 0x10 1x10 2x40}
      - {series: 'bitacora_restarts_total{job="bitacora",cluster="c",instance="node1",reason="log_purge"}', values: 0x30 1x30}
      - {series: 'bitacora_restarts_total{job="bitacora",cluster="c",instance="node2",reason="log_purge"}', values: 0x10 1x10 2x40}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraNodeRestarting",instance="node1",severity="warning"}', value: 1}]

  - name: everything is down for hours, and the quorum size series has expired
    interval: 1m
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x10 0x290}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x10 0x290}
      - {series: 'up{job="bitacora",cluster="c",instance="node3"}', values: 1x10 0x290}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x10 stale}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 3x10 stale}
      # Prometheus started during the outage.
      - {series: 'up{job="bitacora",cluster="younger",instance="node1"}', values: 0x300}
      - {series: 'up{job="bitacora",cluster="younger",instance="node2"}', values: 0x300}
      - {series: 'up{job="bitacora",cluster="younger",instance="node3"}', values: 0x300}
      # One of two nodes is not a majority. Two of three are, even if no cluster is bootstrapped
      # yet.
      - {series: 'up{job="bitacora",cluster="two",instance="node1"}', values: 0x300}
      - {series: 'up{job="bitacora",cluster="two",instance="node2"}', values: 1x300}
      - {series: 'up{job="bitacora",cluster="healthy",instance="node1"}', values: 1x300}
      - {series: 'up{job="bitacora",cluster="healthy",instance="node2"}', values: 1x300}
      - {series: 'up{job="bitacora",cluster="healthy",instance="node3"}', values: 0x300}
      # The quorum size that nodes report has priority over the number of targets. With more targets
      # than voters, two of three voters are still a majority.
      - {series: 'up{job="bitacora",cluster="targets",instance="node1"}', values: 1x300}
      - {series: 'up{job="bitacora",cluster="targets",instance="node2"}', values: 1x300}
      - {series: 'up{job="bitacora",cluster="targets",instance="node3"}', values: 0x300}
      - {series: 'up{job="bitacora",cluster="targets",instance="node4"}', values: 0x300}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="targets",instance="node1"}', values: 2x300}
    promql_expr_test:
      - {eval_time: 3m, expr: 'ALERTS{alertstate="firing",alertname="BitacoraInsufficientMembers",cluster="c"}', exp_samples: []}
      - eval_time: 14m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing",alertname="BitacoraInsufficientMembers"})
        exp_samples:
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="c"}', value: 1}
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="younger"}', value: 1}
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="two"}', value: 1}
      - eval_time: 1h20m
        expr: max without (alertstate, job) (ALERTS{alertstate="firing",alertname="BitacoraInsufficientMembers"})
        exp_samples:
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="c"}', value: 1}
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="younger"}', value: 1}
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="two"}', value: 1}
      # The alert fires without interruption.
      - eval_time: 4h
        expr: count_over_time(max without (alertstate, job) (ALERTS{alertstate="firing",alertname="BitacoraInsufficientMembers"})[3h30m:15s])
        exp_samples:
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="c"}', value: 840}
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="younger"}', value: 840}
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical",cluster="two"}', value: 840}
    alert_rule_test:
      - eval_time: 3h
        alertname: BitacoraInsufficientMembers
        exp_alerts:
          - exp_labels: {job: bitacora, cluster: c, severity: critical}
            exp_annotations:
              summary: "Cluster c has no quorum. Nodes up: 0."
              description: Writes and linearizable reads fail until a quorum of nodes is up again. First start any one of the stopped nodes. Do not delete a data directory.
              runbook: docs/runbooks/BitacoraInsufficientMembers.md
          - exp_labels: {job: bitacora, cluster: younger, severity: critical}
            exp_annotations:
              summary: "Cluster younger has no quorum. Nodes up: 0."
              description: Writes and linearizable reads fail until a quorum of nodes is up again. First start any one of the stopped nodes. Do not delete a data directory.
              runbook: docs/runbooks/BitacoraInsufficientMembers.md
          - exp_labels: {job: bitacora, cluster: two, severity: critical}
            exp_annotations:
              summary: "Cluster two has no quorum. Nodes up: 1."
              description: Writes and linearizable reads fail until a quorum of nodes is up again. First start any one of the stopped nodes. Do not delete a data directory.
              runbook: docs/runbooks/BitacoraInsufficientMembers.md

  - name: only Prometheus cannot reach the leader; its followers can
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x60 0x180}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x240}
      - {series: 'up{job="bitacora",cluster="c",instance="node3"}', values: 1x240}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node2"}', values: 2x240}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x60 stale}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node2",role="voter"}', values: 3x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x60 stale}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node3"}', values: 0x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x60 stale}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node2"}', values: 1x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node3"}', values: 1x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x60 stale}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 5x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node3"}', values: 5x240}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+100x60 stale}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="timeout"}', values: 0x60 stale}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x60 stale}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x60 stale}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+100x60 stale}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="timeout"}', values: 0x60 stale}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x60 stale}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x60 stale}
    promql_expr_test:
      - {eval_time: 5m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 5m
        expr: cluster:bitacora_unseen_leader:bool
        exp_samples: [{labels: 'cluster:bitacora_unseen_leader:bool{job="bitacora",cluster="c"}', value: 0}]
      - eval_time: 15m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraMemberDown",severity="warning",instance="node1",peer="node1"}', value: 1}]
      - eval_time: 15m
        expr: cluster:bitacora_unseen_leader:bool
        exp_samples: [{labels: 'cluster:bitacora_unseen_leader:bool{job="bitacora",cluster="c"}', value: 1}]

  - name: of two leaders, Prometheus sees the one that is partitioned and not the newer one
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x240}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x240}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 1x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 0x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node2"}', values: 1x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 6x240}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="BitacoraMemberHasNoLeader",severity="warning",instance="node1"}', value: 1}]

  - name: a leader of five is left with one reachable follower; the other three elect nobody
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x240}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 3x240}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 2x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 0x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node2"}', values: 0x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node2"}', values: 1x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node2"}', values: 5x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node3"}', values: 0x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node3"}', values: 0x240}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node3"}', values: 9x240}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+100x240}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="timeout"}', values: 0x240}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x240}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x240}
    promql_expr_test:
      - eval_time: 10m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraNoQuorum",severity="critical"}', value: 1}
          - {labels: '{alertname="BitacoraMemberHasNoLeader",severity="warning",instance="node1"}', value: 1}
          - {labels: '{alertname="BitacoraMemberHasNoLeader",severity="warning",instance="node3"}', value: 1}

  - name: a cluster of two has no fault tolerance and is silent, until one of them is gone
    interval: 5s
    input_series:
      - {series: 'up{job="bitacora",cluster="c",instance="node1"}', values: 1x240}
      - {series: 'up{job="bitacora",cluster="c",instance="node2"}', values: 1x120 0x120}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x240}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 2x120 1x120}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 2x240}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x240}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x120 0x120}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x240}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0+100x120 12000x120}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x120 0+100x120}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x240}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x240}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertstate="firing"}', exp_samples: []}
      - eval_time: 10m
        expr: cluster:bitacora_spare_voters:count
        exp_samples: [{labels: 'cluster:bitacora_spare_voters:count{job="bitacora",cluster="c"}', value: 0}]
      - eval_time: 18m
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraInsufficientMembers",severity="critical"}', value: 1}
          - {labels: '{alertname="BitacoraMemberDown",severity="warning",instance="node2",peer="node2"}', value: 1}
          - {labels: '{alertname="BitacoraMemberHasNoLeader",severity="warning",instance="node1"}', value: 1}
          - {labels: '{alertname="BitacoraNoQuorum",severity="critical"}', value: 1}

  - name: a scrape every 15 s is enough to count the voters in sync and detect the loss of one
    interval: 15s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x80}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x80}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x40 2x40}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 3x80}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x80}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x80}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x80}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 300+300x80}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x80}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+300x80}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 300+300x40 12300x40}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x40 300+300x40}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x80}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x80}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x80}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x40 9x40}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+300x80}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 300+300x40 12300x40}
    promql_expr_test:
      - {eval_time: 600s, expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', exp_samples: []}
      - eval_time: 600s
        expr: min_over_time(cluster:bitacora_voters_in_sync:count[570s])
        exp_samples: [{labels: '{job="bitacora",cluster="c"}', value: 3}]
      # After two more scrapes and a rule evaluation.
      - eval_time: 645s
        expr: cluster:bitacora_voters_in_sync:count
        exp_samples: [{labels: 'cluster:bitacora_voters_in_sync:count{job="bitacora",cluster="c"}', value: 2}]
      - eval_time: 1200s
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraNoFaultTolerance",severity="warning"}', value: 1}
          - {labels: '{alertname="BitacoraReplicationStalled",severity="warning",instance="node1",peer="node3"}', value: 1}
          - {labels: '{alertname="BitacoraHeartbeatMisses",severity="warning",instance="node1",peer="node3"}', value: 1}

  - name: a scrape every 30 s is enough to count the voters in sync and detect the loss of one
    interval: 30s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x40}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x40}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x20 2x20}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 3x40}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x40}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x40}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x40}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 600+600x40}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x40}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+600x40}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 600+600x20 12600x20}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x20 600+600x20}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x40}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x40}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x40}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x20 9x20}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+600x40}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 600+600x20 12600x20}
    promql_expr_test:
      - {eval_time: 600s, expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', exp_samples: []}
      - eval_time: 600s
        expr: min_over_time(cluster:bitacora_voters_in_sync:count[540s])
        exp_samples: [{labels: '{job="bitacora",cluster="c"}', value: 3}]
      # After two more scrapes and a rule evaluation.
      - eval_time: 675s
        expr: cluster:bitacora_voters_in_sync:count
        exp_samples: [{labels: 'cluster:bitacora_voters_in_sync:count{job="bitacora",cluster="c"}', value: 2}]
      - eval_time: 1200s
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraNoFaultTolerance",severity="warning"}', value: 1}
          - {labels: '{alertname="BitacoraReplicationStalled",severity="warning",instance="node1",peer="node3"}', value: 1}
          - {labels: '{alertname="BitacoraHeartbeatMisses",severity="warning",instance="node1",peer="node3"}', value: 1}

  - name: a scrape every 60 s is enough to count the voters in sync and detect the loss of one
    interval: 60s
    input_series:
      - {series: 'up{job="bitacora",cluster="another",instance="node1"}', values: 1x20}
      - {series: 'bitacora_cluster_quorum_size{job="bitacora",cluster="c",instance="node1"}', values: 2x20}
      - {series: 'bitacora_cluster_voters_healthy{job="bitacora",cluster="c",instance="node1"}', values: 3x10 2x10}
      - {series: 'bitacora_cluster_members{job="bitacora",cluster="c",instance="node1",role="voter"}', values: 3x20}
      - {series: 'bitacora_raft_is_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x20}
      - {series: 'bitacora_raft_has_leader{job="bitacora",cluster="c",instance="node1"}', values: 1x20}
      - {series: 'bitacora_raft_term{job="bitacora",cluster="c",instance="node1"}', values: 5x20}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 1200+1200x20}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node2",reason="connect"}', values: 0x20}
      - {series: 'bitacora_heartbeats_sent_total{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0+1200x20}
      - {series: 'bitacora_heartbeat_rtt_seconds_count{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 1200+1200x10 13200x10}
      - {series: 'bitacora_heartbeat_misses_total{job="bitacora",cluster="c",instance="node1",peer="node3",reason="connect"}', values: 0x10 1200+1200x10}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x20}
      - {series: 'bitacora_replication_lag_seconds{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x20}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node2"}', values: 0x20}
      - {series: 'bitacora_replication_lag_entries{job="bitacora",cluster="c",instance="node1",peer="node3"}', values: 0x10 9x10}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node2",result="success"}', values: 0+1200x20}
      - {series: 'bitacora_replication_acks_total{job="bitacora",cluster="c",instance="node1",peer="node3",result="success"}', values: 1200+1200x10 13200x10}
    promql_expr_test:
      - {eval_time: 600s, expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', exp_samples: []}
      - eval_time: 600s
        expr: min_over_time(cluster:bitacora_voters_in_sync:count[480s])
        exp_samples: [{labels: '{job="bitacora",cluster="c"}', value: 3}]
      # After two more scrapes and a rule evaluation.
      - eval_time: 735s
        expr: cluster:bitacora_voters_in_sync:count
        exp_samples: [{labels: 'cluster:bitacora_voters_in_sync:count{job="bitacora",cluster="c"}', value: 2}]
      - eval_time: 1200s
        expr: max without (alertstate, job, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="BitacoraNoFaultTolerance",severity="warning"}', value: 1}
          - {labels: '{alertname="BitacoraReplicationStalled",severity="warning",instance="node1",peer="node3"}', value: 1}
