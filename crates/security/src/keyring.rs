//! The current keys of a node. Their files are reloaded, so key rotation needs no restart.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bitacora_os::disk::{OpenMode, read_exact_at};
use bitacora_os::{Os, lock};

use super::certificates::CertificateAuthority;
use super::client_certificate::ClientCa;
use super::custom_certificate::{CustomCertificate, CustomCertificateError};
use super::secret::{KeyId, Secret, SecretError};
use super::tls::{CustomKeys, Tls, TlsError};

/// How often the files are read.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum size of a key file.
const FILE_MAX_BYTES: u64 = 1 << 20;

/// The files with the keys of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFiles {
    /// `cluster_secret_file`.
    pub secret: PathBuf,
    /// `tls_cert` and `tls_key`.
    pub custom_certificate: Option<(PathBuf, PathBuf)>,
    /// `client_ca`.
    pub client_ca: Option<PathBuf>,
}

/// What is in the [`KeyFiles`].
#[derive(Clone, PartialEq, Eq)]
struct Contents {
    secret: Vec<u8>,
    custom_certificate: Option<(Vec<u8>, Vec<u8>)>,
    client_ca: Option<Vec<u8>>,
}

/// The current keys. Clones share them.
#[derive(Clone)]
pub struct Keyring(Arc<Inner>);

struct Inner {
    files: KeyFiles,
    /// The names of this node for clients.
    names: Vec<String>,
    allows_plaintext: bool,
    os: Os,
    current: Mutex<LoadedKeys>,
}

struct LoadedKeys {
    tls: Arc<Tls>,
    /// The file contents at the last read, even if they were refused.
    contents: Contents,
    retired_key: Option<KeyId>,
}

/// Why the keys cannot be used. The node keeps the keys that it has.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the errors")]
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
    #[error("the keys of this node: {0}")]
    Tls(#[from] TlsError),
}

impl Keyring {
    /// Reads the files. `names` are host names and addresses at which clients reach this node.
    /// `allows_plaintext`: other nodes may speak plain HTTP.
    ///
    /// # Errors
    /// [`KeyringError`].
    pub fn open(
        files: KeyFiles,
        names: Vec<String>,
        allows_plaintext: bool,
        os: Os,
    ) -> Result<Self, KeyringError> {
        let contents = read(&files, &os)?;
        let custom =
            CustomKeys { certificate: contents.certificate()?, client_ca: contents.client_ca()? };
        let tls = Arc::new(Tls::new(0, contents.secret(&files)?, custom, names.clone())?);
        let current = Mutex::new(LoadedKeys { tls, contents, retired_key: None });
        Ok(Self(Arc::new(Inner { files, names, allows_plaintext, os, current })))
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
        self.0.allows_plaintext
    }

    /// The machine's clock: the time since 1970.
    pub(super) fn now(&self) -> Duration {
        self.0.os.clock.wall_unix()
    }

    /// Reloads the files. Returns whether there are new keys. Blocks.
    ///
    /// # Errors
    /// The files cannot be used. Each content is reported once.
    pub fn reload(&self) -> Result<bool, KeyringError> {
        let contents = read(&self.0.files, &self.0.os)?;
        let (previous, version) = {
            let mut current = lock(&self.0.current);
            let version = current.tls.keys_version().saturating_add(1);
            (std::mem::replace(&mut current.contents, contents.clone()), version)
        };
        if previous == contents {
            return Ok(false);
        }
        // One bad file must not keep the old contents of the others in use.
        let (old, certificate, client_ca) =
            (self.current_tls(), contents.certificate(), contents.client_ca());
        let custom = CustomKeys {
            certificate: certificate
                .as_ref()
                .map_or(old.custom_certificate(), Option::as_ref)
                .cloned(),
            client_ca: client_ca.as_ref().map_or(old.client_ca(), Option::as_ref).cloned(),
        };
        let tls = Tls::new(version, contents.secret(&self.0.files)?, custom, self.0.names.clone())?;
        let [before, after] =
            [&*old, &tls].map(|it| it.secret().keys().first().map(CertificateAuthority::id));
        let mut current = lock(&self.0.current);
        current.retired_key = before.filter(|_| before != after).or(current.retired_key);
        current.tls = Arc::new(tls);
        certificate.and(client_ca).map(|_| true)
    }
}

fn read(files: &KeyFiles, os: &Os) -> Result<Contents, KeyringError> {
    let read = |path: &PathBuf| {
        read_file(os, path).map_err(|source| KeyringError::Read { path: path.clone(), source })
    };
    let read_both =
        |(certificates, key): &(_, _)| Ok::<_, KeyringError>((read(certificates)?, read(key)?));
    Ok(Contents {
        secret: read(&files.secret)?,
        custom_certificate: files.custom_certificate.as_ref().map(read_both).transpose()?,
        client_ca: files.client_ca.as_ref().map(read).transpose()?,
    })
}

fn read_file(os: &Os, path: &Path) -> io::Result<Vec<u8>> {
    let file = os.disk.open(path, OpenMode::Read)?;
    let length = usize::try_from(file.len()?.min(FILE_MAX_BYTES)).unwrap_or_default();
    read_exact_at(&*file, 0, length)
}

impl Contents {
    fn secret(&self, files: &KeyFiles) -> Result<Secret, KeyringError> {
        let secret = Secret::parse(&self.secret);
        secret.map_err(|source| KeyringError::Secret { path: files.secret.clone(), source })
    }

    fn certificate(&self) -> Result<Option<CustomCertificate>, KeyringError> {
        let files = self.custom_certificate.as_ref();
        Ok(files.map(|(chain, key)| CustomCertificate::parse(chain, key)).transpose()?)
    }

    fn client_ca(&self) -> Result<Option<ClientCa>, KeyringError> {
        let parse = |pem| ClientCa::parse(pem).ok_or(KeyringError::ClientCa);
        self.client_ca.as_deref().map(parse).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secret::generate;

    fn keyring(dir: &Path) -> Keyring {
        let files =
            KeyFiles { secret: dir.join("secret"), custom_certificate: None, client_ca: None };
        Keyring::open(files, Vec::new(), false, Os::system()).unwrap()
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
        assert!(!keyring.reload().unwrap());
        write(&format!("{new}{old}"));
        assert!(keyring.reload().unwrap());
        assert!(first(&keyring) != id && keyring.current_tls().trusts(id));
        write("a word");
        assert!(keyring.reload().is_err());
        assert!(!keyring.reload().unwrap(), "each content is reported once");
        write(&new);
        assert!(keyring.reload().unwrap() && !keyring.current_tls().trusts(id));
    }
}
