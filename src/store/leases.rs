//! The leader expires a lease when its client sends no keep-alive in time.
//!
//! The leader keeps the deadlines in memory and proposes a revocation as a command. A new
//! leader does not know which clients are alive, so it gives each lease its full TTL again, until
//! the leader before it reports what was left (`lease_handover` in `consensus`). Time counts only
//! up to the last response of a majority. So a lease may last longer than its TTL, but never
//! shorter.
//!
//! # Invariants
//! - A lease expires only after its TTL has passed without a confirmed keep-alive, while this
//!   node led a majority and ran without a pause.
//! - After its revocation was proposed, a lease accepts no more keep-alives from this leader.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use bitacora_consensus::RemainingLease;
use bitacora_consensus::error::ProposeError;
use bitacora_os::{LockGuard, lock};
use bitacora_state::command::txn::TxnOp;
use bitacora_state::command::{Annotation, Command, Principal};
use bitacora_state::{Lease, Owner, StateView};
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::{Index, Key, LeaseId, Term, whole_ms};
use itertools::Itertools as _;

use super::{Role, Store, StoreError};

/// How often the leader checks for expired leases.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How much time counts from one poll to the next, besides a heartbeat interval: [`POLL_INTERVAL`]
/// and a little more. If the responses of a majority are further apart, this node was cut off or
/// suspended, and clients could not reach it.
const CLOCK_STEP_MAX: Duration = Duration::from_millis(150);
/// Maximum new leases that get a deadline in one poll. More would delay other work.
const NEW_LEASES_PER_POLL_MAX: usize = 10_000;
/// How many leases are revoked in one entry, and about how many keys. While it is applied, other
/// requests wait.
const EXPIRY_BATCH_MAX: usize = 256;
const EXPIRY_BATCH_KEYS_MAX: u32 = 10_000;
/// Maximum time to wait until a revocation is committed.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The deadlines of all leases.
#[derive(Debug, Default)]
pub(super) struct LeaseDeadlines {
    /// The term for which they count.
    term: Term,
    /// When this node sent the newest message that a majority has acknowledged, on its monotonic
    /// clock.
    quorum_contact: Duration,
    /// The clock of the deadlines: how long this node has led a majority.
    leader_time: Duration,
    /// How far the clock is behind: the age of `quorum_contact` when it last advanced.
    lag: Duration,
    /// The newest lease that has got a deadline: the index of its grant, and its id.
    newest: Option<(Index, LeaseId)>,
    by_id: BTreeMap<LeaseId, Deadline>,
    by_deadline: BTreeSet<(Duration, LeaseId)>,
    /// Leases that this leader has proposed to revoke, each with the index of its grant.
    expiring: BTreeMap<LeaseId, Index>,
}

#[derive(Debug, Clone, Copy)]
struct Deadline {
    at: Duration,
    granted: Index,
    source: DeadlineSource,
}

/// What has last set a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeadlineSource {
    /// This leader has seen the lease for the first time, and has given it its full TTL.
    Grant,
    /// The previous leader has reported what was left.
    Handover,
    /// This leader has accepted a keep-alive.
    KeepAlive,
}

/// A lease to revoke.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ExpiredLease {
    id: LeaseId,
    /// The index of its grant, which tells it from a later lease with the same id.
    granted: Index,
}

/// The lease `id`, if it is still the one that the entry `granted` has created.
fn find_lease(view: &StateView, id: LeaseId, granted: Index) -> Option<Lease> {
    view.lease(id).filter(|lease| lease.granted == granted)
}

impl LeaseDeadlines {
    /// Advances the clock, and gives each new lease its TTL. In a new term, all leases are new.
    ///
    /// `now` must be later than the requests for the leases in `view`. Otherwise these leases would
    /// expire early.
    fn advance(
        &mut self,
        view: &StateView,
        term: Term,
        now: Duration,
        quorum_contact: Duration,
        heartbeat: Duration,
    ) {
        if term != self.term {
            self.clear();
            // What was proposed in an earlier term is decided before a leader serves reads.
            self.expiring.clear();
        }
        self.term = term;

        let step = quorum_contact
            .saturating_sub(self.quorum_contact)
            .min(heartbeat.saturating_add(CLOCK_STEP_MAX));
        self.leader_time = self.leader_time.saturating_add(step);
        // After a change of the voters, the response of a majority may be an older one.
        self.quorum_contact = self.quorum_contact.max(quorum_contact);
        self.lag = now.saturating_sub(self.quorum_contact);

        self.add_new_leases(view);
        self.forget_revoked_leases(view);
    }

