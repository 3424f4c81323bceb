//! Makes the keys of a cluster equal to those of an export, for `import` and `rollback`.
//!
//! # Invariants
//! - Only keys that differ are written, so a command that has failed can be repeated.
//! - Each write is conditional on the version that was compared.
//! - A key that has or had a client's lease is not touched, unless the user asks for it. It may be
//!   a lock or the name of a leader.
//! - A key never loses its expiry. Its TTL starts again.

mod apply;
mod filter;
mod plan;

use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) use self::apply::Writer;
pub(crate) use self::filter::{Filter, parse_glob};
pub(crate) use self::plan::{ExtraKeys, LeasedKeys, Plan, Policy, Preview, UntypedValues};
use crate::exit::Exit;
use crate::export::Expiry;
use crate::options::ClientArgs;
use crate::output::{self, OutputFormat};

/// The warning for a plan that is not [atomic](Plan::is_atomic).
pub(crate) const BATCHES_WARNING: &str = "this exceeds one transaction, so it is written in batches: \
    others see it in parts, and one `bitacora undo` cannot revert it";

/// A conditional write of one key.
#[derive(Serialize, Deserialize)]
struct Change {
    key_base64: String,
    /// The version that was compared; 0 if the key did not exist.
    modify_index: u64,
    /// `None` deletes the key.
    put: Option<Put>,
    /// An upper bound for its size in a request, and in the undo of that request.
    bytes: usize,
}

#[derive(Serialize, Deserialize)]
struct Put {
    value_base64: String,
    content_type: String,
    expiry: Expiry,
}

/// The number of keys with each result.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub(crate) struct Summary {
    pub written: usize,
    pub deleted: usize,
    pub unchanged: usize,
    /// Keys that differ, but have or had a client's lease.
    pub skipped: usize,
    /// Files of a directory that are neither hidden nor excluded, and were not read.
    pub skipped_files: usize,
    /// Keys that were created since, and are not deleted.
    pub kept: usize,
    /// Keys that another client has changed after the comparison.
    pub conflicts: usize,
    /// Keys whose lease has expired during the import.
    pub expired: usize,
    pub failed: usize,
}

impl Summary {
    /// Like `2 written, 0 deleted, 7 unchanged`.
    pub(crate) fn describe(&self) -> String {
        let rare = [
            (self.skipped, "skipped for a lease"),
            (self.skipped_files, "skipped on disk"),
            (self.kept, "kept without --prune"),
            (self.conflicts, "changed meanwhile"),
            (self.expired, "expired"),
            (self.failed, "failed"),
        ];
        let usual = [
            (self.written, "written"),
            (self.deleted, "deleted"),
            (self.unchanged, "unchanged"),
        ];
        let mut parts = Vec::new();
        for (count, label) in usual {
            parts.push(format!("{count} {label}"));
        }
        for (count, label) in rare {
            if count > 0 {
                parts.push(format!("{count} {label}"));
            }
        }
        parts.join(", ")
    }

    /// Prints the result of a command. As text, it begins with `label`.
    pub(crate) fn print(&self, format: OutputFormat, label: &str) {
        output::print_line(&match format {
            OutputFormat::Json => json!(self).to_string(),
            OutputFormat::Table => format!("{label}{}", self.describe()),
        });
    }

    /// Says how to go on, if keys were skipped for their leases.
    pub(crate) fn print_lease_advice(&self, client: &ClientArgs) {
        if self.skipped == 0 {
            return;
        }
        output::print_stderr(&format!(
            "bitacora: the result differs in {}, because of leases. --exclude leaves a key out on \
             purpose. If a key has a lease that it should not have, run \
             `{}`, and repeat this command. That deletes all keys of the lease, and takes a \
             lock from its holder",
            output::count(self.skipped, "key"),
            client.command("lease revoke LEASE")
        ));
    }

    pub(crate) const fn exit(&self) -> Exit {
        if self.failed > 0 {
            Exit::Error
        } else if self.conflicts > 0 {
            Exit::ConditionFailed
        } else if self.skipped > 0 || self.skipped_files > 0 {
            Exit::Skipped
        } else {
            Exit::Ok
        }
    }
}
