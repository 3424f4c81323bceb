//! What a membership change or the stop of a node would do, and the objections to it. No I/O, no
//! openraft.
//!
//! `change` executes a plan; `--dry-run` only shows it. The plan of a stop is never executed.
//!
//! # Invariants
//! - A change that a majority of the present voters cannot commit is never tried.
//! - A change after which no majority would respond must be forced.
//! - No change leaves a cluster without a voter.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::time::Duration;

use bitacora_api_types::NodeHealth;
use bitacora_types::{NodeName, RaftId};

use crate::followers::mesh::{can_elect, unlinked_pairs};
use crate::followers::{ClusterHealth, Liveness, MemberStatus};

/// A membership change. Members are given by their names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Admits a node as a learner.
    Admit { name: NodeName, node: RaftId },
    /// Makes a learner a voter. If there is a voter of the same name, the learner replaces it.
    Promote { name: NodeName },
    /// Removes a member.
    Remove { name: NodeName },
    /// Replaces a voter with a learner, in one step.
    Replace {
        /// The voter that is removed.
        old: NodeName,
        /// The learner that replaces it.
        new: NodeName,
    },
}

/// Whether the operator forces a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Force {
    /// Any objection prevents the change.
    No,
    /// Objections with [`Objection::may_be_forced`] do not prevent the change.
    Yes,
}

/// An objection to a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Objection {
    /// The reason, as text.
    pub reason: String,
    /// Whether the change can be forced.
    pub may_be_forced: bool,
}

/// What a change would do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangePlan {
    /// The change, as text.
    pub change: String,
    /// The cluster before the change.
    pub before: ClusterHealth,
    /// The cluster after the change.
    pub after: ClusterHealth,
    /// Objections to the change.
    pub objections: Vec<Objection>,
    /// Other things that the operator should know.
    pub notes: Vec<String>,
    /// Learners that become voters.
    pub promoted: BTreeSet<RaftId>,
    /// Voters that are removed.
    pub removed_voters: BTreeSet<RaftId>,
    /// Learners that are removed.
    pub removed_learners: BTreeSet<RaftId>,
    /// Whether the leader is removed.
    pub removes_leader: bool,
}

impl ChangePlan {
    /// Whether the change may be made.
    pub fn is_allowed(&self, force: Force) -> bool {
        match force {
            Force::No => self.objections.is_empty(),
            Force::Yes => self
                .objections
                .iter()
                .all(|objection| objection.may_be_forced),
        }
    }

    /// All objections in one text.
    pub fn refusal_reason(&self) -> String {
        let reasons: Vec<_> = self
            .objections
            .iter()
            .map(|objection| objection.reason.as_str())
            .collect();
        reasons.join("; ")
    }

    /// Adds an objection that prevents the change even if it is forced.
    fn forbid(&mut self, reason: impl Into<String>) {
        self.objections.push(Objection {
            reason: reason.into(),
            may_be_forced: false,
        });
    }

    /// Adds an objection that prevents the change unless it is forced.
    fn require_force(&mut self, reason: impl Into<String>) {
        self.objections.push(Objection {
            reason: reason.into(),
            may_be_forced: true,
        });
    }
}

/// There is no member with this name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no member called {name}; the members are {members}")]
pub struct MemberNotFound {
    /// The given name.
    pub name: NodeName,
    /// The names of the members.
    pub members: String,
}

/// Plans a change.
///
/// # Errors
/// [`MemberNotFound`] if the change names a node that is not a member. All other obstacles are
/// objections in the plan.
pub fn plan(
    change: &MembershipChange,
    members: &[MemberStatus],
) -> Result<ChangePlan, MemberNotFound> {
    let mut plan = ChangePlan {
        change: describe(change),
        before: ClusterHealth::from_members(members),
        ..ChangePlan::default()
    };

    let after = match change {
        MembershipChange::Admit { name, node } => plan.admit(members, name, *node),
        MembershipChange::Promote { name } => plan.promote(members, name)?,
        MembershipChange::Remove { name } => plan.remove(members, name)?,
        MembershipChange::Replace { old, new } => plan.replace(members, old, new)?,
    };
    plan.after = ClusterHealth::from_members(&after);
    plan.add_quorum_objections_and_notes();
    if plan.removes_leader
        && let Some(problem) = election_problem(&after)
    {
        plan.require_force(format!("afterwards {problem}"));
    }
    Ok(plan)
}

