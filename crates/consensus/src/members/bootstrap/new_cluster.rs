//! Bootstraps a new cluster: once, with all its initial members present.
//! The bootstrap node asks every other member who it is, generates the cluster's id, writes its own identity,
//! and gives every member an identity (`startup`). Consensus starts only after all of them have
//! it on disk. So a node with an empty disk either takes part in a bootstrap or joins under a new id
//! (`join`). It can never vote under an old id. If a bootstrap is interrupted, the bootstrap node
//! completes it at its next start. Every step is idempotent.
//!
//! Nothing is written before all nodes agree: they have the same peers, and each of them finds the
//! bootstrap node at the expected address. Until then, every node reports what is missing (`discovery`).
//!
//! # Invariants
//! - FO1 A node does not vote before its identity is durable.
//! - FO2 A node with an identity never accepts another one.
//! - FO3 A node with an empty disk never bootstraps a cluster with a node that already belongs to one.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_config::{Bootstrap, JoinAs, NodeConfig};
use bitacora_os::{Os, lock};
use bitacora_peer::{BoxFuture, Handler, Message, Refusal, RefusalReason, Transport};
use bitacora_types::{ClusterId, Instance, NodeName, NodeUrl, RaftId};
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::discovery::{ExpectedPeer, LocalNode, ReadyPeer, Round};
use crate::control::{self, BootstrapMode, ControlRequest, ControlResponse, ask};
use crate::identity::{self, Identity, IdentityError, InitialMember, MemberRecord, draw_id};

/// Pause before absent members are asked again.
pub(super) const RETRY: Duration = Duration::from_millis(100);
/// Why this node cannot get into a cluster. Waiting does not help.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// A bootstrap was interrupted, and the bootstrap node has lost its disk.
    #[error(
        "{url} belongs to cluster {cluster}, whose bootstrap was interrupted and whose bootstrap node has \
         lost its disk. No data was written yet: stop {url}, remove its data directory, and start \
         it again"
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
    BadAnswer {
        /// The cluster.
        cluster: String,
    },
    /// All addresses that this node was given lead to itself.
    #[error("{url} is this node itself; set {option} to the URL of another node")]
    Itself {
        /// One of these addresses.
        url: NodeUrl,
        /// The option that has it.
        option: &'static str,
    },
    /// Two members have the same name.
    #[error("two initial members are named {0}; give each node its own name")]
    SameName(NodeName),
    /// The identity cannot be written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// What a node without an identity is waiting for, as text.
pub type Progress = watch::Receiver<String>;

/// A leader's invitation to join its cluster.
#[derive(Debug, Clone)]
pub(crate) struct Invitation {
    pub(crate) cluster: String,
    pub(crate) urls: Vec<NodeUrl>,
    pub(crate) join_as: JoinAs,
}

/// A node without an identity, until it gets one.
pub struct Bootstrapper {
    pub(crate) config: NodeConfig,
    pub(crate) os: Os,
    pub(crate) transport: Arc<dyn Transport>,
    progress: watch::Sender<String>,
    joined: watch::Sender<Option<Identity>>,
    pub(crate) invitation: watch::Sender<Option<Invitation>>,
    /// The id of this disk if it joins a cluster. Generated once, so that a repeated request has the
    /// same id.
    pub(super) drawn: RaftId,
    pub(crate) me: LocalNode,
    /// The process that responded at the bootstrap node's address.
    sought: Mutex<Option<u64>>,
    /// The cluster that this node was a member of before its data was quarantined.
    pub(super) back_to: Option<ClusterId>,
    /// Held while an identity is written, so that two bootstraps cannot both write one.
    writing: Mutex<()>,
}

/// Waits for the identity that a bootstrap node gives to this node. A function of its own, so that the
/// guard from `wait_for` is dropped here.
async fn given(joined: &mut watch::Receiver<Option<Identity>>) -> Identity {
    match joined.wait_for(Option::is_some).await.map(|given| given.clone()) {
        Ok(Some(identity)) => identity,
        // The caller owns the sender, so this cannot happen. Waiting would do no harm.
        Ok(None) | Err(_) => std::future::pending().await,
    }
}

