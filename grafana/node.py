"""The node dashboard: log on disk, state, requests and process of one node."""

from style import (
    DOWN,
    NODE,
    PER_SECOND,
    Dashboard,
    Query,
    column,
    dashed,
    events,
    failures,
    fixed,
    matching,
    quantile,
    rate,
    secondary,
    state_or_down,
    steps,
    value_mappings,
)


def build():
    """Returns the dashboard."""
    dashboard = Dashboard(
        "bitacora-node",
        "bitacora / Node",
        "Disk, state, requests and process of one node. Select a node at the top, or select all nodes to "
        "compare them.",
    )
    now(dashboard)
    log(dashboard)
    state(dashboard)
    requests(dashboard)
    admission(dashboard)
    process(dashboard)
    return dashboard


def now(dashboard):
    dashboard.row("Now")
    dashboard.timeline(
        "Ready to serve",
        "Whether each node is a leader or a follower. A node without a leader cannot serve writes. down: "
        "Prometheus could not scrape the node. A deleted pod is down for an hour.",
        state_or_down(
            # A leader that is partitioned from the majority counts as "no leader".
            f"bitacora_raft_has_leader{{{NODE}}}"
            f" * on (cluster, job, instance) (1 + bitacora_raft_is_leader{{{NODE}}})"
        ),
        {
            DOWN: ("down", "red"),
            0: ("no leader", "orange"),
            1: ("follower", "dark-blue"),
            2: ("leader", "green"),
        },
        w=10,
        h=6,
    )
    dashboard.table(
        "Versions and uptime",
        "Version and uptime of each node. Different versions for a long time mean that a rollout has "
        "stopped. A node with a shorter uptime than the others was restarted. Open to clients: anyone who "
        "can reach the node can read and change all data.",
        [
            Query(
                f"max by (instance, version, revision, rustc, profile) (bitacora_build_info{{{NODE}}})"
            ),
            Query(f"max by (instance) (time() - process_start_time_seconds{{{NODE}}})"),
            Query(f"max by (instance) (bitacora_config_insecure{{{NODE}}})"),
        ],
        w=14,
        h=6,
        columns={
            "instance": "Node",
            "Value #B": "Uptime",
            "Value #C": "Access",
            "version": "Version",
            "revision": "Revision",
            "rustc": "Compiler",
            "profile": "Profile",
        },
        hide=("Value #A",),
        overrides=[
            column("Uptime", "s", decimals=1),
            column(
                "Access",
                "none",
                steps("transparent"),
                value_mappings(
                    {
                        0: ("secure", "transparent"),
                        1: ("open to clients", "orange"),
                        2: ("open to all", "red"),
                    }
                ),
            ),
        ],
    )


def log(dashboard):
    dashboard.row("Disk")
    dashboard.graph(
        "WAL bytes written",
        "Bytes per second written to the log, including headers.",
        [Query(rate("bitacora_wal_append_bytes_total", NODE, "instance"), "{{instance}}")],
        "Bps",
        w=8,
        soft_max=1024,
    )
    dashboard.graph(
        "Disk space",
        "Free space on the disk that holds the data. Below the reserve (dashed line), the node refuses "
        "writes.",
        [
            Query(f"bitacora_disk_free_bytes{{{NODE}}}", "{{instance}}"),
            Query(f"max(bitacora_disk_size_bytes{{{NODE}}})", "largest disk"),
            Query(f"max(bitacora_disk_reserve_bytes{{{NODE}}})", "reserve"),
        ],
        "bytes",
        w=8,
        overrides=[dashed("largest disk"), dashed("reserve")],
    )
    dashboard.graph(
        "Storage size",
        "Size of the log files and the snapshots.",
        [Query(f"bitacora_storage_size_bytes{{{NODE}}}", "{{instance}} {{component}}")],
        "bytes",
        w=8,
        overrides=secondary("history"),
        soft_max=1048576,
    )


