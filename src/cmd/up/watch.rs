//! Derives cluster events from the heartbeats of the nodes.
//!
//! [`View::observe`] adds one round of heartbeats to what is known, and [`events`] compares two
//! views. Neither does any I/O. `up` polls every node five times a second.

use bitacora_cli::fault;
use bitacora_client::answers::{Fault, Heartbeat};

/// After this many rounds without a response, a node that still listens counts as missing. One slow
/// response on a busy machine is not worth a line.
const SILENT_ROUNDS: u32 = 3;
/// After this many rounds without a leader, `up` reports it. A normal election is shorter.
const LEADERLESS_ROUNDS: u32 = 5;
/// After this many rounds in which a node waits for the same thing, `up` reports it. A normal start
/// is shorter.
const WAITING_ROUNDS: u32 = 15;
/// After this many rounds with a leader, the cluster counts as ready even if a node is missing.
const READY_ROUNDS: u32 = 25;
/// A start may take this many rounds before `up` reports that there is no majority.
const STUCK_ROUNDS: u32 = 25;
const NOBODY_LEADS: &str = "no leader: the cluster refuses writes until it has elected one";

/// The result of polling one node in one round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// Its heartbeat.
    Heard(Box<Heartbeat>),
    /// A process listens on the port, but did not respond in time.
    Silent,
    /// No process listens on the port.
    Refused,
    /// The process of the node has exited, which `up` has already reported.
    Ended,
}

/// Whether a node is up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    NotYet,
    Here,
    Missing,
}

/// What is known about one node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NodeView {
    name: String,
    presence: Presence,
    /// Whether its process has exited, which `up` has already reported.
    ended: bool,
    silent_rounds: u32,
    /// What it waits for before it is a member, and for how many rounds.
    waits: Option<(String, u32)>,
    /// The last index that was committed when the node came up. `None` once it has applied that
    /// index.
    catching_up_to: Option<u64>,
    /// Its last heartbeat.
    last: Heartbeat,
}

impl NodeView {
    fn observe(&self, reading: &ProbeResult, newest_commit: u64) -> Self {
        let mut next = self.clone();
        next.waits = match reading {
            ProbeResult::Heard(heartbeat) => self.still_waits(heartbeat.waiting_for.as_ref()),
            ProbeResult::Silent | ProbeResult::Refused | ProbeResult::Ended => None,
        };
        match reading {
            // It responds, but its disk is empty and it is not a member yet.
            ProbeResult::Heard(heartbeat) if heartbeat.waiting_for.is_some() => next.go_missing(),
            ProbeResult::Heard(heartbeat) => {
                let applied = heartbeat.applied_index.unwrap_or(0);
                if self.presence != Presence::Here {
                    next.catching_up_to = Some(newest_commit);
                }
                next.catching_up_to = next.catching_up_to.filter(|target| applied < *target);
                (next.presence, next.ended, next.silent_rounds) = (Presence::Here, false, 0);
                next.last = (**heartbeat).clone();
            }
            ProbeResult::Silent => {
                next.silent_rounds = self.silent_rounds.saturating_add(1);
                if next.silent_rounds >= SILENT_ROUNDS {
                    next.go_missing();
                }
            }
            ProbeResult::Refused => next.go_missing(),
            ProbeResult::Ended => {
                next.ended = true;
                next.go_missing();
            }
        }
        next
    }

    fn still_waits(&self, what: Option<&String>) -> Option<(String, u32)> {
        let before = self.waits.as_ref().filter(|(before, _)| Some(before) == what);
        let rounds = before.map_or(0, |(_, rounds)| *rounds);
        what.map(|what| (what.clone(), rounds.saturating_add(1)))
    }

    fn go_missing(&mut self) {
        if self.presence == Presence::Here {
            self.presence = Presence::Missing;
        }
    }
}

