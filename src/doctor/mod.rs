//! Derives findings about a cluster, and what to do next, from the reports of its nodes. No I/O.
//!
//! `bitacora doctor` and `bitacora status` only print the findings. A new finding is a small
//! function that is listed in `CLUSTER_CHECKS` or `MEMBER_CHECKS`.
//!
//! # Invariants
//! - Every finding says what to do next.
//! - A node is never counted as healthy if it does not respond, if another node responds at its
//!   address, or if it acknowledges nothing to the leader.
//! - While no majority responds, no finding tells the operator to empty a directory or to
//!   remove a member. Data that only the missing nodes have would be lost.
//! - A missing measurement never counts as a good one.

mod disk_space;
mod member;
mod options;
mod security;

use std::sync::Arc;
use std::time::Duration;

use bitacora_api_types::{Finding, HealthProblem, NodeRole, Report, Severity};
use bitacora_consensus::members::plan::plan_stop;
use bitacora_types::{NodeName, ShellCommand};
use itertools::Itertools;

use crate::store::{ClusterHealth, Force, Liveness, Member, MemberStatus, SnapshotProgress};

const MIB: u64 = 1 << 20;

/// A member: as the membership has it, as the leader sees it, and as it reports itself.
#[derive(Debug, Clone)]
pub struct MemberReport {
    /// The member, from the membership.
    pub member: Arc<Member>,
    /// What the leader knows of it; `None` if the diagnosing node does not lead.
    pub leader_view: Option<MemberStatus>,
    /// Its report, or why there is none.
    pub report: Result<Report, NoReport>,
    /// How long its response took.
    pub round_trip: Duration,
    /// How far its clock is ahead of the clock of the diagnosing node; negative if it is behind.
    pub clock_ahead_ms: Option<i64>,
}

/// Why a member has given no report, as a sentence.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NoReport {
    /// It does not have the same cluster secret as the diagnosing node.
    #[error("{0}")]
    SecretMismatch(String),
    /// It has not responded, or its response is an error or is not valid.
    #[error("{0}")]
    Failed(String),
}

impl MemberReport {
    fn has_secret_mismatch(&self) -> bool {
        matches!(self.report, Err(NoReport::SecretMismatch(_)))
    }

    /// Its report, if the right node has responded.
    pub fn verified_report(&self, cluster: &str) -> Option<&Report> {
        let report = self.report.as_ref().ok()?;
        let is_right_node = report.cluster_id.as_deref() == Some(cluster)
            && report.node == self.member.name.as_str()
            && report.raft_id.is_none_or(|id| id == self.member.node.get());
        is_right_node.then_some(report)
    }

    /// What the leader knows of it, corrected by its own report.
    fn leader_view(&self, cluster: &str) -> Option<MemberStatus> {
        let mut status = self.leader_view.clone()?;
        match self.verified_report(cluster) {
            None => status.liveness = Liveness::Dead,
            Some(report) => status.health = report.problems.clone(),
        }
        Some(status)
    }
}

/// All findings about a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct Diagnosis {
    /// The most serious finding; notes do not count.
    pub status: Severity,
    /// Whether the cluster accepts writes.
    pub accepts_writes: bool,
    /// How many more voter failures the cluster can tolerate; `None` if that is not known.
    pub fault_tolerance: Option<usize>,
    /// All findings, the most serious ones first.
    pub findings: Vec<Finding>,
}

/// What findings are derived from.
struct DiagnosisInput<'a> {
    cluster: &'a str,
    members: &'a [MemberReport],
    /// The members as the leader sees them; `None` unless the diagnosing node leads a majority.
    statuses: Option<Vec<MemberStatus>>,
    /// Whether a majority responds and has a leader.
    accepts_writes: bool,
}

impl<'a> DiagnosisInput<'a> {
    /// The reports of the members at whose address the right node has responded.
    fn verified_reports(&self) -> impl Iterator<Item = &'a Report> {
        verified_reports(self.cluster, self.members)
    }

    /// Whether the cluster is known to work without the node with this name.
    fn can_spare(&self, name: &str) -> bool {
        let (Some(statuses), Ok(name)) = (&self.statuses, name.parse()) else {
            return false;
        };
        plan_stop(Some(&name), statuses).is_ok_and(|plan| plan.is_allowed(Force::No))
    }
}

fn verified_reports<'a>(
    cluster: &'a str,
    members: &'a [MemberReport],
) -> impl Iterator<Item = &'a Report> {
    members
        .iter()
        .filter_map(move |member_report| member_report.verified_report(cluster))
}

fn voters(members: &[MemberReport]) -> impl Iterator<Item = &MemberReport> {
    members
        .iter()
        .filter(|member_report| member_report.member.is_voter)
}

/// How many voters there are, and how many of them respond.
#[derive(Clone, Copy)]
struct VoterCounts {
    all: usize,
    responding: usize,
    /// The size of a majority.
    quorum: usize,
}

impl VoterCounts {
    fn new(cluster: &str, members: &[MemberReport]) -> Self {
        let all = voters(members).count();
        let responding = voters(members)
            .filter(|voter| voter.verified_report(cluster).is_some())
            .count();
        Self {
            all,
            responding,
            quorum: all / 2 + 1,
        }
    }
}

