//! Membership changes and leadership transfer. With `dry_run`, the response only reports the plan.

use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bitacora_types::{Index, NodeName, NodeUrl};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::api::App;
use crate::api::common::auth::access::Access;
use crate::api::common::body;
use crate::api::common::error::ApiError;
use crate::api::common::forward::{self, Served};
use crate::api::common::params::{self, Param, ParamKind, Params};
use crate::api::common::plan::{self, PlanJson};
use crate::api::common::route::RETRY_DELAY;
use crate::store::{
    ChangeError, ChangePlan, ErrorCode, InviteError, MembershipChange, StoreError, TransferError,
    WriteOutcome,
};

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

/// A completed transfer of leadership.
#[derive(Serialize, JsonSchema)]
pub(crate) struct HandOver {
    change: String,
    dry_run: bool,
    done: bool,
    from: NodeName,
    leader: NodeName,
    term: u64,
}

/// `DELETE /v1/cluster/members/{name}`.
pub(crate) async fn remove(
    (State(app), Path(name), request): MemberPath,
) -> Result<Response, ApiError> {
    let build = |_: &Bytes| Ok(MembershipChange::Remove { name: name.parse()? });
    change(&app, request, build).await.map_err(ApiError::with_default_outcome)
}

/// `POST /v1/cluster/members/{name}/promote`.
pub(crate) async fn promote(
    (State(app), Path(name), request): MemberPath,
) -> Result<Response, ApiError> {
    let build = |_: &Bytes| Ok(MembershipChange::Promote { name: name.parse()? });
    change(&app, request, build).await.map_err(ApiError::with_default_outcome)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplaceRequest {
    with: String,
}

/// `POST /v1/cluster/members/{name}/replace` with `{"with":"node4"}`.
pub(crate) async fn replace(
    (State(app), Path(name), request): MemberPath,
) -> Result<Response, ApiError> {
    let build = |body: &Bytes| {
        let ReplaceRequest { with } = body::parse_json_object(body, r#"{"with":"node4"}"#)?;
        Ok(MembershipChange::Replace { old: name.parse()?, new: with.parse()? })
    };
    change(&app, request, build).await.map_err(ApiError::with_default_outcome)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddRequest {
    url: String,
    #[serde(default)]
    learner: bool,
}

/// `POST /v1/cluster/members` with `{"url":"http://host4:5000"}`.
pub(crate) async fn add(State(app): State<App>, request: Request) -> Result<Response, ApiError> {
    perform_add(&app, request).await.map_err(ApiError::with_default_outcome)
}

async fn perform_add(app: &App, request: Request) -> Result<Response, ApiError> {
    let (head, options, body) = read_request(app, request).await?;
    let AddRequest { url, learner } =
        body::parse_json_object(&body, r#"{"url":"http://host4:5000"}"#)?;
    let url: NodeUrl = url.parse()?;
    if let Served::Forwarded(response) = route(app, &head, &body, options).await? {
        return Ok(response);
    }
    let joiner = app.store.cluster().identify_unjoined_node(&url).await?;
    let change = MembershipChange::Add { name: joiner.name.clone(), is_learner: learner };
    let plan = app.store.cluster().plan_change(&change, options.deadline).await?;
    if options.is_dry_run {
        return Ok(plan_response(&plan, options, None).into_response());
    }
    if !plan.is_allowed(options.is_forced) {
        return Err(ChangeError::Refused(Box::new(plan)).into());
    }
    let index = app.store.cluster().invite(&joiner, learner, options.deadline).await?;
    Ok(plan_response(&plan, options, Some(index)).into_response())
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct TransferRequest {
    to: Option<String>,
}

/// `POST /v1/cluster/transfer`, with `{"to":"node2"}` or without a body.
pub(crate) async fn transfer_leadership(
    State(app): State<App>,
    request: Request,
) -> Result<Response, ApiError> {
    perform_transfer(&app, request).await.map_err(ApiError::with_default_outcome)
}

async fn perform_transfer(app: &App, request: Request) -> Result<Response, ApiError> {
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
                return Err(ApiError::new(ErrorCode::NoSuchMember, detail));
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
    match app.store.transfer_leadership(target, options.deadline).await {
        Ok(next) => {
            let status = app.store.status();
            let next = status.member(next).map_or(&from, |member| &member.name);
            Ok(transfer_response(&from, next, status.term.get()).into_response())
        }
        // Leadership has already moved to another node.
        Err(TransferError::NotLeader) => Err(StoreError::NoLeader.into()),
        Err(why @ TransferError::Timeout) => {
            Err(ApiError::new(ErrorCode::Timeout, why.to_string())
                .with_outcome(WriteOutcome::Unknown))
        }
        Err(
            why @ (TransferError::NotAVoter(_)
            | TransferError::NoEligibleVoter
            | TransferError::InProgress
            | TransferError::Reelected),
        ) => Err(ApiError::new(ErrorCode::ChangeRefused, format!("{why}; {from} still leads"))),
    }
}

fn transfer_response(from: &NodeName, to: &NodeName, term: u64) -> axum::Json<HandOver> {
    let change = format!("{to} leads");
    axum::Json(HandOver {
        change,
        dry_run: false,
        done: true,
        from: from.clone(),
        leader: to.clone(),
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
    let mut may_be_applied = false;
    loop {
        match route(app, &head, &body, options).await {
            Ok(Served::Local(())) if may_be_applied => {}
            Ok(Served::Local(())) => {
                Access::from_extensions(app, &head.extensions).revalidate(app)?;
            }
            Ok(Served::Forwarded(response)) if response.status().is_success() => {
                return Ok(response);
            }
            // This node has already proposed the change. Another node's response, such as "no
            // leader" or "no such member", does not show whether the change was made.
            _ if may_be_applied => return Err(ChangeError::Deposed.into()),
            Ok(Served::Forwarded(response)) => return Ok(response),
            Err(error) => return Err(error),
        }
        let done = if options.is_dry_run {
            let plan = app.store.cluster().plan_change(&change, options.deadline).await;
            plan.map(|plan| plan_response(&plan, options, None))
        } else {
            let changed = app
                .store
                .cluster()
                .change_membership(&change, options.is_forced, options.deadline)
                .await;
            changed.map(|changed| plan_response(&changed.plan, options, Some(changed.index)))
        };
        let is_in_time = Instant::now() + RETRY_DELAY < options.deadline;
        match done {
            // This node may have transferred leadership because the change removes it. The next
            // leader decides.
            Err(error @ (ChangeError::NotLeader | ChangeError::Deposed)) if is_in_time => {
                may_be_applied |= matches!(error, ChangeError::Deposed);
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(_) if may_be_applied => return Err(ChangeError::Deposed.into()),
            done => return Ok(done?.into_response()),
        }
    }
}

/// Parses the query of a change and reads its body.
async fn read_request(
    app: &App,
    request: Request,
) -> Result<(Parts, ChangeParams, Bytes), ApiError> {
    let (head, incoming) = request.into_parts();
    let why = "not possible for a change of the members or the leader. If a response is lost, GET \
               /v1/cluster/members shows whether the change was made";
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
) -> axum::Json<PlanJson> {
    axum::Json(plan::to_json(plan, options.is_dry_run, options.is_forced, done))
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        let text = error.to_string();
        match error {
            ChangeError::NotLeader => StoreError::NoLeader.into(),
            ChangeError::InProgress => Self::new(ErrorCode::ChangeInProgress, text)
                .with_retry_after(Duration::from_secs(1)),
            ChangeError::NoSuchMember(_) => Self::new(ErrorCode::NoSuchMember, text),
            // Leadership may still move, but the members did not change.
            ChangeError::TransferFailed(TransferError::Timeout) => {
                Self::new(ErrorCode::Timeout, text).with_outcome(WriteOutcome::NotApplied)
            }
            ChangeError::TransferFailed(_) | ChangeError::OldRelease => {
                Self::new(ErrorCode::ChangeRefused, text)
            }
            ChangeError::Refused(plan) => {
                let may_be_forced = plan.is_allowed(true);
                let hint = if may_be_forced { "; to do it anyway, add force=true" } else { "" };
                Self::new(ErrorCode::ChangeRefused, format!("{text}{hint}"))
                    .with_extensions(|it| it.plan = Some(plan::to_json(&plan, false, false, None)))
            }
            ChangeError::Unknown(_) | ChangeError::Deposed => {
                Self::new(ErrorCode::Timeout, text).with_outcome(WriteOutcome::Unknown)
            }
        }
    }
}

impl From<InviteError> for ApiError {
    fn from(error: InviteError) -> Self {
        let text = error.to_string();
        match error {
            InviteError::Timeout(_) => {
                Self::new(ErrorCode::Timeout, text).with_outcome(WriteOutcome::Unknown)
            }
            InviteError::Unreachable { .. }
            | InviteError::AlreadyMember(_)
            | InviteError::OtherCluster { .. }
            | InviteError::LoopbackMember(_)
            | InviteError::Declined { .. } => Self::new(ErrorCode::ChangeRefused, text),
        }
    }
}
