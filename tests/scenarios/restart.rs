//! Tests the restart of a node within its process.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bitacora::node::environment::{Environment, Listener, Supervisor, SystemEnvironment};
use bitacora::node::{self, NodeError};
use bitacora_config::{Bootstrap, Config, JoinAs, MEMORY_MIN_BYTES, NodeConfig, Peer};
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

struct Machine {
    system: SystemEnvironment,
    disk: MemDisk,
    metrics: Arc<Metrics>,
    memory_bytes: AtomicU64,
    before_log_closes: fn(&MemDisk),
    /// Whatever holds the state of the first run also holds its transport.
    first_transport: OnceLock<Weak<dyn Transport>>,
}

struct ObservedLog(Box<dyn Driver>, MemDisk, fn(&MemDisk));

impl Driver for ObservedLog {
    fn stop_waiting_for_space(&self) {
        self.0.stop_waiting_for_space();
    }

    fn close(self: Box<Self>) -> Result<(), WalError> {
        self.2(&self.1);
        self.0.close()
    }
}

impl Environment for Machine {
    fn transport(&self, thread: Worker, keyring: Option<&Keyring>) -> Arc<dyn Transport> {
        let transport = self.system.transport(thread, keyring);
        self.first_transport
            .get_or_init(|| Arc::downgrade(&transport));
        transport
    }

    fn forwarder(
        &self,
        thread: Worker,
        keyring: Option<&Keyring>,
        timeout: Duration,
    ) -> Arc<dyn Forwarder> {
        self.system.forwarder(thread, keyring, timeout)
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<io::Result<Listener>> {
        self.system.listen(address)
    }

    fn start_log_writer(&self, opened: OpenedLog) -> io::Result<(Handle, Box<dyn Driver>)> {
        let (handle, driver) = self.system.start_log_writer(opened)?;
        Ok((
            handle,
            Box::new(ObservedLog(
                driver,
                self.disk.clone(),
                self.before_log_closes,
            )),
        ))
    }

    fn memory_bytes(&self) -> Option<u64> {
        Some(self.memory_bytes.load(Ordering::SeqCst))
    }
}

/// Runs a node until it has restarted for memory, or has failed.
async fn run_out_of_memory(
    prepare: fn(&Machine),
    before_log_closes: fn(&MemDisk),
) -> Result<(), NodeError> {
    let ports = Ports::reserve();
    let port = ports.at(0);
    let url = format!("http://127.0.0.1:{port}").parse().unwrap();
    let me = Peer {
        name: "node1".parse().unwrap(),
        url,
    };
    let mut config = Config::new(NodeConfig {
        name: me.name.clone(),
        listen: ([127, 0, 0, 1], port).into(),
        advertise: me.url.clone(),
        is_advertised: true,
        advertise_client: None,
        data_dir: "/data".into(),
        bootstrap: Bootstrap::Static {
            members: vec![me],
            join_urls: Vec::new(),
        },
        join_as: JoinAs::Voter,
    });
    config.limits.memory_max_bytes = MEMORY_MIN_BYTES;
    // With high memory, one write is enough for a snapshot.
    config.limits.state_max_bytes = 64 << 10;
    let machine = Arc::new(Machine {
        system: SystemEnvironment::new(Supervisor::None),
        disk: MemDisk::new(),
        metrics: Arc::default(),
        memory_bytes: AtomicU64::new(0),
        before_log_closes,
        first_transport: OnceLock::new(),
    });
    let os = Os {
        disk: Arc::new(machine.disk.clone()),
        ..Os::system()
    };
    let telemetry = Telemetry {
        metrics: machine.metrics.clone(),
        traces: Traces::disabled(),
    };
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stopped = async { drop(stopped.await) };
    // As a task, it ends its start before later tasks respond. Memory that is high at the start
    // causes no restart.
    let node = tokio::spawn(node::run(config, os, machine.clone(), telemetry, stopped));
    let client = tokio::task::spawn_blocking(move || {
        eventually("a write succeeds", WAIT_TIMEOUT, || write(port));
        prepare(&machine);
        machine
            .memory_bytes
            .store(MEMORY_MIN_BYTES / 100 * 85, Ordering::SeqCst);
        let is_released = || {
            machine
                .first_transport
                .get()
                .filter(|transport| transport.strong_count() == 0)
        };
        eventually("the old state is released", 3 * WAIT_TIMEOUT, is_released);
        machine.memory_bytes.store(0, Ordering::SeqCst);
        eventually("it serves or exits", WAIT_TIMEOUT, || {
            write(port).or(stop.is_closed().then_some(()))
        });
    });
    client.await.unwrap();
    node.await.unwrap()
}

fn write(port: u16) -> Option<()> {
    (http::send_request(port, &put("/v1/kv/k", vec![0; 20 << 10]))
        .ok()?
        .status
        == 200)
        .then_some(())
}

#[tokio::test]
#[ignore = "slow"]
async fn an_io_error_while_the_node_stops_for_a_restart_is_final() {
    let exit =
        run_out_of_memory(|_| {}, |disk| disk.fail_at_call(disk.mutating_call_count())).await;
    assert!(matches!(exit, Err(NodeError::Disk(_))), "{exit:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_snapshot_that_waits_for_space_does_not_keep_the_old_state() {
    let block_snapshot = |machine: &Machine| {
        machine.disk.set_capacity(0);
        machine
            .memory_bytes
            .store(MEMORY_MIN_BYTES / 100 * 77, Ordering::SeqCst);
        let no_errors = "bitacora_snapshots_total{op=\"create\",result=\"error\"} 0";
        eventually("a snapshot waits", WAIT_TIMEOUT, || {
            (!machine.metrics.render().contains(no_errors)).then_some(())
        });
    };
    run_out_of_memory(block_snapshot, |disk| disk.set_capacity(u64::MAX))
        .await
        .unwrap();
}
