//! Bootstraps a new cluster: once, with all its initial members present.
//!
//! The bootstrap node asks every other member who it is, generates the cluster's id, writes its own
//! identity, and gives every member an identity (`startup`). Consensus starts only after all of
//! them have it on disk. So a node with an empty disk either takes part in a bootstrap or joins
//! under a new id (`join`). It can never vote under an old id. If a bootstrap is interrupted, the
//! bootstrap node completes it at its next start. Every step is idempotent.
//!
//! Nothing is written before all nodes agree: they have the same peers, and each of them finds the
//! bootstrap node at the expected address. Until then, every node reports what is missing
//! (`discovery`).
//!
//! # Invariants
//! - A node does not vote before its identity is durable.
//! - A node with an identity never accepts another one.
//! - A node with an empty disk never bootstraps a cluster with a node that already belongs to
//!   one, nor after a cluster has called it (`founding`).
//! - A [`Restore`] runs only where a bootstrap would, and if it fails, no bootstrap follows.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_api_types::StartupPhase;
use bitacora_config::{Bootstrap, NodeConfig, Peer};
use bitacora_os::{Os, lock};
use bitacora_peer::{BoxFuture, Handler, Message, Refusal, RefusalReason, Transport};
use bitacora_state::command::Format;
use bitacora_types::{ClusterId, InstanceId, NodeName, NodeUrl, RaftId};
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::discovery::{ClusterMember, DiscoveryRound, ExpectedPeer, LocalNode, ReadyPeer};
use crate::context::STARTUP_GRACE;
use crate::control::{
    self, BootstrapMode, Consent, ControlRequest, Done, Hello, Introduction, Join, Poll, Responder,
    send_control_request,
};
use crate::identity::{self, Identity, IdentityError, InitialMember, random_raft_id};
use crate::members::wait_log::WaitLog;

/// Pause before absent members are asked again.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Pause after a restore that has failed.
const RESTORE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long a node waits before it concludes that silent members do not run. Until then, DNS may
/// give outdated answers: Kubernetes caches them for 30 s.
const ABSENCE_WAIT: Duration = Duration::from_secs(45);
/// How long a probe may take, and how long its result counts.
const ABSENCE_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the bootstrap node does not report that another node fails to find it. A node that has
/// just started needs a moment for that.
const LOOKUP_GRACE: Duration = Duration::from_secs(3);

/// Why this node cannot get into a cluster. Waiting does not help.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// A bootstrap was interrupted, and the bootstrap node has lost its disk.
    #[error(
        "{url} belongs to cluster {cluster}, whose bootstrap was interrupted and whose bootstrap \
         node has lost its disk. No data was written yet: stop {url}, remove its data directory, \
         and start it again"
    )]
    Orphaned {
        /// The node that belongs to it.
        url: NodeUrl,
        /// The cluster that never started.
        cluster: String,
    },
    /// A member of an existing cluster admitted this node, but its response is not valid.
    #[error(
        "the response of cluster {cluster} cannot be decoded; check that all its nodes run this \
         version"
    )]
    InvalidResponse { cluster: String },
    /// All addresses that this node was given lead to itself.
    #[error("{url} is this node itself; set {option} to the URL of another node")]
    SelfReference {
        /// One of these addresses.
        url: NodeUrl,
        /// The option that has it.
        option: &'static str,
    },
    /// Two members have the same name.
    #[error("two initial members are named {0}; give each node its own name")]
    DuplicateName(NodeName),
    /// The identity cannot be written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// What a node waits for until it takes part in a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct StartupProgress {
    pub phase: StartupPhase,
    /// The details, as a sentence.
    pub text: String,
}

/// Starts a cluster of one from a backup, which the other initial members then join.
pub trait Restore: Sync {
    /// Fills the empty data directory, except for the identity. Returns that identity, or `None` if
    /// the cluster may start empty.
    ///
    /// # Errors
    /// A message for the operator if the backup cannot be restored. The node tries again later.
    fn write_files(&self, members: &[InitialMember])
    -> BoxFuture<Result<Option<Identity>, String>>;

    /// Keeps these files if the directory now has an identity, and otherwise removes them.
    ///
    /// # Errors
    /// Fails if the identity cannot be read, or if a file cannot be removed or a directory synced.
    fn finish(&self) -> Result<(), IdentityError>;
}

/// A node without an identity, until it gets one.
pub struct Bootstrapper {
    pub(crate) config: NodeConfig,
    pub(crate) os: Os,
    pub(crate) transport: Arc<dyn Transport>,
    progress: watch::Sender<StartupProgress>,
    /// The identity that a bootstrap node has given to this node, once it is on disk.
    joined: watch::Sender<Option<Identity>>,
    /// The id of this disk if it joins a cluster. Generated once, so that a repeated request has
    /// the same id.
    pub(super) join_id: RaftId,
    pub(crate) me: LocalNode,
    /// The process that responded at the bootstrap node's address.
    bootstrap_instance: Mutex<Option<u64>>,
    /// The cluster that this node was a member of before its data was quarantined.
    pub(super) previous_cluster: Option<ClusterId>,
    /// Held while an identity is written, so that two bootstraps cannot both write one.
    write_lock: Mutex<()>,
    /// When this node began to wait for a cluster.
    pub(super) started_at: Duration,
    pub(super) wait_log: WaitLog,
    /// The members of clusters that have called this node.
    pub(super) callers: watch::Sender<BTreeSet<NodeUrl>>,
    pub(super) consent: Mutex<Consent>,
    /// When this node last found that all silent members refuse connections.
    absence_confirmed_at: Mutex<Option<Duration>>,
}

