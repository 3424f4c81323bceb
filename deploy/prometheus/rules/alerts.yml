# Every alert has a runbook, docs/runbooks/<name>.md, and two tests in ../tests: one where the alert
# fires and one where it does not.
# A threshold for a histogram is always a bucket bound, because quantiles between two bounds are
# estimates. Defaults: the heartbeat interval is 100 ms and the election timeout is 500 to 1000 ms.
# The rules assume a scrape interval of 5 to 15 s. All alerts also work at 30 s. At longer
# intervals, BitacoraHeartbeatMisses has no data in its one-minute window.
# Conditions that call for the same operator action share an alert name.

groups:
  - name: bitacora-availability
    rules:
      - alert: BitacoraMemberNotScraped
        expr: |
          absent(up{job="bitacora"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no bitacora node to scrape."
          description: "Prometheus has no targets for the job bitacora, so no other alert can fire. First check the targets page and the scrape configuration of Prometheus."
          runbook: docs/runbooks/BitacoraMemberNotScraped.md

      # Compares the targets with the members, to find nodes that disappeared from the service
      # discovery.
      - alert: BitacoraMemberNotScraped
        expr: |
          count by (cluster, job) (up{job="bitacora"})
            < cluster:bitacora_voters:max
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} has more voters than Prometheus has targets ({{ $value }})."
          description: "Prometheus cannot raise alerts about a node that it does not scrape. First compare the targets of Prometheus with the members in bitacora status."
          runbook: docs/runbooks/BitacoraMemberNotScraped.md

      # The label `peer` matches the leader's alerts about the same node. Alertmanager then shows
      # only this alert.
      - alert: BitacoraMemberDown
        expr: |
          label_replace(up{job="bitacora"} == 0, "peer", "$1", "instance", "(.+)")
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} is down."
          description: "Prometheus has failed to scrape this node for 2 minutes. First check that the process is running, and read the end of the node's log. Keep the data directory."
          runbook: docs/runbooks/BitacoraMemberDown.md

      # If no node has reported the quorum size for an hour, or Prometheus started after the
      # outage began, the majority is computed from the number of targets.
      - alert: BitacoraInsufficientMembers
        expr: |
          sum by (cluster, job) (up{job="bitacora"}) < cluster:bitacora_quorum_size:max
          or
          sum by (cluster, job) (up{job="bitacora"}) <= count by (cluster, job) (up{job="bitacora"}) / 2
            unless cluster:bitacora_quorum_size:max
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no quorum. Nodes up: {{ $value }}."
          description: "Writes and linearizable reads fail until a quorum of nodes is up again. First start any one of the stopped nodes. Do not delete a data directory."
          runbook: docs/runbooks/BitacoraInsufficientMembers.md

      - alert: BitacoraNoQuorum
        expr: |
          cluster:bitacora_spare_voters:count < 0
            unless on (cluster, job) cluster:bitacora_unseen_leader:bool == 1
          or
          sum by (cluster, job) (bitacora_raft_is_leader{job="bitacora"}) == 0
            unless on (cluster, job) cluster:bitacora_unseen_leader:bool == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no leader that can reach a quorum."
          description: "For 30 seconds there has been no leader, or only one that is partitioned from the quorum. Writes and linearizable reads fail or time out. First check how many nodes are up and whether they can reach each other."
          runbook: docs/runbooks/BitacoraNoQuorum.md

      - alert: BitacoraMemberHasNoLeader
        expr: |
          bitacora_raft_has_leader{job="bitacora"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} has no leader."
          description: "The node cannot reach the leader, or the cluster cannot elect one. First check whether the other nodes have a leader."
          runbook: docs/runbooks/BitacoraMemberHasNoLeader.md

      - alert: BitacoraTwoLeadersInOneTerm
        expr: |
          sum by (cluster, job) (instance:bitacora_leads:bool) > 1
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} has {{ $value }} leaders in the same term."
          description: "This must never happen, unless two clusters use the same cluster label. First compare the cluster ids of the nodes. If the ids are equal, stop all clients and keep every data directory."
          runbook: docs/runbooks/BitacoraTwoLeadersInOneTerm.md

      - alert: BitacoraClusterIdMismatch
        expr: |
          count by (cluster, job) (count by (cluster, job, cluster_id) (bitacora_cluster_info{job="bitacora",cluster_id!=""})) > 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The nodes of {{ $labels.cluster }} belong to {{ $value }} different clusters."
          description: "Nodes with different cluster ids refuse each other's messages. Some nodes have the wrong data directory or the wrong label. First list the cluster id of each node."
          runbook: docs/runbooks/BitacoraClusterIdMismatch.md

      # Clusters with one or two voters are excluded: they can never lose a node.
      - alert: BitacoraNoFaultTolerance
        expr: |
          cluster:bitacora_spare_voters:count == 0
            and on (cluster, job)
          max by (cluster, job) (bitacora_cluster_members{job="bitacora",role="voter"})
            - max by (cluster, job) (bitacora_cluster_quorum_size{job="bitacora"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }}: if one more node fails, all writes stop."
          description: "Only a bare quorum of the voters is healthy, or the followers cannot reach each other. First postpone all restarts and rollouts. Then run bitacora doctor."
          runbook: docs/runbooks/BitacoraNoFaultTolerance.md

      # A rolling restart causes at most one leader change per node. Each restart of a preferred leader
      # causes two.
      - alert: BitacoraFrequentLeaderChanges
        expr: |
          max by (cluster, job) (increase(bitacora_raft_leader_changes_total{job="bitacora"}[15m]))
            >= on (cluster, job) clamp_min(max by (cluster, job) (bitacora_cluster_members{job="bitacora",role="voter"}) + 1, 4)
              + 2 * cluster:bitacora_restarts:max15m
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} had {{ $value | printf \"%.0f\" }} leader changes in 15 minutes."
          description: "Writes block during each change, for up to about 2 seconds. First check the missed heartbeats, then the fsync latency, then the timer delays of the nodes."
          runbook: docs/runbooks/BitacoraFrequentLeaderChanges.md

      # A starting node reports term 0 until it has read its term from the disk. A restart of all
      # nodes takes up to four terms.
      - alert: BitacoraFrequentLeaderChanges
        expr: |
          max by (cluster, job) (
            delta(bitacora_raft_term{job="bitacora"}[10m])
              and min_over_time(bitacora_raft_term{job="bitacora"}[10m]) > 0
          ) > 10 + 4 * cluster:bitacora_restarts:max15m
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} had {{ $value | humanize }} new terms in 10 minutes."
          description: "Elections repeat without a stable leader. First check for an asymmetric network partition, and for disks that stall for longer than the election timeout."
          runbook: docs/runbooks/BitacoraFrequentLeaderChanges.md

      - alert: BitacoraNodeRestarting
        expr: |
          changes(process_start_time_seconds{job="bitacora"}[15m]) > 2
          or round(sum without (reason) (increase(bitacora_restarts_total{job="bitacora"}[15m]))) > 2
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} restarted {{ $value }} times in 15 minutes."
          description: "Unless you restarted it, the node is crash looping. First read the last error, or the last event restart, in its log."
          runbook: docs/runbooks/BitacoraNodeRestarting.md

  - name: bitacora-replication
    rules:
      # Only the current leader's counters matter. A restart of 20 s alone exceeds 5 % of five
      # minutes, so the last minute must exceed the threshold too.
      # The second operand of `or` is the follower's view, which has no `peer` label.
      - alert: BitacoraHeartbeatMisses
        expr: |
          instance_peer:bitacora_heartbeat_misses:ratio_rate5m > 0.05
            and instance_peer:bitacora_heartbeat_misses:ratio_rate1m > 0.05
            and on (cluster, job, instance) instance:bitacora_leads:bool == 1
          or
          instance:bitacora_leader_heartbeat_misses:ratio_rate5m > 0.05
            and instance:bitacora_leader_heartbeat_misses:ratio_rate1m > 0.05
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the heartbeats from {{ if $labels.peer }}{{ $labels.instance }} to {{ $labels.peer }}{{ else }}the leader to {{ $labels.instance }}{{ end }} fail."
          description: "The follower is down, slow or unreachable, or the network drops packets. First check whether one follower or all followers are affected. If all are, the leader is the likely cause."
          runbook: docs/runbooks/BitacoraHeartbeatMisses.md

      - alert: BitacoraFollowerLagging
        expr: |
          bitacora_replication_lag_seconds{job="bitacora"} > 10
            and on (cluster, job, instance) instance:bitacora_leads:bool == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Follower {{ $labels.peer }} is {{ $value | humanizeDuration }} behind the leader."
          description: "The follower is too slow, or is catching up after downtime. Until then, the cluster tolerates one failure fewer. First check whether the lag grows or shrinks."
          runbook: docs/runbooks/BitacoraFollowerLagging.md

      # A follower without pending entries has nothing to acknowledge. irate() compares the last
      # two scrapes; `for` extends this to two minutes. A follower that installs a snapshot sends
      # no acknowledgements meanwhile.
      - alert: BitacoraReplicationStalled
        expr: |
          sum by (cluster, job, instance, peer) (irate(bitacora_replication_acks_total{job="bitacora",result="success"}[5m])) == 0
            and on (cluster, job, instance, peer) bitacora_replication_lag_entries{job="bitacora"} > 0
            unless on (cluster, job, instance, peer) changes(bitacora_replication_snapshot_received_bytes{job="bitacora"}[2m])
              + changes(bitacora_replication_snapshot_decoded_bytes{job="bitacora"}[2m]) > 0
            and on (cluster, job, instance) instance:bitacora_leads:bool == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Follower {{ $labels.peer }} acknowledges no entries, although entries are pending."
          description: "The follower is down, unreachable, or rejects the leader's entries. First check that its process is running. Then check the results of its acknowledgements."
          runbook: docs/runbooks/BitacoraReplicationStalled.md

      - alert: BitacoraReplicationAckSlow
        expr: |
          instance_peer:bitacora_replication_ack_duration_seconds:p99_5m > 0.15
            and on (cluster, job, instance) instance:bitacora_leads:bool == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Follower {{ $labels.peer }} has a p99 acknowledgement latency of {{ $value | humanizeDuration }}."
          description: "One slow follower does not delay writes while a majority is fast. First compare the fsync latency of this node with that of the other nodes."
          runbook: docs/runbooks/BitacoraReplicationAckSlow.md

      # `malformed` is excluded: a manual request with curl can cause it.
      - alert: BitacoraPeerMessagesRefused
        expr: |
          sum by (cluster, job, instance, reason) (increase(bitacora_peer_messages_refused_total{job="bitacora",reason=~"wrong_cluster|wrong_node"}[5m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} refuses messages from other nodes: {{ $labels.reason }}."
          description: "A node has a wrong address in its list of peers, or the data directory of another cluster. First compare the peers, names and cluster ids of the nodes."
          runbook: docs/runbooks/BitacoraPeerMessagesRefused.md

  - name: bitacora-writes-and-reads
    rules:
      # More than ten failures are required, so that a single failure with little traffic does not
      # page anyone.
      - alert: BitacoraWriteErrorBudgetBurn
        expr: |
          cluster:bitacora_write_errors:ratio_rate1h > 14.4 * 0.001
            and cluster:bitacora_write_errors:ratio_rate5m > 14.4 * 0.001
            and sum by (cluster, job) (increase(bitacora_writes_total{job="bitacora",result=~"no_leader|no_quorum|overloaded|timeout|unknown|internal"}[1h])) > 10
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }}: {{ $value | humanizePercentage }} of the writes fail."
          description: "The error rate is more than 14 times the error budget of 0.1 %. Two days at this rate exhaust the monthly budget. First check the result label of the failed writes."
          runbook: docs/runbooks/BitacoraWriteErrorBudgetBurn.md

      - alert: BitacoraWriteErrorBudgetBurn
        expr: |
          cluster:bitacora_write_errors:ratio_rate6h > 6 * 0.001
            and cluster:bitacora_write_errors:ratio_rate30m > 6 * 0.001
            and sum by (cluster, job) (increase(bitacora_writes_total{job="bitacora",result=~"no_leader|no_quorum|overloaded|timeout|unknown|internal"}[6h])) > 10
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }}: {{ $value | humanizePercentage }} of the writes have failed for hours."
          description: "The error rate is more than 6 times the error budget of 0.1 %. Five days at this rate exhaust the monthly budget. First check the result label of the failed writes."
          runbook: docs/runbooks/BitacoraWriteErrorBudgetBurn.md

      - alert: BitacoraWriteLatencyHigh
        expr: |
          cluster:bitacora_write_duration_seconds:p99_5m > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }}: p99 write latency is {{ $value | humanizeDuration }}."
          description: "1 % of the writes take at least this long. First check which phase takes the most time: queue, log, replicate, apply or respond."
          runbook: docs/runbooks/BitacoraWriteLatencyHigh.md

      - alert: BitacoraReadErrors
        expr: |
          sum by (cluster, job, consistency) (rate(bitacora_reads_total{job="bitacora",result="error"}[5m]))
            / (sum by (cluster, job, consistency) (rate(bitacora_reads_total{job="bitacora"}[5m])) > 0) > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }}: {{ $value | humanizePercentage }} of the {{ $labels.consistency }} reads fail."
          description: "A linearizable read needs a leader that can reach a majority. First check whether the cluster has one."
          runbook: docs/runbooks/BitacoraReadErrors.md

  - name: bitacora-storage
    rules:
      - alert: BitacoraWalFsyncSlow
        expr: |
          instance:bitacora_wal_fsync_duration_seconds:p99_5m > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }}: p99 WAL fsync latency is {{ $value | humanizeDuration }}."
          description: "The disk is slow or shared. On the leader, every write waits for fsync. First check what else uses this disk."
          runbook: docs/runbooks/BitacoraWalFsyncSlow.md

      - alert: BitacoraWalFsyncSlow
        expr: |
          instance:bitacora_wal_fsync_duration_seconds:p99_5m > 0.5
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }}: p99 WAL fsync latency is {{ $value | humanizeDuration }}."
          description: "The disk stalls for longer than the shortest election timeout. First restart this node if it is the leader, so that another node takes over. Then check the disk."
          runbook: docs/runbooks/BitacoraWalFsyncSlow.md

      # Not increase(): the node stops at once, so only its last sample may contain the error.
      - alert: BitacoraWalErrors
        expr: |
          max_over_time(bitacora_wal_errors_total{job="bitacora"}[15m]) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }}: a WAL write or fsync failed."
          description: "The node has stopped, because the data on this disk must be checked before it is used again. First check the kernel messages and the free disk space."
          runbook: docs/runbooks/BitacoraWalErrors.md

      # A prediction needs at least 30 minutes of data.
      - alert: BitacoraDiskLow
        expr: |
          predict_linear(bitacora_disk_free_bytes{job="bitacora"}[1h], 4 * 3600) < 0
            and bitacora_disk_free_bytes{job="bitacora"} / bitacora_disk_size_bytes{job="bitacora"} < 0.4
            and bitacora_disk_free_bytes{job="bitacora"} offset 30m > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }}: the disk will be full within 4 hours at the current rate."
          description: "First check what is growing: the log, the snapshots, or unrelated files."
          runbook: docs/runbooks/BitacoraDiskLow.md

      - alert: BitacoraDiskLow
        expr: |
          bitacora_disk_free_bytes{job="bitacora"} / bitacora_disk_size_bytes{job="bitacora"} < 0.1
            and bitacora_disk_free_bytes{job="bitacora"} < 10 * 2^30
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }}: only {{ $value | humanizePercentage }} of the disk is free."
          description: "A node without enough free space refuses writes. First delete or move unrelated files. Never delete files in a data directory."
          runbook: docs/runbooks/BitacoraDiskLow.md

      # A separate rule, because it fires immediately. `reason` distinguishes it from the one above.
      - alert: BitacoraDiskLow
        expr: |
          bitacora_disk_short{job="bitacora"} == 1
        for: 0s
        labels:
          severity: critical
          reason: below_reserve
        annotations:
          summary: "Node {{ $labels.instance }} refuses writes: free disk space is below the reserve."
          description: "If a majority of the nodes is low on disk space, the cluster refuses writes with status 507. First delete or move unrelated files. The node then accepts writes again without a restart."
          runbook: docs/runbooks/BitacoraDiskLow.md

      - alert: BitacoraStateNearlyFull
        expr: |
          bitacora_state_size_bytes{job="bitacora"} > 0.9 * bitacora_state_max_bytes{job="bitacora"}
            and bitacora_raft_is_leader{job="bitacora"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The index of keys of node {{ $labels.instance }} has reached 90% of its limit."
          description: "At the limit, the leader refuses writes with status 507. Deletes always work. First find out which keys grow."
          runbook: docs/runbooks/BitacoraStateNearlyFull.md

      - alert: BitacoraDataDamaged
        expr: |
          bitacora_damaged_tables{job="bitacora"} + bitacora_apply_blocked{job="bitacora"} > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} has damaged data, or cannot apply entries."
          description: "Reads of the affected keys fail on this node. First check that its peers are up and that its disk has space."
          runbook: docs/runbooks/BitacoraDataDamaged.md

      - alert: BitacoraHistoryShort
        expr: |
          time() - (bitacora_history_start_timestamp_seconds{job="bitacora"} > 0) < 86400
            and bitacora_history_full{job="bitacora"} == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The history of node {{ $labels.instance }} reaches back only {{ $value | humanizeDuration }}."
          description: "Disk space limits the history. First run bitacora doctor, which names the tenant that writes most."
          runbook: docs/runbooks/BitacoraHistoryShort.md

      - alert: BitacoraMemoryHigh
        expr: |
          bitacora_memory_used_bytes{job="bitacora"} >= 0.75 * bitacora_memory_max_bytes{job="bitacora"}
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} uses 75% of its memory limit."
          description: "From 80% on, the node refuses new requests except deletes with status 503. First find out whether requests or data take the memory."
          runbook: docs/runbooks/BitacoraMemoryHigh.md

      # A node that can rejoin does so within seconds. Then the next alert fires instead.
      - alert: BitacoraStateDiverged
        expr: bitacora_state_diverged{job="bitacora"} > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }}: its state is corrupt, or differs from that of other nodes."
          description: "The node could not replace its state by itself. First run bitacora doctor, which says why."
          runbook: docs/runbooks/BitacoraStateDiverged.md

      # The node rejoins automatically in seconds. Its old data stays quarantined until an operator
      # removes it.
      - alert: BitacoraEntriesLost
        expr: |
          bitacora_wal_lost_entries{job="bitacora"} > 0
            or bitacora_storage_size_bytes{job="bitacora",component="quarantine"} > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} has lost or corrupted data that it had acknowledged."
          description: "An older copy of the data was restored, or the disk or the memory is faulty. First check with bitacora doctor whether the node votes again. Then check the machine."
          runbook: docs/runbooks/BitacoraEntriesLost.md

      # One or two failures of send or install are normal: the leader sends a snapshot again if a
      # follower disconnects.
      - alert: BitacoraSnapshotFailing
        expr: |
          increase(bitacora_snapshots_total{job="bitacora",op="create",result="error"}[30m]) > 0
            or increase(bitacora_snapshots_total{job="bitacora",op=~"send|install",result="error"}[30m]) >= 3
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }}: a snapshot failed ({{ $labels.op }})."
          description: "If create fails, the log keeps growing, or there are no new backups. If send or install fails, a follower that is far behind cannot catch up. First read the error in the node's log."
          runbook: docs/runbooks/BitacoraSnapshotFailing.md

  - name: bitacora-runtime
    rules:
      - alert: BitacoraRuntimeStalls
        expr: |
          instance:bitacora_runtime_loop_lag_seconds:p99_5m > 0.1
          or
          rate(bitacora_heartbeat_send_delays_total{job="bitacora"}[5m]) * bitacora_config_heartbeat_interval_seconds{job="bitacora"} > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} runs its timers or sends its heartbeats late."
          description: "The process is starved of CPU. If it is the leader, its followers may elect another one. First check for CPU throttling, CPU contention and swapping."
          runbook: docs/runbooks/BitacoraRuntimeStalls.md

      - alert: BitacoraFileDescriptorsLow
        expr: |
          process_open_fds{job="bitacora"} / process_max_fds{job="bitacora"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: "Without free file descriptors, the node accepts no connections. First check how many connections are open, and which clients opened them."
          runbook: docs/runbooks/BitacoraFileDescriptorsLow.md

      - alert: BitacoraVersionSkew
        expr: |
          count by (cluster, job) (count by (cluster, job, version) (bitacora_build_info{job="bitacora"})) > 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} has run {{ $value }} different versions for an hour."
          description: "A rollout probably stopped before the end. First check which version each node runs."
          runbook: docs/runbooks/BitacoraVersionSkew.md

      # A cluster is insecure while it migrates to a secret. `insecure=clients` is a choice for
      # each network, so only the dashboard shows it.
      - alert: BitacoraInsecure
        expr: |
          bitacora_config_insecure{job="bitacora"} == 2
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "Node {{ $labels.instance }} is insecure: anyone who can reach it can impersonate a peer."
          description: "With insecure=all, peer messages need no authentication or encryption. First check whether a migration to a cluster secret is in progress."
          runbook: docs/runbooks/BitacoraInsecure.md

      # 0: the node issues its certificates itself, and always in time.
      - alert: BitacoraCertificateExpires
        expr: |
          (bitacora_tls_certificate_expires_seconds{job="bitacora"} > 0) - time() < 14 * 24 * 3600
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }}: a certificate in {{ $labels.option }} expires in {{ $value | humanizeDuration }}."
          description: "After that, its clients cannot connect to this node. Other nodes are not affected. First replace the certificate: the node needs no restart."
          runbook: docs/runbooks/BitacoraCertificateExpires.md

      - alert: BitacoraTokenExpires
        expr: |
          min by (cluster, job) (bitacora_token_expires_seconds{job="bitacora"} > 0) - time() < 7 * 24 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }}: a token expires in {{ $value | humanizeDuration }}."
          description: "After that, the requests of its clients are refused. First run bitacora doctor, which names the token."
          runbook: docs/runbooks/BitacoraTokenExpires.md

      # A node forgets its last backup when it restarts. Daily backups may be two hours late.
      - alert: BitacoraBackupOld
        expr: |
          time() - max by (cluster, job) (max_over_time(bitacora_backup_timestamp_seconds{job="bitacora"}[1d])) > 24 * 3600
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no backup from the last day."
          description: "If a majority of the disks is lost, so are the writes since the last backup. First check the option backup_dir, or the job that takes backups."
          runbook: docs/runbooks/BitacoraBackupOld.md

      # The first full backup of a large cluster takes some minutes.
      - alert: BitacoraBackupOld
        expr: |
          max by (cluster, job) (
            bitacora_backup_lag_seconds{job="bitacora"} > bitacora_backup_interval_seconds{job="bitacora"} + 300
          )
        for: 10m
        labels:
          severity: warning
          reason: schedule_behind
        annotations:
          summary: "Cluster {{ $labels.cluster }}: a restore would lack the writes of the last {{ $value | humanizeDuration }}."
          description: "If a majority of the disks is lost, so are these writes. First run bitacora doctor, which shows why the uploads fail."
          runbook: docs/runbooks/BitacoraBackupOld.md

      - alert: BitacoraBackupFolderMissing
        expr: |
          bitacora_backup_folder_missing{job="bitacora"} == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} of cluster {{ $labels.cluster }} does not find its backup folder."
          description: "While this node leads, nothing is saved. First check that the share with backup_dir is mounted."
          runbook: docs/runbooks/BitacoraBackupFolderMissing.md

  # A conflict must fire within a minute: the leader needs 20 s, then come a scrape and this interval.
  - name: bitacora-backup-heads
    interval: 5s
    rules:
      # Only the leader counts the heads. The window bridges an election.
      - alert: BitacoraBackupConflict
        expr: |
          max by (cluster, job) (max_over_time(bitacora_backup_heads{job="bitacora"}[1m])) > 1
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "The backup folder of cluster {{ $labels.cluster }} has {{ $value }} heads."
          description: "A restore would refuse, or would take the data of another cluster. First run bitacora backup list with the folder, which shows the heads."
          runbook: docs/runbooks/BitacoraBackupConflict.md
