//! Waits for a condition.

use std::time::{Duration, Instant};

/// The time limit of any condition, also on a loaded machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The shortest and the longest pause between two polls.
const POLL_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The pause to which that of quick polls grows.
const LATE_POLL_PAUSE: Duration = Duration::from_millis(250);

/// Polls until there is a result. `condition` completes the error message "waited 90 s until …". A
/// closure that only checks something returns `Some(())` when it is true.
#[track_caller]
pub(crate) fn wait_until<T>(condition: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let waiting_since = Instant::now();
    loop {
        let poll_started = Instant::now();
        if let Some(result) = poll() {
            return result;
        }
        // A poll that hangs must not be the last one.
        let waited = poll_started - waiting_since;
        assert!(waited < WAIT_TIMEOUT, "waited {} s until {condition}", WAIT_TIMEOUT.as_secs());
        // Polls must not take the time that the condition needs: neither one that runs commands,
        // nor the hundreds of quick ones in a long wait.
        let (shortest, longest) = POLL_PAUSE;
        let pause = (poll_started.elapsed() * 3).max((waited / 10).min(LATE_POLL_PAUSE));
        std::thread::park_timeout(pause.clamp(shortest, longest));
    }
}
