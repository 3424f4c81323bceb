//! Per-member replication progress: acknowledgements, last contact, disk space and snapshot
//! transfer.
//!
//! The log's thread reports this node's own fdatasync, and `raft::network` reports each follower's
//! response. All times are on this node's monotonic clock: clocks of two nodes are never compared.
//!
//! # Invariants
//! - RC1 Acknowledgement times and responses count for one term only: a follower may have lost an
//!   entry that it acknowledged to an earlier leader. The times of the term before are kept for
//!   receipts of its committed entries, which cannot be lost.
//! - RC2 Memory is bounded: [`REPORTS_KEPT`] acknowledgements and [`PACES_KEPT`] durations for each
//!   member.
//! - RC3 `acknowledged` has only committed entries, and never goes back. Another leader may
//!   truncate entries that are not committed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use bitacora_os::{LockGuard, lock};
use bitacora_state::command::Format;
use bitacora_types::{Index, Position, RaftId, Term};
use tokio::sync::watch;

use super::appended::Appended;
use super::disk::DiskSpace;
use super::transfer::Transfer;
use super::votes::VoteHistory;

/// Acknowledgements kept for each member: some seconds of full load.
const REPORTS_KEPT: usize = 8192;
/// Acknowledgements that are searched first: a receipt is almost always about one of the newest.
const REPORTS_RECENT: usize = 8;
/// Sync latency samples kept per member.
const PACES_KEPT: usize = 256;
/// Maximum age of a latency sample.
const PACE_WINDOW: Duration = Duration::from_secs(5);
/// No entries are kept for a follower that has stored nothing for this long.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// With fewer samples, a member's sync latency is unknown.
const PACES_MIN: usize = 3;
/// Syncs that [`Followers::syncs`] returns.
const SYNCS_SHOWN: usize = 8;

/// Entries that a node has put on its disk together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSync {
    /// The first of them that is known.
    pub first: Index,
    /// The last of them.
    pub last: Index,
    /// From their arrival until they were on the disk.
    pub took: Duration,
}

/// What this node knows about each member, itself included.
pub struct Followers {
    /// When this node's log got its entries: the measure of a follower's lag.
    pub(crate) appended: Appended,
    /// This node's vote requests and their responses.
    pub(crate) ballots: VoteHistory,
    board: Mutex<ProgressTable>,
    /// Counts acknowledgements, so that waiting writes are checked again.
    changed: watch::Sender<u64>,
}

#[derive(Default)]
struct ProgressTable {
    /// The term for which times and responses count (RC1).
    term: Term,
    /// When this node was first seen to lead, and in which term.
    led_since: Option<(Term, Duration)>,
    /// The other voters of the newest membership; `None` before one is known.
    other_voters: Option<Vec<RaftId>>,
    members: BTreeMap<RaftId, Follower>,
    /// Acknowledgement times of the term before.
    before: Option<(Term, BTreeMap<RaftId, IndexTimeline>)>,
}

/// The record of one member.
#[derive(Default)]
struct Follower {
    /// When its disk had which entries.
    reached: IndexTimeline,
    /// When this leader sent the newest message that it has acknowledged.
    last_answer: Option<Duration>,
    /// How long it took to sync entries: pairs of the time and the duration.
    paces: VecDeque<(Duration, Duration)>,
    /// The newest committed entry that is known to be on its disk, whoever led then.
    acknowledged: Option<Position>,
    /// How full its disk was when this leader last asked.
    disk: Option<DiskSpace>,
    /// The newest format that it knows, as it said when this leader last asked.
    format: Option<Format>,
    /// See [`Followers::clock_of`].
    clock: Option<u64>,
    /// The snapshot that this leader is sending to it.
    snapshot: Option<Transfer>,
    /// The last index of the newest snapshot that it was sent, until it has caught up.
    catches_up_from: Option<Index>,
}

impl Follower {
    /// How long the entries took that were acknowledged at `at`.
    fn took(&self, at: Duration) -> Option<Duration> {
        self.paces.iter().rev().find(|(then, _)| *then == at).map(|(_, took)| *took)
    }
}

/// Growing indexes, each with the time of the first acknowledgement that covers it.
#[derive(Default)]
struct IndexTimeline(VecDeque<(Index, Duration)>);

