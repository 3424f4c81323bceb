//! Resolves the host names of other nodes, and keeps the last good addresses.
//!
//! # Invariants
//! - Once a name has been resolved, a DNS that fails or hangs delays a connection by at most
//!   `FRESH_WAIT`. So an election needs no DNS.
//! - A name has at most one lookup at a time: each one occupies a thread.
//! - DNS never replaces an address at which the node responds. After a pod has moved, the caches of
//!   different DNS servers return its old and its new address in turn.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::lock;
use bitacora_types::{LOCALHOST, NodeUrl};
use futures_util::FutureExt;
use futures_util::future::Shared;
use reqwest::dns::{Name, Resolve, Resolving};
use tokio::time::{Instant, timeout_at};

use super::BoxFuture;

/// How long after its start a lookup is waited for, if there are addresses to fall back on.
const FRESH_WAIT: Duration = Duration::from_millis(50);
/// How often the names of members are looked up.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How long a response confirms an address: many heartbeats, but less than a move of a node.
const CONFIRMED_FOR: Duration = Duration::from_secs(2);
/// How glibc, musl and macOS say that a name does not exist. The error has no code.
const NO_SUCH_NAME: [&str; 2] = ["not known", "does not resolve"];

type Addresses = Result<Vec<IpAddr>, Arc<io::Error>>;

/// The addresses of other nodes. Clones share them.
#[derive(Clone)]
pub struct Resolver(Arc<Inner>);

struct Inner {
    look_up: Box<dyn Fn(String) -> BoxFuture<Addresses> + Send + Sync>,
    hosts: Mutex<BTreeMap<String, Host>>,
    version: AtomicU64,
}

#[derive(Clone)]
struct Host {
    /// The last good result.
    addresses: Vec<IpAddr>,
    /// The lookup in progress. It continues on a blocking thread after its first poll, even if
    /// nobody waits for it. The next caller takes its result.
    lookup: Option<Shared<BoxFuture<Addresses>>>,
    /// When the last lookup started.
    started: Instant,
    confirmed: Option<Confirmation>,
}

/// Where and when a node last responded.
#[derive(Clone, Copy)]
struct Confirmation {
    address: IpAddr,
    at: Instant,
}

impl Host {
    fn new() -> Self {
        Self {
            addresses: Vec::new(),
            lookup: None,
            started: Instant::now(),
            confirmed: None,
        }
    }

    fn confirmed_address(&self) -> Option<IpAddr> {
        let Confirmation { address, at } = self.confirmed?;
        (at.elapsed() < CONFIRMED_FOR).then_some(address)
    }
}

impl Default for Resolver {
    /// Uses the resolver of the system.
    fn default() -> Self {
        Self::new(|host| {
            Box::pin(async move {
                let found = tokio::net::lookup_host((host, 0)).await?;
                Ok(found.map(|address| address.ip()).collect())
            })
        })
    }
}

impl Resolver {
    fn new(look_up: impl Fn(String) -> BoxFuture<Addresses> + Send + Sync + 'static) -> Self {
        Self(Arc::new(Inner {
            look_up: Box::new(look_up),
            hosts: Mutex::default(),
            version: AtomicU64::new(0),
        }))
    }

    /// Changes when a name gets other addresses. Open connections may then lead to the wrong node.
    pub(super) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Relaxed)
    }

    /// Looks up the names of these nodes if that is due, and forgets all others. Does not wait.
    pub(super) fn refresh(&self, nodes: &[NodeUrl]) {
        let names = || {
            nodes
                .iter()
                .filter(|url| url.has_host_name())
                .map(NodeUrl::host)
        };
        lock(&self.0.hosts).retain(|name, host| {
            self.store_finished_lookup(host);
            host.lookup.is_some() || names().any(|member| member == name)
        });
        for name in names() {
            self.start_lookup(&mut lock(&self.0.hosts), name, REFRESH_INTERVAL);
        }
    }

    /// Records that the node with this host name, and no other, has responded at `address`.
    pub(super) fn confirm(&self, name: &str, address: IpAddr) {
        let mut hosts = lock(&self.0.hosts);
        let Some(host) = hosts.get_mut(name) else {
            return;
        };
        host.confirmed = Some(Confirmation {
            address,
            at: Instant::now(),
        });
        if !host.addresses.contains(&address) {
            self.set_addresses(host, vec![address]);
        }
    }

    /// The addresses of a host, in the order in which they are tried. Unless the node is known to
    /// respond at one address, this starts a lookup, and stores its result.
    pub(super) async fn addresses(&self, name: &str) -> Addresses {
        if name == "localhost" {
            return Ok(LOCALHOST.map(|address| address.ip()).into());
        }
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        if let Some(address) = lock(&self.0.hosts)
            .get(name)
            .and_then(Host::confirmed_address)
        {
            return Ok(vec![address]);
        }
        let Host {
            addresses: known,
            lookup,
            started,
            ..
        } = self
            .start_lookup(&mut lock(&self.0.hosts), name, Duration::ZERO)
            .clone();
        let Some(lookup) = lookup else {
            return Ok(known);
        };
        let result = if known.is_empty() {
            lookup.await
        } else {
            match timeout_at(started + FRESH_WAIT, lookup).await {
                Ok(Ok(fresh)) => Ok(fresh),
                // DNS fails or is slow, so the last good addresses are used.
                Ok(Err(_)) | Err(_) => Ok(known),
            }
        };
        if let Some(host) = lock(&self.0.hosts).get_mut(name) {
            self.store_finished_lookup(host);
        }
        result
    }

    /// Starts a lookup, unless one runs or the last one is younger than `age_min`.
    fn start_lookup<'a>(
        &self,
        hosts: &'a mut BTreeMap<String, Host>,
        name: &str,
        age_min: Duration,
    ) -> &'a Host {
        let is_new = !hosts.contains_key(name);
        let host = hosts.entry(name.to_owned()).or_insert_with(Host::new);
        self.store_finished_lookup(host);
        if host.lookup.is_none() && (is_new || host.started.elapsed() >= age_min) {
            let lookup = (self.0.look_up)(name.to_owned()).shared();
            // The first poll starts the lookup. If it ends at once, `Shared` keeps the result.
            let _ = lookup.clone().now_or_never();
            host.lookup = Some(lookup);
            host.started = Instant::now();
        }
        host
    }

    /// If the lookup of a host has ended, stores its addresses, unless they lack the confirmed one.
    fn store_finished_lookup(&self, host: &mut Host) {
        let Some(result) = host.lookup.clone().and_then(FutureExt::now_or_never) else {
            return;
        };
        host.lookup = None;
        // After a failed lookup, the last good addresses stay.
        let Ok(addresses) = result else { return };
        let confirmed = host.confirmed_address();
        if confirmed.is_none_or(|confirmed| addresses.contains(&confirmed)) {
            self.set_addresses(host, addresses);
        }
    }

    fn set_addresses(&self, host: &mut Host, addresses: Vec<IpAddr>) {
        if host.addresses.iter().any(|old| !addresses.contains(old)) {
            self.0.version.fetch_add(1, Ordering::Relaxed);
        }
        host.addresses = addresses;
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let resolver = self.clone();
        Box::pin(async move {
            let addresses = resolver.addresses(name.as_str()).await?;
            Ok(Box::new(addresses.into_iter().map(|ip| SocketAddr::new(ip, 0))) as _)
        })
    }
}

