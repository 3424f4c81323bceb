//! The operator of the cluster: adds and removes nodes, and transfers leadership.

use std::time::Duration;

use axum::http::Request;
use bitacora_os::scope::Scope;
use bytes::Bytes;
use rand::RngExt;
use tokio::time::Instant;

use crate::host::mix;
use crate::net::{Answer, OUTSIDE};
use crate::plan::Plan;
use crate::run::{Later, Run};

/// Number of requests that the operator sends without waiting for responses.
const HASTY_REQUESTS: u32 = 60;

/// If a member that was to be removed is still there after this time, the cluster has refused and
/// the member stays. No fault lasts long enough to delay a change for longer.
const REFUSED_AFTER: Duration = Duration::from_mins(1);

const TRANSFER: &str = "/v1/cluster/transfer?timeout=2s";

/// The requests of [`Run::hurry`] that are still to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hurry {
    victims: [usize; 2],
    left: u32,
}

impl Run {
    /// Starts a node that is not a member, so that it joins.
    pub fn join(&mut self) -> bool {
        let voters = self.checks.voters();
        let awaited = |run: &Self, at| run.later.iter().any(|(_, l)| *l == Later::Start(at));
        let idle = (0..self.hosts.len())
            .find(|at| !voters.contains(at) && !self.is_up(*at) && !awaited(self, *at));
        let Some(at) = idle else { return false };
        self.leaving.remove(&at);
        self.start(at);
        true
    }

    /// Voters without a pending request to remove them. Such a request may take effect late.
    pub fn lasting_voters(&self) -> Vec<usize> {
        let voters = self.checks.voters().into_iter();
        let asked = |voter: &usize| self.leaving.get(voter);
        let leaves = |voter: &usize| asked(voter).is_some_and(|at| at.elapsed() < REFUSED_AFTER);
        voters.filter(|voter| !leaves(voter)).collect()
    }

    /// Asks the cluster to remove a voter. At least three voters must be left.
    pub fn remove(&mut self, at: usize) -> bool {
        let voters = self.lasting_voters();
        if voters.len() <= 3 || self.lost_disk.is_some() || !voters.contains(&at) {
            return false;
        }
        self.leaving.insert(at, Instant::now());
        self.ask_to_remove(at)
    }

    fn ask_to_remove(&self, at: usize) -> bool {
        let path = format!("/v1/cluster/members/{}?timeout=3s", Plan::name(at));
        self.ask("DELETE", &path, String::new())
    }

    pub fn transfer(&self) -> bool {
        self.ask("POST", TRANSFER, "{}".to_owned())
    }

    /// Requests the removal of two members at once, and leadership transfers to them meanwhile. So leaders
    /// that are about to be removed must change the members.
    pub fn hurry(&mut self, at: usize) -> bool {
        let voters = self.lasting_voters();
        let other = voters.iter().find(|voter| **voter != at).copied();
        let (true, Some(other)) = (voters.contains(&at), other) else { return false };
        if voters.len() < 5 || self.lost_disk.is_some() {
            return false;
        }
        self.leaving.extend([at, other].map(|victim| (victim, Instant::now())));
        self.go_on(Hurry { victims: [at, other], left: HASTY_REQUESTS });
        true
    }

    /// Sends one of the requests of [`Self::hurry`], and schedules the next one.
    pub fn go_on(&mut self, Hurry { victims, left }: Hurry) {
        let victim = victims[self.random.random_range(0..2)];
        if self.random.random_range(0..3) > 0 {
            self.ask_to_remove(victim);
        } else {
            self.ask("POST", TRANSFER, format!(r#"{{"to":"{}"}}"#, Plan::name(victim)));
        }
        if left > 0 {
            let wait = self.between(0, 100);
            self.after(wait, Later::Hurry(Hurry { victims, left: left - 1 }));
        }
    }

    /// Sends a request to the leader, if there is one. Does not wait for the response.
    fn ask(&self, method: &'static str, path: &str, body: String) -> bool {
        let Some(leader) = self.leader() else { return false };
        let request = Request::builder().method(method).uri(format!("{path}&forward=false"));
        let request = request.body(Bytes::from(body)).unwrap();
        let net = self.net.clone();
        let operator = Scope::new(mix(self.plan.seed, 0x6f70));
        let _asked = operator.spawn(async move {
            let exchange = net.exchange((OUTSIDE, leader), request);
            let answer = tokio::time::timeout(Duration::from_secs(10), exchange).await;
            if let Ok(Ok(Answer { status: 200, .. })) = answer {
                net.count("operator_requests_done");
            }
        });
        true
    }
}
