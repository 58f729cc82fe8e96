//! A breadth-first model checker, which finds the shortest path to a violation. Existing crates
//! bring a web server and a random number generator, and need comparable states. Ours contain
//! product types that can only be printed.

use std::collections::{HashSet, VecDeque};
use std::fmt::Debug;
use std::hash::{Hash, Hasher};

pub trait Model {
    type State: Clone + Hash;
    type Step: Clone + Debug;

    fn start(&self) -> Self::State;
    /// Adds all enabled steps to `steps`.
    fn steps(&self, state: &Self::State, steps: &mut Vec<Self::Step>);
    fn take(&self, state: &Self::State, step: &Self::Step) -> Self::State;
    /// Describes the violation in this state, if any.
    fn broken(&self, state: &Self::State) -> Option<String>;
    /// Numbers of the situations that this state is an example of. A test can demand
    /// that each of them is reached.
    fn reached(&self, state: &Self::State) -> Vec<usize>;
}

/// The exploration ends when it has seen this many states.
pub const STATES_MAX: usize = 3_000_000;

#[derive(Clone, Debug, Default)]
pub struct Explored {
    pub states: usize,
    pub steps: usize,
    /// Number of steps to the state that is farthest away.
    pub depth: usize,
    /// Whether all states were visited. False after a violation or above [`STATES_MAX`].
    pub complete: bool,
    /// The situations that were reached (see [`Model::reached`]).
    pub reached: std::collections::BTreeSet<usize>,
    /// The shortest path to a violation, and its description.
    pub broken: Option<(Vec<String>, String)>,
}

/// How a state was reached for the first time.
struct Way<S> {
    from: usize,
    step: Option<S>,
    depth: usize,
}

/// Visits states until all were seen or one violates the invariant.
pub fn explore<M: Model>(model: &M) -> Explored {
    let mut explored = Explored::default();
    let mut seen = HashSet::new();
    let mut ways: Vec<Way<M::Step>> = Vec::new();
    let mut queue = VecDeque::new();
    let start = model.start();
    seen.insert(fingerprint(&start));
    ways.push(Way {
        from: 0,
        step: None,
        depth: 0,
    });
    queue.push_back((0, start));
    let mut steps = Vec::new();
    while let Some((at, state)) = queue.pop_front() {
        explored.reached.extend(model.reached(&state));
        explored.depth = ways[at].depth;
        if let Some(what) = model.broken(&state) {
            explored.states = ways.len();
            explored.broken = Some((scenario(&ways, at), what));
            return explored;
        }
        steps.clear();
        model.steps(&state, &mut steps);
        for step in &steps {
            explored.steps += 1;
            let next = model.take(&state, step);
            if !seen.insert(fingerprint(&next)) {
                continue;
            }
            ways.push(Way {
                from: at,
                step: Some(step.clone()),
                depth: ways[at].depth + 1,
            });
            queue.push_back((ways.len() - 1, next));
        }
        if ways.len() > STATES_MAX {
            explored.states = ways.len();
            return explored;
        }
    }
    explored.states = ways.len();
    explored.complete = true;
    explored
}

/// Hashes a state to 128 bits (FNV-1a), enough to tell all states of an exploration
/// apart.
fn fingerprint(state: &impl Hash) -> u128 {
    let mut fingerprint = Fingerprint(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d);
    state.hash(&mut fingerprint);
    fingerprint.0
}

struct Fingerprint(u128);

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u128::from(*byte)).wrapping_mul(0x0100_0000_0000_0000_0000_013b);
        }
    }

    fn finish(&self) -> u64 {
        unreachable!("all 128 bits are taken")
    }
}

fn scenario<S: Debug>(ways: &[Way<S>], mut at: usize) -> Vec<String> {
    let mut scenario = Vec::new();
    while let Some(step) = &ways[at].step {
        scenario.push(format!("{step:?}"));
        at = ways[at].from;
    }
    scenario.reverse();
    scenario
}
