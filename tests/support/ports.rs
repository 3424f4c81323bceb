//! Ports that no other process takes, not even a suite that runs at the same time.
//!
//! The kernel can assign a free port (bind to 0, close, use), but it may assign the same port again
//! before the node binds it. Most often an outgoing connection gets the port while the node is down
//! during a test. The ports here are therefore below the range of outgoing connections. A file lock
//! holds each block of ports as long as the test runs.

use std::fs::File;
use std::net::TcpListener;
use std::path::PathBuf;

const FIRST_PORT: u16 = 10_000;
const LAST_PORT: u16 = 32_000;
const BLOCK_SIZE: u16 = 10;

/// Up to ten consecutive free ports.
pub struct Ports {
    base: u16,
    _lock: File,
}

impl Ports {
    pub fn reserve() -> Self {
        let blocks = (LAST_PORT - FIRST_PORT) / BLOCK_SIZE;
        let start: u16 = rand::random_range(0..blocks);
        for at in 0..blocks {
            let base = FIRST_PORT + (start + at) % blocks * BLOCK_SIZE;
            if let Some(lock) = try_reserve(base, BLOCK_SIZE) {
                return Self { base, _lock: lock };
            }
        }
        panic!("no block of {BLOCK_SIZE} free ports from {FIRST_PORT} to {LAST_PORT}");
    }

    pub fn at(&self, offset: usize) -> u16 {
        let offset = u16::try_from(offset).unwrap();
        assert!(offset < BLOCK_SIZE);
        self.base + offset
    }
}

/// Reserves ports if all of them are free. Other suites cannot take the ports until the returned
/// file is dropped.
pub fn try_reserve(base: u16, count: u16) -> Option<File> {
    // One user cannot write to the directory of another.
    let user = rustix::process::getuid().as_raw();
    let dir: PathBuf = std::env::temp_dir().join(format!("bitacora-test-ports-{user}"));
    std::fs::create_dir_all(&dir).unwrap();
    let file = File::create(dir.join(base.to_string())).unwrap();
    (file.try_lock().is_ok() && (base..base + count).all(is_free)).then_some(file)
}

pub fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}
