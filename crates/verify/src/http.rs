//! Converts between a history and the HTTP API, for `bitacora verify`, the tests and the simulator.

use bitacora_api::{self as api, Item, Problem, Receipt, Record};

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
        let number = |name| header(name)?.trim_matches('"').parse().ok();
        let problem = || serde_json::from_slice::<Problem>(body).unwrap_or_default();
        Some(match (action, status) {
            (Action::Get { .. }, 200) => {
                let value = String::from_utf8_lossy(body).into();
                let modify_index = number("etag")?;
                Self::Read {
                    index: number("bitacora-index")?,
                    found: Some(VersionedValue {
                        value,
                        modify_index,
                    }),
                }
            }
            // A node that has not applied any entry yet reports no index.
            (Action::Get { .. }, 404) if problem().code == "key_not_found" => Self::Read {
                index: number("bitacora-index").unwrap_or(0),
                found: None,
            },
            (Action::Get { .. }, _) => Self::Unknown,
            (Action::Change(_), 200..300) => {
                let Receipt {
                    index,
                    term,
                    effect,
                    ..
                } = serde_json::from_slice(body).ok()?;
                let existed = effect.deleted.or(effect.created.map(|created| !created));
                (index > 0).then_some(Self::Changed {
                    index,
                    term,
                    existed,
                })?
            }
            (Action::Change(_), _) => {
                let Problem { outcome, more, .. } = problem();
                match (more.actual, outcome) {
                    (Some(actual), _) => Self::PreconditionFailed { actual },
                    (None, Some(api::Outcome::NotApplied)) => Self::NotApplied,
                    (None, _) => Self::Unknown,
                }
            }
        })
    }
}

impl From<Record> for Entry {
    /// It has a change if it has deleted one key, or has only set keys.
    fn from(
        Record {
            index,
            term,
            changes,
            ..
        }: Record,
    ) -> Self {
        let deletes = changes
            .iter()
            .filter(|change| change.op == "delete")
            .count();
        let pairs: Vec<_> = changes
            .into_iter()
            .map(|change| pair(change.item))
            .collect();
        let condition = Condition::None;
        let change = match (pairs.as_slice(), deletes) {
            ([(key, _)], 1) => Some(Change::Delete {
                key: key.clone(),
                condition,
            }),
            ([(key, value)], _) => Some(Change::Put {
                key: key.clone(),
                value: value.clone(),
                condition,
            }),
            ([_, ..], 0) => Some(Change::Write { pairs }),
            _ => None,
        };
        Self {
            index,
            term,
            change,
        }
    }
}

impl From<Item> for ScannedKey {
    fn from(item: Item) -> Self {
        let Item {
            modify_index,
            create_index,
            version,
            ..
        } = item;
        let (key, value) = pair(item);
        Self {
            key,
            value,
            modify_index: modify_index.unwrap_or_default(),
            create_index,
            version,
        }
    }
}

fn pair(item: Item) -> (String, String) {
    (
        item.key,
        item.value.or(item.value_base64).unwrap_or_default(),
    )
}
