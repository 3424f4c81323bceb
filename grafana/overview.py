"""The overview dashboard: cluster health, the leader, write latency and slow followers."""

from style import (
    CLUSTER,
    DOWN,
    NODE,
    NODE_COLOURS,
    PEER,
    RATE,
    SORTED_BY_NAME,
    Dashboard,
    Query,
    colours,
    column,
    dashboard_link,
    fixed,
    labelled,
    leader_rate,
    leader_value,
    matching,
    mean,
    node_link,
    on_leader,
    override,
    quantile,
    rate,
    secondary,
    state_or_down,
    steps,
    total,
    value_mappings,
)

ACK = "bitacora_replication_ack_duration_seconds"
ACKED = "bitacora_replication_acked_entries_total"
WRITE = "bitacora_write_duration_seconds"
# The cluster has a leader, but Prometheus cannot scrape it.
UNSEEN_LEADER = 'cluster:bitacora_unseen_leader:bool{cluster="$cluster"} == 1'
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
    backups(dashboard)
    reads(dashboard)
    machines(dashboard)
    return dashboard


def heartbeat_misses():
    """The total of each current follower, with the label `state`: rising or steady."""
    counter = f"bitacora_heartbeat_misses_total{{{PEER}}}"
    misses = total(f"process_peer:bitacora_heartbeat_misses:sum{{{PEER}}}", "peer")

    # A partitioned old leader still counts misses, so it counts here too. After the first scrape of a new
    # leader, irate has no value yet.
    rising = (
        f"(({counter} > 0 unless irate({counter}[1m]) == 0)"
        f" and on (instance) bitacora_raft_is_leader{{{CLUSTER}}} == 1)"
    )
    followers = f"{misses} and on (peer) {on_leader(counter)}"
    return (
        f"{labelled(f'{followers} and on (peer) {rising}', 'state', 'rising')}"
        f" or on (peer) {labelled(followers, 'state', 'steady')}"
    )


def acks_per_second():
    """All leaders report the same count, so their rates do not add up.

    After a crash, a leader may know of a few entries less. `rate` would take that for a reset, and show
    the whole log as new.
    """
    counter = f"{ACKED}{{{PEER}}}[{RATE}]"
    return f"max by (peer) (rate({counter}) unless resets({counter}) > 0)"


def leader():
    """Always one series, whose label `instance` is the leader, `none` or `unknown`.

    A tile that shows a name is blank without a series.
    """
    leads = 'instance:bitacora_leads_quorum:bool{cluster="$cluster"}'
    none = labelled(f"max by (cluster) ({leads})", "instance", "none")
    return (
        f"(({leads} == 1 or on (cluster) {none}) unless on (cluster) {UNSEEN_LEADER})"
        f" or on () {labelled('vector(0)', 'instance', 'unknown')}"
    )


def totals(dashboard):
    dashboard.stat(
        "Leader",
        "The node that orders all writes, while a majority responds to it. If the leader hangs, the followers "
        "elect a new one in up to about 2 seconds; if its process exits, in less than 1 second. none: no "
        "node that Prometheus can scrape leads a majority. unknown: the followers know a leader that "
        "Prometheus has not scraped, or Prometheus has no data about the cluster.",
        [Query(leader(), "{{instance}}")],
        "none",
        w=3,
        show="name",
        overrides=colours(**NODE_COLOURS, none="red"),
    )
    dashboard.stat(
        "Quorum",
        "How many more nodes may fail before writes stop. Writes need a majority of the voters: 2 of 3. "
        "At 0, do not stop or restart any node.",
        [
            Query(
                'cluster:bitacora_spare_voters:count{cluster="$cluster"}'
                f" unless on (cluster) {UNSEEN_LEADER}"
            )
        ],
        "suffix: spare",
        w=3,
        colour_mode="background",
        thresholds=steps("orange", (1, "green")),
        mappings=value_mappings({(-100, -1): ("lost", "dark-red")}),
        empty="unknown",
    )
    dashboard.stat(
        "Writes",
        "Writes that got a successful response, also from nodes that have stopped in the last 24 hours. "
        "Prometheus cannot count what a node served between its last scrape and its stop.",
        [Query(total(f"process:bitacora_writes_ok:sum{{{CLUSTER}}}", "cluster"))],
        "locale",
        w=4,
        empty="unknown",
    )
    dashboard.stat(
        "Replication acks",
        "Log entries that each follower is known to have on disk, whichever node has led. Each write adds one, and so "
        "does each election. The entries are numbered from 0.",
        [Query(leader_value(ACKED), "{{peer}}")],
        "locale",
        w=5,
        show="value_and_name",
        transformations=SORTED_BY_NAME,
        empty="no leader",
    )
    dashboard.stat(
        "Heartbeat misses",
        "Heartbeats to which each follower has not responded, from all leaders of the last 24 hours. "
        "The number is orange while it rises: the follower is down, or a leader is cut off from it.",
        [Query(heartbeat_misses(), "{{peer}} ({{state}})")],
        "locale",
        w=5,
        show="value_and_name",
        transformations=SORTED_BY_NAME,
        overrides=[matching("rising", color=fixed("orange"))],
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
        empty="no writes",
        soft_max=ONE_EVENT_AXIS_MAX,
    )
    dashboard.graph(
        "Acks per second",
        "Log entries per second that each follower has on disk and has acknowledged. The lines cover each "
        "other while all followers keep up.",
        [Query(acks_per_second(), "{{peer}}")],
        "short",
        w=6,
        h=7,
        soft_max=ONE_EVENT_AXIS_MAX,
        empty="no data",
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
        empty="no writes",
    )


