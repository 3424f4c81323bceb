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

/// The number of leases in a full response. A response may have at most 1 MiB.
const PAGE_LEN: usize = 10_000;
/// How long a transfer of leadership waits for the leases of the previous leader.
const INHERIT_TIMEOUT: Duration = Duration::from_millis(500);

impl Raft {
    /// Sets the function that lists the leases that this node reports to its successors. Its
    /// arguments are a term in which this node led, the first id, and the maximum number of leases.
    /// It must return them in the order of their ids. Only the first call has an effect.
    pub fn set_lease_source(
        &self,
        source: impl Fn(Term, LeaseId, usize) -> Vec<RemainingLease> + Send + Sync + 'static,
    ) {
        // An error means that a source is set already.
        let _ = self.context().lease_source.set(Box::new(source));
    }

    /// Calls `inherit` with the leases of the leader before `term`, if that node responds.
    pub async fn query_previous_leases(&self, term: Term, inherit: impl Fn(&[RemainingLease])) {
        let context = self.context();
        let members = self.status().members;
        if self.with_state(StateView::leases_len) > 0 {
            let queries = members
                .iter()
                .filter(|member| member.node != context.me.node)
                .map(|member| self.query_member_leases(member, term, &inherit));
            join_all(queries).await;
        }
        context.leases_inherited.send_replace(term);
    }

    /// Asks one member for the leases at the end of the term before `term`, and calls `inherit`
    /// with each page.
    async fn query_member_leases(
        &self,
        member: &Member,
        term: Term,
        inherit: &impl Fn(&[RemainingLease]),
    ) {
        let context = self.context();
        let Some(previous_term) = term.get().checked_sub(1) else {
            return;
        };
        let mut next_id = Some(1);
        while let Some(from) = next_id {
            let request = RemainingLeases {
                cluster_id: context.me.cluster.to_string(),
                term: previous_term,
                from,
            };
            let response = send_control_request(&*context.transport, &member.url, &request).await;
            // The previous leader is often down. Then the remaining leases keep their full TTL.
            let Ok(response) = response else { return };
            let page = response.body.leases;
            inherit(&page.iter().filter_map(from_record).collect::<Vec<_>>());
            next_id = next_page_start(&page, from);
        }
    }

    /// Waits until this leader has the TTLs that it must pass on, for a short time at most.
    pub(crate) async fn wait_for_inherited_leases(&self, term: Term, deadline: Instant) {
        if self.with_state(StateView::leases_len) > 0 {
            let mut inherited = self.context().leases_inherited.subscribe();
            let deadline = deadline.min(Instant::now() + INHERIT_TIMEOUT);
            // After a timeout the leases only expire later, so the caller continues anyway.
            let _ = timeout_at(deadline, inherited.wait_for(|done| *done >= term)).await;
        }
    }
}

/// A page of the leases at the end of `term`, from the id `from` on. It is empty until this node
/// has seen a later term.
pub(crate) fn remaining_leases(raft: &Raft, term: u64, from: u64) -> Vec<LeaseRecord> {
    let Some(source) = raft.context().lease_source.get() else {
        return Vec::new();
    };
    if raft.term().get() <= term {
        return Vec::new();
    }
    let Some(from) = LeaseId::new(from) else {
        return Vec::new();
    };
    source(Term::new(term), from, PAGE_LEN)
        .into_iter()
        .map(|lease| LeaseRecord {
            id: lease.id.get(),
            granted: lease.granted.get(),
            remaining_ms: lease.remaining_ms,
        })
        .collect()
}

/// The first id to request after `page`, which was requested from the id `from` on. `None` if the
/// page is not full, and so the last one.
fn next_page_start(page: &[LeaseRecord], from: u64) -> Option<u64> {
    let last_id = page.get(PAGE_LEN - 1)?.id;
    // A wrong response must not cause an endless loop.
    if last_id < from {
        return None;
    }
    last_id.checked_add(1)
}

fn from_record(record: &LeaseRecord) -> Option<RemainingLease> {
    Some(RemainingLease {
        id: LeaseId::new(record.id)?,
        granted: Index::new(record.granted),
        remaining_ms: record.remaining_ms,
    })
}
