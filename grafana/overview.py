"""The overview dashboard: cluster health, the leader, write latency and slow followers."""

from style import (
    CLUSTER,
    NODE,
    NODE_COLOURS,
    PEER,
    PER_SECOND,
    Dashboard,
    Query,
    colours,
    column,
    dashboard_link,
    dashed,
    fixed,
    follower_total,
    leader_rate,
    leader_value,
    matching,
    mean,
    node_link,
    override,
    quantile,
    rate,
    secondary,
    steps,
    total,
    value_mappings,
)

ACK = "bitacora_replication_ack_duration_seconds"
WRITE = "bitacora_write_duration_seconds"
# One event in a rate interval of 20 s fills half of an axis that ends here.
ONE_EVENT_AXIS_MAX = 0.1
ACK_BOUNDS = steps("green", (0.05, "orange"), (0.15, "red"))
WRITE_BOUNDS = steps("green", (0.1, "orange"), (0.25, "red"))
RESULTS = colours(
    ok="green",
    rejected="blue",
    invalid="purple",
    not_leader="yellow",
    overloaded="orange",
    no_leader="dark-orange",
    no_quorum="red",
    timeout="dark-red",
    unknown="dark-purple",
    internal="super-light-red",
)
READS = {
    "linearizable": "green",
    "linearizable ok": "green",
    "linearizable not_found": "light-green",
    "linearizable error": "red",
    "stale": "yellow",
    "stale ok": "yellow",
    "stale not_found": "light-yellow",
    "stale error": "dark-red",
}
STATUSES = [
    matching(f"^{first}", color=fixed(colour))
    for first, colour in {"2": "green", "3": "blue", "4": "yellow", "5": "red"}.items()
] + colours(**{"404": "light-yellow", "412": "dark-yellow", "503": "orange", "504": "dark-red"})
OK = ',result="ok"'
NOT_OK = ',result!="ok"'
PHASES = {
    "queue": "yellow",
    "log": "orange",
    "replicate": "blue",
    "apply": "green",
    "respond": "purple",
}


def cell_thresholds(bounds):
    """The same thresholds for table cells; good values have no colour."""
    return [dict(bounds[0], color="transparent"), *bounds[1:]]


def build():
    """Returns the dashboard."""
    dashboard = Dashboard(
        "bitacora-overview",
        "bitacora / Overview",
        "Shows whether the cluster is healthy, which node leads, how long writes take and which follower is "
        "slow. The first screen shows the current state. The panels below help to find the cause.",
    )
    totals(dashboard)
    rates(dashboard)
    summary(dashboard)
    heartbeats(dashboard)
    reads(dashboard)
    machines(dashboard)
    return dashboard


def totals(dashboard):
    dashboard.stat(
        "Leader",
        "The node that orders all writes. If the leader hangs, the followers elect a new one in up to about "
        "2 seconds; if its process exits, in less than 1 second.",
        [Query('instance:bitacora_leads:bool{cluster="$cluster"} == 1', "{{instance}}")],
        "none",
        w=3,
        show="name",
        overrides=colours(**NODE_COLOURS),
        empty="none",
    )
    dashboard.stat(
        "Quorum",
        "How many more nodes may fail before writes stop. Writes need a majority of the voters: 2 of 3. "
        "At 0, do not stop or restart any node.",
        [Query('cluster:bitacora_spare_voters:count{cluster="$cluster"}')],
        "suffix: spare",
        w=3,
        colour_mode="background",
        thresholds=steps("red", (1, "green")),
        mappings=value_mappings({(-100, -1): ("lost", "dark-red")}),
        empty="unknown",
    )
    dashboard.stat(
        "Writes",
        "Successful writes: a majority has them on disk. It includes those before a restart of a node "
        "in the last 6 hours.",
        [Query(total("bitacora_writes_total", CLUSTER + OK))],
        "locale",
        w=4,
        empty="0",
    )
    dashboard.stat(
        "Replication acks",
        "Log entries that each follower has acknowledged as a follower. "
        "Each write is one entry. Elections and changes of members add a few.",
        [Query(follower_total("bitacora_replication_acked_entries_total"), "{{peer}}")],
        "locale",
        w=5,
        show="value_and_name",
        empty="no leader",
    )
    dashboard.stat(
        "Heartbeat misses",
        "Heartbeats of a leader to which each follower has not responded. "
        "The number rises while a follower is down.",
        [Query(follower_total("bitacora_heartbeat_misses_total"), "{{peer}}")],
        "locale",
        w=5,
        show="value_and_name",
        thresholds=steps("green", (1, "orange")),
        empty="no leader",
    )
    dashboard.stat(
        "Write latency",
        "Time from receiving a write to its result (p99), over the last 5 minutes. Up to 100 ms is good. "
        "Above 250 ms, see Write latency by phase.",
        [Query(quantile(0.99, WRITE, CLUSTER, window="5m"), "p99")],
        "s",
        w=4,
        show="value_and_name",
        thresholds=WRITE_BOUNDS,
        empty="idle",
    )