/// Plans the stop of the node `name`, or of any one node. The plan is allowed if the cluster can
/// spare it, and [`ChangePlan::change`] says what remains.
///
/// # Errors
/// [`MemberNotFound`] if there is no member with that name.
pub fn plan_stop(
    name: Option<&NodeName>,
    members: &[MemberStatus],
) -> Result<ChangePlan, MemberNotFound> {
    let before = ClusterHealth::from_members(members);
    let without = |name: &NodeName| {
        let mut after = members.to_vec();
        for member in after.iter_mut().filter(|member| member.name == *name) {
            member.liveness = Liveness::Dead;
        }
        ClusterHealth::from_members(&after)
    };
    let stopped = match name {
        Some(name) => find_by_name(members, name)?,
        None => members.iter().collect(),
    };
    let worst = stopped
        .iter()
        .map(|member| without(&member.name))
        .min_by_key(|after| after.dependable_voters(&before));
    let after = worst.unwrap_or_default();
    let may_stop_leader = stopped.iter().any(|member| member.is_leader);

    let left = after.dependable_voters(&before);
    let quorum = before.quorum;
    let work = if before.has_stopped_for_space() {
        "respond (writes have stopped already)"
    } else {
        "work"
    };
    let change = format!(
        "without {}, {left} of {} voters {work}, and a majority is {quorum}",
        name.map_or("one node", NodeName::as_str),
        before.voters.len()
    );
    let mut plan = ChangePlan {
        change,
        before,
        after,
        ..ChangePlan::default()
    };
    if left < quorum {
        plan.forbid("no majority would remain");
    } else if may_stop_leader && let Some(problem) = election_problem(members) {
        let name = name.map_or("the leader", NodeName::as_str);
        plan.change = format!("without {name}, {problem}");
        plan.forbid("no successor could be elected");
    }
    Ok(plan)
}

/// Says so if the links between the followers would keep them from electing a leader.
fn election_problem(members: &[MemberStatus]) -> Option<String> {
    let followers = dependable_followers(members);
    let pairs = unlinked_pairs(&followers);
    let quorum = ClusterHealth::from_members(members).quorum;
    if pairs.is_empty() || can_elect(&followers, quorum) {
        return None;
    }
    Some(format!(
        "no majority of the voters reaches each other (no response in time between {}); check the \
         network between them",
        pairs.join(", ")
    ))
}

fn dependable_followers(members: &[MemberStatus]) -> Vec<&MemberStatus> {
    let cluster = ClusterHealth::from_members(members);
    let is_dependable = |member: &MemberStatus| {
        ClusterHealth::from_members(slice::from_ref(member)).dependable_voters(&cluster) > 0
    };
    members
        .iter()
        .filter(|member| !member.is_leader && is_dependable(member))
        .collect()
}

fn describe(change: &MembershipChange) -> String {
    match change {
        MembershipChange::Admit { name, .. } => format!("{name} joins as a learner"),
        MembershipChange::Promote { name } => format!("{name} becomes a voter"),
        MembershipChange::Remove { name } => format!("{name} is removed"),
        MembershipChange::Replace { old, new } => {
            format!("{new} becomes a voter in place of {old}")
        }
    }
}

/// The members with this name. There are two while a learner replaces a voter that lost its disk.
fn find_by_name<'a>(
    members: &'a [MemberStatus],
    name: &NodeName,
) -> Result<Vec<&'a MemberStatus>, MemberNotFound> {
    let found: Vec<_> = members
        .iter()
        .filter(|member| member.name == *name)
        .collect();
    if found.is_empty() {
        let members: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        return Err(MemberNotFound {
            name: name.clone(),
            members: members.join(", "),
        });
    }
    Ok(found)
}

