//! Cluster membership: bootstrap, joining, address changes, promotion and removal.

mod address_change;
pub mod addresses;
pub mod bootstrap;
pub mod change;
mod check_round;
mod claim;
mod handlers;
mod leaderless_reason;
mod membership_check;
pub mod plan;
mod reconcile;
mod recovery;
mod wait_log;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use bitacora_types::RaftId;
use tokio::sync::watch;
use tokio::time::Instant;

pub use crate::integrity::LostEntries;

use self::addresses::{AdvertisedAddresses, RemovalReason};
use self::wait_log::WaitLog;
use super::identity::Identity;
use super::integrity::DiskIntegrity;
use super::leadership::Leadership;
use super::poll::Poller;
use super::raft::Raft;

/// The membership of this node. Clones share state.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<Inner>,
}

struct Inner {
    raft: Raft,
    poller: Poller,
    leadership: Leadership,
    identity: Identity,
    advertised: AdvertisedAddresses,
    /// False as soon as this process has known another voter.
    may_be_single_voter: AtomicBool,
    /// Held while the members change: one change at a time.
    change_lock: tokio::sync::Mutex<()>,
    /// The fenced member that this leader has last allowed to rejoin.
    rejoining: Mutex<Option<RejoiningMember>>,
    /// What this node waits for while it has no leader, as text.
    wait_reason: watch::Sender<String>,
    wait_log: WaitLog,
    /// Set when this node learns that it must exit.
    removal: watch::Sender<Option<RemovalReason>>,
}

/// A fenced member that the leader has allowed to rejoin. Only one member may do so at a time.
struct RejoiningMember {
    node: RaftId,
    reserved_at: Instant,
}

impl Cluster {
    pub(super) fn new(
        raft: Raft,
        poller: Poller,
        leadership: Leadership,
        identity: Identity,
        advertised: AdvertisedAddresses,
    ) -> Self {
        let inner = Inner {
            may_be_single_voter: AtomicBool::new(identity.has_log),
            change_lock: tokio::sync::Mutex::new(()),
            wait_reason: watch::Sender::new("the other members are being asked".to_owned()),
            wait_log: WaitLog::default(),
            rejoining: Mutex::default(),
            removal: watch::Sender::new(None),
            raft,
            poller,
            leadership,
            identity,
            advertised,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Starts the tasks that maintain this node's membership.
    pub(super) fn spawn_tasks(&self) {
        self.spawn_integrity_checker();
        self.spawn_reconciler();
        self.spawn_caller();
    }

    fn disk_integrity(&self) -> &watch::Sender<DiskIntegrity> {
        &self.inner.raft.context().disk_integrity
    }

    /// This node's identity.
    pub fn identity(&self) -> &Identity {
        &self.inner.identity
    }
}