def state(dashboard):
    dashboard.row("State machine")
    dashboard.graph(
        "Apply latency",
        "Time to apply one batch of committed entries to the state (p99).",
        [
            Query(
                quantile(0.99, "bitacora_apply_duration_seconds", NODE, "instance"), "{{instance}}"
            )
        ],
        "s",
        w=6,
    )
    dashboard.graph(
        "Keys",
        "Number of keys in the state. The number should be equal on all nodes, except for entries that are "
        "still being applied.",
        [Query(f"bitacora_keys{{{NODE}}}", "{{instance}}")],
        "short",
        w=6,
        decimals=0,
        soft_max=1,
    )
    dashboard.graph(
        "Key and value size",
        "Size of all keys and values, and of their history. Large values and history are on disk.",
        [
            Query(f"bitacora_key_value_bytes{{{NODE}}}", "{{instance}}"),
            Query(f"bitacora_history_size_bytes{{{NODE}}}", "{{instance}} history"),
        ],
        "bytes",
        w=6,
        soft_max=1024,
    )
    dashboard.graph(
        "History age",
        "How far back watches can resume and reads can go. Kubernetes needs five minutes. The history "
        "gets shorter at history_max_bytes or history_max_age.",
        [
            Query(
                f"time() - (bitacora_history_start_timestamp_seconds{{{NODE}}} > 0)",
                "{{instance}}",
            )
        ],
        "s",
        w=6,
        empty="no data",
    )
    dashboard.graph(
        "Value cache size",
        "Large values and table indexes in memory. The cache shrinks as the index of keys grows.",
        [Query(f"bitacora_value_cache_size_bytes{{{NODE}}}", "{{instance}}")],
        "bytes",
        w=6,
        soft_max=1048576,
    )
    dashboard.graph(
        "Value cache misses",
        "Large values that were read from a file, per second.",
        [
            Query(
                f"rate(bitacora_value_cache_misses_total{{{NODE}}}[$__rate_interval])",
                "{{instance}}",
            )
        ],
        "ops",
        w=6,
        soft_max=1,
    )
    dashboard.graph(
        "Flush duration",
        "Average time to write new values and changes to tables. If flushes lag, writes wait.",
        [
            Query(
                f"rate(bitacora_flush_duration_seconds_sum{{{NODE}}}[$__rate_interval])"
                f" / (rate(bitacora_flush_duration_seconds_count{{{NODE}}}[$__rate_interval]) > 0)",
                "{{instance}}",
            )
        ],
        "s",
        w=6,
    )
    dashboard.graph(
        "Top writers",
        "The tenants that write the most bytes, and so take most of the history. The leader counts them.",
        [
            Query(
                f"topk(5, sum by (tenant) (rate(bitacora_written_bytes_total{{{NODE}}}[$__rate_interval])))",
                "{{tenant}}",
            )
        ],
        "Bps",
        w=6,
        soft_max=1024,
    )


def requests(dashboard):
    dashboard.row("Requests")
    dashboard.graph(
        "Requests by route",
        "Requests of clients per second, by route. The first error of each kind on a route is not visible here, "
        "but in Requests by status on the overview.",
        [
            Query(
                rate(
                    "bitacora_http_requests_total",
                    NODE,
                    "method, route",
                )
                + " > 0",
                "{{method}} {{route}}",
            )
        ],
        "reqps",
        w=24,
        legend="table",
        soft_max=1,
    )
    dashboard.graph(
        "Connections and requests",
        "Open connections from clients and nodes, and requests in progress.",
        [
            Query(f"bitacora_http_connections{{{NODE}}}", "{{instance}} connections"),
            Query(f"bitacora_http_requests_in_flight{{{NODE}}}", "{{instance}} requests"),
        ],
        "none",
        w=8,
        overrides=secondary("requests"),
        decimals=0,
        soft_max=1,
    )
    dashboard.graph(
        "Network traffic",
        "Bytes per second received and sent, for clients and nodes together.",
        [
            Query(
                rate("bitacora_http_received_bytes_total", NODE, "instance"),
                "{{instance}} received",
            ),
            Query(rate("bitacora_http_sent_bytes_total", NODE, "instance"), "{{instance}} sent"),
        ],
        "Bps",
        w=8,
        overrides=secondary("sent"),
        soft_max=1024,
    )
    dashboard.graph(
        "Read barrier and staleness",
        "barrier: time of a linearizable read to confirm with a majority that the leader still leads. "
        "staleness: maximum age of the data that stale reads return. Both are p99.",
        [
            Query(
                quantile(0.99, "bitacora_read_barrier_duration_seconds", NODE, "instance"),
                "{{instance}} barrier",
            ),
            Query(
                quantile(0.99, "bitacora_read_staleness_seconds", NODE, "instance"),
                "{{instance}} staleness",
            ),
        ],
        "s",
        w=8,
        overrides=secondary("staleness"),
        empty="no reads",
    )


