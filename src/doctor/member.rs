//! Findings about a single member. Each problem that it reports has one in [`problem_finding`].
//! Any other new finding is a function that is listed in [`MEMBER_CHECKS`].

use std::fmt;
use std::time::Duration;

use bitacora_admission::REFUSAL_PERCENT;
use bitacora_api_types::{HealthProblem, StartupPhase};

use super::Severity::Warning;
use super::{
    DiagnosisInput, Finding, MIB, MemberReport, NoReport, Report, Severity, SnapshotProgress,
    disk_space, security,
};

/// A disk is slow if a sync usually takes this long.
const SYNC_SLOW_MS: f64 = 50.0;
/// A node is behind if it has lacked an entry for this long, although it still counts as healthy.
const LAG_REPORTED: Duration = Duration::from_secs(2);
/// A disk hangs if entries have waited this long for a sync.
const SYNC_HUNG_MS: f64 = 2_000.0;
/// A node has taken its first measurements after this time.
const FIRST_SAMPLE_MS: u64 = 10_000;
/// A node has too little CPU if one in twenty of its timers is this late.
const TIMER_LAG_MS: f64 = 50.0;
/// The network is slow if a response takes this much longer than the node's own delays explain.
const ROUND_TRIP_SLOW_MS: f64 = 50.0;
/// Clocks that differ by more than this make the times in the log misleading.
const CLOCK_SKEW_MAX_MS: u128 = 1_000;
/// Free space is low if it is less than the size of the disk divided by this, as for the alert
/// `BitacoraDiskLow`.
const LOW_SPACE_DIVISOR: u64 = 10;
/// Free space is enough above this, whatever the size of the disk.
const SPACE_AMPLE_BYTES: u64 = 10 << 30;
/// A history is short if it does not show what happened yesterday, as for the alert
/// `BitacoraHistoryShort`.
const HISTORY_AGE_MIN_MS: u64 = 24 * 3_600_000;

type CheckResult = Option<Finding>;

/// Findings about a member that responds as the right node.
const MEMBER_CHECKS: &[fn(&MemberReport, &Report) -> CheckResult] = &[
    disputed_state,
    damaged_data,
    quarantined_data,
    not_acknowledging,
    blocked_link,
    incomplete_report,
    faults,
    fault_injection_enabled,
    snapshot_in_progress,
    lagging,
    slow_disk,
    low_disk_space,
    backup_failed,
    backup_behind,
    backup_conflict,
    backup_folder,
    overloaded,
    short_history,
    cpu_starved,
    clock_skew,
    security::expiring_certificates,
    security::failed_reload,
    security::credentials_mismatch,
];

/// All findings about a member.
pub(super) fn findings(input: &DiagnosisInput<'_>, member_report: &MemberReport) -> Vec<Finding> {
    let is_verified = member_report.verified_report(input.cluster).is_some();
    let mut found = match &member_report.report {
        Ok(report) if is_verified => {
            let problems = report.problems.problems();
            let checks = MEMBER_CHECKS.iter();
            problems
                .map(|problem| problem_finding(input, report, problem))
                .chain(checks.filter_map(|check| check(member_report, report)))
                .collect()
        }
        Ok(report) => vec![identity_mismatch(input, member_report, report)],
        Err(reason) => vec![no_report(input, member_report, reason)],
    };
    for finding in &mut found {
        finding.node = Some(member_report.member.name.to_string());
    }
    found
}

fn no_report(
    input: &DiagnosisInput<'_>,
    member_report: &MemberReport,
    reason: &NoReport,
) -> Finding {
    if let NoReport::SecretMismatch(reason) = reason {
        let next = "copy the file of the cluster secret from a node that works to the other one. \
                    It is read again within 2 seconds; a node without the option \
                    cluster_secret_file needs a restart, and until all nodes have the secret, \
                    insecure=all";
        return Warning.finding("secret_mismatch", reason, next);
    }
    let otherwise = if input.accepts_writes {
        format!(
            "If the node is permanently lost, start a node with the same name, an empty data \
             directory and --join URL-OF-A-MEMBER, or run `bitacora cluster remove {}`",
            member_report.member.name
        )
    } else {
        "If only the machine is lost, start the node on another machine with that disk. If the \
         disk fails, copy the whole data directory from it to another disk. Never start a node \
         with an older copy: it lacks writes"
            .to_owned()
    };
    let next = format!(
        "start the node with its old disk, or repair the network to it from the node that made \
         this diagnosis: a firewall may block only that direction. If its process runs but \
         hangs, first stop it with kill -9: its data is safe on the disk. If the node exits again, \
         the last lines of its log say why. If the node listens at another address now, correct \
         its own entry in --peers, or its --advertise, and add --moved-from. {otherwise}"
    );
    let what = format!(
        "the node gives no report at {}: {reason}",
        member_report.member.url.authority()
    );
    Warning.finding("unreachable", what, next)
}

