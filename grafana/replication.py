"""The replication dashboard: elections, the log, and the traffic between leader and followers."""

from style import (
    CLUSTER,
    DOWN,
    NODE,
    PEER,
    PER_SECOND,
    Dashboard,
    Query,
    dashed,
    events,
    failures,
    leader_value,
    mean,
    node_colours,
    on_leader,
    quantile,
    rate,
    state_or_down,
    steps,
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
        "leader and requests votes. An election takes up to about 2 seconds. A leader that has lost its "
        "majority keeps its role. down: Prometheus could not scrape the node. A deleted pod is "
        "down for an hour.",
        state_or_down(
            " + ".join(
                f'sum by (instance) (bitacora_raft_state{{{NODE},state="{state}"}} * {number})'
                for number, state in enumerate(("follower", "leader", "candidate", "learner"), 1)
            )
        ),
        {
            DOWN: ("down", "red"),
            0: ("none", "text"),
            1: ("follower", "dark-blue"),
            2: ("leader", "green"),
            3: ("candidate", "orange"),
            4: ("learner", "purple"),
        },
        w=18,
        h=7,
    )
    dashboard.stat(
        "Leader changes, 1 h",
        "Number of leader changes in the last hour. A rolling restart of three nodes causes up to three.",
        [Query(f"round(max(increase(bitacora_raft_leader_changes_total{{{CLUSTER}}}[1h])))")],
        "none",
        w=6,
        h=7,
        decimals=0,
        thresholds=steps("text", (0, "green"), (4, "orange"), (10, "red")),
        empty="unknown",
    )
    dashboard.graph(
        "Term",
        "Number of the current term. Each election starts a new term. A flat line is good. A line that keeps "
        "rising means repeated elections. If nodes show different terms for long, they cannot reach each "
        "other.",
        [Query(f"bitacora_raft_term{{{NODE}}}", "{{instance}}")],
        "none",
        w=8,
        decimals=0,
    )
    dashboard.graph(
        "Elections and transfers",
        "Elections that a node started, won or lost (lighter). Darker bars: a leader "
        "transferred its leadership to another node.",
        [
            Query(
                events("bitacora_raft_elections_total", NODE, "instance, result"),
                "{{instance}} {{result}}",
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
            *node_colours(" transfer", "dark-"),
        ],
        decimals=0,
        soft_max=1,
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
        w=8,
        bars=True,
        stack=None,
        overrides=node_colours(" no leader yet", "dark-"),
    )


def log(dashboard):
    dashboard.row("Replication")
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
        w=8,
        soft_max=10,
        decimals=0,
        line_at=steps("green", (5000, "red")),
    )


def leader_side(dashboard):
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
        w=16,
        legend="table",
        overrides=failures(
            conflict="yellow", higher_vote="light-red", timeout="red", error="dark-red"
        ),
        soft_max=1,
    )
    dashboard.graph(
        "Lag in seconds",
        "Age of the oldest entry that a follower has not acknowledged yet. Above 10 s, the follower does not "
        "count as up to date, and the cluster tolerates one failure fewer.",
        [Query(leader_value("bitacora_replication_lag_seconds"), "{{peer}}")],
        "s",
        w=8,
        soft_max=1,
        line_at=steps("green", (10, "red")),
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
            Query(leader_value("bitacora_replication_lag_entries"), "{{peer}} is behind"),
        ],
        "short",
        w=8,
        decimals=0,
    )


def follower_side(dashboard):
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
    )


def heartbeats(dashboard):
    dashboard.row("Heartbeats")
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
        w=16,
        bars=True,
        legend="table",
        overrides=[
            *node_colours(".* connect", "dark-"),
            *node_colours(".* (http|higher_vote)", "light-"),
            *node_colours(" sent late", "super-light-"),
        ],
        soft_max=1,
    )
    dashboard.graph(
        "Missed heartbeats (follower view)",
        "Heartbeat intervals per second in which a follower received no heartbeat. If the heartbeats stop "
        "for the election timeout, the follower starts an election. If one node misses heartbeats, check "
        "that node and its network. If all do, check the leader. A stopped node counts nothing.",
        [
            Query(
                f"{rate('bitacora_leader_heartbeat_misses_total', NODE, 'instance')} > 0",
                "{{instance}}",
            )
        ],
        PER_SECOND,
        w=12,
        bars=True,
        soft_max=1,
    )
    dashboard.graph(
        "Heartbeat RTT",
        "Time from sending a heartbeat until its response arrives (p99). Good values are far below the "
        "heartbeat interval (dashed line). Near the line, heartbeats begin to time out.",
        [
            Query(
                quantile(0.99, "bitacora_heartbeat_rtt_seconds", PEER, "peer", leader_only=True),
                "{{peer}}",
            ),
            Query(f"max(bitacora_config_heartbeat_interval_seconds{{{CLUSTER}}})", "interval"),
        ],
        "s",
        w=12,
        overrides=[dashed("interval")],
        empty="no data",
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
    )
