//! Cluster secrets, and TLS clients that trust the nodes of such a cluster.

use std::sync::Arc;

use bitacora_security::crypto_provider;
use bitacora_security::secret::{Secret, generate};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use super::cluster::{Cluster, Node, with_slow_elections};
use super::http::post;

/// The text of a new secret.
pub fn new() -> String {
    generate().unwrap()
}

/// The admin token of the first key.
pub fn admin_token(secret: &str) -> String {
    let secret = Secret::parse(secret.as_bytes()).unwrap();
    secret.keys()[0].admin_token().as_str().to_owned()
}

/// Creates a token, and returns its text.
pub fn create_token(node: &Node, name: &str, rights: &str) -> String {
    let created = node.send(&post(
        "/v1/tokens",
        format!(r#"{{"name":"{name}",{rights}}}"#),
    ));
    created
        .expect_status(200)
        .field("token")
        .as_str()
        .unwrap()
        .to_owned()
}

/// A TLS configuration that trusts nodes with one of these keys.
pub fn tls_client_config(secret: &str) -> Arc<ClientConfig> {
    let ca_pem = Secret::parse(secret.as_bytes()).unwrap().ca_bundle_pem();
    let mut roots = RootCertStore::empty();
    for ca in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        roots.add(ca.unwrap()).unwrap();
    }
    let config = ClientConfig::builder_with_provider(crypto_provider());
    let config = config.with_safe_default_protocol_versions().unwrap();
    Arc::new(config.with_root_certificates(roots).with_no_client_auth())
}

impl Node {
    /// Replaces this node's secret file atomically: a running node reloads the file, and must not
    /// see a partial write.
    pub fn write_secret(&self, secret: &str) {
        let temp_path = self.log_file.with_extension("part");
        std::fs::write(&temp_path, secret).unwrap();
        std::fs::rename(temp_path, self.log_file.with_extension("secret")).unwrap();
    }

    /// Gives the node this secret, and its admin token to the test. Call this before the node
    /// starts.
    pub fn enable_security(&mut self, secret: &str) {
        self.write_secret(secret);
        let file = self.log_file.with_extension("secret");
        self.set_flag("--cluster-secret-file", file.to_str().unwrap());
        self.token = Some(admin_token(secret));
    }
}

impl Cluster {
    /// Starts nodes with this secret and these flags, and waits until they are ready.
    pub fn start_secured(count: usize, flags: &[&str], secret: &str) -> Self {
        let mut cluster = Self::unstarted(count, &with_slow_elections(count, flags));
        cluster
            .nodes
            .iter_mut()
            .for_each(|node| node.enable_security(secret));
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        cluster
    }
}
