//! The timelines that the log consists of (`docs/adr/0048-backup-lineage.md`).

use std::sync::Arc;

use bitacora_types::{
    ErasedKey, Index, Key, Removals, RestoreRecord, Timeline, TimelineEnd, TimelineId,
    TimelineOrigin, TokenId,
};
use bytes::{Buf, BufMut};
use xxhash_rust::xxh3::xxh3_128;

use crate::entry_codec::put_key_len;

/// Older timelines are forgotten.
const TIMELINES_MAX: usize = 1000;

const BOOTSTRAP: u8 = 1;
const ELECTION: u8 = 2;
const UPGRADE: u8 = 3;
const RESTORE: u8 = 4;
const LEGACY: u8 = 5;
const RESTORE_WITH_REMOVALS: u8 = 6;

/// The last timelines, the oldest first. A clone is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct Ancestry(Arc<Inner>);

#[derive(Debug, Clone, Default)]
struct Inner {
    timelines: Vec<Timeline>,
    /// The id of the first timeline, once that is forgotten.
    forgotten_root: Option<TimelineId>,
    digest_sum: u128,
}

impl Ancestry {
    pub(crate) fn timelines(&self) -> &[Timeline] {
        &self.0.timelines
    }

    /// The id of the first timeline.
    pub(crate) fn root(&self) -> Option<TimelineId> {
        let oldest = self.timelines().first().map(|timeline| timeline.id);
        self.0.forgotten_root.or(oldest)
    }

    /// Its part of the state hash.
    pub(crate) fn digest_sum(&self) -> u128 {
        let root = self
            .0
            .forgotten_root
            .map_or(0, |id| xxh3_128(&id.to_bytes()));
        self.0.digest_sum.wrapping_add(root)
    }

    pub(crate) fn push(&mut self, timeline: Timeline) {
        let inner = Arc::make_mut(&mut self.0);
        if inner.timelines.len() == TIMELINES_MAX {
            let oldest = inner.timelines.remove(0);
            inner.forgotten_root.get_or_insert(oldest.id);
            inner.digest_sum = inner.digest_sum.wrapping_sub(xxh3_128(&encode(&oldest)));
        }
        inner.digest_sum = inner.digest_sum.wrapping_add(xxh3_128(&encode(&timeline)));
        inner.timelines.push(timeline);
    }

    /// `docs/internals/formats.md` specifies the bytes.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let root = self
            .0
            .forgotten_root
            .into_iter()
            .flat_map(TimelineId::to_bytes);
        self.timelines()
            .iter()
            .flat_map(encode)
            .chain(root)
            .collect()
    }

    /// `None` unless [`Self::to_bytes`] gives exactly these bytes.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut ancestry = Self::default();
        let mut rest = bytes;
        while !rest.is_empty() && ancestry.timelines().len() < TIMELINES_MAX {
            ancestry.push(decode(&mut rest)?);
        }
        Arc::make_mut(&mut ancestry.0).forgotten_root = get_id(&mut rest);
        (ancestry.to_bytes() == bytes).then_some(ancestry)
    }
}

fn encode(timeline: &Timeline) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_slice(&timeline.id.to_bytes());
    out.put_u64_le(timeline.first.get());
    out.put_u8(timeline.parent.is_some().into());
    out.put_slice(&timeline.parent.map_or([0; 16], TimelineId::to_bytes));
    match &timeline.origin {
        TimelineOrigin::Bootstrap => out.put_u8(BOOTSTRAP),
        TimelineOrigin::Election => out.put_u8(ELECTION),
        TimelineOrigin::Upgrade => out.put_u8(UPGRADE),
        TimelineOrigin::Legacy => out.put_u8(LEGACY),
        TimelineOrigin::Restore(restore) => {
            let has_removals = !restore.later.is_empty();
            out.put_u8(if has_removals {
                RESTORE_WITH_REMOVALS
            } else {
                RESTORE
            });
            out.put_u64_le(restore.last.get());
            out.put_u64_le(restore.unix_ms);
            out.put_u8(restore.drops_tokens.into());
            out.put_u8(restore.check.is_some().into());
            out.put_u64_le(restore.check.unwrap_or_default());
            if has_removals {
                put_removals(&mut out, &restore.later);
            }
        }
    }
    out.put_u64_le(timeline.superseded.len() as u64);
    for TimelineEnd { id, end } in &timeline.superseded {
        out.put_slice(&id.to_bytes());
        out.put_u64_le(end.get());
    }
    out
}

