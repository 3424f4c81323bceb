//! Converts between a history and the HTTP API, for `bitacora-verify`, the tests and the simulator.

use bitacora_api_types::{self as api, ChangeOp, ErrorCode, Item, Problem, Receipt, Record};

use crate::history::{Action, Change, Condition, Entry, Outcome, ScannedKey, VersionedValue};

impl Condition {
    /// The name and the value of its request header.
    pub fn header(self) -> Option<(&'static str, String)> {
        match self {
            Self::None => None,
            Self::Absent => Some(("If-None-Match", "*".to_owned())),
            Self::Present => Some(("If-Match", "*".to_owned())),
            Self::ModifiedAt(index) => Some(("If-Match", format!("\"{index}\""))),
        }
    }
}

impl Outcome {
    /// What the response to `action` proves. `None` if it is a success that lacks an index.
    pub fn from_response<'a>(
        action: &Action,
        status: u16,
        header: impl Fn(&str) -> Option<&'a str>,
        body: &[u8],
    ) -> Option<Self> {
        match action {
            Action::Get { .. } => Self::of_read(status, header, body),
            Action::Change(_) => Self::of_change(status, body),
        }
    }

    fn of_read<'a>(
        status: u16,
        header: impl Fn(&str) -> Option<&'a str>,
        body: &[u8],
    ) -> Option<Self> {
        let number = |name| header(name)?.trim_matches('"').parse().ok();
        match status {
            200 => {
                let found = VersionedValue {
                    value: String::from_utf8_lossy(body).into(),
                    modify_index: number("etag")?,
                };
                Some(Self::Read {
                    index: number("bitacora-index")?,
                    found: Some(found),
                })
            }
            // A node that has not applied any entry yet reports no index.
            404 if parse_problem(body).code == ErrorCode::KeyNotFound => Some(Self::Read {
                index: number("bitacora-index").unwrap_or(0),
                found: None,
            }),
            _ => Some(Self::Unknown),
        }
    }

    fn of_change(status: u16, body: &[u8]) -> Option<Self> {
        if !(200..300).contains(&status) {
            return Some(Self::of_failed_change(&parse_problem(body)));
        }
        // A body that is not a receipt lacks an index too.
        let receipt: Receipt = serde_json::from_slice(body).ok()?;
        if receipt.index == 0 {
            return None;
        }
        let effect = &receipt.effect;
        Some(Self::Changed {
            index: receipt.index,
            term: receipt.term,
            existed: effect.deleted.or(effect.created.map(|created| !created)),
        })
    }

    fn of_failed_change(problem: &Problem) -> Self {
        if let Some(actual) = problem.more.actual {
            Self::PreconditionFailed { actual }
        } else if matches!(problem.outcome, Some(api::Outcome::NotApplied)) {
            Self::NotApplied
        } else {
            Self::Unknown
        }
    }
}

/// Parses the body of a failed request. Any other body, such as the error page of a proxy, gives an
/// empty problem, which proves nothing.
fn parse_problem(body: &[u8]) -> Problem {
    serde_json::from_slice(body).unwrap_or_default()
}

impl From<Record> for Entry {
    /// The entry has a change if the record has deleted one key, or has only set keys.
    fn from(record: Record) -> Self {
        let has_delete = record
            .changes
            .iter()
            .any(|change| change.op == ChangeOp::Delete);
        let pairs: Vec<_> = record
            .changes
            .into_iter()
            .map(|change| key_and_value(change.item))
            .collect();
        let change = match pairs.as_slice() {
            [] => None,
            [(key, _)] if has_delete => Some(Change::Delete {
                key: key.clone(),
                condition: Condition::None,
            }),
            [(key, value)] => Some(Change::Put {
                key: key.clone(),
                value: value.clone(),
                condition: Condition::None,
            }),
            _ if has_delete => None,
            _ => Some(Change::Write { pairs }),
        };
        Self {
            index: record.index,
            term: record.term,
            change,
        }
    }
}

impl From<Item> for ScannedKey {
    fn from(item: Item) -> Self {
        let modify_index = item.modify_index.unwrap_or_default();
        let create_index = item.create_index;
        let version = item.version;
        let (key, value) = key_and_value(item);
        Self {
            key,
            value,
            modify_index,
            create_index,
            version,
        }
    }
}

fn key_and_value(item: Item) -> (String, String) {
    let value = item.value.or(item.value_base64).unwrap_or_default();
    (item.key, value)
}