/// What is known about all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    nodes: Vec<NodeView>,
    /// The newest known leader, as it was when it began to lead.
    pub leader: Option<Heartbeat>,
    leaderless_rounds: u32,
    led_rounds: u32,
    /// Rounds without a majority. If the cluster loses its majority, this begins at
    /// `STUCK_ROUNDS`.
    minority_rounds: u32,
    /// Whether the cluster has served.
    pub ready: bool,
}

impl View {
    /// The view before the first round.
    pub fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let node = |name: &str| NodeView {
            name: name.to_owned(),
            presence: Presence::NotYet,
            ended: false,
            silent_rounds: 0,
            waits: None,
            catching_up_to: None,
            last: Heartbeat::default(),
        };
        Self {
            nodes: names.map(node).collect(),
            leader: None,
            leaderless_rounds: 0,
            led_rounds: 0,
            minority_rounds: 0,
            ready: false,
        }
    }

    /// The view after one more round. `readings` are in the order of the nodes.
    #[must_use]
    pub fn observe(&self, readings: &[ProbeResult]) -> Self {
        let heard = || {
            readings.iter().filter_map(|reading| match reading {
                ProbeResult::Heard(heartbeat) => Some(&**heartbeat),
                ProbeResult::Silent | ProbeResult::Refused | ProbeResult::Ended => None,
            })
        };
        let newest_commit = heard().filter_map(|heartbeat| heartbeat.commit_index).max();
        let mut next = self.clone();
        next.nodes = self
            .nodes
            .iter()
            .zip(readings)
            .map(|(node, reading)| node.observe(reading, newest_commit.unwrap_or(0)))
            .collect();
        let leaders = heard().filter(|heartbeat| heartbeat.role == "leader");
        next.observe_leader(leaders.max_by_key(|heartbeat| heartbeat.term));
        next.minority_rounds = match (self.has_majority(), next.has_majority()) {
            (_, true) => 0,
            (true, false) => STUCK_ROUNDS,
            (false, false) => self.minority_rounds.saturating_add(1),
        };
        let waited = next.has_majority() && next.led_rounds >= READY_ROUNDS;
        next.ready |= next.led_rounds > 0 && (next.here() == next.nodes.len() || waited);
        next
    }

    fn observe_leader(&mut self, leader: Option<&Heartbeat>) {
        let Some(leader) = leader else {
            self.led_rounds = 0;
            // Without a majority there can be no leader, so a second line would say nothing new.
            let rounds = self.leaderless_rounds.saturating_add(1);
            self.leaderless_rounds = if self.has_majority() { rounds } else { 0 };
            return;
        };
        self.leaderless_rounds = 0;
        self.led_rounds = self.led_rounds.saturating_add(1);
        // Ignores an old leader that does not know yet that it was replaced.
        if self.leader.as_ref().is_none_or(|known| leader.term > known.term) {
            self.leader = Some(leader.clone());
        }
    }

    fn here(&self) -> usize {
        self.nodes.iter().filter(|node| node.presence == Presence::Here).count()
    }

    fn has_majority(&self) -> bool {
        self.here() > self.nodes.len() / 2
    }

    const fn is_stuck(&self) -> bool {
        self.minority_rounds >= STUCK_ROUNDS
    }
}

/// What has happened between two views: a sentence for each event. `addresses`: those of all nodes,
/// for `--url`.
pub fn events(previous: &View, current: &View, addresses: &str) -> Vec<String> {
    let help = format!("`bitacora doctor --url {addresses}` says what to do");
    let mut events = Vec::new();
    for (before, after) in previous.nodes.iter().zip(&current.nodes) {
        let name = &after.name;
        events.extend(node_event(before, after).map(|event| format!("{name} {event}")));
        if let Some((what, WAITING_ROUNDS)) = &after.waits {
            events.push(format!("{name} is not ready yet: {what}"));
        }
        events.extend(fault_events(before, after));
    }
    let up = format!("{} of {} nodes are up", current.here(), current.nodes.len());
    if !previous.is_stuck() && current.is_stuck() {
        events.push(format!("{up}: no majority, so writes are refused. {help}"));
    }
    if previous.is_stuck() && !current.is_stuck() {
        events.push(format!("{up}: a majority"));
    }
    let silence_was_told = previous.leaderless_rounds >= LEADERLESS_ROUNDS;
    let returns = silence_was_told && current.leaderless_rounds == 0;
    if let Some(leader) = &current.leader
        && (current.leader != previous.leader || returns)
    {
        events.push(format!("{} leads in term {}{}", leader.node, leader.term, pid(leader)));
    }
    // The first election begins only when the nodes have found each other.
    let patience = if current.leader.is_some() { LEADERLESS_ROUNDS } else { WAITING_ROUNDS };
    if current.leaderless_rounds == patience {
        events.push(format!("{NOBODY_LEADS}. {help}"));
    }
    events
}