/// Whether DNS works, and has no such name.
pub(super) fn is_unknown_name(error: &io::Error) -> bool {
    NO_SUCH_NAME
        .iter()
        .any(|words| error.to_string().contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A DNS that responds after a delay, and counts its queries.
    struct Dns {
        delay: Duration,
        address: Option<u8>,
        queries: usize,
    }

    fn start(delay: Duration) -> (Resolver, Arc<Mutex<Dns>>) {
        let dns = Arc::new(Mutex::new(Dns {
            delay,
            address: Some(1),
            queries: 0,
        }));
        let shared = dns.clone();
        let resolver = Resolver::new(move |_| {
            let mut dns = lock(&shared);
            dns.queries += 1;
            let delay = tokio::time::sleep(dns.delay);
            let address = dns.address;
            let failed = || Arc::new(io::Error::other("try again"));
            Box::pin(delay.map(move |()| address.map(ip).ok_or_else(failed)))
        });
        (resolver, dns)
    }

    fn ip(last: u8) -> Vec<IpAddr> {
        vec![[10, 0, 0, last].into()]
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_was_never_called_is_found_while_dns_fails_or_hangs() {
        let (resolver, dns) = start(Duration::from_millis(1));
        resolver.refresh(&["http://node2:5000".parse().unwrap()]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        lock(&dns).address = None;
        assert_eq!(resolver.addresses("node2").await.unwrap(), ip(1));
        assert!(resolver.addresses("node3").await.is_err());
        lock(&dns).delay = Duration::from_secs(10);
        let started = Instant::now();
        let queries = lock(&dns).queries;
        for _ in 0..10 {
            assert_eq!(resolver.addresses("node2").await.unwrap(), ip(1));
        }
        assert!(started.elapsed() < 2 * FRESH_WAIT);
        assert_eq!(lock(&dns).queries, queries + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_address_is_used_at_once_and_ends_old_connections() {
        let (resolver, dns) = start(Duration::from_millis(1));
        for (address, version) in [(1, 0), (1, 0), (2, 1)] {
            lock(&dns).address = Some(address);
            assert_eq!(resolver.addresses("node2").await.unwrap(), ip(address));
            assert_eq!(resolver.version(), version);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_is_replaced_only_when_its_node_stops_responding() {
        let (resolver, dns) = start(Duration::from_millis(1));
        let address = resolver.addresses("node2").await.unwrap()[0];
        lock(&dns).address = Some(2);
        for _ in 0..3 * REFRESH_INTERVAL.as_secs() {
            resolver.confirm("node2", address);
            resolver.refresh(&["http://node2:5000".parse().unwrap()]);
            tokio::time::advance(Duration::from_secs(1)).await;
            assert_eq!(resolver.addresses("node2").await.unwrap(), ip(1));
        }
        assert_eq!(resolver.version(), 0);
        tokio::time::advance(CONFIRMED_FOR).await;
        assert_eq!(resolver.addresses("node2").await.unwrap(), ip(2));
        assert_eq!(resolver.version(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_outlasts_the_connection_attempt_that_started_it() {
        let (resolver, _) = start(Duration::from_millis(700));
        let attempt = || tokio::time::timeout(Duration::from_millis(500), resolver.addresses("n"));
        assert!(attempt().await.is_err());
        assert_eq!(attempt().await.unwrap().unwrap(), ip(1));
    }
}
