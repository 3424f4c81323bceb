"""The replication dashboard: elections, the log, and the traffic between leader and followers."""

from style import (
    CLUSTER,
    NODE,
    PEER,
    PER_SECOND,
    Dashboard,
    Query,
    buckets,
    colours,
    dashed,
    events,
    failures,
    leader_rate,
    leader_value,
    mean,
    node_colours,
    on_leader,
    override,
    quantile,
    rate,
    secondary,
    steps,
    traces_link,
    value_mappings,
)

ACK = "bitacora_replication_ack_duration_seconds"
# The follower comes first, because the first name sets the colour of the line.
FROM_TO = "{{peer}} (leader {{instance}})"


def build():
    """Returns the dashboard."""
    dashboard = Dashboard(
        "bitacora-replication",
        "bitacora / Replication & consensus",
        "Shows elections and their causes, the growth of the log, and the traffic between the leader and "
        "each follower.",
    )
    elections(dashboard)
    log(dashboard)
    leader_side(dashboard)
    follower_side(dashboard)
    heartbeats(dashboard)
    members(dashboard)
    return dashboard


def elections(dashboard):
    dashboard.row("Leader and elections")
    dashboard.timeline(
        "Role of each node",
        "Normally one node is the leader and the others are followers. A candidate has lost contact with the "
        "leader and requests votes. An election takes up to about 2 seconds. A gap means that Prometheus "
        "could not scrape the node.",
        [
            Query(
                " + ".join(
                    f'sum by (instance) (bitacora_raft_state{{{NODE},state="{state}"}} * {number})'
                    for number, state in enumerate(
                        ("follower", "leader", "candidate", "learner"), 1
                    )
                ),
                "{{instance}}",
            )
        ],
        "none",
        w=16,
        h=7,
        mappings=value_mappings(
            {
                1: ("follower", "dark-blue"),
                2: ("leader", "green"),
                3: ("candidate", "orange"),
                4: ("learner", "purple"),
                0: ("none", "text"),
            }
        ),
    )
    dashboard.stat(
        "Time as leader",
        "How long the current leader has led. If the time keeps resetting, check the missed heartbeats.",
        [
            Query(
                f"clamp_min(time() - {on_leader(f'bitacora_raft_leader_start_timestamp_seconds{{{CLUSTER}}}')}, 0)",
                "{{instance}}",
            )
        ],
        "s",
        w=4,
        h=7,
        decimals=1,
        show="value_and_name",
        empty="no leader",
    )
    dashboard.stat(
        "Leader changes, 1 h",
        "Number of leader changes in the last hour. A rolling restart of three nodes causes up to three.",
        [Query(f"round(max(increase(bitacora_raft_leader_changes_total{{{CLUSTER}}}[1h])))")],
        "none",
        w=4,
        h=7,
        decimals=0,
        thresholds=steps("green", (4, "orange"), (10, "red")),
    )
    dashboard.graph(
        "Term",
        "Number of the current term. Each election starts a new term. A flat line is good. A line that keeps "
        "rising means repeated elections. If nodes show different terms for long, they cannot reach each "
        "other.",
        [Query(f"bitacora_raft_term{{{NODE}}}", "{{instance}}")],
        "none",
        w=5,
        decimals=0,
    )
    dashboard.graph(
        "Elections and leadership transfers",
        "Elections that a node started, won or lost (lighter). Darker bars: a leader stepped down, or "
        "transferred its leadership to another node.",
        [
            Query(
                events("bitacora_raft_elections_total", NODE, "instance, result"),
                "{{instance}} {{result}}",
            ),
            Query(
                events("bitacora_raft_stepdowns_total", NODE, "instance"),
                "{{instance}} stepped down",
            ),
            Query(
                events("bitacora_raft_leadership_transfers_total", NODE, "instance, result"),
                "{{instance}} transfer, {{result}}",
            ),
        ],
        "none",
        w=8,
        bars=True,
        overrides=[
            *node_colours(" lost", "light-"),
            *node_colours(" (stepped down|transfer.*)", "dark-"),
        ],
        decimals=0,
        soft_max=1,
        empty="none in this range",
    )
    dashboard.graph(
        "Votes",
        "Responses to vote requests. Before an election, a node checks with pre_vote whether it could win. "
        "So a node that was only disconnected does not disturb the leader.",
        [
            Query(
                events("bitacora_raft_votes_total", NODE, "kind, result"),
                "{{kind}} {{result}}",
            )
        ],
        "none",
        w=5,
        bars=True,
        overrides=colours(
            **{
                "vote granted": "green",
                "vote rejected": "red",
                "pre_vote granted": "light-green",
                "pre_vote rejected": "light-red",
            }
        ),
        decimals=0,
        soft_max=1,
        empty="none in this range",
    )
    dashboard.graph(
        "Time without a leader",
        "Time from the last contact with the old leader to the first contact with the new one. Darker bars: "
        "the node still has no leader. Writes wait during this time. Up to about 2 seconds is normal.",
        [
            Query(
                mean("bitacora_raft_election_duration_seconds", NODE, "instance"), "{{instance}}"
            ),
            Query(f"bitacora_raft_leaderless_seconds{{{NODE}}} > 0", "{{instance}} no leader yet"),
        ],
        "s",
        w=6,
        bars=True,
        stack=None,
        overrides=node_colours(" no leader yet", "dark-"),
        empty="there was always a leader",
    )


