//! The cluster secret, the certificates derived from it, TLS, and the token format.
//!
//! Each node issues its own certificates, in memory, with the key in the secret file. So
//! there is nothing to copy besides this file, and nothing expires unnoticed.
//!
//! # Invariants
//! - A certificate proves only that the other side knows a key of the cluster. It does not
//!   prove which node that is.
//! - When a key is no longer trusted, connections that were opened with it carry no further
//!   message (`api/server/listener/mod.rs`).
//! - No secret and no token is ever logged.
//! - A certificate from `client_ca` never authenticates a node.

pub mod accept;
pub mod certificates;
mod client_ca;
pub mod client_certificate;
pub mod connect;
pub mod custom_certificate;
pub mod keyring;
pub mod secret;
pub mod tls;
pub mod token;
mod x509;

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;

/// The crypto provider for all connections.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    PROVIDER.clone()
}

/// Lets libraries that create their own HTTP client find [`crypto_provider`]. Without it they
/// panic.
pub fn install_crypto_provider() {
    // An error means that it is installed already.
    let _ = CryptoProvider::clone(&crypto_provider()).install_default();
}