impl ChangePlan {
    /// Plans the admission of a learner. Like the three methods below, it returns the members after
    /// the change.
    fn admit(
        &mut self,
        members: &[MemberStatus],
        name: &NodeName,
        node: RaftId,
    ) -> Vec<MemberStatus> {
        let namesakes = members
            .iter()
            .filter(|member| member.name == *name && member.node != node);
        for other in namesakes {
            if !other.is_dead() {
                self.forbid(format!(
                    "a member called {name} responds; give the new node another name, or stop \
                     the old one first"
                ));
            }
            if !other.is_voter {
                self.removed_learners.insert(other.node);
            }
        }

        let mut after = members.to_vec();
        after.retain(|member| !self.removed_learners.contains(&member.node));
        after.push(joining_member(name, node));
        after
    }

    /// Plans the promotion of the learner called `name`. A voter of the same name is that node
    /// before it lost its disk, and is removed in the same step.
    fn promote(
        &mut self,
        members: &[MemberStatus],
        name: &NodeName,
    ) -> Result<Vec<MemberStatus>, MemberNotFound> {
        let found = find_by_name(members, name)?;
        let Some(learner) = found.iter().find(|member| !member.is_voter) else {
            self.forbid(format!("{name} is a voter already"));
            return Ok(members.to_vec());
        };

        for old in found.iter().filter(|member| member.is_voter) {
            if !old.is_dead() {
                let reason = format!(
                    "another voter called {name} responds, and only a lost voter can be replaced \
                     like this; stop one of the two"
                );
                self.forbid(reason);
            }
            self.notes.push(format!(
                "the lost voter {name} is removed in the same step: its disk is gone"
            ));
            self.removed_voters.insert(old.node);
        }
        self.check_caught_up(learner);
        Ok(self.apply_promotion(members, learner.node))
    }

    fn remove(
        &mut self,
        members: &[MemberStatus],
        name: &NodeName,
    ) -> Result<Vec<MemberStatus>, MemberNotFound> {
        let found = find_by_name(members, name)?;
        let has_voter = found.iter().any(|member| member.is_voter);
        let has_live_learner = found
            .iter()
            .any(|member| !member.is_voter && !member.is_dead());
        if has_voter && has_live_learner {
            let reason = format!(
                "two members are called {name}: a voter that has lost its disk, and a learner that \
                 replaces it by itself when it has caught up; this would remove both"
            );
            self.require_force(reason);
        }

        for member in found {
            let removed = if member.is_voter {
                &mut self.removed_voters
            } else {
                &mut self.removed_learners
            };
            removed.insert(member.node);
            self.removes_leader |= member.is_leader;
        }
        if self.removes_leader {
            self.notes
                .push(format!("{name} leads: it transfers leadership first"));
        }
        Ok(members
            .iter()
            .filter(|member| member.name != *name)
            .cloned()
            .collect())
    }

    fn replace(
        &mut self,
        members: &[MemberStatus],
        old: &NodeName,
        new: &NodeName,
    ) -> Result<Vec<MemberStatus>, MemberNotFound> {
        let named_old = find_by_name(members, old)?;
        let named_new = find_by_name(members, new)?;
        let Some(voter) = named_old.iter().find(|member| member.is_voter) else {
            self.forbid(format!("{old} does not vote; remove it instead"));
            return Ok(members.to_vec());
        };
        let Some(learner) = named_new.iter().find(|member| !member.is_voter) else {
            let reason = format!(
                "{new} is a voter already; add a new node as a learner (join_as = learner), and \
                 replace {old} with that one"
            );
            self.forbid(reason);
            return Ok(members.to_vec());
        };

        if voter.is_leader {
            self.removes_leader = true;
            self.notes
                .push(format!("{old} leads: it transfers leadership first"));
        }
        self.removed_voters.insert(voter.node);
        self.check_caught_up(learner);
        Ok(self.apply_promotion(members, learner.node))
    }

