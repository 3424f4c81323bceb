//! The current keys of a node. Their files are reloaded, so key rotation needs no restart.
//!
//! Each option is reloaded by itself: a file that cannot be used keeps only its own old content in
//! use. Certificates that are not valid now never replace valid ones.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::disk::{FileReader, OpenMode};
use bitacora_os::{Os, lock};
use bitacora_types::read_pem;

use super::certificates::CertificateAuthority;
use super::client_ca::ClientCa;
use super::custom_certificate::{CustomCertificate, CustomCertificateError};
use super::secret::{KeyId, Secret, SecretError};
use super::tls::{CustomKeys, Tls, TlsError};

/// How often the files are read.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The files with the keys of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFiles {
    /// `cluster_secret_file`.
    pub secret: PathBuf,
    pub custom_certificate: Option<CertificateFiles>,
    pub client_ca: Option<PathBuf>,
}

/// The files of a certificate that the operator provides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// `tls_cert`: the certificate chain.
    pub chain: PathBuf,
    /// `tls_key`: the private key.
    pub key: PathBuf,
}

/// Whether other nodes may speak plain HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlaintextPeers {
    Refused,
    Allowed,
}

/// The current keys. Clones share them.
#[derive(Clone)]
pub struct Keyring(Arc<Inner>);

struct Inner {
    /// The names of this node for clients.
    names: Vec<String>,
    plaintext: PlaintextPeers,
    os: Os,
    current: Mutex<LoadedKeys>,
}

struct LoadedKeys {
    tls: Arc<Tls>,
    contents: Contents,
    retired_key: Option<KeyId>,
    /// The errors of the last reload.
    errors: Vec<String>,
}

/// The parsed contents of the [`KeyFiles`].
#[derive(Clone)]
struct Contents {
    secret: Loaded<Secret>,
    certificate: Option<Loaded<CustomCertificate>>,
    client_ca: Option<Loaded<ClientCa>>,
}

/// When the certificates of the operator expire, since 1970; `None` if the option is not set.
#[derive(Debug, Clone, Copy, Default)]
pub struct Expiries {
    /// The first one of the chain in `tls_cert`.
    pub tls_cert: Option<Duration>,
    /// The first authority in `client_ca`, even if it has expired already.
    pub client_ca: Option<Duration>,
}

/// Why the keys cannot be used. The node keeps the keys that it has.
#[derive(Debug, thiserror::Error)]
pub enum KeyringError {
    #[error("cannot read {}: {source}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("the cluster secret in {}: {source}", .path.display())]
    Secret { path: PathBuf, source: SecretError },
    #[error("the certificate of this node: {0}")]
    CustomCertificate(#[from] CustomCertificateError),
    #[error(
        "client_ca has no valid certificate; expected a file with the line -----BEGIN \
         CERTIFICATE-----"
    )]
    ClientCa,
    #[error("a certificate in {} has expired, or is not valid yet", .0.display())]
    NotValid(PathBuf),
    #[error("the keys of this node: {0}")]
    Tls(#[from] TlsError),
}

impl Keyring {
    /// Reads the files. `names` are host names and addresses at which clients reach this node.
    ///
    /// # Errors
    /// A file cannot be read or has no usable key or certificate, or the setup of TLS fails.
    pub fn open(
        files: KeyFiles,
        names: Vec<String>,
        plaintext: PlaintextPeers,
        os: Os,
    ) -> Result<Self, KeyringError> {
        let KeyFiles {
            secret,
            custom_certificate,
            client_ca,
        } = files;
        let with_key = |CertificateFiles { chain, key }| Loaded::open(&os, chain, Some(key));
        let contents = Contents {
            secret: Loaded::open(&os, secret, None)?,
            certificate: custom_certificate.map(with_key).transpose()?,
            client_ca: client_ca
                .map(|path| Loaded::open(&os, path, None))
                .transpose()?,
        };
        let tls = contents.to_tls(0, &names)?;
        let current = Mutex::new(LoadedKeys {
            tls,
            contents,
            retired_key: None,
            errors: Vec::new(),
        });
        Ok(Self(Arc::new(Inner {
            names,
            plaintext,
            os,
            current,
        })))
    }

