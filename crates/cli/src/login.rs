//! `bitacora login` and `bitacora logout`. Also resolves the URLs and credentials of every command.
//!
//! The environment comes first, then the login, then the cluster secret of a node that runs beside
//! the command, as in a container.

use std::env::var_os;
use std::fs;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bitacora_client::{Client, Credentials, Error, Response};
use bitacora_os::disk::read_pem_file;
use bitacora_security::token::TokenText;
use bitacora_types::{TEXT_FILE_MAX_BYTES, decode_stream, is_quoted, parse_path};
use tokio::time::Instant;

use super::credentials::{
    LOGIN_FILE, SavedLogin, admin_credentials, config_dir, named_urls, urls_or_default,
};
use super::error::CliError;
use super::exit::Exit;
use super::options::OutputArgs;
use super::output;
use super::token::{describe, whoami_request};

/// Timeout for validating the token.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a login waits for nodes that are starting.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// `bitacora login`.
#[derive(Debug, clap::Args)]
pub struct LoginArgs {
    /// Node URLs of the cluster, like 127.0.0.1:5000
    #[arg(env = "BITACORA_URL", value_name = "URL", value_delimiter = ',')]
    urls: Vec<String>,
    /// Derive the admin token and CA from this cluster secret instead of reading a token from stdin
    #[arg(long, value_name = "FILE", value_parser = parse_path, conflicts_with = "ca")]
    secret: Option<PathBuf>,
    /// CA certificate file from `bitacora secret ca`. Not needed if the system already trusts the
    /// node certificates
    #[arg(long, value_name = "FILE", value_parser = parse_path)]
    ca: Option<PathBuf>,
    #[command(flatten)]
    format: OutputArgs,
}

/// Validates the token and saves it.
///
/// # Errors
/// Fails if the token, the CA or the secret cannot be read, if no node accepts the token, or if the
/// login cannot be saved.
pub async fn login(args: LoginArgs) -> Result<Exit, CliError> {
    let credentials = match &args.secret {
        Some(file) => admin_credentials(file)?,
        None => Credentials {
            token: Some(read_token()?),
            ca: args.ca.as_deref().map(read_ca).transpose()?,
        },
    };
    let urls = urls_or_default(named_urls(&args.urls), &credentials)?;
    let client = Client::with_credentials(urls, TIMEOUT, credentials)?;
    let response = request_own_token(&client).await?;
    let token: bitacora_api_types::Token = response.json()?;
    let details: serde_json::Value = response.json()?;

    let credentials = client.credentials();
    let saved = SavedLogin {
        urls: client.urls().to_vec(),
        token: credentials.token.clone(),
        ca: credentials.ca.clone(),
    };
    saved.save()?;

    let document = serde_json::json!({"urls": client.urls(), "token": details});
    args.format.print(&document, || {
        let rights = describe(&token);
        let nodes = client.urls().join(",");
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

/// Asks the nodes about the token of `client`, and waits if they are still starting.
async fn request_own_token(client: &Client) -> Result<Response, Error> {
    let deadline = Instant::now() + START_TIMEOUT;
    let is_temporary = |error: &Error| error.is_transient() && !error.is_tls_failure();
    let mut result = client.send(&whoami_request()).await;
    if let Err(error) = &result
        && is_temporary(error)
    {
        let seconds = START_TIMEOUT.as_secs();
        output::print_stderr(&format!(
            "waiting up to {seconds} s for a node: {}",
            error.summary()
        ));
    }
    while result.as_ref().is_err_and(is_temporary) && Instant::now() < deadline {
        tokio::time::sleep(RETRY_DELAY).await;
        result = client.send(&whoami_request()).await;
    }
    result
}

/// Deletes the saved login.
///
/// # Errors
/// Fails if the file of the login exists and cannot be removed.
pub fn logout(format: &OutputArgs) -> Result<Exit, CliError> {
    let is_removed = match config_dir() {
        Some(dir) => remove_if_exists(&dir.join(LOGIN_FILE))?,
        None => false,
    };
    format.print(&serde_json::json!({"removed": is_removed}), || ());
    Ok(Exit::Ok)
}

/// Removes a file, and returns whether it existed.
fn remove_if_exists(file: &Path) -> Result<bool, CliError> {
    match fs::remove_file(file) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(CliError::io(
            format!("cannot remove {}", file.display()),
            error,
        )),
    }
}

/// Reads a token. It is not an argument, because other users see the arguments of a process.
fn read_token() -> Result<String, CliError> {
    if io::stdin().is_terminal() {
        output::print_stderr(
            "paste the token that `bitacora token create` has printed, and press Enter",
        );
    }
    let line = decode_stream(io::stdin().lock().take(TEXT_FILE_MAX_BYTES))
        .lines()
        .find(|line| !line.as_ref().is_ok_and(|line| line.trim().is_empty()))
        .transpose()
        .map_err(|error| CliError::io("cannot read stdin", error))?;
    let Some(line) = line else {
        let reason = "expected a token on stdin, found nothing; or use --secret cluster.secret";
        return Err(CliError::Usage(reason.to_owned()));
    };
    if is_quoted(line.trim()) {
        return Err(CliError::Usage(
            "the token has quotes; remove them".to_owned(),
        ));
    }
    let token =
        TokenText::parse(line.trim()).map_err(|reason| CliError::Usage(reason.to_string()))?;
    Ok(token.as_str().to_owned())
}

fn read_ca(file: &Path) -> Result<String, CliError> {
    let failed = |error| CliError::io(format!("cannot read {}", file.display()), error);
    read_pem_file(file).map_err(failed)
}
