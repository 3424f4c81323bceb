//! Derives cluster events from the heartbeats of the nodes.
//!
//! [`ClusterView::observe`] adds one round of heartbeats to what is known, and [`describe_changes`]
//! compares two views. Neither does any I/O. `up` polls every node five times a second.

use bitacora_api_types::{Fault, Heartbeat, NodeRole};
use bitacora_cli::fault::describe_fault;

/// After this many rounds without a response, a node that still listens counts as missing. One slow
/// response on a busy machine is not worth a line.
const UNRESPONSIVE_ROUNDS: u32 = 3;
/// After this many rounds without a leader, `up` reports it. A normal election is shorter.
const LEADERLESS_ROUNDS: u32 = 5;
/// After this many rounds in which a node waits for the same thing, `up` reports it. A normal start
/// is shorter.
const WAITING_ROUNDS: u32 = 15;
/// After this many rounds with a leader, the cluster counts as ready even if a node is missing, or
/// the first node does not lead.
const READY_ROUNDS: u32 = 25;
/// A start may take this many rounds before `up` reports that there is no majority.
const NO_QUORUM_ROUNDS: u32 = 25;
const NO_LEADER_MESSAGE: &str = "no leader: the cluster refuses writes until it has elected one";

/// The result of polling one node in one round.
#[derive(Debug, Clone, PartialEq)]
pub enum ProbeResult {
    Responded(Box<Heartbeat>),
    /// A process listens on the port, but did not respond in time.
    TimedOut,
    /// No process listens on the port.
    ConnectionRefused,
    /// The process of the node has exited, which `up` has already reported.
    Exited,
}

impl ProbeResult {
    fn heartbeat(&self) -> Option<&Heartbeat> {
        match self {
            Self::Responded(heartbeat) => Some(heartbeat),
            Self::TimedOut | Self::ConnectionRefused | Self::Exited => None,
        }
    }
}

/// What a node waits for before it is a member.
#[derive(Debug, Clone, PartialEq)]
struct Waiting {
    reason: String,
    /// For how many rounds in a row it has given this reason.
    rounds: u32,
}

/// Whether a node is up.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Liveness {
    Starting,
    Up,
    Down,
}

/// What is known about one node.
#[derive(Debug, Clone, PartialEq)]
struct NodeView {
    name: String,
    liveness: Liveness,
    /// Whether its process has exited, which `up` has already reported.
    has_exited: bool,
    unresponsive_rounds: u32,
    waiting: Option<Waiting>,
    /// The last index that was committed when the node came up. `None` once it has applied that
    /// index.
    catching_up_to: Option<u64>,
    /// Its last heartbeat as a member.
    last: Heartbeat,
}

impl NodeView {
    fn observe(&self, reading: &ProbeResult, newest_commit: u64) -> Self {
        let mut next = self.clone();
        next.waiting = self.next_waiting(reading);
        match reading {
            // It responds, but its disk is empty and it is not a member yet.
            ProbeResult::Responded(heartbeat) if heartbeat.waiting_for.is_some() => {
                next.mark_down();
            }
            ProbeResult::Responded(heartbeat) => {
                let applied = heartbeat.applied_index.unwrap_or(0);
                if self.liveness != Liveness::Up {
                    next.catching_up_to = Some(newest_commit);
                }
                next.catching_up_to = next.catching_up_to.filter(|target| applied < *target);
                next.liveness = Liveness::Up;
                next.has_exited = false;
                next.unresponsive_rounds = 0;
                next.last = (**heartbeat).clone();
            }
            ProbeResult::TimedOut => {
                next.unresponsive_rounds = self.unresponsive_rounds.saturating_add(1);
                if next.unresponsive_rounds >= UNRESPONSIVE_ROUNDS {
                    next.mark_down();
                }
            }
            ProbeResult::ConnectionRefused => next.mark_down(),
            ProbeResult::Exited => {
                next.has_exited = true;
                next.mark_down();
            }
        }
        next
    }

