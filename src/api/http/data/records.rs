//! Records as JSON. The log, watches and a key's history are views of them.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, Mutex};

use bitacora_admission::{Budget, Class, Exhausted, Resource};
use bitacora_api_types::{self as api, ChangeOp, Item, Record, RecordKind, WatchEvent};
use bitacora_os::lock;
use bitacora_state::{
    Action, HistoryItem, ReadError, RecordExtras, RecordHeader, RecordOutcome, Salvage, Salvaged,
};
use bitacora_types::{Index, Key, NodeName};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use tokio::time::{Instant, timeout_at};

use super::framing::Framing;
use crate::api::common::fields::{item, json_len, key_item, metadata_item, to_json, token_json};
use crate::api::service::feed::{self, Chunks, Output};
use crate::store::{KeyChange, STREAM_READ_TIMEOUT, Store, StoreError, into_batches};

/// Enough to compare most JSON documents by field. A multiple of 4, so that base64 stays valid.
const SUMMARY_VALUE_BYTES: usize = 16 << 10;
/// A batch with more bytes of values is encoded on another thread.
const LARGE_BATCH_BYTES: usize = 128 << 10;

/// The length of the messages and rights, plus `measure` of each value.
pub(super) fn values_len(items: &[HistoryItem<Salvaged>], measure: fn(&[u8]) -> usize) -> usize {
    let headers: usize = items
        .iter()
        .map(|item| item.header().optional_bytes())
        .sum();
    let changes = items.iter().filter_map(HistoryItem::as_change);
    let length = |entry: &Salvaged| match entry {
        Salvaged::Intact(entry) => measure(entry.value().as_bytes()),
        Salvaged::Damaged(_) | Salvaged::Erased { .. } => 0,
    };
    let entries = changes.flat_map(|change| change.before.iter().chain(&change.after));
    headers + entries.map(length).sum::<usize>()
}

pub(super) fn salvaged_item(key: &Key, entry: &Salvaged) -> Item {
    match entry {
        Salvaged::Intact(entry) => item(key, entry),
        Salvaged::Damaged(metadata) => Item {
            damaged: Some(true),
            ..metadata_item(key, *metadata)
        },
        Salvaged::Erased { metadata, .. } => Item {
            erased: Some(true),
            ..metadata_item(key, *metadata)
        },
    }
}

/// Like [`salvaged_item`], with only the beginning of a long value.
fn summary_item(key: &Key, entry: &Salvaged) -> Item {
    let mut item = salvaged_item(key, entry);
    if let Salvaged::Intact(entry) = entry
        && entry.value().as_bytes().len() > SUMMARY_VALUE_BYTES
    {
        item.value_bytes = Some(entry.value().as_bytes().len());
        for text in item.value.iter_mut().chain(&mut item.value_base64) {
            text.truncate(text.floor_char_boundary(SUMMARY_VALUE_BYTES));
        }
    }
    item
}

/// A change of a key, without the fields of its record. `item` converts an entry.
pub(super) fn change_json<E>(change: &KeyChange<E>, item: fn(&Key, &E) -> Item) -> api::KeyChange {
    let KeyChange {
        key, before, after, ..
    } = change;
    let item = |entry| item(key, entry);
    api::KeyChange {
        item: after
            .as_ref()
            .map_or_else(|| key_item(key.as_bytes()), item),
        op: if after.is_some() {
            ChangeOp::Put
        } else {
            ChangeOp::Delete
        },
        prev: before.as_ref().map(item),
        ttl_ms: Some(change.new_ttl_ms).filter(|ttl_ms| *ttl_ms > 0),
        ..api::KeyChange::default()
    }
}

/// A record without its keys and changes.
fn record_json(header: &RecordHeader, extras: &RecordExtras) -> String {
    let (reason, duplicate_of) = match header.outcome {
        RecordOutcome::Applied => (None, None),
        RecordOutcome::Rejected(reason) => (Some(reason.as_str().to_owned()), None),
        RecordOutcome::Duplicate(index) => (None, Some(index.get())),
    };
    to_json(&Record {
        index: header.position.index.get(),
        term: header.position.term.get(),
        time_ms: header.wall_unix_ms,
        author: header.author.as_str().to_owned(),
        kind: record_kind(&header.action),
        outcome: record_outcome(header.outcome),
        reason,
        duplicate_of,
        message: extras
            .message
            .as_ref()
            .map(|message| message.as_str().to_owned()),
        omitted: (extras.omitted > 0).then_some(extras.omitted),
        other_keys: (extras.other_keys > 0).then_some(extras.other_keys),
        partial: extras.is_partial.then_some(true),
        idempotency_key: header.write_id.as_ref().map(ToString::to_string),
        ..action_json(&header.action)
    })
}

