//! Finds the erasures and the revocations that follow the point of a restore
//! (`docs/adr/0056-deleted-keys-and-erased-bytes.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bitacora_state::{State, StateView};
use bitacora_tables::Storage;
use bitacora_types::{ErasedKey, Index, Key, Removals, TokenId};
use itertools::Itertools;

use super::plan::Plan;
use super::{create_storage, last_position};
use crate::catalog::PathRun;
use crate::{Error, Object, format};

/// Entries after the point of a restore that could not be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unread {
    /// The last entry before them that was read.
    pub after: Index,
    pub reason: String,
}

/// Whether a rotation has given a token a successor.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Succession {
    Newest,
    Replaced,
}

fn token_successions(view: &StateView) -> BTreeMap<TokenId, Succession> {
    let by_name = view.tokens().into_group_map_by(|(_, token)| &token.name);
    let mut successions = BTreeMap::new();
    for tokens in by_name.values() {
        successions.extend(tokens.iter().map(|(id, _)| (*id, Succession::Replaced)));
        let newest = tokens.iter().max_by_key(|(_, token)| token.created);
        successions.extend(newest.map(|(id, _)| (*id, Succession::Newest)));
    }
    successions
}

/// What a head has done after the point of a restore.
#[derive(Default)]
pub(super) struct Later {
    /// For each erased key, the index before which its values are erased.
    pub(super) erased: BTreeMap<Key, Index>,
    /// The index after the last entry that counts as an erasure.
    pub(super) erasures_end: Index,
    /// The tokens that are known to be removed.
    revoked: BTreeSet<TokenId>,
    /// The tokens of the last state that could be read.
    last_tokens: Option<BTreeMap<TokenId, Succession>>,
    pub(super) unread: Vec<Unread>,
}

impl Later {
    pub(super) fn add_erasure(&mut self, key: &Key, values_end: Index) {
        let known = self.erased.entry(key.clone()).or_default();
        *known = values_end.max(*known);
    }

    fn set_last_tokens(&mut self, view: &StateView) {
        self.last_tokens = Some(token_successions(view));
        self.revoked.extend(view.removed_declarations());
    }

    /// What of it concerns `view`, the state at the point.
    pub(super) fn removals(&self, view: &StateView) -> Removals {
        let known: BTreeSet<TokenId> = view.removed_declarations().collect();
        let declared = self.revoked.difference(&known).copied();
        let mut revoked: BTreeSet<TokenId> = declared.filter(|id| id.is_declared()).collect();
        for (id, succession) in token_successions(view) {
            let last_tokens = self.last_tokens.as_ref();
            let has_ended = last_tokens.is_some_and(|last| last.get(&id) != Some(&succession));
            // A declared one may be missing because a restore has dropped it, and must be able to return.
            if (has_ended && !id.is_declared()) || self.revoked.contains(&id) {
                revoked.insert(id);
            }
        }
        let erased = self.erased.iter().map(|(key, values_end)| ErasedKey {
            key: key.clone(),
            values_end: *values_end,
        });
        Removals {
            erased: erased.collect(),
            revoked: revoked.into_iter().collect(),
        }
    }
}

/// An empty directory for the tables of the states that are loaded.
#[derive(Clone, Copy)]
pub struct Scratch<'a> {
    pub dir: &'a Path,
    /// The approximate size of a table.
    pub table_bytes: u64,
}

impl Plan {
    /// Reads on from the last index of this plan to the end of its head. Damage is no error.
    pub(super) fn look_ahead(&self, scratch: Scratch<'_>) -> Result<Later, Error> {
        let mut later = Later::default();
        self.add_repeated_removals(&mut later);
        let mut end = self.catalog.end(self.head);
        if end <= self.last {
            return Ok(later);
        }
        if let Some(reason) = self.catalog.missing_end(self.head) {
            later.unread.push(Unread { after: end, reason });
        }

        for PathRun { run, .. } in self.catalog.runs_to(self.head).into_iter().rev() {
            let Some(full) = &run.full else { continue };
            let (mut state, storage) = match self.load_full(full, scratch) {
                Ok(loaded) => loaded,
                // The segments of an earlier generation may lead past it.
                Err(Error::Corrupt { .. } | Error::Key { .. } | Error::Unsupported { .. }) => {
                    continue;
                }
                Err(error) => return Err(error),
            };
            let start = last_position(&state).index;
            let view = state.current();
            for (key, erasure) in view.erasures() {
                if erasure.index > self.last {
                    later.add_erasure(key, erasure.values_end);
                }
            }
            let is_complete = start <= self.last || !view.may_lack_erasures(self.last.next());

            let unread = self.replay_ahead(&mut state, &storage, end, &mut later)?;
            later.unread.extend(unread);
            later.erasures_end = later.erasures_end.max(state.current().erasures_end());
            if later.last_tokens.is_none() && last_position(&state).index >= self.last {
                later.set_last_tokens(state.current());
            }
            if is_complete {
                break;
            }
            end = start;
        }
        Ok(later)
    }

    /// What the cluster that has replaced this head has removed is in another lineage.
    pub(super) fn unread_successor(&self) -> Option<Unread> {
        self.catalog.lineage.superseded_end(self.head)?;
        Some(Unread {
            after: self.catalog.end(self.head),
            reason: "a restore has replaced this head, and its cluster was not read".to_owned(),
        })
    }

    /// Adds what the restores on the path have repeated. The folder may no longer have its entries.
    fn add_repeated_removals(&self, later: &mut Later) {
        for ancestor in self.catalog.lineage.ancestors(self.head) {
            if let Some(timeline) = ancestor.timeline
                && let Some(restore) = timeline.restore()
                && self.last < timeline.first
                && timeline.first <= ancestor.limit
            {
                for erased in &restore.later.erased {
                    later.add_erasure(&erased.key, erased.values_end);
                }
                later.revoked.extend(&restore.later.revoked);
            }
        }
    }

    fn load_full(&self, full: &Object, scratch: Scratch<'_>) -> Result<(State, Storage), Error> {
        let folder = &self.catalog.folder;
        let access = &folder.access;
        // This removes the tables of the state before.
        let storage = create_storage(&access.os, scratch.dir, scratch.table_bytes)
            .map_err(Error::data_dir)?;
        let mut tables = storage.import();
        let reader = folder.read(full)?.reader;
        let (_, mut state) =
            format::import(reader, &mut tables, access.expanded_max_bytes(), |_| {})
                .map_err(folder.decoding(full))?;
        tables.finish(&mut state).map_err(Error::data_dir)?;
        Ok((state, storage))
    }
}