    /// Records the promotion of `node`. Returns the members with `node` as a voter, and without the
    /// voters that the plan removes.
    fn apply_promotion(&mut self, members: &[MemberStatus], node: RaftId) -> Vec<MemberStatus> {
        self.promoted.insert(node);
        members
            .iter()
            .filter(|member| !self.removed_voters.contains(&member.node))
            .map(|member| MemberStatus {
                is_voter: member.is_voter || member.node == node,
                ..member.clone()
            })
            .collect()
    }

    /// Objects to the promotion of a learner that could not do the work of a voter yet.
    fn check_caught_up(&mut self, learner: &MemberStatus) {
        let name = &learner.name;
        if !learner.is_alive() {
            self.require_force(format!("{name} does not respond"));
        } else if !learner.has_space() {
            self.require_force(format!("the disk of {name} is full"));
        } else if !learner.is_ready_to_vote() {
            let entries = learner.lag_entries;
            let size = learner
                .lag_bytes
                .map(|bytes| format!(" ({} MiB)", bytes >> 20));
            let reason = format!(
                "{name} lacks {entries} entries{}; it becomes a voter when it has caught up",
                size.unwrap_or_default()
            );
            self.require_force(reason);
        }
    }

    /// Objects if no majority is available before or after the change, and notes how the change
    /// affects the tolerance of failures.
    fn add_quorum_objections_and_notes(&mut self) {
        let before = self.before.clone();
        let after = self.after.clone();
        if before.active_voters < before.quorum {
            self.forbid(format!(
                "{} of {} voters respond, are up to date and have disk space, and {} are a \
                 majority: no change is possible until more of them are back",
                before.active_voters,
                before.voters.len(),
                before.quorum
            ));
        }
        if after.voters.is_empty() {
            self.forbid("a cluster needs at least one voter");
            return;
        }
        let is_replacement = !self.promoted.is_empty() && !self.removed_voters.is_empty();
        let is_harmless_replacement =
            is_replacement && after.writable_voters >= before.writable_voters;
        let remaining = if before.dependable_voters(&before) >= before.quorum {
            // The rule of a stop. The remaining voters must also be able to commit the next change.
            after.dependable_voters(&before).min(after.active_voters)
        } else if before.writable_voters >= before.quorum {
            // From here on, the cluster could spare no node, and the change may be its repair.
            after.writable_voters
        } else if !before.has_stopped_for_space() && !is_harmless_replacement {
            // Writes have stopped, and must continue when the missing voters are back. A
            // replacement is not held to that, because the old voter may never come back.
            after.active_voters.min(after.voters_with_space)
        } else {
            // Writes have stopped already, so only the majority is left to protect.
            after.active_voters
        };
        if remaining < after.quorum {
            self.require_force(format!(
                "afterwards {remaining} of {} voters would respond, be up to date, have disk \
                 space and be able to lead, and {} are a majority: writes could stop",
                after.voters.len(),
                after.quorum
            ));
        }

        if after.failure_tolerance() < before.failure_tolerance() {
            self.notes.push(format!(
                "afterwards {} more voter failures can be tolerated, now {}",
                after.failure_tolerance(),
                before.failure_tolerance()
            ));
        }
        if after.voters.len() != before.voters.len() && after.voters.len().is_multiple_of(2) {
            let voters = after.voters.len();
            let fewer = voters.saturating_sub(1);
            let tolerance = voters.saturating_sub(after.quorum);
            self.notes.push(format!(
                "{voters} voters survive the loss of {tolerance}, the same as {fewer} voters: an \
                 odd number is better"
            ));
        }
    }
}

/// The status of a node that joins. It counts as responsive, because it has asked to be admitted.
fn joining_member(name: &NodeName, node: RaftId) -> MemberStatus {
    MemberStatus {
        node,
        name: name.clone(),
        is_voter: false,
        is_leader: false,
        liveness: Liveness::Alive,
        since_last_contact: None,
        health: NodeHealth::default(),
        health_age: None,
        links: BTreeMap::new(),
        matched: None,
        lag_entries: 0,
        lag: Duration::ZERO,
        lag_bytes: Some(0),
        is_blocked: false,
        is_unpollable: false,
        catch_up: None,
    }
}

