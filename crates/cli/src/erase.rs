//! `bitacora erase`: removes the former values of one key from the history.

use std::io::{self, IsTerminal};

use bitacora_api_types::Receipt;
use bitacora_client::{Method, Request};
use bitacora_types::Key;

use super::confirm::confirm;
use super::error::CliError;
use super::exit::Exit;
use super::kv::WriteArgs;
use super::log::{history_path, last_change};
use super::output;

/// `bitacora erase`.
#[derive(Debug, clap::Args)]
pub struct EraseArgs {
    /// The key, which need not exist any more
    key: Key,
    /// Do not ask. Required without a terminal
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    write: WriteArgs,
}

/// Erases the former values of a key, after a confirmation. It also erases an unknown key, whose
/// values may still be in files, but then ends with [`Exit::NotFound`].
///
/// # Errors
/// Fails if it cannot ask for confirmation or the user declines, or if a request fails, for example
/// because the token lacks the right `admin`.
pub async fn erase(EraseArgs { key, yes, write }: EraseArgs) -> Result<Exit, CliError> {
    let name = key.to_string_lossy();
    let mut exit = Exit::Ok;
    if !write.client.curl {
        if !yes && !io::stdin().is_terminal() {
            let reason = "there is no terminal to ask on: pass --yes. An erasure cannot be undone";
            return Err(CliError::Usage(reason.to_owned()));
        }
        exit = print_limits(&key, &write).await?;
        if !yes {
            confirm(&format!("Erase the former values of {name:?} for ever?"))?;
        }
    }
    let request = Request::new(Method::DELETE, history_path(&key)?);
    let effect = |_: &Receipt| match exit {
        Exit::NotFound => Some(format!(
            "an erasure of the unknown key {name:?} is recorded"
        )),
        _ => Some(format!("the former values of {name:?} are erased")),
    };
    write.send(request, None, effect).await?;
    Ok(exit)
}

/// Says what the erasure leaves alone, and returns the status with which the command should end.
async fn print_limits(key: &Key, write: &WriteArgs) -> Result<Exit, CliError> {
    let name = key.to_string_lossy();
    let request = Request::new(Method::GET, "/v1/kv")
        .query("key", Some(&name))
        .timeout(write.client.timeout);
    let page: bitacora_api_types::Page = write.client.client()?.send(&request).await?.json()?;
    if !page.items.is_empty() {
        output::print_stderr(&format!(
            "the current value stays. To erase it too, overwrite it or delete it first: {}",
            write.client.command("del").operands(&[key.as_bytes()])
        ));
    } else if last_change(key, &write.client).await?.is_none() {
        output::print_stderr(&format!(
            "bitacora: {name:?} does not exist, and the history shows no change of it. Check the \
             name: erase takes one key, not a prefix"
        ));
        return Ok(Exit::NotFound);
    }
    output::print_stderr("older backups keep the values: see \"Deleted secrets\" in SECURITY.md");
    Ok(Exit::Ok)
}