    fn next_waiting(&self, reading: &ProbeResult) -> Option<Waiting> {
        let reason = reading.heartbeat()?.waiting_for.as_ref()?;
        let rounds = match &self.waiting {
            Some(before) if before.reason == *reason => before.rounds.saturating_add(1),
            _ => 1,
        };
        Some(Waiting {
            reason: reason.clone(),
            rounds,
        })
    }

    fn mark_down(&mut self) {
        if self.liveness == Liveness::Up {
            self.liveness = Liveness::Down;
        }
    }
}

/// What is known about all nodes.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterView {
    nodes: Vec<NodeView>,
    /// The newest known leader, as it was when it began to lead.
    pub leader: Option<Heartbeat>,
    leaderless_rounds: u32,
    rounds_with_leader: u32,
    /// Rounds without a majority. If the cluster loses its majority, this begins at
    /// `NO_QUORUM_ROUNDS`.
    minority_rounds: u32,
    /// Whether the cluster has served.
    pub ready: bool,
}

impl ClusterView {
    /// The view before the first round.
    pub fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let node = |name: &str| NodeView {
            name: name.to_owned(),
            liveness: Liveness::Starting,
            has_exited: false,
            unresponsive_rounds: 0,
            waiting: None,
            catching_up_to: None,
            last: Heartbeat::default(),
        };
        Self {
            nodes: names.map(node).collect(),
            leader: None,
            leaderless_rounds: 0,
            rounds_with_leader: 0,
            minority_rounds: 0,
            ready: false,
        }
    }

    /// The view after one more round. `readings` are in the order of the nodes.
    #[must_use]
    pub fn observe(&self, readings: &[ProbeResult]) -> Self {
        let heartbeats = || readings.iter().filter_map(ProbeResult::heartbeat);
        let newest_commit = heartbeats()
            .filter_map(|heartbeat| heartbeat.commit_index)
            .max();
        let mut next = self.clone();
        next.nodes = self
            .nodes
            .iter()
            .zip(readings)
            .map(|(node, reading)| node.observe(reading, newest_commit.unwrap_or(0)))
            .collect();

        let leaders = heartbeats().filter(|heartbeat| heartbeat.role == NodeRole::Leader);
        next.observe_leader(leaders.max_by_key(|heartbeat| heartbeat.term));
        next.minority_rounds = match (self.has_majority(), next.has_majority()) {
            (_, true) => 0,
            // A lost majority is reported at once. Only a start gets time to reach one.
            (true, false) => NO_QUORUM_ROUNDS,
            (false, false) => self.minority_rounds.saturating_add(1),
        };

        let has_waited_enough = next.has_majority() && next.rounds_with_leader >= READY_ROUNDS;
        let is_complete = next.up_count() == next.nodes.len() && next.is_first_node_leader();
        next.ready |= next.rounds_with_leader > 0 && (is_complete || has_waited_enough);
        next
    }

    /// The first node is the preferred leader. After a start, another one may lead for a moment.
    fn is_first_node_leader(&self) -> bool {
        match (self.nodes.first(), &self.leader) {
            (Some(first), Some(leader)) => first.name == leader.node,
            _ => false,
        }
    }

    fn observe_leader(&mut self, leader: Option<&Heartbeat>) {
        let Some(leader) = leader else {
            self.rounds_with_leader = 0;
            // Without a majority there can be no leader, so a second line would say nothing new.
            let rounds = self.leaderless_rounds.saturating_add(1);
            self.leaderless_rounds = if self.has_majority() { rounds } else { 0 };
            return;
        };
        self.leaderless_rounds = 0;
        self.rounds_with_leader = self.rounds_with_leader.saturating_add(1);
        // Ignores an old leader that does not know yet that it was replaced.
        let is_newer = self
            .leader
            .as_ref()
            .is_none_or(|known| leader.term > known.term);
        if is_newer {
            self.leader = Some(leader.clone());
        }
    }

    fn up_count(&self) -> usize {
        self.nodes
            .iter()
            .filter(|node| node.liveness == Liveness::Up)
            .count()
    }

    fn has_majority(&self) -> bool {
        self.up_count() > self.nodes.len() / 2
    }

    const fn has_lost_quorum(&self) -> bool {
        self.minority_rounds >= NO_QUORUM_ROUNDS
    }
}

