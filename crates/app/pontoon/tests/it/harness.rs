//! The test harness. A cluster takes seconds to create, so the checks of a scenario share one. Each
//! check is a test of its own all the same: it can be run alone, and if it fails, the others go on
//! with a new cluster. The command line is that of Rust's own harness.

// Cluster tests (`crates/app/pontoon/tests/it`) use a custom harness
// (`crates/app/pontoon/tests/it/harness.rs`). Instead of adding `#[test]`, list your function in
// one of these macros:
//
//     tests![a_full_disk_refuses_writes];                // a function that makes its own cluster
//
//     scenario!(two_managers: set_up => [                // checks that share the cluster which `set_up` returns
//      keys_are_shared,
//      a_rotation_starts,
//      a_rotation_finishes (after a_rotation_starts),
//     ]);
//
// Each check in a scenario is a separate test. If you run it alone, the harness first runs `set_up`
// and any checks listed in `after`. If a check fails, the rest continue on a new cluster. Your
// check therefore has to pass both on its own and after any earlier check.
//
// The harness runs four scenarios in parallel, or up to ten if there is spare CPU. Use
// `--test-threads N` to override this. If your test needs a program such as curl, call
// `require("curl")` to skip it when the program is missing.
//
// A panic in any daemon's log fails the test, or the last check in a scenario.

mod admission;
mod guarantees;
mod run;
mod times;

use std::cmp::Reverse;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc;

use libtest_mimic::{Arguments, Completion, Trial};

use self::admission::{Admission, DEFAULT_LIMITS};
pub(crate) use self::run::{Check, Scenario, State};
use self::run::{Outcome, Skipped};

/// What a scenario is expected to take until its time is recorded.
const UNRECORDED_SECONDS: u64 = 60;

/// A function that returns the scenarios of one macro call.
pub(crate) struct Registration(pub fn() -> Vec<Scenario>);
inventory::collect!(Registration);

/// Registers functions without arguments as tests that stand alone.
macro_rules! tests {
    ($($test:ident),+ $(,)?) => {
        ::inventory::submit!($crate::harness::Registration(|| {
            vec![$($crate::harness::Scenario::alone(module_path!(), stringify!($test), $test)),+]
        }));
    };
}
pub(crate) use tests;

/// Registers checks that share the state which `set_up` returns; `None` skips them.
///
/// ```text
/// scenario!(two_managers: set_up => [keys_are_shared, a_lock_ends (after keys_are_shared)]);
/// ```
///
/// They run in this order. A check must pass after any of the earlier ones, and alone: then only
/// those that it names in `after` run before it. With `, if CONDITION` after the list, the scenario
/// exists only on that condition.
macro_rules! scenario {
    ($name:ident: $set_up:expr => [$(
        $($check:ident)::+ $((after $($($earlier:ident)::+),+ $(,)?))?
    ),+ $(,)?] $(, if $condition:expr)?) => {
        ::inventory::submit!($crate::harness::Registration(|| {
            $(if !$condition {
                return Vec::new();
            })?
            let state = $crate::harness::State::new($set_up);
            let checks = vec![$($crate::harness::Check {
                name: [$(stringify!($check)),+].join("::"),
                after: vec![$($([$(stringify!($earlier)),+].join("::")),+)?],
                run: state.check(|state| $($check)::+(state)),
            }),+];
            vec![state.scenario(concat!(module_path!(), "::", stringify!($name)), checks)]
        }));
    };
}
pub(crate) use scenario;

/// The path of a program. If it is missing, the test ends here: it is skipped, or fails in CI.
pub(crate) fn require(program: &str) -> PathBuf {
    pontoon_test_support::find_program(program).unwrap_or_else(|| Skipped::unwind())
}

/// Ends the test here: it is skipped, or fails in CI.
pub(crate) fn skip(reason: &str) -> ! {
    pontoon_test_support::skip_or_fail(reason);
    Skipped::unwind()
}

/// Runs the tests that the command line selects.
pub(crate) fn main() -> ExitCode {
    let (filters, mut arguments) = command_line();
    let mut scenarios: Vec<Scenario> =
        inventory::iter::<Registration>().flat_map(|registration| registration.0()).collect();

    // The longest first, so that none is left to run alone at the end.
    let recorded = times::recorded();
    scenarios.sort_by_cached_key(|scenario| {
        let seconds = recorded.get(&scenario.name()).copied();
        (Reverse(seconds.unwrap_or(UNRECORDED_SECONDS)), scenario.name())
    });

    let (mut trials, mut queue) = (Vec::new(), Vec::new());
    for scenario in scenarios {
        let mut selected = Vec::new();
        for index in 0..scenario.len() {
            let (sender, outcome) = mpsc::channel();
            let trial = reporting_trial(scenario.test_name(index), outcome);
            let matches = |filter: &String| match arguments.exact {
                true => trial.name() == filter,
                false => trial.name().contains(filter),
            };
            if !filters.is_empty() && !filters.iter().any(matches) {
                continue;
            }
            if !arguments.is_filtered_out(&trial) && !arguments.is_ignored(&trial) {
                selected.push((index, sender));
            }
            trials.push(trial);
        }
        if !selected.is_empty() && !arguments.list {
            queue.push((scenario, selected));
        }
    }
    // A trial only waits for its outcome, so all wait at once, and report as soon as they can.
    let threads = arguments.test_threads.replace(trials.len().max(1)).map(|count| count.max(1));
    let mut admission = Admission::new(threads.map_or(DEFAULT_LIMITS, |count| count..=count));
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for (scenario, selected) in queue {
                let ticket = admission.admit();
                scope.spawn(move || {
                    scenario.run(&selected);
                    drop(ticket);
                });
            }
        });
        libtest_mimic::run(&arguments, trials).exit_code()
    })
}

/// The filters before the first option, and the other arguments: `libtest_mimic` takes one filter.
fn command_line() -> (Vec<String>, Arguments) {
    let mut words: Vec<String> = std::env::args().collect();
    let filter_count = words.iter().skip(1).take_while(|word| !word.starts_with('-')).count();
    let filters = words.drain(1..=filter_count).collect();
    (filters, Arguments::from_iter(words))
}

/// A trial that reports the outcome of a test which another thread runs.
fn reporting_trial(name: String, outcome: mpsc::Receiver<Outcome>) -> Trial {
    Trial::ignorable_test(name, move || match outcome.recv() {
        Ok(Outcome::Passed) => Ok(Completion::Completed),
        Ok(Outcome::Skipped(reason)) => Ok(Completion::ignored_with(reason)),
        Ok(Outcome::Failed(message)) => Err(message.into()),
        Err(_) => Err("its scenario ended without running it".into()),
    })
}