fn decode(input: &mut &[u8]) -> Option<Timeline> {
    let id = get_id(input)?;
    let first = get_index(input)?;
    let has_parent = get_flag(input)?;
    let parent = get_id(input)?;
    let origin = match input.try_get_u8().ok()? {
        BOOTSTRAP => TimelineOrigin::Bootstrap,
        ELECTION => TimelineOrigin::Election,
        UPGRADE => TimelineOrigin::Upgrade,
        LEGACY => TimelineOrigin::Legacy,
        RESTORE => TimelineOrigin::Restore(get_restore(input)?),
        RESTORE_WITH_REMOVALS => {
            let mut restore = get_restore(input)?;
            restore.later = get_removals(input)?;
            TimelineOrigin::Restore(restore)
        }
        _ => return None,
    };
    let mut superseded = Vec::new();
    for _ in 0..input.try_get_u64_le().ok()? {
        superseded.push(TimelineEnd {
            id: get_id(input)?,
            end: get_index(input)?,
        });
    }
    Some(Timeline {
        id,
        first,
        parent: has_parent.then_some(parent),
        origin,
        superseded,
    })
}

fn get_restore(input: &mut &[u8]) -> Option<RestoreRecord> {
    let last = get_index(input)?;
    let unix_ms = input.try_get_u64_le().ok()?;
    let drops_tokens = get_flag(input)?;
    let has_check = get_flag(input)?;
    let check = input.try_get_u64_le().ok()?;
    Some(RestoreRecord {
        last,
        unix_ms,
        drops_tokens,
        check: has_check.then_some(check),
        later: Removals::default(),
    })
}

fn put_removals(out: &mut Vec<u8>, removals: &Removals) {
    out.put_u64_le(removals.erased.len() as u64);
    for ErasedKey { key, values_end } in &removals.erased {
        put_key_len(out, key);
        out.put_slice(key.as_bytes());
        out.put_u64_le(values_end.get());
    }
    out.put_u64_le(removals.revoked.len() as u64);
    for id in &removals.revoked {
        out.put_u64_le(id.get());
    }
}

fn get_removals(input: &mut &[u8]) -> Option<Removals> {
    let mut removals = Removals::default();
    for _ in 0..input.try_get_u64_le().ok()? {
        let key_len = input.try_get_u16_le().ok()?;
        removals.erased.push(ErasedKey {
            key: Key::new(input.split_off(..usize::from(key_len))?).ok()?,
            values_end: get_index(input)?,
        });
    }
    for _ in 0..input.try_get_u64_le().ok()? {
        let id = input.try_get_u64_le().ok()?;
        removals.revoked.push(TokenId::new(id));
    }
    Some(removals)
}

fn get_id(input: &mut &[u8]) -> Option<TimelineId> {
    let number = input.try_get_u128().ok()?;
    Some(TimelineId::from_bytes(number.to_be_bytes()))
}

fn get_index(input: &mut &[u8]) -> Option<Index> {
    input.try_get_u64_le().ok().map(Index::new)
}

fn get_flag(input: &mut &[u8]) -> Option<bool> {
    Some(input.try_get_u8().ok()? == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_ancestry_forgets_its_oldest_timelines_also_in_its_digest() {
        let mut ancestry = Ancestry::default();
        for number in 0..1005 {
            ancestry.push(Timeline {
                id: TimelineId::from_bytes(u128::from(number).to_be_bytes()),
                first: Index::new(number),
                parent: ancestry.timelines().last().map(|parent| parent.id),
                origin: TimelineOrigin::Election,
                superseded: Vec::new(),
            });
        }
        assert_eq!(ancestry.timelines()[0].first.get(), 5);
        let decoded = Ancestry::from_bytes(&ancestry.to_bytes()).unwrap();
        assert_eq!(decoded.timelines(), ancestry.timelines());
        assert_eq!(decoded.root(), Some(TimelineId::from_bytes([0; 16])));
        assert_eq!(decoded.digest_sum(), ancestry.digest_sum());
    }
}