/// Findings about all members together.
const CLUSTER_CHECKS: &[fn(&DiagnosisInput<'_>) -> Option<Finding>] = &[
    unlinked_followers,
    even_voters,
    version_skew,
    options::body_limit_mismatch,
    options::leader_option_mismatch,
    options::timing_mismatch,
    security::unauthenticated_access,
    security::unfinished_secret_rotation,
    security::expiring_tokens,
    security::anonymous_tokens,
];

/// Derives the findings about the cluster with this id. `leader` is `None` if no leader has a
/// majority.
pub fn diagnose(cluster: &str, leader: Option<&NodeName>, members: &[MemberReport]) -> Diagnosis {
    let statuses = if leader.is_some() {
        let views = members.iter().map(|member| member.leader_view(cluster));
        views.collect::<Option<Vec<_>>>()
    } else {
        None
    };
    let health = statuses.as_deref().map(ClusterHealth::from_members);
    let availability = availability(cluster, leader, health.as_ref(), members);
    let accepts_writes = availability.severity != Severity::Critical;
    let input = DiagnosisInput {
        cluster,
        members,
        statuses,
        accepts_writes,
    };

    let mut findings = vec![availability];
    findings.extend(CLUSTER_CHECKS.iter().filter_map(|check| check(&input)));
    for member_report in members {
        findings.extend(member::findings(&input, member_report));
    }
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));

    let status = findings
        .iter()
        .map(|finding| finding.severity)
        .filter(|severity| *severity > Severity::Note)
        .max()
        .unwrap_or(Severity::Ok);
    let fault_tolerance = match health {
        Some(health) if accepts_writes => Some(health.failure_tolerance()),
        _ => None,
    };
    Diagnosis {
        status,
        accepts_writes,
        fault_tolerance,
        findings,
    }
}

/// The diagnosis of a node that knows no members yet.
pub fn not_bootstrapped(waits_for: &str) -> Diagnosis {
    let finding = Severity::Critical.finding(
        "not_bootstrapped",
        format!("this node takes part in no cluster yet: {waits_for}"),
        "start every node that `peers` names; GET /readyz of each one says what it waits for. If \
         the cluster already works, correct this node's advertise. If all nodes run, look for \
         peer_lost in their logs",
    );
    Diagnosis {
        status: finding.severity,
        accepts_writes: false,
        fault_tolerance: None,
        findings: vec![finding],
    }
}

/// Whether the cluster accepts writes, and whether it can tolerate a failure.
fn availability(
    cluster: &str,
    leader: Option<&NodeName>,
    health: Option<&ClusterHealth>,
    members: &[MemberReport],
) -> Finding {
    let counts = VoterCounts::new(cluster, members);
    if counts.responding < counts.quorum {
        if voters(members).any(MemberReport::has_secret_mismatch) {
            // The other nodes may be healthy, so nobody must restore a backup now.
            return security::secret_mismatch(members);
        }
        return no_quorum(cluster, members, counts);
    }

    let Some(leader) = leader else {
        return no_leader(cluster, members, counts);
    };
    if let Some(problem) = leader_problem(cluster, leader, members) {
        let what = match problem {
            HealthProblem::DiskStalled => format!("no writes: the leader {leader} {problem}"),
            _ => format!("no reads or writes: the leader {leader} {problem}"),
        };
        let next = "follow the finding for that node; a fitter voter takes over automatically";
        return Severity::Critical.finding("not_writable", what, next);
    }
    let is_full_leader = |report: &Report| report.state_full && report.role == NodeRole::Leader;
    if verified_reports(cluster, members).any(is_full_leader) {
        return Severity::Critical.finding(
            "state_full",
            "the index of keys has reached a quarter of memory_max_bytes: the leader accepts only \
             deletes, leases and locks",
            "delete keys; or raise memory_max_bytes on all nodes, if they have more memory",
        );
    }

    match health {
        None => Severity::Warning.finding(
            "unconfirmed",
            "the queried node is not the leader, so it does not know which members acknowledge \
             writes",
            "query the leader: run bitacora doctor with the URLs of all nodes (--url)",
        ),
        Some(health) if !health.accepts_writes() => no_writes(leader, health),
        Some(health) => fault_tolerance(health),
    }
}

/// The finding when no majority of the voters responds.
fn no_quorum(cluster: &str, members: &[MemberReport], counts: VoterCounts) -> Finding {
    let VoterCounts {
        all,
        responding,
        quorum,
    } = counts;
    let missing = quorum.saturating_sub(responding);
    Severity::Critical.finding(
        "no_quorum",
        format!("no writes: {responding} of {all} voters respond, and a majority is {quorum}"),
        format!(
            "start at least {missing} of the missing nodes, each with its old disk. If they \
             run, query one of them: only the queried node may be cut off. Until then, do not \
             change any data directory. If too many disks are permanently lost or corrupt, {}",
            recovery_advice(cluster, members)
        ),
    )
}

/// Why the leader cannot lead, if it reports that.
fn leader_problem(
    cluster: &str,
    leader: &NodeName,
    members: &[MemberReport],
) -> Option<HealthProblem> {
    members
        .iter()
        .filter(|member_report| member_report.member.name == *leader)
        .filter_map(|member_report| member_report.verified_report(cluster))
        .map(|report| &report.problems)
        .find(|health| !health.can_lead())?
        .worst_problem()
}

