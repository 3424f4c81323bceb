//! Writes: admits them, checks capacity, proposes them, and builds the receipt.

use std::time::Duration;

use bitacora_admission::Budget;
use bitacora_consensus::error::ProposeError;
use bitacora_consensus::raft::{CommittedProposal, VoterAcks};
use bitacora_os::lock;
use bitacora_state::TxnAbort;
use bitacora_state::command::txn::{Txn, TxnError};
use bitacora_state::command::{
    Annotation, Command, Outcome, Principal, Proposal, StateGrowth, Typing,
};
use bitacora_telemetry::metrics::WritePhase;
use bitacora_telemetry::traces::TraceId;
use bitacora_telemetry::{Span, TraceContext};
use bitacora_types::{JsonError, Key, Position, RaftId, TokenId, check_json};
use tokio::time::Instant;

use super::error::{DiskShortage, StoreError};
use super::receipt::{Receipt, VoterAck};
use super::{FirstAttempt, OutcomeCapture, ReadError, SpaceLevel, Store};

/// When the state is full, keys with a lease may exceed its limit by the limit divided by this.
/// Clients need locks and leases to free space.
const LEASED_RESERVE_DIVISOR: u64 = 64;

/// How many voters must have a write on disk before it is acknowledged, if a majority is not
/// enough.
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
#[derive(Clone)]
pub struct WriteOptions {
    /// Pays for the write.
    pub budget: Budget,
    /// The token of the request.
    pub principal: Option<Principal>,
    /// The author and the message that the record of the write shows.
    pub annotation: Annotation,
    /// How many voters must have the write on disk; `None`: a majority.
    pub acks: Option<Acks>,
    /// A member that must also have it on disk. It may be a learner.
    pub durable_on: Option<RaftId>,
    /// `None` unless an earlier attempt with the same id may have been applied.
    pub first_attempt: Option<FirstAttempt>,
    /// The trace context of the request.
    pub trace: Option<TraceContext>,
    pub deadline: Instant,
}

/// The error for a command that changed nothing.
pub fn rejection_error(outcome: &Outcome) -> Option<StoreError> {
    match outcome {
        Outcome::Rejected { actual, .. } => {
            Some(StoreError::PreconditionFailed { actual: *actual })
        }
        Outcome::TxnFailed(reason) => Some(StoreError::TxnFailed(reason.clone())),
        Outcome::WriteIdConflict => Some(StoreError::WriteIdConflict),
        Outcome::WriteIdEvicted => Some(StoreError::WriteIdEvicted),
        Outcome::Cancelled => Some(StoreError::WriteCancelled),
        Outcome::Denied(reason) => Some(StoreError::PermissionDenied(reason.clone())),
        _ => None,
    }
}

/// Like [`rejection_error`], but knows the command. The outcome of a cancellation says what became
/// of the cancelled write, so it is an error only if the cancellation itself was denied.
fn command_rejection(command: &Command, outcome: &Outcome) -> Option<StoreError> {
    if matches!(command, Command::Cancel { .. }) && !matches!(outcome, Outcome::Denied(_)) {
        return None;
    }
    if let Outcome::TxnFailed(TxnError::NotJson(key)) = outcome
        && let Some(reason) = json_error(command, key)
    {
        let key = key.clone();
        return Some(StoreError::NotJson { key, reason });
    }
    rejection_error(outcome)
}

/// Why the value that a command has for a JSON key does not parse.
fn json_error(command: &Command, key: &Key) -> Option<JsonError> {
    let mut error = None;
    command.for_each_value(|put| {
        if error.is_none() && put.key == key && put.typing == Typing::RefuseIfJson {
            error = check_json(put.value.as_bytes()).err();
        }
    });
    error
}

/// If the entry repeats an earlier write, replaces `outcome` with the outcome of that write, and
/// returns its position.
fn resolve_duplicate(outcome: &mut Outcome) -> Option<Position> {
    let Outcome::Duplicate {
        position,
        outcome: original,
    } = outcome
    else {
        return None;
    };
    let position = *position;
    *outcome = std::mem::replace(&mut **original, Outcome::Noop);
    Some(position)
}

impl Store {
    /// Proposes a command and waits until it is applied and enough voters have it on disk. Call
    /// this only if [`Store::route`] has returned [`super::Route::Local`].
    ///
    /// # Errors
    /// [`StoreError::outcome`] says what became of the write. After [`StoreError::NotLeader`] the
    /// caller must route again, because leadership has changed.
    #[tracing::instrument(name = "kv.write", skip_all)]
    pub async fn write(
        &self,
        command: &Command,
        options: &WriteOptions,
    ) -> Result<Receipt, StoreError> {
        let written = self.write_inner(command, options).await;
        if let Err(error) = &written {
            Span::current().set_error(error.code().as_str());
        }
        written
    }

