//! Passes the remaining TTLs of leases from the leader of one term to the leader of the next.
//!
//! Deadlines are not replicated, so a new leader gives each lease its full TTL. If leadership moved
//! more often than that, no lease would expire. So the new leader also asks the other members what
//! was left at the end of the term before.
//!
//! # Invariants
//! - A node reports the deadlines of a term only after it has seen a later one. Then it accepts
//!   no more keep-alives in that term.
//! - A leader asks only for the term just before its own, so no other leader can have accepted
//!   a keep-alive in between.

use std::time::Duration;

use bitacora_state::StateView;
use bitacora_types::{Index, LeaseId, Term};
use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::context::RemainingLease;
use crate::control::{LeaseRecord, RemainingLeases, send_control_request};
use crate::raft::Raft;
use crate::status::Member;

/// Leases in one response, which may have 1 MiB.
const PAGE_LEN: usize = 10_000;
/// How long a transfer of leadership waits for them.
const INHERIT_TIMEOUT: Duration = Duration::from_millis(500);

impl Raft {
    /// Sets what this node reports to its successors: for a term in which it led, at most a number
    /// of leases in the order of their ids, from an id on. Only the first call has an effect.
    pub fn set_lease_source(
        &self,
        source: impl Fn(Term, LeaseId, usize) -> Vec<RemainingLease> + Send + Sync + 'static,
    ) {
        let _ = self.context().lease_source.set(Box::new(source));
    }

    /// Calls `inherit` with the leases of the leader before `term`, if that node responds.
    pub async fn query_previous_leases(&self, term: Term, inherit: impl Fn(&[RemainingLease])) {
        let context = self.context();
        let members = self.status().members;
        let query = async |member: &Member| {
            let mut from = 1;
            loop {
                let cluster_id = context.me.cluster.to_string();
                let term = term.get().checked_sub(1)?;
                let request = RemainingLeases {
                    cluster_id,
                    term,
                    from,
                };
                let response = send_control_request(&*context.transport, &member.url, &request);
                let page = response.await.ok()?.body.leases;
                inherit(&page.iter().filter_map(from_record).collect::<Vec<_>>());
                let last = page.get(PAGE_LEN - 1).filter(|last| last.0 >= from)?;
                from = last.0.checked_add(1)?;
            }
        };
        let others = members
            .iter()
            .filter(|member| member.node != context.me.node);
        if self.with_state(StateView::leases_len) > 0 {
            let _: Vec<Option<()>> = join_all(others.map(|member| query(member))).await;
        }
        context.leases_inherited.send_replace(term);
    }

    /// Waits until this leader has the TTLs that it must pass on, for a short time at most.
    pub(crate) async fn wait_for_inherited_leases(&self, term: Term, deadline: Instant) {
        if self.with_state(StateView::leases_len) > 0 {
            let mut inherited = self.context().leases_inherited.subscribe();
            let deadline = deadline.min(Instant::now() + INHERIT_TIMEOUT);
            let _ = timeout_at(deadline, inherited.wait_for(|done| *done >= term)).await;
        }
    }
}

/// A page of the leases at the end of `term`.
pub(crate) fn remaining_leases(raft: &Raft, term: u64, from: u64) -> Vec<LeaseRecord> {
    let source = raft
        .context()
        .lease_source
        .get()
        .filter(|_| raft.term().get() > term);
    let Some((source, from)) = source.zip(LeaseId::new(from)) else {
        return Vec::new();
    };
    let leases = source(Term::new(term), from, PAGE_LEN).into_iter();
    leases
        .map(|it| LeaseRecord(it.id.get(), it.granted.get(), it.remaining_ms))
        .collect()
}

fn from_record(&LeaseRecord(id, granted, remaining_ms): &LeaseRecord) -> Option<RemainingLease> {
    Some(RemainingLease {
        id: LeaseId::new(id)?,
        granted: Index::new(granted),
        remaining_ms,
    })
}
