//! The messages of the stream `/propose`, in protobuf. A request has a [`BatchHead`], and its body is
//! a sequence of length-delimited [`Write`]s. That of the response has a [`WriteResult`] for each.

use std::time::Duration;

use bitacora_state::command::{decode_outcome, encode_outcome};
use bitacora_telemetry::traces::TraceId;
use bitacora_types::{Index, Position, Term};
use bytes::{Buf, Bytes};
use prost::{Message, Oneof};

use super::error::ApiError;
use crate::store::{Acks, Receipt, VoterAck};

/// Maximum writes in one request.
pub(crate) const BATCH_LEN_MAX: usize = 64;
/// Maximum size of the varint that precedes a message.
const LENGTH_PREFIX_MAX_BYTES: usize = 5;

/// What the writes of a request have in common.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BatchHead {
    /// The cluster and the raft id of the leader. Another node may have its address by now.
    #[prost(string, tag = "1")]
    pub addressee: String,
    /// The name of the node that forwards the writes.
    #[prost(string, tag = "2")]
    pub sender: String,
    /// By its tenant and its class, the leader admits the batch.
    #[prost(string, tag = "3")]
    pub tenant: String,
    #[prost(string, tag = "4")]
    pub class: String,
    #[prost(uint64, tag = "5")]
    pub timeout_ms: u64,
}

/// The write of one client.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Write {
    /// Encoded as in the log, with the client's principal. The leader sets its own name and clock.
    #[prost(bytes = "bytes", tag = "1")]
    pub proposal: Bytes,
    #[prost(string, optional, tag = "3")]
    pub traceparent: Option<String>,
    #[prost(oneof = "RequiredAcks", tags = "4, 5, 6")]
    pub acks: Option<RequiredAcks>,
    /// The raft id of a member that must have the write on disk.
    #[prost(uint64, optional, tag = "7")]
    pub durable_on: Option<u64>,
    /// The age of the first attempt, unless this is it.
    #[prost(uint64, optional, tag = "8")]
    pub age_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Oneof)]
pub(crate) enum RequiredAcks {
    #[prost(message, tag = "4")]
    All(()),
    #[prost(uint64, tag = "5")]
    Exactly(u64),
    #[prost(uint64, tag = "6")]
    Followers(u64),
}

/// An error or a receipt.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WriteResult {
    /// A problem document.
    #[prost(string, optional, tag = "1")]
    error: Option<String>,
    #[prost(uint64, tag = "3")]
    term: u64,
    #[prost(uint64, tag = "4")]
    index: u64,
    /// Encoded as in a snapshot.
    #[prost(bytes = "bytes", tag = "5")]
    outcome: Bytes,
    #[prost(bool, tag = "6")]
    is_duplicate: bool,
    #[prost(message, repeated, tag = "7")]
    acks: Vec<Ack>,
    #[prost(uint64, tag = "8")]
    quorum: u64,
    #[prost(uint64, tag = "9")]
    revision: u64,
    #[prost(uint64, tag = "10")]
    previous_revision: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Ack {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bool, tag = "2")]
    is_leader: bool,
    #[prost(uint64, optional, tag = "3")]
    latency_ns: Option<u64>,
}

/// Encodes messages as a body, or as a part of one.
pub(crate) fn encode<T: Message>(messages: &[T]) -> Bytes {
    let capacity = messages
        .iter()
        .map(|message| LENGTH_PREFIX_MAX_BYTES + message.encoded_len())
        .sum();
    let mut body = Vec::with_capacity(capacity);
    for message in messages {
        // Encoding fails only if the buffer is full, and a vector grows.
        let _ = message.encode_length_delimited(&mut body);
    }
    body.into()
}

/// Decodes a body. `None` if it is not valid, or has more than [`BATCH_LEN_MAX`] messages.
pub(crate) fn decode<T: Message + Default>(mut body: Bytes) -> Option<Vec<T>> {
    let mut messages = Vec::new();
    while body.has_remaining() && messages.len() < BATCH_LEN_MAX {
        messages.push(T::decode_length_delimited(&mut body).ok()?);
    }
    body.is_empty().then_some(messages)
}

impl From<Acks> for RequiredAcks {
    fn from(acks: Acks) -> Self {
        match acks {
            Acks::All => Self::All(()),
            Acks::Exactly(count) => Self::Exactly(count),
            Acks::Followers(count) => Self::Followers(count),
        }
    }
}

impl From<RequiredAcks> for Acks {
    fn from(acks: RequiredAcks) -> Self {
        match acks {
            RequiredAcks::All(()) => Self::All,
            RequiredAcks::Exactly(count) => Self::Exactly(count),
            RequiredAcks::Followers(count) => Self::Followers(count),
        }
    }
}

impl From<Result<Receipt, ApiError>> for WriteResult {
    fn from(result: Result<Receipt, ApiError>) -> Self {
        match result {
            Ok(receipt) => receipt.into(),
            Err(error) => Self {
                error: Some(error.to_problem_json()),
                ..Self::default()
            },
        }
    }
}

