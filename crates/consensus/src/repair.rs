//! Scrubs the files of the state, and repairs damaged tables with records from the other members.
//!
//! # Invariants
//! - A node whose state may be wrong serves no records: its record ids may refer to other values.
//! - Damage fences a node only if it blocks applying, and a majority has continued without it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bitacora_peer::{Message, PeerError, Refusal, RefusalReason, Rpc, envelope};
use bitacora_tables::{RecordsRequest, RecordsResponse, Repair, ScrubbedFile, Storage};
use bitacora_tasks::OnError;
use bitacora_types::Index;
use bytes::Bytes;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use crate::raft::{BlockedApply, Raft};
use crate::{Consensus, Member};

/// The speed of the scrub: 10 GiB in 90 minutes.
const SCRUB_BYTES_PER_MS: u64 = 2000;
/// The pause between two passes of the scrub.
const SCRUB_PAUSE: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after an incomplete repair doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// After this many failed repairs, the node concludes that no other member still has the value that
/// the blocked entry needs.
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

/// Verifies all files of the state, pass after pass. The storage records any damage.
async fn scrub(raft: &Raft) {
    let tasks = &raft.context().tasks;
    loop {
        // Files that are created during a pass wait for the next one. Otherwise it might never end.
        let last_file = raft.storage().last_file_number();
        let mut next_file = 0;
        while next_file <= last_file {
            let storage = raft.storage().clone();
            let scrubbed = tasks.spawn_blocking("storage-scrub", move || storage.scrub(next_file));
            // The task fails only after a panic, or when the runtime shuts down.
            let Ok(Some(ScrubbedFile { number, bytes })) = scrubbed.await else {
                break;
            };
            next_file = number + 1;
            sleep(Duration::from_millis(bytes / SCRUB_BYTES_PER_MS)).await;
        }
        sleep(SCRUB_PAUSE).await;
    }
}

/// What is known to be damaged on this node at one moment.
#[derive(Default, PartialEq, Eq)]
struct Damage {
    /// The file numbers of the damaged tables.
    tables: Vec<u64>,
    blocked_apply: Option<BlockedApply>,
}

/// How an attempt to repair a table has ended.
#[derive(PartialEq, Eq)]
enum RepairAttempt {
    /// Nothing more can be done now. The table is still damaged if no member had its records.
    Finished,
    /// The disk has no space for the new table.
    NoSpace,
}

/// Repairs new damage at once, and retries with a backoff while the same damage remains.
async fn repair_when_damaged(raft: &Raft) -> io::Result<()> {
    let mut damage = Damage::default();
    let mut backoff = POLL_INTERVAL;
    let mut retry_at = Instant::now();
    let mut failed_attempts = 0;
    loop {
        sleep(POLL_INTERVAL).await;
        let current = Damage {
            tables: raft.storage().damaged_tables(),
            blocked_apply: raft.blocked_apply(),
        };
        if current != damage {
            damage = current;
            backoff = POLL_INTERVAL;
            failed_attempts = 0;
        } else if Instant::now() < retry_at {
            continue;
        }

        let mut has_space = true;
        for file in &damage.tables {
            if repair_table(raft, *file).await? == RepairAttempt::NoSpace {
                has_space = false;
            }
        }

        let is_first_attempt = backoff == POLL_INTERVAL;
        if is_first_attempt && !raft.storage().damaged_tables().is_empty() {
            // Without a new snapshot, a restart would replay entries that read the damaged values.
            raft.trigger_snapshot().await;
        }

        // The node gives up only if the damage blocks applying, the repair did not merely lack
        // space, and a majority has applied the entry, so the cluster works without this node.
        if let Some(blocked @ BlockedApply::Damaged(index)) = damage.blocked_apply
            && has_space
            && has_majority_applied(raft, index).await
        {
            failed_attempts += 1;
            if failed_attempts == ATTEMPTS_BEFORE_FENCING {
                let reason = format!("{blocked}, and that no member has any more");
                raft.divergence().fence(&reason, None);
            }
        }

        backoff = BACKOFF_MAX.min(2 * backoff);
        retry_at = Instant::now() + backoff;
    }
}