    fn add_new_leases(&mut self, view: &StateView) {
        let new_leases = view.leases_granted_after(self.newest);
        for (id, lease) in new_leases.take(NEW_LEASES_PER_POLL_MAX) {
            self.newest = Some((lease.granted, id));
            let is_known = self
                .by_id
                .get(&id)
                .is_some_and(|deadline| deadline.granted == lease.granted);
            if !is_known && !self.is_expiring(id, lease) {
                let ttl = Duration::from_millis(lease.ttl_ms);
                self.set(id, lease.granted, ttl, DeadlineSource::Grant);
            }
        }
    }

    /// Drops the deadlines of leases that clients have revoked. This scans all deadlines, so it
    /// waits until most of them are obsolete.
    fn forget_revoked_leases(&mut self, view: &StateView) {
        let deadlines_max = view
            .leases_len()
            .saturating_mul(2)
            .saturating_add(NEW_LEASES_PER_POLL_MAX);
        if self.by_id.len() <= deadlines_max {
            return;
        }
        self.by_id
            .retain(|id, deadline| find_lease(view, *id, deadline.granted).is_some());
        self.by_deadline = self
            .by_id
            .iter()
            .map(|(id, deadline)| (deadline.at, *id))
            .collect();
    }

    fn clear(&mut self) {
        self.newest = None;
        self.by_id.clear();
        self.by_deadline.clear();
    }

    /// The present, on the clock of the deadlines. A TTL counts from here: after a change of the
    /// voters, the last contact with a majority can be older than a confirmed request.
    fn now(&self) -> Duration {
        self.leader_time.saturating_add(self.lag)
    }

    /// Sets the remaining time of a lease.
    fn set(&mut self, id: LeaseId, granted: Index, remaining: Duration, source: DeadlineSource) {
        // A lease that has expired already must not get the lag from each leader.
        let at = if remaining.is_zero() {
            self.leader_time
        } else {
            self.now().saturating_add(remaining)
        };
        let deadline = Deadline {
            at,
            granted,
            source,
        };
        if let Some(before) = self.by_id.insert(id, deadline) {
            self.by_deadline.remove(&(before.at, id));
        }
        self.by_deadline.insert((at, id));
    }

    /// What is left of the leases from an id on, at the monotonic time `now`.
    fn report(&self, from: LeaseId, now: Duration) -> impl Iterator<Item = RemainingLease> {
        let elapsed = now
            .saturating_sub(self.quorum_contact)
            .min(POLL_INTERVAL + CLOCK_STEP_MAX);
        let running = self
            .by_id
            .range(from..)
            .map(move |(id, Deadline { at, granted, .. })| {
                let remaining = at.saturating_sub(self.leader_time).saturating_sub(elapsed);
                // Rounded up, so that only an expired lease has 0.
                let remaining_ms = whole_ms(remaining) + u64::from(!remaining.is_zero());
                RemainingLease {
                    id: *id,
                    granted: *granted,
                    remaining_ms,
                }
            });
        let expired = self.expiring.range(from..);
        let expired = expired.map(|(id, granted)| RemainingLease {
            id: *id,
            granted: *granted,
            remaining_ms: 0,
        });
        running.merge_by(expired, |one, other| one.id < other.id)
    }

    /// Shortens the leases that had no keep-alive in this term to what the leader before had left.
    fn inherit(&mut self, view: &StateView, leases: &[RemainingLease]) {
        for reported in leases {
            let id = reported.id;
            let Some(lease) = find_lease(view, id, reported.granted) else {
                continue;
            };
            let is_renewed = self
                .by_id
                .get(&id)
                .is_some_and(|deadline| deadline.source == DeadlineSource::KeepAlive);
            let remaining = Duration::from_millis(reported.remaining_ms);
            if !is_renewed && remaining < self.remaining(id, lease) {
                self.set(id, reported.granted, remaining, DeadlineSource::Handover);
            }
        }
    }

    /// Returns the next batch of expired leases. It includes those whose revocation is not
    /// confirmed yet.
    fn expired(&mut self, view: &StateView) -> Vec<ExpiredLease> {
        let mut keys = 0_u32;
        while self.expiring.len() < EXPIRY_BATCH_MAX && keys < EXPIRY_BATCH_KEYS_MAX {
            let Some(id) = self.pop_due() else { break };
            let Some(deadline) = self.by_id.remove(&id) else {
                continue;
            };
            // A client may have revoked it, or its key is gone.
            if let Some(lease) = find_lease(view, id, deadline.granted) {
                keys = keys.saturating_add(lease.key_count);
                self.expiring.insert(id, lease.granted);
            }
        }
        self.expiring
            .iter()
            .map(|(&id, &granted)| ExpiredLease { id, granted })
            .collect()
    }

