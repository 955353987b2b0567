//! Runs the checks of one scenario.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::mpsc::Sender;

use super::times::Stopwatch;

/// What the checks of a scenario share. It is dropped by the thread of a check that panics, so that
/// a cluster can print its logs.
type Shared = Box<dyn Any + Send>;
type RunCheck = Box<dyn Fn(&mut Shared) + Send + Sync>;

/// How a test ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Skipped(String),
    Failed(String),
}

/// The payload with which a skipped test unwinds.
pub(super) struct Skipped(String);

impl Skipped {
    /// Ends the test, for the reason that it has reported.
    pub(super) fn unwind() -> ! {
        let reason = pontoon_test_support::take_skip_reason().expect("a skipped test says why");
        std::panic::resume_unwind(Box::new(Self(reason)))
    }
}

/// The state of a scenario. It gives the checks their type.
pub(crate) struct State<S>(fn() -> Option<S>);

impl<S: Send + 'static> State<S> {
    pub(crate) fn new(set_up: fn() -> Option<S>) -> Self {
        Self(set_up)
    }

    pub(crate) fn check(&self, check: impl Fn(&mut S) + Send + Sync + 'static) -> RunCheck {
        Box::new(move |shared| check(shared.downcast_mut().expect("this scenario has made it")))
    }

    /// The scenario at this path, which begins with the name of the crate.
    pub(crate) fn scenario(self, path: &str, checks: Vec<Check>) -> Scenario {
        let path = path.split_once("::").map_or(path, |(_, path)| path).to_owned();
        for (index, check) in checks.iter().enumerate() {
            for name in &check.after {
                let is_earlier = checks[..index].iter().any(|earlier| earlier.name == *name);
                assert!(is_earlier, "{path}: {name} is not listed before {}", check.name);
            }
        }
        let set_up = Box::new(move || Some(Box::new(self.0()?) as Shared));
        Scenario { path, set_up, checks }
    }
}

/// One test of a scenario.
pub(crate) struct Check {
    pub name: String,
    /// The names of the checks whose effects it needs.
    pub after: Vec<String>,
    pub run: RunCheck,
}

/// Checks, and how to make the state that they share.
pub(crate) struct Scenario {
    path: String,
    set_up: Box<dyn Fn() -> Option<Shared> + Send + Sync>,
    checks: Vec<Check>,
}

/// A state, and the checks that have passed on it.
struct Progress {
    shared: Shared,
    passed: BTreeSet<usize>,
}

impl Progress {
    /// Whether one of these checks has not run, although a later one has.
    fn has_skipped_any(&self, steps: &BTreeSet<usize>) -> bool {
        let first_missing = steps.difference(&self.passed).next();
        first_missing.zip(self.passed.last()).is_some_and(|(missing, last)| missing < last)
    }
}

impl Scenario {
    /// A test that shares nothing.
    pub(crate) fn alone(module: &str, name: &str, test: fn()) -> Self {
        let state = State::new(|| Some(()));
        let run = state.check(move |()| test());
        state.scenario(module, vec![Check { name: name.to_owned(), after: Vec::new(), run }])
    }

    pub(super) fn len(&self) -> usize {
        self.checks.len()
    }

    /// Its name among the recorded times. A test that stands alone has only its own.
    pub(super) fn name(&self) -> String {
        if self.len() == 1 { self.test_name(0) } else { self.path.clone() }
    }

    pub(super) fn test_name(&self, index: usize) -> String {
        format!("{}::{}", self.path, self.checks[index].name)
    }

    /// Runs these checks, and sends the outcome of each.
    pub(super) fn run(&self, selected: &[(usize, Sender<Outcome>)]) {
        let stopwatch = Stopwatch::start();
        let mut progress = None;
        let mut ended = BTreeMap::new();
        let Some(((last, last_sender), others)) = selected.split_last() else { return };
        let mut run = |index| self.run_check(index, &mut progress, &mut ended).err();
        for (index, sender) in others {
            sender.send(run(*index).unwrap_or(Outcome::Passed)).ok();
        }
        let outcome = run(*last).unwrap_or(Outcome::Passed);
        // Dropping the state can fail, too.
        let name = self.test_name(*last);
        let outcome = in_thread(&name, || drop(progress)).err().unwrap_or(outcome);
        if let Some(line) = stopwatch.stop(&self.name()) {
            print_line(line);
        }
        last_sender.send(outcome).ok();
    }