/// The finding when a majority responds, but no node leads.
fn no_leader(cluster: &str, members: &[MemberReport], counts: VoterCounts) -> Finding {
    let VoterCounts {
        all,
        responding,
        quorum,
    } = counts;
    let has_lost_entries = |voter: &&MemberReport| {
        voter
            .verified_report(cluster)
            .is_some_and(|report| report.problems.has(HealthProblem::EntriesLost))
    };
    let lost = voters(members).filter(has_lost_entries).count();
    if responding.saturating_sub(lost) < quorum {
        // A node that does not respond may be the only one with the last writes.
        let first_step = if responding < all {
            "start the missing nodes, each with its old disk, and run the doctor again. Only if \
             they cannot start: "
        } else {
            ""
        };
        return Severity::Critical.finding(
            "no_leader",
            format!(
                "no writes: {responding} of {all} voters respond, but the disks of {lost} have \
                 lost entries, and a majority of intact disks is needed to elect a leader"
            ),
            format!(
                "{first_step}copy every data directory before you change anything. If there is a \
                 newer copy of a node's data, stop the node, put the copy in place and start it. \
                 Otherwise {}",
                recovery_advice(cluster, members)
            ),
        );
    }
    Severity::Critical.finding(
        "no_leader",
        format!("no writes: {responding} of {all} voters respond, but there is no leader"),
        "wait for an election: a few seconds, or ten syncs of a slow disk. If there is still no \
         leader, the nodes cannot reach each other, or a proxy between them refuses their \
         streams: look for peer_lost in the log of each node, and see docs/runbooks/README.md#links",
    )
}

/// How to start a new cluster with the newest data that is left.
fn recovery_advice(cluster: &str, members: &[MemberReport]) -> String {
    let responding = members.iter().filter_map(|member_report| {
        let report = member_report.verified_report(cluster)?;
        Some((&member_report.member, report))
    });
    // Intact data is preferred to newer data.
    let best =
        responding.max_by_key(|(_, report)| (report.has_intact_data(), report.applied_index));
    let Some((member, _)) = best else {
        return "restore your last backup, as docs/backups.md describes".into();
    };
    let name = &member.name;
    let backup = ShellCommand::new("bitacora backup state.bitacora --stale")
        .option("--url", member.client_url.to_string());
    let restore = ShellCommand::new("bitacora restore state.bitacora")
        .option("--node-id", name.to_string())
        .option("--advertise", member.url.to_string());
    format!(
        "save the data of {name}: `{backup}`. The last writes may be missing. With systemd or \
         Kubernetes, continue with docs/backups.md#restore. Otherwise stop all nodes, and run \
         `{restore} --data-dir restored/{name}` on its host"
    )
}

/// The finding when a majority responds, but the cluster accepts no writes.
fn no_writes(leader: &NodeName, health: &ClusterHealth) -> Finding {
    let writable = health.writable_voters;
    let quorum = health.quorum;
    let what = if writable < quorum {
        let all = health.voters.len();
        format!(
            "no writes: {writable} of {all} voters acknowledge writes, are up to date and have \
             disk space, and a majority is {quorum}"
        )
    } else {
        format!(
            "no writes: {leader} is the leader and is low on disk space; writes resume when \
             another node leads"
        )
    };
    let next = "follow the findings for the individual nodes; writes resume automatically when \
                a majority is healthy";
    Severity::Critical.finding("not_writable", what, next)
}

/// How many failures a working cluster can tolerate.
fn fault_tolerance(health: &ClusterHealth) -> Finding {
    let all = health.voters.len();
    let healthy = health.healthy_voters;
    let quorum = health.quorum;
    match health.failure_tolerance() {
        0 if healthy > quorum => Severity::Warning.finding(
            "no_fault_tolerance",
            "the cluster cannot tolerate the failure of its leader: no majority of the other \
             voters reaches each other",
            "do not restart the leader; first repair the links between the followers",
        ),
        0 if healthy == all && !health.learners.is_empty() => Severity::Warning.finding(
            "no_fault_tolerance",
            format!(
                "the cluster cannot tolerate a failure yet: its learners ({}) do not vote",
                health.learners.iter().join(", ")
            ),
            "wait: a learner becomes a voter when it has caught up. One with join_as = learner \
             needs `bitacora cluster promote NAME`",
        ),
        0 if all == 1 => Severity::Warning.finding(
            "single_voter",
            "there is only one voter; if it fails, the cluster stops",
            "start two more nodes, each with --join and the URL of this node, and with --advertise \
             and its own URL",
        ),
        0 if healthy == all => Severity::Warning.finding(
            "no_fault_tolerance",
            format!(
                "the cluster cannot tolerate a failure: all {all} voters are healthy, and all \
                 are needed"
            ),
            "add one more voter to tolerate one failure",
        ),
        0 => Severity::Warning.finding(
            "no_fault_tolerance",
            format!(
                "the cluster cannot tolerate a failure: {healthy} of {all} voters are healthy, and \
                 a majority is {quorum}"
            ),
            "do not restart a healthy node; first repair the node that is missing, behind or unwell",
        ),
        fault_tolerance => Severity::Ok.finding(
            "fault_tolerance",
            format!("the cluster can tolerate the failure of {fault_tolerance} of {all} voters"),
            "nothing to do",
        ),
    }
}