/// Fetches the damaged records of a table from the other members, and rewrites the table.
async fn repair_table(raft: &Raft, file: u64) -> io::Result<RepairAttempt> {
    let storage = raft.storage().clone();
    let started = raft
        .context()
        .tasks
        .spawn_blocking("storage-repair", move || storage.start_repair(file));
    let Some(mut repair) = started.await.map_err(io::Error::other)? else {
        return Ok(RepairAttempt::Finished);
    };

    // The leader is the member that is most likely to respond.
    let leader = raft.status().leader;
    let mut members = other_members(raft);
    members.sort_by_key(|member| Some(member.node) != leader);
    gather_records(raft, &members, &mut repair).await?;

    let finish = move |storage: &Storage| storage.finish_repair(&repair);
    match raft.write_storage("storage-repair", finish).await? {
        Some(_) => Ok(RepairAttempt::Finished),
        None => Ok(RepairAttempt::NoSpace),
    }
}

fn other_members(raft: &Raft) -> Vec<Arc<Member>> {
    let me = raft.context().me.node;
    raft.members()
        .iter()
        .filter(|member| member.node != me)
        .cloned()
        .collect()
}

/// Asks the members for the missing records, and this node for what its damage has left.
async fn gather_records(
    raft: &Raft,
    members: &[Arc<Member>],
    repair: &mut Repair,
) -> io::Result<()> {
    loop {
        let before = repair.first_request();
        if repair.is_history() && !raft.divergence().is_suspect() {
            fetch_records(repair, |request| read_own_records(raft, request)).await?;
        }
        for member in members {
            let ask = |request| request_records(raft, member, request);
            if let Err(error) = fetch_records(repair, ask).await {
                tracing::warn!(
                    event = "repair_fetch_failed",
                    peer = %member.name,
                    %error,
                    "cannot fetch the records of a damaged table from this member"
                );
            }
        }
        if !repair.is_history() || repair.first_request() == before {
            return Ok(());
        }
    }
}

/// Asks one node for as long as it gives records.
async fn fetch_records<E, F>(
    repair: &mut Repair,
    ask: impl Fn(RecordsRequest) -> F,
) -> Result<(), E>
where
    F: Future<Output = Result<RecordsResponse, E>>,
{
    let mut next = repair.first_request();
    while let Some(request) = next {
        let response = ask(request.clone()).await?;
        if !repair.add(&request, response) {
            break;
        }
        next = repair.next_request();
    }
    Ok(())
}

async fn read_own_records(raft: &Raft, request: RecordsRequest) -> io::Result<RecordsResponse> {
    let storage = raft.storage().clone();
    let view = raft.view().blocking();
    let read = move || storage.read_records(&view, &request);
    let tasks = &raft.context().tasks;
    let response = tasks.spawn_blocking("storage-records", read).await;
    response.map_err(io::Error::other)
}

/// Whether a majority of the voters, not counting this node, has applied the entry at `index`.
async fn has_majority_applied(raft: &Raft, index: Index) -> bool {
    let mut ahead = Vec::new();
    for member in other_members(raft) {
        // A member that does not respond does not count.
        let response = request_records(raft, &member, RecordsRequest::default()).await;
        if response.is_ok_and(|response| response.next_index > index.get()) {
            ahead.push(member.node);
        }
    }
    raft.is_quorum(|node| ahead.contains(&node))
}

async fn request_records(
    raft: &Raft,
    member: &Member,
    request: RecordsRequest,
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
    match read_own_records(raft, request).await {
        Ok(response) => Ok(response.encode_to_vec().into()),
        Err(error) => Err(Refusal::new(RefusalReason::NotReady, error)),
    }
}
