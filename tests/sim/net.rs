//! The simulated network. The seed decides which messages are delayed, lost, duplicated or cut off.
//! All others go to the routes of the receiver. For the connections of streams, see `stream`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::http::{Extensions, HeaderMap, HeaderValue, Method, Request, header};
use bitacora::api::{ConnectionInfo, ConnectionTrust, Routes};
use bitacora_os::scope::SimulatedProcess;
use bitacora_peer::proxy::Forwarder;
use bitacora_peer::stream::Streams;
use bitacora_peer::{
    BoxFuture, FORWARDED_RESPONSE_MAX_BYTES, HttpRequest, HttpResponse, Message, PeerError,
    RESPONSE_MAX_BYTES, Rpc, TrafficClass, Transport,
};
use bitacora_security::keyring::Keyring;
use bitacora_security::secret::KeyId;
use bitacora_tasks::Worker;
use bitacora_types::NodeUrl;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use crate::invariants::InvariantChecker;
use crate::stream::SimConnector;

/// Stands for clients and the operator, which are not nodes. Partitions do not affect them.
pub const EXTERNAL: usize = usize::MAX;
pub const PACKET_BYTES: usize = 500;
/// How long a client keeps a streaming response open.
pub const WATCH_DURATION: Duration = Duration::from_secs(1);
pub const ETCD_WATCH_PATH: &str = "/etcdserverpb.Watch/Watch";

/// Delay, loss and duplication of messages.
#[derive(Debug, Clone, Copy)]
pub struct NetworkConditions {
    pub delay_min_us: u64,
    pub delay_max_us: u64,
    /// One message in this many takes 50 times as long. 0 means none.
    pub slow_one_in: u32,
    /// Lost messages per thousand, in each direction. A quarter as many writes break their stream.
    pub loss_per_mille: u32,
    /// Requests per thousand that arrive twice.
    pub duplicates_per_mille: u32,
}

/// A fault of a link that still carries heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    /// Its requests share this many bytes per second.
    Thin(u32),
    /// It carries responses, but no requests.
    NoRequests,
    /// Requests for the records of damaged tables are lost.
    NoRecords,
    /// Bodies with more bytes are lost.
    MaxSize(usize),
    /// Its requests and responses take this much longer.
    Delay(Duration),
}

/// A machine, as the network sees it.
#[derive(Default)]
struct Host {
    routes: Option<watch::Receiver<Routes>>,
    process: Option<SimulatedProcess>,
    /// Dropped when the node stops listening, which closes its streams.
    listening: Option<watch::Sender<()>>,
    /// Notifies the node that a peer has closed a connection.
    disconnects: Option<watch::Sender<u64>>,
    /// When the last process began to listen.
    listening_since_us: u64,
    /// A machine without power does not even refuse connections.
    has_power: bool,
    /// The keys of the running node, if the cluster has a secret.
    keyring: Option<Keyring>,
}

/// One run of a node that listens.
pub struct Listener {
    pub process: SimulatedProcess,
    /// Its sender is dropped when the run ends.
    pub closed: watch::Receiver<()>,
}

/// How the bytes of one write to a stream arrive.
pub struct Pieces {
    pub first_bytes: usize,
    /// The stream breaks instead of delivering the rest.
    pub breaks: bool,
}

struct Inner {
    /// The memory that each node measures.
    memory_bytes: u64,
    start: Instant,
    random: StdRng,
    hosts: Vec<Host>,
    hosts_by_url: BTreeMap<String, usize>,
    cuts: BTreeSet<(usize, usize)>,
    link_faults: BTreeMap<(usize, usize), LinkFault>,
    /// When each thin link has sent its queue.
    busy_until: BTreeMap<(usize, usize), Instant>,
    conditions: NetworkConditions,
    events: Xxh3,
    /// All events, if `BITACORA_SIM_TRACE` is set. Shows where two runs of a seed differ.
    trace: Option<Vec<String>>,
    pub messages: u64,
    counts: BTreeMap<&'static str, u64>,
    /// Checks every response when a node sends it.
    checks: InvariantChecker,
    /// The default token of clients and the operator.
    token: Option<HeaderValue>,
}

/// The network of one cluster. Clones refer to the same network.
#[derive(Clone)]
pub struct Net(Arc<Mutex<Inner>>);

/// A response with any status.
#[derive(Debug, Clone)]
pub struct SimResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
    pub extensions: Extensions,
}

impl SimResponse {
    pub fn into_http(self) -> HttpResponse {
        HttpResponse {
            status: self.status,
            headers: self.headers,
            body: self.body,
        }
    }
}