    async fn write_inner(
        &self,
        command: &Command,
        options: &WriteOptions,
    ) -> Result<Receipt, StoreError> {
        let required_acks = self.required_acks(options.acks)?;
        let deadline = options.deadline;
        let principal = options.principal.as_ref();
        if self.check_rights(principal, command).is_err() {
            Box::pin(self.recheck_rights(principal, command, deadline)).await?;
        }
        self.preload(command, options).await?;
        let admitted = self.admit(command, options).await?;
        let written_bytes = admitted.written_bytes;

        let query = self.query_for_erased_retry(command, principal);
        let is_query = query.is_some();
        let renewed = match (query, command.without_write_id()) {
            (Some(query), _) => query,
            (None, Command::Txn(txn)) if txn.has_reads_to_renew() => {
                Box::pin(self.renew_reads(command, options)).await?
            }
            _ => command.clone(),
        };
        let proposal = self.build_proposal(
            options.principal.clone(),
            options.annotation.clone(),
            self.with_timing(renewed, options.first_attempt),
        );
        let raft = &self.inner.consensus.raft;
        let waits_for_acks = required_acks > 0 || options.durable_on.is_some();
        // A leadership transfer waits until this write has the acknowledgements that it asks for.
        let _transfer_delay = waits_for_acks.then(|| raft.delay_leadership_transfer());
        let span = Span::current().context();
        let proposed = self.inner.consensus.propose(&proposal, span);
        let committed = tokio::time::timeout_at(deadline, proposed).await;
        // After a timeout the entry may still be in the log. Then dropping `admitted` keeps its
        // permit until the log is applied.
        if committed.is_ok() {
            admitted.finish();
        }
        let mut committed = committed.unwrap_or_else(|_| Err(ProposeError::timeout()))?;
        lock(&self.inner.writers).record(
            &self.inner.metrics,
            options.budget.tenant(),
            committed.bytes.max(written_bytes),
        );

        if is_query && committed.outcome == Outcome::Cancelled {
            // The id was evicted while the query was on its way.
            committed.outcome = Outcome::WriteIdEvicted;
        }
        // For a duplicate, the acknowledgements of this entry count: nodes that have it also have
        // the earlier entry, which did the write.
        let original_position = resolve_duplicate(&mut committed.outcome);
        let applied_at = committed.phases.applied_at;
        if let Some(rejected) = command_rejection(command, &committed.outcome) {
            self.annotate_span(&committed);
            self.observe_respond(applied_at);
            return Err(rejected);
        }

        // The results count against the tenant's memory while the write waits for acknowledgements.
        let _results_permit = match &committed.outcome {
            Outcome::Txn(result) => Some(options.budget.overdraw(result.estimated_bytes())),
            _ => None,
        };
        let has_acks = !waits_for_acks
            || Box::pin(raft.wait_for_acks(
                &committed,
                required_acks,
                options.durable_on,
                deadline,
            ))
            .await;
        self.annotate_span(&committed);
        raft.log_ack_count(committed.position, required_acks);

        let mut receipt = self.receipt(committed, options.trace.map(|trace| trace.trace));
        if let Some(position) = original_position {
            receipt.is_duplicate = true;
            receipt.position = position;
        }
        self.observe_respond(applied_at);
        if has_acks {
            return Ok(receipt);
        }
        Err(StoreError::AcksMissing {
            receipt: Box::new(receipt),
        })
    }

    /// Runs a transaction that can only read. The receipt has the position of the state that it has
    /// read, and no acknowledgements. Call [`Store::read_barrier`] first.
    ///
    /// # Errors
    /// [`StoreError::TxnFailed`] if it exceeds a limit, [`StoreError::Damaged`] if it needs a
    /// damaged value, [`StoreError::NoLeader`] if this node has applied nothing yet, and those of
    /// [`Store::run_blocking`].
    pub async fn read_txn(&self, txn: Txn, options: &WriteOptions) -> Result<Receipt, StoreError> {
        let trace = options.trace.map(|trace| trace.trace);
        let read = move |store: &Self| {
            let view = store.view();
            let result = view.dry_run_txn(&txn).map_err(|error| match error {
                TxnAbort::Failed(error) => StoreError::TxnFailed(error),
                TxnAbort::Unreadable(error) => error.into(),
            })?;
            Ok(Receipt {
                position: view.applied().ok_or(StoreError::NoLeader)?,
                outcome: Outcome::Txn(result),
                is_duplicate: false,
                acks: Vec::new(),
                quorum: 0,
                trace,
                revision: view.revision(),
                previous_revision: view.revision(),
            })
        };
        Box::pin(self.run_blocking(&options.budget, options.deadline, read)).await?
    }

