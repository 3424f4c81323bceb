//! The tree of the timelines in a folder, and its heads (`docs/adr/0048-backup-lineage.md`). It is
//! a pure function of the notes, and of where the files of each timeline end.

use std::collections::{BTreeMap, BTreeSet};

use bitacora_types::{Index, Timeline, TimelineEnd, TimelineId, TimelineOrigin};
use itertools::Itertools;
use xxhash_rust::xxh3::Xxh3;

use crate::format::{Choice, LineageNote};

/// A [`Lineage::check`] is below this, so that people can copy it.
const CHECK_LIMIT: u64 = 1_000_000_000_000;

#[derive(Debug, Default)]
struct Node {
    /// `None` if no readable note has it.
    timeline: Option<Timeline>,
    /// The highest index that its own files show, or have shown to a child.
    end: Index,
    has_files: bool,
    /// The timelines that name it as their parent or supersede it, each with the index up to which
    /// it does.
    claims: BTreeMap<TimelineId, Index>,
    contested: BTreeSet<TimelineId>,
    /// Then any child may be contested.
    has_damaged_contest: bool,
    /// Whether it has a contest that no given key opens.
    has_contest_with_other_key: bool,
}

impl Node {
    /// A readable contest beside one with another key is its copy from a change of the key.
    fn has_unreadable_contest(&self) -> bool {
        self.has_damaged_contest || (self.has_contest_with_other_key && self.contested.is_empty())
    }
}

/// What a reader finds in the file of a contest.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Contest<'a> {
    Readable(&'a [TimelineId]),
    Damaged,
    /// No given key opens it.
    OtherKey,
}

/// A timeline on the path to a head.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ancestor<'a> {
    pub(crate) id: TimelineId,
    pub(crate) timeline: Option<&'a Timeline>,
    /// Later entries are not on the path.
    pub(crate) limit: Index,
}

#[derive(Debug, Default)]
pub(crate) struct Lineage {
    nodes: BTreeMap<TimelineId, Node>,
    /// By the name of the file. `None` if it is unreadable.
    choices: BTreeMap<String, Option<Choice>>,
}

impl Lineage {
    /// The leader of `id` has written a file that shows the index `end`.
    pub(crate) fn add_file(&mut self, id: TimelineId, end: Index) {
        let node = self.nodes.entry(id).or_default();
        node.has_files = true;
        node.end = node.end.max(end);
    }

    /// Does nothing if the timeline is known.
    pub(crate) fn add_timeline(&mut self, timeline: &Timeline) {
        if self.timeline(timeline.id).is_some() {
            return;
        }
        self.nodes.entry(timeline.id).or_default().timeline = Some(timeline.clone());
        let parent = timeline.parent.map(|id| TimelineEnd {
            id,
            end: timeline.inherited(),
        });
        for TimelineEnd { id, end } in parent.iter().chain(&timeline.superseded) {
            let claims = &mut self.nodes.entry(*id).or_default().claims;
            let claimed = claims.entry(timeline.id).or_default();
            *claimed = *end.max(claimed);
        }
    }

    pub(crate) fn add_note(&mut self, writer: TimelineId, note: &LineageNote) {
        for timeline in &note.timelines {
            self.add_timeline(timeline);
        }
        for TimelineEnd { id, end } in &note.ends {
            let node = self.nodes.entry(*id).or_default();
            node.end = node.end.max(*end);
        }
        self.add_file(writer, Index::default());
    }

    pub(crate) fn add_contest(&mut self, writer: TimelineId, contest: Contest<'_>) {
        let node = self.nodes.entry(writer).or_default();
        match contest {
            Contest::Readable(ids) => node.contested.extend(ids),
            Contest::Damaged => node.has_damaged_contest = true,
            Contest::OtherKey => node.has_contest_with_other_key = true,
        }
    }

    pub(crate) fn has_unreadable_contest(&self, id: TimelineId) -> bool {
        self.nodes
            .get(&id)
            .is_some_and(Node::has_unreadable_contest)
    }

    /// A timeline that may continue `id`, if only an unreadable note keeps it from being known as
    /// its successor.
    pub(crate) fn possible_successor(&self, id: TimelineId) -> Option<TimelineId> {
        let node = self.nodes.get(&id)?;
        let end = self.end(id);
        let mut children = node
            .claims
            .iter()
            .filter(|(claimant, claimed)| self.parent(**claimant) == Some(id) && **claimed >= end);
        if node.has_unreadable_contest()
            && let Some((child, _)) = children.next()
        {
            return Some(*child);
        }
        self.heads().into_iter().find(|head| {
            let is_unknown = self.timeline(*head).is_none() && !node.contested.contains(head);
            is_unknown && self.end(*head) > end
        })
    }

