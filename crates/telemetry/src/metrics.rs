//! The table of all metrics: field, kind, labels, name and help text. One macro generates the typed
//! handles from it, and `docs/reference/metrics.md`.
//!
//! # Invariants
//! - Every name begins with `bitacora_`, or with `process_` for the standard metrics of a
//!   process. Names of counters end in `_total`, other names never do. The unit comes last.
//! - Histograms have fixed buckets; there are no summaries. Every threshold of an alert is the
//!   bound of a bucket.
//! - Label values are closed enums (`labels`), never keys, ids or error texts. The exceptions
//!   are `peer`, whose values are the members, `tenant`, and the labels of the two `_info` metrics.
//! - All series whose labels have a fixed set of values exist from the start, with the value 0.

use std::fmt::Write as _;

use bitacora_config::TimingConfig;

pub use super::labels::*;
pub use super::recorder::{Buckets, MetricKind, MetricSpec};

use super::recorder::{
    Counter, Gauge, Histogram, Labeled, Recorder, SecondsCounter, Series, Total,
};

/// The type of a handle: one series, or one for each value of each label.
macro_rules! handle {
    ($series:ident) => { $series };
    ($series:ident $label:ident $($more:ident)*) => { Labeled<$label, handle!($series $($more)*)> };
}

macro_rules! row {
    ($kind:ident $(($buckets:ident))? [$($text:literal)* $($label:ident)*]
        $name:literal $help:literal) => {
        MetricSpec {
            name: $name,
            kind: MetricKind::$kind $((Buckets::$buckets))?,
            labels: &[$($text,)* $($label::NAME,)*],
            help: $help,
        }
    };
}

