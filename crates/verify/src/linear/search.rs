//! The backtracking search for a linearization of one register.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::Finding;
use super::register::{Constraint, Register, Spare, State, Step};
use crate::history::{Change, Operation};
use crate::violation::{Rule, Violation, shown};

/// To explain one response, the search tries at most this many unknown writes in a row: a delete, a
/// put after it, and a write that depends on this put. More writes lead to no other state.
const SPARES_IN_A_ROW: usize = 3;
/// How many steps before the contradiction are shown.
const TOLD_BEFORE: usize = 3;
/// How many of the steps that cannot come next are shown.
const TOLD_NEXT: usize = 6;

/// A part of the order that the search is trying.
enum What<'a> {
    Step(Step),
    Spare(&'a Spare),
}

/// A possible move that was not tried yet: unknown writes, then a step.
struct Move<'a> {
    /// The length of the trail before the move.
    from: usize,
    spares: Vec<&'a Spare>,
    step: Step,
}

/// The steps that may come next.
struct Next {
    steps: Vec<Step>,
    /// Unknown writes may be used if they were called before this time.
    deadline: u64,
}

/// The furthest point that the search has reached.
#[derive(Default)]
struct Furthest {
    done: usize,
    /// The last steps that were taken.
    before: Vec<usize>,
    state: State,
    /// A step that must still see this state.
    waits: Option<usize>,
    next: Vec<Step>,
}

pub(super) struct Search<'a> {
    register: &'a Register<'a>,
    /// The remaining steps.
    left: BTreeSet<Step>,
    state: State,
    /// For each state: how many of the remaining steps must see it.
    wanted: HashMap<State, usize>,
    /// A hash of the set of all parts in `trail`.
    mark: u128,
    /// The order so far: each part, with the state before it.
    trail: Vec<(What<'a>, State)>,
    moves: Vec<Move<'a>>,
    met: HashSet<(u128, State)>,
    furthest: Furthest,
}

impl<'a> Search<'a> {
    pub(super) fn new(register: &'a Register<'a>) -> Self {
        let mut search = Self {
            register,
            left: BTreeSet::new(),
            state: State::Absent,
            wanted: HashMap::new(),
            mark: 0,
            trail: Vec::with_capacity(register.steps.len()),
            moves: Vec::new(),
            met: HashSet::new(),
            furthest: Furthest::default(),
        };
        for step in &register.steps {
            search.put_back(*step);
        }
        search
    }

    pub(super) fn run(mut self, steps_max: u64) -> Finding {
        let mut steps = 0;
        loop {
            steps += 1;
            let next = self.settle();
            if self.left.is_empty() {
                return Finding::Ordered;
            }
            if steps > steps_max {
                return Finding::GaveUp;
            }
            self.note_furthest(&next.steps);
            if self.met.insert((self.mark, self.state)) {
                let moves = self.moves(&next);
                self.moves.extend(moves.into_iter().rev());
            }
            let Some(Move { from, spares, step }) = self.moves.pop() else {
                return Finding::Violated(self.contradiction());
            };
            self.back_to(from);
            for spare in spares {
                self.take_spare(spare);
            }
            self.take_step(step);
        }
    }

    /// Takes all steps that fit and change nothing, then returns the steps that may come next.
    fn settle(&mut self) -> Next {
        loop {
            let next = self.next();
            let before = self.left.len();
            for step in &next.steps {
                if step.effect.is_none() && step.demand.holds(self.state) {
                    self.take_step(*step);
                }
            }
            if self.left.len() == before {
                return next;
            }
        }
    }

    /// The remaining steps that were called before any remaining step was due.
    fn next(&self) -> Next {
        let mut next = Next { steps: Vec::new(), deadline: u64::MAX };
        for step in &self.left {
            if step.call > next.deadline {
                break;
            }
            next.deadline = next.deadline.min(step.due);
            next.steps.push(*step);
        }
        next
    }

