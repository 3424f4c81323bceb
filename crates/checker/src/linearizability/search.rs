//! The backtracking search for a linearization of one register.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::SearchResult;
use super::register::{Constraint, Register, State, Step, UnobservedWrites};
use crate::history::{Change, Operation};
use crate::violation::{Rule, Violation, printable};

/// To explain one response, the search tries at most this many unknown writes in a row: a delete, a
/// put after it, and a write that depends on this put. More writes lead to no other state.
const UNOBSERVED_CHAIN_MAX: usize = 3;
/// How many steps before the contradiction are shown.
const REPORTED_STEPS_MAX: usize = 3;
/// How many of the steps that cannot come next are shown.
const REPORTED_CANDIDATES_MAX: usize = 6;

/// A part of the order that the search is trying.
enum TrailEntry<'a> {
    Step(Step),
    Unobserved(&'a UnobservedWrites),
}

/// A possible move that was not tried yet: unknown writes, then a step.
struct Move<'a> {
    /// The length of the trail before the move.
    from: usize,
    unobserved: Vec<&'a UnobservedWrites>,
    step: Step,
}

/// The steps that may come next.
struct Candidates {
    steps: Vec<Step>,
    /// Unknown writes may be used if they were called before this time.
    deadline: u64,
}

/// The furthest point that the search has reached.
#[derive(Default)]
struct FurthestPoint {
    /// How many steps were taken.
    done: usize,
    /// The last steps that were taken.
    before: Vec<usize>,
    state: State,
    /// A step that must still see this state.
    pending_reader: Option<usize>,
    /// The steps that could have come next, judging by their times.
    next: Vec<Step>,
}

pub(super) struct Search<'a> {
    register: &'a Register<'a>,
    /// The remaining steps.
    remaining: BTreeSet<Step>,
    state: State,
    /// For each state: how many of the remaining steps must see it.
    pending_reads: HashMap<State, usize>,
    /// A hash of the set of all parts in `trail`.
    hash: u128,
    /// The order so far: each part, with the state before it.
    trail: Vec<(TrailEntry<'a>, State)>,
    /// The stack of the moves that are still to be tried.
    moves: Vec<Move<'a>>,
    /// Each combination of `hash` and `state` whose moves were generated already.
    visited: HashSet<(u128, State)>,
    furthest: FurthestPoint,
}

impl<'a> Search<'a> {
    pub(super) fn new(register: &'a Register<'a>) -> Self {
        let mut search = Self {
            register,
            remaining: BTreeSet::new(),
            state: State::Absent,
            pending_reads: HashMap::new(),
            hash: 0,
            trail: Vec::with_capacity(register.steps.len()),
            moves: Vec::new(),
            visited: HashSet::new(),
            furthest: FurthestPoint::default(),
        };
        for step in &register.steps {
            search.restore_step(*step);
        }
        search
    }

    /// Searches depth first for an order of all steps. Gives up after `iterations_max` iterations.
    pub(super) fn run(mut self, iterations_max: u64) -> SearchResult {
        let mut iterations = 0;
        loop {
            iterations += 1;
            let next = self.apply_reads();
            if self.remaining.is_empty() {
                return SearchResult::Linearizable;
            }
            if iterations > iterations_max {
                return SearchResult::Inconclusive;
            }
            self.record_furthest(&next.steps);
            // Another order of the same steps that ends in the same state has the same moves.
            let is_first_visit = self.visited.insert((self.hash, self.state));
            if is_first_visit {
                let moves = self.moves(&next);
                self.moves.extend(moves.into_iter().rev());
            }
            let Some(next_move) = self.moves.pop() else {
                return SearchResult::Violated(self.violation());
            };
            self.backtrack_to(next_move.from);
            for group in next_move.unobserved {
                self.apply_unobserved(group);
            }
            self.apply_step(next_move.step);
        }
    }

    /// Takes all steps that fit and change nothing, then returns the steps that may come next.
    fn apply_reads(&mut self) -> Candidates {
        loop {
            let next = self.candidates();
            let before = self.remaining.len();
            for step in &next.steps {
                if step.effect.is_none() && step.constraint.holds(self.state) {
                    self.apply_step(*step);
                }
            }
            if self.remaining.len() == before {
                return next;
            }
        }
    }