    /// The TLS configuration for new connections.
    pub fn current_tls(&self) -> Arc<Tls> {
        lock(&self.0.current).tls.clone()
    }

    /// The key that this process presented before the last swap.
    pub fn retired_key(&self) -> Option<KeyId> {
        lock(&self.0.current).retired_key
    }

    /// Whether other nodes may speak plain HTTP.
    pub fn allows_plaintext(&self) -> bool {
        self.0.plaintext == PlaintextPeers::Allowed
    }

    /// The machine's clock: the time since 1970.
    pub(super) fn now(&self) -> Duration {
        self.0.os.clock.wall_unix()
    }

    /// When the certificates that are in use expire.
    pub fn expiries(&self) -> Expiries {
        let tls = self.current_tls();
        Expiries {
            tls_cert: tls
                .custom_certificate()
                .map(|certificate| certificate.validity.not_after),
            client_ca: tls.client_ca().and_then(ClientCa::expires_at),
        }
    }

    /// Why files could not be used at the last reload.
    pub fn reload_errors(&self) -> Vec<String> {
        lock(&self.0.current).errors.clone()
    }

    /// Reloads the files. Returns whether there are new keys. Blocks.
    pub fn reload(&self) -> bool {
        let mut contents = lock(&self.0.current).contents.clone();
        let os = &self.0.os;
        let mut results = vec![contents.secret.reload(os)];
        if let Some(certificate) = &mut contents.certificate {
            results.push(certificate.reload(os));
        }
        if let Some(client_ca) = &mut contents.client_ca {
            results.push(client_ca.reload(os));
        }

        let mut has_new_keys = false;
        let mut errors = Vec::new();
        for result in results {
            match result {
                Ok(has_changed) => has_new_keys |= has_changed,
                Err(error) => errors.push(error.to_string()),
            }
        }
        if has_new_keys && let Err(error) = self.install(contents) {
            errors.push(error.to_string());
            has_new_keys = false;
        }
        lock(&self.0.current).errors = errors;
        has_new_keys
    }

    fn install(&self, contents: Contents) -> Result<(), KeyringError> {
        let old = self.current_tls();
        let tls = contents.to_tls(old.keys_version().saturating_add(1), &self.0.names)?;
        let signing_key = |tls: &Tls| tls.secret().keys().first().map(CertificateAuthority::id);
        let old_key = signing_key(&old);
        let new_key = signing_key(&tls);

        let mut current = lock(&self.0.current);
        if let Some(old_key) = old_key
            && new_key != Some(old_key)
        {
            current.retired_key = Some(old_key);
        }
        current.tls = tls;
        current.contents = contents;
        Ok(())
    }
}

impl Contents {
    fn to_tls(&self, version: u64, names: &[String]) -> Result<Arc<Tls>, TlsError> {
        let custom = CustomKeys {
            certificate: self.certificate.as_ref().map(|loaded| loaded.value.clone()),
            client_ca: self.client_ca.as_ref().map(|loaded| loaded.value.clone()),
        };
        Tls::new(version, self.secret.value.clone(), custom, names.to_vec()).map(Arc::new)
    }
}

/// A file, and the file of its private key if it has one, as they were read.
#[derive(PartialEq, Eq)]
struct Source {
    path: PathBuf,
    pem: Vec<u8>,
    key_path: Option<PathBuf>,
    key_pem: Vec<u8>,
}

impl Source {
    fn read(os: &Os, path: PathBuf, key_path: Option<PathBuf>) -> Result<Self, KeyringError> {
        let read = |path: &PathBuf| {
            read_file(os, path).map_err(|source| KeyringError::Read {
                path: path.clone(),
                source,
            })
        };
        let pem = read(&path)?;
        let key_pem = key_path.as_ref().map(read).transpose()?;
        Ok(Self {
            path,
            pem,
            key_path,
            key_pem: key_pem.unwrap_or_default(),
        })
    }
}

