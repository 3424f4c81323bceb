# Expressions that dashboards and alerts share, so that both show the same values. Names:
# level:metric:operation. The labels `cluster`, `job` and `instance` come from the scrape.
# `instance` and `peer` are names of nodes.
#
# A Prometheus that restarts marks no series as stale: one that no longer exists keeps its last value
# for five minutes. So no series here means something by its absence. It is 0 or NaN instead. And
# what a node has reported about leadership counts only while the node is up.

groups:
  - name: bitacora-cluster
    rules:
      # The term of each node that reports that it leads; 0 for all other nodes.
      - record: instance:bitacora_leader_term:max
        expr: |
          (
            bitacora_raft_term{job="bitacora"}
              and on (cluster, job, instance) bitacora_raft_is_leader{job="bitacora"} == 1
              unless on (cluster, job, instance) up{job="bitacora"} == 0
          )
          or on (cluster, job, instance) up{job="bitacora"} * 0

      # 1 for the current leader, 0 for all other nodes. An old leader that is partitioned may still
      # report that it is the leader, but in an older term. So only the leader with the highest term
      # counts. Two leaders in one term are a bug.
      - record: instance:bitacora_leads:bool
        expr: |
          instance:bitacora_leader_term:max
            == bool on (cluster, job) group_left ()
          clamp_min(max by (cluster, job) (instance:bitacora_leader_term:max), 1)

      # The same, but 0 for a leader that a majority no longer responds to. Such a node keeps its role.
      - record: instance:bitacora_leads_quorum:bool
        expr: |
          instance:bitacora_leads:bool * on (cluster, job, instance) bitacora_raft_has_leader{job="bitacora"}
            or instance:bitacora_leads:bool * 0

      # 1 if a node follows a leader with a newer term than every leader that Prometheus can see.
      # Then the cluster has a leader, but Prometheus cannot reach it. Terms are compared because
      # a minority of nodes may still follow an old leader.
      - record: cluster:bitacora_unseen_leader:bool
        expr: |
          (
            max by (cluster, job) (
              bitacora_raft_term{job="bitacora"}
                and on (cluster, job, instance) bitacora_raft_has_leader{job="bitacora"} == 1
                unless on (cluster, job, instance) up{job="bitacora"} == 0
            )
            or max by (cluster, job) (instance:bitacora_leader_term:max) * 0
          )
            > bool max by (cluster, job) (instance:bitacora_leader_term:max)

      # The most restarts of one node in the last 15 minutes. Restarts explain some elections.
      - record: cluster:bitacora_restarts:max15m
        expr: |
          max by (cluster, job) (changes(process_start_time_seconds{job="bitacora"}[15m]))

      # The quorum size and the number of voters that the nodes report, or that they last reported
      # within an hour: after an outage, no node may be left that reports them.
      - record: cluster:bitacora_quorum_size:max
        expr: |
          max by (cluster, job) (bitacora_cluster_quorum_size{job="bitacora"} > 0)
            or max by (cluster, job) (last_over_time(bitacora_cluster_quorum_size{job="bitacora"}[1h]))
      - record: cluster:bitacora_voters:max
        expr: |
          max by (cluster, job) (bitacora_cluster_members{job="bitacora",role="voter"} > 0)
            or max by (cluster, job) (last_over_time(bitacora_cluster_members{job="bitacora",role="voter"}[1h]))

      # The number of voters that respond and are up to date, as the leader reports.
      # 0 without a leader. It counts a voter that stores entries but cannot apply them, because
      # writes go on.
      - record: cluster:bitacora_voters_in_sync:count
        expr: |
          max by (cluster, job) (
            bitacora_cluster_voters_healthy{job="bitacora"}
              and on (cluster, job, instance) instance:bitacora_leads:bool == 1
          )
          or cluster:bitacora_quorum_size:max * 0

      # How many more nodes can fail before writes stop. Below 0, writes have stopped. The leader
      # reports fewer if a voter could not lead, or if followers cannot reach each other.
      - record: cluster:bitacora_spare_voters:count
        expr: |
          max by (cluster, job) (
            bitacora_cluster_fault_tolerance{job="bitacora"}
              and on (cluster, job, instance) instance:bitacora_leads:bool == 1
          ) < cluster:bitacora_voters_in_sync:count - cluster:bitacora_quorum_size:max
          or
          cluster:bitacora_voters_in_sync:count - cluster:bitacora_quorum_size:max

  # Counters with one series for each process, which the label `started` identifies. Such a series
  # never resets, so a total over restarts is the sum of their last values. increase() would
  # extrapolate, and miss what a process has counted before its first scrape.
  - name: bitacora-totals
    # No longer than the scrape interval, or the last scrape of a process may be missed.
    interval: 5s
    rules:
      - record: process:bitacora_writes_ok:sum
        expr: |
          sum by (cluster, job, instance) (bitacora_writes_total{job="bitacora",result="ok"})
            * on (cluster, job, instance) group_left (started)
          count_values by (cluster, job, instance) ("started", process_start_time_seconds{job="bitacora"} > 0)

      # Only a leader exports misses. After a restart of Prometheus, those of an earlier process may
      # still be visible, so both samples must come from the same scrape.
      - record: process_peer:bitacora_heartbeat_misses:sum
        expr: |
          sum by (cluster, job, instance, peer) (
            bitacora_heartbeat_misses_total{job="bitacora"}
              and timestamp(bitacora_heartbeat_misses_total{job="bitacora"})
                == on (cluster, job, instance) group_left () timestamp(process_start_time_seconds{job="bitacora"})
          )
            * on (cluster, job, instance) group_left (started)
          count_values by (cluster, job, instance) ("started", process_start_time_seconds{job="bitacora"} > 0)

  - name: bitacora-writes
    rules:
      # The fraction of writes that failed because of the cluster. Invalid requests, failed
      # preconditions and redirects do not count. NaN without writes.
      - record: cluster:bitacora_write_errors:ratio_rate5m
        expr: |
          sum by (cluster, job) (rate(bitacora_writes_total{job="bitacora",result=~"no_leader|no_quorum|overloaded|timeout|unknown|internal"}[5m]))
            / sum by (cluster, job) (rate(bitacora_writes_total{job="bitacora",result!~"rejected|invalid|not_leader"}[5m]))
      - record: cluster:bitacora_write_errors:ratio_rate30m
        expr: |
          sum by (cluster, job) (rate(bitacora_writes_total{job="bitacora",result=~"no_leader|no_quorum|overloaded|timeout|unknown|internal"}[30m]))
            / sum by (cluster, job) (rate(bitacora_writes_total{job="bitacora",result!~"rejected|invalid|not_leader"}[30m]))
      - record: cluster:bitacora_write_errors:ratio_rate1h
        expr: |
          sum by (cluster, job) (rate(bitacora_writes_total{job="bitacora",result=~"no_leader|no_quorum|overloaded|timeout|unknown|internal"}[1h]))
            / sum by (cluster, job) (rate(bitacora_writes_total{job="bitacora",result!~"rejected|invalid|not_leader"}[1h]))
      - record: cluster:bitacora_write_errors:ratio_rate6h
        expr: |
          sum by (cluster, job) (rate(bitacora_writes_total{job="bitacora",result=~"no_leader|no_quorum|overloaded|timeout|unknown|internal"}[6h]))
            / sum by (cluster, job) (rate(bitacora_writes_total{job="bitacora",result!~"rejected|invalid|not_leader"}[6h]))
      - record: cluster:bitacora_write_duration_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (cluster, job, le) (rate(bitacora_write_duration_seconds_bucket{job="bitacora"}[5m])))

  - name: bitacora-nodes
    rules:
      - record: instance_peer:bitacora_replication_ack_duration_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (cluster, job, instance, peer, le) (rate(bitacora_replication_ack_duration_seconds_bucket{job="bitacora"}[5m])))
      - record: instance_peer:bitacora_heartbeat_misses:ratio_rate5m
        expr: |
          sum by (cluster, job, instance, peer) (rate(bitacora_heartbeat_misses_total{job="bitacora"}[5m]))
            / sum by (cluster, job, instance, peer) (rate(bitacora_heartbeats_sent_total{job="bitacora"}[5m]))
      # The same for the last minute: shows whether the misses continue.
      - record: instance_peer:bitacora_heartbeat_misses:ratio_rate1m
        expr: |
          sum by (cluster, job, instance, peer) (rate(bitacora_heartbeat_misses_total{job="bitacora"}[1m]))
            / sum by (cluster, job, instance, peer) (rate(bitacora_heartbeats_sent_total{job="bitacora"}[1m]))
      # The fraction of expected heartbeats that a follower did not receive. One is expected in each
      # interval.
      - record: instance:bitacora_leader_heartbeat_misses:ratio_rate5m
        expr: |
          rate(bitacora_leader_heartbeat_misses_total{job="bitacora"}[5m]) * bitacora_config_heartbeat_interval_seconds{job="bitacora"}
      - record: instance:bitacora_leader_heartbeat_misses:ratio_rate1m
        expr: |
          rate(bitacora_leader_heartbeat_misses_total{job="bitacora"}[1m]) * bitacora_config_heartbeat_interval_seconds{job="bitacora"}
      - record: instance:bitacora_wal_fsync_duration_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (cluster, job, instance, le) (rate(bitacora_wal_fsync_duration_seconds_bucket{job="bitacora"}[5m])))
      - record: instance:bitacora_runtime_loop_lag_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (cluster, job, instance, le) (rate(bitacora_runtime_loop_lag_seconds_bucket{job="bitacora"}[5m])))