/// Why there is no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionError {
    /// No process listens there, so no node has received the request.
    Refused,
    /// The receiver exited before it responded.
    Reset,
}

impl From<ConnectionError> for PeerError {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::Refused => Self::unreachable("refused"),
            ConnectionError::Reset => Self::Broken("reset".to_owned()),
        }
    }
}

impl Net {
    pub fn new(
        seed: u64,
        conditions: NetworkConditions,
        urls: &[NodeUrl],
        checks: &InvariantChecker,
    ) -> Self {
        let hosts_by_url = urls
            .iter()
            .enumerate()
            .map(|(at, url)| (url.to_string(), at))
            .collect();
        Self(Arc::new(Mutex::new(Inner {
            memory_bytes: 0,
            start: Instant::now(),
            random: StdRng::seed_from_u64(seed),
            hosts: urls.iter().map(|_| Host::default()).collect(),
            hosts_by_url,
            cuts: BTreeSet::new(),
            link_faults: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            conditions,
            events: Xxh3::new(),
            trace: std::env::var_os("BITACORA_SIM_TRACE").map(|_| Vec::new()),
            messages: 0,
            counts: BTreeMap::new(),
            checks: checks.clone(),
            token: None,
        })))
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap()
    }

    /// The simulated time since the run began.
    pub fn now_us(&self) -> u64 {
        let start = self.inner().start;
        u64::try_from((Instant::now() - start).as_micros()).unwrap()
    }

    /// Records an event. Every run of the same seed must have the same events.
    pub fn record_event(&self, text: &str) {
        let now = self.now_us();
        let mut inner = self.inner();
        inner.events.update(&now.to_le_bytes());
        inner.events.update(text.as_bytes());
        if let Some(trace) = &mut inner.trace {
            trace.push(format!("{now} {text}"));
        }
    }

    pub fn memory_bytes(&self) -> u64 {
        self.inner().memory_bytes
    }

    pub fn set_memory_bytes(&self, bytes: u64) {
        self.inner().memory_bytes = bytes;
    }

    pub fn count(&self, name: &'static str) {
        self.count_many(name, 1);
    }