def log(dashboard):
    dashboard.row("Raft log")
    dashboard.graph(
        "Entries applied",
        "Entries per second that each node applies to its state. The lines should be almost equal.",
        [Query(rate("bitacora_applied_entries_total", NODE, "instance"), "{{instance}}")],
        PER_SECOND,
        w=6,
        soft_max=1,
    )
    dashboard.graph(
        "Committed, not applied",
        "Committed entries that the node has not applied yet. If the number is high on the leader, writes "
        "wait. On a follower, stale reads return older data. Check the CPU of the node.",
        [
            Query(
                # The two values are not read at exactly the same time, so the difference can be negative.
                f"clamp_min(bitacora_raft_commit_index{{{NODE}}} - bitacora_raft_applied_index{{{NODE}}}, 0)",
                "{{instance}}",
            )
        ],
        "short",
        w=6,
        soft_max=10,
        decimals=0,
        line_at=steps("green", (5000, "red")),
    )
    dashboard.graph(
        "Not committed yet",
        "Entries in the leader's log that are not committed yet, because no majority has them. If the line "
        "keeps rising, the followers do not respond.",
        [
            Query(
                on_leader(
                    f"bitacora_raft_last_log_index{{{CLUSTER}}} - bitacora_raft_commit_index{{{CLUSTER}}}"
                ),
                "{{instance}}",
            )
        ],
        "short",
        w=6,
        soft_max=10,
        decimals=0,
        empty="no leader",
    )
    dashboard.graph(
        "Quorum latency",
        "Time from when an entry is in the leader's log until a majority has it on disk (p50 and p99). If "
        "the time is long, check the followers and the network.",
        [
            Query(quantile(0.99, "bitacora_replication_quorum_duration_seconds", NODE), "p99"),
            Query(quantile(0.5, "bitacora_replication_quorum_duration_seconds", NODE), "p50"),
        ],
        "s",
        w=6,
        empty="no writes in this range",
    )


