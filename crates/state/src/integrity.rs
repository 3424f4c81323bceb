//! Checks the state in memory against the digests that were computed when it was written.

use bitacora_types::{IndexEntry, Key};

use crate::dedup::record_digest;
use crate::kv::{KEY_OVERHEAD_BYTES, StateView, entry_digest};
use crate::leases::lease_digest;
use crate::record::HistoryItem;
use crate::tokens::{suspension_digest, token_digest, tombstone_digest};

/// Something has changed in memory without a log entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the state in memory is corrupt")]
pub struct Corruption {
    /// The key whose entry does not match its digest, if it is known.
    pub key: Option<Key>,
}

fn checked_digest(key: &Key, entry: &IndexEntry) -> Result<u128, Corruption> {
    let digest = entry_digest(key, entry);
    if digest == entry.digest() {
        Ok(digest)
    } else {
        Err(Corruption {
            key: Some(key.clone()),
        })
    }
}

impl HistoryItem {
    /// Checks both entries of a change.
    ///
    /// # Errors
    /// An entry does not match its digest.
    pub fn check(&self) -> Result<(), Corruption> {
        let Some(change) = self.as_change() else {
            return Ok(());
        };
        for entry in change.entries() {
            checked_digest(&change.key, entry)?;
        }
        Ok(())
    }
}

impl StateView {
    /// Checks about `max_bytes` of keys and values, from `first` on. Returns the key to continue
    /// at, or `None` after the last one.
    ///
    /// # Errors
    /// An entry does not match its digest, or an unflushed value does not match its hash.
    pub fn check_values(
        &self,
        first: Option<&Key>,
        max_bytes: u64,
    ) -> Result<Option<Key>, Corruption> {
        let mut bytes = 0_u64;
        for (key, entry) in self.iter_from(first.map_or(&[], Key::as_bytes)) {
            if bytes >= max_bytes {
                return Ok(Some(key.clone()));
            }
            checked_digest(key, entry)?;
            bytes += KEY_OVERHEAD_BYTES + entry.memory_len() as u64;
            if let Some(reference) = entry.reference()
                && let Some(value) = self.values.unflushed(reference.id)
            {
                if !value.is_intact() {
                    return Err(Corruption {
                        key: Some(key.clone()),
                    });
                }
                bytes += value.estimated_bytes();
            }
        }
        Ok(None)
    }

    /// Checks all that the hash covers. O(size of the index).
    ///
    /// # Errors
    /// An entry does not match its digest, or the digests do not add up to the sum that the state
    /// has kept.
    pub fn check_all(&self) -> Result<(), Corruption> {
        let writes = self
            .writes
            .iter()
            .map(|(owner, id, write)| record_digest(owner, id, write));
        let leases = self.leases(None).map(|(id, lease)| lease_digest(id, lease));
        let tokens = self
            .tokens()
            .map(|(id, token)| token_digest(token.created, &token.encoded(id)));
        let tombstones = self.tokens.tombstones.iter().copied().map(tombstone_digest);
        let suspensions = self.tokens.suspended.iter().copied().map(suspension_digest);
        let mut sum = writes
            .chain(leases)
            .chain(tokens)
            .chain(tombstones)
            .chain(suspensions)
            .fold(0, u128::wrapping_add);
        for (key, entry) in self.iter() {
            sum = sum.wrapping_add(checked_digest(key, entry)?);
        }
        if sum == self.total_digest() {
            Ok(())
        } else {
            Err(Corruption { key: None })
        }
    }
}

#[cfg(test)]
mod tests {
    use bitacora_types::{Index, Position, Term, Value};

    use super::*;
    use crate::State;
    use crate::command::{Annotation, Command, Expiry, Precondition, Proposal, Typing};

    fn put(state: &mut State, key: &Key) {
        let expiry = Expiry::After { ttl_ms: 5000 };
        let precondition = Precondition::None;
        let command = Command::Put {
            key: key.clone(),
            value: Value::from(1),
            typing: Typing::Exact,
            precondition,
            expiry,
        };
        let index = Index::next(state.current().next_index());
        let origin = "node1".parse().unwrap();
        let proposal = Proposal {
            wall_unix_ms: 0,
            origin,
            principal: None,
            annotation: Annotation::default(),
            command,
        };
        state
            .apply(
                Position {
                    term: Term::new(1),
                    index,
                },
                Some(proposal),
            )
            .unwrap();
    }

    #[test]
    fn a_changed_value_is_found_in_its_slice_and_later_in_the_history() {
        let mut state = State::new();
        let a = Key::new("a").unwrap();
        let b = Key::new("b").unwrap();
        put(&mut state, &a);
        put(&mut state, &b);
        assert_eq!(state.current().check_all(), Ok(()));
        state.corrupt_value(&b, Value::from(9));
        let found = Corruption {
            key: Some(b.clone()),
        };
        assert_eq!(state.current().check_values(None, 1), Ok(Some(b.clone())));
        assert_eq!(
            state.current().check_values(Some(&b), 1),
            Err(found.clone())
        );
        put(&mut state, &b);
        assert_eq!(state.current().check_values(None, u64::MAX), Ok(None));
        assert_eq!(state.current().history_item(2).unwrap().check(), Err(found));
    }
}