    /// Removes the earliest deadline from `by_deadline` if it has passed, and returns its lease.
    fn pop_due(&mut self) -> Option<LeaseId> {
        let &(at, id) = self.by_deadline.first()?;
        if at > self.leader_time {
            return None;
        }
        self.by_deadline.pop_first();
        Some(id)
    }

    /// Call this when the revocation of these leases is committed. Until then, they are reported as
    /// expired each time.
    fn confirm_revoked(&mut self, leases: &[ExpiredLease]) {
        self.expiring
            .retain(|&id, &mut granted| !leases.contains(&ExpiredLease { id, granted }));
    }

    fn is_expiring(&self, id: LeaseId, lease: Lease) -> bool {
        // A client may have granted another lease with the same id.
        self.expiring.get(&id) == Some(&lease.granted)
    }

    fn remaining(&self, id: LeaseId, lease: Lease) -> Duration {
        if self.is_expiring(id, lease) {
            return Duration::ZERO;
        }
        let ttl = Duration::from_millis(lease.ttl_ms);
        match self.by_id.get(&id) {
            // After a pause, the clock does not count all of its lag.
            Some(deadline) => deadline.at.saturating_sub(self.now()).min(ttl),
            None => ttl,
        }
    }
}

/// A lease, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseReport {
    pub id: LeaseId,
    /// How long it lasts without a keep-alive.
    pub ttl: Duration,
    /// How much of this is left.
    pub remaining: Duration,
    /// How many keys it has.
    pub keys_len: u32,
    /// Some of them, in order.
    pub keys: Vec<Key>,
    /// Who has granted it.
    pub owner: Owner,
}

impl LeaseReport {
    fn new(id: LeaseId, lease: Lease, remaining: Duration) -> Self {
        let ttl = Duration::from_millis(lease.ttl_ms);
        Self {
            id,
            ttl,
            remaining,
            keys_len: lease.key_count,
            keys: Vec::new(),
            owner: lease.owner,
        }
    }
}

impl Store {
    /// Starts the task that revokes expired leases while this node leads.
    pub fn spawn_lease_expiry_task(&self, tasks: &Tasks) {
        tasks.spawn_until_stopped("leases", OnError::StopNode, self.clone().run_lease_expiry());
        self.spawn_lease_handover_task(tasks);
    }

    /// Reports this node's deadlines to its successors, and asks its predecessors for theirs.
    fn spawn_lease_handover_task(&self, tasks: &Tasks) {
        let raft = self.inner.consensus.raft.clone();
        let leases = self.inner.leases.clone();
        let clock = self.inner.os.clock.clone();
        raft.set_lease_source(move |term, from, limit| {
            let deadlines = lock(&leases);
            if deadlines.term != term {
                return Vec::new();
            }
            deadlines
                .report(from, clock.monotonic())
                .take(limit)
                .collect()
        });
        tasks.spawn_until_stopped(
            "lease-handover",
            OnError::StopNode,
            self.clone().inherit_deadlines(),
        );
    }

