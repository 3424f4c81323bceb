//! Consensus: one order of proposals on all nodes.
//!
//! | directory | content |
//! |---|---|
//! | `followers` | one record for each member: what it has acknowledged, its disk, its lag |
//! | `transcript` | log lines about writes, responses, votes and lost peers |
//! | `raft` | openraft over the log, the state and the network |
//! | `disk_space` | what a leader may accept, given the space on all disks; frees space |
//! | `poll` | the reports that a leader collects from all members |
//! | `retention` | when a leader proposes to remove old history |
//! | `leadership` | when a leader transfers leadership, and when a follower campaigns |
//! | `members` | bootstrap; how nodes join, move, vote and leave |
//!
//! | file | content |
//! |---|---|
//! | `archive` | what backups and restores need |
//! | `identity` | the cluster and the id of a node, and the file that keeps them |
//! | `status` | the role of a node, its log, the members |
//! | `spans` | the spans of replication in traces |
//! | `divergence` | whether this node's state can be trusted |
//! | `integrity` | whether this node's disk has all that the node acknowledged |
//! | `context` | clock, disk, transport, tasks and metrics, for all directories |
//! | `control` | RPCs between nodes outside of raft |
//! | `lease_handover` | the remaining TTLs of leases, from one leader to the next |
//! | `health` | one value for all that is wrong with this node |
//! | `log_cleaning` | takes erased and discarded values out of the files of the log |
//! | `monitor` | metrics, log lines about the leader, and when a snapshot is due |
//! | `repair` | scrubs the tables, and repairs them from other members |
//! | `fuzzing` | what the fuzzer checks |
//!
//! # Invariants
//! - A fatal error of the log or of openraft stops the node ([`Raft::wait_for_failure`]).
//!
//! Public functions that reach much of openraft and run rarely return boxed futures. Rust compiles
//! an `async fn` in the crate that awaits it, so the node's crate would compile all that again.

pub mod archive;
mod context;
mod control;
pub mod disk_space;
mod divergence;
pub mod followers;
mod health;
pub mod identity;
mod integrity;
pub mod leadership;
mod lease_handover;
pub mod log_cleaning;
pub mod members;
mod monitor;
pub mod poll;
pub mod raft;
mod repair;
mod retention;
pub mod spans;
mod status;
pub mod transcript;

#[cfg(any(test, feature = "test-util"))]
pub mod fuzzing;

use std::sync::{Arc, OnceLock};

use bitacora_admission::ProcessMemory;
use bitacora_api_types::NodeHealth;
use bitacora_config::Config;
use bitacora_os::Os;
use bitacora_os::disk::DiskHealth;
use bitacora_peer::envelope::NodeIdentity;
use bitacora_peer::{
    BoxFuture, Handler, MESSAGE_MAX_BYTES, Message, Refusal, RefusalReason, Rpc, Transport,
};

use bitacora_state::command::{self, Proposal};
use bitacora_tasks::Tasks;
use bitacora_telemetry::{Metrics, TraceContext};
use bitacora_types::RaftId;
use bytes::Bytes;
use tokio::sync::watch;

pub use self::context::RemainingLease;
pub use self::divergence::Divergence;
pub use self::raft::error;
pub use self::status::{Member, Members, Role, Status};

use self::context::Context;
use self::disk_space::DiskSpaceMonitor;
use self::error::{ProposeError, StartError};
use self::identity::Identity;
use self::integrity::DiskIntegrity;
use self::leadership::Leadership;
use self::log_cleaning::LogCleaning;
use self::members::Cluster;
use self::members::addresses::AdvertisedAddresses;
use self::poll::Poller;
use self::raft::{CommittedProposal, Raft};
use self::spans::ReplicationSpans;
use self::transcript::{Event, Transcript};

// Every node must accept the entries of every other node, whatever its options are. The largest
// request body becomes an entry that fits into a message: a batch grows most, because its
// conditions repeat up to 32 MiB of keys. An entry that fits into a message fits into every log.
const _: () = assert!(
    bitacora_types::BODY_MAX_BYTES + bitacora_types::BODY_MAX_BYTES / 2 < MESSAGE_MAX_BYTES
);
const _: () = assert!(MESSAGE_MAX_BYTES <= bitacora_wal::ENTRY_MAX_BYTES);