/// Another node responds at its address, or the right one without its disk.
fn identity_mismatch(
    input: &DiagnosisInput<'_>,
    member_report: &MemberReport,
    report: &Report,
) -> Finding {
    let member = &member_report.member;
    let is_successor = |other: &MemberReport| {
        Some(other.member.node.get()) == report.raft_id
            && other.member.name == member.name
            && other.verified_report(input.cluster).is_some()
    };
    if input.members.iter().any(is_successor) {
        let next = if input.accepts_writes {
            "wait: the node votes again automatically when it has caught up"
        } else {
            "start the other missing nodes: a majority must admit this node"
        };
        let what = "the node lost its disk and rejoins under a new id; until the new member \
                    votes, this voter is missing";
        return Warning.finding("rejoining", what, next);
    }

    if let Some(waiting_for) = &report.waiting_for
        && report.cluster_id.is_none()
        && report.node == member.name.as_str()
    {
        return not_in_cluster(input, report.startup_phase, waiting_for);
    }

    let describe_id = |id: u64| format!(" (raft id {id})");
    let found_cluster = report.cluster_id.as_deref().unwrap_or("none");
    let what = format!(
        "the node that responds at {} is {}{} of cluster {found_cluster}, not {}{} of cluster {}",
        member.url.authority(),
        report.node,
        report.raft_id.map(describe_id).unwrap_or_default(),
        member.name,
        describe_id(member.node.get()),
        input.cluster
    );
    let next = "start the right node at this address, with its own data directory and the right \
                peers";
    Severity::Critical.finding("wrong_node", what, next)
}

/// The right node responds at its address, but belongs to no cluster.
fn not_in_cluster(
    input: &DiagnosisInput<'_>,
    phase: Option<StartupPhase>,
    waiting_for: &str,
) -> Finding {
    match phase {
        Some(StartupPhase::Loading) => {
            let next = "wait: the node takes part when it has read its log";
            Warning.finding("starting", "the node is starting", next)
        }
        Some(StartupPhase::DataCorrupt) => data_corrupt(input, waiting_for),
        Some(StartupPhase::FindingCluster) => empty_disk(input, waiting_for),
        Some(StartupPhase::Unknown) | None => {
            let what = format!("the node takes no part yet, and reports: {waiting_for}");
            Warning.finding("starting", what, "wait; if this lasts, read the node's log")
        }
    }
}

fn data_corrupt(input: &DiagnosisInput<'_>, waiting_for: &str) -> Finding {
    let next = if input.accepts_writes {
        "wait: the node rejoins automatically. Then check its disk"
    } else {
        "start the other missing nodes: the node rejoins when the cluster works without it. If \
         their data is corrupt too, follow the first finding's advice about lost disks"
    };
    Warning.finding("data_corrupt", waiting_for.to_owned(), next)
}

fn empty_disk(input: &DiagnosisInput<'_>, waiting_for: &str) -> Finding {
    let next = if input.accepts_writes {
        "wait: the node joins automatically, under a new id, as soon as it reaches a member. If it \
         does not, compare its peers and its --join with the URLs of the members"
    } else {
        "if its disk still exists, start the node with that disk. If not, start the other \
         missing nodes: a majority must admit this node"
    };
    Warning.finding(
        "empty_disk",
        format!("its disk is empty; the node reports: {waiting_for}"),
        next,
    )
}