/// What has happened between two views: a sentence for each event. `addresses`: those of all nodes,
/// for `--url`.
pub fn describe_changes(
    previous: &ClusterView,
    current: &ClusterView,
    addresses: &str,
) -> Vec<String> {
    let help = format!("`bitacora doctor --url {addresses}` says what to do");
    let mut events = Vec::new();
    for (before, after) in previous.nodes.iter().zip(&current.nodes) {
        let name = &after.name;
        events.extend(node_event(before, after).map(|event| format!("{name} {event}")));
        if let Some(waiting) = &after.waiting
            && waiting.rounds == WAITING_ROUNDS
        {
            events.push(format!("{name} is not ready yet: {}", waiting.reason));
        }
        events.extend(fault_events(before, after));
    }

    let up = format!(
        "{} of {} nodes are up",
        current.up_count(),
        current.nodes.len()
    );
    if !previous.has_lost_quorum() && current.has_lost_quorum() {
        events.push(format!("{up}: no majority, so writes are refused. {help}"));
    }
    if previous.has_lost_quorum() && !current.has_lost_quorum() {
        events.push(format!("{up}: a majority"));
    }

    let reported_no_leader = previous.leaderless_rounds >= LEADERLESS_ROUNDS;
    let is_leader_back = reported_no_leader && current.leaderless_rounds == 0;
    if let Some(leader) = &current.leader
        && (current.leader != previous.leader || is_leader_back)
    {
        events.push(format!(
            "{} leads in term {}{}",
            leader.node,
            leader.term,
            pid_suffix(leader)
        ));
    }
    // The first election begins only when the nodes have found each other, so it gets more time.
    let has_had_leader = current.leader.is_some();
    let threshold = if has_had_leader {
        LEADERLESS_ROUNDS
    } else {
        WAITING_ROUNDS
    };
    if current.leaderless_rounds == threshold {
        events.push(format!("{NO_LEADER_MESSAGE}. {help}"));
    }
    events
}

/// Describes the state change of a node, if any.
fn node_event(before: &NodeView, after: &NodeView) -> Option<String> {
    let applied = after.last.applied_index.unwrap_or(0);
    let pid = pid_suffix(&after.last);
    match (before.liveness, after.liveness) {
        (Liveness::Starting, Liveness::Up) => Some(format!("is up{pid}")),
        (Liveness::Down, Liveness::Up) => {
            let behind = after
                .catching_up_to
                .map_or(0, |target| target.saturating_sub(applied));
            Some(match behind {
                0 => format!("is back and has every entry{pid}"),
                1 => format!("is back, 1 entry behind{pid}"),
                _ => format!("is back, {behind} entries behind{pid}"),
            })
        }
        (Liveness::Up, Liveness::Down) if !after.has_exited => {
            let pid = if after.last.pid > 0 {
                after.last.pid.to_string()
            } else {
                "PID".to_owned()
            };
            Some(format!(
                "does not respond, but its process is running. If this lasts, run `kill -9 {pid}`: \
                 its data is safe on the disk"
            ))
        }
        (Liveness::Up, Liveness::Up)
            if before.catching_up_to.is_some() && after.catching_up_to.is_none() =>
        {
            Some(format!(
                "has caught up: it has applied every entry up to {applied}"
            ))
        }
        _ => None,
    }
}

/// The process id in parentheses, if the heartbeat has one.
fn pid_suffix(heartbeat: &Heartbeat) -> String {
    match heartbeat.pid {
        0 => String::new(),
        pid => format!(" (pid {pid})"),
    }
}