impl Bootstrapper {
    /// For a node whose data directory has no identity. If `previous_cluster` is set, the node joins no
    /// other cluster.
    pub fn new(
        config: NodeConfig,
        back_to: Option<ClusterId>,
        os: Os,
        transport: Arc<dyn Transport>,
        instance: Instance,
    ) -> Arc<Self> {
        let aim = BootstrapMode::from(&config.founding);
        let (name, url) = (config.name.clone(), config.advertise.clone());
        let founds = match &aim {
            // The names are sorted.
            BootstrapMode::Peers(names) => {
                names.first().is_some_and(|first| first == name.as_str())
            }
            BootstrapMode::Lead => true,
            BootstrapMode::Follow(_) | BootstrapMode::Join => false,
        };
        Arc::new(Self {
            drawn: draw_id(&os.random),
            me: LocalNode { name, url, instance, aim, founds },
            sought: Mutex::default(),
            back_to,
            config,
            os,
            transport,
            progress: watch::Sender::new("starting".to_owned()),
            joined: watch::Sender::new(None),
            invitation: watch::Sender::new(None),
            writing: Mutex::new(()),
        })
    }

    /// What this node is waiting for, as text.
    pub fn progress(&self) -> Progress {
        self.progress.subscribe()
    }

    /// Waits until this node has an identity: from its own bootstrap, from a bootstrap node, or from
    /// joining.
    ///
    /// # Errors
    /// Returns an error if waiting cannot help: see [`BootstrapError`].
    pub async fn identity(&self) -> Result<Identity, BootstrapError> {
        let mut joined = self.joined.subscribe();
        // All branches are cancel-safe: what `find_cluster` has done is on disk or can be repeated,
        // and `wait_for` has no side effects.
        tokio::select! {
            found = self.find_cluster() => found,
            given = given(&mut joined) => Ok(given),
        }
    }

