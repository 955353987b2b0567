//! When a channel's next message may be sent.

use std::time::{Duration, Instant};

use pontoon_backoff::{Backoff, Schedule};

use crate::send::SendError;

/// The least time between two messages. Telegram takes 20 a minute for a group.
const SPACING: Duration = Duration::from_secs(3);
const BACKOFF: Schedule = Schedule::new(SPACING, Duration::from_secs(300));
/// A server that is being deployed may answer 404 for some minutes, so a refusal counts only then.
const REFUSALS_MAX: u32 = 8;
/// Somebody may mend the server, so a day of rare attempts follows.
const RARE_ATTEMPTS: u32 = 24;
const RARE_PAUSE: Duration = Duration::from_secs(3_600);

pub(crate) struct Retry {
    backoff: Backoff,
    /// How many attempts in a row were refused for good, and the id of the last message.
    refusals: u32,
    refused: String,
    failed_at: Instant,
}

impl Default for Retry {
    fn default() -> Self {
        Self {
            backoff: BACKOFF.start(),
            refusals: 0,
            refused: String::new(),
            failed_at: Instant::now(),
        }
    }
}

impl Retry {
    /// In the end, a channel that refuses for good gets only one attempt for each new message.
    pub(crate) fn allows(&self, message: &str) -> bool {
        let is_due =
            self.refusals < REFUSALS_MAX + RARE_ATTEMPTS && self.failed_at.elapsed() >= RARE_PAUSE;
        self.refusals < REFUSALS_MAX || is_due || self.refused != message
    }

    /// Takes the result of an attempt, and returns the pause after it.
    pub(crate) fn note(&mut self, message: &str, error: Option<&SendError>) -> Duration {
        let Some(error) = error else {
            *self = Self::default();
            return SPACING;
        };

        self.refusals = if error.is_final { self.refusals.saturating_add(1) } else { 0 };
        self.failed_at = Instant::now();
        message.clone_into(&mut self.refused);
        self.backoff.next_delay().max(error.wait.unwrap_or(SPACING))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_refusal_ends_the_attempts() {
        for is_final in [true, false] {
            let mut retry = Retry::default();
            let error = SendError { is_final, ..SendError::from(String::new()) };
            for _ in 0..REFUSALS_MAX {
                assert!(retry.allows("first"));
                retry.note("first", Some(&error));
            }

            assert_eq!([retry.allows("first"), retry.allows("second")], [!is_final, true]);
        }
    }
}