    /// Reads the values that a transaction may need, and refuses it if one of them is damaged.
    async fn preload(&self, command: &Command, options: &WriteOptions) -> Result<(), StoreError> {
        match self.with_state(|state| state.preload(command)) {
            Err(ReadError::NotCached) => {}
            checked => return Ok(checked?),
        }
        let command = command.clone();
        let preload = move |store: &Self| {
            let is_large = store.with_state(|state| state.is_large_preload(&command));
            let _reading = is_large.then(|| lock(&store.inner.large_preload));
            store.view().preload(&command)
        };
        Ok(Box::pin(self.run_blocking(&options.budget, options.deadline, preload)).await??)
    }

    /// A retry must not bring erased values into the log again. A cancellation has none, and gets
    /// the outcome of the first attempt too.
    fn query_for_erased_retry(
        &self,
        command: &Command,
        principal: Option<&Principal>,
    ) -> Option<Command> {
        let Command::Idempotent { id, command, .. } = command else {
            return None;
        };
        self.with_state(|state| state.repeats_erased_values(principal.into(), id, command))
            .then(|| Command::Cancel {
                id: id.clone(),
                timing: None,
            })
    }

    /// See [`bitacora_state::StateView::renew_reads`].
    async fn renew_reads(
        &self,
        command: &Command,
        options: &WriteOptions,
    ) -> Result<Command, StoreError> {
        let owner = options.principal.as_ref().into();
        let command = command.clone();
        let renew = move |store: &Self| {
            let mut renewed = command.clone();
            store.view().renew_reads(owner, &mut renewed)?;
            Ok(renewed)
        };
        self.run_cached_first(&options.budget, options.deadline, renew)
            .await
    }

    /// Wraps a command in a proposal of this node, with the token of the requesting client.
    pub fn build_proposal(
        &self,
        principal: Option<Principal>,
        annotation: Annotation,
        command: Command,
    ) -> Proposal {
        Proposal {
            wall_unix_ms: self.wall_unix_ms(),
            origin: self.inner.me.clone(),
            principal,
            annotation,
            command,
        }
    }

    /// Refuses what the token of the client does not allow. The state checks this again.
    ///
    /// # Errors
    /// [`StoreError::PermissionDenied`] if the token is no longer valid, or lacks a right that the
    /// command needs.
    pub fn check_rights(
        &self,
        principal: Option<&Principal>,
        command: &Command,
    ) -> Result<(), StoreError> {
        let Some(principal) = principal.filter(|principal| principal.token != TokenId::ADMIN)
        else {
            return Ok(());
        };
        let denied = self
            .inner
            .consensus
            .raft
            .with_state(|state| state.denial_reason(principal, command));
        match denied {
            Some(reason) => Err(StoreError::PermissionDenied(reason)),
            None => Ok(()),
        }
    }

    /// Checks the rights again after this node has caught up. A new leader may not have applied the
    /// entry that gave the client its rights.
    async fn recheck_rights(
        &self,
        principal: Option<&Principal>,
        command: &Command,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        match self.confirm_leadership(deadline).await {
            Ok(()) => self.check_rights(principal, command),
            // The advice of that error is for reads.
            Err(StoreError::ReadTimeout { .. }) => Err(StoreError::NoQuorum),
            Err(error) => Err(error),
        }
    }

    /// See [`OutcomeCapture`].
    pub fn capture_outcome(&self) -> OutcomeCapture {
        self.inner.consensus.raft.capture_outcome()
    }