def rates(dashboard):
    dashboard.graph(
        "Writes per second",
        "ok: on the disks of a majority. rejected: a precondition failed. invalid: the request was wrong. "
        "not_leader: redirected to the leader. All other results are failures of the cluster. Writes with "
        "timeout or unknown may still have been applied.",
        [
            Query(rate("bitacora_writes_total", NODE, "result", OK), "ok"),
            Query(f"{rate('bitacora_writes_total', NODE, 'result', NOT_OK)} > 0", "{{result}}"),
        ],
        "short",
        w=6,
        h=7,
        overrides=RESULTS,
        soft_max=ONE_EVENT_AXIS_MAX,
    )
    dashboard.graph(
        "Acks per second",
        "Log entries per second that each follower has on disk and has acknowledged. The lines cover each "
        "other while all followers keep up.",
        [Query(rate("bitacora_replication_acked_entries_total", PEER, "peer"), "{{peer}}")],
        "short",
        w=6,
        h=7,
        soft_max=ONE_EVENT_AXIS_MAX,
        empty="no leader",
    )
    dashboard.graph(
        "Misses per second",
        "Heartbeats per second to which a follower has not responded. The replication dashboard shows the "
        "reasons.",
        [Query(rate("bitacora_heartbeat_misses_total", PEER, "peer"), "{{peer}}")],
        "short",
        w=6,
        h=7,
        soft_max=ONE_EVENT_AXIS_MAX,
        empty="no leader",
    )
    dashboard.graph(
        "Write latency over time",
        "Median and p99 write latency. Click an exemplar to see the trace of one write.",
        [
            Query(quantile(0.99, WRITE, NODE), "p99", exemplar=True),
            Query(quantile(0.5, WRITE, NODE), "p50"),
        ],
        "s",
        w=6,
        h=7,
        line_at=WRITE_BOUNDS,
        empty="no writes in this range",
    )


def summary(dashboard):
    dashboard.stat(
        "Alerts",
        "Number of firing alerts. Each has a runbook in docs/runbooks.",
        [
            Query(
                'count(ALERTS{alertname=~"Bitacora.+",cluster="$cluster",alertstate="firing"}) or vector(0)'
            )
        ],
        "none",
        w=3,
        h=5,
        mappings=value_mappings({0: ("none", "green")}),
        thresholds=steps("green", (1, "orange")),
    )
    dashboard.stat(
        "Failed writes",
        "Fraction of writes in the last 5 minutes that failed because of the cluster: no leader, no "
        "majority, overload or timeout. Invalid requests and failed preconditions do not count.",
        [Query('cluster:bitacora_write_errors:ratio_rate5m{cluster="$cluster"} >= 0')],
        "percentunit",
        w=4,
        h=5,
        decimals=2,
        thresholds=steps("green", (0.001, "orange"), (0.0144, "red")),
        empty="idle",
    )

    dashboard.table(
        "Followers (leader view)",
        "Values of the last minute, one row per follower. Ack p99: acknowledgement "
        "latency. RTT p99: heartbeat round-trip time. Missing: entries not acknowledged yet. Behind: age of "
        "the oldest missing entry. Success: fraction of successful heartbeats. Coloured cells show a "
        "problem. Click a name to open the dashboard of that node.",
        [
            Query(quantile(0.99, ACK, PEER, "peer", leader_only=True, window="1m")),
            Query(leader_value("bitacora_replication_lag_entries")),
            Query(leader_value("bitacora_replication_lag_seconds")),
            Query(
                leader_rate("bitacora_heartbeat_rtt_seconds_count", window="1m")
                + f" / ({leader_rate('bitacora_heartbeats_sent_total', window='1m')} > 0)"
            ),
            Query(
                quantile(
                    0.99,
                    "bitacora_heartbeat_rtt_seconds",
                    PEER,
                    "peer",
                    leader_only=True,
                    window="1m",
                )
            ),
        ],
        "short",
        w=17,
        h=5,
        columns={
            "peer": "Follower",
            "Value #A": "Ack p99",
            "Value #B": "Missing",
            "Value #C": "Behind",
            "Value #D": "Success",
            "Value #E": "RTT p99",
        },
        overrides=[
            override("Follower", links=node_link()),
            column("Ack p99", "s", cell_thresholds(ACK_BOUNDS)),
            column("Missing", "suffix: entries", decimals=0),
            column("Behind", "s", steps("transparent", (1, "orange"), (10, "red"))),
            column(
                "Success",
                "percentunit",
                steps("red", (0.5, "orange"), (0.95, "transparent")),
                decimals=0,
                max=1,
            ),
            column("RTT p99", "s", cell_thresholds(ACK_BOUNDS)),
        ],
        empty="no leader",
    )
    dashboard.graph(
        "Write latency by phase",
        "Mean write latency, split into phases. queue: wait for a log position. log: write to the leader's "
        "disk. replicate: wait for a majority (0 if the majority was faster than the leader's disk). apply: "
        "change the state. respond: return the result, including the wait for acks=all. The widest band "
        "takes the most time.",
        [
            # One query per phase, because the bands are stacked in the order of the queries.
            Query(
                mean(
                    "bitacora_write_phase_duration_seconds", f'{CLUSTER},phase="{phase}"', "phase"
                ),
                phase,
            )
            for phase in PHASES
        ],
        "s",
        stack=True,
        overrides=colours(**PHASES),
        empty="no writes in this range",
    )

    dashboard.graph(
        "Acknowledgement latency",
        "Time from when the leader sends entries until the follower has them on disk (p50 and p99). With "
        "three nodes, a write waits only for the faster follower. Click an exemplar to see the trace of one "
        "acknowledgement.",
        [
            Query(
                quantile(0.99, ACK, PEER, "peer", leader_only=True), "{{peer}} p99", exemplar=True
            ),
            Query(quantile(0.5, ACK, PEER, "peer", leader_only=True), "{{peer}} p50"),
        ],
        "s",
        h=8,
        overrides=secondary("p50"),
        line_at=ACK_BOUNDS,
        empty="no writes in this range",
    )
    dashboard.graph(
        "Follower lag",
        "Entries in the leader's log that each follower has not acknowledged yet. A few are normal during "
        "writes. If the line keeps rising, the follower is too slow. If the line falls, the follower is "
        "catching up.",
        [Query(leader_value("bitacora_replication_lag_entries"), "{{peer}}")],
        "short",
        h=8,
        soft_max=10,
        decimals=0,
        empty="no leader",
    )


