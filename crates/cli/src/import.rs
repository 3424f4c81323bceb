//! `bitacora import`: makes keys equal to those of an export.
//!
//! # Invariants
//! - Nothing is written unless the whole export is valid and complete. So a failed `export` in a
//!   pipeline deletes nothing.
//! - Only keys that differ are written, so an import that failed can be repeated.
//! - A key never loses its expiry: it gets its old lease, or a new one with the same TTL.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_api::{OperationResult, Receipt};
use bitacora_client::{Client, Error, Method, Request, lease};
use bitacora_types::{Key, LeaseId, Value};
use serde::Serialize;
use serde_json::{Value as Json, json};

use super::error::CliError;
use super::exit::Exit;
use super::export::{END_LINE, FORMAT, Header, KeyLine, Pages, VERSION, decode_field};
use super::options::ClientArgs;
use super::output::{self, OutputFormat, escape_and_truncate};
use super::progress::Progress;
use super::spool::{Spool, Spooled};

/// Limits of one transaction. It may have one larger value.
const BATCH_KEYS_MAX: usize = 1000;
const BATCH_MAX_BYTES: usize = 1 << 20;
/// The status of a write for which the state or the disks are too full.
const INSUFFICIENT_STORAGE: u16 = 507;
/// The TTLs that the HTTP API grants. etcd's API grants others.
const TTL_MIN_MS: u64 = 1000;
const TTL_MAX_MS: u64 = 365 * 24 * 3600 * 1000;

/// `bitacora import`.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// A file from `bitacora export`, or - for stdin
    file: PathBuf,
    /// Also delete the keys that have the prefix of the export, but are not in it
    #[arg(long)]
    prune: bool,
    /// Print what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// The lease in the exported cluster, and its TTL in milliseconds.
type ExportedLease = (LeaseId, u64);

/// What a key should be.
#[derive(Debug)]
struct Record {
    value: Spooled,
    lease: Option<ExportedLease>,
    /// The key has this lease now.
    has_lease: bool,
    /// The key has a value that is at least as long now.
    fits: bool,
}

/// A key, and its record; `None` deletes it.
type Change = (Key, Option<Record>);

/// The numbers of keys.
#[derive(Debug, Default, Serialize)]
struct Summary {
    written: usize,
    deleted: usize,
    unchanged: usize,
    /// Their lease has expired during the import.
    expired: usize,
    failed: usize,
}

/// Imports an export.
pub async fn import(args: ImportArgs) -> Result<Exit, CliError> {
    if args.client.curl {
        let reason = "an import takes many requests, so there is no curl command for it";
        return Err(CliError::Usage(reason.to_owned()));
    }
    let mut values = Spool::new();
    let (header, records) = read_export(&args.file, &mut values)?;
    if args.prune && records.is_empty() {
        return Err(CliError::Other(
            "the export has no keys, so --prune would only delete. Check its prefix and --at, or \
             use `bitacora del --prefix`. Nothing was changed"
                .to_owned(),
        ));
    }
    let mut importer = Importer {
        client: args.client.client()?,
        timeout: args.client.timeout,
        is_same_cluster: false,
        values,
        leases: BTreeMap::new(),
        old_values: args.dry_run.then(BTreeMap::new),
        summary: Summary::default(),
    };
    let changes = importer.plan(&header, records, args.prune).await?;
    if args.dry_run {
        for change in &changes {
            output::print_stderr(&format!("would {}", importer.describe_with_values(change)?));
        }
        importer.count_applied(&changes);
    } else if let Err(error) = importer.apply(&changes).await {
        let Summary { written, deleted, .. } = importer.summary;
        output::print_stderr(&format!(
            "bitacora: the import stops after {written} keys written and {deleted} deleted. \
             Repeat it with the same export: it skips the keys that are equal"
        ));
        return Err(error);
    }
    let Summary { written, deleted, unchanged, expired, failed } = importer.summary;
    let note = if args.dry_run { "dry run: " } else { "" };
    output::print_line(&match args.client.output {
        OutputFormat::Json => json!(importer.summary).to_string(),
        OutputFormat::Table => format!(
            "{note}{written} written, {deleted} deleted, {unchanged} unchanged, {expired} \
             expired, {failed} failed"
        ),
    });
    Ok(if failed == 0 { Exit::Ok } else { Exit::Error })
}

