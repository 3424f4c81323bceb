//! Writes the changes of a plan, in one transaction or in batches.

use std::collections::BTreeMap;
use std::time::Duration;

use bitacora_api_types::{ErrorCode, OperationResult, Outcome, Receipt};
use bitacora_client::{Client, Error, lease};
use serde_json::{Value as Json, json};

use super::{Change, Plan, Summary};
use crate::error::CliError;
use crate::export::{Expiry, display_key};
use crate::progress::Progress;

/// Limits of one batch. It may have one larger value.
const BATCH_KEYS_MAX: usize = 1000;
const BATCH_MAX_BYTES: usize = 1 << 20;
const CONTENT_TOO_LARGE: u16 = 413;
/// The status of a write for which the state or the disks are too full.
const INSUFFICIENT_STORAGE: u16 = 507;
/// The TTLs that the HTTP API grants. etcd's API grants others.
const TTL_MIN_MS: u64 = 1000;
const TTL_MAX_MS: u64 = 365 * 24 * 3600 * 1000;

pub(crate) struct Writer<'a> {
    client: &'a Client,
    timeout: Duration,
    is_same_cluster: bool,
    read_at: u64,
    /// Maps the id of each lease in the export to that of its lease in this cluster.
    leases: BTreeMap<String, String>,
    progress: Progress,
    /// The indexes of the records that have changed keys.
    records: Vec<u64>,
    /// What has happened so far.
    pub summary: Summary,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(client: &'a Client, timeout: Duration, plan: &Plan) -> Self {
        Self {
            client,
            timeout,
            is_same_cluster: plan.is_same_cluster,
            read_at: plan.read_at,
            leases: BTreeMap::new(),
            progress: Progress::keys("writing", Some(plan.len() as u64)),
            records: Vec::new(),
            summary: Summary {
                written: 0,
                deleted: 0,
                ..plan.summary
            },
        }
    }

    /// The index of the record that has made all changes, if there is one.
    pub(crate) fn only_record(&self) -> Option<u64> {
        match self.records[..] {
            [index] => Some(index),
            _ => None,
        }
    }

    /// Sends one transaction. `false` if it exceeds a limit of the node: then batches may succeed.
    ///
    /// # Errors
    /// Returns [`CliError::Conflict`] if a key has changed since the comparison.
    pub(crate) async fn write_atomically(&mut self, plan: &mut Plan) -> Result<bool, CliError> {
        let changes: Vec<_> = changes(plan).collect::<Result<_, _>>()?;
        match self.send(&changes).await {
            Ok(receipt) if receipt.effect.succeeded == Some(true) => {
                self.count_applied(&changes, &receipt);
                Ok(true)
            }
            Ok(_) => Err(CliError::Conflict(
                "another client has changed or erased one of these keys since the diff. Nothing was \
                 changed. Repeat the command, or leave that key out"
                    .to_owned(),
            )),
            Err(Error::Refused { problem, .. }) if problem.status == CONTENT_TOO_LARGE =>
            {
                self.progress.print_stderr(&format!(
                    "bitacora: one transaction was refused ({}), but batches may fit",
                    problem.code
                ));
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Writes the plan in several transactions. A key that is refused, or has changed since the
    /// comparison, is reported and does not stop the others.
    pub(crate) async fn write_in_batches(&mut self, plan: &mut Plan) -> Result<(), CliError> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for change in changes(plan) {
            let change = change?;
            if batch.len() == BATCH_KEYS_MAX || batch_bytes + change.bytes > BATCH_MAX_BYTES {
                self.write_batch(&batch).await?;
                batch.clear();
                batch_bytes = 0;
            }
            batch_bytes += change.bytes;
            batch.push(change);
        }
        Ok(self.write_batch(&batch).await?)
    }

    /// Writes one batch. If it fails, its halves are tried in turn, to find the keys that cause the
    /// failure, or to free space with the first half.
    async fn write_batch(&mut self, batch: &[Change]) -> Result<(), Error> {
        let mut pending = vec![batch];
        while let Some(part) = pending.pop()
            && !part.is_empty()
        {
            match (self.send(part).await, part) {
                (Ok(receipt), _) if receipt.effect.succeeded == Some(true) => {
                    self.count_applied(part, &receipt);
                }
                // If it was applied, another attempt would report its own changes as conflicts.
                (Err(error), _) if error.outcome() == Outcome::Unknown => return Err(error),
                // The condition has failed: the key no longer has the version that was compared.
                (Ok(_), [change]) => {
                    self.summary.conflicts += 1;
                    self.report(change, "another client has changed or erased it meanwhile");
                }
                (Err(Error::Refused { problem, .. }), [_])
                    if problem.code == ErrorCode::LeaseNotFound =>
                {
                    self.summary.expired += 1;
                }
                (Err(Error::Refused { problem, .. }), [change])
                    if is_about_keys(problem.status) =>
                {
                    self.summary.failed += 1;
                    self.report(change, &problem.detail);
                }
                (Err(error), _) if part.len() == 1 || !may_succeed_in_parts(&error) => {
                    return Err(error);
                }
                _ => {
                    let (first, second) = part.split_at(part.len() / 2);
                    pending.extend([second, first]);
                    continue;
                }
            }
            self.progress.advance(part.len());
        }
        Ok(())
    }

    fn report(&self, change: &Change, reason: &str) {
        let verb = if change.put.is_some() {
            "write"
        } else {
            "delete"
        };
        let key = display_key(&change.key_base64);
        self.progress
            .print_stderr(&format!("bitacora: cannot {verb} {key}: {reason}"));
    }

    fn count_applied(&mut self, changes: &[Change], receipt: &Receipt) {
        self.records.push(receipt.index);
        let written = changes.iter().filter(|change| change.put.is_some()).count();
        self.summary.written += written;
        self.summary.deleted += changes.len() - written;
    }

    async fn send(&mut self, changes: &[Change]) -> Result<Receipt, Error> {
        self.renew_or_grant_leases(changes).await?;
        let conditions: Vec<_> = changes
            .iter()
            .map(|change| self.condition(change))
            .collect();
        let operations: Vec<_> = changes
            .iter()
            .map(|change| self.operation(change))
            .collect();
        self.client
            .txn(&json!({"if": conditions, "then": operations}))
            .await
    }

    /// The condition that the key is still as it was compared.
    fn condition(&self, change: &Change) -> Json {
        json!({
            "key_base64": change.key_base64,
            "modify_index": change.modify_index,
            "read_at": self.read_at,
        })
    }

    fn operation(&self, change: &Change) -> Json {
        let Change {
            key_base64, put, ..
        } = change;
        let Some(put) = put else {
            return json!({"op": "delete", "key_base64": key_base64});
        };
        let mut fields = BTreeMap::from([
            ("key_base64", json!(key_base64)),
            ("value_base64", json!(put.value_base64)),
            ("content_type", json!(put.content_type)),
            ("exact", json!(true)),
        ]);
        match &put.expiry {
            Expiry::Never => {}
            Expiry::Ttl { ttl_ms } => {
                fields.insert("ttl", json!(format_ttl(*ttl_ms)));
            }
            Expiry::Lease { id, .. } => {
                fields.insert(
                    "lease",
                    json!(self.leases.get(id).map_or("", String::as_str)),
                );
            }
        }
        json!(fields)
    }

    /// Adds the leases of these changes to `self.leases`. A lease that still exists in this cluster
    /// is renewed; any other is replaced by a new one.
    async fn renew_or_grant_leases(&mut self, changes: &[Change]) -> Result<(), Error> {
        let mut unknown = BTreeMap::new();
        for put in changes.iter().filter_map(|change| change.put.as_ref()) {
            if let Expiry::Lease { id, ttl_ms } = &put.expiry
                && !self.leases.contains_key(id)
            {
                unknown.insert(id.clone(), *ttl_ms);
            }
        }
        let mut missing = BTreeMap::new();
        for (id, ttl_ms) in unknown {
            if self.is_same_cluster && self.renew(&id, ttl_ms).await? {
                self.leases.insert(id.clone(), id);
            } else {
                missing.insert(id, json!({"op": "grant", "ttl": format_ttl(ttl_ms)}));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let grants: Vec<_> = missing.values().collect();
        let receipt = self.client.txn(&json!({"then": grants})).await?;
        let results = receipt.effect.results.unwrap_or_default();
        let granted = results.into_iter().filter_map(|result| match result {
            OperationResult::Grant { lease } => Some(lease),
            _ => None,
        });
        self.leases.extend(missing.into_keys().zip(granted));
        Ok(())
    }

    /// Sends a keep-alive, and returns whether the lease can be used again. It cannot if it has
    /// ended, if its id now has a shorter TTL, or if this client may not use it.
    async fn renew(&self, id: &str, ttl_ms: u64) -> Result<bool, Error> {
        let request = lease::keep_alive(id).timeout(self.timeout);
        match self.client.send(&request).await {
            Ok(response) => Ok(response.json::<lease::Lease>()?.ttl_ms >= ttl_ms),
            Err(Error::Refused { problem, .. }) if is_about_keys(problem.status) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// All changes of a plan, beginning with those that free space.
fn changes(plan: &mut Plan) -> impl Iterator<Item = Result<Change, CliError>> {
    plan.deletes
        .elements()
        .chain(plan.shrinking.elements())
        .chain(plan.growing.elements())
}

fn format_ttl(ttl_ms: u64) -> String {
    format!("{}ms", ttl_ms.clamp(TTL_MIN_MS, TTL_MAX_MS))
}

/// Whether a request with other keys or leases could succeed.
const fn is_about_keys(status: u16) -> bool {
    matches!(status, 400 | 403 | 404 | 409 | CONTENT_TOO_LARGE)
}

fn may_succeed_in_parts(error: &Error) -> bool {
    let Error::Refused { problem, .. } = error else {
        return false;
    };
    is_about_keys(problem.status) || problem.status == INSUFFICIENT_STORAGE
}