pub(super) const fn record_kind(action: &Action) -> RecordKind {
    match action {
        Action::Write => RecordKind::Write,
        Action::Undo(_) => RecordKind::Undo,
        Action::Expiry => RecordKind::Expiry,
        Action::Lease => RecordKind::Lease,
        Action::Compaction => RecordKind::Compaction,
        Action::Discard { .. } => RecordKind::Discard,
        Action::Erase { .. } => RecordKind::Erase,
        Action::Retention { .. } => RecordKind::Retention,
        Action::Read => RecordKind::Read,
        Action::Cancel => RecordKind::Cancel,
        Action::Upgrade(_) => RecordKind::Upgrade,
        Action::Token { .. } => RecordKind::Token,
        Action::Leader(_) => RecordKind::Leader,
        Action::Membership { .. } => RecordKind::Membership,
        Action::Restore { .. } => RecordKind::Restore,
        Action::Withheld => RecordKind::Withheld,
    }
}

pub(super) const fn record_outcome(outcome: RecordOutcome) -> api::RecordOutcome {
    match outcome {
        RecordOutcome::Applied => api::RecordOutcome::Applied,
        RecordOutcome::Rejected(_) => api::RecordOutcome::Rejected,
        RecordOutcome::Duplicate(_) => api::RecordOutcome::Duplicate,
    }
}

/// The fields that only some kinds of records have.
fn action_json(action: &Action) -> Record {
    let names = |names: &[NodeName]| Some(names.iter().map(ToString::to_string).collect());
    match action {
        Action::Write
        | Action::Expiry
        | Action::Lease
        | Action::Compaction
        | Action::Read
        | Action::Cancel
        | Action::Withheld => Record::default(),
        Action::Undo(index) => Record {
            undoes: Some(index.get()),
            ..Record::default()
        },
        Action::Discard { first, makers } => Record {
            until: first.previous().map(Index::get),
            makers: makers.iter().map(ToString::to_string).collect(),
            ..Record::default()
        },
        Action::Erase { makers } => Record {
            makers: makers.iter().map(ToString::to_string).collect(),
            ..Record::default()
        },
        Action::Retention {
            first,
            limit,
            spared,
        } => Record {
            earlier_changes_from: spared.map(|spared| spared.earlier_changes.get()),
            last_changes_from: spared.map(|spared| spared.last_changes.get()),
            until: first.previous().map(Index::get),
            limit: Some(limit.as_str().to_owned()),
            ..Record::default()
        },
        Action::Restore { last } => Record {
            until: Some(last.get()),
            ..Record::default()
        },
        Action::Upgrade(format) => Record {
            format: Some(format.get()),
            ..Record::default()
        },
        Action::Token {
            action,
            name,
            rights,
        } => Record {
            token: name
                .as_ref()
                .zip(rights.as_ref())
                .map(|(name, rights)| token_json(name.as_str(), rights, None)),
            action: Some(action.as_str().to_owned()),
            name: name.as_ref().map(ToString::to_string),
            ..Record::default()
        },
        Action::Leader(node) => Record {
            node: node.as_ref().map(ToString::to_string),
            ..Record::default()
        },
        Action::Membership { voters, learners } => Record {
            voters: names(voters),
            learners: names(learners),
            ..Record::default()
        },
    }
}

/// For whom records are encoded.
#[derive(Debug, Clone, Copy)]
pub(super) enum View {
    Log,
    /// The log, with only the beginning of each value.
    Summary,
    Watch,
}

impl View {
    /// The JSON object to which the keys or the changes are added.
    fn header_json(self, header: &RecordHeader, extras: &RecordExtras) -> String {
        match self {
            Self::Log | Self::Summary => record_json(header, extras),
            // A watch has only applied changes, so it omits the rest of the header.
            Self::Watch => to_json(&WatchEvent {
                index: Some(header.position.index.get()),
                time_ms: Some(header.wall_unix_ms),
                author: Some(header.author.as_str().to_owned()),
                ..WatchEvent::default()
            }),
        }
    }

    /// Fails if a watch would get a new value that is damaged or erased. Its client copies the new
    /// values, so it must not miss one.
    fn check(self, item: &HistoryItem<Salvaged>) -> Result<(), ReadError> {
        let (Self::Watch, Some(change)) = (self, item.as_change()) else {
            return Ok(());
        };
        let key = || change.key.clone();
        match change.after {
            Some(Salvaged::Damaged(_)) => Err(ReadError::Damaged(Some(key()))),
            Some(Salvaged::Erased { values_end, .. }) => Err(ReadError::Erased {
                key: key(),
                values_end,
            }),
            Some(Salvaged::Intact(_)) | None => Ok(()),
        }
    }
}

/// Encodes records as lines. Values are loaded as the client reads, so a line may be of any length.
#[derive(Clone)]
pub(super) struct Encoder {
    pub(super) store: Store,
    pub(super) budget: Budget,
    pub(super) framing: Framing,
    pub(super) view: View,
}

impl Encoder {
    /// One line for each record.
    pub(super) fn lines(
        &self,
        items: Vec<HistoryItem>,
        extras: BTreeMap<Index, RecordExtras>,
    ) -> Chunks {
        let lengths = items
            .chunk_by(|item, next| item.index() == next.index())
            .map(<[_]>::len);
        let lines = self.start(lengths.rev().collect(), extras);
        self.encode(self.load(items), lines)
    }

