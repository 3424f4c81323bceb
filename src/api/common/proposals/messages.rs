//! The messages of `POST /propose`, in protobuf. The body of the request is a sequence of
//! length-delimited [`Write`]s, and that of the response has a [`WriteResult`] for each.

use std::time::Duration;

use bitacora_state::command::{decode_outcome, encode_outcome};
use bitacora_telemetry::traces::TraceId;
use bitacora_types::{Index, Position, Term};
use bytes::{Buf, Bytes};
use prost::{Message, Oneof};

use crate::api::common::error::ApiError;
use crate::store::{Acks, Receipt, VoterAck};

/// Maximum writes in one request.
pub(crate) const BATCH_LEN_MAX: usize = 64;

/// The write of one client.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Write {
    /// Encoded as in the log, with the client's principal. The leader sets its own name and clock.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub proposals: Vec<Bytes>,
    /// Whether they are lines of a stream. Otherwise there is one.
    #[prost(bool, tag = "2")]
    pub is_group: bool,
    #[prost(string, optional, tag = "3")]
    pub traceparent: Option<String>,
    #[prost(oneof = "RequiredAcks", tags = "4, 5, 6")]
    pub acks: Option<RequiredAcks>,
    /// The raft id of a member that must have the write on disk.
    #[prost(uint64, optional, tag = "7")]
    pub durable_on: Option<u64>,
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

/// An error, a receipt, or the results of a group, which have only an error or a position.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WriteResult {
    /// A problem document.
    #[prost(string, optional, tag = "1")]
    error: Option<String>,
    #[prost(message, repeated, tag = "2")]
    group: Vec<WriteResult>,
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
    let mut body = Vec::with_capacity(messages.iter().map(|it| it.encoded_len() + 5).sum());
    for message in messages {
        // A vector has no limit.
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

impl<T: Into<Self>> From<Result<T, ApiError>> for WriteResult {
    fn from(result: Result<T, ApiError>) -> Self {
        let failed =
            |error: ApiError| Self { error: Some(error.to_problem_json()), ..Self::default() };
        result.map_or_else(failed, Into::into)
    }
}

impl From<Position> for WriteResult {
    fn from(Position { term, index }: Position) -> Self {
        Self { term: term.get(), index: index.get(), ..Self::default() }
    }
}

impl From<Vec<Result<Position, ApiError>>> for WriteResult {
    fn from(results: Vec<Result<Position, ApiError>>) -> Self {
        Self { group: results.into_iter().map(Self::from).collect(), ..Self::default() }
    }
}

impl From<Receipt> for WriteResult {
    fn from(receipt: Receipt) -> Self {
        let ack = |VoterAck { name, is_leader, latency }| Ack {
            name: name.to_string(),
            is_leader,
            latency_ns: latency.map(|it| u64::try_from(it.as_nanos()).unwrap_or(u64::MAX)),
        };
        Self {
            outcome: encode_outcome(&receipt.outcome).into(),
            is_duplicate: receipt.is_duplicate,
            acks: receipt.acks.into_iter().map(ack).collect(),
            quorum: receipt.quorum as u64,
            revision: receipt.revision.get(),
            previous_revision: receipt.previous_revision.get(),
            ..receipt.position.into()
        }
    }
}

/// Each conversion returns `None` if the message is not valid.
impl WriteResult {
    pub(crate) fn into_receipt(self, trace: Option<TraceId>) -> Option<Result<Receipt, ApiError>> {
        self.unless_failed(|result| {
            let ack = |Ack { name, is_leader, latency_ns }: &Ack| {
                let latency = latency_ns.map(Duration::from_nanos);
                Some(VoterAck { name: name.parse().ok()?, is_leader: *is_leader, latency })
            };
            Some(Receipt {
                position: result.position()?,
                outcome: decode_outcome(&result.outcome).ok()?,
                is_duplicate: result.is_duplicate,
                acks: result.acks.iter().map(ack).collect::<Option<_>>()?,
                quorum: result.quorum.try_into().ok()?,
                trace,
                revision: Index::new(result.revision),
                previous_revision: Index::new(result.previous_revision),
            })
        })
    }

    pub(crate) fn into_group(
        self,
        len: usize,
    ) -> Option<Result<Vec<Result<Position, ApiError>>, ApiError>> {
        self.unless_failed(|Self { group, .. }| {
            let results = Some(group).filter(|group| group.len() == len)?.into_iter();
            results.map(|result| result.unless_failed(|it| it.position())).collect()
        })
    }

    fn position(&self) -> Option<Position> {
        let (term, index) = (Term::new(self.term), Index::new(self.index));
        (self.index > 0).then_some(Position { term, index })
    }

    fn unless_failed<T>(self, read: impl FnOnce(Self) -> Option<T>) -> Option<Result<T, ApiError>> {
        match &self.error {
            Some(problem) => ApiError::from_problem_json(problem.as_bytes()).map(Err),
            None => read(self).map(Ok),
        }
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
            position: Position { term: Term::new(2), index: Index::new(9) },
            outcome: Outcome::Deleted { previous: None },
            is_duplicate: true,
            acks: vec![VoterAck { name: "node1".parse().unwrap(), is_leader: true, latency }],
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
    fn receipts_and_errors_arrive_unchanged() {
        assert_eq!(transmit(receipt()).into_receipt(None).unwrap().unwrap(), receipt());
        for error in [
            StoreError::AcksMissing { receipt: Box::new(receipt()) },
            StoreError::PreconditionFailed { operation: Some(3), actual: None },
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
        assert!(transmit(vec![Ok(receipt().position)]).into_group(2).is_none());
        assert!(decode::<Write>(vec![0; BATCH_LEN_MAX + 1].into()).is_none());
    }
}
