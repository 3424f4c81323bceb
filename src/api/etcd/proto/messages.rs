//! The messages: requests and answers. Names, numbers and members are those of etcd's API.

#![expect(missing_docs, reason = "the members are those of etcd's API")]

use bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::encoding::{Field, Part, field, is_default, plain, refuse, words};

/// Defines messages: each member with its number, its type, and its name in JSON if that differs.
macro_rules! messages {
    ($(
        $(#[$about:meta])*
        $name:ident { $($number:literal $member:ident $($json:literal)?: $type:ty,)* }
    )*) => {$(
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name {$(
            #[serde($(rename = $json,)? with = "field", skip_serializing_if = "is_default")]
            pub $member: $type,
        )*}

        impl Part for $name {}

        impl Message for $name {
            #[allow(unused_variables, reason = "a message may have no members")]
            fn encode_raw(&self, out: &mut impl BufMut) {
                $(if !is_default(&self.$member) {
                    Field::encode(&self.$member, $number, out);
                })*
            }

            fn merge_field(
                &mut self,
                number: u32,
                wire: WireType,
                input: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                match number {
                    $($number => Field::merge(&mut self.$member, wire, input, context),)*
                    _ => encoding::skip_field(wire, number, input, context),
                }
            }

            fn encoded_len(&self) -> usize {
                let lengths: &[usize] = &[$(
                    if is_default(&self.$member) {
                        0
                    } else {
                        Field::encoded_len(&self.$member, $number)
                    },
                )*];
                lengths.iter().sum()
            }

            fn clear(&mut self) {
                *self = Self::default();
            }
        }
    )*};
}

words! {
    /// How keys are sorted.
    SortOrder { Any = "NONE", Ascending = "ASCEND", Descending = "DESCEND", }
    /// By what keys are sorted.
    SortTarget {
        Key = "KEY", Version = "VERSION", Create = "CREATE", Mod = "MOD", Value = "VALUE",
    }
    /// How a comparison goes out.
    CompareResult {
        Equal = "EQUAL", Greater = "GREATER", Less = "LESS", NotEqual = "NOT_EQUAL",
    }
    /// What is compared.
    CompareTarget {
        Version = "VERSION", Create = "CREATE", Mod = "MOD", Value = "VALUE", Lease = "LEASE",
    }
    /// Events that a watch leaves out.
    Filter { NoPut = "NOPUT", NoDelete = "NODELETE", }
    /// What a client wants of the alarms.
    AlarmAction { Get = "GET", Activate = "ACTIVATE", Deactivate = "DEACTIVATE", }
    /// What is wrong with a member.
    AlarmType { None = "NONE", NoSpace = "NOSPACE", Corrupt = "CORRUPT", }
    /// What happened to a key.
    EventType { Put = "PUT", Delete = "DELETE", }
}

impl Field for Vec<Filter> {
    fn to_json<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        plain::serialize(self, serializer)
    }

    fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        plain::deserialize(deserializer)
    }

    fn encode(&self, tag: u32, out: &mut impl BufMut) {
        for filter in self {
            Field::encode(filter, tag, out);
        }
    }

    fn encoded_len(&self, tag: u32) -> usize {
        self.iter().map(|filter| Field::encoded_len(filter, tag)).sum()
    }

    fn merge(
        &mut self,
        wire: WireType,
        input: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        let mut numbers = Vec::new();
        encoding::int32::merge_repeated(wire, &mut numbers, input, context)?;
        let filters: Option<Vec<_>> = numbers.into_iter().map(Filter::numbered).collect();
        self.extend(filters.ok_or_else(|| refuse("a filter is unknown"))?);
        Ok(())
    }
}