impl IndexTimeline {
    fn at(&self, index: Index) -> Option<Duration> {
        let is_earlier = |(reached, _): &(Index, Duration)| *reached < index;
        let first = match self.0.iter().rev().take(REPORTS_RECENT).position(is_earlier) {
            Some(later) => self.0.len().saturating_sub(later),
            None => self.0.partition_point(is_earlier),
        };
        self.0.get(first).map(|(_, at)| *at)
    }

    /// False if an earlier acknowledgement covers `index`.
    fn add(&mut self, index: Index, at: Duration) -> bool {
        if self.0.back().is_some_and(|(newest, _)| *newest >= index) {
            return false;
        }
        if self.0.len() >= REPORTS_KEPT {
            self.0.pop_front();
        }
        self.0.push_back((index, at));
        true
    }
}

impl Default for Followers {
    fn default() -> Self {
        let (appended, board) = (Appended::default(), Mutex::default());
        Self { appended, ballots: VoteHistory::default(), board, changed: watch::Sender::new(0) }
    }
}

impl Followers {
    fn board(&self) -> LockGuard<'_, ProgressTable> {
        lock(&self.board)
    }

    /// `node` has all entries up to `upto.index` on disk. `upto.term` is the term of the leader
    /// that received the acknowledgement. `sent_at` is when the entries were sent, `at` when the
    /// acknowledgement came.
    pub(crate) fn durable(&self, node: RaftId, upto: Position, asked: Duration, at: Duration) {
        let mut board = self.board();
        let Some(follower) = board.in_term(node, upto.term) else { return };
        if follower.paces.len() >= PACES_KEPT {
            follower.paces.pop_front();
        }
        follower.paces.push_back((at, at.saturating_sub(asked)));
        let is_news = follower.reached.add(upto.index, at);
        follower.last_answer = follower.last_answer.max(Some(asked));
        drop(board);
        self.announce(is_news);
    }

    /// Like [`Self::durable`], for a snapshot. Records no latency sample.
    pub(crate) fn installed(&self, node: RaftId, upto: Position, asked: Duration, at: Duration) {
        let mut board = self.board();
        let Some(follower) = board.in_term(node, upto.term) else { return };
        let is_news = follower.reached.add(upto.index, at);
        follower.last_answer = follower.last_answer.max(Some(asked));
        drop(board);
        self.announce(is_news);
    }

    fn announce(&self, is_news: bool) {
        // Usually there are no waiters. A later waiter reads the table first.
        if is_news && !self.changed.is_closed() {
            self.changed.send_modify(|count| *count = count.wrapping_add(1));
        }
    }

    /// `node` responded to a heartbeat or entries that the leader of `term` sent at `sent_at`.
    pub(crate) fn alive(&self, node: RaftId, term: Term, asked: Duration) {
        if let Some(follower) = self.board().in_term(node, term) {
            follower.last_answer = follower.last_answer.max(Some(asked));
        }
    }

    /// When `node` had the committed entry at `position` on disk. `None`: not known.
    pub fn reached(&self, node: RaftId, position: Position) -> Option<Duration> {
        self.board().reached(node, position)
    }

    /// Like [`Self::reached`], for any member. The closure holds the table's lock.
    pub(crate) fn all_reached(&self, position: Position) -> impl Fn(RaftId) -> Option<Duration> {
        let board = self.board();
        move |node| board.reached(node, position)
    }

    /// When this leader sent the message with which `node` got the entry at `position`.
    pub(crate) fn sent(&self, node: RaftId, position: Position) -> Option<Duration> {
        let board = self.board();
        let at = board.reached(node, position)?;
        Some(at.saturating_sub(board.members.get(&node)?.took(at)?))
    }

    /// The newest syncs of this node's own log, the oldest first.
    pub(crate) fn syncs(&self, me: RaftId) -> Vec<LogSync> {
        let board = self.board();
        let Some(own) = board.members.get(&me) else { return Vec::new() };
        let reached = &own.reached.0;
        let sync = |(place, (last, at)): (usize, &(Index, Duration))| {
            let before = place.checked_sub(1).and_then(|before| reached.get(before));
            let first = before.map_or(*last, |(before, _)| before.next());
            Some(LogSync { first, last: *last, took: own.took(*at)? })
        };
        let older = reached.len().saturating_sub(SYNCS_SHOWN);
        reached.iter().enumerate().skip(older).filter_map(sync).collect()
    }

    /// When `me` had the committed entry at `position` on disk, and when a majority had it. Each is
    /// `None` while it is not known.
    pub(crate) fn milestones(
        &self,
        me: RaftId,
        position: Position,
    ) -> (Option<Duration>, Option<Duration>) {
        let board = self.board();
        let mine = board.reached(me, position);
        let others = board.other_voters.iter().flatten();
        let others = others.filter_map(|node| board.reached(*node, position));
        let mut times: Vec<_> = others.chain(mine).collect();
        times.sort_unstable();
        // Of 2n or 2n+1 voters n+1 are a majority, with this node or without it.
        let needed = board.other_voters.as_ref().map(|others| others.len().div_ceil(2));
        (mine, needed.and_then(|needed| times.get(needed)).copied())
    }

    /// Changes with each acknowledgement.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// When this leader sent the newest message that `node` has acknowledged in `term`.
    pub(crate) fn last_answer(&self, node: RaftId, term: Term) -> Option<Duration> {
        let board = self.board();
        board.members.get(&node).filter(|_| board.term == term)?.last_answer
    }

    /// Updates the members. `others` are the other voters of the newest membership.
    pub(crate) fn set_members(&self, others: Vec<RaftId>, is_member: impl Fn(RaftId) -> bool) {
        let mut board = self.board();
        board.other_voters = Some(others);
        board.members.retain(|node, follower| {
            if !is_member(*node) {
                (follower.acknowledged, follower.disk, follower.format) = (None, None, None);
                follower.clock = None;
            }
            // Receipts may still name a member that was just removed.
            is_member(*node) || !follower.reached.0.is_empty() || follower.snapshot.is_some()
        });
    }

    /// Time since a majority had responded to the leader of `term`; `None` if it never did.
    pub fn quorum_age(&self, term: Term, now: Duration) -> Option<Duration> {
        let board = self.board();
        let others = board.other_voters.as_ref()?;
        // Of 2n+1 or 2n+2 voters, this node and n or n+1 others are a majority.
        let Some(needed) = others.len().div_ceil(2).checked_sub(1) else {
            return Some(Duration::ZERO);
        };
        if board.term != term {
            return None;
        }
        let answer = |other| board.members.get(other).and_then(|follower| follower.last_answer);
        let mut answers: Vec<_> = others.iter().filter_map(answer).collect();
        answers.sort_unstable_by(|a, b| b.cmp(a));
        answers.get(needed).map(|at| now.saturating_sub(*at))
    }

    /// How long this node has led in `term`, counted from the first call with that term.
    pub(crate) fn tenure(&self, term: Term, now: Duration) -> Duration {
        let mut board = self.board();
        let began = match board.led_since {
            Some((known, began)) if known >= term => began,
            _ => board.led_since.insert((term, now)).1,
        };
        now.saturating_sub(began)
    }

    /// How long `node` usually takes to sync entries: the median of the last seconds. `None` if
    /// too few are known.
    pub(crate) fn pace(&self, node: RaftId, now: Duration) -> Option<Duration> {
        let board = self.board();
        let recent = board.members.get(&node)?.paces.iter();
        let recent = recent.filter(|(at, _)| now.saturating_sub(*at) <= PACE_WINDOW);
        let mut took: Vec<_> = recent.map(|(_, took)| *took).collect();
        if took.len() < PACES_MIN {
            return None;
        }
        took.sort_unstable();
        took.get(took.len() / 2).copied()
    }

    /// Records committed entries that members are known to have on disk (RC3).
    pub(crate) fn learn(&self, known: impl IntoIterator<Item = (RaftId, Position)>) {
        let mut board = self.board();
        for (node, upto) in known {
            let newest = &mut board.members.entry(node).or_default().acknowledged;
            if newest.is_none_or(|newest| newest.index < upto.index) {
                *newest = Some(upto);
            }
        }
    }

    /// The newest committed entry that `node` is known to have acknowledged.
    pub(crate) fn acknowledged_by(&self, node: RaftId) -> Option<Position> {
        self.board().members.get(&node)?.acknowledged
    }

    /// The same of all members, ordered by id.
    pub(crate) fn acknowledged(&self) -> Vec<(RaftId, Position)> {
        let board = self.board();
        let known = board.members.iter();
        known.filter_map(|(node, follower)| Some((*node, follower.acknowledged?))).collect()
    }

    /// How full the disk of `node` was when this leader last asked.
    pub(crate) fn disk_of(&self, node: RaftId) -> Option<DiskSpace> {
        self.board().members.get(&node)?.disk
    }

    /// The newest format that `node` knows. `None`: it has not responded to this leader yet.
    pub(crate) fn format_of(&self, node: RaftId) -> Option<Format> {
        self.board().members.get(&node)?.format
    }

    /// The wall-clock time of `node` at which this leader's monotonic clock was 0, in Unix
    /// milliseconds. `None`: not reported.
    pub fn clock_of(&self, node: RaftId) -> Option<u64> {
        self.board().members.get(&node)?.clock
    }

    /// Records the clock origin of `node`. `None`: no response.
    pub(crate) fn told_clock(&self, node: RaftId, clock: Option<u64>) {
        self.board().members.entry(node).or_default().clock = clock;
    }

    /// Records the disk space and format that `node` reported. `None`: no response.
    pub(crate) fn asked(&self, node: RaftId, disk: Option<DiskSpace>, format: Option<Format>) {
        let mut board = self.board();
        let follower = board.members.entry(node).or_default();
        follower.disk = disk.or(follower.disk);
        follower.format = format;
    }

    /// Clears the polled values: only a leader polls.
    pub(crate) fn forget_answers(&self) {
        for follower in self.board().members.values_mut() {
            (follower.disk, follower.format, follower.clock) = (None, None, None);
        }
    }

    /// Records that this leader starts to send a snapshot to `to`.
    pub(crate) fn send(&self, to: RaftId, snapshot: Transfer) -> TransferGuard<'_> {
        let mut board = self.board();
        let follower = board.members.entry(to).or_default();
        follower.snapshot = Some(snapshot);
        follower.catches_up_from = Some(Index::new(snapshot.upto));
        drop(board);
        TransferGuard(self, to)
    }

    /// The progress of the snapshot that this leader is sending to `to`.
    pub(crate) fn snapshot_to(&self, to: RaftId) -> Option<Transfer> {
        self.board().members.get(&to)?.snapshot
    }

    /// The last entry up to `upto` that no follower needs. A follower needs all entries after a
    /// snapshot while it receives the snapshot, and then until it has caught up. Otherwise the
    /// leader must send another snapshot. On a disk without much space, the leader keeps these
    /// entries only while the follower receives the snapshot.
    pub(crate) fn needless(&self, upto: Index, now: Duration, has_much: bool) -> Index {
        let newest = self.appended.last();
        let mut least = upto;
        for follower in self.board().members.values_mut() {
            let Some(from) = follower.catches_up_from else { continue };
            let (has, at) = follower.reached.0.back().copied().unwrap_or_default();
            let is_stuck = now.saturating_sub(at) >= STUCK_AFTER;
            let catches_up = has_much && Some(has) < newest && !is_stuck;
            if follower.snapshot.is_some() || catches_up {
                least = least.min(from.max(has));
            } else {
                follower.catches_up_from = None;
            }
        }
        least
    }
}

