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
use crate::api::common::params::{self, Kind, Param, Params};
use crate::api::common::plan::{self, PlanJson};
use crate::store::{
    Change, ChangeError, ErrorCode, HandOverError, InviteError, Plan, StoreError, WriteOutcome,
};

/// Default `timeout=` of a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Parameters of all changes.
pub(crate) const CHANGE: &[Param] = &[
    params::timeout("10s"),
    Param::new("dry_run", Kind::Flag(false), "Only reports what would change."),
    Param::new("force", Kind::Flag(false), "Allows a change that stops writes."),
    params::FORWARD,
];

/// What a handler gets if the path names a member.
type MemberPath = (State<App>, Path<String>, Request);

/// The query parameters of a change.
#[derive(Debug, Clone, Copy)]
struct ChangeParams {
    is_dry: bool,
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
    let build = |_: &Bytes| Ok(Change::Remove { name: name.parse()? });
    change(&app, request, build).await.map_err(ApiError::of_write)
}

/// `POST /v1/cluster/members/{name}/promote`.
pub(crate) async fn promote(
    (State(app), Path(name), request): MemberPath,
) -> Result<Response, ApiError> {
    let build = |_: &Bytes| Ok(Change::Promote { name: name.parse()? });
    change(&app, request, build).await.map_err(ApiError::of_write)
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
        let ReplaceRequest { with } = body::object(body, r#"{"with":"node4"}"#)?;
        Ok(Change::Replace { old: name.parse()?, new: with.parse()? })
    };
    change(&app, request, build).await.map_err(ApiError::of_write)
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
    perform_add(&app, request).await.map_err(ApiError::of_write)
}

