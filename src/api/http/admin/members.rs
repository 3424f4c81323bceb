//! Membership changes and leadership transfer. With `dry_run`, the response only reports the plan.

use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use bitacora_api_types::{Plan, Replacement, Transfer, TransferRequest};
use bitacora_types::{NodeName, RaftId};
use bytes::Bytes;

use crate::api::auth::caller::Caller;
use crate::api::common::error::ApiError;
use crate::api::common::plan;
use crate::api::common::plan::ChangeMode;
use crate::api::forward::{self, Served};
use crate::api::http::extract::{
    Context, PathParam, WithBody, parse_json_object, parse_optional_json,
};
use crate::api::http::params::{self, Param, ParamKind};
use crate::api::service::membership;
use crate::store::{ErrorCode, MembershipChange, Status, StoreError};

/// Default `timeout=` of a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Parameters of all changes.
pub(crate) const CHANGE_PARAMS: &[Param] = &[
    params::timeout("10s"),
    Param::new(
        "dry_run",
        ParamKind::Flag(false),
        "Only reports what would change.",
    ),
    Param::new(
        "force",
        ParamKind::Flag(false),
        "Allows a change that stops writes.",
    ),
    params::FORWARD,
];

/// A request that changes the members or the leader.
pub(crate) struct ChangeRequest {
    context: Context,
    body: Bytes,
    mode: ChangeMode,
}

impl FromRequest<Caller> for ChangeRequest {
    type Rejection = ApiError;

    async fn from_request(request: Request, caller: &Caller) -> Result<Self, ApiError> {
        let why = "not possible for a change of the members or the leader. If a response is lost, \
                   GET /v1/cluster shows whether the change was made";
        params::refuse_idempotency_key(request.headers(), why)?;
        let WithBody { mut context, body } =
            WithBody::read(request, caller, CHANGE_TIMEOUT).await?;
        let mode = ChangeMode {
            is_dry_run: context.params.flag("dry_run", false)?,
            is_forced: context.params.flag("force", false)?,
        };
        Ok(Self {
            context,
            body,
            mode,
        })
    }
}

impl ChangeRequest {
    async fn submit(self, change: MembershipChange) -> Result<Served<Json<Plan>>, ApiError> {
        let Self {
            context,
            body,
            mode,
        } = self;
        let request = context.to_forward(body);
        let served =
            membership::change(&context.app, &request, &context.access, &change, mode).await?;
        served.try_map(|report| Ok(Json(plan::to_json(&report.plan, mode, report.applied_at))))
    }
}

/// `DELETE /v1/cluster/members/{name}`.
pub(crate) async fn remove(
    PathParam(name): PathParam<NodeName>,
    request: ChangeRequest,
) -> Result<Served<Json<Plan>>, ApiError> {
    request.submit(MembershipChange::Remove { name }).await
}

/// `POST /v1/cluster/members/{name}/promote`.
pub(crate) async fn promote(
    PathParam(name): PathParam<NodeName>,
    request: ChangeRequest,
) -> Result<Served<Json<Plan>>, ApiError> {
    request.submit(MembershipChange::Promote { name }).await
}

/// `POST /v1/cluster/members/{name}/replace`.
pub(crate) async fn replace(
    PathParam(name): PathParam<NodeName>,
    request: ChangeRequest,
) -> Result<Served<Json<Plan>>, ApiError> {
    let Replacement { with } = parse_json_object(&request.body, r#"{"with":"node4"}"#)?;
    let change = MembershipChange::Replace {
        old: name,
        new: with.parse()?,
    };
    request.submit(change).await
}

/// `POST /v1/cluster/transfer`.
pub(crate) async fn transfer_leadership(request: ChangeRequest) -> Result<Response, ApiError> {
    let ChangeRequest {
        context,
        body,
        mode,
    } = request;
    let TransferRequest { to } = parse_optional_json(&body, r#"{"to":"node2"}"#)?;
    let to: Option<NodeName> = to.map(|name| name.parse()).transpose()?;
    let app = &context.app;
    let request = context.to_forward(body);
    if let Served::Forwarded(response) = forward::forward_unless_leader(app, &request).await? {
        return Ok(response);
    }
    let target = to
        .as_ref()
        .map(|to| find_voter(&app.store.status(), to))
        .transpose()?;
    if mode.is_dry_run {
        let plan = app
            .store
            .plan_leadership_transfer(target)
            .map_err(|_| StoreError::NoLeader)?;
        return Ok(Json(plan::to_json(&plan, mode, None)).into_response());
    }
    let leader = match to {
        Some(to) if to == app.node_info.name => to,
        _ => membership::transfer_leadership(app, target, context.deadline).await?,
    };
    let transfer = Transfer {
        change: format!("{leader} leads"),
        dry_run: false,
        done: true,
        from: app.node_info.name.to_string(),
        leader: leader.to_string(),
        term: app.store.status().term.get(),
    };
    Ok(Json(transfer).into_response())
}

/// The id of the voter with this name. A node that has lost its disk is a member twice.
fn find_voter(status: &Status, to: &NodeName) -> Result<RaftId, ApiError> {
    let mut named = status
        .members
        .iter()
        .filter(|member| member.name == *to)
        .peekable();
    if named.peek().is_none() {
        let names: Vec<_> = status
            .members
            .iter()
            .map(|member| member.name.as_str())
            .collect();
        let names = names.join(", ");
        let detail = format!("there is no member called {to}; the members are {names}");
        return Err(ApiError::new(ErrorCode::MemberNotFound, detail));
    }
    let Some(member) = named.find(|member| member.is_voter) else {
        let detail =
            format!("{to} is a learner and cannot lead; run bitacora cluster promote {to} first");
        return Err(ApiError::new(ErrorCode::ChangeRefused, detail));
    };
    Ok(member.node)
}