impl From<VoterAck> for Ack {
    fn from(voter: VoterAck) -> Self {
        let whole_ns = |latency: Duration| u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        Self {
            name: voter.name.to_string(),
            is_leader: voter.is_leader,
            latency_ns: voter.latency.map(whole_ns),
        }
    }
}

impl Ack {
    /// `None` if the name is not valid.
    fn to_voter_ack(&self) -> Option<VoterAck> {
        Some(VoterAck {
            name: self.name.parse().ok()?,
            is_leader: self.is_leader,
            latency: self.latency_ns.map(Duration::from_nanos),
        })
    }
}

impl From<Receipt> for WriteResult {
    fn from(receipt: Receipt) -> Self {
        Self {
            outcome: encode_outcome(&receipt.outcome).into(),
            is_duplicate: receipt.is_duplicate,
            acks: receipt.acks.into_iter().map(Ack::from).collect(),
            quorum: receipt.quorum as u64,
            revision: receipt.revision.get(),
            previous_revision: receipt.previous_revision.get(),
            term: receipt.position.term.get(),
            index: receipt.position.index.get(),
            error: None,
        }
    }
}

impl WriteResult {
    /// The receipt or the error that the leader has sent. `None` if the message is not valid.
    pub(crate) fn into_receipt(self, trace: Option<TraceId>) -> Option<Result<Receipt, ApiError>> {
        if let Some(problem) = &self.error {
            return ApiError::from_problem_json(problem.as_bytes()).map(Err);
        }
        // An empty message decodes without an error, but no write has the index 0.
        if self.index == 0 {
            return None;
        }
        Some(Ok(Receipt {
            position: Position {
                term: Term::new(self.term),
                index: Index::new(self.index),
            },
            outcome: decode_outcome(&self.outcome).ok()?,
            is_duplicate: self.is_duplicate,
            acks: self
                .acks
                .iter()
                .map(Ack::to_voter_ack)
                .collect::<Option<_>>()?,
            quorum: self.quorum.try_into().ok()?,
            trace,
            revision: Index::new(self.revision),
            previous_revision: Index::new(self.previous_revision),
        }))
    }
}

#[cfg(test)]
mod tests {
    use bitacora_state::command::Outcome;

    use super::*;
    use crate::store::StoreError;

    fn receipt() -> Receipt {
        let latency = Some(Duration::from_nanos(1_234_567));
        Receipt {
            position: Position {
                term: Term::new(2),
                index: Index::new(9),
            },
            outcome: Outcome::Deleted { previous: None },
            is_duplicate: true,
            acks: vec![VoterAck {
                name: "node1".parse().unwrap(),
                is_leader: true,
                latency,
            }],
            quorum: 1,
            trace: None,
            revision: Index::new(7),
            previous_revision: Index::new(6),
        }
    }

    fn transmit(result: impl Into<WriteResult>) -> WriteResult {
        decode(encode(&[result.into()])).unwrap().pop().unwrap()
    }

    #[test]
    fn a_request_is_the_golden_bytes() {
        let head = BatchHead {
            addressee: "addressee".into(),
            sender: "sender".into(),
            tenant: "tenant".into(),
            class: "class".into(),
            timeout_ms: 5000,
        };
        let golden = include_bytes!("../../../tests/data/formats/forwarded-head.bin");
        assert_eq!(head.encode_to_vec(), golden);

        let writes = [Acks::All, Acks::Exactly(2), Acks::Followers(1)].map(|acks| Write {
            proposal: "proposal".into(),
            traceparent: Some("traceparent".into()),
            acks: Some(acks.into()),
            durable_on: Some(3),
            age_ms: None,
        });
        let golden = include_bytes!("../../../tests/data/formats/forwarded-writes.bin");
        assert_eq!(encode(&writes).to_vec(), golden);
    }

    #[test]
    fn a_response_is_the_golden_bytes() {
        let success = WriteResult {
            outcome: "outcome".into(),
            ..receipt().into()
        };
        let failure = WriteResult {
            error: Some("problem".into()),
            ..WriteResult::default()
        };
        let golden = include_bytes!("../../../tests/data/formats/forwarded-results.bin");
        assert_eq!(encode(&[success, failure]).to_vec(), golden);
    }

    #[test]
    fn receipts_and_errors_arrive_unchanged() {
        assert_eq!(
            transmit(receipt()).into_receipt(None).unwrap().unwrap(),
            receipt()
        );
        for error in [
            StoreError::AcksMissing {
                receipt: Box::new(receipt()),
            },
            StoreError::PreconditionFailed { actual: None },
            StoreError::StateFull { max: 5 },
        ] {
            let sent = ApiError::from(error);
            let received = transmit(Err::<Receipt, _>(sent.clone())).into_receipt(None);
            let json = |error: &ApiError| {
                serde_json::from_str::<serde_json::Value>(&error.to_problem_json()).unwrap()
            };
            assert_eq!(json(&received.unwrap().unwrap_err()), json(&sent));
        }
    }

    #[test]
    fn an_empty_or_incomplete_result_is_not_taken_for_a_success() {
        assert!(WriteResult::default().into_receipt(None).is_none());
        assert!(decode::<Write>(vec![0; BATCH_LEN_MAX + 1].into()).is_none());
    }
}