messages! {
    /// At the beginning of each answer.
    Header {
        1 cluster_id: u64,
        2 member_id: u64,
        3 revision: i64,
        4 raft_term: u64,
    }
    /// A key.
    KeyValue {
        1 key: Vec<u8>,
        2 create_revision: i64,
        3 mod_revision: i64,
        4 version: i64,
        5 value: Vec<u8>,
        6 lease: i64,
    }

    RangeRequest {
        1 key: Vec<u8>,
        2 range_end: Vec<u8>,
        3 limit: i64,
        4 revision: i64,
        5 sort_order: SortOrder,
        6 sort_target: SortTarget,
        7 serializable: bool,
        8 keys_only: bool,
        9 count_only: bool,
        10 min_mod_revision: i64,
        11 max_mod_revision: i64,
        12 min_create_revision: i64,
        13 max_create_revision: i64,
    }
    RangeResponse {
        1 header: Option<Header>,
        2 kvs: Vec<KeyValue>,
        3 more: bool,
        4 count: i64,
    }

    PutRequest {
        1 key: Vec<u8>,
        2 value: Vec<u8>,
        3 lease: i64,
        4 prev_kv: bool,
        5 ignore_value: bool,
        6 ignore_lease: bool,
    }
    PutResponse {
        1 header: Option<Header>,
        2 prev_kv: Option<KeyValue>,
    }

    DeleteRangeRequest {
        1 key: Vec<u8>,
        2 range_end: Vec<u8>,
        3 prev_kv: bool,
    }
    DeleteRangeResponse {
        1 header: Option<Header>,
        2 deleted: i64,
        3 prev_kvs: Vec<KeyValue>,
    }

    TxnRequest {
        1 compare: Vec<Compare>,
        2 success: Vec<RequestOp>,
        3 failure: Vec<RequestOp>,
    }
    Compare {
        1 result: CompareResult,
        2 target: CompareTarget,
        3 key: Vec<u8>,
        64 range_end: Vec<u8>,
        4 version: i64,
        5 create_revision: i64,
        6 mod_revision: i64,
        7 value: Vec<u8>,
        8 lease: i64,
    }
    /// A client or a node sets only one of the members.
    RequestOp {
        1 request_range: Option<RangeRequest>,
        2 request_put: Option<PutRequest>,
        3 request_delete_range: Option<DeleteRangeRequest>,
        4 request_txn: Option<TxnRequest>,
    }
    TxnResponse {
        1 header: Option<Header>,
        2 succeeded: bool,
        3 responses: Vec<ResponseOp>,
    }
    /// A client or a node sets only one of the members.
    ResponseOp {
        1 response_range: Option<RangeResponse>,
        2 response_put: Option<PutResponse>,
        3 response_delete_range: Option<DeleteRangeResponse>,
        4 response_txn: Option<TxnResponse>,
    }
    CompactionRequest {
        1 revision: i64,
        2 physical: bool,
    }

    /// A client or a node sets only one of the members.
    WatchRequest {
        1 create_request: Option<WatchCreateRequest>,
        2 cancel_request: Option<WatchCancelRequest>,
        3 progress_request: Option<Nothing>,
    }
    WatchCreateRequest {
        1 key: Vec<u8>,
        2 range_end: Vec<u8>,
        3 start_revision: i64,
        4 progress_notify: bool,
        5 filters: Vec<Filter>,
        6 prev_kv: bool,
        7 watch_id: i64,
        8 fragment: bool,
    }
    WatchCancelRequest { 1 watch_id: i64, }
    WatchResponse {
        1 header: Option<Header>,
        2 watch_id: i64,
        3 created: bool,
        4 canceled: bool,
        5 compact_revision: i64,
        6 cancel_reason: String,
        7 fragment: bool,
        11 events: Vec<Event>,
    }
    Event {
        1 kind "type": EventType,
        2 kv: Option<KeyValue>,
        3 prev_kv: Option<KeyValue>,
    }

    LeaseGrantRequest {
        1 ttl "TTL": i64,
        2 id "ID": i64,
    }
    /// Of a lease that is kept alive, too.
    LeaseGrantResponse {
        1 header: Option<Header>,
        2 id "ID": i64,
        3 ttl "TTL": i64,
    }
    /// Names a lease.
    LeaseRequest {
        1 id "ID": i64,
        2 keys: bool,
    }
    LeaseTimeToLiveResponse {
        1 header: Option<Header>,
        2 id "ID": i64,
        3 ttl "TTL": i64,
        4 granted_ttl "grantedTTL": i64,
        5 keys: Vec<Vec<u8>>,
    }
    LeaseLeasesResponse {
        1 header: Option<Header>,
        2 leases: Vec<LeaseStatus>,
    }
    LeaseStatus { 1 id "ID": i64, }
    /// An answer that has nothing else.
    HeaderResponse { 1 header: Option<Header>, }
    Nothing {}

    MemberListResponse {
        1 header: Option<Header>,
        2 members: Vec<Member>,
    }
    Member {
        1 id "ID": u64,
        2 name: String,
        3 peer_urls "peerURLs": Vec<String>,
        4 client_urls "clientURLs": Vec<String>,
        5 is_learner "isLearner": bool,
    }
    StatusResponse {
        1 header: Option<Header>,
        2 version: String,
        3 db_size "dbSize": i64,
        4 leader: u64,
        5 raft_index "raftIndex": u64,
        6 raft_term "raftTerm": u64,
        7 raft_applied_index "raftAppliedIndex": u64,
        8 errors: Vec<String>,
        9 db_size_in_use "dbSizeInUse": i64,
        10 is_learner "isLearner": bool,
    }
    AlarmRequest { 1 action: AlarmAction, }
    AlarmResponse {
        1 header: Option<Header>,
        2 alarms: Vec<AlarmMember>,
    }
    AlarmMember {
        1 member_id "memberID": u64,
        2 alarm: AlarmType,
    }
    HashKvRequest { 1 revision: i64, }
    HashKvResponse {
        1 header: Option<Header>,
        2 hash: u32,
        3 compact_revision: i64,
        4 hash_revision: i64,
    }

    /// Of a lock, which has no value, and of a campaign.
    CampaignRequest {
        1 name: Vec<u8>,
        2 lease: i64,
        3 value: Vec<u8>,
    }
    LockResponse {
        1 header: Option<Header>,
        2 key: Vec<u8>,
    }
    UnlockRequest { 1 key: Vec<u8>, }
    CampaignResponse {
        1 header: Option<Header>,
        2 leader: Option<LeaderKey>,
    }
    /// The winner of an election. `rev` is the revision at which its key was created.
    LeaderKey {
        1 name: Vec<u8>,
        2 key: Vec<u8>,
        3 rev: i64,
        4 lease: i64,
    }
    /// Of a leader that resigns, too.
    ProclaimRequest {
        1 leader: Option<LeaderKey>,
        2 value: Vec<u8>,
    }
    LeaderRequest { 1 name: Vec<u8>, }
    LeaderResponse {
        1 header: Option<Header>,
        2 kv: Option<KeyValue>,
    }

    AuthStatusResponse {
        1 header: Option<Header>,
        2 enabled: bool,
        3 auth_revision "authRevision": u64,
    }
    AuthenticateRequest {
        1 name: String,
        2 password: String,
    }
    AuthenticateResponse {
        1 header: Option<Header>,
        2 token: String,
    }
    /// `google.rpc.Status`: why a call has failed.
    Status {
        1 code: u64,
        2 message: String,
        3 details: Vec<Any>,
    }
    /// `google.protobuf.Any`: a message with its type.
    Any {
        1 type_url: String,
        2 value: Vec<u8>,
    }
    /// `google.rpc.ErrorInfo`.
    ErrorInfo {
        1 reason: String,
        2 domain: String,
        3 metadata: Vec<Pair>,
    }
    Pair {
        1 key: String,
        2 value: String,
    }
}