/// Waits for the identity that a bootstrap node gives to this node. A function of its own, so that
/// the guard from `wait_for` is dropped here.
async fn assigned_identity(joined: &mut watch::Receiver<Option<Identity>>) -> Identity {
    if let Ok(current) = joined.wait_for(Option::is_some).await
        && let Some(identity) = &*current
    {
        return identity.clone();
    }
    // Not reached: the caller owns the sender, so the channel stays open.
    std::future::pending().await
}

impl Bootstrapper {
    /// For a node whose data directory has no identity. If `previous_cluster` is set, the node
    /// joins no other cluster.
    pub fn new(
        config: NodeConfig,
        previous_cluster: Option<ClusterId>,
        os: Os,
        transport: Arc<dyn Transport>,
        instance: InstanceId,
    ) -> Arc<Self> {
        let mode = BootstrapMode::from(&config.bootstrap);
        let name = config.name.clone();
        let url = config.advertise.clone();
        let is_bootstrap_node = match &mode {
            // The names are sorted, and the node with the first name bootstraps the cluster.
            BootstrapMode::Peers(names) => {
                names.first().is_some_and(|first| first == name.as_str())
            }
            BootstrapMode::Lead => true,
            BootstrapMode::Follow(_) | BootstrapMode::Join => false,
        };
        Arc::new(Self {
            join_id: random_raft_id(&os.random),
            me: LocalNode {
                name,
                url,
                instance,
                mode,
                is_bootstrap_node,
            },
            bootstrap_instance: Mutex::default(),
            previous_cluster,
            started_at: os.clock.monotonic(),
            wait_log: WaitLog::default(),
            callers: watch::Sender::default(),
            consent: Mutex::new(Consent::Given),
            absence_confirmed_at: Mutex::new(None),
            config,
            os,
            transport,
            progress: watch::Sender::new(StartupProgress {
                phase: StartupPhase::Loading,
                text: "starting".to_owned(),
            }),
            joined: watch::Sender::new(None),
            write_lock: Mutex::new(()),
        })
    }

    /// What this node is waiting for, now and whenever that changes.
    pub fn progress(&self) -> watch::Receiver<StartupProgress> {
        self.progress.subscribe()
    }

    /// Whether this node has long waited for initial members that certainly do not run, and has
    /// found no cluster. Then a rollout must go on to them, and cannot harm anything.
    pub fn waits_for_absent_members(&self) -> bool {
        let now = self.os.clock.monotonic();
        let confirmed_at = *lock(&self.absence_confirmed_at);
        confirmed_at.is_some_and(|at| now.saturating_sub(at) < ABSENCE_PROBE_TIMEOUT)
    }

    /// Checks whether the silent members of `round` certainly do not run, and records the result
    /// for [`Self::waits_for_absent_members`].
    async fn record_if_peers_absent(&self, round: &DiscoveryRound) {
        let waited = self.os.clock.monotonic().saturating_sub(self.started_at);
        let is_new_cluster = self.previous_cluster.is_none() && round.has_found_no_cluster();
        if waited < ABSENCE_WAIT || !is_new_cluster || round.silent.is_empty() {
            return;
        }

        let probe = |url| {
            self.transport
                .refuses_connections(url, ABSENCE_PROBE_TIMEOUT)
        };
        let refusals = join_all(round.silent.iter().map(probe)).await;
        if refusals.into_iter().all(|refuses| refuses) {
            *lock(&self.absence_confirmed_at) = Some(self.os.clock.monotonic());
        }
    }