    /// Refuses writes if the disks or the state are full. Checked before the proposal, because the
    /// outcome of a write that fails later is unknown.
    pub(super) fn check_capacity(
        &self,
        principal: Option<&Principal>,
        command: &Command,
    ) -> Result<(), StoreError> {
        let capacity = self.inner.consensus.disks.write_capacity();
        let has_space = capacity.level == SpaceLevel::Enough && !self.is_state_full();
        if has_space || command.raises_cutoff() {
            return Ok(());
        }

        // A repeated write changes nothing. It gets the outcome of the first one.
        let is_known = |id| {
            self.inner
                .consensus
                .raft
                .with_state(|state| state.find_write(principal.into(), id).is_some())
        };
        let growth = match command {
            Command::Idempotent { id, .. } if is_known(id) => StateGrowth::None,
            command => command.growth(),
        };

        let max = self.inner.state_max_bytes;
        let with_reserve = max.saturating_add(max / LEASED_RESERVE_DIVISOR);
        let has_lease_reserve = || self.inner.consensus.raft.state_bytes() < with_reserve;
        // With enough disk space, it is the state that is full.
        match capacity.level {
            SpaceLevel::Enough | SpaceLevel::Deletes if growth == StateGrowth::None => Ok(()),
            SpaceLevel::Enough if growth == StateGrowth::Leased && has_lease_reserve() => Ok(()),
            SpaceLevel::Enough if self.with_state(|state| state.only_overwrites(command)) => Ok(()),
            SpaceLevel::Enough => Err(StoreError::StateFull { max }),
            SpaceLevel::Deletes | SpaceLevel::Reserve => Err(StoreError::DiskFull {
                shortage: DiskShortage(capacity.low_space_voters),
            }),
        }
    }

    /// Adds to the span where the write is in the log, and when each node had it on disk.
    fn annotate_span(&self, committed: &CommittedProposal) {
        let span = Span::current();
        if !span.is_recorded() {
            return;
        }
        span.set_attribute("bitacora.raft.index", committed.position.index.get());
        span.set_attribute("bitacora.raft.term", committed.position.term.get());
        let raft = &self.inner.consensus.raft;
        if let Some(batch) = raft.batch_span(committed) {
            span.add_link(batch);
        }

        let phases = &committed.phases;
        let now = self.inner.os.clock.monotonic();
        let ago = |at: Duration| now.saturating_sub(at);
        span.add_event("proposed", ago(phases.proposed_at));
        span.add_event("in the leader's log", ago(phases.appended_at));
        for ack in raft.voter_acks(committed).acks {
            if let Some(after) = ack.latency {
                let durable = format!("durable on {}", ack.member.name);
                span.add_event(durable, ago(phases.proposed_at.saturating_add(after)));
            }
        }
        span.add_event("committed", ago(phases.replicated_at));
        span.add_event("applied", ago(phases.applied_at));
    }

    fn observe_respond(&self, applied_at: Duration) {
        let elapsed = self.inner.os.clock.monotonic().saturating_sub(applied_at);
        self.inner
            .metrics
            .api
            .write_phases
            .observe(WritePhase::Respond, elapsed);
    }

    /// How many voters a write must wait for after it is committed; 0 if a majority is enough.
    fn required_acks(&self, acks: Option<Acks>) -> Result<usize, StoreError> {
        // A committed entry is on the disks of a majority, so there is nothing more to wait for.
        let Some(acks) = acks else { return Ok(0) };
        let status = self.inner.consensus.raft.status();
        let quorum = status.quorum;
        let voters = status.voter_count();
        let wanted = match acks {
            Acks::All => return Ok(voters),
            Acks::Exactly(wanted) => wanted,
            Acks::Followers(followers) => followers.saturating_add(1).max(quorum as u64),
        };
        match usize::try_from(wanted) {
            Ok(wanted) if (quorum..=voters).contains(&wanted) => Ok(wanted),
            _ => Err(StoreError::BadAcks {
                wanted,
                quorum,
                voters,
            }),
        }
    }

    fn receipt(&self, committed: CommittedProposal, trace: Option<TraceId>) -> Receipt {
        let VoterAcks { acks, quorum } = self.inner.consensus.raft.voter_acks(&committed);
        let CommittedProposal {
            position, outcome, ..
        } = committed;
        let acks = acks.into_iter().map(VoterAck::from).collect();
        let index = position.index;
        // A transaction may have changed no key, or have undone its own change.
        let is_put = matches!(outcome, Outcome::Put { .. });
        let revision = if is_put {
            index
        } else {
            self.revision_at(index)
        };
        let previous_revision = match index.previous() {
            Some(before) if matches!(outcome, Outcome::Txn(_)) => {
                self.revision_at(before).min(revision)
            }
            _ => revision,
        };
        Receipt {
            position,
            outcome,
            is_duplicate: false,
            acks,
            quorum,
            trace,
            revision,
            previous_revision,
        }
    }
}
