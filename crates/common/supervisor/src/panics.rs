//! Counts the panics of this process by task.
//!
//! A panic hook does the counting, so it also sees panics in request handlers and short-lived
//! tasks, and those that other code catches. Only the source location is kept: a panic's message
//! can contain user data, which must not end up in alerts.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Once;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

/// How long a panic is reported as a problem.
const QUIET_PERIOD: Duration = Duration::from_hours(1);
/// The name of all tasks that aren't supervised.
const OTHER: &str = "other";
/// How many tasks a problem names.
const NAMED_MAX: usize = 2;

static PANICS: Mutex<Panics> = Mutex::new(Panics(BTreeMap::new()));

tokio::task_local! {
    static TASK: &'static str;
}

/// By task name. The names are constants, which bounds the map.
struct Panics(BTreeMap<&'static str, TaskPanics>);

struct TaskPanics {
    count: u64,
    last_time: Instant,
    last_location: String,
}

impl Panics {
    fn add(&mut self, task: &'static str, location: String, now: Instant) {
        let count = self.0.get(task).map_or(0, |known| known.count) + 1;
        self.0.insert(task, TaskPanics { count, last_time: now, last_location: location });
    }

    /// The text has no counts or times, so a crash loop doesn't keep rewriting the Node object.
    fn problem(&self, now: Instant) -> Option<String> {
        let recent = self.0.iter().filter(|(_, panics)| now < panics.last_time + QUIET_PERIOD);
        let tasks = recent
            .take(NAMED_MAX)
            .map(|(task, panics)| format!("task \"{task}\" panicked at {}", panics.last_location))
            .reduce(|first, second| format!("{first}, and {second}"))?;
        Some(format!("{tasks}. This is a bug in Pontoon: please report it with the daemon's log"))
    }
}

/// The number of panics in each task that has had any. `other` is always present.
pub fn counts() -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::from([(OTHER, 0)]);
    counts.extend(PANICS.lock().0.iter().map(|(task, panics)| (*task, panics.count)));
    counts
}

/// Describes the panics of the last hour, if there were any.
pub fn problem() -> Option<String> {
    PANICS.lock().problem(Instant::now())
}

pub(crate) fn record(task: &'static str, location: String) {
    PANICS.lock().add(task, location, Instant::now());
}

pub(crate) fn last_location(task: &str) -> Option<String> {
    PANICS.lock().0.get(task).map(|panics| panics.last_location.clone())
}

pub(crate) fn install_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let task = TASK.try_with(|task| *task).unwrap_or(OTHER);
            record(task, panic.location().map(ToString::to_string).unwrap_or_default());
            print(panic);
        }));
    });
}

pub(crate) struct Panicked;

/// Runs `work`, and counts its panics under the name `task`.
pub(crate) async fn catch(task: &'static str, work: BoxFuture<'_, ()>) -> Result<(), Panicked> {
    TASK.scope(task, AssertUnwindSafe(work).catch_unwind()).await.map_err(|_| Panicked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_clears_after_a_quiet_period_and_the_count_stays() {
        let start = Instant::now();
        let mut panics = Panics(BTreeMap::new());
        assert_eq!(panics.problem(start), None);

        panics.add("alerts", "a.rs:1".to_owned(), start);
        panics.add("stacks", "b.rs:2".to_owned(), start);
        let both = panics.problem(start).unwrap();
        assert!(both.contains("\"alerts\" panicked at a.rs:1, and task \"stacks\""), "{both}");

        panics.add("stacks", "b.rs:2".to_owned(), start + QUIET_PERIOD / 2);
        assert_eq!(panics.problem(start + QUIET_PERIOD / 2), Some(both));
        assert!(panics.problem(start + QUIET_PERIOD).unwrap().starts_with("task \"stacks\""));
        assert_eq!(panics.problem(start + QUIET_PERIOD * 2), None);
        assert_eq!(panics.0["stacks"].count, 2);
    }

    #[test]
    fn an_unsupervised_panic_is_recorded_without_its_message() {
        install_hook();
        std::thread::spawn(|| panic!("a password")).join().unwrap_err();
        let location = last_location(OTHER).unwrap();
        assert!(location.contains("panics.rs") && !location.contains("password"), "{location}");
    }
}
