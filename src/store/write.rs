//! Writes: admits them, checks capacity, proposes them, and builds the receipt.
//!
//! Keeps invariants ST1 and ST2, listed in `mod.rs`.

use std::time::Duration;

use bitacora_consensus::error::ProposeError;
use bitacora_consensus::raft::Committed;
use bitacora_state::command::{Command, Format, Growth, Operation, Outcome, Principal, Proposal};
use bitacora_telemetry::metrics::WritePhase;
use bitacora_telemetry::traces::TraceId;
use bitacora_telemetry::{Span, TraceContext};
use bitacora_types::{Position, TokenId};
use tokio::time::Instant;

use super::admission::AdmissionPermit;
use super::error::{Shortage, StoreError};
use super::{Ack, Role, Route, SpaceLevel, Store};

/// Maximum entries that may wait for this node's disk or those of a majority; above it, writes are
/// refused. Half of what the log's queue holds. `proposals_max_bytes` limits their bytes.
const DISK_BACKLOG_MAX: u64 = 8192;
const DISKS_BEHIND: &str = "its disk, or those of a majority, cannot keep up";
/// At `state_max_bytes`, keys with a lease may take this part of it in addition. Clients need locks
/// and leases to free space.
const LEASED_SHARE: u64 = 64;
/// Pause before a stream checks again whether the disk is still behind.
const ROOM_RETRY: Duration = Duration::from_millis(5);

/// How many voters must have a write on disk before it is acknowledged, if a majority is not enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// Every voter.
    All,
    /// This many.
    Exactly(u64),
    /// This many followers and the leader, but at least a majority. This is the legacy API's rule.
    Followers(u64),
}

/// The options of a write.
#[derive(Debug, Clone)]
pub struct WriteOptions {
    /// The token of the request.
    pub by: Option<Principal>,
    /// How many voters must have the write on disk; `None`: a majority.
    pub acks: Option<Acks>,
    /// The trace context of the request.
    pub trace: Option<TraceContext>,
    /// The deadline.
    pub deadline: Instant,
}

/// An applied write, and which nodes have it on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// Its index and term.
    pub position: Position,
    /// What the write did.
    pub outcome: Outcome,
    /// The write was applied before, and this request is a retry.
    pub is_repeated: bool,
    /// One for each voter, ordered by name.
    pub acks: Vec<Ack>,
    /// The size of a majority.
    pub quorum: usize,
    /// The trace of the request.
    pub trace: Option<TraceId>,
}

/// The error for a command that changed nothing.
pub fn rejection(outcome: &Outcome, is_batch: bool) -> Option<StoreError> {
    match outcome {
        Outcome::Rejected { operation, actual } => {
            // Clients count operations from 1.
            let operation = is_batch.then(|| operation.saturating_add(1));
            Some(StoreError::PreconditionFailed { operation, actual: *actual })
        }
        Outcome::TxnFailed(why) => Some(StoreError::TxnFailed(why.clone())),
        Outcome::OtherWrite => Some(StoreError::OtherWrite),
        Outcome::Cancelled => Some(StoreError::WriteCancelled),
        Outcome::Denied(why) => Some(StoreError::NotAllowed(why.clone())),
        _ => None,
    }
}

