//! Tests the restart of a node within its process.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use bitacora::node::environment::{Environment, Listener, SystemEnvironment};
use bitacora::node::{self, NodeError};
use bitacora_config::{Bootstrap, Config, JoinAs, MEMORY_MIN_BYTES, NodeConfig, Peer};
use bitacora_consensus::Consensus;
use bitacora_os::Os;
use bitacora_os::fake::MemDisk;
use bitacora_peer::proxy::Forwarder;
use bitacora_peer::{BoxFuture, Transport};
use bitacora_security::keyring::Keyring;
use bitacora_tasks::Worker;
use bitacora_telemetry::{Metrics, Telemetry, Traces};
use bitacora_wal::{Driver, Handle, OpenedLog, WalError};

use crate::support::http::{self, put};
use crate::support::ports::Ports;
use crate::support::{WAIT_TIMEOUT, eventually};

/// Its memory is nearly full once it has a key, and its disk fails once when the log is closed.
struct Machine {
    system: SystemEnvironment,
    disk: MemDisk,
    memory_bytes: OnceLock<u64>,
    has_started: OnceLock<()>,
}

struct FailingClose(Box<dyn Driver>, MemDisk);

impl Driver for FailingClose {
    fn stop_waiting_for_space(&self) {
        self.0.stop_waiting_for_space();
    }

    fn close(self: Box<Self>) -> Result<(), WalError> {
        self.1.fail_at_call(self.1.mutating_call_count());
        self.0.close()
    }
}

impl Environment for Machine {
    fn transport(&self, thread: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport> {
        self.system.transport(thread, keyring)
    }

    fn forwarder(&self, keyring: Option<&Keyring>) -> Arc<dyn Forwarder> {
        self.system.forwarder(keyring)
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<io::Result<Listener>> {
        self.system.listen(address)
    }

    fn start_log_writer(&self, opened: OpenedLog) -> io::Result<(Handle, Box<dyn Driver>)> {
        let (handle, driver) = self.system.start_log_writer(opened)?;
        Ok((handle, Box::new(FailingClose(driver, self.disk.clone()))))
    }

    fn memory_bytes(&self) -> Option<u64> {
        self.memory_bytes.get().copied()
    }

    fn observe_consensus(&self, _: &Consensus) {
        assert!(self.has_started.set(()).is_ok(), "the node has started again");
    }
}

#[tokio::test]
async fn an_io_error_while_the_node_stops_for_a_restart_is_final() {
    let ports = Ports::reserve();
    let port = ports.at(0);
    let url = format!("http://127.0.0.1:{port}").parse().unwrap();
    let me = Peer { name: "node1".parse().unwrap(), url };
    let mut config = Config::new(NodeConfig {
        name: me.name.clone(),
        listen: ([127, 0, 0, 1], port).into(),
        advertise: me.url.clone(),
        is_advertised: true,
        advertise_client: None,
        data_dir: "/data".into(),
        bootstrap: Bootstrap::Static { members: vec![me], join_urls: Vec::new() },
        join_as: JoinAs::Voter,
    });
    config.limits.memory_max_bytes = MEMORY_MIN_BYTES;
    let machine = Arc::new(Machine {
        system: SystemEnvironment::new(false),
        disk: MemDisk::new(),
        memory_bytes: OnceLock::new(),
        has_started: OnceLock::new(),
    });
    let os = Os { disk: Arc::new(machine.disk.clone()), ..Os::system() };
    let telemetry = Telemetry { metrics: Arc::new(Metrics::new()), traces: Traces::disabled() };
    let deadline = tokio::time::sleep(3 * WAIT_TIMEOUT);
    // As a task, it ends its start before later tasks respond. Memory that is high at the start
    // causes no restart.
    let node = tokio::spawn(node::run(config, os, machine.clone(), telemetry, deadline));
    let client = tokio::task::spawn_blocking(move || {
        let write = || http::send_request(port, &put("/v1/kv/k", "")).ok();
        eventually("a write succeeds", WAIT_TIMEOUT, || write().filter(|it| it.status == 200));
        machine.memory_bytes.set(MEMORY_MIN_BYTES / 100 * 85).unwrap();
    });
    let exit = node.await.unwrap();
    client.await.unwrap();
    assert!(matches!(exit, Err(NodeError::Disk(_))), "{exit:?}");
}
