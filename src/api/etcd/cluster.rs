//! The Cluster service, and `MoveLeader`.

use bitacora_types::RaftId;

use super::call::Call;
use super::errors::{BAD_TRANSFEREE, MEMBER_NOT_FOUND, NOT_LEADER};
use super::proto::{
    HeaderResponse, Member, MemberListRequest, MemberListResponse, MemberRemoveRequest,
    MoveLeaderRequest, ResponseHeader,
};
use super::reply::Reply;
use super::status::Status;
use crate::api::common::plan::ChangeMode;
use crate::api::forward::Served;
use crate::api::service::membership;
use crate::store::{MembershipChange, Role};

pub(super) async fn list(
    call: Call,
    request: MemberListRequest,
) -> Result<Reply<MemberListResponse>, Status> {
    if request.linearizable {
        call.read_barrier().await?;
    }
    Ok(Reply::new(member_list(&call)))
}

/// Like `bitacora cluster remove`: refuses a change that would stop writes.
pub(super) async fn remove(
    call: Call,
    request: MemberRemoveRequest,
) -> Result<Reply<MemberListResponse>, Status> {
    call.read_barrier().await?;
    let status = call.app.store.status();
    let member = status
        .member(RaftId::new(request.id))
        .ok_or(MEMBER_NOT_FOUND)?;
    let change = MembershipChange::Remove {
        name: member.name.clone(),
    };
    let request = call.to_forward();
    let mode = ChangeMode::default();
    match membership::change(&call.app, &request, &call.access, &change, mode).await? {
        Served::Local(_) => Ok(Reply::new(member_list(&call))),
        Served::Forwarded(response) => Ok(Reply::Encoded(response)),
    }
}

/// As in etcd, only the leader serves this call.
pub(super) async fn move_leader(
    call: Call,
    request: MoveLeaderRequest,
) -> Result<Reply<HeaderResponse>, Status> {
    let status = call.app.store.status();
    let target = RaftId::new(request.target_id);
    if status.role != Role::Leader {
        return Err(NOT_LEADER.into());
    }
    if !status.member(target).is_some_and(|member| member.is_voter) {
        return Err(BAD_TRANSFEREE.into());
    }
    if target != call.app.store.identity().node {
        membership::transfer_leadership(&call.app, Some(target), call.deadline).await?;
    }
    Ok(Reply::new(HeaderResponse::default()))
}

fn member_list(call: &Call) -> MemberListResponse {
    let app = &call.app;
    let members = app.store.status().members;
    let members = members.iter().map(|member| Member {
        id: member.node.get(),
        name: member.name.as_str().to_owned(),
        peer_ur_ls: vec![member.url.to_string()],
        client_ur_ls: vec![app.auth.client_url(&member.client_url)],
        is_learner: !member.is_voter,
    });
    let members = members.collect();
    // Only this response has no revision.
    let header = Some(ResponseHeader {
        revision: 0,
        ..call.header()
    });
    MemberListResponse { header, members }
}