#[cfg(test)]
mod tests {
    use bitacora_api_types::HealthProblem;

    use super::*;
    use crate::followers::VOTER_LAG_MAX_ENTRIES;

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    fn remove(member: &str, cluster: &str) -> ChangePlan {
        plan(
            &MembershipChange::Remove { name: name(member) },
            &MemberStatus::parse_shorthand_list(cluster),
        )
        .unwrap()
    }

    #[test]
    fn removal_needs_a_live_majority_afterwards() {
        assert!(remove("n3", "n1* n2 n3").is_allowed(Force::No));
        assert!(remove("n3", "n1* n2 n3!").is_allowed(Force::No));
        assert!(
            !remove("n2", "n1* n2 n3?").is_allowed(Force::No),
            "it is not known whether n3 answers"
        );
        let risky = remove("n2", "n1* n2 n3!");
        assert!(
            !risky.is_allowed(Force::No) && risky.is_allowed(Force::Yes),
            "{}",
            risky.refusal_reason()
        );
        assert!(
            risky
                .refusal_reason()
                .contains("1 of 2 voters would respond, be up to date, have disk space")
        );
    }

    fn may_stop(node: Option<&str>, members: &[MemberStatus]) -> bool {
        let plan = plan_stop(node.map(name).as_ref(), members).unwrap();
        plan.is_allowed(Force::No)
    }

    #[test]
    fn a_stop_and_each_change_count_on_the_same_voters() {
        use HealthProblem::*;
        let table = [
            (DiskFailed, false),
            (EntriesLost, false),
            (Rejoining, false),
            (DiskUnconfirmed, false),
            (DiskStalled, false),
            (Stopping, false),
            (StateDiverged, false),
            (ApplyNeedsRepair, false),
            (ApplyNeedsSpace, false),
            (DiskFull, false),
            (DiskLow, false),
            (LeaderUnreachable, true),
            (MemoryHigh, true),
            (Unknown, true),
        ];
        let voters = ["n1", "n2", "n3"];
        for (problem, counts) in table {
            for unwell in 0..voters.len() {
                let mut members = MemberStatus::parse_shorthand_list("n1* n2 n3 +n4");
                members[unwell].health.extend([problem]);
                let allows = |change| plan(&change, &members).unwrap().is_allowed(Force::No);
                let tolerance = ClusterHealth::from_members(&members).failure_tolerance();
                assert_eq!(tolerance == 1, counts, "{problem:?}");
                assert_eq!(may_stop(None, &members), counts, "{problem:?}");
                assert!(may_stop(Some("n4"), &members), "{problem:?}");
                assert!(allows(MembershipChange::Promote { name: name("n4") }));

                for (at, voter) in voters.into_iter().enumerate() {
                    let case = format!("{problem:?} on {}, without {voter}", voters[unwell]);
                    let is_spare = counts || at == unwell;
                    assert_eq!(may_stop(Some(voter), &members), is_spare, "{case}");
                    let remove = MembershipChange::Remove { name: name(voter) };
                    assert_eq!(allows(remove), is_spare, "{case}");
                    let replace = MembershipChange::Replace {
                        old: name(voter),
                        new: name("n4"),
                    };
                    assert!(allows(replace), "{case}");
                }
            }
        }
    }

    #[test]
    fn a_stop_does_not_count_on_a_voter_that_is_silent_or_catches_up() {
        let stoppable = |members: &[MemberStatus]| {
            [None, Some("n1"), Some("n3")].map(|node| may_stop(node, members))
        };
        for cluster in ["n1* n2 n3!", "n1* n2 n3?", "n1* n2 n3! +n3"] {
            let members = MemberStatus::parse_shorthand_list(cluster);
            assert_eq!(stoppable(&members), [false, false, true], "{cluster}");
        }
        let mut members = MemberStatus::parse_shorthand_list("n1* n2 n3");
        members[2].catch_up = Some(bitacora_api_types::CatchUp::default());
        assert_eq!(stoppable(&members), [false, false, true]);
        assert!(plan_stop(Some(&name("n9")), &members).is_err());
    }