/// Describes the state change of a node, if any.
fn node_event(before: &NodeView, after: &NodeView) -> Option<String> {
    let applied = after.last.applied_index.unwrap_or(0);
    let pid = pid(&after.last);
    match (before.presence, after.presence) {
        (Presence::NotYet, Presence::Here) => Some(format!("is up{pid}")),
        (Presence::Missing, Presence::Here) => {
            let behind = after.catching_up_to.map_or(0, |target| target.saturating_sub(applied));
            Some(match behind {
                0 => format!("is back and has every entry{pid}"),
                1 => format!("is back, 1 entry behind{pid}"),
                _ => format!("is back, {behind} entries behind{pid}"),
            })
        }
        (Presence::Here, Presence::Missing) if !after.ended => {
            let pid = after.last.pid.map_or_else(|| "PID".to_owned(), |pid| pid.to_string());
            Some(format!(
                "does not respond, but its process is running. If this lasts, run `kill -9 {pid}`: \
                 its data is safe on the disk"
            ))
        }
        (Presence::Here, Presence::Here)
            if before.catching_up_to.is_some() && after.catching_up_to.is_none() =>
        {
            Some(format!("has caught up: it has applied every entry up to {applied}"))
        }
        _ => None,
    }
}

fn pid(heartbeat: &Heartbeat) -> String {
    heartbeat.pid.map_or_else(String::new, |pid| format!(" (pid {pid})"))
}