fn unlinked_followers(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let pairs = ClusterHealth::from_members(input.statuses.as_ref()?).unlinked_pairs;
    (!pairs.is_empty()).then(|| {
        Severity::Warning.finding(
            "followers_unlinked",
            format!("calls fail between {}", pairs.join(", between ")),
            "the next leader needs these links, in both directions. Check the firewall, DNS and \
             any proxy: docs/runbooks/README.md#links",
        )
    })
}

fn even_voters(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let all = voters(input.members).count();
    // A learner may be about to make the number odd.
    let has_learners = all < input.members.len();
    if !input.accepts_writes || has_learners || all < 2 || !all.is_multiple_of(2) {
        return None;
    }
    let fewer = all.saturating_sub(1);
    let survived = all / 2 - 1;
    let failures = if survived == 1 { "failure" } else { "failures" };
    let verb = if fewer == 1 { "does" } else { "do" };
    Some(Severity::Note.finding(
        "even_voters",
        format!("{all} voters survive {survived} {failures}, as {fewer} {verb}"),
        "add one voter to survive one more failure, or remove one: the others survive as many \
         failures as now",
    ))
}

fn version_skew(input: &DiagnosisInput<'_>) -> Option<Finding> {
    let mut versions: Vec<_> = input
        .verified_reports()
        .map(|report| report.version.as_str())
        .collect();
    versions.sort_unstable();
    versions.dedup();
    (versions.len() > 1).then(|| {
        Severity::Warning.finding(
            "version_skew",
            format!("the nodes run different versions: {}", versions.join(", ")),
            "finish the upgrade: one node at a time, the leader last. If one is older than 0.4.0, \
             stop all nodes instead, and start them with the same release",
        )
    })
}

#[cfg(test)]
mod tests {
    use bitacora_api_types::{NodeHealth, Options, StartupPhase};
    use bitacora_consensus::followers::VOTER_LAG_MAX_ENTRIES;
    use bitacora_types::RaftId;

    use super::*;

    const CLUSTER: &str = "c0ffee";

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    fn member_report(name: &str) -> MemberReport {
        let node = RaftId::new(name.trim_start_matches('n').parse().unwrap());
        let url: bitacora_types::NodeUrl = format!("http://{name}:5000").parse().unwrap();
        let report = Report {
            node: name.to_owned(),
            cluster_id: Some(CLUSTER.to_owned()),
            raft_id: Some(node.get()),
            version: "1.0.0".to_owned(),
            clock_unix_ms: Some(7),
            disk_size_bytes: Some(100 << 30),
            disk_free_bytes: Some(50 << 30),
            fsync_p50_ms: Some(1.0),
            runtime_lag_p95_ms: Some(1.0),
            runtime_lag_max_ms: Some(1.0),
            ..Report::default()
        };
        let name: NodeName = name.parse().unwrap();
        let seen = MemberStatus {
            node,
            name: name.clone(),
            is_voter: true,
            is_leader: node.get() == 1,
            liveness: Liveness::Alive,
            since_last_contact: Some(Duration::ZERO),
            health: NodeHealth::default(),
            health_age: Some(Duration::ZERO),
            links: std::collections::BTreeMap::new(),
            matched: None,
            lag_entries: 0,
            lag: Duration::ZERO,
            lag_bytes: Some(0),
            is_blocked: false,
            is_unpollable: false,
            catch_up: None,
        };
        MemberReport {
            member: Arc::new(Member {
                node,
                name,
                client_url: url.clone(),
                url,
                is_voter: true,
            }),
            leader_view: Some(seen),
            report: Ok(report),
            round_trip: Duration::from_millis(2),
            clock_ahead_ms: Some(0),
        }
    }

    fn three() -> Vec<MemberReport> {
        ["n1", "n2", "n3"].map(member_report).to_vec()
    }

    fn silent() -> Result<Report, NoReport> {
        Err(NoReport::Failed("cannot connect".to_owned()))
    }

    fn diagnosis(members: &[MemberReport]) -> Diagnosis {
        let found = diagnose(CLUSTER, Some(&name("n1")), members);
        assert!(
            found
                .findings
                .iter()
                .all(|finding| !finding.action.is_empty()),
            "{found:?}"
        );
        found
    }

    fn summarize(found: &[Finding]) -> Vec<(&'static str, Severity)> {
        found
            .iter()
            .map(|finding| (&*finding.code.clone().leak(), finding.severity))
            .collect()
    }

    fn codes(members: &[MemberReport]) -> Vec<(&'static str, Severity)> {
        summarize(&diagnosis(members).findings)
    }

    /// Three nodes, the third of which is changed.
    fn with(change: impl FnOnce(&mut MemberReport)) -> Vec<(&'static str, Severity)> {
        let mut members = three();
        change(&mut members[2]);
        codes(&members)
    }

    /// Three nodes, the third of which reports something else.
    fn with_report(change: impl FnOnce(&mut Report)) -> Vec<(&'static str, Severity)> {
        with(|member_report| change(member_report.report.as_mut().unwrap()))
    }

    const UNSAFE_NOW: (&str, Severity) = ("no_fault_tolerance", Severity::Warning);

