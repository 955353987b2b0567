//! Walks through the states of the model: through all of them, or along a random path.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use foldhash::quality::FixedState;

use crate::faults::Fault;
use crate::postgres::Wal;
use crate::world::{Event, NODES, World};

const STATES_MAX: usize = 200_000_000;

/// How much may happen on one path.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Limits {
    pub faults: u64,
    pub epochs: u64,
    pub commits: u64,
}

impl Limits {
    /// What is left after an event; `None` if that was too much.
    fn after(self, event: Event, old: &World, new: &World) -> Option<Self> {
        let epochs = new.history.len().saturating_sub(old.history.len()) as u64;
        Some(Self {
            faults: self.faults.checked_sub(u64::from(matches!(event, Event::Fault(_))))?,
            epochs: self.epochs.checked_sub(epochs)?,
            commits: self.commits.checked_sub(u64::from(matches!(event, Event::Commit(_))))?,
        })
    }
}

/// Visits every state within the limits, the nearest first. Returns their number, or the shortest
/// path to a state that breaks an invariant.
pub(crate) fn explore(start: World, limits: Limits) -> Result<usize, String> {
    let hasher = FixedState::default();
    let mut seen = HashSet::new();
    // For each state, the one before it and the event between them.
    let mut steps: Vec<Option<(usize, Event)>> = vec![None];
    let mut level = vec![(0, start, limits)];

    while !level.is_empty() {
        for (index, world, limits) in std::mem::take(&mut level) {
            for event in events(&world, limits) {
                let mut next = world.clone();
                next.apply(event);
                let left = limits.after(event, &world, &next).filter(|_| next != world);
                let is_new = |left: &Limits| seen.insert(hasher.hash_one((&next, left)));
                let Some(left) = left.filter(is_new) else { continue };

                steps.push(Some((index, event)));
                assert!(steps.len() < STATES_MAX, "the search does not end");
                next.check().map_err(|broken| format!("{broken} after {:?}", last_path(&steps)))?;
                level.push((steps.len() - 1, next, left));
            }
        }
    }
    Ok(steps.len())
}

/// While a node takes steps that no other one can observe, it makes no difference what the others
/// do in between. Only the node's own faults are tried there.
fn events(world: &World, limits: Limits) -> Vec<Event> {
    let mut events = world.events();
    if limits.faults > 0 {
        events.extend(world.faults().into_iter().map(Event::Fault));
    }
    if let Some(midway) = world.midway {
        events.retain(|event| match event {
            Event::Run(node, _) | Event::Fault(Fault::CutPower(node)) => *node == midway,
            _ => false,
        });
    }
    events
}

fn last_path(steps: &[Option<(usize, Event)>]) -> Vec<Event> {
    let backwards = std::iter::successors(steps[steps.len() - 1], |(before, _)| steps[*before]);
    let mut path: Vec<Event> = backwards.map(|(_, event)| event).collect();
    path.reverse();
    path
}

/// Runs a new pair through random events, and then lets it heal. Returns the world at the end.
pub(crate) fn simulate(seed: u64, mut world: World) -> Result<World, String> {
    let mut path = Vec::new();
    let fault_odds = 10 + hash(seed) % 100;
    for turn in 0..1_500 {
        let random = hash((seed, turn));
        let events = match (random >> 32).is_multiple_of(fault_odds) {
            true => random_faults(&world, seed),
            false => random_events(&world, random),
        };
        let event = events[(random % events.len() as u64) as usize];
        world.apply(event);
        path.push(event);
        world.check().map_err(|broken| format!("{broken} after {path:?}"))?;
    }

    world.settle().map_err(|broken| format!("{broken} after {path:?}"))?;
    Ok(world)
}

/// A wiped disk often ends a path, so only some seeds have one.
fn random_faults(world: &World, seed: u64) -> Vec<Event> {
    let mut faults = world.faults();
    faults.retain(|fault| match fault {
        Fault::WipeDisk(_) => seed.is_multiple_of(8),
        Fault::RestoreDisk(_) => seed % 4 == 1,
        Fault::RestoreStore(at) => seed % 4 == 2 && at + 4 > world.history.len(),
        _ => true,
    });
    faults.extend((0..NODES).filter(|_| seed % 4 == 1).map(Fault::TakeSnapshot));
    faults.into_iter().map(Event::Fault).collect()
}

/// Most records arrive in time, and the commits are spread over the path.
fn random_events(world: &World, random: u64) -> Vec<Event> {
    let is_rare_turn = (random >> 48).is_multiple_of(6);
    let mut events = world.events();
    events.retain(|event| match event {
        Event::Run(_, at) => at + 1 == world.history.len() || is_rare_turn,
        Event::Commit(_) => !is_rare_turn && random >> 61 == 0 && world.records < Wal::BITS.into(),
        _ => true,
    });
    events
}

/// The same on every run.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