    pub(crate) fn add_choice(&mut self, name: String, choice: Option<Choice>) {
        self.choices.insert(name, choice);
    }

    pub(crate) fn timeline(&self, id: TimelineId) -> Option<&Timeline> {
        self.nodes.get(&id)?.timeline.as_ref()
    }

    /// `head`, its parent, and so on.
    pub(crate) fn ancestors(&self, head: TimelineId) -> impl Iterator<Item = Ancestor<'_>> {
        let ancestor = |id, limit| Ancestor {
            id,
            timeline: self.timeline(id),
            limit,
        };
        let first = ancestor(head, Index::new(u64::MAX));
        let ancestors = std::iter::successors(Some(first), move |child| {
            let timeline = child.timeline?;
            Some(ancestor(
                timeline.parent?,
                child.limit.min(timeline.inherited()),
            ))
        });
        // Forged notes can form a cycle.
        let mut seen = BTreeSet::new();
        ancestors.take_while(move |ancestor| seen.insert(ancestor.id))
    }

    /// The ancestors of `head` that begin after `index`, and the one before them.
    pub(crate) fn ancestors_back_to(
        &self,
        head: TimelineId,
        index: Index,
    ) -> impl Iterator<Item = Ancestor<'_>> {
        self.ancestors(head).take_while_inclusive(move |ancestor| {
            ancestor
                .timeline
                .is_some_and(|timeline| timeline.first > index)
        })
    }

    /// The highest index that the folder shows on the path to `id`, or 0.
    pub(crate) fn end(&self, id: TimelineId) -> Index {
        let mut end = Index::default();
        for Ancestor { id, limit, .. } in self.ancestors(id) {
            if limit <= end {
                break;
            }
            if let Some(node) = self.nodes.get(&id) {
                end = end.max(node.end.min(limit));
            }
        }
        end
    }

    pub(crate) fn with_end(&self, id: TimelineId) -> TimelineEnd {
        TimelineEnd {
            id,
            end: self.end(id),
        }
    }

    /// The timelines that claim to follow `id`, and which its leader has not contested. Each comes
    /// with the index up to which it does.
    fn claims(&self, id: TimelineId) -> impl Iterator<Item = (&TimelineId, &Index)> {
        self.nodes.get(&id).into_iter().flat_map(move |node| {
            let parent = |id| Vec::from_iter(self.parent(id));
            let contested = closure(node.contested.iter().copied().collect(), parent);
            node.claims.iter().filter(move |(claimant, _)| {
                // Any other claim is from a restore for which somebody has chosen another head.
                let may_be_contested =
                    node.has_unreadable_contest() && self.parent(**claimant) == Some(id);
                !contested.contains(claimant) && !may_be_contested
            })
        })
    }

    fn parent(&self, id: TimelineId) -> Option<TimelineId> {
        self.timeline(id)?.parent
    }

    /// The highest end with which `id` still has a successor. `None` if it has none now.
    pub(crate) fn superseded_end(&self, id: TimelineId) -> Option<Index> {
        let highest = self.claims(id).map(|(_, claimed)| *claimed).max()?;
        (highest >= self.end(id)).then_some(highest)
    }

    /// What the leader of `id` has yet to contest: the timelines that claim its own, and those that
    /// may do so in a note that it cannot read.
    pub(crate) fn uncontested(&self, id: TimelineId) -> Vec<TimelineId> {
        let is_contested = |other: &TimelineId| {
            self.nodes
                .get(&id)
                .is_some_and(|node| node.contested.contains(other))
        };
        let mut ids = self.tips();
        ids.retain(|tip| self.timeline(*tip).is_none() && !is_contested(tip));
        self.claims(id)
            .map(|(claimant, _)| *claimant)
            .chain(ids)
            .collect()
    }

    /// The timelines that have or replace all that the folder shows of `id`.
    fn successors(&self, id: TimelineId) -> impl Iterator<Item = &Timeline> {
        let end = self.end(id);
        self.claims(id)
            .filter(move |(_, claimed)| **claimed >= end)
            .filter_map(|(claimant, _)| self.timeline(*claimant))
    }

    /// Whether this timeline is a successor of its parent, as opposed to a copy.
    pub(crate) fn is_successor(&self, timeline: &Timeline) -> bool {
        timeline
            .parent
            .is_some_and(|parent| self.successors(parent).contains(&timeline))
    }

    /// The successors of `id` in the same cluster.
    fn elected_after(&self, id: TimelineId) -> impl Iterator<Item = TimelineId> {
        self.successors(id)
            .filter(|next| is_elected(next))
            .map(|next| next.id)
    }

    /// The timelines whose leaders have written to the folder.
    pub(crate) fn writers(&self) -> impl Iterator<Item = TimelineId> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.has_files)
            .map(|(id, _)| *id)
    }

    /// The last timeline of each cluster and of each copy, also if a restore has superseded it.
    pub(crate) fn branches(&self) -> Vec<TimelineId> {
        self.writers()
            .filter(|id| self.elected_after(*id).next().is_none())
            .collect()
    }

    /// The branches that elections have made of `id`. So an id stays valid while its cluster runs.
    pub(crate) fn branches_of(&self, id: TimelineId) -> Vec<TimelineId> {
        let reached = closure(vec![id], |id| self.elected_after(id).collect());
        let mut branches = self.branches();
        branches.retain(|branch| reached.contains(branch));
        branches
    }

    /// The branches without a successor: the heads, and those that were rejected.
    pub(crate) fn tips(&self) -> Vec<TimelineId> {
        self.writers()
            .filter(|id| self.successors(*id).next().is_none())
            .collect()
    }

    pub(crate) fn heads(&self) -> Vec<TimelineId> {
        let mut heads = self.tips();
        if let Some(choice) = self.choice() {
            let rejected = self.rejected_by(choice);
            heads.retain(|head| !rejected.contains(head));
        }
        heads
    }

    /// The choices that no readable one has replaced, with the names of their files.
    fn remaining_choices(&self) -> impl Iterator<Item = (&String, &Option<Choice>)> {
        let readable = self.choices.values().flatten();
        let replaced: BTreeSet<_> = readable.flat_map(|choice| &choice.replaces).collect();
        self.choices
            .iter()
            .filter(move |(name, _)| !replaced.contains(name))
    }

    /// The choice that has replaced all others, if there is one.
    pub(crate) fn choice(&self) -> Option<&Choice> {
        let (_, choice) = self.remaining_choices().exactly_one().ok()?;
        choice.as_ref()
    }

    /// The name of an unreadable file that may be the last choice, so that no choice counts.
    pub(crate) fn unreadable_choice(&self) -> Option<&str> {
        let mut choices = self.remaining_choices();
        let (name, _) = choices.find(|(_, choice)| choice.is_none())?;
        Some(name)
    }

    /// The tips that a choice names, and what their clusters have made of them since.
    fn rejected_by(&self, choice: &Choice) -> BTreeSet<TimelineId> {
        let chosen: BTreeSet<_> = self
            .ancestors(choice.head)
            .map(|ancestor| ancestor.id)
            .collect();
        let named = choice.rejected.clone();
        closure(named, |id| {
            self.elected_after(id)
                .filter(|next| !chosen.contains(next))
                .collect()
        })
    }

    /// A choice of `head`, which is one of the tips.
    pub(crate) fn choose(&self, head: TimelineId) -> Choice {
        let others = self.tips().into_iter().filter(|tip| *tip != head);
        Choice {
            head,
            rejected: others.collect(),
            replaces: self.choices.keys().cloned().collect(),
        }
    }

    /// A digest of a branch, which changes when the branch grows or the folder gets another tip.
    pub(crate) fn check(&self, branch: TimelineId, tips: &[TimelineId]) -> u64 {
        let mut digest = Xxh3::new();
        digest.update(&self.end(branch).get().to_le_bytes());
        for id in [branch].iter().chain(tips) {
            digest.update(&id.to_bytes());
        }
        digest.digest() % CHECK_LIMIT
    }
}

fn is_elected(timeline: &Timeline) -> bool {
    matches!(
        timeline.origin,
        TimelineOrigin::Election | TimelineOrigin::Upgrade
    )
}

/// `pending`, and all that `next` leads to from there.
fn closure(
    mut pending: Vec<TimelineId>,
    next: impl Fn(TimelineId) -> Vec<TimelineId>,
) -> BTreeSet<TimelineId> {
    let mut reached = BTreeSet::new();
    while let Some(id) = pending.pop() {
        if reached.insert(id) {
            pending.extend(next(id));
        }
    }
    reached
}
