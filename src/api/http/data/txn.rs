//! Transactions: `POST /v1/txn`, and `POST /v1/kv/{key}?op=add`.

use bitacora_state::command::Command;
use bitacora_state::command::txn::{KeyRange, Txn, TxnOp};
use bitacora_types::{Key, Right, decode_text};

use super::txn_json;
use crate::api::auth::access::RequestedKeys;
use crate::api::common::error::ApiError;
use crate::api::http::extract::{Context, WriteRequest};
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::http::response::Written;
use crate::store::ErrorCode;

/// Parameters of `POST /v1/kv/{key}`.
pub(crate) const ADD_PARAMS: &[Param] = &[
    Param {
        is_required: true,
        ..Param::new(
            "op",
            ParamKind::Text("Add", None),
            "What to do with the number in the body.",
        )
    },
    params::ACKS,
    params::TIMEOUT,
    params::FORWARD,
];

/// `POST /v1/txn`.
pub(crate) async fn txn(mut write: WriteRequest) -> Result<Written, ApiError> {
    let txn = write.parse_body(txn_json::parse).await?;
    log_reads(&write.context, &txn);
    if txn.is_read_only() {
        return write.read(txn).await;
    }
    write.submit(Command::Txn(txn)).await
}

/// Passes the reads of a transaction to the audit log, whichever of its branches runs.
fn log_reads(context: &Context, txn: &Txn) {
    let Context { app, access, .. } = context;
    let audit = &app.caches.audit;
    let may_read = |keys: &KeyRange| access.check_keys(Right::Read, keys).is_ok();
    let mut gets = 0_usize;
    let mut pending = vec![txn];
    while let Some(txn) = pending.pop() {
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                TxnOp::Get { .. } => gets += 1,
                TxnOp::List { keys, .. } if may_read(keys) => audit.log_read("txn", access, keys),
                TxnOp::Txn(nested) => pending.push(nested),
                _ => {}
            }
        }
    }
    if gets > 1 {
        audit.log_range_read("txn", access);
    }
}

/// `POST /v1/kv/{key}?op=add`: adds the number in the body, or 1 if the body is empty.
pub(crate) async fn increment(
    key: RequestedKeys<Key>,
    mut write: WriteRequest,
) -> Result<Written, ApiError> {
    if write.context.params.word("op")?.as_deref() != Some("add") {
        let detail = "POST to a key needs op=add, which adds the number in the body. To set a \
                      key, use PUT";
        return Err(ApiError::new(ErrorCode::BadParameter, detail));
    }
    let key = key.unchecked_for_command();
    let Some(amount) = parse_amount(&write.body) else {
        let detail = "the body must be a whole number from -2^63 to 2^63-1, like 1 or -5";
        return Err(ApiError::new(ErrorCode::BadRequest, detail));
    };
    let add = TxnOp::Add { key, amount };
    write.submit(Command::Txn(vec![add].into())).await
}

fn parse_amount(body: &[u8]) -> Option<i64> {
    match decode_text(body).ok()?.trim_ascii() {
        "" => Some(1),
        text => text.parse().ok(),
    }
}
