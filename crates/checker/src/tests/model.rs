//! A store that is correct by construction: it performs one operation after the other, each at a
//! time between its call and its return. The checks must accept what its clients and its log show.

use std::collections::BTreeMap;

use super::*;

/// The next step of one client, in small numbers that proptest can shrink.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub client: u8,
    pub key: u8,
    /// The request; see [`ModelStore::action`].
    pub kind: u8,
    /// 0: unknown, and happens late. 1: unknown, and never happens. 2: refused. Others: performed.
    pub outcome: u8,
    /// The time before the request, and its duration.
    pub gap: u8,
    pub duration: u8,
    /// When it happens between call and return.
    pub point: u8,
    /// Selects one of the earlier versions of the key.
    pub pick: u8,
}

/// The changes of a key, with their indexes; `None` if the key was removed.
type Versions = Vec<(u64, Option<String>)>;

#[derive(Default)]
struct ModelStore {
    keys: BTreeMap<String, Versions>,
    entries: Vec<Entry>,
    term: u64,
    next_value: u64,
}

fn value_at(versions: Option<&Versions>, index: u64) -> Option<VersionedValue> {
    let versions = versions?;
    let end = versions.partition_point(|(changed, _)| *changed <= index);
    let (modify_index, value) = versions.get(end.checked_sub(1)?)?;
    Some(VersionedValue {
        value: value.clone()?,
        modify_index: *modify_index,
    })
}

impl ModelStore {
    fn last_index(&self) -> Option<u64> {
        (self.entries.len() as u64).checked_sub(1)
    }

    fn current_value(&self, key: &str) -> Option<VersionedValue> {
        value_at(self.keys.get(key), self.last_index()?)
    }

    fn condition(&self, key: &str, step: Step) -> Condition {
        let versions = self.keys.get(key).map_or(&[][..], Vec::as_slice);
        match (step.pick % 4, self.current_value(key)) {
            (0, _) => Condition::Absent,
            (1, _) => Condition::Present,
            (2, Some(found)) => Condition::ModifiedAt(found.modify_index),
            _ => match versions.iter().rev().nth(usize::from(step.pick / 4)) {
                Some((index, Some(_))) => Condition::ModifiedAt(*index),
                _ => Condition::Absent,
            },
        }
    }

    fn action(&mut self, step: Step) -> Action {
        let key = format!("k{}", step.key);
        self.next_value += 1;
        let value = format!("v{}", self.next_value);
        let none = Condition::None;
        match step.kind % 12 {
            0..=2 => Action::Change(Change::Put {
                key,
                value,
                condition: none,
            }),
            3 | 4 => {
                let condition = self.condition(&key, step);
                Action::Change(Change::Put {
                    key,
                    value,
                    condition,
                })
            }
            5 => Action::Change(Change::Delete {
                key,
                condition: none,
            }),
            6 => {
                let condition = self.condition(&key, step);
                Action::Change(Change::Delete { key, condition })
            }
            7 => {
                let other = (
                    format!("k{}", step.key + 1),
                    format!("w{}", self.next_value),
                );
                Action::Change(Change::Write {
                    pairs: vec![(key, value), other],
                })
            }
            8 => Action::Get {
                key,
                consistency: Consistency::Stale,
            },
            _ => Action::Get {
                key,
                consistency: Consistency::Linearizable,
            },
        }
    }

    /// Performs the action and returns the response to its client.
    fn execute(&mut self, action: &Action, step: Step) -> Outcome {
        let change = match action {
            Action::Change(change) => change,
            Action::Get { key, consistency } => {
                let newest = self.last_index().unwrap_or(0);
                let back = u64::from(step.pick % 8);
                let index = match consistency {
                    Consistency::Stale => newest.saturating_sub(back),
                    Consistency::Linearizable => newest,
                };
                let found = self
                    .last_index()
                    .and_then(|_| value_at(self.keys.get(key), index));
                return Outcome::Read { index, found };
            }
        };
        if step.pick == 255 {
            self.term += 1;
            self.entries.push(Entry {
                index: self.entries.len() as u64,
                term: self.term,
                change: None,
            });
        }
        let index = self.entries.len() as u64;
        let first = change.effects().next().unwrap().0.to_owned();
        let before = self.current_value(&first).map(|found| found.modify_index);
        let holds = change.condition().holds(before);
        self.entries.push(Entry {
            index,
            term: self.term,
            change: holds.then(|| change.clone()),
        });
        if !holds {
            return Outcome::PreconditionFailed { actual: before };
        }
        for (key, value) in change.effects() {
            let versions = self.keys.entry(key.to_owned()).or_default();
            versions.push((index, value.map(str::to_owned)));
        }
        let is_write = matches!(change, Change::Write { .. });
        let existed = (!is_write && !step.pick.is_multiple_of(3)).then_some(before.is_some());
        Outcome::Changed {
            index,
            term: self.term,
            existed,
        }
    }

    fn scan(&self, node: &str, index: u64) -> Scan {
        let item = |(key, versions): (&String, &Versions)| {
            let VersionedValue {
                value,
                modify_index,
            } = value_at(Some(versions), index)?;
            Some(ScannedKey {
                key: key.clone(),
                value,
                modify_index,
                ..ScannedKey::default()
            })
        };
        let items = self.keys.iter().filter_map(item).collect();
        Scan {
            node: node.to_owned(),
            index,
            items,
        }
    }
}

/// Performs the steps and records what an observer sees.
pub(super) fn generate_history(steps: &[Step]) -> History {
    let mut free = [0_u64; 256];
    let mut planned = Vec::new();
    for (number, step) in steps.iter().enumerate() {
        let free = &mut free[usize::from(step.client)];
        let call = *free + u64::from(step.gap);
        let returned = call + u64::from(step.duration);
        *free = returned + 1;
        let mut point = call + u64::from(step.duration) * u64::from(step.point) / 255;
        if step.outcome == 0 {
            point = call + u64::from(step.point) * 8;
        }
        planned.push((point, number, call, returned));
    }
    planned.sort_unstable();
    let mut store = ModelStore {
        term: 1,
        ..ModelStore::default()
    };
    store.entries.push(Entry {
        index: 0,
        term: 1,
        change: None,
    });
    let mut history = History::default();
    for (_, number, call, returned) in planned {
        let step = steps[number];
        let action = store.action(step);
        let outcome = match (step.outcome, &action) {
            (0, Action::Change(_)) => {
                store.execute(&action, step);
                Outcome::Unknown
            }
            (0 | 1, _) => Outcome::Unknown,
            (2, _) => Outcome::NotApplied,
            _ => store.execute(&action, step),
        };
        let client = u64::from(step.client);
        history
            .operations
            .push(operation(client, (call, returned), action, outcome));
    }
    let last = store.last_index().unwrap();
    history.head.log_from = Some(0);
    history.scans = vec![store.scan("node1", last), store.scan("node2", last / 2)];
    let half = store
        .entries
        .get(..=usize::try_from(last / 2).unwrap())
        .unwrap()
        .to_vec();
    history.logs.push(NodeLog {
        node: "node1".into(),
        entries: store.entries,
    });
    history.logs.push(NodeLog {
        node: "node2".into(),
        entries: half,
    });
    history
}