    /// The remaining steps that were called before any remaining step was due.
    fn candidates(&self) -> Candidates {
        let mut next = Candidates {
            steps: Vec::new(),
            deadline: u64::MAX,
        };
        for step in &self.remaining {
            if step.call > next.deadline {
                break;
            }
            next.deadline = next.deadline.min(step.due);
            next.steps.push(*step);
        }
        next
    }

    fn moves(&self, next: &Candidates) -> Vec<Move<'a>> {
        let mut moves = Vec::new();
        for step in &next.steps {
            if step.constraint.holds(self.state) {
                if self.may_overwrite(step.constraint) {
                    moves.push(Move {
                        from: self.trail.len(),
                        unobserved: Vec::new(),
                        step: *step,
                    });
                }
            } else if self.may_overwrite(Constraint::Anything) {
                self.find_chains(next.deadline, *step, &mut Vec::new(), &mut moves);
            }
        }
        moves
    }

    /// Whether a step with the constraint `own` may replace the state. A value that was written
    /// never comes back, so no other step may still need to see it.
    fn may_overwrite(&self, own: Constraint) -> bool {
        if !matches!(self.state, State::WrittenBy(_)) {
            return true;
        }
        let pending_reads = self.pending_reads.get(&self.state).copied().unwrap_or(0);
        let own_reads = usize::from(own == Constraint::Exactly(self.state));
        pending_reads <= own_reads
    }

    /// Adds a move for each chain of unknown writes that extends `chain` and leads to a state that
    /// `step` accepts. Uses only writes that were called by `deadline`.
    fn find_chains(
        &self,
        deadline: u64,
        step: Step,
        chain: &mut Vec<&'a UnobservedWrites>,
        moves: &mut Vec<Move<'a>>,
    ) {
        let state = chain.last().map_or(self.state, |group| group.effect);
        if !chain.is_empty() && step.constraint.holds(state) {
            moves.push(Move {
                from: self.trail.len(),
                unobserved: chain.clone(),
                step,
            });
            return;
        }
        if chain.len() == UNOBSERVED_CHAIN_MAX {
            return;
        }
        for group in &self.register.unobserved {
            // The writes of a group are used in the order of their calls. Takes the first one that
            // neither the trail nor this chain uses.
            let in_chain = chain.iter().filter(|other| other.id == group.id).count();
            let call = group.calls.get(group.used.get().saturating_add(in_chain));
            let is_called = call.is_some_and(|call| *call <= deadline);
            if is_called && group.effect != state && group.constraint.holds(state) {
                chain.push(group);
                self.find_chains(deadline, step, chain, moves);
                chain.pop();
            }
        }
    }

    fn apply_step(&mut self, step: Step) {
        self.remaining.remove(&step);
        if let Constraint::Exactly(state) = step.constraint {
            *self.pending_reads.entry(state).or_default() -= 1;
        }
        self.hash ^= step_hash(step);
        self.trail.push((TrailEntry::Step(step), self.state));
        self.state = step.effect.unwrap_or(self.state);
    }

    /// Makes a step one of the remaining steps.
    fn restore_step(&mut self, step: Step) {
        self.remaining.insert(step);
        if let Constraint::Exactly(state) = step.constraint {
            *self.pending_reads.entry(state).or_default() += 1;
        }
        self.hash ^= step_hash(step);
    }

    fn apply_unobserved(&mut self, group: &'a UnobservedWrites) {
        group.used.update(|used| used + 1);
        self.hash ^= entry_hash(group.id, group.used.get());
        self.trail.push((TrailEntry::Unobserved(group), self.state));
        self.state = group.effect;
    }

    fn backtrack_to(&mut self, length: usize) {
        while self.trail.len() > length
            && let Some((entry, before)) = self.trail.pop()
        {
            self.state = before;
            match entry {
                TrailEntry::Step(step) => self.restore_step(step),
                TrailEntry::Unobserved(group) => {
                    self.hash ^= entry_hash(group.id, group.used.get());
                    group.used.update(|used| used - 1);
                }
            }
        }
    }

    fn record_furthest(&mut self, next: &[Step]) {
        let step_count = self.register.steps.len();
        let done = step_count.saturating_sub(self.remaining.len());
        if done <= self.furthest.done && !self.furthest.next.is_empty() {
            return;
        }
        let steps = self
            .trail
            .iter()
            .rev()
            .filter_map(|(entry, _)| match entry {
                TrailEntry::Step(step) => Some(step.number),
                TrailEntry::Unobserved(_) => None,
            });
        let mut before: Vec<usize> = steps.take(REPORTED_STEPS_MAX).collect();
        before.reverse();
        self.furthest = FurthestPoint {
            done,
            before,
            state: self.state,
            pending_reader: self.pending_reader(),
            next: next.to_vec(),
        };
    }

    /// A step that must still see the current state.
    fn pending_reader(&self) -> Option<usize> {
        if self.may_overwrite(Constraint::Anything) {
            return None;
        }
        let mut remaining = self.remaining.iter();
        remaining
            .find(|step| step.constraint == Constraint::Exactly(self.state))
            .map(|step| step.number)
    }

    /// Explains why the search is stuck at the furthest point.
    fn violation(&self) -> Violation {
        let FurthestPoint {
            done,
            before,
            state,
            pending_reader,
            next,
        } = &self.furthest;
        let mut involved = before.clone();
        let reported = next.iter().take(REPORTED_CANDIDATES_MAX);
        involved.extend(reported.clone().map(|step| step.number));
        involved.extend(pending_reader.filter(|number| !involved.contains(number)));
        let reasons: Vec<String> = reported.map(|step| self.explain_blocked(step)).collect();
        let more = match next.len().saturating_sub(REPORTED_CANDIDATES_MAX) {
            0 => String::new(),
            more => format!(" (and {more} more)"),
        };
        let message = format!(
            "{done} of {} operations fit into an order; after them the key {}, and none of these \
             can come next: {}{more}",
            self.register.steps.len(),
            self.describe_state(*state),
            reasons.join("; "),
        );
        Violation::new(Rule::Linearizability, involved, message).with_key(self.register.key)
    }

    fn explain_blocked(&self, step: &Step) -> String {
        let number = step.number;
        match (step.constraint, self.furthest.pending_reader) {
            (constraint, Some(other)) if constraint.holds(self.furthest.state) => {
                format!("#{number} would change this, but #{other} saw it later")
            }
            (constraint, None) if constraint.holds(self.furthest.state) => {
                format!("#{number} fits, but then no order is possible")
            }
            (Constraint::Exactly(wanted), _) => {
                format!(
                    "#{number} says that the key {}",
                    self.describe_state(wanted)
                )
            }
            (Constraint::Present, _) => format!("#{number} says that the key existed"),
            (Constraint::Anything | Constraint::Impossible, _) => {
                format!("#{number} shows a value that the key never had")
            }
        }
    }

    fn describe_state(&self, state: State) -> String {
        let number = match state {
            State::Absent => return "did not exist".to_owned(),
            State::Unobserved => return "had the value of an unknown write".to_owned(),
            State::WrittenBy(number) => number,
        };
        let operation = self.register.writes.operations.get(number);
        let change = operation.and_then(Operation::change).into_iter();
        let mut effects = change.flat_map(Change::effects);
        let value = effects
            .find(|(key, _)| *key == self.register.key)
            .and_then(|(_, value)| value);
        format!("had the value {}", printable(value.unwrap_or_default()))
    }
}

/// The hash of a step. Its use number is 0, which sets it apart from all unknown writes.
fn step_hash(step: Step) -> u128 {
    entry_hash(step.number, 0)
}

/// The hash of one part of the order: two rounds of `splitmix64`. `use_number` counts the writes
/// that are used from one group of unknown writes, from 1.
fn entry_hash(id: usize, use_number: usize) -> u128 {
    let mix = |number: u64| {
        let mut z = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    };
    let id = id as u64;
    let use_number = use_number as u64;
    let name = (id << 20 | use_number).wrapping_add(1);
    let high = mix(name.wrapping_mul(2));
    let low = mix(name.wrapping_mul(2).wrapping_add(1));
    (u128::from(high) << 64) | u128::from(low)
}
