//! Runs the real protocol in a model of nodes, disks and the engine: through every order of a few
//! events, and through long random ones.

mod engine;
mod node;
mod search;
mod world;

use search::{Limits, explore, simulate};
use world::{Event, Fault, Rule, World};

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Where the searches begin, and how far they go. The smallest comes first.
fn scenarios(dropped: Option<Rule>) -> [(&'static str, World, Limits); 4] {
    let faults = number("PONTOON_MODEL_FAULTS", 2);
    let limits = |faults, changes| Limits { faults, changes, writes: 1 };

    // The writer goes on alone, and its mirror lacks a write.
    let mut stale = World::mirrored(dropped);
    let cut = [Event::Fault(Fault::CutLink(0)), Event::Run(0, 2), Event::Decide(false, false)];
    let alone = [Event::Run(0, 3); 3];
    cut.into_iter().chain(alone).chain([Event::Write(0)]).for_each(|event| stale.apply(event));

    // The mirror was sealed in vain once, and is current again.
    let mut late = World::mirrored(None);
    let seal = [Event::Fault(Fault::Suspect)].into_iter().chain([Event::Run(1, 3); 4]);
    seal.chain([Event::Run(0, 3); 3]).for_each(|event| late.apply(event));
    let report = late.machines[1].report;
    assert_eq!((late.settle(), late.record().writer), (Ok(true), 0));
    late.history = vec![late.record().clone()].into();
    (late.machines[1].late, late.dropped) = (report, dropped);
    [
        ("a new volume", World::new(dropped), limits(faults - 1, 4)),
        ("a late report", late, limits(faults, 2)),
        ("a healthy volume", World::mirrored(dropped), limits(faults, 4)),
        ("a stale mirror", stale, limits(faults, 3)),
    ]
}

#[test]
fn no_order_of_events_loses_a_write() {
    for (name, start, limits) in scenarios(None) {
        match explore(start, limits) {
            Ok(states) => println!("{name}: {states} states"),
            Err(counterexample) => panic!("{name}: {counterexample}"),
        }
    }
}

/// The limits are those within which the whole protocol loses nothing.
#[test]
fn each_rule_is_needed() {
    let is_needless = |rule: &Rule| {
        let fewer_faults = scenarios(Some(*rule))
            .map(|(name, start, limits)| (name, start, Limits { faults: 1, ..limits }));
        let mut searches = fewer_faults.into_iter().chain(scenarios(Some(*rule)));
        let found = searches.find_map(|(_, start, limits)| explore(start, limits).err());
        found.inspect(|counterexample| println!("without {rule:?}: {counterexample}")).is_none()
    };

    let needless: Vec<Rule> = Rule::ALL.into_iter().filter(is_needless).collect();
    assert_eq!(needless, [], "the model finds no loss without these rules");
}

#[test]
fn random_faults_lose_nothing_and_heal() {
    let seeds = number("PONTOON_SIM_SEEDS", 5_000);
    let mut healed = 0;
    for seed in 0..seeds {
        match simulate(seed) {
            Ok(is_healed) => healed += u64::from(is_healed),
            Err(counterexample) => panic!("seed {seed}: {counterexample}"),
        }
    }

    // The others have lost their only current copy.
    assert!(healed > seeds / 2, "only {healed} of {seeds} volumes were mirrored in the end");
}