/// The finding for a problem that the node reports. The other fields of the report only add details.
fn problem_finding(input: &DiagnosisInput<'_>, report: &Report, problem: HealthProblem) -> Finding {
    let describe = |detail: &Option<String>| {
        detail
            .clone()
            .unwrap_or_else(|| format!("the node {problem}"))
    };
    match problem {
        HealthProblem::DiskFailed => Severity::Critical.finding(
            "disk_failed",
            describe(&None),
            "the node exits. Read the end of its log, and check its disk before you start it again",
        ),
        HealthProblem::EntriesLost => Warning.finding(
            "entries_lost",
            describe(&report.lost_entries),
            "while the cluster works without the node, it rejoins automatically. If nobody has \
             restored an older copy of its data, replace the disk",
        ),
        HealthProblem::Rejoining => Warning.finding(
            "rejoining",
            describe(&None),
            "wait: the node votes again automatically when it has caught up",
        ),
        HealthProblem::DiskUnconfirmed => Warning.finding(
            "starting",
            describe(&None),
            "wait: the node asks the other members. If this lasts, start those that are missing",
        ),
        HealthProblem::DiskStalled => Warning.finding(
            "disk_stalled",
            describe(&None),
            "check the volume of the node, and look for disk_probe_failed in its log. The node \
             counts again as soon as its disk works",
        ),
        HealthProblem::Stopping => Warning.finding(
            "stopping",
            describe(&None),
            "stop no other node until this one is back",
        ),
        HealthProblem::StateDiverged => Severity::Critical.finding(
            "state_diverged",
            describe(&report.divergence),
            "the node serves no data, but still votes. First start all missing voters. If it then \
             cannot repair itself, restart it, which rebuilds its state from its disk. Test its \
             memory: docs/runbooks/BitacoraStateDiverged.md",
        ),
        HealthProblem::ApplyNeedsRepair => Severity::Critical.finding(
            "apply_blocked",
            describe(&report.apply_blocked),
            "start all members: the node repairs the value from them. If that does not help, \
             follow docs/runbooks/BitacoraDataDamaged.md",
        ),
        HealthProblem::ApplyNeedsSpace => disk_space::apply_blocked(input, report),
        HealthProblem::DiskFull | HealthProblem::DiskLow => disk_space::disk_full(input, report),
        HealthProblem::LeaderUnreachable => Warning.finding(
            "leader_unreachable",
            describe(&report.leader_call_error),
            "the node is not ready until the link works: docs/runbooks/README.md#links",
        ),
        HealthProblem::MemoryHigh => memory_high(report),
        HealthProblem::Unknown => Warning.finding(
            "unknown_problem",
            describe(&None),
            "finish the upgrade, or read GET /v1/node of that node",
        ),
    }
}

/// The state differs from that of another node, and no majority has decided which one is right.
fn disputed_state(_: &MemberReport, report: &Report) -> CheckResult {
    if report.problems.has(HealthProblem::StateDiverged) {
        return None;
    }
    Some(Severity::Critical.finding(
        "state_diverged",
        report.divergence.clone()?,
        "the nodes may return different values. Start all voters, with the same build; then the \
         majority decides: docs/runbooks/BitacoraStateDiverged.md",
    ))
}

/// Reports a past loss of data. A node rejoins within seconds, so the operator seldom sees
/// [`HealthProblem::EntriesLost`].
fn quarantined_data(_: &MemberReport, report: &Report) -> CheckResult {
    (report.quarantined_bytes > 0).then(|| {
        Severity::Note.finding(
            "quarantine",
            "the node lost or corrupted data earlier; it has quarantined its files and rejoined",
            "read the .txt files in quarantine/ of its data directory. If nobody restored an older \
             copy of its data, replace the disk or the memory, but only while all other nodes are \
             healthy",
        )
    })
}

fn not_acknowledging(member_report: &MemberReport, report: &Report) -> CheckResult {
    let status = member_report.leader_view.as_ref()?;
    let has_other_finding = !report.has_intact_data();
    if status.is_alive() || has_other_finding {
        return None;
    }
    let since = match status.since_last_contact {
        Some(silence) => format!("for {} ms", silence.as_millis()),
        None => "since the leader was elected".to_owned(),
    };
    Some(Warning.finding(
        "not_replicating",
        format!("the node responds to HTTP, but has acknowledged nothing to the leader {since}"),
        "check the network between the node and the leader, in both directions; check the node's \
         log output, and whether faults are injected",
    ))
}