/// Faults that began or ended, as the node reports them. While a node does not respond, its faults
/// do not count as ended.
fn fault_events(before: &NodeView, after: &NodeView) -> Vec<String> {
    let faults = |view: &NodeView| view.last.faults.clone().unwrap_or_default();
    let previous = faults(before);
    let current = faults(after);
    let has_kind = |faults: &[Fault], kind: &str| faults.iter().any(|fault| fault.kind == kind);
    let name = &after.name;

    let mut events = Vec::new();
    for fault in &previous {
        if !has_kind(&current, &fault.kind) {
            events.push(format!("fault on {name} has ended: {}", fault.kind));
        }
    }
    for fault in &current {
        if !has_kind(&previous, &fault.kind) {
            events.push(format!("fault on {name}: {}", describe_fault(fault)));
        }
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 3] = ["node1", "node2", "node3"];
    const NOTHING: [&str; 0] = [];
    const READY: &str = "ready";
    const HELP: &str = "`bitacora doctor --url a:1,b:2,c:3` says what to do";

    fn responding(at: usize, role: &str, term: u64, applied: u64) -> ProbeResult {
        ProbeResult::Responded(Box::new(Heartbeat {
            node: NAMES[at].into(),
            role: NodeRole::from_name(role).unwrap(),
            term,
            commit_index: Some(applied),
            applied_index: Some(applied),
            ..Heartbeat::default()
        }))
    }

    /// The node belongs to no cluster yet.
    fn waiting(at: usize) -> ProbeResult {
        ProbeResult::Responded(Box::new(Heartbeat {
            node: NAMES[at].into(),
            waiting_for: Some("joining".into()),
            ..Heartbeat::default()
        }))
    }

    /// All nodes are up, node1 leads in term 1, and all have applied index 10.
    fn healthy() -> [ProbeResult; 3] {
        [
            responding(0, "leader", 1, 10),
            responding(1, "follower", 1, 10),
            responding(2, "follower", 1, 10),
        ]
    }

    /// Feeds rounds to a view and collects the events.
    struct Harness {
        view: ClusterView,
    }

    impl Harness {
        fn new() -> Self {
            Self {
                view: ClusterView::new(NAMES.into_iter()),
            }
        }

        fn running() -> Self {
            let mut harness = Self::new();
            harness.round(&healthy());
            harness
        }

        fn round(&mut self, readings: &[ProbeResult]) -> Vec<String> {
            let next = self.view.observe(readings);
            let mut reported = describe_changes(&self.view, &next, "a:1,b:2,c:3");
            if next.ready && !self.view.ready {
                reported.push(READY.to_owned());
            }
            self.view = next;
            reported
        }

        fn rounds(&mut self, count: u32, readings: &[ProbeResult]) -> Vec<String> {
            (0..count).flat_map(|_| self.round(readings)).collect()
        }
    }

    fn up(at: usize) -> String {
        format!("{} is up", NAMES[at])
    }

    fn not_ready(at: usize) -> String {
        format!("{} is not ready yet: joining", NAMES[at])
    }

    fn no_quorum() -> String {
        format!("1 of 3 nodes are up: no majority, so writes are refused. {HELP}")
    }

    fn missing(at: usize) -> String {
        format!(
            "{} does not respond, but its process is running. If this lasts, run `kill -9 PID`: \
             its data is safe on the disk",
            NAMES[at]
        )
    }

    fn no_leader() -> String {
        format!("{NO_LEADER_MESSAGE}. {HELP}")
    }

    fn leads(at: usize, term: u64) -> String {
        format!("{} leads in term {term}", NAMES[at])
    }

    #[test]
    fn startup_reports_nodes_then_leader_then_ready() {
        let mut harness = Harness::new();
        let refused = [
            ProbeResult::ConnectionRefused,
            ProbeResult::ConnectionRefused,
            ProbeResult::ConnectionRefused,
        ];
        assert_eq!(harness.rounds(9, &refused), NOTHING);
        let two = [
            responding(0, "candidate", 1, 0),
            responding(1, "follower", 1, 0),
            ProbeResult::ConnectionRefused,
        ];
        assert_eq!(harness.round(&two), [up(0), up(1)]);
        assert_eq!(
            harness.round(&healthy()),
            [up(2), leads(0, 1), READY.to_owned()]
        );
        assert_eq!(harness.rounds(50, &healthy()), NOTHING);
    }

    #[test]
    fn wiped_node_does_not_count_for_quorum_until_it_rejoins() {
        let mut harness = Harness::running();
        let [first, ..] = healthy();
        let alone = [first.clone(), ProbeResult::Exited, ProbeResult::Exited];
        assert_eq!(harness.rounds(9, &alone), [no_quorum()]);
        let both = [first, waiting(1), waiting(2)];
        assert_eq!(harness.rounds(9, &both), NOTHING);
        let reported = harness.rounds(50, &both);
        assert_eq!(
            reported,
            [not_ready(1), not_ready(2)],
            "reported once, after a while"
        );
    }

    #[test]
    fn startup_without_quorum_reports_hint_then_recovery() {
        let mut harness = Harness::new();
        let alone = [responding(0, "candidate", 1, 10), waiting(1), waiting(2)];
        let reported = harness.rounds(50, &alone);
        assert_eq!(reported, [up(0), not_ready(1), not_ready(2), no_quorum()]);
        let two = [
            responding(0, "leader", 2, 10),
            responding(1, "follower", 2, 10),
            waiting(2),
        ];
        assert_eq!(
            harness.round(&two),
            [up(1), "2 of 3 nodes are up: a majority".into(), leads(0, 2)]
        );
    }

    #[test]
    fn a_resumed_cluster_is_ready_when_the_first_node_leads_or_after_a_while() {
        let led_by_second = [
            responding(0, "follower", 1, 10),
            responding(1, "leader", 1, 10),
            responding(2, "follower", 1, 10),
        ];
        let mut harness = Harness::new();
        assert_eq!(
            harness.round(&led_by_second),
            [up(0), up(1), up(2), leads(1, 1)]
        );
        let mut waiting = Harness {
            view: harness.view.clone(),
        };
        assert_eq!(waiting.rounds(READY_ROUNDS, &led_by_second), [READY]);

        let led_by_first = [
            responding(0, "leader", 2, 11),
            responding(1, "follower", 2, 11),
            responding(2, "follower", 2, 11),
        ];
        assert_eq!(
            harness.round(&led_by_first),
            [leads(0, 2), READY.to_owned()]
        );
    }

    #[test]
    fn a_cluster_with_a_node_that_never_comes_is_ready_after_a_while() {
        let mut harness = Harness::new();
        let two = [
            responding(0, "leader", 1, 0),
            responding(1, "follower", 1, 0),
            ProbeResult::ConnectionRefused,
        ];
        assert_eq!(harness.round(&two), [up(0), up(1), leads(0, 1)]);
        assert_eq!(harness.rounds(READY_ROUNDS, &two), [READY]);
    }

    #[test]
    fn slow_response_is_ignored_and_unresponsive_node_is_reported_once() {
        let mut harness = Harness::running();
        let mut silent = healthy();
        silent[2] = ProbeResult::TimedOut;
        assert_eq!(harness.rounds(UNRESPONSIVE_ROUNDS - 1, &silent), NOTHING);
        assert_eq!(harness.round(&healthy()), NOTHING);
        assert_eq!(harness.rounds(30, &silent), [missing(2)]);
    }

    #[test]
    fn a_killed_leader_has_a_successor_and_returns_and_catches_up() {
        let mut harness = Harness::running();
        let second = responding(1, "follower", 1, 10);
        let third = responding(2, "follower", 1, 10);
        // The end of its process is reported elsewhere, and the election is too short to be
        // reported.
        assert_eq!(
            harness.rounds(2, &[ProbeResult::Exited, second, third]),
            NOTHING
        );
        let led = [
            ProbeResult::Exited,
            responding(1, "leader", 2, 40),
            responding(2, "follower", 2, 40),
        ];
        assert_eq!(harness.rounds(9, &led), [leads(1, 2)]);
        let back = [
            responding(0, "follower", 2, 10),
            responding(1, "leader", 2, 50),
            responding(2, "follower", 2, 50),
        ];
        assert_eq!(harness.round(&back), ["node1 is back, 40 entries behind"]);
        // Later commits do not count. Otherwise a node would never catch up on a busy cluster.
        let caught = [
            responding(0, "follower", 2, 50),
            responding(1, "leader", 2, 90),
            responding(2, "follower", 2, 90),
        ];
        let has_caught_up = "node1 has caught up: it has applied every entry up to 50";
        assert_eq!(harness.round(&caught), [has_caught_up]);
        assert_eq!(harness.rounds(9, &caught), NOTHING);
    }

    #[test]
    fn stale_leader_is_not_reported() {
        let mut harness = Harness::running();
        let both = [
            responding(0, "leader", 1, 10),
            responding(1, "leader", 2, 10),
            responding(2, "follower", 2, 10),
        ];
        assert_eq!(harness.round(&both), [leads(1, 2)]);
        let only_old = [
            responding(0, "leader", 1, 10),
            ProbeResult::TimedOut,
            responding(2, "follower", 2, 10),
        ];
        assert_eq!(harness.round(&only_old), NOTHING);
        assert_eq!(harness.view.leader.unwrap().node, "node2");
    }

    #[test]
    fn fault_is_reported_only_at_start_and_end() {
        let mut harness = Harness::running();
        let fault = |left| Fault {
            kind: "pause".into(),
            remaining_ms: Some(left),
            ..Fault::default()
        };
        let with_fault = |left: Option<u64>| {
            let mut readings = healthy();
            if let ProbeResult::Responded(heartbeat) = &mut readings[1] {
                heartbeat.faults = Some(left.map(fault).into_iter().collect());
            }
            readings
        };
        assert_eq!(
            harness.round(&with_fault(Some(900))),
            ["fault on node2: paused, 0.9 s left"]
        );
        assert_eq!(harness.round(&with_fault(Some(500))), NOTHING);
        assert_eq!(
            harness.round(&with_fault(None)),
            ["fault on node2 has ended: pause"]
        );
    }

    #[test]
    fn quorum_loss_and_recovery_are_reported() {
        let mut harness = Harness::running();
        let alone = [
            responding(0, "leader", 1, 10),
            ProbeResult::ConnectionRefused,
            ProbeResult::ConnectionRefused,
        ];
        let reported = harness.round(&alone);
        assert_eq!(reported, [missing(1), missing(2), no_quorum()]);
        let two = [
            responding(0, "leader", 1, 10),
            responding(1, "follower", 1, 10),
            ProbeResult::ConnectionRefused,
        ];
        let back = [
            "node2 is back and has every entry",
            "2 of 3 nodes are up: a majority",
        ];
        assert_eq!(harness.round(&two), back);
    }

    #[test]
    fn missing_first_leader_is_reported_once() {
        let mut harness = Harness::new();
        let nobody = [
            responding(0, "follower", 1, 0),
            responding(1, "follower", 1, 0),
            ProbeResult::ConnectionRefused,
        ];
        let reported = harness.rounds(WAITING_ROUNDS + 9, &nobody);
        assert_eq!(reported, [up(0), up(1), no_leader()]);
    }

    #[test]
    fn leader_loss_and_return_in_same_term_are_reported() {
        let mut harness = Harness::running();
        let nobody = [
            responding(0, "candidate", 1, 10),
            responding(1, "follower", 1, 10),
            responding(2, "follower", 1, 10),
        ];
        assert_eq!(
            harness.rounds(LEADERLESS_ROUNDS + 9, &nobody),
            [no_leader()]
        );
        assert_eq!(harness.round(&healthy()), [leads(0, 1)]);
    }
}
