//! Walks through the states of the model: through all of them, or along a random path.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use foldhash::quality::FixedState;
use pontoon_replication::{Phase, Status};

use crate::world::{Blocks, Event, World};

const STATES_MAX: usize = 200_000_000;

/// How much may happen on one path.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Limits {
    pub faults: u64,
    /// Changes of the record.
    pub changes: u64,
    pub writes: u64,
}

impl Limits {
    /// What is left after an event; `None` if that was too much.
    fn after(self, event: Event, old: &World, new: &World) -> Option<Self> {
        let changes = new.history.len().saturating_sub(old.history.len()) as u64;
        Some(Self {
            faults: self.faults.checked_sub(u64::from(matches!(event, Event::Fault(_))))?,
            changes: self.changes.checked_sub(changes)?,
            writes: self.writes.checked_sub(new.writes - old.writes)?,
        })
    }
}

/// Visits every state within the limits, the nearest first. Returns their number, or the shortest
/// path to a state that breaks an invariant.
pub(crate) fn explore(start: World, limits: Limits) -> Result<usize, String> {
    // With the standard hasher, the hashes of states are a third of the search.
    let (mut seen, hasher) = (HashSet::new(), FixedState::default());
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
                next.check().map_err(|broken| describe(broken, &path_to_last(&steps)))?;
                level.push((steps.len() - 1, next, left));
            }
        }
    }
    Ok(steps.len())
}

/// While a node takes steps that no other one can observe, it makes no difference what the others
/// do in between. Only faults are tried there.
fn events(world: &World, limits: Limits) -> Vec<Event> {
    let mut events = world.events();
    if let Some(midway) = world.midway {
        events.retain(|event| matches!(event, Event::Run(node, _) if *node == midway));
    }
    if limits.faults > 0 {
        events.extend(world.faults());
    }
    events
}

fn path_to_last(steps: &[Option<(usize, Event)>]) -> Vec<Event> {
    let backwards = std::iter::successors(steps[steps.len() - 1], |(before, _)| steps[*before]);
    let mut path: Vec<Event> = backwards.map(|(_, event)| event).collect();
    path.reverse();
    path
}

/// Runs a new volume through random events, and then lets it heal. Returns whether it is mirrored
/// in the end. Otherwise it must say why not.
pub(crate) fn simulate(seed: u64) -> Result<bool, String> {
    let (mut world, mut path) = (World::new(None), Vec::new());
    let fault_odds = 10 + hash(seed) % 200;
    for turn in 0..1_000 {
        let random = hash((seed, turn));
        let is_fault = (random >> 32).is_multiple_of(fault_odds);
        let events = if is_fault { world.faults().collect() } else { world.events() };
        let event = events[(random % events.len() as u64) as usize];
        if world.writes < u64::from(Blocks::BITS) - 1 || !matches!(event, Event::Write(_)) {
            world.apply(event);
            path.push(event);
            world.check().map_err(|broken| describe(broken, &path))?;
        }
    }

    world.machines.iter_mut().for_each(|machine| machine.is_leaving = false);
    let is_mirrored = world.settle().map_err(|broken| describe(broken, &path))?;
    let writer = world.machines[world.record().writer].report.map(|report| report.status);
    let has_no_copy = writer == Some(Status::Unfit) && world.record().phase != Phase::Mirrored;
    match is_mirrored || has_no_copy || world.is_recovering {
        true => Ok(is_mirrored),
        false => Err(describe(&format!("the volume is stuck in {world:#?}"), &path)),
    }
}

fn describe(broken: &str, path: &[Event]) -> String {
    format!("{broken} after {path:?}")
}

/// The same on every run.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
