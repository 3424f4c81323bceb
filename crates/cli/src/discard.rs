//! `bitacora discard`: removes the older records for ever.

use bitacora_api_types::Receipt;
use bitacora_client::{Method, Request};
use bitacora_types::{ShellCommand, parse_index};
use serde_json::json;

use super::confirm::{ConfirmArgs, confirm};
use super::error::CliError;
use super::exit::Exit;
use super::kv::WriteArgs;
use super::log::print_last_record;
use super::output::{self, OutputFormat};

/// `bitacora discard`.
#[derive(Debug, clap::Args)]
pub struct DiscardArgs {
    /// The index of the last record to discard. `bitacora log --until 7d --limit 1` finds that of
    /// a time
    #[arg(long, value_name = "INDEX", value_parser = parse_last_index)]
    until: u64,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    write: WriteArgs,
}

fn parse_last_index(text: &str) -> Result<u64, String> {
    parse_index(text).map_err(|_| {
        let log = ShellCommand::new("bitacora log").option("--until", text);
        format!("expected an index. Find it with: {log} --limit 1")
    })
}

/// Discards the older records.
///
/// # Errors
/// Fails if the user declines, or if a request fails, for example because the token lacks the right
/// `admin`.
pub async fn discard(args: DiscardArgs) -> Result<Exit, CliError> {
    let DiscardArgs { until, write, .. } = &args;
    let records = format!("all records up to index {until}");
    if args.confirm.dry_run {
        let newest = print_last_record(&write.client.client()?, *until).await?;
        if newest < *until {
            let reason = format!("there is no record {until}: the newest index is {newest}");
            return Err(CliError::NotFound(reason));
        }
        output::print_line(&match write.client.output {
            OutputFormat::Json => json!({"dry_run": true, "until": until}).to_string(),
            OutputFormat::Table => format!("dry run: {records} would be discarded"),
        });
        return Ok(Exit::Ok);
    }
    if args.confirm.must_ask() && !write.client.curl {
        // On a full disk, reads may have to wait for this very discard.
        let _ = print_last_record(&write.client.client()?, *until).await;
        confirm(&format!("Discard {records}, of all keys and for ever?"))?;
    }

    let request = Request::new(Method::DELETE, "/v1/log").query("until", Some(until));
    let effect = |_: &Receipt| Some(format!("{records} are discarded"));
    write.send(request, None, effect).await?;
    Ok(Exit::Ok)
}