fn blocked_link(member_report: &MemberReport, _: &Report) -> CheckResult {
    let status = member_report.leader_view.as_ref()?;
    if !status.is_blocked {
        return None;
    }
    Some(Warning.finding(
        "replication_blocked",
        "the leader's heartbeats reach the node, but its entries do not",
        "check the MTU and any proxy from the leader to the node: docs/runbooks/README.md#links",
    ))
}

fn incomplete_report(_: &MemberReport, report: &Report) -> CheckResult {
    let mut missing = Vec::new();
    if report.disk_free_bytes.is_none() {
        missing.push("disk space");
    }
    if report.runtime_lag_p95_ms.is_none() {
        missing.push("CPU");
    }
    if report.clock_unix_ms.is_none() {
        missing.push("clock");
    }
    if missing.is_empty() {
        return None;
    }

    // A node that has just started has no samples yet. That does not explain a missing clock: such
    // a node runs a version that reports none of these.
    let has_just_started = report
        .uptime_ms
        .is_some_and(|uptime| uptime < FIRST_SAMPLE_MS);
    let severity = if has_just_started && report.clock_unix_ms.is_some() {
        Severity::Note
    } else {
        Warning
    };
    Some(severity.finding(
        "missing_measurement",
        format!(
            "the node reports no measurement of its {}",
            missing.join(", ")
        ),
        "run the doctor again in a few seconds; if this stays, check the machine yourself",
    ))
}

fn faults(member_report: &MemberReport, report: &Report) -> CheckResult {
    let faults = report.faults.as_ref().filter(|faults| !faults.is_empty())?;
    let member = &member_report.member;
    Some(Warning.finding(
        "fault_active",
        format!("faults are injected into the node: {}", faults.join("; ")),
        format!(
            "wait until the fault expires, or run bitacora fault heal {} (DELETE {}/v1/faults)",
            member.name, member.client_url
        ),
    ))
}

fn fault_injection_enabled(_: &MemberReport, report: &Report) -> CheckResult {
    let is_enabled = report.faults.is_some();
    is_enabled.then(|| {
        Severity::Note.finding(
            "fault_injection",
            "fault injection is enabled: anyone who can reach the node can cut it off or kill it",
            "if the data matters, start the node without --enable-faults",
        )
    })
}

/// The node is behind until the snapshot is installed. Only this finding shows the progress.
fn snapshot_in_progress(_: &MemberReport, report: &Report) -> CheckResult {
    let SnapshotProgress {
        total,
        received,
        decoded,
        ..
    } = report.snapshot?;
    let total_mib = total / MIB;
    let what = if received < total {
        format!(
            "the node is receiving a snapshot: {} of {total_mib} MiB have arrived",
            received / MIB
        )
    } else {
        format!(
            "the node is installing a snapshot: {} of {total_mib} MiB are decoded",
            decoded / MIB
        )
    };
    let next = "wait: the node then gets the newer entries automatically";
    Some(Warning.finding("snapshot", what, next))
}

/// The node is behind. Names the cause: the disk, the network or the CPU.
fn lagging(member_report: &MemberReport, report: &Report) -> CheckResult {
    let status = member_report.leader_view.as_ref()?;
    let is_behind =
        !status.is_caught_up() || status.catch_up.is_some() || status.lag >= LAG_REPORTED;
    let has_other_finding = status.is_blocked
        || report.snapshot.is_some()
        || report.problems.has(HealthProblem::ApplyNeedsSpace);
    if !is_behind || has_other_finding {
        return None;
    }

    let LagCause { cause, next } = lag_cause(member_report, report);
    let entries = status.lag_entries;
    let seconds = status.lag.as_secs();
    let what = format!("the node is {entries} entries and {seconds} s behind; {cause}");
    Some(Warning.finding("lagging", what, next))
}

/// Why a node is behind, and what to do next.
struct LagCause {
    cause: String,
    next: &'static str,
}