/// A snapshot in progress, until this is dropped.
pub(crate) struct TransferGuard<'a>(&'a Followers, RaftId);

impl TransferGuard<'_> {
    /// Records the progress. True if it is further than before.
    pub(crate) fn advance(&self, received: u64, decoded: u64) -> bool {
        let mut board = self.0.board();
        let snapshot = board.members.get_mut(&self.1).and_then(|it| it.snapshot.as_mut());
        let Some(snapshot) = snapshot else { return false };
        let before = (snapshot.received, snapshot.decoded);
        (snapshot.received, snapshot.decoded) = (received, decoded);
        (received, decoded) > before
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        if let Some(follower) = self.0.board().members.get_mut(&self.1) {
            follower.snapshot = None;
        }
    }
}

impl ProgressTable {
    fn reached(&self, node: RaftId, position: Position) -> Option<Duration> {
        let reached = match &self.before {
            _ if self.term == position.term => &self.members.get(&node)?.reached,
            Some((before, nodes)) if *before == position.term => nodes.get(&node)?,
            _ => return None,
        };
        reached.at(position.index)
    }

    /// The record of `node` for reports of `term`; `None` if that term is over. A new term starts
    /// without times and responses (RC1).
    fn in_term(&mut self, node: RaftId, term: Term) -> Option<&mut Follower> {
        if term < self.term {
            return None;
        }
        if term > self.term {
            let reached = self.members.iter_mut().map(|(node, follower)| {
                follower.last_answer = None;
                (*node, std::mem::take(&mut follower.reached))
            });
            self.before = Some((self.term, reached.collect()));
            self.term = term;
        }
        Some(self.members.entry(node).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_new_entries_have_the_time_of_the_first_acknowledgement_that_covers_them() {
        let mut reached = IndexTimeline::default();
        for report in 1..=20 {
            reached.add(Index::new(report * 3), Duration::from_secs(report));
            for index in 1..=report * 3 {
                let expected = Duration::from_secs(index.div_ceil(3));
                assert_eq!(reached.at(Index::new(index)), Some(expected));
            }
            assert_eq!(reached.at(Index::new(report * 3 + 1)), None);
        }
    }

    fn at(term: u64, index: u64) -> Position {
        Position { term: Term::new(term), index: Index::new(index) }
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const NODE: RaftId = RaftId::new(2);
    const OTHER: RaftId = RaftId::new(3);

    #[test]
    fn an_entry_is_reached_by_the_first_acknowledgement_that_covers_it() {
        let followers = Followers::default();
        followers.durable(NODE, at(1, 10), ms(0), ms(5));
        followers.durable(NODE, at(1, 20), ms(0), ms(9));
        followers.durable(NODE, at(1, 15), ms(0), ms(11));
        assert_eq!(followers.reached(NODE, at(1, 10)), Some(ms(5)));
        assert_eq!(followers.reached(NODE, at(1, 11)), Some(ms(9)));
        assert_eq!(followers.reached(NODE, at(1, 21)), None);
        assert_eq!(followers.reached(OTHER, at(1, 10)), None);
    }

    #[test]
    fn an_acknowledgement_counts_only_in_its_term_rc1() {
        let followers = Followers::default();
        followers.durable(NODE, at(1, 100), ms(0), ms(5));
        followers.alive(OTHER, Term::new(2), ms(6));
        assert_eq!(followers.reached(NODE, at(2, 90)), None);
        assert_eq!(followers.last_answer(NODE, Term::new(2)), None);
        followers.durable(NODE, at(1, 200), ms(0), ms(7));
        assert_eq!(followers.reached(NODE, at(2, 90)), None);
        assert_eq!(followers.reached(NODE, at(1, 190)), None, "the acknowledgement came too late");
    }

    #[test]
    fn a_write_that_was_acknowledged_before_the_term_ended_keeps_its_receipt_rc1() {
        let followers = Followers::default();
        followers.durable(NODE, at(1, 100), ms(0), ms(5));
        followers.alive(NODE, Term::new(2), ms(6));
        assert_eq!(followers.reached(NODE, at(1, 90)), Some(ms(5)));
        followers.alive(NODE, Term::new(3), ms(7));
        assert_eq!(followers.reached(NODE, at(1, 90)), None, "only the term before is kept");
    }

    #[test]
    fn a_majority_is_as_old_as_its_oldest_answer() {
        let (followers, term) = (Followers::default(), Term::new(1));
        let set_voters = |others: Vec<u64>| {
            followers.set_members(others.into_iter().map(RaftId::new).collect(), |_| true);
        };
        assert_eq!(followers.quorum_age(term, ms(0)), None, "the membership is not known yet");
        set_voters(vec![]);
        assert_eq!(followers.quorum_age(term, ms(9)), Some(ms(0)), "the only voter");
        set_voters(vec![2, 3, 4, 5]);
        for (node, at) in [(1, 90), (2, 10), (3, 50), (9, 95)] {
            followers.alive(RaftId::new(node), term, ms(at));
        }
        assert_eq!(followers.quorum_age(term, ms(100)), Some(ms(90)), "3 of 5: this node, 2, 3");
        followers.alive(RaftId::new(4), term, ms(70));
        assert_eq!(followers.quorum_age(term, ms(100)), Some(ms(50)));
        assert_eq!(followers.quorum_age(Term::new(2), ms(100)), None);
    }

    #[test]
    fn a_majority_has_an_entry_when_the_middle_voter_has_it() {
        let followers = Followers::default();
        let (me, place) = (RaftId::new(1), at(1, 7));
        assert_eq!(followers.milestones(me, place), (None, None));
        followers.set_members(vec![NODE, OTHER], |_| true);
        followers.durable(NODE, place, ms(0), ms(20));
        assert_eq!(followers.milestones(me, place), (None, None), "one of three");
        followers.durable(OTHER, place, ms(0), ms(30));
        assert_eq!(followers.milestones(me, place), (None, Some(ms(30))), "both followers");
        followers.durable(me, place, ms(0), ms(5));
        assert_eq!(followers.milestones(me, place), (Some(ms(5)), Some(ms(20))));
        followers.set_members(vec![], |_| true);
        assert_eq!(followers.milestones(me, place), (Some(ms(5)), Some(ms(5))), "the only voter");
    }

    #[test]
    fn a_pace_is_the_median_of_the_last_seconds() {
        let followers = Followers::default();
        let took = |at, took| followers.durable(NODE, self::at(1, at), ms(at - took), ms(at));
        assert_eq!(followers.pace(NODE, ms(0)), None);
        for (at, duration) in [(901, 900), (910, 900), (5900, 3), (5901, 990)] {
            took(at, duration);
        }
        assert_eq!(followers.pace(NODE, ms(5901)), Some(ms(900)));
        assert_eq!(followers.pace(NODE, ms(5911)), None, "too few are recent");
        took(5912, 2);
        assert_eq!(followers.pace(NODE, ms(5912)), Some(ms(3)));
    }

    #[test]
    fn memory_is_bounded_rc2() {
        let followers = Followers::default();
        for index in 0..2 * REPORTS_KEPT as u64 {
            followers.durable(NODE, at(1, index), ms(0), ms(index));
        }
        let board = followers.board();
        let follower = &board.members[&NODE];
        assert_eq!((follower.reached.0.len(), follower.paces.len()), (REPORTS_KEPT, PACES_KEPT));
        drop(board);
        let newest = 2 * REPORTS_KEPT as u64 - 1;
        assert_eq!(followers.reached(NODE, at(1, newest)), Some(ms(newest)));
    }

    #[test]
    fn what_a_member_has_acknowledged_never_goes_back_rc3() {
        let followers = Followers::default();
        followers.learn([(NODE, at(2, 10)), (OTHER, at(1, 7))]);
        followers.learn([(NODE, at(1, 9)), (OTHER, at(3, 11))]);
        assert_eq!(followers.acknowledged_by(NODE), Some(at(2, 10)));
        assert_eq!(followers.acknowledged_by(OTHER), Some(at(3, 11)));
        followers.set_members(vec![], |node| node == OTHER);
        assert_eq!(followers.acknowledged(), [(OTHER, at(3, 11))]);
    }

    #[test]
    fn a_snapshot_is_under_way_until_its_sending_ends() {
        let followers = Followers::default();
        let sending = followers.send(NODE, Transfer::new(40, 100));
        let other = followers.send(OTHER, Transfer::new(30, 100));
        assert!(sending.advance(50, 0) && sending.advance(50, 1) && !sending.advance(50, 1));
        assert_eq!(followers.snapshot_to(NODE).map(|it| (it.received, it.decoded)), Some((50, 1)));
        drop((sending, other));
        assert_eq!(followers.snapshot_to(NODE), None);
    }

    #[test]
    fn entries_after_a_snapshot_stay_until_its_follower_has_caught_up_or_is_gone() {
        let followers = Followers::default();
        let needless = |upto, now| followers.needless(Index::new(upto), now, true).get();
        let ms = Duration::from_millis;
        followers.appended.came(Index::new(1), Index::new(100), ms(0), 100);
        assert_eq!(needless(90, ms(0)), 90);
        let sending = followers.send(NODE, Transfer::new(40, 100));
        assert_eq!(needless(30, ms(0)), 30);
        assert_eq!(needless(90, ms(60_000)), 40, "however long it takes");
        assert_eq!(followers.needless(Index::new(90), ms(60_000), false).get(), 40);
        followers.installed(NODE, at(1, 40), ms(60_000), ms(60_001));
        drop(sending);
        // It still needs all entries after 40, also if the leader has made no newer snapshot.
        assert_eq!((needless(20, ms(60_002)), needless(90, ms(60_002))), (20, 40));
        followers.durable(NODE, at(1, 70), ms(60_003), ms(60_004));
        assert_eq!((needless(50, ms(60_005)), needless(90, ms(60_005))), (50, 70));
        assert_eq!(needless(90, ms(80_000)), 90, "it has stored nothing for too long");
        drop(followers.send(NODE, Transfer::new(80, 100)));
        followers.durable(NODE, at(1, 100), ms(80_003), ms(80_004));
        assert_eq!(needless(90, ms(80_005)), 90);
        followers.appended.came(Index::new(101), Index::new(200), ms(80_006), 100);
        assert_eq!(needless(190, ms(80_007)), 190, "it had caught up");
    }
}
