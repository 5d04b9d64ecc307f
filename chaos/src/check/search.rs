//! A linearizability checker. It searches for an order of the calls that explains all responses, using Wing and Gong's algorithm with
//! Lowe's memoization of failed states.
//!
//! The model is one object of at most two keys, whose values are numbers (0 for a missing key). It is independent of any store.

use std::collections::HashSet;

use testbed::Random;

use crate::history::Nanos;

pub type State = [u32; 2];

/// One client call in the history of the object whose linearizability is checked.
#[derive(Clone, Debug)]
pub struct Step {
    pub invoke: Nanos,
    /// The time of the response. With `None`, the call was not answered, and may take effect at any time after its start, or never.
    pub done: Option<Nanos>,
    pub conditions: Vec<(usize, u32)>,
    pub writes: Vec<(usize, u32)>,
    /// What the call read, as pairs of a key's index and its value. It is set only if the call did not write.
    pub reads: Vec<(usize, u32)>,
    /// Whether the call's conditions held. This is meaningless if the call got no response.
    pub succeeded: bool,
}

impl Step {
    /// Returns the state after this step, or `None` if the step cannot have happened in `state`.
    fn apply(&self, state: State) -> Option<State> {
        let holds = self.conditions.iter().all(|(slot, value)| state[*slot] == *value);
        let reads = self.reads.iter().all(|(slot, value)| state[*slot] == *value);
        let mut after = state;
        if holds {
            for (slot, value) in &self.writes {
                after[*slot] = *value;
            }
        }
        let possible = match self.done {
            Some(_) => holds == self.succeeded && reads,
            // Without effect it need not have happened.
            None => holds,
        };
        possible.then_some(after)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Linearizability {
    Linearizable,
    /// No sequential order of the operations explains their responses. The value is the index of the operation at which the longest valid
    /// order ended.
    Violation(usize),
    /// The search reached its limit before it found a valid order of the operations.
    Undecided,
}

/// Calls and returns in chronological order, as a linked list, so that the search can remove a linearized call and reinsert it when it
/// backtracks.
struct Timeline {
    /// The starts and returns of the client calls, in chronological order. Each entry holds the index of its call (a [`Step`]), and a flag
    /// that is true for the call's return and false for its start.
    entries: Vec<(usize, bool)>,
    /// For each step (one client call), the index in `entries` of its return, or `None` if the call has no return.
    returns: Vec<Option<usize>>,
    next: Vec<usize>,
    prev: Vec<usize>,
}

impl Timeline {
    fn of(steps: &[Step]) -> Self {
        let mut times: Vec<(Nanos, bool, usize)> = Vec::new();
        for (number, step) in steps.iter().enumerate() {
            times.push((step.invoke, false, number));
            times.extend(step.done.map(|done| (done, true, number)));
        }
        times.sort_unstable();
        let mut returns = vec![None; steps.len()];
        // Entry 0 is the head; the one after the last is the end.
        let mut entries = vec![(usize::MAX, false)];
        for (_, is_return, step) in times {
            if is_return {
                returns[step] = Some(entries.len());
            }
            entries.push((step, is_return));
        }
        let len = entries.len();
        Self { entries, returns, next: (1..=len).collect(), prev: (0..=len).map(|at| at.saturating_sub(1)).collect() }
    }

    fn unlink(&mut self, at: usize) {
        let (prev, next) = (self.prev[at], self.next[at]);
        self.next[prev] = next;
        self.prev[next] = prev;
    }

    fn link(&mut self, at: usize) {
        let (prev, next) = (self.prev[at], self.next[at]);
        self.next[prev] = at;
        self.prev[next] = at;
    }

    /// Removes a client call and its return from the timeline of calls that the linearizability search still has to order. `at` is the
    /// call's index in the timeline.
    fn lift(&mut self, at: usize) {
        self.unlink(at);
        if let Some(back) = self.returns[self.entries[at].0] {
            self.unlink(back);
        }
    }

    fn unlift(&mut self, at: usize) {
        if let Some(back) = self.returns[self.entries[at].0] {
            self.link(back);
        }
        self.link(at);
    }
}

/// Searches for a linearization of the steps, keeping at most `limit` states in memory.
pub fn search(steps: &[Step], limit: usize) -> Linearizability {
    let mut timeline = Timeline::of(steps);
    let mut random = Random::new(0);
    // A set of steps is known by the sum of its members' random numbers.
    let names: Vec<(u64, u64)> = steps.iter().map(|_| (random.next_u64(), random.next_u64())).collect();
    let mut open = steps.iter().filter(|step| step.done.is_some()).count();
    let mut placed = (0u64, 0u64);
    let mut state: State = [0, 0];
    let mut known: HashSet<(u64, u64, State)> = HashSet::new();
    let mut path: Vec<(usize, State)> = Vec::new();
    let (mut best, mut best_at) = (0, 0);
    let end = timeline.entries.len();
    let mut at = timeline.next[0];
    while open > 0 {
        let (step, is_return) = if at == end { (usize::MAX, true) } else { timeline.entries[at] };
        if !is_return {
            let after = steps[step].apply(state);
            let (a, b) = (placed.0 ^ names[step].0, placed.1 ^ names[step].1);
            if let Some(after) = after
                && known.insert((a, b, after))
            {
                if known.len() > limit {
                    return Linearizability::Undecided;
                }
                path.push((at, state));
                (state, placed) = (after, (a, b));
                open -= usize::from(steps[step].done.is_some());
                timeline.lift(at);
                at = timeline.next[0];
            } else {
                at = timeline.next[at];
            }
            continue;
        }
        if path.len() >= best {
            (best, best_at) = (path.len(), step);
        }
        let Some((back, before)) = path.pop() else {
            return Linearizability::Violation(best_at);
        };
        let undone = timeline.entries[back].0;
        state = before;
        placed = (placed.0 ^ names[undone].0, placed.1 ^ names[undone].1);
        open += usize::from(steps[undone].done.is_some());
        timeline.unlift(back);
        at = timeline.next[back];
    }
    Linearizability::Linearizable
}