/// Consensus on one node. Clones share state.
#[derive(Clone)]
pub struct Consensus {
    /// Read barriers, receipts, the log and the state.
    pub raft: Raft,
    /// The disk space of all voters.
    pub disks: DiskSpaceMonitor,
    /// Takes erased values out of the log.
    pub log_cleaning: LogCleaning,
    /// The reports of all members to their leader.
    pub poller: Poller,
    /// Transfers of leadership.
    pub leadership: Leadership,
    /// This node's membership, and membership changes.
    pub cluster: Cluster,
}

/// What [`Consensus::start`] needs.
pub struct ConsensusParts {
    /// All options.
    pub config: Config,
    /// The addresses of this node.
    pub advertised: AdvertisedAddresses,
    /// Clock, disk and random numbers.
    pub os: Os,
    /// The identity of this node.
    pub identity: Identity,
    /// The open log.
    pub wal: bitacora_wal::Handle,
    /// Sends messages to other nodes.
    pub transport: Arc<dyn Transport>,
    /// Background tasks.
    pub tasks: Tasks,
    pub metrics: Arc<Metrics>,
    pub spans: ReplicationSpans,
    pub memory: Arc<ProcessMemory>,
    /// The state of the disk.
    pub disk_health: DiskHealth,
}

impl Consensus {
    /// Reads the newest snapshot and the log, and starts consensus.
    ///
    /// # Errors
    /// Returns an error if the snapshot or the log cannot be loaded, or if openraft fails to start.
    pub fn start(parts: ConsensusParts) -> BoxFuture<Result<Self, StartError>> {
        Box::pin(async move {
            let ConsensusParts {
                config,
                identity,
                advertised,
                wal,
                ..
            } = parts;
            let context = Context {
                me: NodeIdentity {
                    cluster: identity.cluster,
                    node: identity.node,
                },
                name: identity.name.clone(),
                timing: config.timing,
                log: config.log.clone(),
                state_max_bytes: config.limits.state_max_bytes,
                memory: parts.memory,
                started_at: parts.os.clock.monotonic(),
                os: parts.os,
                transport: parts.transport,
                tasks: parts.tasks,
                metrics: parts.metrics,
                spans: parts.spans,
                transcript: Transcript::new(config.telemetry.language),
                disk_health: parts.disk_health,
                disk_integrity: watch::Sender::new(DiskIntegrity::at_start(&identity)),
                divergence: Divergence::default(),
                lease_source: OnceLock::new(),
                leases_inherited: watch::Sender::default(),
                requested_restart: OnceLock::new(),
                has_stopped: watch::Sender::default(),
            };
            // The disk of a node with a log may have lost votes. Such a node campaigns only
            // after its disk is confirmed (`members::recovery::lost_entries`).
            let can_campaign = !identity.has_log;
            let data_dir = config.node.data_dir;
            let raft = Raft::start(Arc::new(context), wal, &data_dir, can_campaign).await?;
            let disks = DiskSpaceMonitor::new(raft.clone(), data_dir.clone(), &config.log);
            let log_cleaning = LogCleaning::new(raft.clone(), config.backups.dir.is_some());
            let poller = Poller::new(raft.clone(), disks.clone(), log_cleaning.clone());
            let leadership = Leadership::new(raft.clone(), disks.clone(), poller.clone());
            let cluster = Cluster::new(
                raft.clone(),
                poller.clone(),
                leadership.clone(),
                identity,
                advertised,
            );
            let consensus = Self {
                raft,
                disks,
                log_cleaning,
                poller,
                leadership,
                cluster,
            };

            consensus.spawn_monitor();
            consensus.spawn_repair_task();
            consensus.disks.start_monitoring().await;
            consensus.poller.spawn_rounds();
            // This must follow the last `await`. It makes the other members check this node's
            // address, and this node can respond to them only after `start` has returned.
            consensus.cluster.spawn_tasks();
            consensus.log_cleaning.spawn(data_dir.clone());
            consensus.spawn_retention_task(data_dir);
            consensus.leadership.spawn_supervisor();
            if config.is_preferred_leader {
                consensus.leadership.spawn_preferred_leader_task();
            }
            Ok(consensus)
        })
    }

