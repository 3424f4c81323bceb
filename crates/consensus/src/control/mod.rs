//! Control RPCs between nodes, outside of raft: identity, membership, health and acknowledged
//! entries.
//!
//! They are JSON messages of the kind [`Rpc::Control`], without an envelope: a node that joins has
//! no identity yet. Each request has its own type of response. A receiver ignores fields that it
//! does not know, so a release may add optional ones.

mod messages;

use std::time::Duration;

use bitacora_peer::{Message, PeerError, Refusal, RefusalReason, Rpc, Transport};
use bitacora_state::command::Format;
use bitacora_types::{NodeName, NodeUrl, RaftId};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::messages::Consent;
pub(crate) use self::messages::*;

/// Timeout of a request.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a periodic request.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a request for which the receiver calls other nodes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A kind of control request.
pub(crate) trait Request: Clone + Into<ControlRequest> {
    /// The body of its response.
    type Response: Serialize + DeserializeOwned;
    /// How long the sender waits for the response.
    const TIMEOUT: Duration;
}

/// Declares [`ControlRequest`], and implements [`Request`] for each of its variants.
macro_rules! requests {
    ($($name:literal: $request:ident => $response:ty, $timeout:expr;)*) => {
        /// Any control request. Its field `type` has the name of its kind.
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        pub(crate) enum ControlRequest {
            $(#[serde(rename = $name)] $request($request),)*
        }

        $(
            impl Request for $request {
                type Response = $response;
                const TIMEOUT: Duration = $timeout;
            }

            impl From<$request> for ControlRequest {
                fn from(request: $request) -> Self {
                    Self::$request(request)
                }
            }
        )*
    };
}

requests! {
    "hello": Hello => Introduction, CALL_TIMEOUT;
    "join": Join => Done, CALL_TIMEOUT;
    "admit": Admit => Decision<Admission>, CHANGE_TIMEOUT;
    "promote": Promote => Decision<Done>, CHANGE_TIMEOUT;
    "transfer_leadership": TransferLeadership => Decision<Done>, CHANGE_TIMEOUT;
    "check_membership": CheckMembership => MembershipReport, CALL_TIMEOUT;
    "call": Call => Done, POLL_TIMEOUT;
    "poll": Poll => PollReport, POLL_TIMEOUT;
    "remaining_leases": RemainingLeases => LeasePage, CALL_TIMEOUT;
    "acknowledged": ExchangeDurability => DurabilityResponse, CALL_TIMEOUT;
    "state_hash": StateHash => HashReport, CALL_TIMEOUT;
    "reserve_rejoin": ReserveRejoin => Decision<RejoinReservation>, CHANGE_TIMEOUT;
    "check_rejoin": CheckRejoin => Decision<RejoinPermit>, CHANGE_TIMEOUT;
}

impl ControlRequest {
    /// The cluster that the receiver must belong to.
    pub(crate) fn required_cluster(&self) -> Option<&str> {
        match self {
            Self::Hello(_) | Self::Join(_) | Self::Call(_) => None,
            Self::Admit(Admit { cluster_id, .. })
            | Self::Promote(Promote { cluster_id, .. })
            | Self::TransferLeadership(TransferLeadership { cluster_id, .. })
            | Self::CheckMembership(CheckMembership { cluster_id, .. })
            | Self::Poll(Poll { cluster_id, .. })
            | Self::RemainingLeases(RemainingLeases { cluster_id, .. })
            | Self::ExchangeDurability(ExchangeDurability { cluster_id, .. })
            | Self::StateHash(StateHash { cluster_id, .. })
            | Self::ReserveRejoin(ReserveRejoin { cluster_id, .. })
            | Self::CheckRejoin(CheckRejoin { cluster_id, .. }) => Some(cluster_id),
        }
    }
}

/// A response: who has sent it, and what it says. In JSON, both are fields of one object.
#[derive(Serialize, Deserialize)]
pub(crate) struct Response<T> {
    #[serde(flatten)]
    pub(crate) responder: Responder,
    #[serde(flatten)]
    pub(crate) body: T,
}

/// The node that has sent a response. It may not be the one that the sender expected at that
/// address.
#[derive(Serialize, Deserialize)]
pub(crate) struct Responder {
    #[serde(rename = "node")]
    pub(crate) name: String,
    /// Its cluster, if it belongs to one.
    pub(crate) cluster_id: Option<String>,
    /// Whether that cluster is initialized: its log is not empty.
    pub(crate) is_initialized: bool,
    /// Its id in that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) raft_id: Option<u64>,
    /// Its process. A node that gets its own instance has asked itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) instance: Option<u64>,
    /// The newest format that it reads.
    pub(crate) format: u8,
}

impl Responder {
    /// A node of this release that belongs to no cluster.
    pub(crate) fn new(name: &NodeName) -> Self {
        Self {
            name: name.to_string(),
            cluster_id: None,
            is_initialized: false,
            raft_id: None,
            instance: None,
            format: Format::NEWEST.get(),
        }
    }

    /// Whether it is the member with this id.
    pub(crate) fn is_member(&self, node: RaftId) -> bool {
        self.raft_id == Some(node.get())
    }

    /// Its cluster, if that is initialized.
    pub(crate) fn initialized_cluster(&self) -> Option<&str> {
        if !self.is_initialized {
            return None;
        }
        self.cluster_id.as_deref()
    }

    /// Encodes this node's response to a request of the kind `R`.
    ///
    /// # Errors
    /// [`RefusalReason::NotReady`] if the body cannot be written as JSON.
    pub(crate) fn respond<R: Request>(self, body: R::Response) -> Result<Bytes, Refusal> {
        let response = Response {
            responder: self,
            body,
        };
        serde_json::to_vec(&response)
            .map(Bytes::from)
            .map_err(|error| Refusal::new(RefusalReason::NotReady, error))
    }
}

/// The body of a response to a request that may be declined for now.
#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "the request is neither granted nor declined")]
pub(crate) enum Decision<T> {
    // Serde tries the variants in this order, so a response with a reason to retry is never taken
    // for a grant.
    Declined(Retry),
    Granted(T),
}

impl<T> From<Result<T, Retry>> for Decision<T> {
    fn from(result: Result<T, Retry>) -> Self {
        match result {
            Ok(granted) => Self::Granted(granted),
            Err(retry) => Self::Declined(retry),
        }
    }
}

/// Why a request cannot be granted yet.
#[derive(Serialize, Deserialize)]
pub(crate) struct Retry {
    #[serde(rename = "retry_reason")]
    pub(crate) reason: String,
    /// The leader's URL, if only the leader can grant the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leader: Option<String>,
}

impl Retry {
    /// Declines a request without naming a leader to ask instead.
    pub(crate) fn because(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            leader: None,
        }
    }
}

