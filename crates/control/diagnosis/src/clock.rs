//! The time of a diagnosis.

use std::cell::Cell;

/// After this long, what is pending is a problem.
pub(crate) const LONG_SECONDS: i64 = 300;

/// The time, in seconds since 1970. Many findings change by time alone, so the clock remembers when
/// it would first give another answer. The caller repeats the diagnosis then.
#[derive(Debug)]
pub struct Clock {
    now: i64,
    next: Cell<Option<i64>>,
}

impl Clock {
    pub fn new(now: i64) -> Self {
        Self { now, next: Cell::new(None) }
    }

    /// Whether so many seconds have passed since a time; true if that is unknown.
    pub fn has_passed(&self, since: Option<i64>, seconds: i64) -> bool {
        let end = since.map(|since| since.saturating_add(seconds)).filter(|end| *end > self.now);
        self.next.set(self.next.get().into_iter().chain(end).min());
        end.is_none()
    }

    /// When the first of the answers so far changes.
    pub fn next(&self) -> Option<i64> {
        self.next.get()
    }
}
