//! The JSON documents of the HTTP API, for the server, the CLI and the Rust client. The schemas of
//! `GET /openapi.json` are derived from them, and `docs/reference/api.md` explains them.
//!
//! Responses are parsed leniently, so that a program works with a cluster of another version: a
//! missing field has its default, an unknown one is ignored, and an unknown role, kind or code
//! becomes `Unknown`. Only the field that shows a document to be a page, a history or a receipt is
//! required, so that no other response passes for an empty one. An unknown field in a request is an error.

mod activity;
mod cluster;
mod doctor;
mod erasure;
mod error_code;
mod faults;
mod health;
mod keys;
mod leases;
mod log;
pub mod patterns;
mod problem;
mod receipt;
mod string_enum;
mod tokens;

pub use self::activity::*;
pub use self::cluster::*;
pub use self::doctor::*;
pub use self::erasure::{ErasurePlan, ErasureProgress};
pub use self::error_code::*;
pub use self::faults::*;
pub use self::health::*;
pub use self::keys::*;
pub use self::leases::*;
pub use self::log::*;
pub use self::problem::*;
pub use self::receipt::*;
pub use self::tokens::*;

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_receipt_of_a_later_version_is_parsed() {
        let results = json!([{"item": null}, {"deleted": null}, {"new": 1}]);
        let acks = json!([{"node": "node3", "role": "witness", "state": "pending"}]);
        let receipt = json!({"index": 42, "acks": acks, "results": results, "new": 1});
        let receipt: Receipt = from_value(receipt).unwrap();
        assert_eq!((receipt.index, receipt.acks[0].ms), (42, None));
        assert_eq!(receipt.acks[0].role, NodeRole::Unknown);
        assert_eq!(json!(receipt.effect), json!({"results": results}));
    }

    #[test]
    fn another_document_is_no_page_no_history_and_no_receipt() {
        let root = json!({"name": "bitacora"});
        assert!(from_value::<Page>(root.clone()).is_err());
        assert!(from_value::<History>(root.clone()).is_err());
        assert!(from_value::<Receipt>(root).is_err());
    }

    #[test]
    fn unknown_values_may_be_null() {
        let cluster = json!({"leader": null, "members": [{"name": "a", "lag_entries": null}]});
        assert_eq!(
            from_value::<Cluster>(cluster).unwrap().members[0].lag_entries,
            None
        );
        let heartbeat = json!({"cluster_id": null, "commit_index": null, "pid": 7});
        assert_eq!(from_value::<Heartbeat>(heartbeat).unwrap().pid, 7);
    }
}
