//! The TLS keys of a node: loaded at startup, and reloaded while it runs.

use std::convert::Infallible;
use std::sync::Arc;

use bitacora_config::{Config, Insecure};
use bitacora_os::Os;
use bitacora_security::keyring::{Files, Keyring, KeyringError, LOOK};
use bitacora_security::secret::is_open;
use bitacora_tasks::{OnError, Tasks};
use bitacora_telemetry::Metrics;

/// Opens the keys; `None` without a cluster secret.
pub(super) fn open(
    config: &Config,
    os: &Os,
    metrics: &Metrics,
) -> Result<Option<Keyring>, KeyringError> {
    let insecure = config.security.insecure;
    metrics.machine.insecure.set(insecure as u64);
    if insecure != Insecure::Nobody {
        tracing::warn!(
            event = "insecure",
            insecure = insecure.as_str(),
            "everybody who reaches this node can read and change all data"
        );
    }
    let Some(secret) = config.security.secret_file.clone() else { return Ok(None) };
    if is_open(&secret) {
        tracing::warn!(
            event = "open_secret",
            file = %secret.display(),
            "other users of this machine can read the cluster secret, and with it they can do \
             everything: chmod o-r"
        );
    }
    let files = Files { secret, own: config.security.own_certificate.clone() };
    let names =
        config.node.hosts().chain(["localhost", "127.0.0.1", "::1"].map(str::to_owned)).collect();
    let keyring = Keyring::open(files, names, insecure == Insecure::All, os.clone())?;
    show(&keyring, metrics);
    Ok(Some(keyring))
}

fn show(keyring: &Keyring, metrics: &Metrics) {
    let expires = keyring.current().own().map_or(0, |own| own.expires().as_secs());
    metrics.machine.certificate_expires.set(expires);
}

/// Starts a task that reloads the files periodically.
pub(super) fn follow(keyring: Keyring, tasks: &Tasks, metrics: Arc<Metrics>) {
    let (stop, reader) = (tasks.stop(), tasks.clone());
    let follow = async move {
        while stop.pause(LOOK).await {
            let reads = keyring.clone();
            match reader.spawn_blocking("keys-read", move || reads.look_again()).await {
                Ok(Ok(true)) => {
                    show(&keyring, &metrics);
                    tracing::info!(event = "new_keys", "this node uses its new keys");
                }
                Ok(Err(error)) => {
                    tracing::error!(event = "bad_keys", %error, "this node keeps its old keys");
                }
                Ok(Ok(false)) | Err(_) => {}
            }
        }
        Ok::<(), Infallible>(())
    };
    tasks.spawn("keys", OnError::Log, follow);
}
