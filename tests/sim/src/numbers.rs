//! Random number streams. Each host, controller, call and fault has its own, so removing one from a
//! run does not change anything that it did not affect.

use std::collections::BTreeMap;

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::pause::{Machine, concerns};
use crate::world::{Event, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// Everything that has no other owner.
    World,
    Controller(usize),
    Host(usize),
    Client(usize),
    Watcher(usize),
    Call(usize, u64),
    Trouble(u64),
}

impl Owner {
    fn of(event: &Event) -> Self {
        match event {
            Event::Reply { client, .. } | Event::Client { client, .. } => Self::Client(*client),
            Event::Watch { watcher } => Self::Watcher(*watcher),
            Event::Restart { at } => Self::Controller(*at),
            Event::Awake { machine } => Self::of_machine(*machine),
            event => concerns(event).map_or(Self::World, |(machine, _)| Self::of_machine(machine)),
        }
    }

    fn of_machine(machine: Machine) -> Self {
        match machine {
            Machine::Controller(at) => Self::Controller(at),
            Machine::Host(agent) => Self::Host(agent),
        }
    }
}

pub struct Numbers {
    seed: u64,
    roll: u64,
    begun: BTreeMap<Owner, StdRng>,
}

impl Numbers {
    /// `roll` selects one of several runs of the same seed.
    pub fn new(seed: u64, roll: u64) -> Self {
        let begun = BTreeMap::new();
        Self { seed, roll, begun }
    }

    /// The owner's stream from its start.
    pub fn first(&self, owner: Owner) -> StdRng {
        let whose = format!("{} {} {owner:?}", self.seed, self.roll);
        StdRng::from_seed(*blake3::hash(whose.as_bytes()).as_bytes())
    }
}

impl World {
    /// Handles an event with the random stream of its owner.
    pub(crate) fn happen(&mut self, event: Event) {
        self.drawing_as(Owner::of(&event), |world| world.handle(event));
    }

    /// Runs `act` with the random stream of `owner`.
    pub(crate) fn drawing_as<T>(&mut self, owner: Owner, act: impl FnOnce(&mut Self) -> T) -> T {
        let own = self.numbers.begun.remove(&owner);
        let own = own.unwrap_or_else(|| self.numbers.first(owner));
        let others = std::mem::replace(&mut self.random, own);
        let done = act(self);
        let own = std::mem::replace(&mut self.random, others);
        self.numbers.begun.insert(owner, own);
        done
    }
}
