//! Builds messages between nodes field by field, also those that no node would send.

use prost::encoding;

/// How the response to entries that are on disk begins.
pub const DURABLE: [u8; 2] = [8, 1];

pub fn number(tag: u32, value: u64) -> Vec<u8> {
    let mut field = Vec::new();
    encoding::uint64::encode(tag, &value, &mut field);
    field
}

pub fn bytes(tag: u32, value: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encoding::bytes::encode(tag, &value.to_vec(), &mut field);
    field
}

/// The first field of every request.
pub fn vote(term: u64, raft_id: u64, is_leader: bool) -> Vec<u8> {
    bytes(
        1,
        &[
            number(1, term),
            number(2, raft_id),
            number(3, is_leader.into()),
        ]
        .concat(),
    )
}

pub fn log_id(tag: u32, (term, index): (u64, u64)) -> Vec<u8> {
    bytes(tag, &[number(1, term), number(2, index)].concat())
}

/// The field with entries that have no command.
pub fn blank_entries(term: u64, indexes: impl Iterator<Item = u64>) -> Vec<u8> {
    let head: &[u8] = &[18, 0, 0, 0, 1, 0];
    let entry = |index: u64| [head, &term.to_le_bytes(), &index.to_le_bytes()].concat();
    bytes(5, &indexes.flat_map(entry).collect::<Vec<_>>())
}

#[derive(prost::Message)]
pub struct ChunkResponse {
    #[prost(uint64, tag = "2")]
    pub next_offset: u64,
    #[prost(uint64, optional, tag = "3")]
    pub decoded_bytes: Option<u64>,
}

pub fn chunk_response(body: &[u8]) -> ChunkResponse {
    prost::Message::decode(body).unwrap()
}