    /// Asks the predecessors for their deadlines, once in each term that this node leads.
    /// Cancel-safe: the deadlines are only kept in memory.
    async fn inherit_deadlines(self) {
        let raft = &self.inner.consensus.raft;
        let mut queried = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let term = self
                .advance_deadlines()
                .map(|(deadlines, _)| deadlines.term);
            let Some(term) = term.filter(|term| queried != Some(*term)) else {
                continue;
            };
            queried = Some(term);
            let inherit = |leases: &[RemainingLease]| {
                if let Some((mut deadlines, view)) = self.advance_deadlines()
                    && deadlines.term == term
                {
                    deadlines.inherit(&view, leases);
                }
            };
            raft.query_previous_leases(term, inherit).await;
        }
    }

    /// Cancel-safe: if a revocation is lost, the next leader proposes it again.
    async fn run_lease_expiry(self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.revoke_expired_leases().await;
        }
    }

    async fn revoke_expired_leases(&self) {
        loop {
            let expired = match self.advance_deadlines() {
                Some((mut deadlines, view)) => deadlines.expired(&view),
                None => return,
            };
            if expired.is_empty() {
                return;
            }
            // After an error or too long a time, the proposal may still be in the log. The next
            // poll proposes the same again.
            let done = tokio::select! {
                done = tokio::time::timeout(PROPOSE_TIMEOUT, self.revoke(&expired)) => done,
                never = self.keep_deadlines_current() => match never {},
            };
            let Ok(Ok(())) = done else { return };
            lock(&self.inner.leases).confirm_revoked(&expired);
        }
    }

    /// Keeps the deadlines up to date while a slow disk writes a revocation. Clients reach
    /// this leader meanwhile, so the time counts.
    async fn keep_deadlines_current(&self) -> Infallible {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            drop(self.advance_deadlines());
        }
    }

    async fn revoke(&self, leases: &[ExpiredLease]) -> Result<(), ProposeError> {
        let revoke = |lease: &ExpiredLease| TxnOp::Revoke {
            lease: lease.id,
            granted: Some(lease.granted),
        };
        let ops: Vec<TxnOp> = leases.iter().map(revoke).collect();
        let proposal = self.build_proposal(None, Annotation::default(), Command::Txn(ops.into()));
        self.inner.consensus.propose(&proposal, None).await?;
        Ok(())
    }

    /// Advances the clock of the leases to the last contact with a majority, and gives new leases
    /// their deadlines. Returns the deadlines and the state, or `None` if this node leads no
    /// majority.
    fn advance_deadlines(&self) -> Option<(LockGuard<'_, LeaseDeadlines>, StateView)> {
        let raft = &self.inner.consensus.raft;
        let mut deadlines = lock(&self.inner.leases);
        let status = raft.status();
        if status.role != Role::Leader {
            // Only the leader of the next term asks for the deadlines. Later they are useless.
            if status.term.get() > deadlines.term.get().saturating_add(1) {
                deadlines.clear();
            }
            return None;
        }

        // The view is taken before the time is read, so all its leases were granted by then.
        let view = raft.view();
        let now = self.monotonic_now();
        let quorum_age = raft
            .followers()
            .time_since_quorum_contact(status.term, now)?;
        if quorum_age >= self.leader_lease() {
            return None;
        }
        let quorum_contact = now.saturating_sub(quorum_age);
        let heartbeat = self.timing().heartbeat_interval;
        deadlines.advance(&view, status.term, now, quorum_contact, heartbeat);
        Some((deadlines, view))
    }

    /// Gives a lease its full TTL again. Call this on the leader, after
    /// [`Store::confirm_leadership`].
    ///
    /// # Errors
    /// [`StoreError::NoSuchLease`] if it has expired or was revoked,
    /// [`StoreError::PermissionDenied`] if the principal may not use it, and
    /// [`StoreError::NotLeader`] if this node leads no majority.
    pub fn keep_alive(
        &self,
        principal: Option<&Principal>,
        id: LeaseId,
    ) -> Result<LeaseReport, StoreError> {
        let (mut deadlines, view) = self.advance_deadlines().ok_or(StoreError::NotLeader)?;
        Self::check_lease_rights(&view, principal, id)?;
        let lease = view
            .lease(id)
            .filter(|lease| !deadlines.is_expiring(id, *lease));
        let lease = lease.ok_or(StoreError::NoSuchLease(id))?;
        let ttl = Duration::from_millis(lease.ttl_ms);
        deadlines.set(id, lease.granted, ttl, DeadlineSource::KeepAlive);
        Ok(LeaseReport::new(id, lease, ttl))
    }

    /// Up to `limit` leases from the id `from` on, each with up to `keys_max` of its keys. Call
    /// this on the leader.
    ///
    /// # Errors
    /// [`StoreError::NotLeader`] if this node leads no majority.
    pub fn leases(
        &self,
        from: Option<LeaseId>,
        limit: usize,
        keys_max: usize,
    ) -> Result<Vec<LeaseReport>, StoreError> {
        let (deadlines, view) = self.advance_deadlines().ok_or(StoreError::NotLeader)?;
        let report = |(id, lease): (LeaseId, Lease)| {
            let report = LeaseReport::new(id, lease, deadlines.remaining(id, lease));
            LeaseReport {
                keys: view.lease_keys(id).take(keys_max).cloned().collect(),
                ..report
            }
        };
        Ok(view.leases(from).take(limit).map(report).collect())
    }
}

#[cfg(test)]
mod tests {
    use bitacora_state::State;
    use bitacora_state::command::Proposal;
    use bitacora_types::Position;

    use super::*;

    const TERM: Term = Term::new(1);
    const HEARTBEAT: Duration = Duration::from_millis(100);

    /// A state with one lease, which lasts 500 ms.
    fn one_lease() -> (StateView, ExpiredLease) {
        let id = LeaseId::new(7).unwrap();
        let term = TERM;
        let index = Index::new(1);
        let grant = TxnOp::Grant {
            lease: Some(id),
            ttl_ms: 500,
        };
        let command = Command::Txn(vec![grant].into());
        let origin = "node1".parse().unwrap();
        let mut state = State::new();
        let proposal = Proposal {
            wall_unix_ms: 0,
            origin,
            principal: None,
            annotation: Annotation::default(),
            command,
        };
        state
            .apply(Position { term, index }, Some(proposal))
            .unwrap();
        (state.view(), ExpiredLease { id, granted: index })
    }