def leader_side(dashboard):
    dashboard.row("Replication (leader view)")
    dashboard.heatmap(
        "Acknowledgement latency distribution",
        "Number of acknowledgements by duration. Two bands usually mean that one follower is slower than the "
        "other. Click an exemplar to see the trace of one acknowledgement.",
        [Query(buckets(ACK, CLUSTER), "{{le}}", exemplar=True)],
        "s",
        w=12,
        links=[traces_link()],
    )
    dashboard.graph(
        "Acknowledgements by result",
        "Responses per second from each follower. success: the entries are on disk. conflict: the follower's "
        "log differs and is being repaired. higher_vote: the follower knows a newer term. timeout, error: no "
        "response. An old leader that is partitioned has its own lines.",
        [
            Query(
                f"{rate('bitacora_replication_acks_total', CLUSTER, 'instance, peer, result')} > 0",
                FROM_TO + " {{result}}",
            )
        ],
        PER_SECOND,
        w=12,
        h=9,
        legend="table",
        overrides=failures(
            conflict="yellow", higher_vote="light-red", timeout="red", error="dark-red"
        ),
        soft_max=1,
        empty="no writes in this range",
    )
    dashboard.graph(
        "Lag in seconds",
        "Age of the oldest entry that a follower has not acknowledged yet. Above 10 s, the follower does not "
        "count as up to date, and the cluster tolerates one failure fewer.",
        [Query(leader_value("bitacora_replication_lag_seconds"), "{{peer}}")],
        "s",
        w=6,
        soft_max=1,
        line_at=steps("green", (10, "red")),
        empty="no leader",
    )
    dashboard.graph(
        "Lag in bytes",
        "Size of the entries that a follower has not acknowledged yet.",
        [Query(leader_value("bitacora_replication_lag_bytes"), "{{peer}}")],
        "bytes",
        w=6,
        soft_max=1024,
        empty="no leader",
    )
    dashboard.graph(
        "Time since the last acknowledgement",
        "Time since the last acknowledgement of a follower with missing entries. A follower that has all "
        "entries has no line. Above 10 s, check whether the follower runs.",
        [
            Query(
                "max by (peer) ("
                + on_leader(
                    f"clamp_min(timestamp(bitacora_replication_last_ack_timestamp_seconds{{{PEER}}})"
                    f" - (bitacora_replication_last_ack_timestamp_seconds{{{PEER}}} > 0), 0)"
                    f" and bitacora_replication_lag_entries{{{PEER}}} > 0"
                )
                + ")",
                "{{peer}}",
            )
        ],
        "s",
        w=6,
        soft_max=1,
        line_at=steps("green", (10, "red")),
        empty="no follower has missing entries",
    )
    dashboard.graph(
        "Requests in flight",
        "Append requests that a follower has not acknowledged yet.",
        [Query(leader_value("bitacora_replication_inflight_requests"), "{{peer}}")],
        "none",
        w=6,
        soft_max=1,
        decimals=0,
        empty="no leader",
    )
    dashboard.graph(
        "Entries sent",
        "Entries per second that the leader sends to each follower. If the number is higher than the writes, "
        "the follower is catching up or entries are sent again.",
        [Query(leader_rate("bitacora_replication_entries_total"), "{{peer}}")],
        PER_SECOND,
        w=8,
        soft_max=1,
        empty="no leader",
    )
    dashboard.graph(
        "Bytes sent",
        "Bytes of entries per second that the leader sends to each follower, without HTTP headers.",
        [Query(leader_rate("bitacora_replication_bytes_total"), "{{peer}}")],
        "Bps",
        w=8,
        soft_max=1024,
        empty="no leader",
    )
    dashboard.graph(
        "Log retention",
        "retained: number of entries in the leader's log. The other lines show how many entries each "
        "follower is behind. A follower that is further behind than retained receives a snapshot.",
        [
            Query(
                "max("
                + on_leader(
                    f"bitacora_raft_last_log_index{{{CLUSTER}}} - bitacora_raft_first_log_index{{{CLUSTER}}}"
                )
                + ")",
                "retained",
            ),
            Query(
                "max by (peer) ("
                + on_leader(
                    f"bitacora_raft_last_log_index{{{CLUSTER}}} - on (cluster, job, instance) group_right ()"
                    f" bitacora_replication_match_index{{{PEER}}}"
                )
                + ")",
                "{{peer}} is behind",
            ),
        ],
        "short",
        w=8,
        decimals=0,
        empty="no leader",
    )