fn describe((key, record): &Change) -> String {
    let verb = if record.is_some() { "write" } else { "delete" };
    format!("{verb} {}", escape_and_truncate(&key.to_string_lossy(), 200))
}

fn preview(value: &Value) -> String {
    match str::from_utf8(value.as_bytes()) {
        Ok(text) => escape_and_truncate(text, 60),
        Err(_) => output::describe_binary(value.as_bytes().len()),
    }
}

fn read_export(
    file: &Path,
    values: &mut Spool,
) -> Result<(Header, BTreeMap<Key, Record>), CliError> {
    let is_stdin = file.as_os_str() == "-";
    let name = if is_stdin { "stdin".to_owned() } else { file.display().to_string() };
    let parsed = if is_stdin {
        parse_export(io::stdin().lock(), values)
    } else {
        let failed = |error| CliError::io(format!("cannot read {name}"), error);
        let file = File::open(file).map_err(failed)?;
        let length = file.metadata().ok().map(|it| it.len());
        parse_export(BufReader::new(Progress::bytes("reading", length).wrap_read(file)), values)
    };
    parsed.map_err(|reason| CliError::Other(format!("{name}: {reason}. Nothing was imported")))
}

fn parse_export(
    reader: impl BufRead,
    values: &mut Spool,
) -> Result<(Header, BTreeMap<Key, Record>), String> {
    let mut lines = reader.lines().zip(1_u64..);
    let first = lines.next().and_then(|(line, _)| line.ok()).unwrap_or_default();
    let header = serde_json::from_str(&first).ok().filter(|it: &Header| it.format == FORMAT);
    let header = header.ok_or("this is not the output of `bitacora export`")?;
    if header.version != VERSION {
        return Err(format!("the export has version {}: use a newer release", header.version));
    }
    let (mut records, mut has_ended) = (BTreeMap::new(), false);
    for (line, number) in lines {
        let invalid = |reason: &dyn std::fmt::Display| format!("line {number}: {reason}");
        let line = line.map_err(|error| invalid(&error))?;
        match line.trim() {
            "" => {}
            _ if has_ended => return Err(invalid(&"the export has already ended")),
            END_LINE => has_ended = true,
            line => {
                let line = serde_json::from_str(line).map_err(|error| invalid(&error))?;
                let (key, value, lease) = decode(line).map_err(|reason| invalid(&reason))?;
                let value = values.push(&value).map_err(|error| error.to_string())?;
                let record = Record { value, lease, has_lease: false, fits: false };
                if records.insert(key, record).is_some() {
                    return Err(invalid(&"an earlier line has the same key"));
                }
            }
        }
    }
    if !has_ended {
        return Err(format!("the export is incomplete: its last line must be {END_LINE}"));
    }
    Ok((header, records))
}

fn decode(line: KeyLine) -> Result<(Key, Value, Option<ExportedLease>), String> {
    let text = |error: bitacora_types::ValidationError| error.to_string();
    let key = Key::new(decode_field("key", line.key, line.key_base64)?).map_err(text)?;
    let value = decode_field("value", line.value, line.value_base64)?;
    let value = Value::with_content_type(value, &line.content_type.unwrap_or_default());
    let lease = match (line.lease, line.ttl_ms) {
        (None, None) => None,
        (Some(lease), Some(ttl_ms)) => Some((lease.parse().map_err(text)?, ttl_ms)),
        _ => return Err("expected both lease and ttl_ms, or neither".to_owned()),
    };
    Ok((key, value.map_err(text)?, lease))
}

struct Importer {
    values: Spool,
    client: Client,
    timeout: Duration,
    /// Whether the ids of leases in the export mean the same here.
    is_same_cluster: bool,
    /// The lease here for each one of the export.
    leases: BTreeMap<LeaseId, String>,
    /// In a dry run: how the current value of each key that would change begins.
    old_values: Option<BTreeMap<Key, String>>,
    summary: Summary,
}

