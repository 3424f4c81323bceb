//! Membership changes and leadership transfer. With `dry_run`, the response only reports the plan.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bitacora_api::{Plan, Replacement, Transfer, TransferRequest};
use bitacora_types::{Index, NodeName};
use bytes::Bytes;
use tokio::time::Instant;

use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::body;
use crate::api::common::error::ApiError;
use crate::api::common::forward::{self, Served};
use crate::api::common::membership::{self, ChangeMode};
use crate::api::common::params::{self, Param, ParamKind, Params};
use crate::api::common::plan;
use crate::store::{ChangePlan, ErrorCode, MembershipChange, StoreError};

/// Default `timeout=` of a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Parameters of all changes.
pub(crate) const CHANGE_PARAMS: &[Param] = &[
    params::timeout("10s"),
    Param::new("dry_run", ParamKind::Flag(false), "Only reports what would change."),
    Param::new("force", ParamKind::Flag(false), "Allows a change that stops writes."),
    params::FORWARD,
];

/// What a handler gets if the path names a member.
type MemberPath = (State<App>, Path<String>, Request);

/// The query parameters of a change.
#[derive(Debug, Clone, Copy)]
struct ChangeParams {
    is_dry_run: bool,
    is_forced: bool,
    may_forward: bool,
    deadline: Instant,
}

/// `DELETE /v1/cluster/members/{name}`.
pub(crate) async fn remove(
    (State(app), Path(name), request): MemberPath,
) -> Result<Response, ApiError> {
    let build = |_: &Bytes| Ok(MembershipChange::Remove { name: name.parse()? });
    change(&app, request, build).await
}

/// `POST /v1/cluster/members/{name}/promote`.
pub(crate) async fn promote(
    (State(app), Path(name), request): MemberPath,
) -> Result<Response, ApiError> {
    let build = |_: &Bytes| Ok(MembershipChange::Promote { name: name.parse()? });
    change(&app, request, build).await
}

/// `POST /v1/cluster/members/{name}/replace` with `{"with":"node4"}`.
pub(crate) async fn replace(
    (State(app), Path(name), request): MemberPath,
) -> Result<Response, ApiError> {
    let build = |body: &Bytes| {
        let Replacement { with } = body::parse_json_object(body, r#"{"with":"node4"}"#)?;
        Ok(MembershipChange::Replace { old: name.parse()?, new: with.parse()? })
    };
    change(&app, request, build).await
}

/// `POST /v1/cluster/transfer`, with `{"to":"node2"}` or without a body.
pub(crate) async fn transfer_leadership(
    State(app): State<App>,
    request: Request,
) -> Result<Response, ApiError> {
    let app = &app;
    let (head, options, body) = read_request(app, request).await?;
    let to = if body.is_empty() {
        TransferRequest::default()
    } else {
        body::parse_json_object(&body, r#"{"to":"node2"}"#)?
    };
    let to: Option<NodeName> = to.to.map(|name| name.parse()).transpose()?;
    if let Served::Forwarded(response) = route(app, &head, &body, options).await? {
        return Ok(response);
    }
    let status = app.store.status();
    let from = app.node_info.name.clone();
    let target = match &to {
        None => None,
        Some(to) => {
            let mut named = status.members.iter().filter(|member| member.name == *to).peekable();
            if named.peek().is_none() {
                let names: Vec<_> = status.members.iter().map(|m| m.name.as_str()).collect();
                let names = names.join(", ");
                let detail = format!("there is no member called {to}; the members are {names}");
                return Err(ApiError::new(ErrorCode::MemberNotFound, detail));
            }
            let Some(member) = named.find(|member| member.is_voter) else {
                let detail = format!(
                    "{to} is a learner and cannot lead; run bitacora cluster promote {to} first"
                );
                return Err(ApiError::new(ErrorCode::ChangeRefused, detail));
            };
            Some(member.node)
        }
    };
    if options.is_dry_run {
        let plan = app.store.plan_leadership_transfer(target).map_err(|_| StoreError::NoLeader)?;
        return Ok(plan_response(&plan, options, None).into_response());
    }
    if to.as_ref() == Some(&from) {
        return Ok(transfer_response(&from, &from, status.term.get()).into_response());
    }
    let next = membership::transfer_leadership(app, target, options.deadline).await?;
    Ok(transfer_response(&from, &next, app.store.status().term.get()).into_response())
}

fn transfer_response(from: &NodeName, to: &NodeName, term: u64) -> axum::Json<Transfer> {
    let change = format!("{to} leads");
    axum::Json(Transfer {
        change,
        dry_run: false,
        done: true,
        from: from.to_string(),
        leader: to.to_string(),
        term,
    })
}

async fn change(
    app: &App,
    request: Request,
    build: impl FnOnce(&Bytes) -> Result<MembershipChange, ApiError>,
) -> Result<Response, ApiError> {
    let (head, options, body) = read_request(app, request).await?;
    let change = build(&body)?;
    let access = Access::from_extensions(app, &head.extensions);
    let request = forward::Request::new(&head, body, options.deadline, options.may_forward);
    let mode = ChangeMode { is_dry_run: options.is_dry_run, is_forced: options.is_forced };
    Ok(match membership::change(app, (&request, &access), &change, mode).await? {
        Served::Local((plan, index)) => plan_response(&plan, options, index).into_response(),
        Served::Forwarded(response) => response,
    })
}

/// Parses the query of a change and reads its body.
async fn read_request(
    app: &App,
    request: Request,
) -> Result<(Parts, ChangeParams, Bytes), ApiError> {
    let (head, incoming) = request.into_parts();
    let why = "not possible for a change of the members or the leader. If a response is lost, GET \
               /v1/cluster shows whether the change was made";
    params::refuse_idempotency_key(&head.headers, why)?;
    let mut params = Params::parse(&head.uri)?;
    let options = ChangeParams {
        deadline: Instant::now() + params.timeout(CHANGE_TIMEOUT)?,
        is_dry_run: params.flag("dry_run", false)?,
        is_forced: params.flag("force", false)?,
        may_forward: params.flag("forward", true)?,
    };
    params.refuse_unknown(CHANGE_PARAMS)?;
    let body = body::read(incoming, &head, app, options.deadline).await?;
    Ok((head, options, body))
}

/// Forwards the request if another node leads.
async fn route(
    app: &App,
    head: &Parts,
    body: &Bytes,
    options: ChangeParams,
) -> Result<Served<()>, ApiError> {
    let routed = forward::Request::new(head, body.clone(), options.deadline, options.may_forward);
    forward::forward_unless_leader(app, &routed).await
}

fn plan_response(
    plan: &ChangePlan,
    options: ChangeParams,
    done: Option<Index>,
) -> axum::Json<Plan> {
    axum::Json(plan::to_json(plan, options.is_dry_run, options.is_forced, done))
}
