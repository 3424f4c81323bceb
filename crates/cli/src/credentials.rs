//! Finds the URLs and the credentials of a command: in the environment, in the saved login, or in
//! the cluster secret.

use std::env::var_os;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bitacora_client::tools::{LOCAL_NODES, authority, default_urls, own_node};
use bitacora_client::{Credentials, Error};
use bitacora_os::disk::{SystemDisk, read_pem_file, read_text_file, replace_file};
use bitacora_security::secret::Secret;
use serde::{Deserialize, Serialize};

use super::error::CliError;

/// The environment variable with the path of a node's cluster secret.
const CLUSTER_SECRET_ENV: &str = "BITACORA_CLUSTER_SECRET_FILE";

/// The name of the file with the login.
pub(super) const LOGIN_FILE: &str = "login.json";

/// The URLs and credentials saved for later commands.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedLogin {
    pub(super) urls: Vec<String>,
    pub(super) token: Option<String>,
    pub(super) ca: Option<String>,
}

/// The URLs of a list, without spaces and stray commas.
pub(super) fn named_urls(list: &[String]) -> Vec<String> {
    let urls = list.iter().map(|url| url.trim().to_owned());
    urls.filter(|url| !url.is_empty()).collect()
}

pub(super) fn urls_or_default(
    urls: Vec<String>,
    credentials: &Credentials,
) -> Result<Vec<String>, Error> {
    if urls.is_empty() {
        return default_urls(credentials);
    }
    Ok(urls)
}

/// The directory of the login.
pub(super) fn config_dir() -> Option<PathBuf> {
    let base = match path_from_env("XDG_CONFIG_HOME") {
        Some(dir) => dir,
        None => path_from_env("HOME")?.join(".config"),
    };
    Some(base.join("bitacora"))
}

/// Whether a file with credentials is a pipe or the like. Reading it again may block for ever.
pub(super) fn has_one_time_source() -> bool {
    let names = [
        "BITACORA_TOKEN_FILE",
        "BITACORA_CA_FILE",
        CLUSTER_SECRET_ENV,
    ];
    let mut paths = names.into_iter().filter_map(path_from_env);
    paths.any(|path| path.metadata().is_ok_and(|found| !found.is_file()))
}

/// The path in an environment variable. An empty one counts as not set.
fn path_from_env(name: &str) -> Option<PathBuf> {
    var_os(name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

impl SavedLogin {
    /// Writes the file. Only this user can read it.
    pub(super) fn save(&self) -> Result<(), CliError> {
        let reason = "the variable HOME is not set, so the login cannot be saved";
        let config_dir = config_dir().ok_or_else(|| CliError::Other(reason.to_owned()))?;
        let failed =
            |error| CliError::io(format!("cannot write into {}", config_dir.display()), error);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&config_dir)
            .map_err(failed)?;
        let bytes = serde_json::to_vec(self)
            .map_err(io::Error::from)
            .map_err(failed)?;
        replace_file(&SystemDisk, &config_dir, LOGIN_FILE, &bytes).map_err(failed)
    }

    /// The login in this directory, if there is one.
    fn load(config_dir: &Path) -> Result<Option<Self>, Error> {
        let file = config_dir.join(LOGIN_FILE);
        let text = match read_text_file(&file) {
            Ok(text) => text,
            Err(error) if means_no_login(&error, config_dir) => return Ok(None),
            Err(error) => {
                let file = file.display();
                return Err(Error::NotSent(format!(
                    "cannot read {file}: {error}; make it readable, or remove it"
                )));
            }
        };
        serde_json::from_str(&text).map(Some).map_err(|error| {
            let file = file.display();
            Error::NotSent(format!(
                "{file} is corrupt: {error}; run `bitacora login` again"
            ))
        })
    }

    /// The URLs to use, if the login was made for these nodes. Without any, those of the login.
    fn urls_for(&self, named: &[String]) -> Option<Vec<String>> {
        if named.is_empty() {
            return Some(self.urls.clone());
        }
        let host = |url: &str| authority(url).to_ascii_lowercase();
        let url_for = |named: &String| {
            let known = self.urls.iter().find(|known| host(known) == host(named))?;
            Some(if named.contains("://") {
                named.clone()
            } else {
                known.clone()
            })
        };
        named.iter().map(url_for).collect()
    }
}

/// Whether this error of reading the login means that the user has none.
fn means_no_login(error: &io::Error, config_dir: &Path) -> bool {
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => true,
        // A process that has changed its user may still have the `HOME` of the former one, which it
        // cannot enter.
        io::ErrorKind::PermissionDenied => !config_dir.exists(),
        _ => false,
    }
}

/// Resolves the node URLs and credentials. `named` holds the URLs that the user passed.
pub(super) fn resolve_urls_and_credentials(
    named: &[String],
) -> Result<(Vec<String>, Credentials), Error> {
    let named = named_urls(named);
    let from_node_secret = || match path_from_env(CLUSTER_SECRET_ENV) {
        Some(file) => admin_credentials(&file).map_err(|reason| Error::NotSent(reason.to_string())),
        None => Ok(Credentials::default()),
    };
    let from_env = Credentials::from_env()?;
    merge_sources(named, from_env, load_login()?, from_node_secret)
}