fn read_file(os: &Os, path: &Path) -> io::Result<Vec<u8>> {
    let file = os.disk.open(path, OpenMode::Read)?;
    read_pem(FileReader::new(&*file)).map(String::into_bytes)
}

/// The content of the files of one option.
trait KeyMaterial: Sized {
    fn from_source(source: &Source) -> Result<Self, KeyringError>;

    /// Whether a connection can use it at this time since 1970.
    fn is_valid(&self, now: Duration) -> bool;
}

impl KeyMaterial for Secret {
    fn from_source(Source { path, pem, .. }: &Source) -> Result<Self, KeyringError> {
        Self::parse(pem).map_err(|source| KeyringError::Secret {
            path: path.clone(),
            source,
        })
    }

    fn is_valid(&self, _: Duration) -> bool {
        true
    }
}

impl KeyMaterial for CustomCertificate {
    fn from_source(source: &Source) -> Result<Self, KeyringError> {
        Ok(Self::parse(&source.pem, &source.key_pem)?)
    }

    fn is_valid(&self, now: Duration) -> bool {
        self.validity.contains(now)
    }
}

impl KeyMaterial for ClientCa {
    fn from_source(source: &Source) -> Result<Self, KeyringError> {
        Self::parse(&source.pem).ok_or(KeyringError::ClientCa)
    }

    fn is_valid(&self, now: Duration) -> bool {
        self.validities().any(|validity| validity.contains(now))
    }
}

/// The parsed content of the files of one option, with the bytes from which it was parsed.
struct Loaded<T> {
    source: Arc<Source>,
    value: Arc<T>,
}

impl<T> Clone for Loaded<T> {
    fn clone(&self) -> Self {
        Self {
            source: self.source.clone(),
            value: self.value.clone(),
        }
    }
}

impl<T: KeyMaterial> Loaded<T> {
    fn open(os: &Os, path: PathBuf, key_path: Option<PathBuf>) -> Result<Self, KeyringError> {
        let source = Source::read(os, path, key_path)?;
        Ok(Self {
            value: T::from_source(&source)?.into(),
            source: source.into(),
        })
    }

    /// Returns whether the content has changed. After an error, it has not.
    fn reload(&mut self, os: &Os) -> Result<bool, KeyringError> {
        let source = Source::read(os, self.source.path.clone(), self.source.key_path.clone())?;
        let now = os.clock.wall_unix();
        if source == *self.source {
            return if self.value.is_valid(now) {
                Ok(false)
            } else {
                Err(KeyringError::NotValid(source.path))
            };
        }
        let value = T::from_source(&source)?;
        if self.value.is_valid(now) && !value.is_valid(now) {
            return Err(KeyringError::NotValid(source.path));
        }
        *self = Self {
            source: source.into(),
            value: value.into(),
        };
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secret::generate;

    fn keyring(dir: &Path) -> Keyring {
        let files = KeyFiles {
            secret: dir.join("secret"),
            custom_certificate: None,
            client_ca: None,
        };
        Keyring::open(files, Vec::new(), PlaintextPeers::Refused, Os::system()).unwrap()
    }

    #[test]
    fn reload_accepts_a_new_secret_and_refuses_a_corrupt_one() {
        let dir = tempfile::tempdir().unwrap();
        let write = |text: &str| std::fs::write(dir.path().join("secret"), text).unwrap();
        let [old, new] = [0; 2].map(|_| generate().unwrap());
        write(&old);
        let keyring = keyring(dir.path());
        let first = |keyring: &Keyring| keyring.current_tls().secret().keys()[0].id();
        let id = first(&keyring);
        assert!(!keyring.reload());
        write(&format!("{new}{old}"));
        assert!(keyring.reload());
        assert!(first(&keyring) != id && keyring.current_tls().trusts(id));
        write("a word");
        assert!(!keyring.reload() && keyring.reload_errors().len() == 1);
        write(&new);
        assert!(keyring.reload() && !keyring.current_tls().trusts(id));
        assert!(keyring.reload_errors().is_empty());
    }
}