impl Importer {
    /// Compares the records with the current keys. Changes that free space come first, because the
    /// state may be full.
    async fn plan(
        &mut self,
        header: &Header,
        mut records: BTreeMap<Key, Record>,
        prune: bool,
    ) -> Result<Vec<Change>, CliError> {
        let first = Request::new(Method::GET, "/v1/kv").query("prefix", Some(&header.prefix));
        let client = self.client.clone();
        let mut pages = Pages::new(&client, first.timeout(self.timeout));
        let (mut progress, mut deletions) = (Progress::keys("comparing", None), Vec::new());
        while let Some(page) = pages.next().await? {
            self.is_same_cluster = page.cluster_id == header.cluster_id;
            progress.advance(page.items.len());
            for line in KeyLine::from_page(page) {
                let (key, value, lease) = decode(line).map_err(CliError::Other)?;
                let Some(record) = records.get_mut(&key) else {
                    if prune {
                        self.remember_old_value(&key, &value);
                        deletions.push((key, None));
                    }
                    continue;
                };
                record.has_lease =
                    record.lease == lease && (self.is_same_cluster || record.lease.is_none());
                record.fits = record.value.stored_len <= value.stored_bytes().len();
                if record.has_lease && self.values.get(record.value)? == value {
                    records.remove(&key);
                    self.summary.unchanged += 1;
                } else {
                    self.remember_old_value(&key, &value);
                }
            }
        }
        let writes = records.into_iter().map(|(key, record)| (key, Some(record)));
        let mut changes: Vec<Change> = writes.chain(deletions).collect();
        let needs_grant = |it: &Record| it.lease.is_some() && !it.has_lease;
        changes.sort_by_key(|(_, record)| record.as_ref().map(|it| (!it.fits, needs_grant(it))));
        Ok(changes)
    }

    fn remember_old_value(&mut self, key: &Key, value: &Value) {
        if let Some(old_values) = &mut self.old_values {
            old_values.insert(key.clone(), preview(value));
        }
    }

    fn describe_with_values(
        &mut self,
        change @ (key, record): &Change,
    ) -> Result<String, CliError> {
        let new = record.as_ref().map(|it| self.values.get(it.value)).transpose()?;
        let new = new.map(|value| format!(" = {}", preview(&value))).unwrap_or_default();
        let old = self.old_values.as_ref().and_then(|old_values| old_values.get(key));
        let old = old.map_or_else(|| "new".to_owned(), |old| format!("was {old}"));
        Ok(format!("{}{new} ({old})", describe(change)))
    }

    /// Applies the changes in transactions. Splits one that is refused, to find the keys that fail,
    /// or to free space with its first part.
    async fn apply(&mut self, changes: &[Change]) -> Result<(), CliError> {
        let mut progress = Progress::keys("importing", Some(changes.len() as u64));
        let mut pending = batches(changes);
        pending.reverse();
        while let Some(batch) = pending.pop() {
            let records =
                batch.iter().map(|(_, record)| record.as_ref().map(|it| self.values.get(it.value)));
            let values = records.map(Option::transpose).collect::<Result<_, _>>()?;
            match (self.send(batch, values).await, batch) {
                (Ok(()), _) => self.count_applied(batch),
                (Err(Error::Refused { problem, .. }), [change])
                    if is_about_keys(problem.status) =>
                {
                    if problem.code == "lease_not_found" {
                        self.summary.expired += 1;
                    } else {
                        self.summary.failed += 1;
                        let (what, why) = (describe(change), problem.detail);
                        progress.print_stderr(&format!("bitacora: cannot {what}: {why}"));
                    }
                }
                (Err(Error::Refused { problem, .. }), [_, _, ..])
                    if is_about_keys(problem.status) || problem.status == INSUFFICIENT_STORAGE =>
                {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    pending.extend([second, first]);
                    continue;
                }
                (Err(error), _) => return Err(error.into()),
            }
            progress.advance(batch.len());
        }
        Ok(())
    }

    fn count_applied(&mut self, changes: &[Change]) {
        let written = changes.iter().filter(|(_, record)| record.is_some()).count();
        self.summary.written += written;
        self.summary.deleted += changes.len() - written;
    }

    async fn send(&mut self, batch: &[Change], values: Vec<Option<Value>>) -> Result<(), Error> {
        self.find_leases(batch).await?;
        let operation = |((key, record), value): (&Change, Option<Value>)| {
            let key = BASE64.encode(key.as_bytes());
            let (Some(Record { lease, has_lease, .. }), Some(value)) = (record, value) else {
                return json!({"op": "delete", "key_base64": key});
            };
            let mut operation = json!({
                "key_base64": key, "value_base64": BASE64.encode(value.as_bytes()),
                "content_type": value.content_type(),
            });
            // Only `update` can keep the lease that `ttl=` has created.
            let field = match lease {
                Some(_) if *has_lease => Some(("op".to_owned(), json!("update"))),
                Some((id, _)) => Some(("lease".to_owned(), json!(self.leases.get(id)))),
                None => None,
            };
            if let Some(fields) = operation.as_object_mut() {
                fields.extend(field);
            }
            operation
        };
        self.transact(batch.iter().zip(values).map(operation).collect()).await.map(drop)
    }