def admission(dashboard):
    dashboard.row("Admission control")
    for title, metric, limit, description in (
        (
            "Memory for requests",
            "bitacora_admission_memory_bytes",
            "bitacora_admission_memory_max_bytes",
            "Fraction of the memory for connections and requests in use. From 75 %, the largest "
            "tenant gets no new watches, and from 87.5 % no new reads and writes.",
        ),
        (
            "Sockets",
            "bitacora_admission_sockets",
            "bitacora_admission_sockets_max",
            "Fraction of the sockets for clients in use. From 87.5 %, the node closes connections of "
            "the tenant that has the most.",
        ),
    ):
        dashboard.graph(
            title,
            description,
            [Query(f"{metric}{{{NODE}}} / {limit}{{{NODE}}}", "{{instance}}")],
            "percentunit",
            w=8,
            low=0,
            high=1,
            line_at=steps("green", (0.875, "red")),
        )
    dashboard.graph(
        "Tenants over their share",
        "Requests that were refused or delayed, and connections that were closed, by tenant and scarce "
        "resource. To stop a tenant, revoke its token.",
        [
            Query(
                f"{rate('bitacora_admission_shed_total', NODE, 'tenant, resource')} > 0",
                "{{tenant}} {{resource}}",
            )
        ],
        PER_SECOND,
        w=8,
    )


def process(dashboard):
    dashboard.row("Process")
    dashboard.graph(
        "CPU",
        "CPU cores in use. 1 means one full core.",
        [Query(f"rate(process_cpu_seconds_total{{{NODE}}}[$__rate_interval])", "{{instance}}")],
        "none",
        w=8,
        decimals=2,
        soft_max=0.2,
    )
    dashboard.graph(
        "Memory",
        "Resident memory without the page cache. From 80 % of the limit on, the node refuses new requests.",
        [
            Query(f"bitacora_memory_used_bytes{{{NODE}}}", "{{instance}}"),
            Query(f"min(bitacora_memory_max_bytes{{{NODE}}})", "limit"),
        ],
        "bytes",
        w=8,
    )
    dashboard.graph(
        "File descriptors",
        "Fraction of the allowed file descriptors in use. At 100 %, the node accepts no new connections.",
        [Query(f"process_open_fds{{{NODE}}} / process_max_fds{{{NODE}}}", "{{instance}}")],
        "percentunit",
        w=8,
        low=0,
        high=1,
        line_at=steps("green", (0.8, "red")),
    )
    dashboard.graph(
        "Event loop lag",
        "Delay of a 20 ms timer (p99). Up to 1 ms is normal. Above the heartbeat interval (100 ms), "
        "heartbeats are late and the node may lose its leadership or start elections. The usual cause is a "
        "shared or throttled CPU.",
        [
            Query(
                quantile(0.99, "bitacora_runtime_loop_lag_seconds", NODE, "instance"),
                "{{instance}}",
            )
        ],
        "s",
        w=8,
        line_at=steps("green", (0.1, "red")),
    )
    dashboard.graph(
        "Warnings and errors logged",
        "Number of warnings and errors that the node logged. Read the messages on the node's standard error.",
        [
            Query(
                events(
                    "bitacora_log_events_total", NODE, "instance, level", ',level=~"warn|error"'
                ),
                "{{instance}} {{level}}",
            )
        ],
        "none",
        w=8,
        bars=True,
        overrides=[
            matching(f"^{node}.* {level}$", color=fixed(shade + colour))
            for level, colour in (("warn", "orange"), ("error", "red"))
            for node, shade in (("", ""), ("node1", "light-"), ("node3", "dark-"))
        ],
        decimals=0,
        soft_max=1,
    )
    dashboard.graph(
        "Telemetry exported and dropped",
        "Trace spans per second sent to the collector. dropped: spans or log lines discarded because their "
        "consumer was too slow.",
        [
            Query(
                f"{rate('bitacora_trace_spans_exported_total', NODE, 'instance')} > 0",
                "{{instance}} spans",
            ),
            Query(
                f"{rate('bitacora_trace_spans_dropped_total', NODE, 'instance')} > 0",
                "{{instance}} spans dropped",
            ),
            Query(
                f"{rate('bitacora_log_lines_dropped_total', NODE, 'instance')} > 0",
                "{{instance}} lines dropped",
            ),
        ],
        PER_SECOND,
        w=8,
        overrides=failures(dropped="red"),
        soft_max=1,
    )