impl Store {
    /// Admits writes with about `bytes` bytes in total, which this node proposes or forwards. They
    /// count as in flight until the guard is dropped.
    ///
    /// # Errors
    /// [`StoreError::Overloaded`], [`StoreError::ShuttingDown`].
    pub fn admit(&self, writes: usize, bytes: usize) -> Result<AdmissionPermit<'_>, StoreError> {
        // A follower only forwards. While it starts, its whole log may look uncommitted.
        if self.is_disk_behind(1) && self.status().role == Role::Leader {
            return Err(StoreError::Overloaded { what: DISKS_BEHIND });
        }
        self.inner.admission.admit(writes, bytes)
    }

    /// Whether the entries or bytes that wait for disks have reached their limit; with a divisor of 2,
    /// half of it.
    fn is_disk_behind(&self, part: u64) -> bool {
        let waits = self.inner.consensus.raft.disk_backlog();
        waits.entries.saturating_mul(part) >= DISK_BACKLOG_MAX
            || waits.bytes.saturating_mul(part) >= self.inner.in_flight_max_bytes
    }

    /// Like [`Store::admit`], but for a stream: waits instead of refusing, at most half of the time
    /// until `deadline`. Streams have limits of their own and take nothing from other requests.
    ///
    /// # Errors
    /// [`StoreError::Overloaded`], [`StoreError::ShuttingDown`]; after [`StoreError::NotLeader`]
    /// the caller must route again.
    pub async fn admit_in_turn(
        &self,
        writes: usize,
        bytes: usize,
        deadline: Instant,
    ) -> Result<AdmissionPermit<'_>, StoreError> {
        // The other half of the time is for the write. A write that begins at the last moment would
        // only end with an unknown outcome.
        let now = Instant::now();
        let turn = now + deadline.saturating_duration_since(now) / 2;
        // Streams wait earlier than other requests are refused, so that streams do not block the
        // others.
        while self.is_disk_behind(2) {
            if !matches!(self.route_now(), Some(Route::Here)) {
                return Err(StoreError::NotLeader);
            }
            if Instant::now() + ROOM_RETRY >= turn {
                return Err(StoreError::Overloaded { what: DISKS_BEHIND });
            }
            tokio::time::sleep(ROOM_RETRY).await;
        }
        self.inner.admission.admit_in_turn(writes, bytes, turn).await
    }

    /// Proposes a command and waits until it is applied and enough voters have it on disk. Call
    /// this only if [`Store::route`] has returned [`Route::Here`].
    ///
    /// # Errors
    /// [`StoreError::outcome`] says what became of the write. After [`StoreError::NotLeader`] the
    /// caller must route again, because leadership has changed.
    #[tracing::instrument(name = "kv.write", skip_all)]
    pub async fn write(
        &self,
        _admitted: &AdmissionPermit<'_>,
        command: &Command,
        how: &WriteOptions,
    ) -> Result<Receipt, StoreError> {
        let written = self.write_within(command, how).await;
        if let Err(error) = &written {
            Span::now().fail(error.code().as_str());
        }
        written
    }

    async fn write_within(
        &self,
        command: &Command,
        how: &WriteOptions,
    ) -> Result<Receipt, StoreError> {
        let (wanted, deadline) = (self.wanted_acks(how.acks)?, how.deadline);
        self.check_rights(how.by.as_ref(), command)?;
        self.check_capacity(command)?;
        self.require_format(command.format(), deadline).await?;
        let is_batch = matches!(command.inner(), Command::Txn(_));
        let cancels = matches!(command, Command::Cancel { .. });
        let proposal = self.proposal(how.by.clone(), command.clone());
        // The write is in flight until enough voters have it, so a leadership transfer waits for them.
        let raft = &self.inner.consensus.raft;
        let _in_flight = (wanted > 0).then(|| raft.hold_leadership());
        let span = Span::now().context();
        let proposed = self.inner.consensus.propose(&proposal, span);
        let committed = tokio::time::timeout_at(deadline, proposed).await;
        let mut committed = committed.unwrap_or_else(|_| Err(ProposeError::late()))?;
        // Nodes that have this entry also have the earlier entry, which did the write.
        let done_at = match std::mem::replace(&mut committed.outcome, Outcome::Nothing) {
            Outcome::Repeated { position, outcome } => {
                committed.outcome = *outcome;
                Some(position)
            }
            outcome => {
                committed.outcome = outcome;
                None
            }
        };
        let applied_at = committed.phases.applied_at;
        // The response to a cancellation says what became of the write.
        let is_answer = cancels && !matches!(committed.outcome, Outcome::Denied(_));
        if !is_answer && let Some(rejected) = rejection(&committed.outcome, is_batch) {
            self.describe(&committed);
            self.observe_respond(applied_at);
            return Err(rejected);
        }
        let enough = match wanted {
            0 => true,
            _ => Box::pin(raft.wait_for_acks(&committed, wanted, deadline)).await,
        };
        self.describe(&committed);
        raft.log_confirmations(committed.position, wanted);
        let mut receipt = self.receipt(committed, how.trace.map(|trace| trace.trace));
        receipt.is_repeated = done_at.is_some();
        receipt.position = done_at.unwrap_or(receipt.position);
        self.observe_respond(applied_at);
        if enough {
            return Ok(receipt);
        }
        Err(StoreError::AcksMissing { receipt: Box::new(receipt) })
    }

    /// Proposes operations in order, each as its own entry, and waits until a majority has them on
    /// disk and they are applied, at most until `deadline`. Call this only if [`Store::route`] has
    /// returned [`Route::Here`].
    ///
    /// # Errors
    /// An error of the whole call means that nothing happened. The error of a single operation
    /// means the same as in [`Store::write`].
    pub async fn write_each(
        &self,
        _admitted: &AdmissionPermit<'_>,
        operations: Vec<Operation>,
        by: Option<Principal>,
        deadline: Instant,
    ) -> Result<Vec<Result<Position, StoreError>>, StoreError> {
        let commands: Vec<Command> = operations.into_iter().map(Command::from).collect();
        // If space is low, only deletes are accepted. A single put then refuses the whole group:
        // a client that moves keys must not lose them.
        commands.iter().try_for_each(|command| self.check_capacity(command))?;
        let format = commands.iter().map(Command::format).max().unwrap_or_default();
        self.require_format(format, deadline).await?;
        let (wall_unix_ms, origin) = (self.inner.os.clock.wall_unix_ms(), &self.inner.me);
        let stamp =
            |command| Proposal { wall_unix_ms, origin: origin.clone(), by: by.clone(), command };
        let proposals = commands.into_iter().map(stamp);
        let decided = self.inner.consensus.propose_all(proposals, deadline).await?;
        let answer = |decided| match decided {
            Ok((position, outcome)) => rejection(&outcome, false).map_or(Ok(position), Err),
            Err(error) => Err(StoreError::from(error)),
        };
        Ok(decided.into_iter().map(answer).collect())
    }

    /// A command of this node, with the token of the client that has requested it.
    pub(super) fn proposal(&self, by: Option<Principal>, command: Command) -> Proposal {
        Proposal { wall_unix_ms: self.wall_unix_ms(), origin: self.inner.me.clone(), by, command }
    }

    /// Refuses what the token of the client does not allow. The state checks this again.
    ///
    /// # Errors
    /// [`StoreError::NotAllowed`].
    pub fn check_rights(
        &self,
        by: Option<&Principal>,
        command: &Command,
    ) -> Result<(), StoreError> {
        let Some(by) = by.filter(|by| by.token != TokenId::ADMIN) else { return Ok(()) };
        let denied = self.inner.consensus.raft.with_state(|state| state.denied(by.token, command));
        denied.map_or(Ok(()), |denied| Err(StoreError::NotAllowed(denied)))
    }

    /// Whether the token of the client allows an operation.
    ///
    /// # Errors
    /// [`StoreError::NotAllowed`].
    pub fn check_operation(
        &self,
        by: Option<&Principal>,
        operation: &Operation,
    ) -> Result<(), StoreError> {
        by.map_or(Ok(()), |by| self.check_rights(Some(by), &Command::from(operation.clone())))
    }

    /// Makes sure that all members can read commands of this format (UP1).
    async fn require_format(&self, format: Format, deadline: Instant) -> Result<(), StoreError> {
        if format > Format::OLDEST {
            Box::pin(self.inner.consensus.upgrade(format, deadline)).await?;
        }
        Ok(())
    }

    /// Refuses writes if the disks or the state are full. Checked before the proposal, because the
    /// outcome of a write that fails later is unknown.
    fn check_capacity(&self, command: &Command) -> Result<(), StoreError> {
        let intake = self.inner.consensus.disks.intake();
        if matches!(intake.room, SpaceLevel::Enough) && !self.is_state_full() {
            return Ok(());
        }
        // A repeated write changes nothing. It gets the outcome of the first one.
        let is_known = |id| self.inner.consensus.raft.with_state(|state| state.write(id).is_some());
        let growth = match command {
            Command::Once { id, .. } if is_known(id) => Growth::None,
            command => command.growth(),
        };
        let max = self.inner.state_max_bytes;
        let with_reserve = max.saturating_add(max / LEASED_SHARE);
        let has_reserve = || self.inner.consensus.raft.state_bytes() < with_reserve;
        match intake.room {
            SpaceLevel::Enough | SpaceLevel::Deletes if growth == Growth::None => Ok(()),
            SpaceLevel::Enough if growth == Growth::Leased && has_reserve() => Ok(()),
            SpaceLevel::Enough => Err(StoreError::StateFull { max }),
            SpaceLevel::Deletes | SpaceLevel::Reserve => {
                Err(StoreError::DiskFull { short: Shortage(intake.short) })
            }
        }
    }

    /// Adds to the span where the write is in the log, and when each node had it on disk.
    fn describe(&self, committed: &Committed) {
        let span = Span::now();
        if !span.is_recorded() {
            return;
        }
        span.set("bitacora.raft.index", committed.position.index.get());
        span.set("bitacora.raft.term", committed.position.term.get());
        self.inner
            .consensus
            .raft
            .batch_span(committed)
            .into_iter()
            .for_each(|batch| span.link(batch));
        let (phases, now) = (&committed.phases, self.inner.os.clock.monotonic());
        let ago = |at: Duration| now.saturating_sub(at);
        span.event("proposed", ago(phases.proposed_at));
        span.event("in the leader's log", ago(phases.appended_at));
        for ack in self.inner.consensus.raft.acks(committed).0 {
            if let Some(after) = ack.after {
                let durable = format!("durable on {}", ack.member.name);
                span.event(durable, ago(phases.proposed_at.saturating_add(after)));
            }
        }
        span.event("committed", ago(phases.replicated_at));
        span.event("applied", ago(phases.applied_at));
    }

    fn observe_respond(&self, applied_at: Duration) {
        let took = self.inner.os.clock.monotonic().saturating_sub(applied_at);
        self.inner.metrics.api.write_phases.observe(WritePhase::Respond, took);
    }

    fn wanted_acks(&self, acks: Option<Acks>) -> Result<usize, StoreError> {
        // A committed entry is on the disks of a majority, so there is nothing more to wait for.
        let Some(acks) = acks else { return Ok(0) };
        let status = self.inner.consensus.raft.status();
        let (quorum, voters) = (status.quorum, status.voters());
        let wanted = match acks {
            Acks::All => return Ok(voters),
            Acks::Exactly(wanted) => wanted,
            Acks::Followers(followers) => followers.saturating_add(1).max(quorum as u64),
        };
        match usize::try_from(wanted) {
            Ok(wanted) if (quorum..=voters).contains(&wanted) => Ok(wanted),
            _ => Err(StoreError::BadAcks { wanted, quorum, voters }),
        }
    }

    fn receipt(&self, committed: Committed, trace: Option<TraceId>) -> Receipt {
        let (acks, quorum) = self.inner.consensus.raft.acks(&committed);
        let Committed { position, outcome, .. } = committed;
        Receipt { position, outcome, is_repeated: false, acks, quorum, trace }
    }
}