def follower_side(dashboard):
    dashboard.row("Replication (follower view)")
    dashboard.graph(
        "Append requests by result",
        "Append requests that each node handled, per second and by result. If the leader counts fewer "
        "responses, the network loses some.",
        [
            Query(
                f"{rate('bitacora_append_requests_total', NODE, 'instance, result')} > 0",
                "{{instance}} {{result}}",
            )
        ],
        PER_SECOND,
        w=8,
        overrides=failures(conflict="yellow", higher_vote="light-red", error="dark-red"),
        soft_max=1,
        empty="nothing received",
    )
    dashboard.graph(
        "Append handler latency",
        "Time that a follower needs to handle an append request, without the network (p99). If this time is "
        "short but acknowledgements are slow, the network is slow.",
        [
            Query(
                quantile(0.99, "bitacora_append_handler_duration_seconds", NODE, "instance"),
                "{{instance}}",
            )
        ],
        "s",
        w=8,
        empty="nothing received",
    )
    dashboard.graph(
        "Log truncations",
        "Number of times that a node removed entries from the end of its log, because the leader has "
        "different ones. This can happen after a leader change. Committed entries are never removed.",
        [Query(events("bitacora_log_truncations_total", NODE, "instance"), "{{instance}}")],
        "none",
        w=8,
        bars=True,
        decimals=0,
        soft_max=1,
        empty="none in this range",
    )


def heartbeats(dashboard):
    dashboard.row("Heartbeats")
    dashboard.graph(
        "Heartbeats sent and received",
        "Heartbeats per second that the leader sends to each follower, and that each follower receives. Both "
        "numbers should be equal, and at least 10 per second at an interval of 100 ms.",
        [
            Query(
                f"{rate('bitacora_heartbeats_sent_total', CLUSTER, 'instance, peer')} > 0", FROM_TO
            ),
            Query(
                f"{rate('bitacora_leader_heartbeats_received_total', NODE, 'instance')} > 0",
                "{{instance}} received",
            ),
        ],
        PER_SECOND,
        w=8,
        overrides=secondary("received"),
        soft_max=1,
    )
    dashboard.graph(
        "Heartbeat gap",
        "Time between two heartbeats that a follower receives (p99). Above the dashed line (the shortest "
        "election timeout), the follower may start an election.",
        [
            Query(
                quantile(0.99, "bitacora_leader_heartbeat_gap_seconds", NODE, "instance"),
                "{{instance}}",
            ),
            Query(
                f"min(bitacora_config_election_timeout_min_seconds{{{CLUSTER}}})",
                "election timeout",
            ),
        ],
        "s",
        w=8,
        overrides=[dashed("election timeout")],
    )
    dashboard.graph(
        "Time since the last heartbeat",
        "Time since each follower received the last heartbeat. The leader has no line. Above the dashed line "
        "(the longest election timeout), the follower has lost its leader.",
        [
            Query(
                f"clamp_min(timestamp(bitacora_leader_last_heartbeat_timestamp_seconds{{{NODE}}})"
                f" - (bitacora_leader_last_heartbeat_timestamp_seconds{{{NODE}}} > 0), 0)"
                f" unless on (cluster, job, instance) bitacora_raft_is_leader{{{CLUSTER}}} == 1",
                "{{instance}}",
            ),
            Query(
                f"max(bitacora_config_election_timeout_max_seconds{{{CLUSTER}}})",
                "election timeout",
            ),
        ],
        "s",
        w=8,
        overrides=[dashed("election timeout")],
    )
    dashboard.graph(
        "Heartbeat RTT by leader",
        "Time from sending a heartbeat until its response arrives (p50 and p99).",
        [
            Query(
                quantile(0.99, "bitacora_heartbeat_rtt_seconds", CLUSTER, "instance, peer"),
                FROM_TO + " p99",
            ),
            Query(
                quantile(0.5, "bitacora_heartbeat_rtt_seconds", CLUSTER, "instance, peer"),
                FROM_TO + " p50",
            ),
        ],
        "s",
        w=12,
        overrides=secondary("p50"),
        legend="table",
        empty="no leader",
    )
    dashboard.graph(
        "Heartbeats missed or sent late",
        "Heartbeats per second without a successful response, by leader, follower and reason. sent late: the "
        "leader sent the heartbeat more than one interval late. Then the leader is slow, not the follower.",
        [
            Query(
                f"{rate('bitacora_heartbeat_misses_total', CLUSTER, 'instance, peer, reason')} > 0",
                FROM_TO + " {{reason}}",
            ),
            Query(
                f"{rate('bitacora_heartbeat_send_delays_total', NODE, 'instance')} > 0",
                "{{instance}} sent late",
            ),
        ],
        PER_SECOND,
        w=12,
        bars=True,
        legend="table",
        overrides=[
            *node_colours(".* connect", "dark-"),
            *node_colours(".* (http|higher_vote)", "light-"),
            *node_colours(" sent late", "super-light-"),
        ],
        soft_max=1,
        empty="no missed or late heartbeats in this range",
    )


