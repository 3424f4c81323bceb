//! Random numbers: one seeded generator per node, for ids and jitter.

use std::sync::{Arc, Mutex};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::lock;

/// The random numbers of a node. Clones share the sequence.
#[derive(Clone)]
pub struct Random(Arc<Mutex<StdRng>>);

impl Random {
    /// A generator with a seed from the operating system.
    pub fn from_system() -> Self {
        Self(Arc::new(Mutex::new(rand::make_rng())))
    }

    /// A generator with a fixed seed. The same seed gives the same sequence.
    pub fn from_seed(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    /// The next 64 bits.
    pub fn next_u64(&self) -> u64 {
        lock(&self.0).next_u64()
    }

    /// 16 random bytes, for example for a cluster id or a trace id.
    pub fn next_bytes16(&self) -> [u8; 16] {
        let high = u128::from(self.next_u64());
        let low = u128::from(self.next_u64());
        ((high << 64) | low).to_be_bytes()
    }
}
