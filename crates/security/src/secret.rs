//! The cluster secret: the key of the cluster's certificate authority.
//!
//! The file has one or two keys, as PEM (RFC 7468) blocks with PKCS #8 (RFC 5958) keys for P-256.
//! The first key signs the node's certificates. All keys are trusted, so that a secret can be
//! rotated without downtime.

use std::path::Path;

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;

use super::certificates::CertificateAuthority;
pub use super::certificates::KeyId;

/// Maximum number of keys in the file. A rotation needs two, so a third one is a leftover.
const KEYS_MAX: usize = 2;

/// The comment at the top of a new file.
const FILE_HEADER: &str = "# The secret of a bitacora cluster. Each node needs this file. A \
                           program that reads it can do everything.\n";

/// The keys of a cluster.
pub struct Secret {
    keys: Vec<CertificateAuthority>,
}

/// Why a secret is refused.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error(
        "expected a secret from `bitacora secret new`: a file with the line -----BEGIN \
         PRIVATE KEY-----. A password is not enough: everybody who reaches a node could guess it"
    )]
    NotASecret,
    #[error(
        "its key number {number} is corrupt or not a P-256 key; create a new one with `bitacora \
         secret new`"
    )]
    Key {
        number: usize,
        #[source]
        source: rcgen::Error,
    },
    #[error("expected one key, or the new and the old one during a rotation; found {0}")]
    TooManyKeys(usize),
    #[error("the same key appears twice; remove one of them")]
    DuplicateKey,
}

/// Generates a secret and returns the contents of its file.
///
/// # Errors
/// The system's random number generator failed.
pub fn generate() -> Result<String, rcgen::Error> {
    Ok(format!(
        "{FILE_HEADER}{}",
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?.serialize_pem()
    ))
}

impl Secret {
    /// Parses the contents of a secret file.
    ///
    /// # Errors
    /// The text has no key, more than two, the same one twice, or one that is not a P-256 key.
    pub fn parse(text: &[u8]) -> Result<Self, SecretError> {
        let found: Result<Vec<_>, _> = PrivatePkcs8KeyDer::pem_slice_iter(text).collect();
        let found = found.map_err(|_| SecretError::NotASecret)?;
        match found.len() {
            0 => return Err(SecretError::NotASecret),
            1..=KEYS_MAX => {}
            many => return Err(SecretError::TooManyKeys(many)),
        }
        let mut keys = Vec::new();
        for (der, number) in found.iter().zip(1..) {
            let authority = KeyPair::from_pkcs8_der_and_sign_algo(der, &PKCS_ECDSA_P256_SHA256)
                .and_then(CertificateAuthority::new)
                .map_err(|source| SecretError::Key { number, source })?;
            keys.push(authority);
        }
        match &keys[..] {
            [one, other] if one.id() == other.id() => Err(SecretError::DuplicateKey),
            _ => Ok(Self { keys }),
        }
    }

    /// The keys. The first one signs.
    pub fn keys(&self) -> &[CertificateAuthority] {
        &self.keys
    }

    /// The CA certificates of all keys, as PEM. Clients verify nodes against them.
    pub fn ca_bundle_pem(&self) -> String {
        self.keys.iter().map(CertificateAuthority::pem).collect()
    }
}

/// Whether other users of the machine can access the file. Used for a warning.
pub fn is_world_accessible(path: &Path) -> bool {
    rustix::fs::stat(path).is_ok_and(|stat| stat.st_mode & 0o007 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_secret_is_valid_and_gives_the_same_token_on_each_node() {
        let text = generate().unwrap();
        let one = Secret::parse(text.as_bytes());
        let other = Secret::parse(text.as_bytes());
        let one = one.unwrap();
        let other = other.unwrap();
        assert_eq!(one.keys()[0].id(), other.keys()[0].id());
        assert_eq!(one.keys()[0].admin_token(), other.keys()[0].admin_token());
        assert_eq!(one.keys()[0].admin_token().id(), 0);
    }

    #[test]
    fn invalid_secrets_are_refused_with_advice() {
        let refused = |text: &str| Secret::parse(text.as_bytes()).err().unwrap().to_string();
        let [one, two, three] = [0; 3].map(|_| generate().unwrap());
        assert!(Secret::parse(format!("{one}{two}").as_bytes()).is_ok());
        for word in [
            "",
            "correct horse battery staple",
            "-----BEGIN PRIVATE KEY-----\nx",
        ] {
            assert!(refused(word).contains("bitacora secret new"), "{word}");
        }
        assert!(refused(&format!("{one}{two}{three}")).contains("found 3"));
        assert!(refused(&format!("{one}{one}")).contains("twice"));
        let changed = one.replacen("MIG", "MIH", 1);
        assert!(refused(&changed).contains("secret new"), "{changed}");
    }
}