async fn perform_add(app: &App, request: Request) -> Result<Response, ApiError> {
    let (head, asked, body) = take(app, request).await?;
    let AddRequest { url, learner } = body::object(&body, r#"{"url":"http://host4:5000"}"#)?;
    let url: NodeUrl = url.parse()?;
    if let Served::Elsewhere(response) = route(app, &head, &body, asked).await? {
        return Ok(response);
    }
    let visitor = app.store.cluster().visitor(&url).await?;
    let change = Change::Add { name: visitor.name.clone(), is_learner: learner };
    let plan = app.store.cluster().plan(&change, asked.deadline).await?;
    if asked.is_dry {
        return Ok(document(&plan, asked, None).into_response());
    }
    if !plan.is_allowed(asked.is_forced) {
        return Err(ChangeError::Refused(Box::new(plan)).into());
    }
    let index = app.store.cluster().invite(&visitor, learner, asked.deadline).await?;
    Ok(document(&plan, asked, Some(index)).into_response())
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct TransferRequest {
    to: Option<String>,
}

/// `POST /v1/cluster/transfer`, with `{"to":"node2"}` or without a body.
pub(crate) async fn transfer(
    State(app): State<App>,
    request: Request,
) -> Result<Response, ApiError> {
    perform_transfer(&app, request).await.map_err(ApiError::of_write)
}

async fn perform_transfer(app: &App, request: Request) -> Result<Response, ApiError> {
    let (head, asked, body) = take(app, request).await?;
    let to = if body.is_empty() {
        TransferRequest::default()
    } else {
        body::object(&body, r#"{"to":"node2"}"#)?
    };
    let to: Option<NodeName> = to.to.map(|name| name.parse()).transpose()?;
    if let Served::Elsewhere(response) = route(app, &head, &body, asked).await? {
        return Ok(response);
    }
    let status = app.store.status();
    let from = app.me.name.clone();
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
    if asked.is_dry {
        let plan = app.store.plan_hand_over(target).map_err(|_| StoreError::NoLeader)?;
        return Ok(document(&plan, asked, None).into_response());
    }
    if to.as_ref() == Some(&from) {
        return Ok(handed_over(&from, &from, status.term.get()).into_response());
    }
    match app.store.hand_over(target, asked.deadline).await {
        Ok(next) => {
            let status = app.store.status();
            let next = status.member(next).map_or(&from, |member| &member.name);
            Ok(handed_over(&from, next, status.term.get()).into_response())
        }
        // Leadership has already moved to another node.
        Err(HandOverError::NotLeader) => Err(StoreError::NoLeader.into()),
        Err(why @ HandOverError::Late) => {
            Err(ApiError::new(ErrorCode::Timeout, why.to_string()).outcome(WriteOutcome::Unknown))
        }
        Err(
            why @ (HandOverError::NotAVoter(_)
            | HandOverError::NobodyFit
            | HandOverError::UnderWay
            | HandOverError::ElectedAgain),
        ) => Err(ApiError::new(ErrorCode::ChangeRefused, format!("{why}; {from} still leads"))),
    }
}

fn handed_over(from: &NodeName, to: &NodeName, term: u64) -> axum::Json<HandOver> {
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
    build: impl FnOnce(&Bytes) -> Result<Change, ApiError>,
) -> Result<Response, ApiError> {
    let (head, asked, body) = take(app, request).await?;
    let change = build(&body)?;
    let mut may_be_done = false;
    loop {
        match route(app, &head, &body, asked).await {
            Ok(Served::Here(())) if may_be_done => {}
            Ok(Served::Here(())) => Access::of(app, &head.extensions).check_again(app)?,
            Ok(Served::Elsewhere(response)) if response.status().is_success() => {
                return Ok(response);
            }
            // This node has already proposed the change. Another node's response, such as "no leader"
            // or "no such member", does not show whether the change was made.
            _ if may_be_done => return Err(ChangeError::Deposed.into()),
            Ok(Served::Elsewhere(response)) => return Ok(response),
            Err(error) => return Err(error),
        }
        let done = if asked.is_dry {
            let plan = app.store.cluster().plan(&change, asked.deadline).await;
            plan.map(|plan| document(&plan, asked, None))
        } else {
            let changed =
                app.store.cluster().change(&change, asked.is_forced, asked.deadline).await;
            changed.map(|changed| document(&changed.plan, asked, Some(changed.index)))
        };
        let is_in_time = Instant::now() + forward::RETRY < asked.deadline;
        match done {
            // This node may have transferred leadership because the change removes it. The next leader
            // decides.
            Err(error @ (ChangeError::NotLeader | ChangeError::Deposed)) if is_in_time => {
                may_be_done |= matches!(error, ChangeError::Deposed);
                tokio::time::sleep(forward::RETRY).await;
            }
            Err(_) if may_be_done => return Err(ChangeError::Deposed.into()),
            done => return Ok(done?.into_response()),
        }
    }
}

/// Parses the query of a change and reads its body.
async fn take(app: &App, request: Request) -> Result<(Parts, ChangeParams, Bytes), ApiError> {
    let (head, incoming) = request.into_parts();
    let why = "not possible for a change of the members or the leader. If a response is lost, GET \
               /v1/cluster/members shows whether the change was made";
    params::no_write_id(&head.headers, why)?;
    let mut params = Params::parse(&head.uri)?;
    let asked = ChangeParams {
        deadline: Instant::now() + params.timeout(CHANGE_TIMEOUT)?,
        is_dry: params.flag("dry_run", false)?,
        is_forced: params.flag("force", false)?,
        may_forward: params.flag("forward", true)?,
    };
    params.finish(CHANGE)?;
    let body = body::read(incoming, &head, app, asked.deadline).await?;
    Ok((head, asked, body))
}

/// Forwards the request if another node leads.
async fn route(
    app: &App,
    head: &Parts,
    body: &Bytes,
    asked: ChangeParams,
) -> Result<Served<()>, ApiError> {
    let routed = forward::Request::new(head, body.clone(), asked.deadline, asked.may_forward);
    forward::route(app, &routed).await
}

fn document(plan: &Plan, asked: ChangeParams, done: Option<Index>) -> axum::Json<PlanJson> {
    axum::Json(plan::to_json(plan, asked.is_dry, asked.is_forced, done))
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        let text = error.to_string();
        match error {
            ChangeError::NotLeader => StoreError::NoLeader.into(),
            ChangeError::InProgress => {
                Self::new(ErrorCode::ChangeInProgress, text).retry_after(Duration::from_secs(1))
            }
            ChangeError::NoSuchMember(_) => Self::new(ErrorCode::NoSuchMember, text),
            // Leadership may still move, but the members did not change.
            ChangeError::CannotHandOver(HandOverError::Late) => {
                Self::new(ErrorCode::Timeout, text).outcome(WriteOutcome::NotApplied)
            }
            ChangeError::CannotHandOver(_) | ChangeError::OldRelease => {
                Self::new(ErrorCode::ChangeRefused, text)
            }
            ChangeError::Refused(plan) => {
                let may_be_forced = plan.is_allowed(true);
                let hint = if may_be_forced { "; to do it anyway, add force=true" } else { "" };
                Self::new(ErrorCode::ChangeRefused, format!("{text}{hint}"))
                    .with(|it| it.plan = Some(plan::to_json(&plan, false, false, None)))
            }
            ChangeError::Unknown(_) | ChangeError::Deposed => {
                Self::new(ErrorCode::Timeout, text).outcome(WriteOutcome::Unknown)
            }
        }
    }
}

impl From<InviteError> for ApiError {
    fn from(error: InviteError) -> Self {
        let text = error.to_string();
        match error {
            InviteError::Late(_) => {
                Self::new(ErrorCode::Timeout, text).outcome(WriteOutcome::Unknown)
            }
            InviteError::Silent { .. }
            | InviteError::Member(_)
            | InviteError::Elsewhere { .. }
            | InviteError::Hidden(_)
            | InviteError::Declined { .. } => Self::new(ErrorCode::ChangeRefused, text),
        }
    }
}
