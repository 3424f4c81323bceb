//! Starts openraft over an open log and the newest snapshot.

use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bitacora_os::process;
use bitacora_state::StateView;
use bitacora_types::Index;
use futures_util::TryStreamExt;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{RaftLogReader, SnapshotPolicy};

use super::election::heartbeat_stats::SentHeartbeats;
use super::election::leader_contact::LeaderContact;
use super::error::StartError;
use super::membership::address_book::AddressBook;
use super::membership::view::MembershipCache;
use super::network::outbound::{Network, NetworkContext};
use super::network::receive_snapshot::SnapshotReceiver;
use super::network::transfer::IncomingTransfers;
use super::node::{Inner, Openraft, Raft};
use super::proposal_gate::ProposalGate;
use super::read_barrier::ReadBarriers;
use super::snapshot::files::{self, RestoredState};
use super::storage::log_storage::LogStorage;
use super::storage::state_machine::{StateMachine, is_replay_blocked};
use super::write_phases::RecentWrites;
use crate::context::Context;
use crate::followers::ProgressTracker;

impl Raft {
    /// Reads the newest snapshot and the log, and starts openraft. `can_campaign`: whether this
    /// node may campaign at once.
    ///
    /// # Errors
    /// Fails if the snapshot or the log is unreadable, corrupt or in a newer format, if entries are
    /// missing between them, if the timing options are inconsistent, or if openraft does not start.
    pub(crate) async fn start(
        context: Arc<Context>,
        wal: bitacora_wal::Handle,
        data_dir: &Path,
        can_campaign: bool,
    ) -> Result<Self, StartError> {
        let addresses = Arc::new(AddressBook::default());
        let followers = Arc::new(ProgressTracker::default());
        let restored = restore_state(&context, data_dir, wal.bounds().purged).await?;
        let storage = restored.storage.clone();
        let snapshot_last = restored.meta.last_log_id;
        let machine = StateMachine::new(restored, context.clone());
        let mut log = LogStorage {
            wal,
            hides_commit_hint: false,
            own_timeline: Arc::default(),
            backoff: Arc::default(),
            followers: followers.clone(),
            context: context.clone(),
        };
        // The log has opened in spite of damaged entries, because the snapshot covers them. They
        // must be purged before anything reads the log.
        if let Some(snapshot_last) = snapshot_last
            && log.wal.has_unreadable_entries()
        {
            log.purge(snapshot_last).await?;
        }

        // If an entry blocks the replay, openraft applies the rest after it has started. With the
        // commit hint it would do so during its start, and be blocked too.
        match replay(log.clone(), machine.replaying()).await {
            Err(error) if is_replay_blocked(&error) => log.hides_commit_hint = true,
            replayed => replayed.map_err(|error| StartError::Raft(error.to_string()))?,
        }
        machine.spawn_flusher();

        let state_bytes = machine.with_state(StateView::estimated_bytes);
        // Tolerate an eighth, because the last writes take a full state slightly beyond its limit.
        if state_bytes - state_bytes / 8 > context.state_max_bytes {
            context.report_oversized_state(state_bytes);
        }

        let timing = &context.timing;
        let network = Network(NetworkContext {
            context: context.clone(),
            followers: followers.clone(),
            addresses: addresses.clone(),
            sent_heartbeats: Arc::new(SentHeartbeats::new(timing.heartbeat_interval)),
            backoff: log.backoff.clone(),
        });
        let config = Arc::new(openraft_config(&context, can_campaign)?);
        let id = context.me.node.get();
        let openraft = Openraft::new(id, config, network, log.clone(), machine.clone()).await;
        let openraft = openraft.map_err(|fatal| StartError::Raft(fatal.to_string()))?;

        let raft = Self {
            inner: Arc::new(Inner {
                context: context.clone(),
                metrics: openraft.metrics(),
                openraft,
                log,
                machine,
                followers,
                memberships: MembershipCache::new(addresses),
                leader: LeaderContact {
                    process: context.os.random.next_u64(),
                    ..LeaderContact::default()
                },
                gate: ProposalGate::default(),
                confirmations: ReadBarriers::default(),
                read_index_requests: ReadBarriers::default(),
                incoming: SnapshotReceiver::new(storage),
                transfers: IncomingTransfers::default(),
                recent_writes: RecentWrites::default(),
            }),
        };
        raft.allow_elections(can_campaign);
        Ok(raft)
    }
}

/// Applies the entries that are known to be committed, as a stream. openraft would read 64 at a
/// time, which may take a large part of a small node's memory.
async fn replay(mut log: LogStorage, mut machine: StateMachine) -> io::Result<()> {
    let (applied, _) = machine.applied_state().await?;
    let next = applied.map_or(0, |applied| applied.index + 1);
    let Some(committed) = log.read_committed().await? else {
        return Ok(());
    };
    if committed.index < next {
        return Ok(());
    }

    let entries = log.entries_stream(next..=committed.index).await;
    let without_responders = pin!(entries.map_ok(|entry| (entry, None)));
    machine.apply(without_responders).await
}

/// Reads the newest snapshot. That may take long, so it does not run on the runtime's thread.
/// `purged`: the last entry that the log no longer has.
async fn restore_state(
    context: &Arc<Context>,
    data_dir: &Path,
    purged: Option<Index>,
) -> Result<RestoredState, StartError> {
    let shared = context.clone();
    let data_dir = data_dir.to_owned();
    let open = move || {
        let (storage, meta) = files::open(&shared.os, &data_dir, shared.log.table_bytes)?;
        if let Some(purged) = purged
            && meta
                .last_log_id
                .is_none_or(|last| last.index < purged.get())
        {
            return Err(StartError::NoSnapshot(purged));
        }

        let state_bytes = storage
            .snapshot()
            .map_or(0, |snapshot| snapshot.state_bytes());
        shared.report_if_oversized(state_bytes);
        let state = process::run_at_low_priority(|| storage.load());
        let state = state.map_err(|error| files::checkpoint_error(&storage, &error))?;
        storage.recover()?;
        Ok(RestoredState {
            storage: Arc::new(storage),
            meta,
            state,
        })
    };
    let opened = context.tasks.spawn_blocking("snapshot-open", open).await;
    opened.map_err(io::Error::other)?
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn openraft_config(context: &Context, can_campaign: bool) -> Result<openraft::Config, StartError> {
    let timing = &context.timing;
    let election_max = ms(timing.election_timeout_max);
    let config = openraft::Config {
        cluster_name: context.me.cluster.to_string(),
        heartbeat_interval: ms(timing.heartbeat_interval),
        enable_elect: can_campaign,
        election_timeout_min: ms(timing.election_timeout_min),
        election_timeout_max: election_max,
        max_payload_entries: 1024,
        // A follower that is behind gets entries as long as the log has them, not a snapshot.
        replication_lag_threshold: u64::MAX,
        // This node decides itself when to create a snapshot, and which entries to delete.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        broadcast_submitted_on_append: Some(true),
        enable_pre_vote: Some(true),
        // It would campaign without a pre-vote, and before this node knows that its disk is intact.
        // And a copy of the disk would continue the timeline of the original.
        enable_leader_restore: Some(false),
        // How long a leader without a majority sends no heartbeats, so that its followers can elect
        // another leader. For that, they must hear nothing for up to two election timeouts. The
        // third one is a reserve: the old leader still sends entries again.
        quorum_loss_probe_interval: Some(election_max.saturating_mul(3)),
        backoff: Some("50ms 100ms 200ms ..500ms".to_owned()),
        ..openraft::Config::default()
    };
    config
        .validate()
        .map_err(|error| StartError::Config(error.to_string()))
}
