//! The TLS keys of a node: loaded at startup, and reloaded while it runs.

use std::sync::Arc;

use bitacora_config::{Config, InsecureMode, SecurityConfig};
use bitacora_os::Os;
use bitacora_security::keyring::{
    CertificateFiles, Expiries, KeyFiles, Keyring, KeyringError, PlaintextPeers, RELOAD_INTERVAL,
};
use bitacora_security::secret::is_world_accessible;
use bitacora_tasks::{OnError, Tasks};
use bitacora_telemetry::Metrics;
use bitacora_telemetry::metrics::CertificateOption;

/// Opens the keys; `None` without a cluster secret.
pub(super) fn open(
    config: &Config,
    os: &Os,
    metrics: &Metrics,
) -> Result<Option<Keyring>, KeyringError> {
    let insecure = config.security.insecure;
    metrics.machine.insecure.set(insecure as u64);
    if insecure != InsecureMode::Off {
        let faults = if config.enable_faults {
            ", and inject faults"
        } else {
            ""
        };
        tracing::warn!(
            event = "insecure",
            insecure = insecure.as_str(),
            "clients need no token: everybody who reaches this node can read and change all \
             data{faults}"
        );
    }

    let Some(secret) = config.security.secret_file.clone() else {
        return Ok(None);
    };
    if is_world_accessible(&secret) {
        tracing::warn!(
            event = "open_secret",
            file = %secret.display(),
            "other users of this machine can read the cluster secret, and with it they can do \
             everything: chmod o-r"
        );
    }

    let SecurityConfig {
        custom_certificate,
        client_ca,
        ..
    } = config.security.clone();
    let files = KeyFiles {
        secret,
        custom_certificate: custom_certificate.map(|files| CertificateFiles {
            chain: files.chain,
            key: files.key,
        }),
        client_ca,
    };
    let host_names = config
        .node
        .hosts()
        .chain(["localhost", "127.0.0.1", "::1"].map(str::to_owned))
        .collect();
    let plaintext = match insecure {
        InsecureMode::All => PlaintextPeers::Allowed,
        InsecureMode::Off | InsecureMode::Clients => PlaintextPeers::Refused,
    };
    let keyring = Keyring::open(files, host_names, plaintext, os.clone())?;
    update_expiry_metric(&keyring, metrics);
    Ok(Some(keyring))
}

fn update_expiry_metric(keyring: &Keyring, metrics: &Metrics) {
    let Expiries {
        tls_cert,
        client_ca,
    } = keyring.expiries();
    let gauge = &metrics.machine.certificate_expires;
    gauge.set(
        CertificateOption::TlsCert,
        tls_cert.unwrap_or_default().as_secs(),
    );
    gauge.set(
        CertificateOption::ClientCa,
        client_ca.unwrap_or_default().as_secs(),
    );
}

/// Starts a task that reloads the files periodically.
pub(super) fn spawn_reloader(keyring: Keyring, tasks: &Tasks, metrics: Arc<Metrics>) {
    tasks.spawn(
        "keys",
        OnError::Log,
        run_reloader(keyring, tasks.clone(), metrics),
    );
}

/// Finishes a reload before it stops, so that new keys and errors are logged.
async fn run_reloader(keyring: Keyring, tasks: Tasks, metrics: Arc<Metrics>) {
    let stop = tasks.stop_token();
    while stop.sleep(RELOAD_INTERVAL).await {
        let logged_errors = keyring.reload_errors();
        let reload = {
            let keyring = keyring.clone();
            move || keyring.reload()
        };
        // `tasks` logs a panic, and the next reload may succeed.
        let has_new_keys = tasks
            .spawn_blocking("keys-read", reload)
            .await
            .unwrap_or(false);

        update_expiry_metric(&keyring, &metrics);
        if has_new_keys {
            tracing::info!(event = "new_keys", "this node uses its new keys");
        }
        for error in &keyring.reload_errors() {
            if !logged_errors.contains(error) {
                tracing::error!(event = "bad_keys", error, "this node keeps its old keys");
            }
        }
    }
}