    #[test]
    fn the_leader_may_stop_only_if_a_majority_of_dependable_followers_is_linked() {
        let table = [
            ("n1* n2 n3", "23 32", false),
            ("n1* n2 n3", "32", false),
            ("n1* n2 n3", "", true),
            ("n1* n2 n3 +n4", "23", false),
            ("n1* n2 n3 n4 n5", "24 25 34 35", false),
            ("n1* n2 n3 n4 n5", "34 35 45", false),
            ("n1* n2 n3 n4 n5", "24 35", false),
            ("n1* n2 n3 n4 n5", "24 25", true),
            ("n1* n2 n3 n4 n5?", "25 35 45", true),
            ("n1* n2 n3 n4 n5?", "24", false),
        ];
        for (cluster, cuts, is_allowed) in table {
            let members = MemberStatus::parse_with_cuts(cluster, cuts);
            let case = format!("{cluster}: {cuts}");
            assert_eq!(may_stop(Some("n1"), &members), is_allowed, "{case}");
            assert_eq!(may_stop(None, &members), is_allowed, "{case}");
            assert!(may_stop(Some("n2"), &members), "{case}");
            let removal = plan(&MembershipChange::Remove { name: name("n1") }, &members).unwrap();
            assert_eq!(removal.is_allowed(Force::No), is_allowed, "{case}");
        }
    }

    #[test]
    fn while_full_disks_stop_the_writes_a_stop_only_has_to_keep_a_leader() {
        for problem in [HealthProblem::DiskLow, HealthProblem::DiskFull] {
            let mut members = MemberStatus::parse_shorthand_list("n1* n2 n3");
            for member in &mut members {
                member.health.extend([problem]);
            }
            assert!(may_stop(None, &members));
            members[2].health.extend([HealthProblem::ApplyNeedsRepair]);
            assert!(!may_stop(Some("n1"), &members));
            assert!(may_stop(Some("n3"), &members));
        }
    }

    #[test]
    fn nothing_is_tried_that_a_majority_cannot_commit() {
        let stuck = remove("n3", "n1* n2! n3!");
        assert!(
            !stuck.is_allowed(Force::Yes),
            "force does not make a majority"
        );
        assert!(
            stuck.refusal_reason().contains("1 of 3 voters respond"),
            "{}",
            stuck.refusal_reason()
        );
    }

    #[test]
    fn the_last_voter_is_never_removed() {
        assert!(!remove("n1", "n1*").is_allowed(Force::Yes));
        assert!(!remove("n1", "n1* +n2").is_allowed(Force::Yes));
    }

    #[test]
    fn leader_transfers_leadership_before_removal() {
        assert!(remove("n1", "n1* n2 n3").removes_leader);
        assert!(!remove("n2", "n1* n2 n3").removes_leader);
    }

    #[test]
    fn an_unknown_name_is_reported_with_the_names_of_the_members() {
        let gone = plan(
            &MembershipChange::Remove { name: name("n9") },
            &MemberStatus::parse_shorthand_list("n1* n2 n3"),
        )
        .unwrap_err();
        assert_eq!(
            gone.to_string(),
            "there is no member called n9; the members are n1, n2, n3"
        );
    }

    #[test]
    fn a_learner_that_has_caught_up_replaces_the_lost_voter_of_its_name() {
        let mut statuses = MemberStatus::parse_shorthand_list("n1* n2 n3! +n3");
        let promote = MembershipChange::Promote { name: name("n3") };
        let ready = plan(&promote, &statuses).unwrap();
        assert!(ready.is_allowed(Force::No), "{}", ready.refusal_reason());
        assert_eq!(ready.promoted, BTreeSet::from([RaftId::new(4)]));
        assert_eq!(ready.removed_voters, BTreeSet::from([RaftId::new(3)]));
        assert_eq!(
            (ready.after.voters.len(), ready.after.failure_tolerance()),
            (3, 1)
        );
        let behind = [(Some(760 << 20), 0), (None, 0), (Some(100), 3)];
        for (bytes, seconds) in behind {
            statuses[3].lag_bytes = bytes;
            statuses[3].lag = Duration::from_secs(seconds);
            assert!(
                !plan(&promote, &statuses).unwrap().is_allowed(Force::No),
                "{bytes:?} {seconds}"
            );
        }
        let again = plan(&MembershipChange::Promote { name: name("n2") }, &statuses).unwrap();
        assert!(!again.is_allowed(Force::Yes), "it votes already");
    }

