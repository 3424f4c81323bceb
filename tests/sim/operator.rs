//! The operator of the cluster: adds and removes nodes, and transfers leadership.

use std::time::Duration;

use axum::http::Request;
use bitacora_os::scope::SimulatedProcess;
use bytes::Bytes;
use rand::RngExt;
use tokio::time::Instant;

use crate::host::derive_seed;
use crate::net::{EXTERNAL, SimResponse};
use crate::plan::Plan;
use crate::run::{ScheduledEvent, Simulation};

/// Number of requests that the operator sends without waiting for responses.
const CHURN_REQUESTS: u32 = 60;

/// If a member that was to be removed is still there after this time, the cluster has refused and
/// the member stays. No fault lasts long enough to delay a change for longer.
const REMOVAL_TIMEOUT: Duration = Duration::from_mins(1);

const TRANSFER: &str = "/v1/cluster/transfer?timeout=2s";

/// The requests of [`Simulation::start_churn`] that are still to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MembershipChurn {
    victims: [usize; 2],
    remaining: u32,
}

impl Simulation {
    /// Starts a node that is not a member, so that it joins.
    pub fn add_node(&mut self) -> bool {
        let voters = self.checks.voters();
        let awaited = |run: &Self, at| {
            run.scheduled
                .iter()
                .any(|(_, l)| *l == ScheduledEvent::Start(at))
        };
        let idle = (0..self.hosts.len())
            .find(|at| !voters.contains(at) && !self.is_up(*at) && !awaited(self, *at));
        let Some(at) = idle else { return false };
        self.leaving.remove(&at);
        self.start_node(at);
        true
    }

    /// Voters without a pending request to remove them. Such a request may take effect late.
    pub fn stable_voters(&self) -> Vec<usize> {
        let voters = self.checks.voters().into_iter();
        let requested_at = |voter: &usize| self.leaving.get(voter);
        let leaves =
            |voter: &usize| requested_at(voter).is_some_and(|at| at.elapsed() < REMOVAL_TIMEOUT);
        voters.filter(|voter| !leaves(voter)).collect()
    }

    /// Asks the cluster to remove a voter. At least three voters must be left.
    pub fn remove_voter(&mut self, at: usize) -> bool {
        let voters = self.stable_voters();
        if voters.len() <= 3 || self.lost_disk.is_some() || !voters.contains(&at) {
            return false;
        }
        self.leaving.insert(at, Instant::now());
        self.request_removal(at)
    }

    fn request_removal(&self, at: usize) -> bool {
        let path = format!("/v1/cluster/members/{}?timeout=3s", Plan::name(at));
        self.send_to_leader("DELETE", &path, String::new())
    }

    pub fn transfer_leadership(&self) -> bool {
        self.send_to_leader("POST", TRANSFER, "{}".to_owned())
    }

    /// Requests the removal of two members at once, and leadership transfers to them meanwhile. So
    /// leaders that are about to be removed must change the members.
    pub fn start_churn(&mut self, at: usize) -> bool {
        let voters = self.stable_voters();
        let other = voters.iter().find(|voter| **voter != at).copied();
        let Some(other) = other else {
            return false;
        };
        if !voters.contains(&at) || voters.len() < 5 || self.lost_disk.is_some() {
            return false;
        }
        self.leaving
            .extend([at, other].map(|victim| (victim, Instant::now())));
        self.continue_churn(MembershipChurn {
            victims: [at, other],
            remaining: CHURN_REQUESTS,
        });
        true
    }

    /// Sends one of the requests of [`Self::start_churn`], and schedules the next one.
    pub fn continue_churn(&mut self, MembershipChurn { victims, remaining }: MembershipChurn) {
        let victim = victims[self.random.random_range(0..2)];
        if self.random.random_range(0..3) > 0 {
            self.request_removal(victim);
        } else {
            self.send_to_leader(
                "POST",
                TRANSFER,
                format!(r#"{{"to":"{}"}}"#, Plan::name(victim)),
            );
        }
        if remaining > 0 {
            let wait = self.random_duration(0, 100);
            self.schedule(
                wait,
                ScheduledEvent::Churn(MembershipChurn {
                    victims,
                    remaining: remaining - 1,
                }),
            );
        }
    }

    /// Sends a request to the leader, if there is one. Does not wait for the response.
    fn send_to_leader(&self, method: &'static str, path: &str, body: String) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let request = Request::builder()
            .method(method)
            .uri(format!("{path}&forward=false"));
        let request = request.body(Bytes::from(body)).unwrap();
        let net = self.net.clone();
        let operator = SimulatedProcess::new(derive_seed(self.plan.seed, 0x6f70));
        let _task = operator.spawn(async move {
            let exchange = net.exchange((EXTERNAL, leader), request);
            let response = tokio::time::timeout(Duration::from_secs(10), exchange).await;
            if let Ok(Ok(SimResponse { status: 200, .. })) = response {
                net.count("operator_requests_done");
            }
        });
        true
    }
}