/// Faults that began or ended, as the node reports them. While a node does not respond, its faults
/// do not count as ended.
fn fault_events(before: &NodeView, after: &NodeView) -> Vec<String> {
    let faults = |view: &NodeView| view.last.faults.clone().unwrap_or_default();
    let (were, are) = (faults(before), faults(after));
    let has = |list: &[Fault], kind: &str| list.iter().any(|one| one.kind == kind);
    let name = &after.name;
    let over = were.iter().filter(|one| !has(&are, &one.kind));
    let over = over.map(|one| format!("fault on {name} has ended: {}", one.kind));
    let began = are.iter().filter(|one| !has(&were, &one.kind));
    let began = began.map(|one| format!("fault on {name}: {}", fault::sentence(one)));
    over.chain(began).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 3] = ["node1", "node2", "node3"];
    const NOTHING: [&str; 0] = [];
    const READY: &str = "ready";
    const HELP: &str = "`bitacora doctor --url a:1,b:2,c:3` says what to do";

    fn says(at: usize, role: &str, term: u64, applied: u64) -> ProbeResult {
        ProbeResult::Heard(Box::new(Heartbeat {
            node: NAMES[at].into(),
            role: role.into(),
            term,
            commit_index: Some(applied),
            applied_index: Some(applied),
            ..Heartbeat::default()
        }))
    }

    /// The node belongs to no cluster yet.
    fn waits(at: usize) -> ProbeResult {
        ProbeResult::Heard(Box::new(Heartbeat {
            node: NAMES[at].into(),
            waiting_for: Some("joining".into()),
            ..Heartbeat::default()
        }))
    }

    /// All nodes are up, node1 leads in term 1, and all have applied index 10.
    fn healthy() -> [ProbeResult; 3] {
        [says(0, "leader", 1, 10), says(1, "follower", 1, 10), says(2, "follower", 1, 10)]
    }

    /// Feeds rounds to a view and collects the events.
    struct Play {
        view: View,
    }

    impl Play {
        fn new() -> Self {
            Self { view: View::new(NAMES.into_iter()) }
        }

        fn running() -> Self {
            let mut play = Self::new();
            play.round(&healthy());
            play
        }

        fn round(&mut self, readings: &[ProbeResult]) -> Vec<String> {
            let next = self.view.observe(readings);
            let mut told = events(&self.view, &next, "a:1,b:2,c:3");
            if next.ready && !self.view.ready {
                told.push(READY.to_owned());
            }
            self.view = next;
            told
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

    fn stuck() -> String {
        format!("1 of 3 nodes are up: no majority, so writes are refused. {HELP}")
    }

    fn missing(at: usize) -> String {
        format!(
            "{} does not respond, but its process is running. If this lasts, run `kill -9 PID`: its \
             data is safe on the disk",
            NAMES[at]
        )
    }

    fn nobody_leads() -> String {
        format!("{NOBODY_LEADS}. {HELP}")
    }

    fn leads(at: usize, term: u64) -> String {
        format!("{} leads in term {term}", NAMES[at])
    }

    #[test]
    fn a_start_tells_each_node_then_the_leader_then_that_it_is_ready() {
        let mut play = Play::new();
        let refused = [ProbeResult::Refused, ProbeResult::Refused, ProbeResult::Refused];
        assert_eq!(play.rounds(9, &refused), NOTHING);
        let two = [says(0, "candidate", 1, 0), says(1, "follower", 1, 0), ProbeResult::Refused];
        assert_eq!(play.round(&two), [up(0), up(1)]);
        assert_eq!(play.round(&healthy()), [up(2), leads(0, 1), READY.to_owned()]);
        assert_eq!(play.rounds(50, &healthy()), NOTHING);
    }

    #[test]
    fn a_node_that_lost_its_disk_makes_no_majority_until_it_is_a_member_again() {
        let mut play = Play::running();
        let [first, ..] = healthy();
        let alone = [first.clone(), ProbeResult::Ended, ProbeResult::Ended];
        assert_eq!(play.rounds(9, &alone), [stuck()]);
        let both = [first, waits(1), waits(2)];
        assert_eq!(play.rounds(9, &both), NOTHING);
        let told = play.rounds(50, &both);
        assert_eq!(told, [not_ready(1), not_ready(2)], "reported once, after a while");
    }

    #[test]
    fn a_start_that_finds_no_majority_says_what_to_do_and_tells_when_it_has_one() {
        let mut play = Play::new();
        let alone = [says(0, "candidate", 1, 10), waits(1), waits(2)];
        let told = play.rounds(50, &alone);
        assert_eq!(told, [up(0), not_ready(1), not_ready(2), stuck()]);
        let two = [says(0, "leader", 2, 10), says(1, "follower", 2, 10), waits(2)];
        assert_eq!(
            play.round(&two),
            [up(1), "2 of 3 nodes are up: a majority".into(), leads(0, 2)]
        );
    }

    #[test]
    fn a_cluster_with_a_node_that_never_comes_is_ready_after_a_while() {
        let mut play = Play::new();
        let two = [says(0, "leader", 1, 0), says(1, "follower", 1, 0), ProbeResult::Refused];
        assert_eq!(play.round(&two), [up(0), up(1), leads(0, 1)]);
        assert_eq!(play.rounds(READY_ROUNDS, &two), [READY]);
    }

    #[test]
    fn one_slow_answer_is_no_event_and_a_node_that_stays_silent_is_missing_once() {
        let mut play = Play::running();
        let mut silent = healthy();
        silent[2] = ProbeResult::Silent;
        assert_eq!(play.rounds(SILENT_ROUNDS - 1, &silent), NOTHING);
        assert_eq!(play.round(&healthy()), NOTHING);
        assert_eq!(play.rounds(30, &silent), [missing(2)]);
    }

    #[test]
    fn a_killed_leader_has_a_successor_and_returns_and_catches_up() {
        let mut play = Play::running();
        let others = [says(1, "follower", 1, 10), says(2, "follower", 1, 10)];
        let [second, third] = others;
        // The end of its process is reported elsewhere, and the election is too short to be
        // reported.
        assert_eq!(play.rounds(2, &[ProbeResult::Ended, second, third]), NOTHING);
        let led = [ProbeResult::Ended, says(1, "leader", 2, 40), says(2, "follower", 2, 40)];
        assert_eq!(play.rounds(9, &led), [leads(1, 2)]);
        let back =
            [says(0, "follower", 2, 10), says(1, "leader", 2, 50), says(2, "follower", 2, 50)];
        assert_eq!(play.round(&back), ["node1 is back, 40 entries behind"]);
        // Later commits do not count. Otherwise a node would never catch up on a busy cluster.
        let caught =
            [says(0, "follower", 2, 50), says(1, "leader", 2, 90), says(2, "follower", 2, 90)];
        let has_caught_up = "node1 has caught up: it has applied every entry up to 50";
        assert_eq!(play.round(&caught), [has_caught_up]);
        assert_eq!(play.rounds(9, &caught), NOTHING);
    }

    #[test]
    fn a_deposed_leader_that_does_not_know_it_is_not_told() {
        let mut play = Play::running();
        let both = [says(0, "leader", 1, 10), says(1, "leader", 2, 10), says(2, "follower", 2, 10)];
        assert_eq!(play.round(&both), [leads(1, 2)]);
        let only_old = [says(0, "leader", 1, 10), ProbeResult::Silent, says(2, "follower", 2, 10)];
        assert_eq!(play.round(&only_old), NOTHING);
        assert_eq!(play.view.leader.unwrap().node, "node2");
    }

    #[test]
    fn a_fault_is_told_when_it_begins_and_when_it_is_over_and_not_in_between() {
        let mut play = Play::running();
        let fault = |left| Fault { kind: "pause".into(), left_ms: Some(left), ..Fault::default() };
        let playing = |left: Option<u64>| {
            let mut readings = healthy();
            if let ProbeResult::Heard(heartbeat) = &mut readings[1] {
                heartbeat.faults = Some(left.map(fault).into_iter().collect());
            }
            readings
        };
        assert_eq!(play.round(&playing(Some(900))), ["fault on node2: paused, 0.9 s left"]);
        assert_eq!(play.round(&playing(Some(500))), NOTHING);
        assert_eq!(play.round(&playing(None)), ["fault on node2 has ended: pause"]);
    }

    #[test]
    fn without_a_majority_that_is_told_and_so_is_its_return() {
        let mut play = Play::running();
        let alone = [says(0, "leader", 1, 10), ProbeResult::Refused, ProbeResult::Refused];
        let told = play.round(&alone);
        assert_eq!(told, [missing(1), missing(2), stuck()]);
        let two = [says(0, "leader", 1, 10), says(1, "follower", 1, 10), ProbeResult::Refused];
        let back = ["node2 is back and has every entry", "2 of 3 nodes are up: a majority"];
        assert_eq!(play.round(&two), back);
    }

    #[test]
    fn a_cluster_that_never_elects_a_leader_is_told_once() {
        let mut play = Play::new();
        let nobody = [says(0, "follower", 1, 0), says(1, "follower", 1, 0), ProbeResult::Refused];
        let told = play.rounds(WAITING_ROUNDS + 9, &nobody);
        assert_eq!(told, [up(0), up(1), nobody_leads()]);
    }

    #[test]
    fn a_long_time_without_a_leader_is_told_and_so_is_its_end_even_in_the_same_term() {
        let mut play = Play::running();
        let nobody =
            [says(0, "candidate", 1, 10), says(1, "follower", 1, 10), says(2, "follower", 1, 10)];
        assert_eq!(play.rounds(LEADERLESS_ROUNDS + 9, &nobody), [nobody_leads()]);
        assert_eq!(play.round(&healthy()), [leads(0, 1)]);
    }
}
