//! The commit hint: a record in the log that says what is committed, and what each member is known
//! to have acknowledged.
//!
//! It is written with the next entries, so it needs no sync of its own. After a restart of all
//! nodes, each node learns from it what the others had on disk, except for the last second
//! (`lost_entries`).

use bitacora_types::{Position, RaftId};
use bytes::{Buf, BufMut, Bytes};

use crate::raft::codec::{self, CodecError};
use crate::raft::types::{LogId, log_id, position};

/// Maximum number of members in a hint. Others are left out.
const MEMBERS_MAX: usize = 20;

/// A decoded commit hint.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommitHint {
    pub(crate) committed: LogId,
    /// The last entry that each member is known to have acknowledged.
    pub(crate) acknowledged: Vec<(RaftId, Position)>,
}

pub(crate) fn encode(committed: LogId, acknowledged: &[(RaftId, Position)]) -> Bytes {
    let mut out = codec::versioned_buffer(512);
    codec::put_log_id(&mut out, committed);
    for (node, upto) in acknowledged.iter().take(MEMBERS_MAX) {
        out.put_u64_le(node.get());
        codec::put_log_id(&mut out, log_id(upto.term.get(), upto.index.get()));
    }
    out.freeze()
}

/// Decodes what [`encode`] has written.
///
/// # Errors
/// Fails if the bytes are truncated, have an unknown version, or contain an invalid position.
pub(crate) fn decode(mut bytes: Bytes) -> Result<CommitHint, CodecError> {
    codec::check_version(&mut bytes)?;
    let committed = codec::get_log_id(&mut bytes)?;
    let mut acknowledged = Vec::new();
    while !bytes.is_empty() {
        let node = RaftId::new(bytes.try_get_u64_le()?);
        acknowledged.push((node, position(codec::get_log_id(&mut bytes)?)));
    }
    Ok(CommitHint {
        committed,
        acknowledged,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_is_read_back_and_fits_the_log_however_many_members_there_are() {
        let committed = log_id(3, 40);
        assert_eq!(
            decode(encode(committed, &[])),
            Ok(CommitHint {
                committed,
                acknowledged: Vec::new()
            })
        );
        let known = |node| (RaftId::new(node), position(log_id(2, node + 5)));
        let known: Vec<_> = (1..=100).map(known).collect();
        let hint = encode(committed, &known);
        assert!(hint.len() <= bitacora_wal::SLOT_MAX_BYTES);
        assert_eq!(
            decode(hint.clone()),
            Ok(CommitHint {
                committed,
                acknowledged: known[..MEMBERS_MAX].to_vec()
            })
        );
        for length in (0..hint.len()).filter(|length| length % 24 != 17) {
            assert!(decode(hint.slice(..length)).is_err(), "cut at {length}");
        }
    }
}
