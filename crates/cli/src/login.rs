//! `bitacora login` and `bitacora logout`. Also resolves the URLs and credentials of every command.
//!
//! The environment comes first, then the login, then the cluster secret of a node that runs beside
//! the command, as in a container.

use std::env::var_os;
use std::fs::{self, DirBuilder};
use std::io::{self, IsTerminal};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_client::tools::{LOCAL_NODES, authority};
use bitacora_client::{Client, Credentials, Error};
use bitacora_os::disk::{SystemDisk, read_file, replace_file};
use bitacora_security::token::TokenText;
use serde::{Deserialize, Serialize};

use super::error::CliError;
use super::exit::Exit;
use super::options::OutputArgs;
use super::token::{describe, whoami_request};
use super::{output, secret};

/// The environment variable with the path of a node's cluster secret.
const CLUSTER_SECRET_ENV: &str = "BITACORA_CLUSTER_SECRET_FILE";
/// The name of the file with the login.
const LOGIN_FILE: &str = "login.json";
/// Timeout for validating the token.
const TIMEOUT: Duration = Duration::from_secs(10);

/// `bitacora login`.
#[derive(Debug, clap::Args)]
pub struct LoginArgs {
    /// Node URLs of the cluster [default: the nodes of `bitacora up`]
    #[arg(env = "BITACORA_URL", value_name = "URL", value_delimiter = ',')]
    urls: Vec<String>,
    /// Derive the admin token and CA from this cluster secret instead of reading a token from stdin
    #[arg(long, value_name = "FILE", conflicts_with = "ca")]
    secret: Option<PathBuf>,
    /// CA certificate file from `bitacora secret ca`. Not needed if the system already trusts the
    /// node certificates
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    #[command(flatten)]
    format: OutputArgs,
}

/// The URLs and credentials saved for later commands.
#[derive(Serialize, Deserialize)]
struct SavedLogin {
    urls: Vec<String>,
    token: Option<String>,
    ca: Option<String>,
}

/// Validates the token and saves it.
pub async fn login(args: LoginArgs) -> Result<Exit, CliError> {
    let credentials = match &args.secret {
        Some(file) => secret::admin_credentials(file)?,
        None => Credentials {
            token: Some(read_token()?),
            ca: args.ca.as_deref().map(read_text).transpose()?,
        },
    };
    let client = Client::with_credentials(urls_or_default(args.urls), TIMEOUT, credentials)?;
    let response = client.send(&whoami_request()).await?;
    let (token, details): (bitacora_api::Token, serde_json::Value) =
        (response.json()?, response.json()?);
    let (urls, Credentials { token: token_text, ca }) =
        (client.urls().to_vec(), client.credentials().clone());
    let nodes = urls.join(",");
    SavedLogin { urls, token: token_text, ca }.save()?;
    args.format.print(&serde_json::json!({"urls": client.urls(), "token": details}), || {
        let rights = describe(&token);
        output::print_message(&format!(
            "{rights}\ncommands now use {nodes}, until `bitacora logout`"
        ));
    });
    for name in ["BITACORA_TOKEN", "BITACORA_TOKEN_FILE"] {
        if var_os(name).is_some_and(|value| !value.is_empty()) {
            output::print_stderr(&format!(
                "commands still use the token in {name}: unset it first"
            ));
        }
    }
    Ok(Exit::Ok)
}

/// Deletes the saved login.
pub fn logout(format: &OutputArgs) -> Result<Exit, CliError> {
    let file = config_dir().map(|config_dir| config_dir.join(LOGIN_FILE));
    let is_removed = match file.as_ref().map(|file| (fs::remove_file(file), file.display())) {
        Some((Err(error), file)) if error.kind() != io::ErrorKind::NotFound => {
            return Err(CliError::io(format!("cannot remove {file}"), error));
        }
        removed => removed.is_some_and(|(result, _)| result.is_ok()),
    };
    format.print(&serde_json::json!({"removed": is_removed}), || ());
    Ok(Exit::Ok)
}

/// Reads a token. It is not an argument, because other users see the arguments of a process.
fn read_token() -> Result<String, CliError> {
    if io::stdin().is_terminal() {
        output::print_stderr(
            "paste the token that `bitacora token create` has printed, and press Enter",
        );
    }
    let mut line = String::new();
    io::stdin().read_line(&mut line).map_err(|error| CliError::io("cannot read stdin", error))?;
    if line.trim().is_empty() {
        let reason = "expected a token on stdin, found nothing; or use --secret cluster.secret";
        return Err(CliError::Usage(reason.to_owned()));
    }
    let token =
        TokenText::parse(line.trim()).map_err(|reason| CliError::Usage(reason.to_string()))?;
    Ok(token.as_str().to_owned())
}