def members(dashboard):
    dashboard.row("Members and snapshots")
    dashboard.graph(
        "Members",
        "Number of voters and learners, and how many voters are a majority. Learners receive all entries but "
        "do not vote.",
        [
            Query(f"max by (role) (bitacora_cluster_members{{{CLUSTER}}})", "{{role}}"),
            Query(f"max(bitacora_cluster_quorum_size{{{CLUSTER}}})", "majority"),
        ],
        "none",
        w=6,
        decimals=0,
        overrides=[dashed("majority")],
    )
    dashboard.graph(
        "Messages refused",
        "Messages from other nodes that were for another cluster or node, or invalid. Manual requests with "
        "curl can also count as malformed.",
        [
            Query(
                events("bitacora_peer_messages_refused_total", NODE, "instance, reason"),
                "{{instance}} {{reason}}",
            )
        ],
        "none",
        w=6,
        bars=True,
        decimals=0,
        soft_max=1,
        empty="none in this range",
    )
    dashboard.graph(
        "Snapshots",
        "Snapshots that a node created (create), sent to a follower (send) or received from the leader "
        "(install).",
        [
            Query(
                events("bitacora_snapshots_total", NODE, "instance, op, result"),
                "{{instance}} {{op}} {{result}}",
            )
        ],
        "none",
        w=6,
        bars=True,
        decimals=0,
        soft_max=1,
        empty="none in this range",
    )
    dashboard.graph(
        "Snapshot duration",
        "Average duration of each operation in the last hour.",
        [
            Query(
                f"sum by (op) (increase(bitacora_snapshot_duration_seconds_sum{{{NODE}}}[1h]))"
                f" / (sum by (op) (increase(bitacora_snapshot_duration_seconds_count{{{NODE}}}[1h])) > 0)",
                "{{op}}",
            )
        ],
        "s",
        w=6,
        empty="no snapshot in the last hour",
    )
    dashboard.table(
        "Latest snapshots",
        "A snapshot contains the whole state. After a restart, a node reads its snapshot and then the newer "
        "entries of the log. Older entries can be removed. A node without a row has no snapshot yet; this is "
        "normal while the log is short.",
        [
            Query(
                f"max by (instance) (time() - (bitacora_snapshot_timestamp_seconds{{{NODE}}} > 0))"
            ),
            Query(f"max by (instance) (bitacora_snapshot_size_bytes{{{NODE}}})"),
            Query(f"max by (instance) (bitacora_raft_snapshot_index{{{NODE}}})"),
            Query(
                f"max by (instance) (bitacora_raft_last_log_index{{{NODE}}} - bitacora_raft_snapshot_index{{{NODE}}})"
            ),
        ],
        "none",
        w=11,
        h=7,
        columns={
            "instance": "Node",
            "Value #A": "Age",
            "Value #B": "Size",
            "Value #C": "Up to index",
            "Value #D": "Entries since",
        },
        overrides=[
            override("Age", unit="s", decimals=1),
            override("Size", unit="bytes"),
        ],
    )
    dashboard.table(
        "Cluster ids",
        "Cluster id of each node. All ids must be equal. A node with a different id belongs to another "
        "cluster.",
        [Query(f"max by (instance, node_id, cluster_id) (bitacora_cluster_info{{{NODE}}})")],
        "none",
        w=9,
        h=7,
        columns={"instance": "Node", "node_id": "Node id", "cluster_id": "Cluster"},
        hide=("Value",),
        overrides=[override("Node", custom__width=90), override("Node id", custom__width=110)],
    )
    dashboard.graph(
        "Snapshot bytes sent",
        "Bytes of snapshots per second sent to followers that are too far behind for the log.",
        [
            Query(
                f"{rate('bitacora_snapshot_sent_bytes_total', NODE, 'instance')} > 0",
                "{{instance}}",
            )
        ],
        "Bps",
        w=4,
        h=7,
        soft_max=1024,
        empty="none in this range",
    )