macro_rules! table {
    (
        // Rows whose series are created by hand.
        rows { $($row:ident: $row_kind:ident $(($row_buckets:ident))? [$($row_label:literal)*]
            = $row_name:literal $row_help:literal;)+ }
        $($(#[$doc:meta])* $group:ident {
            $($field:ident: $kind:ident $(($buckets:ident))? [$($text:literal)* $($label:ident)*]
                = $name:literal $help:literal;)+
        })+
    ) => {
        $(pub(super) const $row: MetricSpec =
            row!($row_kind $(($row_buckets))? [$($row_label)*] $row_name $row_help);)+

        /// All metrics.
        pub const METRICS: &[MetricSpec] = &[
            $($row,)+
            $($(row!($kind $(($buckets))? [$($text)* $($label)*] $name $help),)+)+
        ];

        $($(#[$doc])*
        #[derive(Debug, Clone)]
        pub struct $group {
            $(#[doc = $help] pub $field: handle!($kind $($label)*),)+
        }

        impl $group {
            /// `with` are the labels that all series of the group have.
            pub(super) fn new(recorder: &Recorder, with: &[(&'static str, &str)]) -> Self {
                Self { $($field: Series::new(
                    recorder,
                    &row!($kind $(($buckets))? [$($text)* $($label)*] $name $help),
                    with,
                ),)+ }
            }
        })+

        /// Lists the values of all labels for the reference page.
        fn list_values(out: &mut String) {
            $($($(values::<$label>(out, $name);)*)+)+
        }
    };
}

table! {
    rows {
        HTTP_REQUESTS: Counter ["method" "route" "code"] = "bitacora_http_requests_total"
            "Completed HTTP requests of clients, by route and status code.";
        HTTP_INTERNAL_REQUESTS: Counter ["method" "route" "code"]
            = "bitacora_http_internal_requests_total"
            "The same for other nodes, scrapes and probes. Each message on a stream counts, and 101 its opening.";
        ADMISSION_SHED: Counter ["resource" "tenant"] = "bitacora_admission_shed_total"
            "Requests refused or delayed, and connections closed, because a tenant exceeded its \
             share of `memory`, `sockets`, `work` or `scans`. `tenant` is `token:NAME`, \
             `address:IP` or `anonymous`; after 256 series, `other`.";
        WRITTEN: Counter ["tenant"] = "bitacora_written_bytes_total"
            "Bytes of the writes that this node has committed as the leader. `tenant` is as above.";
        CLUSTER_INFO: Gauge ["cluster_id" "node_id"] = "bitacora_cluster_info"
            "Always 1. The labels are the cluster id and the name of this node. Missing until the \
             node belongs to a cluster.";
        BUILD_INFO: Gauge ["version" "revision" "rustc" "profile"] = "bitacora_build_info"
            "Always 1. The labels describe the running binary.";
    }
    /// Requests, writes and reads.
    ApiMetrics {
        http_responses: Counter [HttpStatus] = "bitacora_http_responses_total"
            "Responses to clients by status code. Unlike in `bitacora_http_requests_total`, every \
             code starts at 0, so a rate shows its first response. gRPC always has 200.";
        http_in_flight: Gauge [] = "bitacora_http_requests_in_flight"
            "HTTP requests that are being processed.";
        http_connections: Gauge [] = "bitacora_http_connections"
            "Open HTTP connections from clients and other nodes.";
        http_received: Counter [] = "bitacora_http_received_bytes_total"
            "Bytes received on connections that clients and other nodes have opened.";
        http_sent: Counter [] = "bitacora_http_sent_bytes_total"
            "Bytes sent on connections that clients and other nodes have opened.";
        writes: Counter [WriteOp WriteResult] = "bitacora_writes_total"
            "Writes by operation and result, counted on the node that the client contacted.";
        write_duration: Histogram(Request) [WriteOp] = "bitacora_write_duration_seconds"
            "Time from receiving a write to its result, on the node that the client contacted.";
        write_phases: Histogram(Disk) [WritePhase] = "bitacora_write_phase_duration_seconds"
            "Time of each phase of a write. The phases follow each other; together they are the \
             whole write except the parsing of its request. Shows why writes are slow.";
        proposals_pending: Gauge [] = "bitacora_proposals_pending"
            "Writes in progress, including those that wait for admission or are forwarded to the \
             leader. A group of lines of a stream counts as one.";
        forwarded: Counter [OkOrError] = "bitacora_forwarded_requests_total"
            "Writes and other requests that this node forwarded to the leader. `error`: the other \
             node did not respond, or was not the leader.";
        reads: Counter [ReadConsistency ReadResult] = "bitacora_reads_total"
            "Reads by consistency and result, counted on the node that served them.";
        read_duration: Histogram(Request) [ReadConsistency] = "bitacora_read_duration_seconds"
            "Time from receiving a read to its result.";
        read_barrier_duration: Histogram(Net) [] = "bitacora_read_barrier_duration_seconds"
            "Time that a linearizable read waits until a majority has confirmed the leader, and \
             this node has applied the read index.";
        read_staleness: Histogram(Net) [] = "bitacora_read_staleness_seconds"
            "Maximum age of the state that a stale read has returned.";
        log_tails: Gauge [] = "bitacora_log_tails"
            "Clients that follow the log or watch keys.";
        peer_messages_refused: Counter [RefusedReason] = "bitacora_peer_messages_refused_total"
            "Messages from other nodes that were refused: sent to the wrong node or cluster, or \
             malformed.";
    }
    /// What connections and requests hold.
    AdmissionMetrics {
        memory: Gauge [] = "bitacora_admission_memory_bytes"
            "Memory that is charged to connections and requests.";
        memory_max: Gauge [] = "bitacora_admission_memory_max_bytes"
            "Their part of `memory_max_bytes`. Watches and other long-lived requests may fill 3/4 \
             of it, and reads and writes 7/8.";
        sockets: Gauge [] = "bitacora_admission_sockets"
            "Sockets of accepted connections, plus one for each request that this node is \
             forwarding to the leader, and for each batch of forwarded writes that it is handling.";
        sockets_max: Gauge [] = "bitacora_admission_sockets_max"
            "Their part of the limit on open files. Reads and writes may fill 7/8 of it.";
    }
    /// Leadership, elections and the log indexes.
    RaftMetrics {
        is_leader: Gauge [] = "bitacora_raft_is_leader"
            "1 if this node is the leader, otherwise 0.";
        has_leader: Gauge [] = "bitacora_raft_has_leader"
            "1 if this node is in contact with a leader, otherwise 0. On the leader: 1 if it is in \
             contact with a majority.";
        state: Gauge [RaftState] = "bitacora_raft_state"
            "1 for the current role of this node, 0 for the other roles.";
        term: Gauge [] = "bitacora_raft_term"
            "Current term of this node. It increases with every election: many new terms mean that \
             elections fail.";
        leader_changes: Counter [] = "bitacora_raft_leader_changes_total"
            "Changes of the leader that this node has seen. The first leader after a start does \
             not count.";
        elections: Counter [ElectionResult] = "bitacora_raft_elections_total"
            "Elections in which this node was a candidate, by result.";
        transfers: Counter [OkOrError] = "bitacora_raft_leadership_transfers_total"
            "Leadership transfers that this node attempted.";
        leaderless: Gauge [] = "bitacora_raft_leaderless_seconds"
            "Time since the last contact with a leader; 0 while there is a leader.";
        election_duration: Histogram(Long) [] = "bitacora_raft_election_duration_seconds"
            "Time without a leader: from the last contact with the old leader to the first contact \
             with the new one.";
        leader_start: Gauge [] = "bitacora_raft_leader_start_timestamp_seconds"
            "Unix time at which this node became the leader; 0 if it is not the leader.";
        commit_index: Gauge [] = "bitacora_raft_commit_index"
            "Last committed index: a majority has all entries up to it.";
        applied_index: Gauge [] = "bitacora_raft_applied_index"
            "Last index applied to the state. If it stays far behind the commit index, this node \
             is too slow.";
        first_log_index: Gauge [] = "bitacora_raft_first_log_index"
            "First index in this node's log; the next index if the log is empty.";
        last_log_index: Gauge [] = "bitacora_raft_last_log_index"
            "Last index in this node's log.";
        snapshot_index: Gauge [] = "bitacora_raft_snapshot_index"
            "Last index contained in this node's newest snapshot.";
        heartbeat_send_delays: Counter [] = "bitacora_heartbeat_send_delays_total"
            "Number of times that this leader sent no heartbeat for more than two intervals. If it \
             increases, the leader itself is too slow.";
        members: Gauge [MemberRole] = "bitacora_cluster_members"
            "Members of the cluster by role, as this node knows them.";
        quorum_size: Gauge [] = "bitacora_cluster_quorum_size"
            "Number of voters that form a majority.";
        voters_healthy: Gauge [] = "bitacora_cluster_voters_healthy"
            "Voters that can acknowledge writes now: in contact, not far behind, and with enough \
             disk space. Includes the leader; 0 on other nodes.";
        fault_tolerance: Gauge [] = "bitacora_cluster_fault_tolerance"
            "Voters that may fail, the leader among them, before writes stop. It also counts the \
             links between followers. Only the leader knows it; 0 on other nodes.";
    }
    /// What the leader measures about one other node.
    PeerMetrics {
        acks: Counter ["peer" AckResult] = "bitacora_replication_acks_total"
            "Append requests with entries to a follower, by result: `timeout` and `error` have \
             failed.";
        ack_duration: Histogram(Net) ["peer"] = "bitacora_replication_ack_duration_seconds"
            "Time from sending entries to a follower until it acknowledges them as durable.";
        acked_entries: Total ["peer"] = "bitacora_replication_acked_entries_total"
            "Committed entries that a follower is known to have on disk, from index 0 on and \
             whichever node has led. The indexes that a restore has skipped do not count. It \
             starts again if the follower loses its disk.";
        match_index: Gauge ["peer"] = "bitacora_replication_match_index"
            "Last index that is known to be on a follower's disk.";
        lag_entries: Gauge ["peer"] = "bitacora_replication_lag_entries"
            "Entries in the leader's log that a follower is not known to have acknowledged.";
        lag_seconds: Gauge ["peer"] = "bitacora_replication_lag_seconds"
            "Age of the oldest entry that a follower has not acknowledged yet. If it keeps \
             growing, the follower cannot keep up.";
        snapshot_size: Gauge ["peer"] = "bitacora_replication_snapshot_size_bytes"
            "Size of the snapshot that is being sent to a follower; 0 if there is none.";
        snapshot_received: Gauge ["peer"] = "bitacora_replication_snapshot_received_bytes"
            "Bytes that a follower has received of the snapshot that is being sent to it.";
        snapshot_decoded: Gauge ["peer"] = "bitacora_replication_snapshot_decoded_bytes"
            "Bytes that a follower has decoded of the snapshot that is being sent to it. Decoding \
             starts when it has received all of it.";
        heartbeats_sent: Counter ["peer"] = "bitacora_heartbeats_sent_total"
            "Heartbeats sent to a follower.";
        heartbeat_misses: Counter ["peer" MissReason] = "bitacora_heartbeat_misses_total"
            "Heartbeats to a follower that failed or timed out, by reason.";
        heartbeat_rtt: Histogram(Net) ["peer"] = "bitacora_heartbeat_rtt_seconds"
            "Time from sending a heartbeat to a follower until its response.";
    }
    /// What a follower measures about its leader. [`PeerMetrics`] is the opposite.
    FollowerMetrics {
        append_requests: Counter [AppendResult] = "bitacora_append_requests_total"
            "Append requests with entries that this node has handled, by result.";
        append_duration: Histogram(Disk) [] = "bitacora_append_handler_duration_seconds"
            "Time to handle an append request with entries, including the fdatasync.";
        truncations: Counter [] = "bitacora_log_truncations_total"
            "Number of times that entries at the end of the log were replaced by those of a new \
             leader.";
        heartbeats: Counter [] = "bitacora_leader_heartbeats_received_total"
            "Heartbeats that this node received from the leader.";
        heartbeat_misses: Counter [] = "bitacora_leader_heartbeat_misses_total"
            "Heartbeats from the leader that did not arrive in time. Not counted on the leader.";
        heartbeat_gap: Histogram(Net) [] = "bitacora_leader_heartbeat_gap_seconds"
            "Time between two heartbeats from the leader.";
        heartbeat_interval: Gauge [] = "bitacora_config_heartbeat_interval_seconds"
            "Value of the option `heartbeat_interval`, in seconds.";
        election_timeout_min: Gauge [] = "bitacora_config_election_timeout_min_seconds"
            "Value of the option `election_timeout_min`, in seconds.";
        election_timeout_max: Gauge [] = "bitacora_config_election_timeout_max_seconds"
            "Value of the option `election_timeout_max`, in seconds.";
    }
    /// The write-ahead log.
    WalMetrics {
        fsync_duration: Histogram(Disk) [] = "bitacora_wal_fsync_duration_seconds"
            "Duration of one fdatasync of the log. It is high if the disk is slow or shared.";
        append_bytes: Counter [] = "bitacora_wal_append_bytes_total"
            "Bytes written to the log.";
        errors: Counter [] = "bitacora_wal_errors_total"
            "Failed writes and syncs of the log. The first one stops the node.";
        segments: Gauge [] = "bitacora_wal_segments"
            "Log segments that contain entries.";
        segments_retired: Counter [] = "bitacora_wal_segments_retired_total"
            "Log segments that were removed or recycled after their entries were purged.";
        recovery_duration: Gauge [] = "bitacora_wal_recovery_duration_seconds"
            "Duration of log recovery at the last start.";
        torn_tail: Gauge [] = "bitacora_wal_torn_tail"
            "1 if the last start truncated a torn write at the end of the log, otherwise 0. \
             This can happen after a crash.";
        lost_entries: Gauge [] = "bitacora_wal_lost_entries"
            "Entries that this node had acknowledged but that are missing on its disk; reset to 0 \
             when the node has rejoined the cluster.";
    }
    /// The state and its snapshots.
    StateMetrics {
        apply_duration: Histogram(Disk) [] = "bitacora_apply_duration_seconds"
            "Time to read and apply one batch of committed entries.";
        applied_entries: Counter [] = "bitacora_applied_entries_total"
            "Entries applied to the state.";
        keys: Gauge [] = "bitacora_keys"
            "Number of keys.";
        key_value_bytes: Gauge [] = "bitacora_key_value_bytes"
            "Total size of all keys and values.";
        size: Gauge [] = "bitacora_state_size_bytes"
            "Memory of the index: keys, values of up to 256 bytes, and 192 bytes more for each key \
             and lease.";
        max: Gauge [] = "bitacora_state_max_bytes"
            "The limit of this size: a quarter of `memory_max_bytes`. At the limit, the leader \
             refuses writes.";
        history_size: Gauge [] = "bitacora_history_size_bytes"
            "Size of the history on disk: its tables, and the large values that its changes have \
             replaced, roughly.";
        history_full: Gauge [] = "bitacora_history_full"
            "1 if `history_max_bytes` has last shortened the history, and not its age or a discard; \
             otherwise 0.";
        damaged_tables: Gauge [] = "bitacora_damaged_tables"
            "Files of values or history that are damaged and not repaired yet.";
        apply_blocked: Gauge [] = "bitacora_apply_blocked"
            "1 while the next entry needs a damaged value, or disk space for a flush; otherwise 0.";
        cache_size: Gauge [] = "bitacora_value_cache_size_bytes"
            "Memory of the cache of large values and table indexes.";
        cache_misses: Counter [] = "bitacora_value_cache_misses_total"
            "Large values that were read from a file.";
        flush_duration: Histogram(Long) [] = "bitacora_flush_duration_seconds"
            "Time to write new values and changes to tables.";
        diverged: Gauge [] = "bitacora_state_diverged"
            "1 if this node's state is corrupt, or differs from that of other nodes while no \
             majority confirms it; otherwise 0.";
        history_start: Gauge [] = "bitacora_history_start_timestamp_seconds"
            "Unix time of the oldest change that watches and historical reads can reach; 0 if \
             there is none.";
        snapshots: Counter [SnapshotOp OkOrError] = "bitacora_snapshots_total"
            "Snapshots created (also as scheduled backups), sent and installed, by result.";
        snapshot_duration: Histogram(Long) [SnapshotOp] = "bitacora_snapshot_duration_seconds"
            "Time to create, send or install a snapshot, also if it failed.";
        snapshot_size: Gauge [] = "bitacora_snapshot_size_bytes"
            "Size of the checkpoint in this node's newest snapshot.";
        snapshot_timestamp: Gauge [] = "bitacora_snapshot_timestamp_seconds"
            "Unix time at which this node wrote its newest snapshot; 0 if there is none.";
        backup_timestamp: Gauge [] = "bitacora_backup_timestamp_seconds"
            "Unix time up to which a backup has all writes: one that this node has sent to a client, \
             or has written to `backup_dir` as the leader; 0 if there was none since its start.";
        backup_lag: Gauge [] = "bitacora_backup_lag_seconds"
            "On the leader, the age of the oldest entry that a restore from `backup_dir` would lack; \
             otherwise 0.";
        backup_heads: Gauge [] = "bitacora_backup_heads"
            "On the leader, the number of heads in `backup_dir`, with its own even if that was \
             rejected; otherwise 0. Above 1, a restore refuses, or takes another cluster.";
        backup_folder_missing: Gauge [] = "bitacora_backup_folder_missing"
            "1 if `backup_dir` is not the folder of this cluster, as when a share is not mounted.";
        backup_interval: Gauge [] = "bitacora_backup_interval_seconds"
            "The option `backup_interval`; 0 without `backup_dir`.";
        snapshot_sent_bytes: Counter [] = "bitacora_snapshot_sent_bytes_total"
            "Bytes of snapshots that followers have received from this node.";
    }
    /// The disk, the runtime and the process.
    MachineMetrics {
        disk_free: Gauge [] = "bitacora_disk_free_bytes"
            "Free space on the file system of the data directory, as available to this process.";
        disk_size: Gauge [] = "bitacora_disk_size_bytes"
            "Size of the file system of the data directory.";
        disk_reserve: Gauge [] = "bitacora_disk_reserve_bytes"
            "Disk space that is kept free. If less is free, this node refuses writes when it is \
             the leader.";
        disk_short: Gauge [] = "bitacora_disk_short"
            "1 if the disk has too little free space, so that this node would refuse writes, \
             otherwise 0.";
        storage: Gauge [StorageComponent] = "bitacora_storage_size_bytes"
            "Size of this node's files, including preallocated log segments.";
        memory: Gauge [] = "bitacora_memory_used_bytes"
            "Resident memory of the process without the page cache; 0 on systems other than Linux.";
        memory_max: Gauge [] = "bitacora_memory_max_bytes"
            "`memory_max_bytes`. From 80 % of it on, the node refuses new requests except deletes.";
        restarts: Counter [RestartReason] = "bitacora_restarts_total"
            "Restarts of the node within its process, by reason. They do not change \
             `process_start_time_seconds`.";
        insecure: Gauge [] = "bitacora_config_insecure"
            "Who may use this node without authentication: 0 nobody, 1 clients, 2 clients and \
             nodes. A node that only its own machine can reach has 0.";
        certificate_expires: Gauge [CertificateOption] = "bitacora_tls_certificate_expires_seconds"
            "Unix time at which the first certificate of the chain in `tls_cert`, or the first \
             authority in `client_ca`, expires or has expired; 0 if the option is not set.";
        token_expires: Gauge [] = "bitacora_token_expires_seconds"
            "Unix time at which the next token with a TTL of more than 7 days expires; 0 without \
             one.";
        loop_lag: Histogram(Disk) [] = "bitacora_runtime_loop_lag_seconds"
            "Event loop lag of the main thread and the client threads. Up to 1 ms is normal. \
             More means that a thread is busy or does not get the CPU.";
        cpu: SecondsCounter [] = "process_cpu_seconds_total"
            "CPU time used by the process.";
        open_fds: Gauge [] = "process_open_fds"
            "Open file descriptors.";
        max_fds: Gauge [] = "process_max_fds"
            "Maximum number of open file descriptors.";
        resident: Gauge [] = "process_resident_memory_bytes"
            "Resident memory of the process.";
        virtual_memory: Gauge [] = "process_virtual_memory_bytes"
            "Virtual memory of the process.";
        started: Gauge [] = "process_start_time_seconds"
            "Unix time at which the process started.";
        threads: Gauge [] = "process_threads"
            "Number of threads of the process.";
    }
    /// Log lines and traces.
    OutputMetrics {
        log_events: Counter [EventLevel] = "bitacora_log_events_total"
            "Logged events by level. Events below the configured level are not counted.";
        log_lines_dropped: Counter [] = "bitacora_log_lines_dropped_total"
            "Log lines that were dropped because standard error was not read fast enough.";
        trace_spans_exported: Counter [] = "bitacora_trace_spans_exported_total"
            "Spans sent to the trace collector.";
        trace_spans_dropped: Counter [] = "bitacora_trace_spans_dropped_total"
            "Spans that were dropped because the queue was full or the trace collector did not \
             accept them.";
    }
    /// Injected faults. These series exist only with `enable_faults`.
    FaultMetrics {
        active: Gauge [TimedFault] = "bitacora_fault_active"
            "1 while an injected fault of this kind is active, otherwise 0. Only exists with the \
             option `enable_faults`.";
        start: Gauge [] = "bitacora_fault_start_timestamp_seconds"
            "Unix time at which the last injected fault started, including pauses; 0 if there was \
             none. Only exists with the option `enable_faults`.";
    }
}

impl FollowerMetrics {
    /// Publishes the options for heartbeats and elections, so that dashboards can compare with
    /// them.
    pub fn set_timing_options(&self, timing: &TimingConfig) {
        self.heartbeat_interval
            .set_duration(timing.heartbeat_interval);
        self.election_timeout_min
            .set_duration(timing.election_timeout_min);
        self.election_timeout_max
            .set_duration(timing.election_timeout_max);
    }
}

/// The content of `docs/reference/metrics.md`.
pub fn reference_markdown() -> String {
    let mut out = String::from(
        "# Metrics\n\n\
         <!-- Generated from crates/telemetry/src/metrics.rs by:\n\
         UPDATE_GENERATED=1 cargo test --test telemetry -->\n\n\
         `GET /metrics` returns the Prometheus text format. All series exist from the start with\n\
         the value 0, except those for a `route` with a `code` other than 200. Series with the label\n\
         `peer` show the leader's view of its followers, and exist only on the leader.\n\n\
         | metric | kind | labels | meaning |\n|---|---|---|---|\n",
    );
    for row in METRICS {
        let kind = match row.kind {
            MetricKind::Histogram(buckets) => format!("histogram ({buckets:?})"),
            other => other.as_str().to_owned(),
        };
        let labels: Vec<_> = row
            .labels
            .iter()
            .map(|label| format!("`{label}`"))
            .collect();
        let name = row.name;
        let labels = labels.join(", ");
        let help = row.help;
        // Writing to a String does not fail.
        let _ = writeln!(out, "| `{name}` | {kind} | {labels} | {help} |");
    }
    out.push_str("\n## Buckets\n\n");
    for buckets in [Buckets::Disk, Buckets::Net, Buckets::Request, Buckets::Long] {
        let bounds: Vec<_> = buckets.bounds().iter().map(f64::to_string).collect();
        let _ = writeln!(out, "- {buckets:?}: {}", bounds.join(", "));
    }
    out.push_str("\n## Label values\n\n");
    list_values(&mut out);
    out
}

fn values<L: Label>(out: &mut String, name: &str) {
    let values: Vec<_> = L::ALL
        .iter()
        .map(|value| format!("`{}`", value.as_str()))
        .collect();
    let _ = writeln!(out, "- `{name}` `{}`: {}", L::NAME, values.join(", "));
}