    /// Runs a check and what it still needs. `ended` has the outcomes of the checks that did not
    /// pass, and under `None` that of the set-up.
    fn run_check(
        &self,
        index: usize,
        progress: &mut Option<Progress>,
        ended: &mut BTreeMap<Option<usize>, Outcome>,
    ) -> Result<(), Outcome> {
        let steps = self.with_prerequisites(index);
        let name = self.test_name(index);
        let mut needed = [None].into_iter().chain(steps.iter().copied().map(Some));
        if let Some((step, outcome)) = needed.find_map(|step| Some((step, ended.get(&step)?))) {
            if let Outcome::Skipped(reason) = outcome {
                print_line(format!("skipped: {name}: {reason}"));
            }
            return Err(self.inherited(step, outcome));
        }

        // Checks must see the state in the order of their list. After a failure, the new state can
        // be past a prerequisite that has not run on it.
        if let Some(unusable) = progress.take_if(|current| current.has_skipped_any(&steps)) {
            in_thread(&name, || drop(unusable))?;
        }

        let mut current = match progress.take() {
            Some(current) => current,
            None => {
                let shared =
                    in_thread(&name, || (self.set_up)().unwrap_or_else(|| Skipped::unwind()));
                let shared =
                    shared.inspect_err(|outcome| drop(ended.insert(None, outcome.clone())))?;
                Progress { shared, passed: BTreeSet::new() }
            }
        };
        for step in steps {
            if !current.passed.insert(step) {
                continue;
            }
            let run = || {
                let mut owned = current;
                (self.checks[step].run)(&mut owned.shared);
                owned
            };
            current = in_thread(&self.test_name(step), run).map_err(|outcome| {
                ended.insert(Some(step), outcome.clone());
                if step == index { outcome } else { self.inherited(Some(step), &outcome) }
            })?;
        }
        *progress = Some(current);
        Ok(())
    }

    /// The outcome of a check that needs a step which did not pass.
    fn inherited(&self, step: Option<usize>, outcome: &Outcome) -> Outcome {
        let Outcome::Failed(message) = outcome else { return outcome.clone() };
        let name = step.map_or("the set-up", |step| &self.checks[step].name);
        Outcome::Failed(format!("it needs {name}, which failed: {message}"))
    }

    /// A check and all that it needs, in their order.
    fn with_prerequisites(&self, index: usize) -> BTreeSet<usize> {
        let mut steps = BTreeSet::from([index]);
        for earlier in (0..index).rev() {
            let name = &self.checks[earlier].name;
            if steps.iter().any(|step| self.checks[*step].after.contains(name)) {
                steps.insert(earlier);
            }
        }
        steps
    }
}

/// Prints to standard error in one write, so that other threads cannot interrupt the line.
fn print_line(line: String) {
    std::io::stderr().write_all((line + "\n").as_bytes()).ok();
}

/// Runs a part of a test in a thread with the test's name, which the message of a panic has.
fn in_thread<T: Send>(name: &str, part: impl FnOnce() -> T + Send) -> Result<T, Outcome> {
    let run = || {
        let result = part();
        pontoon_test_support::take_skip_reason()
            .map_or(Ok(result), |why| Err(Outcome::Skipped(why)))
    };
    let joined = std::thread::scope(|scope| {
        std::thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, run).unwrap().join()
    });
    joined.unwrap_or_else(|payload| Err(outcome_of(&*payload)))
}

fn outcome_of(payload: &(dyn Any + Send)) -> Outcome {
    if let Some(Skipped(reason)) = payload.downcast_ref() {
        return Outcome::Skipped(reason.clone());
    }
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
    Outcome::Failed(message.unwrap_or("it panicked").to_owned())
}