    pub fn count_many(&self, name: &'static str, times: u64) {
        *self.inner().counts.entry(name).or_default() += times;
    }

    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        let inner = self.inner();
        let mut counts = inner.counts.clone();
        counts.insert("messages", inner.messages);
        counts
    }

    /// A hash of all events so far, and the trace if there is one.
    pub fn digest(&self) -> (u64, Option<Vec<String>>) {
        let mut inner = self.inner();
        (inner.events.digest(), inner.trace.take())
    }

    pub fn set_conditions(&self, conditions: NetworkConditions) {
        self.inner().conditions = conditions;
    }

    pub fn cut_links(&self, cuts: impl IntoIterator<Item = (usize, usize)>) {
        self.inner().cuts.extend(cuts);
    }

    pub fn heal(&self) {
        self.inner().cuts.clear();
        self.inner().link_faults.clear();
    }

    pub fn degrade_links(&self, links: impl IntoIterator<Item = (usize, usize)>, fault: LinkFault) {
        self.inner()
            .link_faults
            .extend(links.into_iter().map(|link| (link, fault)));
    }

    pub fn link_fault(&self, link: (usize, usize)) -> Option<LinkFault> {
        self.inner().link_faults.get(&link).copied()
    }

    fn is_too_large(&self, link: (usize, usize), body: &Bytes) -> bool {
        matches!(self.link_fault(link), Some(LinkFault::MaxSize(max)) if body.len() > max)
    }

    /// On a thin link, a body arrives packet by packet, and only while its sender waits.
    fn deliver(&self, link: (usize, usize), body: Bytes, sender: Weak<()>) -> Body {
        if !matches!(self.link_fault(link), Some(LinkFault::Thin(_))) {
            return body.into();
        }
        let packets: Vec<_> = body
            .chunks(PACKET_BYTES)
            .map(|packet| body.slice_ref(packet))
            .collect();
        let net = self.clone();
        Body::from_stream(futures_util::stream::iter(packets).then(move |packet| {
            let arrival = net.queue_packet(link, packet.len());
            let packet = sender
                .upgrade()
                .map(|_| packet)
                .ok_or("the sender has given up");
            tokio::time::sleep_until(arrival).map(|()| packet)
        }))
    }

    /// When a packet arrives that is sent now. On a thin link, it waits for all earlier ones.
    pub fn queue_packet(&self, link: (usize, usize), bytes: usize) -> Instant {
        let now = Instant::now();
        let Some(LinkFault::Thin(rate)) = self.link_fault(link) else {
            return now;
        };
        let mut inner = self.inner();
        let busy_until = inner.busy_until.entry(link).or_insert(now);
        *busy_until = now.max(*busy_until) + Duration::from_secs(bytes as u64) / rate;
        *busy_until
    }

    pub fn split_or_break(&self, bytes: usize) -> Pieces {
        let mut inner = self.inner();
        let breaks = inner.random.random_range(0..4000) < inner.conditions.loss_per_mille;
        // Half of the breaks come after the last byte, which makes the outcome of a write unknown.
        let is_split = inner.random.random_range(0..if breaks { 2 } else { 8 }) == 0;
        let first_bytes = if is_split {
            inner.random.random_range(0..bytes)
        } else {
            bytes
        };
        Pieces {
            first_bytes,
            breaks,
        }
    }

    pub fn has_power(&self, node: usize) -> bool {
        self.inner().hosts[node].has_power
    }

    pub fn listener(&self, node: usize) -> Option<Listener> {
        let host = &self.inner().hosts[node];
        Some(Listener {
            process: host.process.clone()?,
            closed: host.listening.as_ref()?.subscribe(),
        })
    }

    /// Called when a process starts to listen.
    pub fn listen(
        &self,
        node: usize,
        process: SimulatedProcess,
        routes: watch::Receiver<Routes>,
    ) -> watch::Receiver<u64> {
        let (disconnects, receiver) = watch::channel(0);
        let now_us = self.now_us();
        let mut inner = self.inner();
        let host = &mut inner.hosts[node];
        host.listening_since_us = now_us;
        host.routes = Some(routes);
        host.listening = Some(watch::Sender::new(()));
        host.process = Some(process);
        host.disconnects = Some(disconnects);
        host.has_power = true;
        receiver
    }

    pub fn listening_since_us(&self, node: usize) -> u64 {
        self.inner().hosts[node].listening_since_us
    }

    pub fn stop_listening(&self, node: usize) {
        let host = &mut self.inner().hosts[node];
        host.routes = None;
        host.listening = None;
    }

    /// Called when a process has read its keys.
    pub fn set_keyring(&self, node: usize, keyring: Option<Keyring>) {
        self.inner().hosts[node].keyring = keyring;
    }

    /// The keys that a node trusts now. It presents the first one.
    pub fn keys(&self, node: usize) -> Vec<KeyId> {
        let Some(keyring) = self.inner().hosts[node].keyring.clone() else {
            return Vec::new();
        };
        keyring
            .current_tls()
            .secret()
            .keys()
            .iter()
            .map(|key| key.id())
            .collect()
    }

    /// Gives clients and the operator another token.
    pub fn set_token(&self, token: HeaderValue) {
        self.inner().token = Some(token);
    }

    /// Called when a process has exited.
    pub fn on_process_exit(&self, node: usize, has_power: bool) {
        let mut inner = self.inner();
        inner.hosts[node] = Host {
            has_power,
            ..Host::default()
        };
        if has_power {
            // The machine closes the connections of a process that has exited.
            for lost in inner
                .hosts
                .iter()
                .filter_map(|host| host.disconnects.as_ref())
            {
                lost.send_modify(|count| *count += 1);
            }
        }
    }

    /// Simulates a TLS handshake: each node must trust the key that the other one presents. Records
    /// the result in the request. `sender` has the keys that the sender trusted when it sent the
    /// request, because its process may have exited since.
    fn handshake(
        &self,
        (from, to): (usize, usize),
        sender: &[KeyId],
        request: &mut Request<Bytes>,
    ) -> bool {
        let receiver = self.keys(to);
        let Some(receiver_key) = receiver.first() else {
            return true;
        };
        let via = if from == EXTERNAL {
            if let Some(token) = self.inner().token.clone() {
                request
                    .headers_mut()
                    .entry(header::AUTHORIZATION)
                    .or_insert(token);
            }
            ConnectionTrust::Private
        } else {
            let key = sender.first().filter(|key| receiver.contains(key));
            if let Some(key) = key
                && sender.contains(receiver_key)
            {
                ConnectionTrust::Node(*key)
            } else {
                // The operator rotates the secret so that this never happens.
                let message = format!("{from} and {to} do not trust each other");
                self.inner().checks.report_violation(message);
                return false;
            }
        };
        request.extensions_mut().insert(via);
        true
    }

    /// Waits until a message arrives. Returns false if the message is lost.
    pub async fn transmit(&self, from: usize, to: usize) -> bool {
        let delay = {
            let mut inner = self.inner();
            inner.messages += 1;
            let conditions = inner.conditions;
            let lost = inner.cuts.contains(&(from, to))
                || (conditions.loss_per_mille > 0
                    && inner.random.random_range(0..1000) < conditions.loss_per_mille);
            let delay = inner
                .random
                .random_range(conditions.delay_min_us..=conditions.delay_max_us);
            let is_slow = conditions.slow_one_in > 0
                && inner.random.random_range(0..conditions.slow_one_in) == 0;
            if lost {
                None
            } else {
                Some(if is_slow { delay * 50 } else { delay })
            }
        };
        let Some(delay) = delay else { return false };
        let mut delay = Duration::from_micros(delay);
        if let Some(LinkFault::Delay(more)) = self.link_fault((from, to)) {
            delay += more;
        }
        tokio::time::sleep(delay).await;
        !self.inner().cuts.contains(&(from, to))
    }

    /// Sends a request and waits for the response. Waits forever if one of them is lost.
    pub async fn exchange(
        &self,
        (from, to): (usize, usize),
        mut request: Request<Bytes>,
    ) -> Result<SimResponse, ConnectionError> {
        let name = request.uri().path().to_owned();
        // A request that was dropped with its process may still try to leave the queue of a lock.
        if from != EXTERNAL && self.inner().hosts[from].process.is_none() {
            return std::future::pending().await;
        }
        let sender = if from == EXTERNAL {
            Vec::new()
        } else {
            self.keys(from)
        };
        let is_dropped = match self.link_fault((from, to)) {
            Some(LinkFault::NoRequests) => true,
            Some(LinkFault::NoRecords) => request.uri().path() == Rpc::Records.path(),
            _ => false,
        };
        if is_dropped
            || self.is_too_large((from, to), request.body())
            || !self.transmit(from, to).await
        {
            return std::future::pending().await;
        }
        let receiver = {
            let inner = self.inner();
            let host = &inner.hosts[to];
            let running = host.routes.as_ref().zip(host.process.clone());
            match running {
                Some((routes, process)) => Ok((routes.borrow().clone(), process)),
                None => Err(host.has_power),
            }
        };
        self.record_event(&format!("{from}>{to} {name} {}", request.body().len()));
        let receiver = match receiver {
            Ok(_) if !self.handshake((from, to), &sender, &mut request) => Err(true),
            receiver => receiver,
        };
        let response = match receiver {
            Ok((routes, process)) => {
                let checks = self.inner().checks.clone();
                let waits = Arc::new(());
                let request =
                    request.map(|body| self.deliver((from, to), body, Arc::downgrade(&waits)));
                process.spawn(serve(routes, request, (to, checks))).await
            }
            Err(true) => {
                return if self.transmit(to, from).await {
                    Err(ConnectionError::Refused)
                } else {
                    std::future::pending().await
                };
            }
            Err(false) => return std::future::pending().await,
        };
        let has_power = self.inner().hosts[to].has_power;
        let is_back = self.transmit(to, from).await;
        match response {
            Ok(response) if is_back && !self.is_too_large((to, from), &response.body) => {
                self.record_event(&format!(
                    "{to}>{from} {name} {} {}",
                    response.status,
                    response.body.len()
                ));
                Ok(response)
            }
            Err(_) if is_back && has_power => Err(ConnectionError::Reset),
            Ok(_) | Err(_) => std::future::pending().await,
        }
    }

    /// An exchange between two nodes, with the headers, limits and errors of the real transport.
    async fn send(
        self,
        link: (usize, usize),
        request: HttpRequest,
        response_max_bytes: usize,
    ) -> Result<HttpResponse, PeerError> {
        let response = self.exchange(link, to_request(request)).await?;
        if response.body.len() > response_max_bytes {
            return Err(PeerError::Broken("the response is too large".to_owned()));
        }
        Ok(response.into_http())
    }

    fn should_duplicate(&self) -> bool {
        let mut inner = self.inner();
        let duplicates_per_mille = inner.conditions.duplicates_per_mille;
        duplicates_per_mille > 0 && inner.random.random_range(0..1000) < duplicates_per_mille
    }

    pub fn find_host(&self, url: &NodeUrl) -> Option<usize> {
        self.inner().hosts_by_url.get(url.as_str()).copied()
    }
}

