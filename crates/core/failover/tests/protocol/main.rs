//! Runs the real protocol in a model of nodes, disks and PostgreSQL: through every order of a few
//! events, and through long random ones.

mod faults;
mod postgres;
mod rules;
mod search;
mod world;

use std::rc::Rc;

use faults::Fault;
use pontoon_failover::authority::Liveness::{Stalled, Unreachable, Up};
use pontoon_failover::{Phase, Status};
use rules::Rule;
use search::{Limits, explore, simulate};
use world::{Event, World};

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

impl World {
    fn after(mut self, events: impl IntoIterator<Item = Event>) -> Self {
        events.into_iter().for_each(|event| self.apply(event));
        self
    }

    /// After a node has taken all its steps with the newest record.
    fn after_steps(self, node: usize) -> Self {
        let newest = self.history.len() - 1;
        self.after([Event::Run(node, newest); 7])
    }

    fn settled(mut self) -> Self {
        assert_eq!(self.settle(), Ok(true));
        self
    }

    /// Without all but the last records, which keeps a search small.
    fn with_records(mut self, count: usize) -> Self {
        let forgotten = self.history.len() - count;
        Rc::make_mut(&mut self.history).drain(..forgotten);
        self
    }
}

/// Where the searches begin, and how far they go.
fn scenarios() -> Vec<(&'static str, World, Limits)> {
    let faults = number("PONTOON_MODEL_FAULTS", 2);
    let limits = |faults, epochs| Limits { faults, epochs, commits: 1 };
    let fault = |fault| [Event::Fault(fault)];
    let healthy = World::new().settled();
    let commit = [Event::Commit(0), Event::Stream(1)];

    // Snapshots from before a commit. Until the floor is raised, only the other copy shows that.
    let snapshots = [0, 1].map(|node| Event::Fault(Fault::TakeSnapshot(node)));
    let recent = healthy.clone().after(snapshots).after(commit).with_records(1);
    let restored = recent.after([Fault::RestoreDisk(0), Fault::CutPower(1)].map(Event::Fault));
    let restored = restored.after([Event::Start(1)]);

    // The standby's snapshot has an earlier record, whose link is still the current one.
    let linked = World::new().after_steps(1).after([Event::Decide]).after_steps(1).after(snapshots);
    let old = linked.settled().after(commit).settled().after(commit).with_records(2);

    // The old primary has a commit that the new one lacks.
    let cut = healthy.clone().after(fault(Fault::CutLink(1))).after([Event::Commit(0)]);
    let diverged = cut.after_steps(1).after(fault(Fault::Suspect([Unreachable, Up])));
    let diverged = diverged.after_steps(1).after([Event::Reload(1), Event::Commit(1)]);

    // The old standby is still connected, and its successor has a copy.
    let replaced = healthy.clone().after(fault(Fault::ReplaceStandby)).after_steps(2);
    let replaced = replaced.after([Event::Decide]).after_steps(2);

    // The new primary has committed alone, and the old one still runs.
    let failed_over = healthy.clone().after(fault(Fault::Suspect([Stalled, Up]))).after_steps(1);
    let failed_over = failed_over.after([Event::Reload(1), Event::Commit(1)]);

    vec![
        ("a recent snapshot", restored, limits(0, 4)),
        ("a replaced standby", replaced.with_records(1), limits(faults - 2, 3)),
        ("a new standby", World::new(), limits(faults - 1, 2)),
        ("a new primary", failed_over.with_records(3), limits(faults - 1, 1)),
        (
            "a restored standby",
            old.clone().after(fault(Fault::RestoreDisk(1))),
            limits(faults - 1, 2),
        ),
        ("old snapshots", old, limits(faults - 1, 2)),
        ("a former primary", diverged.with_records(1), limits(faults - 1, 2)),
        ("a healthy pair", healthy.with_records(1), limits(faults, 2)),
    ]
}

#[test]
fn no_order_of_events_loses_a_commit() {
    for (name, start, limits) in scenarios() {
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
        let found = scenarios().into_iter().find_map(|(name, start, limits)| {
            let found = explore(World { dropped: Some(*rule), ..start }, limits).err();
            found.map(|counterexample| format!("{name}: {counterexample}"))
        });
        found.inspect(|counterexample| println!("without {rule:?}: {counterexample}")).is_none()
    };

    let needless: Vec<Rule> = Rule::ALL.into_iter().filter(is_needless).collect();
    assert_eq!(needless, [], "the model finds no loss without these rules");
}

#[test]
fn random_faults_lose_nothing_and_heal() {
    let seeds = number("PONTOON_SIM_SEEDS", 2_000);
    let mut terms = 0;
    for seed in 0..seeds {
        let world = simulate(seed, World::new());
        let world = world.unwrap_or_else(|counterexample| panic!("seed {seed}: {counterexample}"));
        terms +=
            world.history.windows(2).filter(|it| it[0].primary.node != it[1].primary.node).count();

        let record = world.record();
        let has_lost_primary = match world.reports[record.primary.node].map(|it| it.status) {
            Some(Status::Disconnected(candidate)) => !record.fits_primary(candidate.copy),
            status => status == Some(Status::Unavailable),
        };
        let has_no_safe_candidate = has_lost_primary && !record.is_promotable();
        let needs_a_person = world.has_restored_disk && has_no_safe_candidate;
        assert!(
            record.phase == Phase::Promotable || needs_a_person,
            "seed {seed}: {record:?} stays, with {:?}",
            world.reports
        );
    }

    println!("{terms} failovers");
    assert!(terms as u64 > seeds, "the paths have only {terms} failovers");
}

#[test]
fn a_switchover_needs_no_base_backup() {
    let world = World::new().settled().after([Event::Commit(0)]).settled();
    // The standby gets the record first, and must still receive the primary's last checkpoint.
    let world = world.after([Event::Fault(Fault::SwitchOver)]).after_steps(1).settled();

    assert_eq!(world.record().primary.node, 1);
    // The former primary has restarted once, and a rebuild would have restarted it again.
    assert_eq!(world.machines[0].run, 1);
}
