//! Scrubs the files of the state, and repairs damaged tables with records from the other members.
//!
//! # Invariants
//! - A node whose state may be wrong gives no records: its numbers may mean other values.
//! - Damage fences a node only if it blocks applying, and a majority has continued without it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bitacora_peer::{Message, PeerError, Refusal, RefusalReason, Rpc, envelope};
use bitacora_storage::{RecordsRequest, RecordsResponse, Repair, ScrubbedFile};
use bitacora_tasks::OnError;
use bitacora_types::Index;
use bytes::Bytes;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use crate::raft::{BlockedApply, Raft};
use crate::{Consensus, Member};

/// The scrub reads 10 GiB in 90 minutes, and pauses after each pass.
const SCRUB_BYTES_PER_MS: u64 = 2000;
const SCRUB_PAUSE: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after an incomplete repair doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// After so many repairs in vain, the other members no longer have the value that an entry needs.
const ATTEMPTS_BEFORE_FENCING: u32 = 8;

const _: () = assert!(RecordsResponse::MAX_BYTES <= bitacora_peer::RESPONSE_MAX_BYTES);

impl Consensus {
    pub(super) fn spawn_repair_task(&self) {
        let raft = self.raft.clone();
        let tasks = &self.raft.context().tasks;
        tasks.spawn_until_stopped("storage-repair", OnError::StopNode, async move {
            // Cancel-safe: the node stops.
            tokio::select! {
                () = scrub(&raft) => Ok(()),
                failed = repair_when_damaged(&raft) => failed,
            }
        });
    }
}

async fn scrub(raft: &Raft) {
    loop {
        // New files would keep a pass from ever ending.
        let mut next = 0;
        let last = raft.storage().last_file_number();
        while next <= last {
            let storage = raft.storage().clone();
            let scrubbed = raft
                .context()
                .tasks
                .spawn_blocking("storage-scrub", move || storage.scrub(next));
            let Ok(Some(ScrubbedFile { number, bytes })) = scrubbed.await else {
                break;
            };
            next = number + 1;
            sleep(Duration::from_millis(bytes / SCRUB_BYTES_PER_MS)).await;
        }
        sleep(SCRUB_PAUSE).await;
    }
}

async fn repair_when_damaged(raft: &Raft) -> io::Result<()> {
    let mut known = (Vec::new(), None);
    let mut pause = POLL_INTERVAL;
    let mut due = Instant::now();
    let mut attempts = 0;
    loop {
        sleep(POLL_INTERVAL).await;
        let found = (raft.storage().damaged_tables(), raft.blocked_apply());
        if found != known {
            known = found;
            pause = POLL_INTERVAL;
            attempts = 0;
        } else if Instant::now() < due {
            continue;
        }
        let mut has_space = true;
        for file in &known.0 {
            has_space &= repair(raft, *file).await?;
        }
        if pause == POLL_INTERVAL && !raft.storage().damaged_tables().is_empty() {
            // Otherwise a restart would replay entries that have read these values.
            raft.trigger_snapshot().await;
        }
        if let Some(why @ BlockedApply::Damaged(index)) = known.1
            && has_space
            && has_majority_applied(raft, index).await
        {
            attempts += 1;
            if attempts == ATTEMPTS_BEFORE_FENCING {
                raft.divergence()
                    .fence(&format!("{why}, and that no member has any more"), None);
            }
        }
        pause = BACKOFF_MAX.min(2 * pause);
        due = Instant::now() + pause;
    }
}

/// False if the disk has no room for the new table.
async fn repair(raft: &Raft, file: u64) -> io::Result<bool> {
    let storage = raft.storage().clone();
    let started = raft
        .context()
        .tasks
        .spawn_blocking("storage-repair", move || storage.start_repair(file));
    let Some(mut repair) = started.await.map_err(io::Error::other)? else {
        return Ok(true);
    };
    // The leader is the member that is most likely to respond.
    let leader = raft.status().leader;
    let mut members = other_members(raft);
    members.sort_by_key(|member| Some(member.node) != leader);
    for member in members {
        if let Err(error) = fetch(raft, &member, &mut repair).await {
            tracing::warn!(
                event = "repair_fetch_failed",
                peer = %member.name,
                %error,
                "cannot fetch the records of a damaged table from this member"
            );
        }
    }
    Ok(raft
        .write_storage("storage-repair", move |it| it.finish_repair(&repair))
        .await?
        .is_some())
}

fn other_members(raft: &Raft) -> Vec<Arc<Member>> {
    let me = raft.context().me.node;
    raft.members()
        .iter()
        .filter(|member| member.node != me)
        .cloned()
        .collect()
}

/// Asks one member for each record that is still missing.
async fn fetch(raft: &Raft, member: &Member, repair: &mut Repair) -> Result<(), PeerError> {
    let invalid = || PeerError::Broken("it has no records, or a wrong checksum".to_owned());
    let mut next = 0;
    while let Some(request) = repair.request(next) {
        let response = call(raft, member, &request).await?;
        next = repair.add(&request, response).ok_or_else(invalid)?;
    }
    Ok(())
}

async fn has_majority_applied(raft: &Raft, index: Index) -> bool {
    let mut ahead = Vec::new();
    for member in other_members(raft) {
        // A member that does not respond does not count.
        let response = call(raft, &member, &RecordsRequest::default()).await;
        if response.is_ok_and(|response| response.next_index > index.get()) {
            ahead.push(member.node);
        }
    }
    raft.is_quorum(|node| ahead.contains(&node))
}

async fn call(
    raft: &Raft,
    member: &Member,
    request: &RecordsRequest,
) -> Result<RecordsResponse, PeerError> {
    let context = raft.context();
    let body = envelope::seal(context.me, member.node, &request.encode_to_vec());
    let message = Message::new(Rpc::Records, body);
    let response = context
        .transport
        .call(&member.url, message, REQUEST_TIMEOUT)
        .await?;
    RecordsResponse::decode(response).map_err(|error| PeerError::Broken(error.to_string()))
}

/// Handles the request of another node for values or changes.
pub(super) async fn handle_records(raft: &Raft, body: Bytes) -> Result<Bytes, Refusal> {
    let request = RecordsRequest::decode(body)
        .map_err(|error| Refusal::new(RefusalReason::Malformed, error))?;
    if raft.divergence().is_suspect() {
        return Err(Refusal::new(
            RefusalReason::NotReady,
            "the state of this node may be wrong",
        ));
    }
    let storage = raft.storage().clone();
    let view = raft.view().blocking();
    let read = move || storage.read_records(&view, &request).encode_to_vec().into();
    let response = raft
        .context()
        .tasks
        .spawn_blocking("storage-records", read)
        .await;
    response.map_err(|error| Refusal::new(RefusalReason::NotReady, error))
}