fn read_text(file: &Path) -> Result<String, CliError> {
    let failed = |error| CliError::io(format!("cannot read {}", file.display()), error);
    fs::read_to_string(file).map_err(failed)
}

fn urls_or_default(mut urls: Vec<String>) -> Vec<String> {
    urls.retain(|url| !url.is_empty());
    if urls.is_empty() {
        urls.extend(LOCAL_NODES.split(',').map(str::to_owned));
    }
    urls
}

/// The directory of the login.
fn config_dir() -> Option<PathBuf> {
    let variable = |name| var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    Some(config?.join("bitacora"))
}

impl SavedLogin {
    /// Writes the file. Only this user can read it.
    fn save(&self) -> Result<(), CliError> {
        let reason = "the variable HOME is not set, so the login cannot be saved";
        let config_dir = config_dir().ok_or_else(|| CliError::Other(reason.to_owned()))?;
        let failed =
            |error| CliError::io(format!("cannot write into {}", config_dir.display()), error);
        DirBuilder::new().recursive(true).mode(0o700).create(&config_dir).map_err(failed)?;
        let bytes = serde_json::to_vec(self).map_err(io::Error::from).map_err(failed)?;
        replace_file(&SystemDisk, &config_dir, LOGIN_FILE, &bytes).map_err(failed)
    }

    /// The login, if there is one that this user can read.
    fn load() -> Result<Option<Self>, Error> {
        let Some(file) = config_dir().map(|config_dir| config_dir.join(LOGIN_FILE)) else {
            return Ok(None);
        };
        let Ok(bytes) = read_file(&file) else { return Ok(None) };
        serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            let file = file.display();
            Error::NotSent(format!("{file} is corrupt: {error}; run `bitacora login` again"))
        })
    }

    /// The URLs to use, if the login was made for these nodes. Without any, those of the login.
    fn urls_for(&self, named: &[String]) -> Option<Vec<String>> {
        if named.is_empty() {
            return Some(self.urls.clone());
        }
        let host = |url: &str| authority(url).trim_end_matches('/').to_ascii_lowercase();
        let url_for = |named: &String| {
            let known = self.urls.iter().find(|known| host(known) == host(named))?;
            Some(if named.contains("://") { named.clone() } else { known.clone() })
        };
        named.iter().map(url_for).collect()
    }
}

/// Resolves the node URLs and credentials. `named` holds the URLs that the user passed.
pub fn resolve_urls_and_credentials(named: &[String]) -> Result<(Vec<String>, Credentials), Error> {
    let named = named.iter().filter(|url| !url.is_empty()).cloned().collect();
    let from_node_secret = || match var_os(CLUSTER_SECRET_ENV).filter(|file| !file.is_empty()) {
        Some(file) => secret::admin_credentials(Path::new(&file))
            .map_err(|reason| Error::NotSent(reason.to_string())),
        None => Ok(Credentials::default()),
    };
    merge_sources(named, Credentials::from_env()?, SavedLogin::load()?, from_node_secret)
}

fn merge_sources(
    named: Vec<String>,
    from_env: Credentials,
    login: Option<SavedLogin>,
    from_node_secret: impl FnOnce() -> Result<Credentials, Error>,
) -> Result<(Vec<String>, Credentials), Error> {
    let from_login = login.and_then(|login| Some((login.urls_for(&named)?, login)));
    let (urls, other) = match from_login {
        Some((urls, SavedLogin { token, ca, .. })) => (urls, Credentials { token, ca }),
        None => (urls_or_default(named), from_node_secret()?),
    };
    Ok((urls, Credentials { token: from_env.token.or(other.token), ca: from_env.ca.or(other.ca) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(token: &str) -> Credentials {
        Credentials { token: Some(token.to_owned()), ca: None }
    }

    /// What a command with these URLs does after a login at `https://host1:5000` and
    /// `https://host2:5000`.
    fn after_login(named: &[&str], from_env: Credentials) -> (Vec<String>, Option<String>) {
        let urls = ["https://host1:5000", "https://host2:5000"].map(str::to_owned).to_vec();
        let login = SavedLogin { urls, token: Some("login".to_owned()), ca: None };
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
        assert_eq!(after_login(&[], credentials("variable")).1.unwrap(), "variable");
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
        let found =
            merge_sources(Vec::new(), Credentials::default(), None, || Ok(credentials("node")))
                .unwrap();
        assert_eq!(found, (urls_or_default(Vec::new()), credentials("node")));
        assert_eq!(found.0.join(","), LOCAL_NODES);
    }
}
