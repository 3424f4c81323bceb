//! Rotates the cluster secret repeatedly while the cluster runs, in three passes: all nodes trust
//! the new key, then they present it, then they drop the old one.

use axum::http::HeaderValue;
use bitacora_security::secret::{KeyId, Secret, generate};
use tokio::time::Instant;

use crate::host::Host;
use crate::run::Simulation;

/// The path of the secret: outside the data directory, which may be quarantined.
pub const FILE: &str = "/cluster.secret";
/// Minimum and maximum time between two passes. A request with the old token may be in flight for
/// 10 s.
const PAUSE_MS: (u64, u64) = (12_000, 40_000);

/// A key. It comes from real random numbers, so nothing of it may be part of an event.
struct Key {
    id: KeyId,
    /// Its part of the file.
    text: String,
    /// The admin token.
    token: HeaderValue,
}

impl Key {
    fn new() -> Self {
        let text = generate().unwrap();
        let secret = Secret::parse(text.as_bytes()).unwrap();
        let ca = &secret.keys()[0];
        let token = format!("Bearer {}", ca.admin_token().as_str());
        Self {
            id: ca.id(),
            token: token.parse().unwrap(),
            text,
        }
    }
}

/// The secret, and the progress of its rotation.
pub struct SecretRotation {
    /// The keys in the files now.
    keys: Vec<Key>,
    /// Number of passes so far.
    passes: u64,
    /// The earliest time for the next pass.
    next: Instant,
}

impl Simulation {
    /// Gives the cluster its first secret, if this run has one.
    pub fn init_secret(&mut self) {
        if self.plan.has_secret {
            let keys = vec![Key::new()];
            let next = Instant::now();
            self.distribute_secret(SecretRotation {
                keys,
                passes: 0,
                next,
            });
        }
    }

    /// Begins the next pass, if all running nodes have read the file of the last one.
    pub fn rotate_secret(&mut self) {
        let is_done = |secrets: &mut SecretRotation| {
            let has_read = |host: &Host| {
                let ids = secrets.keys.iter().map(|key| key.id);
                host.process.is_none() || ids.eq(self.net.keys(host.index))
            };
            Instant::now() >= secrets.next && self.hosts.iter().all(has_read)
        };
        let Some(mut secrets) = self.secrets.take_if(is_done) else {
            return;
        };
        match secrets.passes % 3 {
            0 => secrets.keys.push(Key::new()),
            1 => secrets.keys.reverse(),
            _ => {
                secrets.keys.truncate(1);
                self.net.count("secrets_changed");
            }
        }
        secrets.passes += 1;
        self.distribute_secret(secrets);
    }

    /// Writes the keys on all disks, and gives the operator and the clients the token of the first
    /// one.
    fn distribute_secret(&mut self, mut secrets: SecretRotation) {
        let text: String = secrets.keys.iter().map(|key| key.text.as_str()).collect();
        self.hosts
            .iter_mut()
            .for_each(|host| host.set_secret(&text));
        self.net.set_token(secrets.keys[0].token.clone());
        let (min_ms, max_ms) = PAUSE_MS;
        secrets.next = Instant::now() + self.random_duration(min_ms, max_ms);
        self.secrets = Some(secrets);
    }
}