    /// Waits until this node has an identity: from its own bootstrap, from a bootstrap node, or
    /// from joining.
    ///
    /// # Errors
    /// Returns an error if waiting cannot help: see [`BootstrapError`].
    pub fn acquire_identity<'a>(
        &'a self,
        restore: Option<&'a dyn Restore>,
    ) -> futures_util::future::BoxFuture<'a, Result<Identity, BootstrapError>> {
        Box::pin(async move {
            let mut joined = self.joined.subscribe();
            // All branches are cancel-safe: what `find_cluster` has done is on disk or can be
            // repeated, and `wait_for` has no side effects.
            tokio::select! {
                found = self.find_cluster(restore) => found,
                assigned = assigned_identity(&mut joined) => Ok(assigned),
            }
        })
    }

    /// Repeats [`Self::bootstrap_or_join`] until this node has an identity.
    async fn find_cluster(
        &self,
        restore: Option<&dyn Restore>,
    ) -> Result<Identity, BootstrapError> {
        loop {
            if let Some(identity) = self.bootstrap_or_join(restore).await? {
                return Ok(identity);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Makes one attempt to get an identity, in the way that the options prescribe. `None` if the
    /// cluster that this node was joining is gone, the restore has failed, or a node does not agree
    /// to start empty.
    async fn bootstrap_or_join(
        &self,
        restore: Option<&dyn Restore>,
    ) -> Result<Option<Identity>, BootstrapError> {
        let me = Peer {
            name: self.config.name.clone(),
            url: self.config.advertise.clone(),
        };
        let (members, ready) = match &self.config.bootstrap {
            Bootstrap::SingleNode => (vec![me], Vec::new()),
            Bootstrap::Static { members, join_urls } => {
                let others: Vec<_> = members
                    .iter()
                    .filter(|member| member.name != self.config.name)
                    .map(ExpectedPeer::from)
                    .collect();
                if !self.me.is_bootstrap_node {
                    return self.wait_for_bootstrap(&others, join_urls).await;
                }
                let ready = match self.discover_peers(&others, join_urls).await? {
                    DiscoveryResult::ExistingCluster(cluster) => {
                        return self
                            .join(&cluster, &all_peer_urls(&others, join_urls))
                            .await;
                    }
                    DiscoveryResult::AllReady(ready) => ready,
                };
                let mut members = members.clone();
                members.sort();
                (members, ready)
            }
            Bootstrap::LegacyLeader(urls) => {
                let others: Vec<_> = urls.iter().map(ExpectedPeer::from).collect();
                match self.discover_peers(&others, &[]).await? {
                    DiscoveryResult::ExistingCluster(cluster) => {
                        return self.join(&cluster, urls).await;
                    }
                    DiscoveryResult::AllReady(ready) => (discovered_members(me, &ready)?, ready),
                }
            }
            Bootstrap::LegacyFollower(url) => {
                return self
                    .wait_for_bootstrap(&[ExpectedPeer::from(url)], &[])
                    .await;
            }
            Bootstrap::Join(urls) => return self.wait_to_join(urls).await,
        };

        if members.len() == 1 {
            self.listen_for_call().await;
        }
        if self.is_called() {
            return self.join_callers().await;
        }
        if restore.is_none() && !self.may_start_empty(&ready) {
            return Ok(None);
        }

        let identity = self.generate_identity(members);
        let Some(restore) = restore else {
            self.persist_identity(&identity)?;
            return Ok(Some(identity));
        };
        let restored = self.restore_or_bootstrap(restore, identity).await;
        restore.finish()?;
        restored
    }

    /// Restores the backup, or starts an empty cluster with the identity `empty` if there is no
    /// backup. Returns `None` if the restore has failed or an existing cluster has appeared. Then
    /// discovery must start again.
    async fn restore_or_bootstrap(
        &self,
        restore: &dyn Restore,
        empty: Identity,
    ) -> Result<Option<Identity>, BootstrapError> {
        self.set_progress(
            StartupPhase::Loading,
            "starting: restoring a backup from restore_from",
        );
        let restored = match restore.write_files(&empty.members).await {
            Ok(restored) => restored,
            Err(reason) => {
                self.set_progress(StartupPhase::FindingCluster, &reason);
                tracing::error!(event = "restore_failed", "{reason}");
                tokio::time::sleep(RESTORE_RETRY_DELAY).await;
                return Ok(None);
            }
        };

        // Ask the other members again: a restore takes long enough for them to get their old disks
        // back.
        let others: Vec<_> = empty
            .other_members()
            .map(|member| ExpectedPeer {
                url: member.url.clone(),
                name: Some(member.name.clone()),
            })
            .collect();
        let optional_peers = match &self.config.bootstrap {
            Bootstrap::Static { join_urls, .. } => join_urls.as_slice(),
            _ => &[],
        };
        let found = self.discover_peers(&others, optional_peers).await?;
        if matches!(found, DiscoveryResult::ExistingCluster(_)) || self.is_called() {
            return Ok(None);
        }

        self.persist_identity(restored.as_ref().unwrap_or(&empty))?;
        if restored.is_some() {
            tracing::warn!(
                event = "restored",
                "this is a new cluster from a backup: later writes are missing, and tokens that \
                 were revoked later are valid again"
            );
        }
        Ok(restored.or(Some(empty)))
    }

    /// The identity of this node as the bootstrap node of a new cluster. The members get the ids
    /// from 1 on, in the given order.
    fn generate_identity(&self, members: Vec<Peer>) -> Identity {
        let members: Vec<_> = (1..)
            .zip(members)
            .map(|(id, peer)| InitialMember {
                node: RaftId::new(id),
                name: peer.name,
                url: peer.url,
            })
            .collect();
        let me = members
            .iter()
            .find(|member| member.name == self.config.name);
        Identity {
            cluster: ClusterId::from_bytes(self.os.random.next_bytes16()),
            name: self.config.name.clone(),
            node: me.map_or(RaftId::new(1), |member| member.node),
            is_bootstrap_node: true,
            has_log: false,
            joined: None,
            members,
            format: Format::NEWEST,
        }
    }

    /// Writes this node's identity durably.
    ///
    /// # Errors
    /// [`IdentityError::AlreadyExists`] if the data directory has an identity, and those of
    /// [`identity::load`] and [`identity::save`].
    pub(super) fn persist_identity(&self, identity: &Identity) -> Result<(), IdentityError> {
        let _writing = lock(&self.write_lock);
        if identity::load(&*self.os.disk, &self.config.data_dir)?.is_some() {
            return Err(IdentityError::AlreadyExists);
        }
        identity::save(&*self.os.disk, &self.config.data_dir, identity)
    }

    /// Waits for the bootstrap node. If the cluster is initialized without this node's disk, joins
    /// it.
    async fn wait_for_bootstrap(
        &self,
        others: &[ExpectedPeer],
        optional_peers: &[NodeUrl],
    ) -> Result<Option<Identity>, BootstrapError> {
        let names: Vec<_> = others.iter().map(|other| other.url.authority()).collect();
        let waiting = format!(
            "waiting for the bootstrap of a cluster with {}",
            names.join(", ")
        );
        loop {
            let round = self.run_discovery_round(others, optional_peers).await;
            match round.existing_cluster() {
                // The bootstrap node may have initialized the cluster right after it gave this node
                // its identity.
                Ok(Some(cluster)) if self.joined.borrow().is_none() => {
                    return self
                        .join(&cluster, &all_peer_urls(others, optional_peers))
                        .await;
                }
                // All addresses lead to this node itself, so waiting cannot help.
                Ok(_) if round.own_urls.len() == others.len() => {
                    return Err(self.self_reference_error(&round.own_urls));
                }
                Ok(_) => match round.blockers(&self.me.mode) {
                    Some(blockers) => self.report_round(&round, &format!("{waiting}: {blockers}")),
                    None => self.report_waiting(&names.join(", "), &waiting),
                },
                Err(conflict) => self.report_progress(&conflict),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Reports that only the bootstrap node at `absent` can go on.
    fn report_waiting(&self, absent: &str, waiting: &str) {
        let text = match self.consent() {
            Consent::Refused(why) => format!("{waiting}, but not of an empty one: {why}"),
            Consent::Pending | Consent::Given => waiting.to_owned(),
        };
        if self.set_progress(StartupPhase::FindingCluster, &text) {
            tracing::info!(event = "waiting", absent, "{text}");
        }
    }

    /// The error for a node that was given only its own addresses.
    pub(crate) fn self_reference_error(&self, own: &[NodeUrl]) -> BootstrapError {
        let url = own.first().unwrap_or(&self.config.advertise).clone();
        BootstrapError::SelfReference {
            url,
            option: self.me.mode.option_name(),
        }
    }

    /// Where this node expects its bootstrap node.
    fn bootstrap_node_url(&self) -> Option<&NodeUrl> {
        match &self.config.bootstrap {
            Bootstrap::Static { members, .. } => members
                .iter()
                .min_by_key(|member| &member.name)
                .map(|first| &first.url),
            Bootstrap::LegacyFollower(url) => Some(url),
            Bootstrap::SingleNode | Bootstrap::LegacyLeader(_) | Bootstrap::Join(_) => None,
        }
    }

    /// Asks all nodes at the same time, so that a silent one does not delay the others. Also
    /// records which process responds at the bootstrap node's address, and whether the silent nodes
    /// certainly do not run.
    async fn run_discovery_round(
        &self,
        others: &[ExpectedPeer],
        optional_peers: &[NodeUrl],
    ) -> DiscoveryRound {
        self.transport
            .refresh_addresses(&all_peer_urls(others, optional_peers));
        let hello = |url| send_control_request(&*self.transport, url, &Hello {});
        let (responses, optional_responses) = tokio::join!(
            join_all(others.iter().map(|other| hello(&other.url))),
            join_all(optional_peers.iter().map(hello)),
        );

        let mut round = DiscoveryRound::default();
        for (other, response) in others.iter().zip(responses) {
            if self.bootstrap_node_url() == Some(&other.url) {
                let bootstrap_node = response
                    .as_ref()
                    .ok()
                    .and_then(|response| response.responder.instance);
                *lock(&self.bootstrap_instance) = bootstrap_node;
            }
            round.record_response(&self.me, other, response);
        }
        for (url, response) in optional_peers.iter().zip(optional_responses) {
            round.record_optional_peer(url, response, others, &self.me);
        }
        self.record_if_peers_absent(&round).await;
        round
    }

    /// Asks the other nodes until every one of `others` has responded and belongs to no cluster.
    /// The nodes at `optional_peers` need not respond. But if one of them belongs to an existing
    /// cluster, no new one may be bootstrapped.
    async fn discover_peers(
        &self,
        others: &[ExpectedPeer],
        optional_peers: &[NodeUrl],
    ) -> Result<DiscoveryResult, BootstrapError> {
        let mut misdirected_since = None;
        loop {
            let round = self.run_discovery_round(others, optional_peers).await;
            match round.existing_cluster() {
                Ok(Some(cluster)) => return Ok(DiscoveryResult::ExistingCluster(cluster)),
                Ok(None) => {}
                // Nothing was written yet, so it is safe to wait until an operator has corrected
                // this.
                Err(conflict) => {
                    self.report_progress(&conflict);
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }

            let Some(blockers) = round.blockers(&self.me.mode) else {
                // Only after all nodes have responded is it known that none of them belongs to an
                // existing cluster.
                return match round.orphan {
                    Some(ClusterMember { url, cluster }) => {
                        Err(BootstrapError::Orphaned { url, cluster })
                    }
                    None => Ok(DiscoveryResult::AllReady(round.ready)),
                };
            };

            // A node that has just started needs a moment to find this bootstrap node, so its
            // failure to do so is reported only after `LOOKUP_GRACE`.
            let now = tokio::time::Instant::now();
            if round.misdirected.is_empty() {
                misdirected_since = None;
            } else if misdirected_since.is_none() {
                misdirected_since = Some(now);
            }
            let is_in_grace = misdirected_since.is_some_and(|since| now < since + LOOKUP_GRACE);
            if !is_in_grace {
                let text =
                    format!("a new cluster starts when all its members are present: {blockers}");
                self.report_round(&round, &text);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Reports a step of the start.
    pub fn report_step(&self, text: &str) {
        self.set_progress(StartupPhase::Loading, text);
        tracing::info!(event = "starting", "{text}");
    }

    /// Reports what this node waits for.
    pub(crate) fn report_progress(&self, text: &str) {
        self.report_round(&DiscoveryRound::default(), text);
    }

    /// Reports what this node waits for after a round of discovery, and logs it if it is new.
    ///
    /// The fields of the log event list the nodes that this one waits for. They are left out if a
    /// node is misconfigured, because then waiting is not enough.
    fn report_round(&self, round: &DiscoveryRound, text: &str) {
        self.set_progress(StartupPhase::FindingCluster, text);
        let list = |urls: &[NodeUrl]| {
            if urls.is_empty() || !round.misconfigured.is_empty() {
                return None;
            }
            let urls: Vec<_> = urls.iter().map(NodeUrl::authority).collect();
            Some(urls.join(", "))
        };
        let absent = list(&round.silent);
        let misdirected = list(&round.misdirected);
        let is_starting = self.os.clock.monotonic() < self.started_at + STARTUP_GRACE;
        let line = match &absent {
            Some(absent) if is_starting => &format!("waiting for {absent}"),
            _ => text,
        };
        if self.wait_log.is_new(line) {
            tracing::info!(event = "waiting", absent, misdirected, "{line}");
        }
    }

    /// Publishes the progress without logging it. Returns whether it has changed.
    pub(crate) fn set_progress(&self, phase: StartupPhase, text: &str) -> bool {
        let progress = StartupProgress {
            phase,
            text: text.to_owned(),
        };
        let previous = self.progress.send_replace(progress.clone());
        previous != progress
    }

    /// Handles a control request while this node has no identity.
    async fn handle_request(&self, request: &Bytes) -> Result<Bytes, Refusal> {
        let me = Responder {
            instance: Some(self.me.instance.get()),
            ..Responder::new(&self.config.name)
        };
        let request = control::decode_request(request)?;
        if let ControlRequest::Poll(Poll {
            call: Some(call), ..
        })
        | ControlRequest::Call(call) = &request
        {
            self.record_call(call);
        }
        match request {
            ControlRequest::Hello(_) => me.respond::<Hello>(Introduction {
                bootstrap_mode: Some(self.me.mode.clone()),
                bootstrap_node: *lock(&self.bootstrap_instance),
                consent: Some(self.consent()),
                ..Introduction::default()
            }),
            ControlRequest::Join(request) => {
                let cluster_id = Some(request.cluster_id.clone());
                self.accept_identity(request).await?;
                Responder { cluster_id, ..me }.respond::<Join>(Done {})
            }
            _ => {
                let why = "this node belongs to no cluster yet";
                Err(Refusal::new(RefusalReason::NotReady, why))
            }
        }
    }

    /// Writes the identity that a bootstrap node offers to this node's disk. Idempotent.
    async fn accept_identity(&self, offer: Join) -> Result<(), Refusal> {
        if let Some(identity) = &*self.joined.borrow() {
            return check_repeated_join(identity, &offer);
        }
        let identity = self.validate_offer(offer).await?;
        self.persist_identity(&identity)
            .map_err(|error| Refusal::new(RefusalReason::NotReady, error))?;
        self.joined.send_replace(Some(identity));
        Ok(())
    }

    /// Checks the identity that a bootstrap node offers against this node's options.
    async fn validate_offer(&self, offer: Join) -> Result<Identity, Refusal> {
        let malformed = |error| Refusal::new(RefusalReason::Malformed, error);
        let members = offer.members.into_iter().map(InitialMember::try_from);
        let members: Vec<_> = members.collect::<Result<_, _>>().map_err(malformed)?;

        let node = RaftId::new(offer.assigned_id);
        let me = members.iter().find(|member| member.node == node);
        if me.is_none_or(|me| me.name != self.config.name) {
            return Err(wrong_cluster(&format!(
                "this node is {}, but the identity is for another node",
                self.config.name
            )));
        }

        let bootstrap_node = match self.bootstrap_node_url() {
            Some(url) if !self.me.is_bootstrap_node => url,
            _ => {
                return Err(wrong_cluster(
                    "this node does not wait for a bootstrap node",
                ));
            }
        };
        self.check_same_peers(&members)?;
        self.check_cluster_at(bootstrap_node, &offer.cluster_id)
            .await?;

        Ok(Identity {
            cluster: offer.cluster_id.parse().map_err(malformed)?,
            name: self.config.name.clone(),
            node,
            is_bootstrap_node: false,
            has_log: false,
            joined: None,
            members,
            format: Format::NEWEST,
        })
    }

    /// Checks that the offered members have the names in this node's `peers`, if that is set.
    fn check_same_peers(&self, members: &[InitialMember]) -> Result<(), Refusal> {
        let BootstrapMode::Peers(expected) = &self.me.mode else {
            return Ok(());
        };
        let mut offered: Vec<_> = members
            .iter()
            .map(|member| member.name.to_string())
            .collect();
        offered.sort();
        if *expected != offered {
            return Err(wrong_cluster(
                "this node has another list of peers than the bootstrap node; give every node the \
                 same list",
            ));
        }
        Ok(())
    }

    /// Checks that the node at `bootstrap_node` belongs to `cluster`. Comparing URLs would not do,
    /// because one address may be written in several ways.
    async fn check_cluster_at(
        &self,
        bootstrap_node: &NodeUrl,
        cluster: &str,
    ) -> Result<(), Refusal> {
        let response = send_control_request(&*self.transport, bootstrap_node, &Hello {}).await;
        let response = response.map_err(|error| {
            let why = format!("this node expects its bootstrap node at {bootstrap_node}: {error}");
            Refusal::new(RefusalReason::NotReady, why)
        })?;

        let found = response.responder.cluster_id.as_deref();
        if found != Some(cluster) {
            return Err(wrong_cluster(&format!(
                "this node expects its bootstrap node at {bootstrap_node}, but the cluster there \
                 is {}",
                found.unwrap_or("none")
            )));
        }
        Ok(())
    }
}

fn wrong_cluster(why: &str) -> Refusal {
    Refusal::new(RefusalReason::WrongCluster, why)
}

/// The initial members when the options give only addresses: this node, then those that it found.
fn discovered_members(me: Peer, ready: &[ReadyPeer]) -> Result<Vec<Peer>, BootstrapError> {
    let mut members = vec![me];
    for ReadyPeer { name, url, .. } in ready.iter().cloned() {
        if members.iter().any(|member| member.name == name) {
            return Err(BootstrapError::DuplicateName(name));
        }
        members.push(Peer { name, url });
    }
    Ok(members)
}

/// The addresses of all nodes that may admit this one.
fn all_peer_urls(others: &[ExpectedPeer], optional_peers: &[NodeUrl]) -> Vec<NodeUrl> {
    others
        .iter()
        .map(|other| &other.url)
        .chain(optional_peers)
        .cloned()
        .collect()
}

/// What is known after all nodes were asked.
enum DiscoveryResult {
    /// Some of them belong to an existing cluster; its id.
    ExistingCluster(String),
    /// None of them belongs to a cluster.
    AllReady(Vec<ReadyPeer>),
}

/// Handles the messages of other nodes while this node has no identity.
pub struct BootstrapHandler(pub Arc<Bootstrapper>);

impl Handler for BootstrapHandler {
    fn handle(&self, _: RaftId, _: Message) -> BoxFuture<Result<Bytes, Refusal>> {
        let refusal = Refusal::new(
            RefusalReason::NotReady,
            "this node belongs to no cluster yet",
        );
        Box::pin(std::future::ready(Err(refusal)))
    }

    fn handle_control(&self, body: Bytes) -> BoxFuture<Result<Bytes, Refusal>> {
        let this = self.0.clone();
        Box::pin(async move { this.handle_request(&body).await })
    }
}

/// Checks the offer of a bootstrap node to a node that already has an identity.
///
/// # Errors
/// [`RefusalReason::WrongCluster`] unless it is for the same cluster.
pub(crate) fn check_repeated_join(identity: &Identity, offer: &Join) -> Result<(), Refusal> {
    let cluster = identity.cluster.to_string();
    if cluster != offer.cluster_id {
        let why = format!("this node belongs to cluster {cluster} already");
        return Err(wrong_cluster(&why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bitacora_config::JoinAs;
    use bitacora_os::fake::MemDisk;
    use bitacora_os::random::Random;
    use bitacora_peer::PeerError;

    use super::*;
    use crate::identity::MemberRecord;
    use crate::members::bootstrap::startup::distribute_identities;

    /// Nodes by their ports. The host in an address does not matter, because a machine has many
    /// names.
    #[derive(Clone, Default)]
    struct FakeNetwork(Arc<Mutex<BTreeMap<u16, Arc<dyn Handler>>>>);

    impl FakeNetwork {
        fn register(&self, port: u16, node: impl Handler) {
            self.0.lock().unwrap().insert(port, Arc::new(node));
        }

        /// A node with an empty disk.
        fn add_empty_node(&self, node: u16, bootstrap: Bootstrap) -> Arc<Bootstrapper> {
            let config = NodeConfig {
                name: name(node),
                listen: format!("127.0.0.1:{}", 5000 + node).parse().unwrap(),
                advertise: url(node),
                is_advertised: false,
                advertise_client: None,
                data_dir: "data".into(),
                bootstrap,
                join_as: JoinAs::Voter,
            };
            let random = Random::from_seed(u64::from(node));
            let instance = InstanceId::new(random.next_u64());
            let os = Os {
                disk: Arc::new(MemDisk::new()),
                random,
                ..Os::system()
            };
            let bootstrap_node =
                Bootstrapper::new(config, None, os, Arc::new(self.clone()), instance);
            self.register(5000 + node, BootstrapHandler(bootstrap_node.clone()));
            bootstrap_node
        }

        /// Starts one node for each mode, waits for their identities, and completes the
        /// bootstrap as a node does after it has opened its log.
        async fn bootstrap(&self, modes: Vec<Bootstrap>) -> Vec<Identity> {
            let nodes: Vec<_> = (1..)
                .zip(modes)
                .map(|(at, mode)| (at, self.add_empty_node(at, mode)))
                .collect();
            let start = |(at, node): (u16, Arc<Bootstrapper>)| async move {
                let identity = node.acquire_identity(None).await.unwrap();
                self.register(
                    5000 + at,
                    UninitializedNode(identity.clone(), node.me.instance),
                );
                if identity.is_bootstrap_node {
                    distribute_identities(&identity, self, |_| {}).await;
                }
                identity
            };
            let all = join_all(nodes.into_iter().map(start));
            tokio::time::timeout(Duration::from_secs(5), all)
                .await
                .unwrap()
        }
    }

    impl Transport for FakeNetwork {
        fn call(
            &self,
            to: &NodeUrl,
            message: Message,
            _: Duration,
        ) -> BoxFuture<Result<Bytes, PeerError>> {
            let port = to.as_str().rsplit_once(':').unwrap().1.parse().unwrap();
            let node = self.0.lock().unwrap().get(&port).cloned();
            Box::pin(async move {
                let nobody = || PeerError::unreachable("nobody");
                let response = node.ok_or_else(nobody)?.handle_control(message.body).await;
                let status = 421;
                let code = "refused".to_owned();
                response.map_err(|refusal| PeerError::Refused {
                    status,
                    code,
                    detail: refusal.detail,
                })
            })
        }

        fn refuses_connections(&self, _: &NodeUrl, _: Duration) -> BoxFuture<bool> {
            Box::pin(std::future::ready(false))
        }
    }

    /// A node with an identity whose cluster is not initialized.
    struct UninitializedNode(Identity, InstanceId);

    async fn send(node: &Arc<Bootstrapper>, body: Bytes) -> Result<Bytes, Refusal> {
        BootstrapHandler(node.clone()).handle_control(body).await
    }

    impl Handler for UninitializedNode {
        fn handle(&self, _: RaftId, _: Message) -> BoxFuture<Result<Bytes, Refusal>> {
            unimplemented()
        }

        fn handle_control(&self, body: Bytes) -> BoxFuture<Result<Bytes, Refusal>> {
            let Self(identity, instance) = self;
            let request = control::decode_request(&body).unwrap();
            let me = Responder {
                cluster_id: Some(identity.cluster.to_string()),
                instance: Some(instance.get()),
                ..Responder::new(&identity.name)
            };
            let response = if let ControlRequest::Join(offer) = request {
                check_repeated_join(identity, &offer).and_then(|()| me.respond::<Join>(Done {}))
            } else {
                me.respond::<Hello>(Introduction::default())
            };
            Box::pin(std::future::ready(response))
        }
    }

    fn unimplemented() -> BoxFuture<Result<Bytes, Refusal>> {
        Box::pin(std::future::ready(Err(Refusal::new(
            RefusalReason::NotReady,
            "no consensus",
        ))))
    }

    fn name(node: u16) -> NodeName {
        format!("node{node}").parse().unwrap()
    }

    fn url(node: u16) -> NodeUrl {
        format!("http://localhost:{}", 5000 + node).parse().unwrap()
    }

    const SPELLINGS: [&str; 6] = [
        "http://localhost:",
        "http://127.0.0.1:",
        "http://[::1]:",
        "HTTP://LocalHost:",
        "http://this-machine.example:",
        "http://proxy:",
    ];

    fn spelt(spelling: &str, node: u16) -> NodeUrl {
        format!("{spelling}{}/", 5000 + node).parse().unwrap()
    }

    fn peers(spelling: &str) -> Bootstrap {
        let members = (1..=3)
            .map(|n| Peer {
                name: name(n),
                url: spelt(spelling, n),
            })
            .collect();
        Bootstrap::Static {
            members,
            join_urls: Vec::new(),
        }
    }

    fn assert_one_cluster(all: &[Identity], how: &str) {
        let place = |one: &Identity| (one.cluster, one.node.get(), one.members.len());
        let cluster = all[0].cluster;
        let places: Vec<_> = all.iter().map(place).collect();
        assert_eq!(
            places,
            [(cluster, 1, 3), (cluster, 2, 3), (cluster, 3, 3)],
            "{how}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn bootstrap_is_independent_of_address_spelling() {
        for here in SPELLINGS {
            for there in SPELLINGS {
                let how = format!("{here} and {there}");
                let leader = Bootstrap::LegacyLeader(vec![spelt(here, 2), spelt(there, 3)]);
                let follower = |spelling| Bootstrap::LegacyFollower(spelt(spelling, 1));
                let legacy = vec![leader, follower(there), follower(here)];
                assert_one_cluster(&FakeNetwork::default().bootstrap(legacy).await, &how);
                let lists = vec![peers(here), peers(there), peers(SPELLINGS[0])];
                assert_one_cluster(&FakeNetwork::default().bootstrap(lists).await, &how);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_with_only_its_own_address_fails() {
        for spelling in SPELLINGS {
            let own = spelt(spelling, 2);
            for mode in [
                Bootstrap::LegacyFollower(own.clone()),
                Bootstrap::Join(vec![own.clone(), url(2)]),
            ] {
                let node = FakeNetwork::default().add_empty_node(2, mode);
                let refused = node.acquire_identity(None).await.unwrap_err().to_string();
                assert!(
                    refused.contains(&format!("{own} is this node itself")),
                    "{refused}"
                );
            }
            // If there are other addresses too, its own address does no harm.
            let all = vec![spelt(spelling, 1), url(2), url(3)];
            let follower = Bootstrap::LegacyFollower(url(1));
            let legacy = vec![Bootstrap::LegacyLeader(all), follower.clone(), follower];
            assert_one_cluster(&FakeNetwork::default().bootstrap(legacy).await, spelling);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_written_before_all_nodes_agree_and_each_one_says_what_to_change() {
        let two = |names: [u16; 2]| {
            let members = names
                .map(|n| Peer {
                    name: name(n),
                    url: url(n),
                })
                .to_vec();
            Bootstrap::Static {
                members,
                join_urls: Vec::new(),
            }
        };
        let lead = |node| Bootstrap::LegacyLeader(vec![url(node)]);
        let wrong = Bootstrap::LegacyFollower(url(9));
        for (modes, first, second) in [
            (
                [peers("http://localhost:"), two([1, 2])],
                "the same peers",
                "the same peers",
            ),
            (
                [two([1, 2]), Bootstrap::Join(vec![url(1)])],
                "the same peers",
                "node1 is waiting too",
            ),
            ([lead(2), lead(1)], "with ES_LIDER=0", "with ES_LIDER=0"),
            (
                [lead(2), wrong],
                "its URL_LIDER, http://localhost:5009",
                "or correct URL_LIDER",
            ),
        ] {
            let network = FakeNetwork::default();
            let one = network.add_empty_node(1, modes[0].clone());
            let two = network.add_empty_node(2, modes[1].clone());
            let ended =
                async { tokio::join!(one.acquire_identity(None), two.acquire_identity(None)) };
            assert!(tokio::time::timeout(2 * LOOKUP_GRACE, ended).await.is_err());
            for (node, said) in [(&one, first), (&two, second)] {
                let says = node.progress().borrow().text.clone();
                assert!(says.contains(said), "{says}");
                assert_eq!(on_disk(node), None);
            }
        }
    }

    /// A node that waits for its bootstrap node. The bootstrap node has generated the cluster with
    /// this id.
    fn waiting(cluster: u8) -> Arc<Bootstrapper> {
        let network = FakeNetwork::default();
        let members = [1, 2]
            .map(|n| Peer {
                name: name(n),
                url: url(n),
            })
            .to_vec();
        let node = network.add_empty_node(
            2,
            Bootstrap::Static {
                members,
                join_urls: Vec::new(),
            },
        );
        let identity = Identity {
            cluster: ClusterId::from_bytes([cluster; 16]),
            name: name(1),
            node: RaftId::new(1),
            is_bootstrap_node: true,
            has_log: false,
            joined: None,
            members: Vec::new(),
            format: Format::NEWEST,
        };
        network.register(5001, UninitializedNode(identity, InstanceId::new(1)));
        node
    }

    fn join(cluster: u8, names: [&str; 2], assigned_id: u64) -> Bytes {
        let cluster = ClusterId::from_bytes([cluster; 16]);
        let member = |id: u16, name: &str| MemberRecord {
            raft_id: u64::from(id),
            name: name.to_owned(),
            url: url(id).to_string(),
        };
        let request = Join {
            cluster_id: cluster.to_string(),
            bootstrap_node: url(1).to_string(),
            members: vec![member(1, names[0]), member(2, names[1])],
            assigned_id,
        };
        serde_json::to_vec(&ControlRequest::Join(request))
            .unwrap()
            .into()
    }

    const NAMES: [&str; 2] = ["node1", "node2"];

    fn on_disk(node: &Bootstrapper) -> Option<Identity> {
        identity::load(&*node.os.disk, &node.config.data_dir).unwrap()
    }

    #[tokio::test]
    async fn identity_from_the_bootstrap_node_is_persisted() {
        let node = waiting(7);
        let foreign = send(&node, join(8, NAMES, 2)).await.unwrap_err();
        assert!(
            foreign.detail.contains("expects its bootstrap node at"),
            "{}",
            foreign.detail
        );
        send(&node, join(7, NAMES, 2)).await.unwrap();
        let kept = on_disk(&node).unwrap();
        assert_eq!(
            (kept.cluster, kept.node),
            (ClusterId::from_bytes([7; 16]), RaftId::new(2))
        );
        assert!(
            send(&node, join(7, NAMES, 2)).await.is_ok(),
            "every step is idempotent"
        );
        let other = send(&node, join(8, NAMES, 2)).await.unwrap_err();
        assert_eq!(other.reason, RefusalReason::WrongCluster);
        assert_eq!(on_disk(&node), Some(kept));
    }

    #[tokio::test]
    async fn persisted_identity_is_never_replaced() {
        let node = waiting(7);
        send(&node, join(7, NAMES, 2)).await.unwrap();
        let kept = on_disk(&node);
        // As if the node had not read its disk when it started.
        node.joined.send_replace(None);
        assert!(send(&node, join(7, NAMES, 2)).await.is_err());
        assert_eq!(on_disk(&node), kept);
    }

    #[tokio::test]
    async fn offer_with_other_peers_or_for_another_node_is_refused() {
        let node = waiting(7);
        for (names, assigned_id) in [(["other", "node2"], 2), (NAMES, 1)] {
            let refused = send(&node, join(7, names, assigned_id)).await.unwrap_err();
            assert_eq!(refused.reason, RefusalReason::WrongCluster);
        }
        let garbage = send(&node, Bytes::from_static(b"{")).await.unwrap_err();
        assert_eq!(garbage.reason, RefusalReason::Malformed);
        assert_eq!(on_disk(&node), None);
    }
}
