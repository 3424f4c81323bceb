//! Compares the wanted keys with the current ones, and shows what would change. Both are read in
//! order, so memory does not depend on their number.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bitacora_api_types::Item;
use bitacora_client::Client;
use bitacora_types::{Key, Syntax, Value};

use super::{Change, Put, Summary};
use crate::diff::diff_key;
use crate::error::CliError;
use crate::export::{Entry, Expiry, KeyLine, KeyReader};
use crate::kv::{ATOMIC_KEYS_MAX, format_key};
use crate::log::find_record;
use crate::output::{self, OutputFormat, Stream, escape};
use crate::progress::Progress;
use crate::spool::Spool;
use crate::syntax;

/// The limit of a transaction's size on a node with the default options.
const ATOMIC_MAX_BYTES: usize = 3 << 20;
/// The JSON of a condition and an operation, without keys and values.
const CHANGE_OVERHEAD_BYTES: usize = 224;
/// How many diffs are shown, and likewise how many skipped keys and how many kept keys.
const SHOWN_MAX: usize = 100;

/// What to do with a current key that the export lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExtraKeys {
    Ignore,
    List,
    Delete,
}

/// What to do with a key that has or had a client's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeasedKeys {
    Skip,
    Include,
}

/// Which diffs to show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preview {
    None,
    First,
    All,
}

/// What a wanted value without a type means for a key that has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UntypedValues {
    /// The key loses its type.
    Exact,
    /// As with a put, a JSON, YAML or TOML key keeps its type. It refuses a value that does not parse.
    /// Any key keeps its type if its bytes stay the same.
    KeepOrRefuse,
    /// The same, but a value that does not parse makes the key untyped.
    KeepOrDrop,
}

pub(crate) struct Policy {
    pub untyped_values: UntypedValues,
    pub extra_keys: ExtraKeys,
    pub leased_keys: LeasedKeys,
    pub preview: Preview,
    /// With JSON, stdout is for the summary, and the diffs go to stderr.
    pub output: OutputFormat,
}

/// The changes that would make the keys equal.
pub(crate) struct Plan {
    /// The deletes. They are written first, because the state may be full.
    pub(super) deletes: Spool<Change>,
    /// The puts that need no additional space.
    pub(super) shrinking: Spool<Change>,
    /// All other puts.
    pub(super) growing: Spool<Change>,
    /// Whether the ids of leases in the export mean the same in this cluster.
    pub(super) is_same_cluster: bool,
    /// No write overtakes a change or an erasure of its key after this entry.
    pub read_at: u64,
    /// The summary as it would be if all changes were applied.
    pub summary: Summary,
    /// The sum of [`Change::bytes`].
    bytes: usize,
}

impl Plan {
    /// Compares the `wanted` keys with the `current` ones, and prints the preview. `wanted` are
    /// keys of the cluster `cluster_id`, in ascending order.
    pub(crate) async fn compare(
        cluster_id: &str,
        mut wanted: impl Iterator<Item = Result<KeyLine, CliError>>,
        mut current: KeyReader<'_>,
        policy: Policy,
    ) -> Result<Self, CliError> {
        let progress = Progress::keys("comparing", None);
        let mut next_wanted = decode(wanted.next().transpose()?)?;
        let mut next_current = decode(current.next().await?)?;
        let plan = Self {
            deletes: Spool::new(),
            shrinking: Spool::new(),
            growing: Spool::new(),
            is_same_cluster: current.cluster_id() == cluster_id,
            read_at: current.index(),
            summary: Summary::default(),
            bytes: 0,
        };
        let mut planner = Planner {
            plan,
            policy,
            progress,
            client: current.client(),
        };
        while let Some(key) = smaller_key(next_wanted.as_ref(), next_current.as_ref()) {
            let mut new = next_wanted.take_if(|entry| entry.key == key);
            let old = next_current.take_if(|entry| entry.key == key);
            if let (Some(old), Some(new)) = (&old, &mut new) {
                planner.policy.untyped_values.keep_type(old, new)?;
            }
            planner.add(old.as_ref(), new.as_ref()).await?;
            if new.is_some() {
                next_wanted = decode(wanted.next().transpose()?)?;
            }
            if old.is_some() {
                next_current = decode(current.next().await?)?;
            }
        }
        Ok(planner.finish())
    }

    /// The number of keys that change.
    pub(crate) const fn len(&self) -> usize {
        self.summary.written + self.summary.deleted
    }