    #[test]
    fn options_that_should_be_the_same_are_named_where_they_differ() {
        let findings = |body_max_bytes, heartbeat_interval_ms, election_timeout_min_ms| {
            let mut members = three();
            let usual = Options {
                body_max_bytes: 1000,
                heartbeat_interval_ms: 50,
                election_timeout_min_ms: 500,
                ..Options::default()
            };
            for member_report in &mut members {
                member_report.report.as_mut().unwrap().options = Some(usual.clone());
            }
            let other = Options {
                body_max_bytes,
                heartbeat_interval_ms,
                election_timeout_min_ms,
                ..usual
            };
            members[1].report.as_mut().unwrap().options = Some(other);
            diagnosis(&members).findings
        };
        assert_eq!(
            findings(1000, 20, 150)
                .into_iter()
                .map(|finding| finding.code)
                .collect::<Vec<_>>(),
            ["fault_tolerance"]
        );
        let large = &findings(8000, 50, 500)[0];
        assert_eq!(large.code, "body_limit_mismatch");
        assert!(
            large
                .message
                .starts_with("n2 accepts bodies of up to 8000 bytes from clients, n")
        );
        let slow = &findings(1000, 250, 2000)[0];
        assert_eq!(slow.code, "timeout_mismatch");
        assert!(
            slow.message
                .starts_with("n2 sends heartbeats every 250 ms when it leads, but n")
        );
        assert_eq!(
            findings(1000, 10, 100)[0].code,
            "timeout_mismatch",
            "n2 waits too short a time for the others"
        );
        let mut members = three();
        for (member_report, limit) in members.iter_mut().zip(["7", "7", "9"]) {
            let options = member_report
                .report
                .as_mut()
                .unwrap()
                .options
                .get_or_insert_default();
            options.election_timeout_min_ms = 500;
            options.leader_options = [("memory_max_bytes".to_owned(), limit.to_owned())].into();
        }
        let found = diagnosis(&members).findings;
        assert_eq!(found[0].message, "memory_max_bytes is 7 at n1, but 9 at n3");
    }

    #[test]
    fn before_bootstrap_the_doctor_reports_what_is_missing_and_suggests_no_backup() {
        let found = not_bootstrapped("n3 at http://n3:5000 has no identity yet");
        assert_eq!(
            summarize(&found.findings),
            [("not_bootstrapped", Severity::Critical)]
        );
        assert!(
            found.findings[0]
                .message
                .ends_with("n3 at http://n3:5000 has no identity yet")
        );
        assert!(!found.findings[0].action.contains("backup"));
    }

    #[test]
    fn three_healthy_nodes_tolerate_one_failure() {
        assert_eq!(codes(&three()), [("fault_tolerance", Severity::Ok)]);
    }

    #[test]
    fn two_healthy_voters_need_a_third_and_no_repair() {
        let found = diagnosis(&three()[..2]);
        assert_eq!(summarize(&found.findings)[0], UNSAFE_NOW);
        assert_eq!(
            found.findings[0].action,
            "add one more voter to tolerate one failure"
        );
    }

    #[test]
    fn disks_that_lost_entries_are_named_and_not_the_network() {
        let mut members = three();
        let lose = |member_report: &mut MemberReport| {
            let report = member_report.report.as_mut().unwrap();
            report.problems.extend([HealthProblem::EntriesLost]);
        };
        lose(&mut members[1]);
        let lost = ("entries_lost", Severity::Warning);
        assert!(codes(&members).contains(&lost));
        lose(&mut members[2]);
        let found = diagnose(CLUSTER, None, &members).findings;
        assert_eq!(
            summarize(&found),
            [("no_leader", Severity::Critical), lost, lost]
        );
        assert!(
            found[0]
                .action
                .starts_with("copy every data directory before"),
            "{found:?}"
        );
    }

    #[test]
    fn a_missing_node_is_to_be_started_before_the_data_of_another_one_is_restored() {
        let mut members = three();
        let report = members[0].report.as_mut().unwrap();
        report.problems.extend([HealthProblem::EntriesLost]);
        members[1].report = silent();
        let found = diagnose(CLUSTER, None, &members).findings;
        assert_eq!(summarize(&found)[0], ("no_leader", Severity::Critical));
        assert!(
            found[0].action.starts_with("start the missing nodes"),
            "{found:?}"
        );
    }

    #[test]
    fn an_unreachable_node_leaves_no_fault_tolerance_and_two_stop_writes() {
        let mut members = three();
        members[2].report = silent();
        assert_eq!(
            codes(&members),
            [UNSAFE_NOW, ("unreachable", Severity::Warning)]
        );
        members[1].report = silent();
        assert_eq!(codes(&members)[0], ("no_quorum", Severity::Critical));
    }

    #[test]
    fn a_node_that_serves_http_but_acknowledges_nothing_is_unhealthy() {
        let mut members = three();
        for silence in [None, Some(Duration::from_secs(9))] {
            let seen = members[2].leader_view.as_mut().unwrap();
            seen.liveness = Liveness::Suspect;
            seen.since_last_contact = silence;
            assert_eq!(
                codes(&members),
                [UNSAFE_NOW, ("not_replicating", Severity::Warning)]
            );
        }
        let unheard = diagnosis(&members).findings.pop().unwrap();
        assert!(
            unheard
                .message
                .contains("has acknowledged nothing to the leader for 9000 ms")
        );
    }

    #[test]
    fn a_non_leader_does_not_report_fault_tolerance() {
        let mut members = three();
        for member_report in &mut members {
            member_report.leader_view = None;
        }
        assert_eq!(codes(&members), [("unconfirmed", Severity::Warning)]);
        assert_eq!(diagnosis(&members).fault_tolerance, None);
    }

