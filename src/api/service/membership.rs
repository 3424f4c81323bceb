//! Changes the members and transfers leadership, for both APIs.

use std::time::Duration;

use bitacora_types::{Index, NodeName, RaftId};
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::auth::access::Access;
use crate::api::common::error::ApiError;
use crate::api::common::plan::{self, ChangeMode};
use crate::api::forward::route::RETRY_DELAY;
use crate::api::forward::{self, Served};
use crate::store::{
    ChangeError, ChangePlan, ErrorCode, Force, MembershipChange, StoreError, TransferError,
    WriteOutcome,
};

/// What a change has done, or would do.
pub(crate) struct ChangeReport {
    pub plan: ChangePlan,
    /// The index of its entry; `None` after a dry run.
    pub applied_at: Option<Index>,
}

/// Makes a change if this node leads, or forwards `request`.
///
/// # Errors
/// The request reaches no leader, the token has become invalid, or the change is refused or not
/// committed in time. If this node has proposed the change and then lost leadership, any failure
/// has the outcome `unknown`.
pub(crate) async fn change(
    app: &App,
    request: &forward::Request<'_>,
    access: &Access,
    change: &MembershipChange,
    mode: ChangeMode,
) -> Result<Served<ChangeReport>, ApiError> {
    let deadline = request.deadline;
    // Set once this node has proposed the change and lost leadership before it knew the result.
    let mut may_be_applied = false;
    loop {
        match forward::forward_unless_leader(app, request).await {
            Ok(Served::Local(())) if may_be_applied => {}
            Ok(Served::Local(())) => access.revalidate(app)?,
            Ok(Served::Forwarded(response)) if response.status().is_success() => {
                return Ok(Served::Forwarded(response));
            }
            // This node has already proposed the change. Another node's response, such as "no
            // leader" or "no such member", does not show whether the change was made.
            _ if may_be_applied => return Err(ChangeError::Deposed.into()),
            Ok(Served::Forwarded(response)) => return Ok(Served::Forwarded(response)),
            Err(error) => return Err(error),
        }

        let result = change_locally(app, change, mode, deadline).await;
        let has_time_to_retry = Instant::now() + RETRY_DELAY < deadline;
        match result {
            // This node may have transferred leadership because the change removes it. The next
            // leader decides.
            Err(error @ (ChangeError::NotLeader | ChangeError::Deposed)) if has_time_to_retry => {
                may_be_applied |= matches!(error, ChangeError::Deposed);
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(_) if may_be_applied => return Err(ChangeError::Deposed.into()),
            result => return Ok(Served::Local(result?)),
        }
    }
}

/// Plans or makes a change on this node, which must lead.
async fn change_locally(
    app: &App,
    change: &MembershipChange,
    mode: ChangeMode,
    deadline: Instant,
) -> Result<ChangeReport, ChangeError> {
    let cluster = app.store.cluster();
    if mode.is_dry_run {
        let plan = cluster.plan_change(change, deadline).await?;
        return Ok(ChangeReport {
            plan,
            applied_at: None,
        });
    }
    let changed = cluster
        .change_membership(change, mode.force(), deadline)
        .await?;
    Ok(ChangeReport {
        plan: changed.plan,
        applied_at: Some(changed.index),
    })
}

/// Transfers leadership from this node, to `target` or to the best voter. Returns the new leader.
///
/// # Errors
/// `no_leader` if this node does not lead, `timeout` if the transfer has not ended by the deadline,
/// and `change_refused` if this node still leads for another reason.
pub(crate) async fn transfer_leadership(
    app: &App,
    target: Option<RaftId>,
    deadline: Instant,
) -> Result<NodeName, ApiError> {
    let from = &app.node_info.name;
    match app.store.transfer_leadership(target, deadline).await {
        Ok(next) => {
            let status = app.store.status();
            Ok(status
                .member(next)
                .map_or(from, |member| &member.name)
                .clone())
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
            | TransferError::Unfit { .. }
            | TransferError::InProgress
            | TransferError::Reelected),
        ) => Err(ApiError::new(
            ErrorCode::ChangeRefused,
            format!("{why}; {from} still leads"),
        )),
    }
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        let text = error.to_string();
        match error {
            ChangeError::NotLeader => StoreError::NoLeader.into(),
            ChangeError::InProgress => Self::new(ErrorCode::ChangeInProgress, text)
                .with_retry_after(Duration::from_secs(1)),
            ChangeError::MemberNotFound(_) => Self::new(ErrorCode::MemberNotFound, text),
            // Leadership may still move, but the members did not change.
            ChangeError::TransferFailed(TransferError::Timeout) => {
                Self::new(ErrorCode::Timeout, text).with_outcome(WriteOutcome::NotApplied)
            }
            ChangeError::TransferFailed(_) => Self::new(ErrorCode::ChangeRefused, text),
            ChangeError::Refused(plan) => {
                let may_be_forced = plan.is_allowed(Force::Yes);
                let hint = if may_be_forced {
                    "; to do it anyway, add force=true"
                } else {
                    ""
                };
                let plan = plan::to_json(&plan, ChangeMode::default(), None);
                Self::new(ErrorCode::ChangeRefused, format!("{text}{hint}"))
                    .with_extensions(|fields| fields.plan = Some(plan))
            }
            ChangeError::Unknown(_) | ChangeError::Deposed => {
                Self::new(ErrorCode::Timeout, text).with_outcome(WriteOutcome::Unknown)
            }
        }
    }
}