    /// Makes sure that each lease of these changes has one in this cluster.
    async fn find_leases(&mut self, batch: &[Change]) -> Result<(), Error> {
        let records = batch.iter().filter_map(|(_, record)| record.as_ref());
        let leases = records.filter(|record| !record.has_lease).filter_map(|record| record.lease);
        let leases: BTreeMap<_, _> =
            leases.filter(|(id, _)| !self.leases.contains_key(id)).collect();
        let mut missing = Vec::new();
        for (id, ttl_ms) in leases {
            if self.is_same_cluster && self.renew(id, ttl_ms).await? {
                self.leases.insert(id, id.to_string());
            } else {
                missing.push((id, ttl_ms.clamp(TTL_MIN_MS, TTL_MAX_MS)));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let grant = |(_, ttl_ms): &(_, u64)| json!({"op": "grant", "ttl": format!("{ttl_ms}ms")});
        let receipt = self.transact(missing.iter().map(grant).collect()).await?;
        let granted =
            receipt.effect.results.into_iter().flatten().filter_map(|result| match result {
                OperationResult::Grant { lease } => Some(lease),
                _ => None,
            });
        self.leases.extend(missing.into_iter().map(|(id, _)| id).zip(granted));
        Ok(())
    }

    /// False if the lease has ended, its id now has a shorter TTL, or this client may not use it.
    async fn renew(&self, id: LeaseId, ttl_ms: u64) -> Result<bool, Error> {
        match self.client.send(&lease::keep_alive(&id.to_string()).timeout(self.timeout)).await {
            Ok(response) => Ok(response.json::<lease::Lease>()?.ttl_ms >= ttl_ms),
            Err(Error::Refused { problem, .. }) if is_about_keys(problem.status) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn transact(&self, operations: Vec<Json>) -> Result<Receipt, Error> {
        self.client.txn(&json!({"then": operations})).await
    }
}

/// Whether a request with other keys or leases could succeed.
const fn is_about_keys(status: u16) -> bool {
    matches!(status, 400 | 403 | 404 | 409 | 413)
}

fn batches(mut changes: &[Change]) -> Vec<&[Change]> {
    let size = |(key, record): &Change| {
        key.as_bytes().len() + record.as_ref().map_or(0, |it| it.value.stored_len)
    };
    let mut batches = Vec::new();
    while !changes.is_empty() {
        let mut bytes = 0;
        let fitting = changes.iter().take(BATCH_KEYS_MAX).take_while(|change| {
            bytes += size(change);
            bytes <= BATCH_MAX_BYTES
        });
        let (batch, rest) = changes.split_at(fitting.count().max(1));
        batches.push(batch);
        changes = rest;
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../../../tests/data/formats/export.ndjson");

    #[test]
    fn an_export_of_0_1_0_is_read_and_every_truncation_is_refused() {
        let values = &mut Spool::new();
        let (header, records) = parse_export(GOLDEN.as_bytes(), values).unwrap();
        assert_eq!((header.prefix.as_str(), records.len()), ("app/", 3));
        let binary = values.get(records[&Key::new(b"app/\xff").unwrap()].value).unwrap();
        assert_eq!((binary.as_bytes(), binary.content_type()), (&b"\xff\0"[..], "image/png"));
        for length in 0..GOLDEN.trim_end().len() {
            assert!(parse_export(&GOLDEN.as_bytes()[..length], values).is_err(), "cut at {length}");
        }
    }

    #[test]
    fn an_invalid_line_is_named() {
        for (old, new, expected) in [
            ("\"value\":\"blue\"", "\"valeu\":\"blue\"", "line 2: unknown field"),
            ("app/session", "app/colour", "line 3: an earlier line has the same key"),
            (",\"ttl_ms\":30000", "", "line 3: expected both"),
            ("/wA=", "?", "line 4: value_base64"),
            ("\"version\":1", "\"version\":2", "use a newer release"),
        ] {
            let error =
                parse_export(GOLDEN.replace(old, new).as_bytes(), &mut Spool::new()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