    /// Polls after a majority has acknowledged messages of these times, in milliseconds. Returns
    /// the leases that have expired by then.
    fn advance_to(
        deadlines: &mut LeaseDeadlines,
        view: &StateView,
        times_ms: impl IntoIterator<Item = u64>,
    ) -> Vec<ExpiredLease> {
        for ms in times_ms {
            let now = Duration::from_millis(ms);
            deadlines.advance(view, TERM, now, now, HEARTBEAT);
        }
        deadlines.expired(view)
    }

    #[test]
    fn a_revocation_is_proposed_until_it_is_committed() {
        let (view, lease) = one_lease();
        let mut deadlines = LeaseDeadlines::default();
        assert_eq!(advance_to(&mut deadlines, &view, (0..500).step_by(100)), []);
        assert_eq!(advance_to(&mut deadlines, &view, [500]), [lease]);
        assert_eq!(advance_to(&mut deadlines, &view, [600]), [lease]);
        assert_eq!(
            deadlines.remaining(lease.id, view.lease(lease.id).unwrap()),
            Duration::ZERO
        );
        deadlines.confirm_revoked(&[lease]);
        assert_eq!(advance_to(&mut deadlines, &view, [700]), []);
    }

    #[test]
    fn a_leader_inherits_the_rest_of_a_lease_unless_it_has_renewed_it() {
        let (view, lease) = one_lease();
        let mut old = LeaseDeadlines::default();
        advance_to(&mut old, &view, [0, 200, 400]);
        let rest: Vec<_> = old.report(lease.id, Duration::from_millis(450)).collect();
        for (source, expired) in [
            (DeadlineSource::Grant, vec![lease]),
            (DeadlineSource::KeepAlive, Vec::new()),
        ] {
            let mut new = LeaseDeadlines::default();
            let now = Duration::from_millis(50);
            new.advance(&view, TERM, now, Duration::ZERO, HEARTBEAT);
            new.set(lease.id, lease.granted, Duration::from_millis(500), source);
            new.inherit(&view, &rest);
            assert_eq!(advance_to(&mut new, &view, [100]), []);
            assert_eq!(advance_to(&mut new, &view, [200]), expired);
        }
    }

    #[test]
    fn a_ttl_counts_from_the_request_although_the_last_contact_is_older() {
        let (view, lease) = one_lease();
        let mut deadlines = LeaseDeadlines::default();
        advance_to(&mut deadlines, &view, [0]);
        let now = Duration::from_millis(90);
        deadlines.advance(&view, TERM, now, Duration::ZERO, HEARTBEAT);
        let ttl = Duration::from_millis(500);
        deadlines.set(lease.id, lease.granted, ttl, DeadlineSource::KeepAlive);
        assert_eq!(advance_to(&mut deadlines, &view, [200, 400, 589]), []);
        assert_eq!(advance_to(&mut deadlines, &view, [590]), [lease]);
    }

    #[test]
    fn no_more_than_its_ttl_is_left_of_a_lease() {
        let (view, lease) = one_lease();
        let mut deadlines = LeaseDeadlines::default();
        let now = Duration::from_millis(900);
        deadlines.advance(&view, TERM, now, Duration::ZERO, HEARTBEAT);
        advance_to(&mut deadlines, &view, [900]);
        let remaining = deadlines.remaining(lease.id, view.lease(lease.id).unwrap());
        assert_eq!(remaining, Duration::from_millis(500));
    }

    #[test]
    fn the_lease_clock_pauses_while_the_leader_has_no_majority() {
        let (view, lease) = one_lease();
        let mut deadlines = LeaseDeadlines::default();
        assert_eq!(
            advance_to(&mut deadlines, &view, [0, 100, 60_000, 60_100]),
            []
        );
        assert_eq!(advance_to(&mut deadlines, &view, [60_200]), [lease]);
    }

    #[test]
    fn a_lease_expires_in_time_although_heartbeats_are_rare() {
        let (view, lease) = one_lease();
        let mut deadlines = LeaseDeadlines::default();
        let rare = Duration::from_millis(500);
        deadlines.advance(&view, TERM, Duration::ZERO, Duration::ZERO, rare);
        assert_eq!(deadlines.expired(&view), []);
        deadlines.advance(&view, TERM, rare, rare, rare);
        assert_eq!(deadlines.expired(&view), [lease]);
    }
}