fn lag_cause(member_report: &MemberReport, report: &Report) -> LagCause {
    let sync_ms = hung_sync_ms(report).or(report.fsync_p50_ms);
    if let Some(sync_ms) = sync_ms
        && sync_ms >= SYNC_SLOW_MS
    {
        return LagCause {
            cause: format!("the disk is slow: a sync takes {}", Ms(sync_ms)),
            next: "check the disk of the node",
        };
    }

    if let Some(late_ms) = report.runtime_lag_p95_ms
        && late_ms >= TIMER_LAG_MS
    {
        return LagCause {
            cause: format!("too little CPU: the runtime is late by {}", Ms(late_ms)),
            next: "give the node more CPU",
        };
    }

    let round_trip_ms = member_report.round_trip.as_secs_f64() * 1e3;
    // The round trip includes the time for which the node's runtime was late.
    let network_ms = round_trip_ms - report.runtime_lag_max_ms.unwrap_or_default();
    if network_ms >= ROUND_TRIP_SLOW_MS {
        return LagCause {
            cause: format!("the network is slow: a round trip takes {}", Ms(network_ms)),
            next: "check the network to the node",
        };
    }

    if sync_ms.is_none() || report.runtime_lag_p95_ms.is_none() {
        return LagCause {
            cause: "it has stored no entries lately or reports no times, so the cause is unknown"
                .to_owned(),
            next: "look for peer_lost in the leader's log, and check the bandwidth from the leader \
                   to the node",
        };
    }
    LagCause {
        cause: "its syncs, timers and round trips are fast; the bandwidth was not measured"
            .to_owned(),
        next: "check again in a few seconds: the number of entries should fall. If it does not, \
               look for peer_lost in the leader's log",
    }
}

/// How long entries have waited for a sync, if that is so long that the disk counts as hung.
fn hung_sync_ms(report: &Report) -> Option<f64> {
    report
        .fsync_pending_ms
        .filter(|pending| *pending >= SYNC_HUNG_MS)
}

fn slow_disk(_: &MemberReport, report: &Report) -> CheckResult {
    let what = if let Some(pending) = hung_sync_ms(report) {
        format!(
            "the disk is slow or hangs: entries have waited {} for a sync",
            Ms(pending)
        )
    } else {
        let sync = report.fsync_p50_ms.filter(|sync| *sync >= SYNC_SLOW_MS)?;
        format!(
            "the disk is slow: a sync of the log usually takes {}",
            Ms(sync)
        )
    };
    Some(Warning.finding(
        "slow_disk",
        what,
        "check what else uses the disk. Leadership moves by itself if another disk is much faster. \
         If all are slow, give writes more time: timeout=, --timeout or request_timeout",
    ))
}

fn low_disk_space(_: &MemberReport, report: &Report) -> CheckResult {
    let size = report.disk_size_bytes?;
    let free = report.disk_free_bytes?;
    let is_low = free < (size / LOW_SPACE_DIVISOR).min(SPACE_AMPLE_BYTES);
    (is_low && report.problems.has_space_for_writes()).then(|| {
        Warning.finding(
            "low_disk_space",
            format!(
                "disk space is low: {} of {} MiB are free",
                free / MIB,
                size / MIB
            ),
            "free some space before the node has to refuse writes",
        )
    })
}

fn memory_high(report: &Report) -> Finding {
    let used = report.memory_used_bytes.unwrap_or_default();
    let max = report.memory_max_bytes;
    let severity = if used >= max / 100 * REFUSAL_PERCENT {
        Severity::Critical
    } else {
        Warning
    };
    severity.finding(
        "memory_high",
        format!(
            "the node uses {} of {} MiB of memory; from {REFUSAL_PERCENT} % on, it refuses new \
             requests except deletes",
            used / MIB,
            max / MIB
        ),
        "give the node more memory. If it stays high without load, restart the node, which frees \
         the gaps between its values",
    )
}

fn backup_failed(_: &MemberReport, report: &Report) -> CheckResult {
    let error = report.backup_error.as_ref()?;
    Some(Warning.finding(
        "backup_failed",
        format!("it cannot write scheduled backups: {error}"),
        "check that backup_dir is mounted, writable with this node's credentials, and has space, \
         and that the node can read any backup_key_file; it keeps trying",
    ))
}