/// What a response grants.
///
/// # Errors
/// Why the request was declined, or why there is no response, as a sentence.
pub(crate) fn granted<T>(response: Result<Response<Decision<T>>, PeerError>) -> Result<T, String> {
    match response.map_err(|error| error.to_string())?.body {
        Decision::Granted(granted) => Ok(granted),
        Decision::Declined(retry) => Err(retry.reason),
    }
}

/// Sends a request and waits for the response, at most [`Request::TIMEOUT`].
///
/// # Errors
/// Those of [`Transport::call`], and [`PeerError::Broken`] if the response cannot be decoded or
/// comes from a release whose data format is too old.
pub(crate) async fn send_control_request<R: Request>(
    transport: &dyn Transport,
    url: &NodeUrl,
    request: &R,
) -> Result<Response<R::Response>, PeerError> {
    let broken = |error: serde_json::Error| PeerError::Broken(error.to_string());
    let request: ControlRequest = request.clone().into();
    let body = serde_json::to_vec(&request).map_err(broken)?;
    let message = Message::new(Rpc::Control, body.into());

    let response = transport.call(url, message, R::TIMEOUT).await?;
    let response: Response<R::Response> = serde_json::from_slice(&response).map_err(broken)?;
    if response.responder.format < Format::NEWEST.get() {
        let reason = "it runs an older release; stop all nodes, and start them with the same one";
        return Err(PeerError::Broken(reason.to_owned()));
    }
    Ok(response)
}