/// Like [`resolve_urls_and_credentials`], for the node on this machine.
pub(super) fn resolve_own_node() -> Result<(Vec<String>, Credentials), Error> {
    if let Some(node) = own_node() {
        return resolve_urls_and_credentials(&[node]);
    }
    let guessed: Vec<_> = LOCAL_NODES.split(',').take(1).map(str::to_owned).collect();
    let (urls, credentials) = resolve_urls_and_credentials(&guessed)?;
    let is_logged_in = load_login()?.is_some_and(|login| login.urls_for(&guessed).is_some());
    if credentials.token.is_some() && !is_logged_in {
        return Ok((default_urls(&credentials)?, credentials));
    }
    Ok((urls, credentials))
}

fn load_login() -> Result<Option<SavedLogin>, Error> {
    config_dir().map_or(Ok(None), |config_dir| SavedLogin::load(&config_dir))
}

/// Combines the sources of credentials. The environment has precedence. The rest comes from the
/// login if it was made for the `named` nodes, and otherwise from the cluster secret of a local
/// node.
fn merge_sources(
    named: Vec<String>,
    from_env: Credentials,
    login: Option<SavedLogin>,
    from_node_secret: impl FnOnce() -> Result<Credentials, Error>,
) -> Result<(Vec<String>, Credentials), Error> {
    let from_login = login.and_then(|login| Some((login.urls_for(&named)?, login)));
    let (urls, fallback) = match from_login {
        Some((urls, SavedLogin { token, ca, .. })) => (urls, Credentials { token, ca }),
        None => (named, from_node_secret()?),
    };
    let credentials = Credentials {
        token: from_env.token.or(fallback.token),
        ca: from_env.ca.or(fallback.ca),
    };
    Ok((urls_or_default(urls, &credentials)?, credentials))
}

/// The admin token and the CA of the secret in a file.
pub(super) fn admin_credentials(file: &Path) -> Result<Credentials, CliError> {
    let secret = read_secret(file)?;
    let token = secret
        .keys()
        .first()
        .map(|key| key.admin_token().as_str().to_owned());
    Ok(Credentials {
        token,
        ca: Some(secret.ca_bundle_pem()),
    })
}

pub(super) fn read_secret(file: &Path) -> Result<Secret, CliError> {
    let with_path = |error| CliError::io(format!("cannot read {}", file.display()), error);
    parse_secret(file, read_pem_file(file).map_err(with_path)?.as_bytes())
}

pub(super) fn parse_secret(file: &Path, text: &[u8]) -> Result<Secret, CliError> {
    let with_path = |error| CliError::Other(format!("{}: {error}", file.display()));
    Secret::parse(text).map_err(with_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(token: &str) -> Credentials {
        Credentials {
            token: Some(token.to_owned()),
            ca: None,
        }
    }

    /// What a command with these URLs does after a login at `https://host1:5000` and
    /// `https://host2:5000`.
    fn after_login(named: &[&str], from_env: Credentials) -> (Vec<String>, Option<String>) {
        let urls = ["https://host1:5000", "https://host2:5000"]
            .map(str::to_owned)
            .to_vec();
        let login = SavedLogin {
            urls,
            token: Some("login".to_owned()),
            ca: None,
        };
        let named = named.iter().map(|url| (*url).to_owned()).collect();
        let (urls, credentials) =
            merge_sources(named, from_env, Some(login), || Ok(credentials("node"))).unwrap();
        (urls, credentials.token)
    }

    #[test]
    fn the_token_of_a_login_goes_only_to_its_nodes() {
        let token = |named: &[&str]| after_login(named, Credentials::default()).1.unwrap();
        assert_eq!([token(&[]), token(&["Host2:5000"])], ["login", "login"]);
        assert_eq!(token(&["host1:5000", "host3:5000"]), "node");
        assert_eq!(
            after_login(&[], credentials("variable")).1.unwrap(),
            "variable"
        );
    }

    #[test]
    fn login_supplies_scheme_unless_url_has_one() {
        let urls = |named: &[&str]| after_login(named, Credentials::default()).0;
        assert_eq!(urls(&[]), ["https://host1:5000", "https://host2:5000"]);
        assert_eq!(urls(&["host2:5000"]), ["https://host2:5000"]);
        assert_eq!(urls(&["http://host2:5000/"]), ["http://host2:5000/"]);
    }

    #[test]
    fn falls_back_to_local_node_secret() {
        let found = merge_sources(
            vec!["host1:5000".into()],
            Credentials::default(),
            None,
            || Ok(credentials("node")),
        )
        .unwrap();
        assert_eq!(found.1, credentials("node"));
    }

    #[test]
    fn a_token_goes_to_no_port_that_is_only_guessed() {
        let urls = |from_env, from_node| {
            merge_sources(Vec::new(), from_env, None, || Ok(from_node)).map(|(urls, _)| urls)
        };
        let none = Credentials::default;
        assert_eq!(urls(none(), none()).unwrap().len(), 3);
        assert!(urls(credentials("variable"), none()).is_err());
        assert!(urls(none(), credentials("node")).is_err());
    }

    #[test]
    fn a_missing_login_is_none_and_an_unreadable_one_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        for without_login in [dir.path(), Path::new("/dev/null/.config/bitacora")] {
            assert!(SavedLogin::load(without_login).unwrap().is_none());
        }
        std::fs::create_dir(dir.path().join(LOGIN_FILE)).unwrap();
        let error = SavedLogin::load(dir.path()).err().unwrap().to_string();
        assert!(error.contains("cannot read"), "{error}");
    }
}
