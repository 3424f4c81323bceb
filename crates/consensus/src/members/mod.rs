//! Cluster membership: bootstrap, joining, address changes, promotion and removal.

mod address_change;
pub mod addresses;
pub mod bootstrap;
pub mod change;
mod handlers;
pub mod invite;
pub mod plan;
mod reconcile;
mod recovery;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::watch;

pub use self::recovery::disk_state::{DATA_DAMAGED, LostEntries};

use self::addresses::{AdvertisedAddresses, RemovalReason};
use self::recovery::disk_state::OwnDisk;
use super::disk_space::Disks;
use super::identity::Identity;
use super::leadership::Leadership;
use super::raft::Raft;

/// The membership of this node. Clones share state.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<Inner>,
}

struct Inner {
    raft: Raft,
    disks: Disks,
    leadership: Leadership,
    identity: Identity,
    home: AdvertisedAddresses,
    own_disk: watch::Sender<OwnDisk>,
    /// False as soon as this process has known another voter.
    may_vote_alone: AtomicBool,
    /// Held while the members change: one change at a time.
    changing: tokio::sync::Mutex<()>,
    /// What this node waits for while it has no leader, as text.
    waits_for: watch::Sender<String>,
    /// Set when this node learns that it must exit.
    dismissed: watch::Sender<Option<RemovalReason>>,
}

impl Cluster {
    pub(super) fn new(
        raft: Raft,
        disks: Disks,
        leadership: Leadership,
        identity: Identity,
        home: AdvertisedAddresses,
    ) -> Self {
        let inner = Inner {
            own_disk: watch::Sender::new(OwnDisk::at_start(&identity)),
            may_vote_alone: AtomicBool::new(identity.has_log),
            changing: tokio::sync::Mutex::new(()),
            waits_for: watch::Sender::new("the other members are being asked".to_owned()),
            dismissed: watch::Sender::new(None),
            raft,
            disks,
            leadership,
            identity,
            home,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Starts the tasks that maintain this node's membership.
    pub(super) fn watch(&self) {
        self.watch_own_disk();
        self.tend();
    }

    /// This node's identity.
    pub fn identity(&self) -> &Identity {
        &self.inner.identity
    }
}