    #[test]
    fn a_wrong_node_at_a_members_address_is_a_missing_voter() {
        let strange: [fn(&mut Report); 3] = [
            |report| report.cluster_id = Some("another".to_owned()),
            |report| report.node = "n9".to_owned(),
            |report| report.raft_id = Some(9),
        ];
        for change in strange {
            assert_eq!(
                with_report(change),
                [("wrong_node", Severity::Critical), UNSAFE_NOW]
            );
        }
        let mut members = three();
        for member_report in &mut members[1..] {
            member_report.report.as_mut().unwrap().cluster_id = None;
        }
        assert_eq!(codes(&members)[0], ("no_quorum", Severity::Critical));
    }

    #[test]
    fn an_empty_or_starting_voter_is_missing_but_not_a_wrong_node() {
        let waits = |phase| {
            with_report(|report| {
                report.cluster_id = None;
                report.raft_id = None;
                report.waiting_for = Some("a sentence".to_owned());
                report.startup_phase = phase;
            })
        };
        let warning = Severity::Warning;
        assert_eq!(
            waits(Some(StartupPhase::FindingCluster)),
            [UNSAFE_NOW, ("empty_disk", warning)]
        );
        assert_eq!(
            waits(Some(StartupPhase::Loading)),
            [UNSAFE_NOW, ("starting", warning)]
        );
        assert_eq!(
            waits(Some(StartupPhase::DataCorrupt)),
            [UNSAFE_NOW, ("data_corrupt", warning)]
        );
        assert_eq!(
            waits(None),
            [UNSAFE_NOW, ("starting", warning)],
            "an older release"
        );
    }

    #[test]
    fn a_voter_whose_node_comes_back_under_a_new_id_is_missing_until_that_one_votes() {
        let mut members = three();
        let mut rejoined = member_report("n3");
        let member = Arc::make_mut(&mut rejoined.member);
        member.node = RaftId::new(4);
        member.is_voter = false;
        rejoined.leader_view.as_mut().unwrap().is_voter = false;
        rejoined.report.as_mut().unwrap().raft_id = Some(4);
        members[2].report = rejoined.report.clone();
        members.push(rejoined);
        assert_eq!(
            codes(&members),
            [UNSAFE_NOW, ("rejoining", Severity::Warning)]
        );
    }

    #[test]
    fn a_secret_mismatch_is_reported_without_suggesting_a_restore() {
        let mut members = three();
        for member_report in &mut members[..2] {
            member_report.report = Err(NoReport::SecretMismatch("another secret".to_owned()));
        }
        let found = diagnose(CLUSTER, None, &members).findings;
        assert_eq!(found[0].code, "secret_mismatch");
        assert!(
            found
                .iter()
                .all(|one| !one.action.contains("restore") && !one.action.contains("disk"))
        );
    }

    #[test]
    fn without_a_majority_nobody_is_told_to_empty_a_directory_or_to_remove_a_member() {
        let advice = |found: &Diagnosis| {
            let texts: Vec<_> = found
                .findings
                .iter()
                .map(|one| one.action.as_str())
                .collect();
            texts.join("\n")
        };
        let mut members = three();
        members[0].report.as_mut().unwrap().quarantined_bytes = 1;
        members[2].report = silent();
        assert!(advice(&diagnosis(&members)).contains("empty data directory"));
        let leaderless = diagnose(CLUSTER, None, &members);
        members[1].report = silent();
        for found in [leaderless, diagnosis(&members)] {
            let advice = advice(&found);
            assert!(
                !advice.contains("empty") && !advice.contains("remove"),
                "{advice}"
            );
            assert!(advice.contains("with its old disk"), "{advice}");
        }
    }

    #[test]
    fn without_a_majority_the_commands_that_save_the_newest_data_are_complete() {
        let mut members = ["n1", "n2", "n3", "n4", "n5"].map(member_report);
        for (member_report, applied) in members.iter_mut().zip([7, 9]) {
            member_report.report.as_mut().unwrap().applied_index = Some(applied);
        }
        for lost in &mut members[2..] {
            lost.report = silent();
        }
        let next = &diagnosis(&members).findings[0].action;
        let backup = "`bitacora backup state.bitacora --stale --url http://n2:5000`";
        assert!(next.contains(backup), "{next}");
        let restore =
            "state.bitacora --node-id n2 --advertise http://n2:5000 --data-dir restored/n2`";
        assert!(next.contains(restore), "{next}");
    }