    /// Whether it fits into one transaction that can be undone.
    pub(crate) const fn is_atomic(&self) -> bool {
        self.len() <= ATOMIC_KEYS_MAX && self.bytes <= ATOMIC_MAX_BYTES
    }
}

impl UntypedValues {
    /// Gives `new` the type of `old`, if it has none and should.
    fn keep_type(self, old: &Entry, new: &mut Entry) -> Result<(), CliError> {
        if self == Self::Exact {
            return Ok(());
        }
        let content_type = old.value.content_type();
        let syntax = Syntax::from_content_type(content_type);
        if !new.value.content_type().is_empty() {
            // A put without a type has stored the same file, and has not converted it.
            let is_same_text = new.value.content_type() == content_type
                && matches!(syntax, Some(Syntax::Yaml | Syntax::Toml))
                && Syntax::Yaml.clean(old.value.as_bytes()).as_deref() == Ok(new.value.as_bytes());
            if is_same_text {
                new.value = old.value.clone();
            }
            return Ok(());
        }

        let mut bytes = Cow::from(new.value.as_bytes());
        if bytes != old.value.as_bytes() {
            let Some(syntax) = syntax else { return Ok(()) };
            bytes = match syntax::check(syntax, new.value.as_bytes()) {
                Ok(clean) => clean,
                Err(_) if self == Self::KeepOrDrop => return Ok(()),
                Err(reason) => {
                    return Err(CliError::Other(format!(
                        "the key {} has the type {content_type}, but its file is {reason}. Nothing \
                         was imported. With --no-check, the key loses its type",
                        format_key(&new.item)
                    )));
                }
            };
        }
        if let Ok(text) = str::from_utf8(&bytes) {
            new.item.value = Some(text.to_owned());
            new.item.value_base64 = None;
        }
        new.value = Value::with_content_type(bytes, content_type)
            .map_err(|error| CliError::Other(error.to_string()))?;
        new.item.content_type.clone_from(&old.item.content_type);
        Ok(())
    }
}

/// The key that comes next in a merge of two sorted lists. `None` if both have ended.
fn smaller_key(left: Option<&Entry>, right: Option<&Entry>) -> Option<Key> {
    let entries = left.into_iter().chain(right);
    entries.map(|entry| &entry.key).min().cloned()
}

fn decode(line: Option<KeyLine>) -> Result<Option<Entry>, CliError> {
    line.map(KeyLine::decode)
        .transpose()
        .map_err(CliError::Other)
}

struct Planner<'a> {
    client: &'a Client,
    plan: Plan,
    policy: Policy,
    progress: Progress,
}