    #[test]
    fn a_voter_that_is_not_lost_is_not_replaced_by_a_learner_of_its_name() {
        let promote = MembershipChange::Promote { name: name("n3") };
        for cluster in ["n1* n2 n3 +n3", "n1* n2 n3? +n3", "n1 n2 n3* +n3"] {
            assert!(
                !plan(&promote, &MemberStatus::parse_shorthand_list(cluster))
                    .unwrap()
                    .is_allowed(Force::Yes),
                "{cluster}"
            );
        }
    }

    #[test]
    fn a_lost_voter_is_not_removed_together_with_its_successor_by_accident() {
        let both = remove("n3", "n1* n2 n3! +n3");
        assert!(
            !both.is_allowed(Force::No) && both.is_allowed(Force::Yes),
            "{}",
            both.refusal_reason()
        );
        assert!(
            remove("n3", "n1* n2 n3! +n3!").is_allowed(Force::No),
            "both are gone"
        );
    }

    #[test]
    fn a_voter_that_is_far_behind_does_not_count_for_a_majority() {
        let mut statuses = MemberStatus::parse_shorthand_list("n1* n2 n3");
        statuses[2].lag_entries = VOTER_LAG_MAX_ENTRIES + 1;
        let change = MembershipChange::Remove { name: name("n2") };
        assert!(!plan(&change, &statuses).unwrap().is_allowed(Force::No));
        statuses[2].lag_entries -= 1;
        assert!(plan(&change, &statuses).unwrap().is_allowed(Force::No));
        statuses[2].health.extend([HealthProblem::DiskFull]);
        assert!(
            !plan(&change, &statuses).unwrap().is_allowed(Force::No),
            "its disk is full"
        );
    }

    #[test]
    fn a_voter_that_is_low_on_space_counts_only_if_writes_have_stopped_already() {
        let mut statuses = MemberStatus::parse_shorthand_list("n1* n2 n3");
        let change = MembershipChange::Remove { name: name("n2") };
        statuses[2].health.extend([HealthProblem::DiskLow]);
        assert!(!plan(&change, &statuses).unwrap().is_allowed(Force::No));
        statuses[1].health.extend([HealthProblem::DiskLow]);
        assert!(plan(&change, &statuses).unwrap().is_allowed(Force::No));
    }

    #[test]
    fn a_voter_that_is_away_does_not_excuse_removing_the_majority_with_space() {
        let mut statuses = MemberStatus::parse_shorthand_list("n1* n2 n3 n4 n5");
        statuses[1].health.extend([HealthProblem::DiskLow]);
        statuses[2].health.extend([HealthProblem::DiskLow]);
        statuses[3].health.extend([HealthProblem::Stopping]);
        let remove = MembershipChange::Remove { name: name("n5") };
        assert!(!plan(&remove, &statuses).unwrap().is_allowed(Force::No));
    }

    #[test]
    fn a_lost_voter_is_replaced_even_if_writes_stay_stopped_for_lack_of_space() {
        let mut statuses = MemberStatus::parse_shorthand_list("n1* n2 n3! +n3");
        statuses[1].health.extend([HealthProblem::DiskLow]);
        statuses[3].health.extend([HealthProblem::DiskLow]);
        let promote = MembershipChange::Promote { name: name("n3") };
        assert!(plan(&promote, &statuses).unwrap().is_allowed(Force::No));
    }