def heartbeats(dashboard):
    dashboard.row("Heartbeats: can the nodes reach each other?")
    dashboard.graph(
        "Missed heartbeats (follower view)",
        "Heartbeat intervals per second in which a follower received no heartbeat. If the heartbeats stop "
        "for the election timeout, the follower starts an election. If one node misses heartbeats, check "
        "that node and its network. If all do, check the leader.",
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
        empty="no missed heartbeats in this range",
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
        empty="no leader",
    )


def reads(dashboard):
    dashboard.row("Reads and requests")
    dashboard.graph(
        "Reads",
        "Reads per second. A linearizable read checks with a quorum and returns the result of every earlier "
        "successful write. A stale read returns the data of the node that serves it. not_found is a normal "
        "response, not an error.",
        [
            Query(
                f"{rate('bitacora_reads_total', NODE, 'consistency, result')} > 0",
                "{{consistency}} {{result}}",
            )
        ],
        "rps",
        w=8,
        stack=True,
        overrides=colours(**READS),
        empty="no reads in this range",
    )
    dashboard.graph(
        "Read latency",
        "p99 read latency by consistency level. Click an exemplar to see the trace of one read.",
        [
            Query(
                quantile(0.99, "bitacora_read_duration_seconds", NODE, "consistency"),
                "{{consistency}}",
                exemplar=True,
            )
        ],
        "s",
        w=8,
        overrides=colours(**READS),
        empty="no reads in this range",
    )
    dashboard.graph(
        "Requests by status",
        "HTTP requests of clients per second. 412: a precondition failed. 503: refused and "
        "not applied. 504: may have been applied.",
        [Query(f"{rate('bitacora_http_requests_total', NODE, 'code')} > 0", "{{code}}")],
        "reqps",
        w=8,
        stack=True,
        overrides=STATUSES,
    )


def machines(dashboard):
    dashboard.row("Disks and nodes")
    dashboard.graph(
        "WAL fsync latency",
        "Time until the disk confirms a write (p99). On the leader, every write waits for fsync. Above 100 "
        "ms, check what else uses the disk.",
        [
            Query(
                quantile(0.99, "bitacora_wal_fsync_duration_seconds", NODE, "instance"),
                "{{instance}}",
            )
        ],
        "s",
        w=8,
        line_at=steps("green", (0.1, "red")),
        links=[dashboard_link("bitacora-node", "One node's disk")],
    )
    dashboard.graph(
        "Free disk space",
        "Free fraction of the disk that holds the data. A node with too little free space refuses writes.",
        [
            Query(
                f"bitacora_disk_free_bytes{{{NODE}}} / bitacora_disk_size_bytes{{{NODE}}}",
                "{{instance}}",
            )
        ],
        "percentunit",
        w=8,
        low=0,
        high=1,
        line_at=steps("red", (0.1, "orange"), (0.25, "green")),
    )
    dashboard.timeline(
        "Nodes",
        "Whether Prometheus can scrape each node. A gap means that Prometheus was not running.",
        [Query(f"up{{{NODE}}}", "{{instance}}")],
        "none",
        w=8,
        h=8,
        mappings=value_mappings({1: ("up", "green"), 0: ("down", "red")}),
    )
