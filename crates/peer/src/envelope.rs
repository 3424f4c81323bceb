//! The envelope of messages between nodes: the cluster, the sender and the receiver.
//!
//! ```text
//! "BPM" version:u8 | cluster id:16 | from:u64 | to:u64 | body
//! ```
//! Numbers are little endian. A node must not read the body of a message for another node: pods
//! change addresses, and an address may belong to another cluster later.

use bitacora_types::{ClusterId, RaftId};
use bytes::{BufMut, Bytes, BytesMut};

use super::{Refusal, RefusalReason};

/// Magic and version.
pub(crate) const MAGIC: &[u8; 4] = b"BPM\x05";
pub(crate) const OTHER_RELEASE: &str = "the releases of the two nodes cannot work together; stop all \
                                        nodes, and start them with the same release";
/// Bytes before the body.
const ENVELOPE_BYTES: usize = 4 + 16 + 8 + 8;

/// The address of a node: its cluster and its raft id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIdentity {
    pub cluster: ClusterId,
    pub node: RaftId,
}

/// Puts `body` into an envelope.
pub fn seal(from: NodeIdentity, to: RaftId, body: &[u8]) -> Bytes {
    let mut sealed = BytesMut::with_capacity(ENVELOPE_BYTES.saturating_add(body.len()));
    sealed.put_slice(MAGIC);
    sealed.put_slice(&from.cluster.to_bytes());
    sealed.put_u64_le(from.node.get());
    sealed.put_u64_le(to.get());
    sealed.put_slice(body);
    sealed.freeze()
}

pub(crate) fn is_of_other_release(sealed: &[u8]) -> bool {
    sealed.starts_with(b"BPM") && !sealed.starts_with(MAGIC)
}

/// Opens an envelope that is for `me`. Returns the sender and the body.
///
/// # Errors
/// The message is truncated or has another version, or it is for another cluster or another node.
pub fn open(me: NodeIdentity, sealed: &Bytes) -> Result<(RaftId, Bytes), Refusal> {
    let malformed = |why: &str| Refusal::new(RefusalReason::Malformed, why);
    let short = || malformed("a message between nodes has at least 36 bytes");
    let (magic, rest) = sealed.split_first_chunk::<4>().ok_or_else(short)?;
    if magic != MAGIC {
        return Err(malformed(
            "a message between nodes begins with BPM; clients write with POST /write or /escribir",
        ));
    }
    let (cluster, rest) = rest.split_first_chunk::<16>().ok_or_else(short)?;
    let (from, rest) = rest.split_first_chunk::<8>().ok_or_else(short)?;
    let (to, body) = rest.split_first_chunk::<8>().ok_or_else(short)?;
    let cluster = ClusterId::from_bytes(*cluster);
    let from = RaftId::new(u64::from_le_bytes(*from));
    let to = RaftId::new(u64::from_le_bytes(*to));

    if cluster != me.cluster {
        let detail = format!("this node belongs to cluster {}, not {cluster}", me.cluster);
        return Err(Refusal::new(RefusalReason::WrongCluster, detail));
    }
    if to != me.node {
        let detail = format!("this node has raft id {}, not {to}", me.node);
        return Err(Refusal::new(RefusalReason::WrongNode, detail));
    }
    Ok((from, sealed.slice_ref(body)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(cluster: u8, node: u64) -> NodeIdentity {
        NodeIdentity {
            cluster: ClusterId::from_bytes([cluster; 16]),
            node: RaftId::new(node),
        }
    }

    #[test]
    fn a_message_arrives_with_its_sender_and_body() {
        let sealed = seal(address(1, 7), RaftId::new(8), b"body");
        let (from, body) = open(address(1, 8), &sealed).unwrap();
        assert_eq!((from, &body[..]), (RaftId::new(7), &b"body"[..]));
    }

    #[test]
    fn a_message_for_another_cluster_or_node_is_refused() {
        let sealed = seal(address(1, 7), RaftId::new(8), b"body");
        let reason = |me| open(me, &sealed).unwrap_err().reason;
        assert_eq!(reason(address(2, 8)), RefusalReason::WrongCluster);
        assert_eq!(reason(address(1, 9)), RefusalReason::WrongNode);
    }

    #[test]
    fn truncated_envelope_or_wrong_magic_is_malformed() {
        let sealed = seal(address(1, 7), RaftId::new(8), b"");
        for length in 0..sealed.len() {
            let refusal = open(address(1, 8), &sealed.slice(..length)).unwrap_err();
            assert_eq!(refusal.reason, RefusalReason::Malformed, "{length}");
        }
        let garbage = Bytes::from_static(b"{\"clave\":\"valor\", \"and so on\": \"and so on\"}");
        assert_eq!(
            open(address(1, 8), &garbage).unwrap_err().reason,
            RefusalReason::Malformed
        );
    }
}