    /// Initializes the cluster if this is the bootstrap node. Idempotent.
    ///
    /// # Errors
    /// Returns an error if openraft has stopped or refuses the initial membership.
    pub async fn initialize(&self) -> Result<(), StartError> {
        self.cluster.initialize().await
    }

    /// The problems that this node has now.
    pub fn health(&self) -> NodeHealth {
        health::local_health(&self.raft, &self.disks)
    }

    /// Whether [`Self::health`] has no problem that puts this node's log or state in doubt.
    pub fn trusts_own_data(&self) -> bool {
        health::data_problems(self.raft.context()).next().is_none()
    }

    /// Puts a proposal into the log and waits until it is applied on this node. `trace` is the span
    /// of the waiting request, if it is recorded.
    ///
    /// # Errors
    /// [`ProposeError::NotProposed`] and [`ProposeError::DiskFull`]: nothing happened. After any
    /// other error the proposal may still take effect; the same holds if the future is dropped.
    pub async fn propose(
        &self,
        proposal: &Proposal,
        trace: Option<TraceContext>,
    ) -> Result<CommittedProposal, ProposeError> {
        let committed = self.raft.propose(self.encode(proposal)?, trace).await?;
        // On a fenced node, an entry may have had another outcome than in the cluster.
        if self.raft.divergence().is_fenced() {
            return Err(ProposeError::Unknown(
                "the leader's state is corrupt".to_owned(),
            ));
        }
        if self.cluster.is_claimed() {
            let why = "this node stops, because it is a member of another cluster";
            return Err(ProposeError::Unknown(why.to_owned()));
        }
        Ok(committed)
    }

    /// Encodes a proposal, unless this node is fenced or its disk has no space for the entry.
    fn encode(&self, proposal: &Proposal) -> Result<Bytes, ProposeError> {
        if self.raft.divergence().is_fenced() {
            return Err(ProposeError::transferring_leadership());
        }
        self.raft
            .context()
            .transcript
            .log(&Event::WriteReceived(&proposal.command));
        let bytes = command::encode_proposal(proposal);
        match self.disks.shortage_for_entry(bytes.len() as u64) {
            Some(space) => Err(ProposeError::DiskFull(
                self.cluster.identity().name.clone(),
                space,
            )),
            None => Ok(bytes),
        }
    }
}

/// Handles messages from other nodes.
impl Handler for Consensus {
    fn handle(&self, from: RaftId, message: Message) -> BoxFuture<Result<Bytes, Refusal>> {
        let Message { rpc, body, trace } = message;
        let Self {
            raft,
            disks,
            cluster,
            ..
        } = self.clone();
        Box::pin(async move {
            cluster.wait_until_rpc_allowed(from, rpc).await?;
            let transfers = raft.incoming_transfers();
            match rpc {
                Rpc::Append => {
                    let admit = |entries: &[_], bytes| disks.admit_entries(entries, bytes);
                    transfers
                        .store(raft.handle_append_entries(from, body, trace, admit))
                        .await
                }
                Rpc::Heartbeat => raft.handle_heartbeat(from, body).await,
                Rpc::Vote | Rpc::PreVote => raft.handle_vote(from, rpc, body).await,
                Rpc::Snapshot => {
                    transfers
                        .store(raft.handle_snapshot_chunk(from, body))
                        .await
                }
                Rpc::TransferLeader => raft.handle_transfer_leader(from, body).await,
                Rpc::ReadIndex => raft.handle_read_index(body).await,
                Rpc::Records => repair::handle_records(&raft, body).await,
                Rpc::Control => Err(Refusal::new(
                    RefusalReason::Malformed,
                    "a message of this kind has no envelope",
                )),
            }
        })
    }

    fn record_transfer_progress(&self) {
        self.raft.incoming_transfers().record_progress();
    }

    fn handle_control(&self, body: Bytes) -> BoxFuture<Result<Bytes, Refusal>> {
        let cluster = self.cluster.clone();
        Box::pin(async move { cluster.handle_control_request(body).await })
    }
}