    #[test]
    fn a_lagging_node_is_unhealthy_and_the_cause_is_named() {
        let cause = |change: &dyn Fn(&mut MemberReport)| {
            let mut members = three();
            members[2].leader_view.as_mut().unwrap().lag_entries = VOTER_LAG_MAX_ENTRIES + 1;
            change(&mut members[2]);
            let found = diagnosis(&members).findings;
            assert!(summarize(&found).contains(&UNSAFE_NOW), "{found:?}");
            found
                .into_iter()
                .find(|finding| finding.code == "lagging")
                .unwrap()
                .message
        };
        let disk = cause(&|one| one.report.as_mut().unwrap().fsync_p50_ms = Some(50.0));
        assert!(disk.contains("the disk is slow"), "{disk}");
        let cpu = cause(&|one| one.report.as_mut().unwrap().runtime_lag_p95_ms = Some(50.0));
        assert!(cpu.contains("too little CPU"), "{cpu}");
        let network = cause(&|one| one.round_trip = Duration::from_millis(100));
        assert!(
            network.contains("the network is slow: a round trip takes 99 ms"),
            "{network}"
        );
        assert!(cause(&|_| ()).contains("the bandwidth was not measured"));
        let unmeasured = cause(&|one| one.report.as_mut().unwrap().fsync_p50_ms = None);
        assert!(unmeasured.contains("the cause is unknown"), "{unmeasured}");
        let hung = cause(&|one| one.report.as_mut().unwrap().fsync_pending_ms = Some(9e3));
        assert!(hung.contains("the disk is slow"), "{hung}");
    }

    #[test]
    fn a_node_that_installs_a_snapshot_reports_its_progress() {
        let what = |received, decoded| {
            let mut members = three();
            members[2].leader_view.as_mut().unwrap().lag_entries = VOTER_LAG_MAX_ENTRIES + 1;
            let total = 4 << 30;
            let upto = 9;
            let snapshot = SnapshotProgress {
                upto,
                total,
                received,
                decoded,
            };
            members[2].report.as_mut().unwrap().snapshot = Some(snapshot);
            let found = diagnosis(&members).findings;
            assert_eq!(
                summarize(&found),
                [UNSAFE_NOW, ("snapshot", Severity::Warning)]
            );
            found[1].message.clone()
        };
        assert!(what(1 << 30, 0).ends_with("a snapshot: 1024 of 4096 MiB have arrived"));
        assert!(what(4 << 30, 3 << 30).ends_with("a snapshot: 3072 of 4096 MiB are decoded"));
    }

    #[test]
    fn a_node_that_cannot_apply_leaves_no_fault_tolerance_and_stops_writes_only_as_the_leader() {
        let blocked = |at: usize| {
            let mut members = three();
            let report = members[at].report.as_mut().unwrap();
            report.problems.extend([HealthProblem::ApplyNeedsRepair]);
            diagnosis(&members)
        };
        let follower = blocked(2);
        assert_eq!(
            (follower.accepts_writes, follower.fault_tolerance),
            (true, Some(0))
        );
        let leader = blocked(0);
        assert!(!leader.accepts_writes);
        assert!(
            leader.findings[0]
                .message
                .contains("the leader n1 cannot apply")
        );
    }

    #[test]
    fn a_full_disk_is_unhealthy_and_two_or_the_leaders_own_stop_writes() {
        let full = |at: &[usize]| {
            let mut members = three();
            for at in at {
                let report = members[*at].report.as_mut().unwrap();
                report.problems.extend([HealthProblem::DiskLow]);
            }
            diagnosis(&members)
        };
        let one = full(&[2]);
        assert_eq!((one.accepts_writes, one.fault_tolerance), (true, Some(0)));
        assert_eq!(
            summarize(&one.findings),
            [("disk_full", Severity::Critical), UNSAFE_NOW]
        );
        for stopped in [full(&[1, 2]), full(&[0])] {
            assert_eq!(
                (stopped.accepts_writes, stopped.fault_tolerance),
                (false, None)
            );
            assert_eq!(stopped.findings[0].code, "not_writable");
        }
    }

    /// The advice for the third node, which has 10 MiB free and accepts writes again from 20 MiB on.
    fn space_advice(mut members: Vec<MemberReport>, change: impl FnOnce(&mut Report)) -> String {
        let report = members[2].report.as_mut().unwrap();
        report.problems.extend([HealthProblem::DiskLow]);
        report.disk_free_bytes = Some(10 << 20);
        report.disk_resume_bytes = 20 << 20;
        change(report);
        let findings = diagnosis(&members).findings.into_iter();
        let mut actions = findings
            .filter(|finding| finding.node.as_deref() == Some("n3"))
            .map(|finding| finding.action);
        actions.all_equal_value().unwrap()
    }

    /// Three members, of which the third is needed for a majority.
    fn without_the_second() -> Vec<MemberReport> {
        let mut members = three();
        members[1].report = silent();
        members
    }

    /// Three members, whose leader has this much data, and this much history in it.
    fn with_data(data_mib: u64, history_mib: u64) -> Vec<MemberReport> {
        let mut members = three();
        let leader = members[0].report.as_mut().unwrap();
        leader.role = NodeRole::Leader;
        leader.data_bytes = data_mib << 20;
        leader.history_bytes = Some(history_mib << 20);
        members
    }

    #[test]
    fn a_full_disk_costs_keys_or_history_only_if_they_would_free_enough() {
        let advice = |data_mib: u64, history_mib: u64| {
            let text = space_advice(without_the_second(), |report| {
                report.data_bytes = data_mib << 20;
                report.history_bytes = Some(history_mib << 20);
            });
            assert!(text.starts_with("free 10 MiB"), "{text}");
            ["delete keys", "discard"].map(|step| text.contains(step))
        };
        assert_eq!(advice(80, 10), [false, true]);
        assert_eq!(advice(80, 9), [true, true]);
        assert_eq!(advice(9, 9), [false, false]);
    }