/// Decodes a request.
///
/// # Errors
/// [`RefusalReason::Malformed`] if it is not a known request.
pub(crate) fn decode_request(body: &Bytes) -> Result<ControlRequest, Refusal> {
    serde_json::from_slice(body).map_err(|error| Refusal::new(RefusalReason::Malformed, error))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    /// Decodes a response that has these fields besides those of the responder.
    fn decode<T: DeserializeOwned>(mut fields: Json) -> serde_json::Result<T> {
        let responder = json!(Responder::new(&"node1".parse().unwrap()));
        let responder = responder.as_object().unwrap().clone();
        fields.as_object_mut().unwrap().extend(responder);
        serde_json::from_value::<Response<T>>(fields).map(|response| response.body)
    }

    /// Decodes the response to this kind of request, and encodes it again.
    fn encode_again<R: Request>(_request: &R, response: &Json) -> Json {
        json!(Response::<R::Response>::deserialize(response).unwrap())
    }

    #[test]
    fn requests_and_responses_keep_all_fields_of_the_golden_file() {
        for line in include_str!("../../../../tests/data/formats/control.ndjson").lines() {
            let golden: Json = serde_json::from_str(line).unwrap();
            let request = ControlRequest::deserialize(&golden["request"]).unwrap();
            let response = &golden["response"];
            let response = match &request {
                ControlRequest::Hello(request) => encode_again(request, response),
                ControlRequest::Join(request) => encode_again(request, response),
                ControlRequest::Admit(request) => encode_again(request, response),
                ControlRequest::Promote(request) => encode_again(request, response),
                ControlRequest::TransferLeadership(request) => encode_again(request, response),
                ControlRequest::CheckMembership(request) => encode_again(request, response),
                ControlRequest::Call(request) => encode_again(request, response),
                ControlRequest::Poll(request) => encode_again(request, response),
                ControlRequest::RemainingLeases(request) => encode_again(request, response),
                ControlRequest::ExchangeDurability(request) => encode_again(request, response),
                ControlRequest::StateHash(request) => encode_again(request, response),
                ControlRequest::ReserveRejoin(request) => encode_again(request, response),
                ControlRequest::CheckRejoin(request) => encode_again(request, response),
            };
            assert_eq!(json!({"request": request, "response": response}), golden);
        }
    }

    #[test]
    fn leases_and_positions_are_arrays_in_json() {
        let lease: LeaseRecord = serde_json::from_str("[1,2,3]").unwrap();
        assert_eq!([lease.id, lease.granted, lease.remaining_ms], [1, 2, 3]);
        assert_eq!(serde_json::to_string(&lease).unwrap(), "[1,2,3]");

        let position: PositionRecord = serde_json::from_str("[1,2]").unwrap();
        assert_eq!([position.term, position.index], [1, 2]);
        assert_eq!(serde_json::to_string(&position).unwrap(), "[1,2]");
    }

    #[test]
    fn only_an_explicit_permit_lets_a_node_quarantine_its_data() {
        let mut fields = json!({"membership": "member", "members": [], "is_voter": true});
        assert!(decode::<Decision<RejoinPermit>>(fields.clone()).is_err());
        assert!(decode::<Decision<RejoinReservation>>(json!({})).is_err());

        fields["granted_to"] = 2.into();
        let decision = decode::<Decision<RejoinPermit>>(fields.clone());
        assert!(matches!(decision, Ok(Decision::Granted(_))));

        fields["retry_reason"] = "this node does not lead".into();
        let decision = decode::<Decision<RejoinPermit>>(fields);
        assert!(matches!(decision, Ok(Decision::Declined(_))));
    }
}