impl Planner<'_> {
    /// Decides what happens to one key. `old` is the key now, and `new` what it should be.
    async fn add(&mut self, old: Option<&Entry>, new: Option<&Entry>) -> Result<(), CliError> {
        self.progress.advance(1);
        let Some(entry) = new.or(old) else {
            return Ok(());
        };
        if new.is_none() && self.policy.extra_keys == ExtraKeys::Ignore {
            return Ok(());
        }
        let has_lease = |entry: &Entry| matches!(entry.expiry, Expiry::Lease { .. });
        let is_leased = old.into_iter().chain(new).any(has_lease);
        // In another cluster, the same id does not mean the same lease.
        let is_comparable = !is_leased || self.plan.is_same_cluster;
        let is_equal = old
            .zip(new)
            .is_some_and(|(old, new)| old.has_content_of(new));

        if is_comparable && is_equal {
            self.plan.summary.unchanged += 1;
        } else if new.is_none() && self.policy.extra_keys == ExtraKeys::List {
            self.plan.summary.kept += 1;
            let reason = if is_leased {
                "created since, with a client's lease"
            } else {
                "created since; --prune would delete it"
            };
            self.show_key(self.plan.summary.kept, reason, &entry.item);
        } else if is_leased && self.policy.leased_keys == LeasedKeys::Skip {
            self.plan.summary.skipped += 1;
            let reason = self.describe_lease(old, new).await;
            self.show_key(self.plan.summary.skipped, &reason, &entry.item);
        } else {
            self.queue_change(entry, old, new)?;
            self.show_diff(old, new);
        }
        Ok(())
    }

    /// Why a key is skipped: the lease that it has or had, and who has written it.
    async fn describe_lease(&self, old: Option<&Entry>, new: Option<&Entry>) -> String {
        let lease = |entry: Option<&Entry>| match &entry?.expiry {
            Expiry::Lease { id, .. } => Some(id.clone()),
            Expiry::Never | Expiry::Ttl { .. } => None,
        };
        let reason = match lease(old) {
            Some(id) => format!("skipped, because it has lease {id}"),
            None => format!(
                "skipped, because it had lease {}",
                lease(new).unwrap_or_default()
            ),
        };
        // Each author takes a request.
        if self.plan.summary.skipped > SHOWN_MAX {
            return reason;
        }
        let Some(old) = old else {
            return reason;
        };
        let index = old.item.modify_index.unwrap_or_default();
        match find_record(self.client, &old.key, index).await {
            Ok(Some(record)) => format!(
                "{reason}; written by {} at index {index}",
                escape(&record.author)
            ),
            // The history may no longer have the record.
            Ok(None) | Err(_) => {
                format!("{reason}; written at index {index}, by an unknown author")
            }
        }
    }

    /// Adds the change from `old` to `new` to the plan. `entry` is either of them, and gives the
    /// key.
    fn queue_change(
        &mut self,
        entry: &Entry,
        old: Option<&Entry>,
        new: Option<&Entry>,
    ) -> Result<(), CliError> {
        let stored_len =
            |entry: Option<&Entry>| entry.map_or(0, |entry| entry.value.stored_bytes().len());
        let put = new.map(|new| Put {
            value_base64: BASE64.encode(new.value.as_bytes()),
            content_type: new.value.content_type().to_owned(),
            expiry: new.expiry.clone(),
        });
        let key_base64 = BASE64.encode(entry.key.as_bytes());
        let put_len = put
            .as_ref()
            .map_or(0, |put| put.value_base64.len() + 2 * put.content_type.len());
        // The key is in the condition and in the operation. The request holds the new value, and
        // its undo the old one.
        let bytes = CHANGE_OVERHEAD_BYTES + 2 * key_base64.len() + put_len.max(stored_len(old));
        let modify_index = old.and_then(|old| old.item.modify_index).unwrap_or(0);
        let change = Change {
            key_base64,
            modify_index,
            put,
            bytes,
        };

        let plan = &mut self.plan;
        plan.bytes += bytes;
        let queue = if let Some(wanted) = new {
            plan.summary.written += 1;
            let needs_no_space = old.is_some()
                && wanted.expiry == Expiry::Never
                && stored_len(new) <= stored_len(old);
            if needs_no_space {
                &mut plan.shrinking
            } else {
                &mut plan.growing
            }
        } else {
            plan.summary.deleted += 1;
            &mut plan.deletes
        };
        queue.push(&change)?;
        Ok(())
    }

    fn is_shown(&self, number: usize) -> bool {
        number <= SHOWN_MAX || self.policy.preview == Preview::All
    }

    /// Prints why a key is left alone. It is the `number`th key with this reason.
    fn show_key(&self, number: usize, reason: &str, item: &Item) {
        if self.is_shown(number) {
            self.print(&format!("{}: {reason}", format_key(item)));
        }
    }

    fn show_diff(&self, old: Option<&Entry>, new: Option<&Entry>) {
        if self.policy.preview == Preview::None || !self.is_shown(self.plan.len()) {
            return;
        }
        let mut lines = vec![diff_key(
            old.map(|entry| &entry.item),
            new.map(|entry| &entry.item),
        )];
        let old_expiry = old.map_or(&Expiry::Never, |old| &old.expiry);
        if let Some(new) = new.filter(|new| new.expiry != *old_expiry) {
            lines.push(format!(r"\ expiry: {old_expiry} → {}", new.expiry));
        }
        self.progress.suspend(|| {
            output::print_diff(self.stream(), &lines.join("\n"));
        });
    }

    fn print(&self, text: &str) {
        self.progress.suspend(|| {
            self.stream().print(text);
        });
    }

    const fn stream(&self) -> Stream {
        match self.policy.preview {
            Preview::None => Stream::Stderr,
            Preview::First | Preview::All => Stream::for_details(self.policy.output),
        }
    }

    fn finish(self) -> Plan {
        let diffs = if self.policy.preview == Preview::None {
            0
        } else {
            self.plan.len()
        };
        let counts = [diffs, self.plan.summary.skipped, self.plan.summary.kept];
        let hidden: usize = counts
            .iter()
            .map(|count| count.saturating_sub(SHOWN_MAX))
            .sum();
        if hidden > 0 && self.policy.preview != Preview::All {
            self.print(&format!("… and {hidden} more keys; --dry-run shows all"));
        }
        self.plan
    }
}