    /// One line for the pieces of a large record.
    pub(super) fn large_line(
        &self,
        pieces: Output<Vec<HistoryItem>>,
        extras: BTreeMap<Index, RecordExtras>,
    ) -> Chunks {
        // The number of items is not known, so the line never ends by itself. `end` closes it.
        let lines = self.start(vec![usize::MAX], extras);
        let end = format!("]}}{}", lines.line_end());
        let encoder = self.clone();
        let batches = pieces
            .map_ok(move |items| encoder.load(items))
            .try_flatten();
        self.encode(batches.boxed(), lines)
            .chain(feed::single_chunk(end))
            .boxed()
    }

    fn start(&self, lengths: Vec<usize>, extras: BTreeMap<Index, RecordExtras>) -> Lines {
        Lines {
            lengths,
            extras,
            items_left: 0,
            framing: self.framing,
            view: self.view,
        }
    }

    /// Loads the values of these items in batches, as the stream is polled.
    fn load(&self, items: Vec<HistoryItem>) -> Output<Vec<HistoryItem<Salvaged>>> {
        let hold = feed::hold_items(&self.budget, &items);
        let batches = into_batches(items.into_iter().map(Salvage).collect());
        hold(self.store.load_batches(&self.budget, batches).boxed())
    }

    /// One chunk for each batch.
    fn encode(&self, batches: Output<Vec<HistoryItem<Salvaged>>>, lines: Lines) -> Chunks {
        let encoder = self.clone();
        let lines = Arc::new(Mutex::new(lines));
        let encode = move |batch| encoder.clone().encode_batch(lines.clone(), batch);
        batches.and_then(encode).boxed()
    }

    /// A control character takes six bytes in JSON. So a large batch may need much more memory than
    /// its reader was admitted for, and so much time that it would hold up all other tenants.
    async fn encode_batch(
        self,
        lines: Arc<Mutex<Lines>>,
        batch: Vec<HistoryItem<Salvaged>>,
    ) -> Result<Bytes, StoreError> {
        if values_len(&batch, <[u8]>::len) <= LARGE_BATCH_BYTES {
            return lock(&lines).encode(&batch);
        }
        // The highest priority, because the readers that wait here hold memory, and may fill the
        // limits of the lower ones.
        let critical = self.budget.with_class(Class::Critical);
        let deadline = Instant::now() + STREAM_READ_TIMEOUT;
        let waited = timeout_at(deadline, critical.wait_for_memory()).await;
        waited.unwrap_or(Err(Exhausted(Resource::Memory)))?;
        // The text is copied once.
        let permit = self.budget.overdraw(2 * values_len(&batch, json_len));
        let encode = move |_: &Store| (lock(&lines).encode(&batch), permit);
        let (chunk, _permit) = self
            .store
            .run_blocking(&self.budget, deadline, encode)
            .await?;
        chunk
    }
}

/// The state of the encoder between two batches, which may end within a line.
struct Lines {
    /// The number of items in each line that has not begun, in reverse order.
    lengths: Vec<usize>,
    extras: BTreeMap<Index, RecordExtras>,
    /// How many items the current line lacks.
    items_left: usize,
    framing: Framing,
    view: View,
}

impl Lines {
    fn encode(&mut self, items: &[HistoryItem<Salvaged>]) -> Result<Bytes, StoreError> {
        let mut text = String::new();
        for item in items {
            self.view.check(item)?;
            self.write_item(&mut text, item);
        }
        Ok(text.into())
    }

    fn line_end(&self) -> &'static str {
        if self.framing == Framing::ServerSentEvents {
            "\n\n"
        } else {
            "\n"
        }
    }

    /// Appends an item, with the beginning or the end of its line if it is the first or the last.
    fn write_item(&mut self, text: &mut String, item: &HistoryItem<Salvaged>) {
        let to_item = match self.view {
            View::Summary => summary_item,
            View::Log | View::Watch => salvaged_item,
        };
        let (list_opening, json) = match item {
            HistoryItem::Change(change) => {
                (",\"changes\":[", to_json(&change_json(change, to_item)))
            }
            HistoryItem::Unchanged(_, Some(key)) => {
                (",\"keys\":[", to_json(&key_item(key.as_bytes())))
            }
            HistoryItem::Unchanged(_, None) => ("", String::new()),
        };

        if self.items_left == 0 {
            self.begin_line(text, item);
            text.push_str(list_opening);
        } else {
            text.push(',');
        }
        text.push_str(&json);
        self.items_left -= 1;
        if self.items_left == 0 {
            text.push_str(if list_opening.is_empty() { "}" } else { "]}" });
            text.push_str(self.line_end());
        }
    }

    /// Appends the header of the record whose first item this is, and leaves its JSON object open.
    fn begin_line(&mut self, text: &mut String, item: &HistoryItem<Salvaged>) {
        self.items_left = self.lengths.pop().unwrap_or(1);
        if self.framing == Framing::ServerSentEvents {
            // Writing to a String cannot fail.
            let _ = write!(text, "id: {}\ndata: ", item.index());
        }
        let extras = self.extras.remove(&item.index()).unwrap_or_default();
        let header = self.view.header_json(item.header(), &extras);
        text.push_str(header.strip_suffix('}').unwrap_or_default());
    }
}