    #[test]
    fn a_follower_is_to_replace_its_data_only_if_the_cluster_can_spare_it_and_the_snapshot_fits() {
        let advice = |members: Vec<MemberReport>, capacity_mib: u64| {
            let text = space_advice(members, |report| {
                report.problems.extend([HealthProblem::ApplyNeedsSpace]);
                report.data_capacity_bytes = capacity_mib << 20;
                report.snapshot_needed_bytes = Some(25 << 20);
            });
            assert!(text.starts_with("free 15 MiB"), "{text}");
            ["replace", "delete keys", "discard"].map(|step| text.contains(step))
        };
        assert_eq!(advice(with_data(70, 10), 70), [true, false, false]);
        assert_eq!(advice(with_data(70, 10), 60), [false, false, true]);
        assert_eq!(advice(with_data(70, 10), 59), [false, true, true]);
        assert_eq!(advice(with_data(70, 10), 0), [false, false, false]);
        let mut members = with_data(70, 10);
        members[1].report = silent();
        assert_eq!(advice(members, 70), [false, false, false]);
    }

    #[test]
    fn a_follower_without_configured_peers_is_to_join_when_it_replaces_its_data() {
        for has_configured_peers in [true, false] {
            let text = space_advice(with_data(70, 10), |report| {
                report.data_capacity_bytes = 70 << 20;
                report.has_configured_peers = has_configured_peers;
            });
            assert!(text.contains("replace its data"), "{text}");
            assert_eq!(text.contains("--join"), !has_configured_peers, "{text}");
        }
    }

    #[test]
    fn disks_clocks_versions_and_faults_are_checked() {
        let warned = |code| (code, Severity::Warning);
        let space = |size: u64, free: u64| {
            with_report(|said| {
                said.disk_size_bytes = Some(size << 30);
                said.disk_free_bytes = Some(free << 30);
            })
        };
        assert!(space(100, 9).contains(&warned("low_disk_space")));
        assert!(
            !space(250, 24).contains(&warned("low_disk_space")),
            "a share of a large disk is much"
        );
        assert!(with_report(|said| said.fsync_p50_ms = Some(50.0)).contains(&warned("slow_disk")));
        assert!(
            with_report(|said| said.runtime_lag_p95_ms = Some(50.0))
                .contains(&warned("cpu_starvation"))
        );
        let once = with_report(|said| said.runtime_lag_max_ms = Some(1_000.0));
        assert!(
            !once.contains(&warned("cpu_starvation")),
            "one late timer is no lack of CPU"
        );
        assert!(with(|one| one.clock_ahead_ms = Some(-1_500)).contains(&warned("clock_skew")));
        assert!(!with(|one| one.clock_ahead_ms = Some(900)).contains(&warned("clock_skew")));
        assert!(
            with_report(|said| said.version = "1.1.0".to_owned()).contains(&warned("version_skew"))
        );
        assert!(
            with_report(|said| said.clock_unix_ms = None).contains(&warned("missing_measurement"))
        );
        let lab = with_report(|said| said.faults = Some(Vec::new()));
        assert!(
            lab.contains(&("fault_injection", Severity::Note)),
            "{lab:?}"
        );
    }

    #[test]
    fn an_injected_fault_is_reported_with_the_command_that_heals_it() {
        let mut members = three();
        members[2].report.as_mut().unwrap().faults = Some(vec!["disconnect".to_owned()]);
        let found = diagnosis(&members).findings;
        let fault = found
            .into_iter()
            .find(|finding| finding.code == "fault_active")
            .unwrap();
        assert!(
            fault
                .action
                .contains("bitacora fault heal n3 (DELETE http://n3:5000/v1/faults)")
        );
    }

    #[test]
    fn without_a_leader_fault_tolerance_is_not_reported() {
        let found = diagnose(CLUSTER, None, &["n1", "n2", "n3", "n4"].map(member_report));
        assert_eq!(
            summarize(&found.findings),
            [("no_leader", Severity::Critical)]
        );
        assert_eq!(
            (found.status, found.fault_tolerance),
            (Severity::Critical, None)
        );
        assert_eq!(
            codes(&[member_report("n1")]),
            [("single_voter", Severity::Warning)]
        );
    }

    #[test]
    fn nobody_is_told_to_add_or_remove_a_voter_while_one_is_joining() {
        for voters in [1, 2] {
            let mut members = three();
            for learner in &mut members[voters..] {
                Arc::make_mut(&mut learner.member).is_voter = false;
                learner.leader_view.as_mut().unwrap().is_voter = false;
            }
            let found = diagnosis(&members).findings;
            assert_eq!(summarize(&found), [UNSAFE_NOW]);
            assert!(found[0].action.starts_with("wait"), "{found:?}");
        }
    }

    #[test]
    fn an_even_number_of_voters_is_a_note_and_no_reason_to_worry() {
        let four = diagnosis(&["n1", "n2", "n3", "n4"].map(member_report));
        assert_eq!(four.status, Severity::Ok);
        let even = &four.findings[0];
        assert_eq!(
            (even.code.as_str(), even.severity),
            ("even_voters", Severity::Note)
        );
        assert_eq!(even.message, "4 voters survive 1 failure, as 3 do");
        let two = diagnosis(&["n1", "n2"].map(member_report)).findings;
        let even = two
            .iter()
            .find(|finding| finding.code == "even_voters")
            .unwrap();
        assert_eq!(even.message, "2 voters survive 0 failures, as 1 does");
    }
}