    async fn find_cluster(&self) -> Result<Identity, BootstrapError> {
        loop {
            if let Some(identity) = self.found_or_join().await? {
                return Ok(identity);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// `None` if the cluster that this node was joining is gone.
    async fn found_or_join(&self) -> Result<Option<Identity>, BootstrapError> {
        let me = (self.config.name.clone(), self.config.advertise.clone());
        let members = match &self.config.founding {
            Bootstrap::Alone => vec![me],
            Bootstrap::Static { members, ask } => {
                let others = members.iter().filter(|member| member.name != self.config.name);
                let others: Vec<_> = others.map(ExpectedPeer::from).collect();
                if !self.me.founds {
                    return self.wait_for_founder(&others, ask).await;
                }
                if let DiscoveryResult::Begun(cluster) = self.gather(&others, ask).await? {
                    return self.join(&cluster, &all_of(&others, ask)).await;
                }
                let mut members: Vec<_> =
                    members.iter().map(|one| (one.name.clone(), one.url.clone())).collect();
                members.sort();
                members
            }
            Bootstrap::Leader(urls) => {
                let mut members = vec![me];
                let others: Vec<_> = urls.iter().map(ExpectedPeer::from).collect();
                let free = match self.gather(&others, &[]).await? {
                    DiscoveryResult::Begun(cluster) => return self.join(&cluster, urls).await,
                    DiscoveryResult::Free(free) => free,
                };
                for ReadyPeer { name, url, .. } in free {
                    if members.iter().any(|(other, _)| *other == name) {
                        return Err(BootstrapError::SameName(name));
                    }
                    members.push((name, url));
                }
                members
            }
            Bootstrap::Follower(url) => {
                return self.wait_for_founder(&[ExpectedPeer::from(url)], &[]).await;
            }
            Bootstrap::Join(urls) => return self.wait_to_join(urls).await,
        };
        let identity = self.draw(members);
        self.keep(&identity)?;
        Ok(Some(identity))
    }

    fn draw(&self, members: Vec<(NodeName, NodeUrl)>) -> Identity {
        let members = (1..).zip(members).map(|(id, (name, url))| InitialMember {
            node: RaftId::new(id),
            name,
            url,
        });
        let members: Vec<_> = members.collect();
        let mine = members.iter().find(|member| member.name == self.config.name);
        Identity {
            cluster: ClusterId::from_bytes(self.os.random.next_bytes16()),
            name: self.config.name.clone(),
            node: mine.map_or(RaftId::new(1), |member| member.node),
            founder: true,
            has_log: false,
            joined: None,
            members,
        }
    }

    pub(super) fn keep(&self, identity: &Identity) -> Result<(), IdentityError> {
        let _writing = lock(&self.writing);
        if identity::load(&*self.os.disk, &self.config.data_dir)?.is_some() {
            return Err(IdentityError::Taken);
        }
        identity::save(&*self.os.disk, &self.config.data_dir, identity)
    }

    /// Waits for the bootstrap node. If the cluster is initialized without this node's disk, joins it.
    async fn wait_for_founder(
        &self,
        others: &[ExpectedPeer],
        ask_too: &[NodeUrl],
    ) -> Result<Option<Identity>, BootstrapError> {
        let names: Vec<_> = others.iter().map(|other| other.url.as_str()).collect();
        let waiting = format!("waiting for the bootstrap of a cluster with {}", names.join(", "));
        loop {
            let round = self.ask_round(others, ask_too).await;
            match round.cluster() {
                // The bootstrap node may have initialized the cluster right after it gave this node its
                // identity.
                Ok(Some(cluster)) if self.joined.borrow().is_none() => {
                    return self.join(&cluster, &all_of(others, ask_too)).await;
                }
                Ok(_) if round.own.len() == others.len() => return Err(self.itself(&round.own)),
                Ok(_) => self.say(&match round.lacks(&self.me.aim) {
                    Some(lacks) => format!("{waiting}: {lacks}"),
                    None => waiting.clone(),
                }),
                Err(conflict) => self.say(&conflict),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// The error for a node that was given only its own addresses.
    pub(crate) fn itself(&self, own: &[NodeUrl]) -> BootstrapError {
        let url = own.first().unwrap_or(&self.config.advertise).clone();
        BootstrapError::Itself { url, option: self.me.aim.option() }
    }

    /// Where this node expects its bootstrap node.
    fn founder_url(&self) -> Option<&NodeUrl> {
        match &self.config.founding {
            Bootstrap::Static { members, .. } => {
                members.iter().min_by_key(|member| &member.name).map(|first| &first.url)
            }
            Bootstrap::Follower(url) => Some(url),
            Bootstrap::Alone | Bootstrap::Leader(_) | Bootstrap::Join(_) => None,
        }
    }

    /// Asks all nodes at the same time, so that a silent one does not delay the others.
    async fn ask_round(&self, others: &[ExpectedPeer], ask_too: &[NodeUrl]) -> Round {
        let hello = |url| ask(&*self.transport, url, &ControlRequest::Hello);
        let (others_say, more_say) = tokio::join!(
            join_all(others.iter().map(|other| hello(&other.url))),
            join_all(ask_too.iter().map(hello)),
        );
        let mut round = Round::default();
        for (other, answer) in others.iter().zip(others_say) {
            if self.founder_url() == Some(&other.url) {
                let founder = answer.as_ref().ok().and_then(|answer| answer.instance);
                *lock(&self.sought) = founder;
            }
            round.note(&self.me, other, answer);
        }
        for (url, answer) in ask_too.iter().zip(more_say) {
            round.note_begun(url, answer, others, &self.me);
        }
        round
    }

    /// Asks the other nodes until every one of `others` has responded and belongs to no cluster. The
    /// nodes at `optional_peers` need not respond. But if one of them belongs to an existing cluster, no
    /// new one may be bootstrapped.
    async fn gather(
        &self,
        others: &[ExpectedPeer],
        ask_too: &[NodeUrl],
    ) -> Result<DiscoveryResult, BootstrapError> {
        loop {
            let round = self.ask_round(others, ask_too).await;
            match round.cluster() {
                Ok(Some(cluster)) => return Ok(DiscoveryResult::Begun(cluster)),
                Ok(None) => {}
                // Nothing was written yet, so it is safe to wait until an operator has corrected
                // this.
                Err(conflict) => {
                    self.say(&conflict);
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            }
            let Some(lacks) = round.lacks(&self.me.aim) else {
                // Only after all nodes have responded is it known that none of them belongs to an
                // existing cluster.
                return match round.orphan {
                    Some((url, cluster)) => Err(BootstrapError::Orphaned { url, cluster }),
                    None => Ok(DiscoveryResult::Free(round.free)),
                };
            };
            self.say(&format!("a new cluster starts when all its members are present: {lacks}"));
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Reports what this node does or waits for.
    pub fn say(&self, what: &str) {
        let news = self.progress.send_if_modified(|said| {
            let news = said != what;
            what.clone_into(said);
            news
        });
        if news {
            tracing::info!(event = "waiting", "{what}");
        }
    }

    async fn take(&self, question: &Bytes) -> Result<ControlResponse, Refusal> {
        let question = control::parse(question)?;
        let answer = ControlResponse {
            instance: Some(self.me.instance.get()),
            aim: Some(self.me.aim.clone()),
            founder: *lock(&self.sought),
            ..ControlResponse::of(&self.config.name, None, false)
        };
        let (cluster_id, members, you) = match question {
            ControlRequest::Hello => return Ok(answer),
            ControlRequest::Join { cluster_id, members, you, .. } => (cluster_id, members, you),
            ControlRequest::Invite { cluster_id, urls, learner } => {
                self.invited(cluster_id, &urls, learner)?;
                return Ok(answer);
            }
            ControlRequest::Admit { .. }
            | ControlRequest::Promote { .. }
            | ControlRequest::HandOver { .. }
            | ControlRequest::Standing { .. }
            | ControlRequest::Room { .. }
            | ControlRequest::Acknowledged { .. }
            | ControlRequest::GoOnWithout { .. } => {
                let why = "this node belongs to no cluster yet";
                return Err(Refusal::new(RefusalReason::NotReady, why));
            }
        };
        if let Some(identity) = &*self.joined.borrow() {
            return rejoin(identity, &cluster_id);
        }
        let identity = self.accept(&cluster_id, members, you).await?;
        self.keep(&identity).map_err(|e| Refusal::new(RefusalReason::NotReady, e))?;
        self.joined.send_replace(Some(identity));
        Ok(ControlResponse { cluster_id: Some(cluster_id), ..answer })
    }

    /// Checks the identity that a bootstrap node offers against this node's options.
    async fn accept(
        &self,
        cluster: &str,
        members: Vec<MemberRecord>,
        you: u64,
    ) -> Result<Identity, Refusal> {
        let malformed = |why: &dyn std::fmt::Display| Refusal::new(RefusalReason::Malformed, why);
        let not_ours = |why: String| Refusal::new(RefusalReason::WrongCluster, why);
        let members = members.into_iter().map(InitialMember::try_from);
        let members: Vec<_> = members.collect::<Result<_, _>>().map_err(|e| malformed(&e))?;
        let node = RaftId::new(you);
        let me = members.iter().find(|member| member.node == node);
        if me.is_none_or(|me| me.name != self.config.name) {
            return Err(not_ours(format!(
                "this node is {}, but the identity is for another node",
                self.config.name
            )));
        }
        let Some(founder) = self.founder_url().filter(|_| !self.me.founds) else {
            return Err(not_ours("this node does not wait for a bootstrap node".to_owned()));
        };
        if let BootstrapMode::Peers(expected) = &self.me.aim {
            let mut offered: Vec<_> = members.iter().map(|one| one.name.to_string()).collect();
            offered.sort();
            if *expected != offered {
                let why = "this node has another list of peers than the bootstrap node; give every node \
                           the same list";
                return Err(not_ours(why.to_owned()));
            }
        }
        // The bootstrap node's address may be written in several ways. What counts is that its cluster
        // responds at the address that this node knows.
        let answer = ask(&*self.transport, founder, &ControlRequest::Hello).await;
        let answer = answer.map_err(|error| {
            let why = format!("this node expects its bootstrap node at {founder}: {error}");
            Refusal::new(RefusalReason::NotReady, why)
        })?;
        if answer.cluster_id.as_deref() != Some(cluster) {
            let there = answer.cluster_id.as_deref().unwrap_or("none");
            return Err(not_ours(format!(
                "this node expects its bootstrap node at {founder}, but the cluster there is {there}"
            )));
        }
        Ok(Identity {
            cluster: cluster.parse().map_err(|e| malformed(&e))?,
            name: self.config.name.clone(),
            node,
            founder: false,
            has_log: false,
            joined: None,
            members,
        })
    }
}

/// The addresses of all nodes that may admit this one.
fn all_of(others: &[ExpectedPeer], ask_too: &[NodeUrl]) -> Vec<NodeUrl> {
    others.iter().map(|other| &other.url).chain(ask_too).cloned().collect()
}

/// What is known after all nodes were asked.
enum DiscoveryResult {
    /// Some of them belong to an existing cluster; its id.
    Begun(String),
    /// None of them belongs to a cluster.
    Free(Vec<ReadyPeer>),
}

/// Handles the messages of other nodes while this node has no identity.
pub struct BootstrapHandler(pub Arc<Bootstrapper>);

impl Handler for BootstrapHandler {
    fn handle(&self, _: RaftId, _: Message) -> BoxFuture<Result<Bytes, Refusal>> {
        let refusal = Refusal::new(RefusalReason::NotReady, "this node belongs to no cluster yet");
        Box::pin(std::future::ready(Err(refusal)))
    }

    fn found(&self, body: Bytes) -> BoxFuture<Result<Bytes, Refusal>> {
        let this = self.0.clone();
        Box::pin(async move { control::encode(&this.take(&body).await?) })
    }
}

/// The response of a node that already has an identity to the bootstrap node.
pub(crate) fn rejoin(identity: &Identity, offered: &str) -> Result<ControlResponse, Refusal> {
    let cluster = identity.cluster.to_string();
    if cluster != offered {
        let why = format!("this node belongs to cluster {cluster} already");
        return Err(Refusal::new(RefusalReason::WrongCluster, why));
    }
    Ok(ControlResponse::of(&identity.name, Some(cluster), false))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bitacora_config::Peer;
    use bitacora_os::fake::MemDisk;
    use bitacora_os::random::Random;
    use bitacora_peer::PeerError;

    use super::*;
    use crate::members::bootstrap::startup::hand_out;

    /// Nodes by their ports. The host in an address does not matter, because a machine has many
    /// names.
    #[derive(Clone, Default)]
    struct Town(Arc<Mutex<BTreeMap<u16, Arc<dyn Handler>>>>);

    impl Town {
        fn settle(&self, port: u16, node: impl Handler) {
            self.0.lock().unwrap().insert(port, Arc::new(node));
        }

        /// A node with an empty disk.
        fn empty(&self, node: u16, founding: Bootstrap) -> Arc<Bootstrapper> {
            let config = NodeConfig {
                name: name(node),
                listen: format!("127.0.0.1:{}", 5000 + node).parse().unwrap(),
                advertise: url(node),
                is_advertised: false,
                advertise_client: None,
                data_dir: "data".into(),
                founding,
                join_as: JoinAs::Voter,
            };
            let random = Random::from_seed(u64::from(node));
            let instance = Instance::new(random.next_u64());
            let os = Os { disk: Arc::new(MemDisk::new()), random, ..Os::system() };
            let founder = Bootstrapper::new(config, None, os, Arc::new(self.clone()), instance);
            self.settle(5000 + node, BootstrapHandler(founder.clone()));
            founder
        }

        /// Starts one node for each mode, waits for their identities, and completes the
        /// bootstrap as a node does after it has opened its log.
        async fn found(&self, ways: Vec<Bootstrap>) -> Vec<Identity> {
            let nodes: Vec<_> =
                (1..).zip(ways).map(|(at, way)| (at, self.empty(at, way))).collect();
            let start = |(at, node): (u16, Arc<Bootstrapper>)| async move {
                let identity = node.identity().await.unwrap();
                self.settle(5000 + at, Founded(identity.clone(), node.me.instance));
                if identity.founder {
                    hand_out(&identity, self, |_| {}).await;
                }
                identity
            };
            let all = join_all(nodes.into_iter().map(start));
            tokio::time::timeout(Duration::from_secs(5), all).await.unwrap()
        }
    }

    impl Transport for Town {
        fn call(
            &self,
            to: &NodeUrl,
            message: Message,
            _: Duration,
        ) -> BoxFuture<Result<Bytes, PeerError>> {
            let port = to.as_str().rsplit_once(':').unwrap().1.parse().unwrap();
            let node = self.0.lock().unwrap().get(&port).cloned();
            Box::pin(async move {
                let nobody = || PeerError::Unreachable("nobody".to_owned());
                let answer = node.ok_or_else(nobody)?.found(message.body).await;
                let (status, code) = (421, "refused".to_owned());
                answer.map_err(|no| PeerError::Refused { status, code, detail: no.detail })
            })
        }

        fn is_refused(&self, _: &NodeUrl, _: Duration) -> BoxFuture<bool> {
            Box::pin(std::future::ready(false))
        }
    }

    /// A node with an identity whose cluster is not initialized.
    struct Founded(Identity, Instance);

    async fn send(node: &Arc<Bootstrapper>, body: Bytes) -> Result<Bytes, Refusal> {
        BootstrapHandler(node.clone()).found(body).await
    }

    impl Handler for Founded {
        fn handle(&self, _: RaftId, _: Message) -> BoxFuture<Result<Bytes, Refusal>> {
            unimplemented()
        }

        fn found(&self, body: Bytes) -> BoxFuture<Result<Bytes, Refusal>> {
            let Self(identity, instance) = self;
            let question = control::parse(&body).unwrap();
            let answer = if let ControlRequest::Join { cluster_id, .. } = question {
                rejoin(identity, &cluster_id)
            } else {
                let cluster = Some(identity.cluster.to_string());
                let known = ControlResponse::of(&identity.name, cluster, false);
                Ok(ControlResponse { instance: Some(instance.get()), ..known })
            };
            Box::pin(std::future::ready(answer.and_then(|answer| control::encode(&answer))))
        }
    }

    fn unimplemented() -> BoxFuture<Result<Bytes, Refusal>> {
        Box::pin(std::future::ready(Err(Refusal::new(RefusalReason::NotReady, "no consensus"))))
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
        let members = (1..=3).map(|n| Peer { name: name(n), url: spelt(spelling, n) }).collect();
        Bootstrap::Static { members, ask: Vec::new() }
    }

    fn one_cluster(all: &[Identity], how: &str) {
        let place = |one: &Identity| (one.cluster, one.node.get(), one.members.len());
        let cluster = all[0].cluster;
        let places: Vec<_> = all.iter().map(place).collect();
        assert_eq!(places, [(cluster, 1, 3), (cluster, 2, 3), (cluster, 3, 3)], "{how}");
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_found_a_cluster_however_they_write_each_others_addresses() {
        for here in SPELLINGS {
            for there in SPELLINGS {
                let how = format!("{here} and {there}");
                let leader = Bootstrap::Leader(vec![spelt(here, 2), spelt(there, 3)]);
                let follower = |spelling| Bootstrap::Follower(spelt(spelling, 1));
                let seed = vec![leader, follower(there), follower(here)];
                one_cluster(&Town::default().found(seed).await, &how);
                let lists = vec![peers(here), peers(there), peers(SPELLINGS[0])];
                one_cluster(&Town::default().found(lists).await, &how);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_given_only_its_own_address_says_so_and_ends() {
        for spelling in SPELLINGS {
            let own = spelt(spelling, 2);
            for way in
                [Bootstrap::Follower(own.clone()), Bootstrap::Join(vec![own.clone(), url(2)])]
            {
                let node = Town::default().empty(2, way);
                let refused = node.identity().await.unwrap_err().to_string();
                assert!(refused.contains(&format!("{own} is this node itself")), "{refused}");
            }
            // If there are other addresses too, its own address does no harm.
            let all = vec![spelt(spelling, 1), url(2), url(3)];
            let follower = Bootstrap::Follower(url(1));
            let seed = vec![Bootstrap::Leader(all), follower.clone(), follower];
            one_cluster(&Town::default().found(seed).await, spelling);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_written_before_all_nodes_agree_and_each_one_says_what_to_change() {
        let two = |names: [u16; 2]| {
            let members = names.map(|n| Peer { name: name(n), url: url(n) }).to_vec();
            Bootstrap::Static { members, ask: Vec::new() }
        };
        let lead = |node| Bootstrap::Leader(vec![url(node)]);
        let wrong = Bootstrap::Follower(url(9));
        for (ways, first, second) in [
            ([peers("http://localhost:"), two([1, 2])], "the same peers", "the same peers"),
            (
                [two([1, 2]), Bootstrap::Join(vec![url(1)])],
                "the same peers",
                "node1 is waiting too",
            ),
            ([lead(2), lead(1)], "with ES_LIDER=0", "with ES_LIDER=0"),
            ([lead(2), wrong], "its URL_LIDER, http://localhost:5009", "or correct URL_LIDER"),
        ] {
            let town = Town::default();
            let (one, two) = (town.empty(1, ways[0].clone()), town.empty(2, ways[1].clone()));
            let ended = async { tokio::join!(one.identity(), two.identity()) };
            assert!(tokio::time::timeout(Duration::from_secs(3), ended).await.is_err());
            for (node, said) in [(&one, first), (&two, second)] {
                let says = node.progress().borrow().clone();
                assert!(says.contains(said), "{says}");
                assert_eq!(on_disk(node), None);
            }
        }
    }

    #[tokio::test]
    async fn only_a_node_that_waits_for_an_invitation_accepts_one() {
        let invitation = serde_json::to_vec(&ControlRequest::Invite {
            cluster_id: ClusterId::from_bytes([7; 16]).to_string(),
            urls: vec![url(1).to_string()],
            learner: false,
        });
        let invitation = Bytes::from(invitation.unwrap());
        for (founding, takes_it) in [
            (Bootstrap::Join(Vec::new()), true),
            (Bootstrap::Join(vec![url(3)]), false),
            (Bootstrap::Alone, false),
        ] {
            let node = Town::default().empty(2, founding);
            assert_eq!(send(&node, invitation.clone()).await.is_ok(), takes_it);
        }
    }

    /// A node that waits for its bootstrap node. The bootstrap node has generated the cluster with this id.
    fn waiting(cluster: u8) -> Arc<Bootstrapper> {
        let town = Town::default();
        let members = [1, 2].map(|n| Peer { name: name(n), url: url(n) }).to_vec();
        let node = town.empty(2, Bootstrap::Static { members, ask: Vec::new() });
        let identity = Identity {
            cluster: ClusterId::from_bytes([cluster; 16]),
            name: name(1),
            node: RaftId::new(1),
            founder: true,
            has_log: false,
            joined: None,
            members: Vec::new(),
        };
        town.settle(5001, Founded(identity, Instance::new(1)));
        node
    }

    fn join(cluster: u8, names: [&str; 2], you: u64) -> Bytes {
        let cluster = ClusterId::from_bytes([cluster; 16]);
        let member = |id: u16, name: &str| MemberRecord {
            raft_id: u64::from(id),
            name: name.to_owned(),
            url: url(id).to_string(),
        };
        let question = ControlRequest::Join {
            cluster_id: cluster.to_string(),
            founder: url(1).to_string(),
            members: vec![member(1, names[0]), member(2, names[1])],
            you,
        };
        serde_json::to_vec(&question).unwrap().into()
    }

    const NAMES: [&str; 2] = ["node1", "node2"];

    fn on_disk(node: &Bootstrapper) -> Option<Identity> {
        identity::load(&*node.os.disk, &node.config.data_dir).unwrap()
    }

    #[tokio::test]
    async fn a_node_accepts_the_identity_from_its_founder_and_keeps_it_fo1_fo2() {
        let node = waiting(7);
        let stranger = send(&node, join(8, NAMES, 2)).await.unwrap_err();
        assert!(stranger.detail.contains("expects its bootstrap node at"), "{}", stranger.detail);
        send(&node, join(7, NAMES, 2)).await.unwrap();
        let kept = on_disk(&node).unwrap();
        assert_eq!((kept.cluster, kept.node), (ClusterId::from_bytes([7; 16]), RaftId::new(2)));
        assert!(send(&node, join(7, NAMES, 2)).await.is_ok(), "every step is idempotent");
        let other = send(&node, join(8, NAMES, 2)).await.unwrap_err();
        assert_eq!(other.reason, RefusalReason::WrongCluster);
        assert_eq!(on_disk(&node), Some(kept));
    }

    #[tokio::test]
    async fn an_identity_on_disk_is_not_replaced_by_a_founder_that_does_not_know_of_it_fo2() {
        let node = waiting(7);
        send(&node, join(7, NAMES, 2)).await.unwrap();
        let kept = on_disk(&node);
        // As if the node had not read its disk when it started.
        node.joined.send_replace(None);
        assert!(send(&node, join(7, NAMES, 2)).await.is_err());
        assert_eq!(on_disk(&node), kept);
    }

    #[tokio::test]
    async fn a_founder_with_another_list_or_an_identity_for_another_node_is_refused() {
        let node = waiting(7);
        for (names, you) in [(["other", "node2"], 2), (NAMES, 1)] {
            let refused = send(&node, join(7, names, you)).await.unwrap_err();
            assert_eq!(refused.reason, RefusalReason::WrongCluster);
        }
        let garbage = send(&node, Bytes::from_static(b"{")).await.unwrap_err();
        assert_eq!(garbage.reason, RefusalReason::Malformed);
        assert_eq!(on_disk(&node), None);
    }
}