fn backup_behind(_: &MemberReport, report: &Report) -> CheckResult {
    /// The time for an upload with its retries.
    const GRACE_MS: u64 = 60_000;
    let allowed_ms = report.backup_interval_ms?.saturating_add(GRACE_MS);
    let lag_ms = report.backup_lag_ms?;
    if lag_ms <= allowed_ms {
        return None;
    }
    let lag_s = lag_ms / 1000;
    let what = match report.backup_index {
        Some(index) => {
            format!("a restore would lack the writes of the last {lag_s} s, after index {index}")
        }
        None => {
            "it finds no full backup of this cluster, so a restore may lack all writes".to_owned()
        }
    };
    Some(Warning.finding(
        "backup_behind",
        what,
        "if its log shows `backup_started`, wait for that full backup. Otherwise look for \
         `backup_failed` there, and run `bitacora backup list` on backup_dir",
    ))
}

fn backup_conflict(_: &MemberReport, report: &Report) -> CheckResult {
    let conflict = report.backup_conflict.clone()?;
    Some(Warning.finding(
        "backup_conflict",
        conflict,
        "new writes are still saved. Compare the heads with `bitacora backup list`, and give each \
         cluster its own backup_dir (docs/backups.md#choose-between-two-heads)",
    ))
}

fn backup_folder(_: &MemberReport, report: &Report) -> CheckResult {
    let warning = report.backup_warning.clone()?;
    Some(Warning.finding(
        "backup_folder",
        warning,
        "new writes are still saved; `bitacora backup list` shows what backup_dir has",
    ))
}

fn overloaded(_: &MemberReport, report: &Report) -> CheckResult {
    let shortage = report.shortage.as_ref()?;
    Some(Warning.finding(
        "overloaded",
        format!("it shed load in the last minute: {shortage}"),
        "other tenants keep their share. If this load is a mistake, stop the client or revoke \
         its token. Otherwise spread it over the nodes, or raise memory_max_bytes (for memory) or \
         the limit on open files (for sockets)",
    ))
}

fn damaged_data(_: &MemberReport, report: &Report) -> CheckResult {
    let count = report.damaged_tables;
    if count == 0 {
        return None;
    }
    Some(Warning.finding(
        "damaged_data",
        format!("damaged files of values or history: {count}; reads that need them fail"),
        "check the disk, and start all members: the node repairs the files from them. If no member \
         has the data, follow docs/runbooks/BitacoraDataDamaged.md",
    ))
}

fn short_history(_: &MemberReport, report: &Report) -> CheckResult {
    let age_ms = report.history_age_ms.unwrap_or_default();
    if !report.history_full || age_ms >= HISTORY_AGE_MIN_MS {
        return None;
    }
    let age = match age_ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    };
    let writer = match &report.largest_writer {
        Some(description) => format!("; {description}"),
        None => String::new(),
    };
    Some(Warning.finding(
        "short_history",
        format!("history_max_bytes limits the history to {age}{writer}"),
        "before that, at most the last ten changes of each key are left, and a prefix cannot be \
         rolled back. Write less, or raise history_max_bytes and enlarge the volume",
    ))
}

fn cpu_starved(_: &MemberReport, report: &Report) -> CheckResult {
    let late = report
        .runtime_lag_p95_ms
        .filter(|late| *late >= TIMER_LAG_MS)?;
    Some(Warning.finding(
        "cpu_starvation",
        format!(
            "too little CPU: one in twenty timers was late by {} or more",
            Ms(late)
        ),
        "give the node more CPU, or move other programs to another machine",
    ))
}

fn clock_skew(member_report: &MemberReport, _: &Report) -> CheckResult {
    let ahead = member_report.clock_ahead_ms?;
    let skew_ms = ahead.unsigned_abs();
    // The time of the round trip is the uncertainty of the measurement.
    let tolerance_ms = member_report
        .round_trip
        .as_millis()
        .saturating_add(CLOCK_SKEW_MAX_MS);
    let side = if ahead > 0 { "ahead of" } else { "behind" };
    (u128::from(skew_ms) > tolerance_ms).then(|| {
        Warning.finding(
            "clock_skew",
            format!("the clock is {skew_ms} ms {side} that of the queried node"),
            "repair the time synchronization of the machines; the data is safe, but times in the \
             log are misleading",
        )
    })
}

/// Prints whole milliseconds.
struct Ms(f64);

impl fmt::Display for Ms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} ms", self.0)
    }
}