def summary(dashboard):
    dashboard.stat(
        "Alerts",
        "firing: the alert has been sent. pending: its condition holds, but not yet for long enough. The "
        "page Alerts of Prometheus names them, and each has a runbook in docs/runbooks.",
        [
            Query(
                'count by (alertstate) (ALERTS{alertname=~"Bitacora.+",cluster="$cluster"})',
                "{{alertstate}}",
            )
        ],
        "none",
        w=3,
        h=5,
        show="value_and_name",
        thresholds=steps("green"),
        transformations=SORTED_BY_NAME,
        overrides=colours(firing="red", pending="orange"),
        empty="none",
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

    missing = leader_value("bitacora_replication_lag_entries")

    def for_each_follower(expr):
        return Query(f"{expr} or {missing} * NaN")

    dashboard.table(
        "Followers (leader view)",
        "Values of the last minute, one row per follower. Ack p99: acknowledgement "
        "latency. RTT p99: heartbeat round-trip time. Missing: entries not acknowledged yet. Behind: age of "
        "the oldest missing entry. Success: fraction of successful heartbeats. Coloured cells show a "
        "problem. Click a name to open the dashboard of that node. Without a leader, the table is empty.",
        [
            for_each_follower(quantile(0.99, ACK, PEER, "peer", leader_only=True, window="1m")),
            Query(missing),
            for_each_follower(leader_value("bitacora_replication_lag_seconds")),
            for_each_follower(
                leader_rate("bitacora_heartbeat_rtt_seconds_count", window="1m")
                + f" / ({leader_rate('bitacora_heartbeats_sent_total', window='1m')} > 0)"
            ),
            for_each_follower(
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
            column("Missing", "locale"),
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
        empty="no writes",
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
    )


def backups(dashboard):
    dashboard.row("Backups and history")
    interval = f"bitacora_backup_interval_seconds{{{CLUSTER}}}"
    lag = f"(bitacora_backup_lag_seconds{{{CLUSTER}}} and {interval} > 0)"
    dashboard.stat(
        "Backup lag",
        "Age of the oldest entry that the continuous backup lacks: a restore would lose the writes since "
        "then. Up to the option backup_interval is normal. A new leader that cannot read the backups counts "
        "from its election, so the true lag may be longer.",
        [Query(f"max({on_leader(lag)}) or max({on_leader(f'{interval} == 0')}) - 1")],
        "s",
        w=12,
        mappings=value_mappings({-1: ("no backup_dir", "text")}),
        empty="no leader",
    )
    dashboard.stat(
        "History",
        "Age of the complete history. The last changes of a key can be older.",
        [Query(f"time() - max(bitacora_history_start_timestamp_seconds{{{CLUSTER}}} > 0)")],
        "s",
        w=12,
        empty="unknown",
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
        empty="no reads",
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
        empty="no reads",
    )
    dashboard.graph(
        "Requests by status",
        "HTTP requests of clients per second. 412: a precondition failed. 503: refused and "
        "not applied. 504: may have been applied. A gRPC call always counts as 200.",
        [Query(f"{rate('bitacora_http_responses_total', NODE, 'code')} > 0", "{{code}}")],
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
        "Whether Prometheus can scrape each node. A pod that is deleted or pending is down for an hour.",
        state_or_down(f"up{{{NODE}}}"),
        {1: ("up", "green"), DOWN: ("down", "red")},
        w=8,
        h=8,
    )