pub fn to_request(request: HttpRequest) -> Request<Bytes> {
    let HttpRequest {
        method,
        path_and_query,
        mut headers,
        body,
    } = request;
    // Without it, the receiver allows only small messages.
    headers.insert(header::CONTENT_LENGTH, body.len().into());
    let mut request = Request::builder()
        .method(method)
        .uri(path_and_query)
        .body(body)
        .unwrap();
    *request.headers_mut() = headers;
    request
}

async fn serve(
    routes: Routes,
    request: Request<Body>,
    (node, checks): (usize, InvariantChecker),
) -> SimResponse {
    let is_write = request.method() != Method::GET && request.uri().query().is_some();
    let is_stream = ["/v1/watch", ETCD_WATCH_PATH].contains(&request.uri().path());
    let is_vote = request.uri().path() == Rpc::Vote.path();
    let connection = ConnectionInfo::simulated(request.extensions().get().copied());
    let response = routes.serve(Arc::new(connection), request).await;
    let (parts, body) = response.into_parts();
    let body = if is_stream {
        collect_stream(body).await
    } else {
        axum::body::to_bytes(body, usize::MAX)
            .await
            .unwrap_or_default()
    };
    let response = SimResponse {
        status: parts.status.as_u16(),
        headers: parts.headers,
        extensions: parts.extensions,
        body,
    };
    checks.check_response(node, is_write, &response);
    if is_vote {
        checks.check_vote(node, &response);
    }
    response
}

