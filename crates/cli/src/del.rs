//! `bitacora del`.

use bitacora_api_types::{ErrorCode, OperationResult, Receipt};
use bitacora_client::{Error, Method, Request};
use bitacora_types::{Key, parse_index};
use serde_json::json;

use super::confirm::{ConfirmArgs, confirm};
use super::curl::BodySource;
use super::error::CliError;
use super::exit::Exit;
use super::export::KeyReader;
use super::kv::{
    WriteArgs, checked_key_path, describe_receipt, etag, format_key, json_request, parse_prefix,
};
use super::output::{self, OutputFormat, Stream, count};

/// `bitacora del`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("keys").required(true))]
pub struct DelArgs {
    /// The key
    #[arg(group = "keys")]
    key: Option<Key>,
    /// Delete all keys with this prefix, atomically
    #[arg(long, group = "keys", value_parser = parse_prefix)]
    prefix: Option<String>,
    /// Delete all keys
    #[arg(long, group = "keys")]
    all: bool,
    /// Delete the key only if its modify index matches (see `bitacora list`)
    #[arg(long, value_name = "INDEX", value_parser = parse_index)]
    #[arg(conflicts_with_all = ["prefix", "all", "dry_run"])]
    if_match: Option<u64>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    write: WriteArgs,
}

/// Deletes a key, or the keys with a prefix.
///
/// # Errors
/// Fails if the key cannot be in a URL, if the user declines, or if a request fails.
pub async fn del(args: DelArgs) -> Result<Exit, CliError> {
    if args.confirm.dry_run {
        return args.print_dry_run().await;
    }
    let Some(key) = &args.key else {
        return delete_prefix(&args).await;
    };
    let request = Request::new(Method::DELETE, checked_key_path(key)?)
        .header("If-Match", args.if_match.map(etag));
    let receipt = args.write.send(request, None, describe_receipt).await;
    let receipt = receipt.map_err(|error| error.about_key(key))?;
    let was_missing = receipt.is_some_and(|receipt| receipt.effect.deleted == Some(false));
    if was_missing && key.as_bytes().ends_with(b"/") {
        output::print_stderr("to delete the keys below it, use --prefix");
    }
    Ok(Exit::Ok)
}

/// Deletes the keys of `--prefix` or `--all`, and prints the command that brings them back.
async fn delete_prefix(args: &DelArgs) -> Result<Exit, CliError> {
    if args.confirm.must_ask() && !args.write.client.curl {
        args.ask().await?;
    }
    let prefix = args.prefix.as_deref().unwrap_or_default();
    let transaction = json!({"then": [{"op": "delete", "prefix": prefix}]});
    let body = BodySource::Inline(transaction.to_string().into());
    let describe =
        |receipt: &Receipt| Some(format!("{} deleted", count(deleted_count(receipt)?, "key")));
    let receipt = args
        .write
        .send(json_request("/v1/txn"), Some(body), describe)
        .await?;

    let Some(receipt) = receipt else {
        return Ok(Exit::Ok);
    };
    if deleted_count(&receipt) == Some(0) {
        return Ok(Exit::Ok);
    }
    if is_undo_refused(args, receipt.index).await {
        print_rollback_hint(args, &receipt);
    } else {
        args.write.client.print_undo_hint(receipt.index);
    }
    Ok(Exit::Ok)
}

/// Only the node knows the sizes of the deleted values.
async fn is_undo_refused(args: &DelArgs, index: u64) -> bool {
    let Ok(client) = args.write.client.client() else {
        return false;
    };
    let dry_run = Request::new(Method::POST, format!("/v1/log/{index}/undo"))
        .query("dry_run", Some(true))
        .timeout(args.write.client.timeout);
    let planned = client.send(&dry_run).await;
    matches!(planned, Err(Error::Refused { problem, .. }) if problem.code == ErrorCode::UndoRefused)
}

/// Prints the command that brings back the keys of a delete that is too large for an undo.
fn print_rollback_hint(args: &DelArgs, delete: &Receipt) {
    let before = delete.index.saturating_sub(1);
    let rollback = args
        .write
        .client
        .command(&format!("rollback --to {before}"));
    let rollback = match &args.prefix {
        Some(prefix) => rollback.option("--prefix", prefix),
        None => rollback.words("--all"),
    };
    output::print_stderr(&format!("to undo: {rollback}"));
}

/// The number of keys that a transaction with one delete has removed.
fn deleted_count(receipt: &Receipt) -> Option<u64> {
    match receipt.effect.results.as_deref()? {
        [OperationResult::Delete { deleted }] => *deleted,
        _ => None,
    }
}

impl DelArgs {
    /// Counts the keys that would be deleted now. A dry run also prints them.
    async fn count_keys(&self) -> Result<u64, CliError> {
        let args = &self.write.client;
        let list = Request::new(Method::GET, "/v1/kv")
            .query("key", self.key.as_ref().map(Key::to_string_lossy))
            .query("prefix", self.prefix.as_ref())
            .query("keys_only", Some(true))
            .timeout(args.timeout);
        let client = args.client()?;
        let mut reader = KeyReader::new(&client, vec![list], None);
        let mut keys = 0;
        while let Some(line) = reader.next().await? {
            keys += 1;
            if self.confirm.dry_run {
                Stream::for_details(args.output).print(&format_key(&line.into_item()));
            }
        }
        Ok(keys)
    }

    async fn print_dry_run(&self) -> Result<Exit, CliError> {
        let keys = self.count_keys().await?;
        output::print_line(&match self.write.client.output {
            OutputFormat::Json => json!({"dry_run": true, "deleted": keys}).to_string(),
            OutputFormat::Table => format!("dry run: {} would be deleted", count(keys, "key")),
        });
        Ok(Exit::Ok)
    }

    async fn ask(&self) -> Result<(), CliError> {
        // A token may write keys that it may not read, and on a full disk reads may wait for a delete.
        let counted = self.count_keys().await;
        let keys = counted.map_or_else(|_| "the keys".to_owned(), |keys| count(keys, "key"));
        confirm(&match &self.prefix {
            Some(prefix) => format!("Delete {keys} with the prefix {prefix:?}?"),
            None => format!("Delete {keys} of the whole cluster?"),
        })
    }
}