    fn moves(&self, next: &Next) -> Vec<Move<'a>> {
        let mut moves = Vec::new();
        for step in &next.steps {
            if step.demand.holds(self.state) {
                if self.may_leave(step.demand) {
                    moves.push(Move { from: self.trail.len(), spares: Vec::new(), step: *step });
                }
            } else if self.may_leave(Constraint::Anything) {
                self.detours(next.deadline, *step, &mut Vec::new(), &mut moves);
            }
        }
        moves
    }

    /// Whether the state may be replaced, because no other step must still see it.
    fn may_leave(&self, own: Constraint) -> bool {
        let sees_it = usize::from(own == Constraint::Exactly(self.state));
        !matches!(self.state, State::Of(_))
            || self.wanted.get(&self.state).is_none_or(|wanted| *wanted <= sees_it)
    }

    /// Finds the chains of unknown writes that extend the given one and satisfy the step.
    fn detours(
        &self,
        deadline: u64,
        step: Step,
        row: &mut Vec<&'a Spare>,
        moves: &mut Vec<Move<'a>>,
    ) {
        let state = row.last().map_or(self.state, |spare| spare.effect);
        if !row.is_empty() && step.demand.holds(state) {
            moves.push(Move { from: self.trail.len(), spares: row.clone(), step });
            return;
        }
        if row.len() == SPARES_IN_A_ROW {
            return;
        }
        for spare in &self.register.spares {
            let in_row = row.iter().filter(|other| other.sort == spare.sort).count();
            let call = spare.calls.get(spare.used.get().saturating_add(in_row));
            let is_called = call.is_some_and(|call| *call <= deadline);
            if is_called && spare.effect != state && spare.demand.holds(state) {
                row.push(spare);
                self.detours(deadline, step, row, moves);
                row.pop();
            }
        }
    }

    fn take_step(&mut self, step: Step) {
        self.left.remove(&step);
        if let Constraint::Exactly(state) = step.demand {
            *self.wanted.entry(state).or_default() -= 1;
        }
        self.mark ^= mark_of(step.number, 0);
        self.trail.push((What::Step(step), self.state));
        self.state = step.effect.unwrap_or(self.state);
    }

    /// Makes a step one of the remaining steps.
    fn put_back(&mut self, step: Step) {
        self.left.insert(step);
        if let Constraint::Exactly(state) = step.demand {
            *self.wanted.entry(state).or_default() += 1;
        }
        self.mark ^= mark_of(step.number, 0);
    }

    fn take_spare(&mut self, spare: &'a Spare) {
        spare.used.update(|used| used + 1);
        self.mark ^= mark_of(spare.sort, spare.used.get());
        self.trail.push((What::Spare(spare), self.state));
        self.state = spare.effect;
    }

    fn back_to(&mut self, length: usize) {
        while self.trail.len() > length
            && let Some((what, before)) = self.trail.pop()
        {
            self.state = before;
            match what {
                What::Step(step) => self.put_back(step),
                What::Spare(spare) => {
                    self.mark ^= mark_of(spare.sort, spare.used.get());
                    spare.used.update(|used| used - 1);
                }
            }
        }
    }

    fn note_furthest(&mut self, next: &[Step]) {
        let done = self.register.steps.len().saturating_sub(self.left.len());
        if done <= self.furthest.done && !self.furthest.next.is_empty() {
            return;
        }
        let steps = self.trail.iter().rev().filter_map(|(what, _)| match what {
            What::Step(step) => Some(step.number),
            What::Spare(_) => None,
        });
        let mut before: Vec<usize> = steps.take(TOLD_BEFORE).collect();
        before.reverse();
        let (state, waits, next) = (self.state, self.waits(), next.to_vec());
        self.furthest = Furthest { done, before, state, waits, next };
    }

    /// A step that must still see the current state.
    fn waits(&self) -> Option<usize> {
        if self.may_leave(Constraint::Anything) {
            return None;
        }
        let mut left = self.left.iter();
        left.find(|step| step.demand == Constraint::Exactly(self.state)).map(|step| step.number)
    }

    /// Explains why the search is stuck at the furthest point.
    fn contradiction(&self) -> Violation {
        let Furthest { done, before, state, waits, next } = &self.furthest;
        let mut involved = before.clone();
        let told = next.iter().take(TOLD_NEXT);
        involved.extend(told.clone().map(|step| step.number));
        involved.extend(waits.filter(|number| !involved.contains(number)));
        let why: Vec<String> = told.map(|step| self.why_not(step)).collect();
        let more = match next.len().saturating_sub(TOLD_NEXT) {
            0 => String::new(),
            more => format!(" (and {more} more)"),
        };
        let says = format!(
            "{done} of {} operations fit into an order; after them the key {}, and none of these \
             can come next: {}{more}",
            self.register.steps.len(),
            self.held(*state),
            why.join("; "),
        );
        Violation::new(Rule::Linearizability, involved, says).of_key(self.register.key)
    }

    fn why_not(&self, step: &Step) -> String {
        let number = step.number;
        match (step.demand, self.furthest.waits) {
            (demand, Some(other)) if demand.holds(self.furthest.state) => {
                format!("#{number} would change this, but #{other} saw it later")
            }
            (demand, None) if demand.holds(self.furthest.state) => {
                format!("#{number} fits, but then no order is possible")
            }
            (Constraint::Exactly(wanted), _) => {
                format!("#{number} says that the key {}", self.held(wanted))
            }
            (Constraint::There, _) => format!("#{number} says that the key existed"),
            (Constraint::Anything | Constraint::Impossible, _) => {
                format!("#{number} shows a value that the key never had")
            }
        }
    }

    fn held(&self, state: State) -> String {
        let number = match state {
            State::Absent => return "did not exist".to_owned(),
            State::Unseen => return "had the value of an unknown write".to_owned(),
            State::Of(number) => number,
        };
        let operation = self.register.facts.operations.get(number);
        let change = operation.and_then(Operation::change).into_iter();
        let mut effects = change.flat_map(Change::effects);
        let value = effects.find(|(key, _)| *key == self.register.key).and_then(|(_, value)| value);
        format!("had the value {}", shown(value.unwrap_or_default()))
    }
}

/// The hash of one part of the order: two rounds of `splitmix64`.
fn mark_of(place: usize, use_number: usize) -> u128 {
    let mix = |number: u64| {
        let mut z = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    };
    let (place, use_number) = (place as u64, use_number as u64);
    let name = (place << 20 | use_number).wrapping_add(1);
    let high = mix(name.wrapping_mul(2));
    let low = mix(name.wrapping_mul(2).wrapping_add(1));
    (u128::from(high) << 64) | u128::from(low)
}