/// Collects a streaming response until the client closes the connection.
async fn collect_stream(body: Body) -> Bytes {
    let mut body = body.into_data_stream();
    let mut received = Vec::new();
    let deadline = Instant::now() + WATCH_DURATION;
    while let Ok(Some(Ok(chunk))) = tokio::time::timeout_at(deadline, body.next()).await {
        received.extend_from_slice(&chunk);
    }
    received.into()
}

/// The connection of one node to the others.
#[derive(Clone)]
pub struct SimTransport {
    net: Net,
    me: usize,
    streams: Arc<Streams>,
}

impl SimTransport {
    pub fn new(net: Net, me: usize, response_max_bytes: usize) -> Self {
        let connector = Arc::new(SimConnector {
            net: net.clone(),
            me,
        });
        let streams = Streams::new(connector, Worker::current(), response_max_bytes);
        Self {
            net,
            me,
            streams: Arc::new(streams),
        }
    }

    async fn send(
        self,
        to: NodeUrl,
        message: Message,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let response = async {
            if message.rpc.traffic_class() == TrafficClass::Stream {
                return self.streams.call_rpc(&to, message).await;
            }
            let to = self.net.find_host(&to);
            let to = to.ok_or_else(|| PeerError::unreachable("no such host"))?;
            let response = self
                .net
                .send((self.me, to), message.into(), RESPONSE_MAX_BYTES);
            response.await?.into_body()
        };
        let response = tokio::time::timeout(timeout, response).await;
        response.unwrap_or(Err(PeerError::Timeout(timeout)))
    }
}

impl Transport for SimTransport {
    fn call(
        &self,
        to: &NodeUrl,
        message: Message,
        timeout: Duration,
    ) -> BoxFuture<Result<Bytes, PeerError>> {
        if self.net.should_duplicate()
            && message.rpc != Rpc::Control
            && let Some(process) = SimulatedProcess::current()
        {
            let duplicate = self
                .clone()
                .send(to.clone(), message.clone(), Duration::from_secs(5));
            let _task = process.spawn(duplicate);
        }
        Box::pin(self.clone().send(to.clone(), message, timeout))
    }

    fn refuses_connections(&self, to: &NodeUrl, timeout: Duration) -> BoxFuture<bool> {
        let net = self.net.clone();
        let me = self.me;
        let to = self.net.find_host(to);
        Box::pin(async move {
            let Some(to) = to else { return false };
            let probe = async {
                if !net.transmit(me, to).await {
                    return false;
                }
                let is_refused = {
                    let inner = net.inner();
                    let host = &inner.hosts[to];
                    host.has_power && host.routes.is_none()
                };
                is_refused && net.transmit(to, me).await
            };
            tokio::time::timeout(timeout, probe).await.unwrap_or(false)
        })
    }
}

impl Forwarder for SimTransport {
    fn forward(
        &self,
        leader: &NodeUrl,
        request: HttpRequest,
    ) -> BoxFuture<Result<HttpResponse, PeerError>> {
        let net = self.net.clone();
        let me = self.me;
        let to = self.net.find_host(leader);
        Box::pin(async move {
            let to = to.ok_or_else(|| PeerError::unreachable("no such host"))?;
            net.count_many(
                "forwarded",
                (request.path_and_query != Rpc::Control.path()).into(),
            );
            net.send((me, to), request, FORWARDED_RESPONSE_MAX_BYTES)
                .await
        })
    }

    fn streams(&self) -> &Streams {
        self.net.count("forwarded");
        &self.streams
    }
}
