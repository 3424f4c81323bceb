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
use bitacora_client::{Access, Client, Error};
use bitacora_os::disk::{SystemDisk, read_whole, replace_file};
use bitacora_security::token::TokenText;
use serde::{Deserialize, Serialize};

use super::exit::Exit;
use super::failure::Failure;
use super::token::{Token, own};
use super::{output, secret};

/// The environment variable with the path of a node's cluster secret.
const SECRET_OF_NODE: &str = "BITACORA_CLUSTER_SECRET_FILE";
/// The name of the file with the login.
const FILE: &str = "login.json";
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
}

/// The URLs and credentials saved for later commands.
#[derive(Serialize, Deserialize)]
struct Login {
    urls: Vec<String>,
    token: Option<String>,
    ca: Option<String>,
}

/// Validates the token and saves it.
pub async fn login(args: LoginArgs) -> Result<Exit, Failure> {
    let access = match &args.secret {
        Some(file) => secret::access(file)?,
        None => {
            Access { token: Some(read_token()?), ca: args.ca.as_deref().map(text).transpose()? }
        }
    };
    let client = Client::with_access(or_local(args.urls), TIMEOUT, access)?;
    let token: Token = client.send(&own()).await?.json()?;
    let (urls, Access { token: shown, ca }) = (client.urls().to_vec(), client.access().clone());
    let nodes = urls.join(",");
    Login { urls, token: shown, ca }.keep()?;
    output::say(&format!("{}\ncommands now use {nodes}, until `bitacora logout`", token.told()));
    for name in ["BITACORA_TOKEN", "BITACORA_TOKEN_FILE"] {
        if var_os(name).is_some_and(|value| !value.is_empty()) {
            output::note(&format!("commands still use the token in {name}: unset it first"));
        }
    }
    Ok(Exit::Ok)
}

/// Deletes the saved login.
pub fn logout() -> Result<Exit, Failure> {
    let Some(dir) = dir() else { return Ok(Exit::Ok) };
    let file = dir.join(FILE);
    match fs::remove_file(&file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Failure::machine(format!("cannot remove {}", file.display()), error))
        }
        _ => Ok(Exit::Ok),
    }
}

/// Reads a token. It is not an argument, because other users see the arguments of a process.
fn read_token() -> Result<String, Failure> {
    if io::stdin().is_terminal() {
        output::note("paste the token that `bitacora token create` has printed, and press Enter");
    }
    let mut line = String::new();
    io::stdin()
        .read_line(&mut line)
        .map_err(|error| Failure::machine("cannot read stdin", error))?;
    if line.trim().is_empty() {
        let why = "expected a token on stdin, found nothing; or use --secret cluster.secret";
        return Err(Failure::Usage(why.to_owned()));
    }
    let token = TokenText::parse(line.trim()).map_err(|why| Failure::Usage(why.to_string()))?;
    Ok(token.as_str().to_owned())
}

fn text(file: &Path) -> Result<String, Failure> {
    let failed = |error| Failure::machine(format!("cannot read {}", file.display()), error);
    fs::read_to_string(file).map_err(failed)
}

fn or_local(mut urls: Vec<String>) -> Vec<String> {
    urls.retain(|url| !url.is_empty());
    if urls.is_empty() {
        urls.extend(LOCAL_NODES.split(',').map(str::to_owned));
    }
    urls
}

/// The directory of the login.
fn dir() -> Option<PathBuf> {
    let variable = |name| var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    Some(config?.join("bitacora"))
}

impl Login {
    /// Writes the file. Only this user can read it.
    fn keep(&self) -> Result<(), Failure> {
        let why = "the variable HOME is not set, so the login cannot be saved";
        let dir = dir().ok_or_else(|| Failure::Failed(why.to_owned()))?;
        let failed =
            |error| Failure::machine(format!("cannot write into {}", dir.display()), error);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(failed)?;
        let text = serde_json::to_vec(self).map_err(io::Error::from).map_err(failed)?;
        replace_file(&SystemDisk, &dir, FILE, &text).map_err(failed)
    }

    /// The login, if there is one that this user can read.
    fn kept() -> Result<Option<Self>, Error> {
        let Some(file) = dir().map(|dir| dir.join(FILE)) else { return Ok(None) };
        let Ok(text) = read_whole(&file) else { return Ok(None) };
        serde_json::from_slice(&text).map(Some).map_err(|error| {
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
pub fn find(named: &[String]) -> Result<(Vec<String>, Access), Error> {
    let named = named.iter().filter(|url| !url.is_empty()).cloned().collect();
    let of_node = || match var_os(SECRET_OF_NODE).filter(|file| !file.is_empty()) {
        Some(file) => {
            secret::access(Path::new(&file)).map_err(|why| Error::NotSent(why.to_string()))
        }
        None => Ok(Access::default()),
    };
    decide(named, Access::from_environment()?, Login::kept()?, of_node)
}

fn decide(
    named: Vec<String>,
    given: Access,
    login: Option<Login>,
    of_node: impl FnOnce() -> Result<Access, Error>,
) -> Result<(Vec<String>, Access), Error> {
    let of_login = login.and_then(|login| Some((login.urls_for(&named)?, login)));
    let (urls, other) = match of_login {
        Some((urls, Login { token, ca, .. })) => (urls, Access { token, ca }),
        None => (or_local(named), of_node()?),
    };
    Ok((urls, Access { token: given.token.or(other.token), ca: given.ca.or(other.ca) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(token: &str) -> Access {
        Access { token: Some(token.to_owned()), ca: None }
    }

    /// What a command with these URLs does after a login at `https://host1:5000` and
    /// `https://host2:5000`.
    fn after_login(named: &[&str], given: Access) -> (Vec<String>, Option<String>) {
        let urls = ["https://host1:5000", "https://host2:5000"].map(str::to_owned).to_vec();
        let login = Login { urls, token: Some("login".to_owned()), ca: None };
        let named = named.iter().map(|url| (*url).to_owned()).collect();
        let (urls, access) = decide(named, given, Some(login), || Ok(access("node"))).unwrap();
        (urls, access.token)
    }

    #[test]
    fn the_token_of_a_login_goes_only_to_its_nodes() {
        let token = |named: &[&str]| after_login(named, Access::default()).1.unwrap();
        assert_eq!([token(&[]), token(&["Host2:5000"])], ["login", "login"]);
        assert_eq!(token(&["host1:5000", "host3:5000"]), "node");
        assert_eq!(after_login(&[], access("variable")).1.unwrap(), "variable");
    }

    #[test]
    fn a_login_knows_the_scheme_of_its_nodes_unless_the_user_says_it() {
        let urls = |named: &[&str]| after_login(named, Access::default()).0;
        assert_eq!(urls(&[]), ["https://host1:5000", "https://host2:5000"]);
        assert_eq!(urls(&["host2:5000"]), ["https://host2:5000"]);
        assert_eq!(urls(&["http://host2:5000/"]), ["http://host2:5000/"]);
    }

    #[test]
    fn without_a_login_a_command_uses_the_secret_of_the_node_beside_it() {
        let found = decide(Vec::new(), Access::default(), None, || Ok(access("node"))).unwrap();
        assert_eq!(found, (or_local(Vec::new()), access("node")));
        assert_eq!(found.0.join(","), LOCAL_NODES);
    }
}
