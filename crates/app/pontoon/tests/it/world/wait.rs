//! Waits for a condition.

use std::time::{Duration, Instant};

/// The time limit of any condition, also on a loaded machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The time limit of background work. It has a low priority, so other tests can starve it for long.
const LONG_WAIT_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The shortest and the longest pause between two polls.
const POLL_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The pause to which that of quick polls grows.
const LATE_POLL_PAUSE: Duration = Duration::from_millis(250);

/// Polls until there is a result. `condition` completes the error message "waited 90 s until …". A
/// closure that only checks something returns `Some(())` when it is true.
#[track_caller]
pub(crate) fn wait_until<T>(condition: &str, poll: impl FnMut() -> Option<T>) -> T {
    wait_at_most(WAIT_TIMEOUT, condition, poll)
}

/// Like [`wait_until`], for background work such as a round of scheduled backups.
#[track_caller]
pub(crate) fn wait_long_until<T>(condition: &str, poll: impl FnMut() -> Option<T>) -> T {
    wait_at_most(LONG_WAIT_TIMEOUT, condition, poll)
}

#[track_caller]
fn wait_at_most<T>(timeout: Duration, condition: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let waiting_since = Instant::now();
    loop {
        let poll_started = Instant::now();
        if let Some(result) = poll() {
            return result;
        }
        // A poll that hangs must not be the last one.
        let waited = poll_started - waiting_since;
        assert!(waited < timeout, "waited {} s until {condition}", timeout.as_secs());
        // Polls must not take the time that the condition needs: neither one that runs commands,
        // nor the hundreds of quick ones in a long wait.
        let (shortest, longest) = POLL_PAUSE;
        let pause = (poll_started.elapsed() * 3).max((waited / 10).min(LATE_POLL_PAUSE));
        std::thread::park_timeout(pause.clamp(shortest, longest));
    }
}