    #[test]
    fn a_voter_that_stores_writes_is_not_replaced_by_one_that_is_low_on_space() {
        let mut statuses = MemberStatus::parse_shorthand_list("n1* n2 n3! +n4");
        statuses[1].health.extend([HealthProblem::DiskLow]);
        statuses[3].health.extend([HealthProblem::DiskLow]);
        let replace = MembershipChange::Replace {
            old: name("n1"),
            new: name("n4"),
        };
        assert!(!plan(&replace, &statuses).unwrap().is_allowed(Force::No));
    }

    #[test]
    fn a_promotion_while_a_voter_is_away_must_leave_a_majority_with_space() {
        let mut statuses = MemberStatus::parse_shorthand_list("n1* n2 n3! +n4");
        statuses[1].health.extend([HealthProblem::DiskLow]);
        let promote = MembershipChange::Promote { name: name("n4") };
        assert!(plan(&promote, &statuses).unwrap().is_allowed(Force::No));
        statuses[3].health.extend([HealthProblem::DiskLow]);
        assert!(!plan(&promote, &statuses).unwrap().is_allowed(Force::No));
    }

    #[test]
    fn a_learner_with_a_full_disk_does_not_become_a_voter() {
        let mut statuses = MemberStatus::parse_shorthand_list("n1* n2 n3 +n4");
        let promote = MembershipChange::Promote { name: name("n4") };
        assert!(plan(&promote, &statuses).unwrap().is_allowed(Force::No));
        statuses[3].health.extend([HealthProblem::DiskFull]);
        assert!(!plan(&promote, &statuses).unwrap().is_allowed(Force::No));
    }

    #[test]
    fn no_node_joins_under_the_name_of_a_live_member() {
        let admit = |cluster| {
            let change = MembershipChange::Admit {
                name: name("n3"),
                node: RaftId::new(99),
            };
            plan(&change, &MemberStatus::parse_shorthand_list(cluster)).unwrap()
        };
        assert!(!admit("n1* n2 n3").is_allowed(Force::Yes));
        assert!(
            !admit("n1* n2 n3?").is_allowed(Force::Yes),
            "it may still answer"
        );
        assert!(admit("n1* n2 n3!").is_allowed(Force::No));
        let second_try = admit("n1* n2 n3! +n3!");
        assert_eq!(
            second_try.removed_learners,
            BTreeSet::from([RaftId::new(4)])
        );
        assert_eq!(second_try.after.learners, [name("n3")]);
    }

    #[test]
    fn a_learner_can_replace_a_voter_in_one_step_and_a_voter_cannot() {
        let replace = |old: &str, new: &str, cluster: &str| {
            plan(
                &MembershipChange::Replace {
                    old: name(old),
                    new: name(new),
                },
                &MemberStatus::parse_shorthand_list(cluster),
            )
            .unwrap()
        };
        let good = replace("n3", "n4", "n1* n2 n3! +n4");
        assert!(good.is_allowed(Force::No), "{}", good.refusal_reason());
        assert_eq!(good.after.voters, [name("n1"), name("n2"), name("n4")]);
        assert!(!replace("n3", "n2", "n1* n2 n3!").is_allowed(Force::Yes));
        assert!(!replace("n4", "n4", "n1* n2 n3 +n4").is_allowed(Force::Yes));
        assert!(replace("n1", "n4", "n1* n2 n3 +n4").removes_leader);
    }

    #[test]
    fn plan_for_a_fourth_voter_recommends_an_odd_number() {
        let change = MembershipChange::Promote { name: name("n4") };
        let four = plan(
            &change,
            &MemberStatus::parse_shorthand_list("n1* n2 n3 +n4"),
        )
        .unwrap();
        assert!(four.is_allowed(Force::No));
        assert_eq!(
            (
                four.after.quorum,
                four.after.failure_tolerance(),
                four.before.failure_tolerance()
            ),
            (3, 1, 1)
        );
        assert!(
            four.notes.iter().any(|note| note.contains("an odd number")),
            "{:?}",
            four.notes
        );
    }
}
