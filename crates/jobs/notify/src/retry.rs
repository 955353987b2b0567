//! When a channel's next message may be sent.

use std::time::Duration;

use pontoon_backoff::{Backoff, Schedule};

use crate::send::SendError;

/// The least time between two messages. Telegram takes 20 a minute for a group.
const SPACING: Duration = Duration::from_secs(3);
const BACKOFF: Schedule = Schedule::new(SPACING, Duration::from_secs(300));
/// A server that is being deployed may answer 404 for some minutes, so a refusal counts only then.
const REFUSALS_MAX: u32 = 8;

pub(crate) struct Retry {
    backoff: Backoff,
    /// How many attempts in a row were refused for good, and the id of the last message.
    refusals: u32,
    refused: String,
}

impl Default for Retry {
    fn default() -> Self {
        Self { backoff: BACKOFF.start(), refusals: 0, refused: String::new() }
    }
}

impl Retry {
    /// A channel that refuses for good gets only one attempt for each new message.
    pub(crate) fn allows(&self, message: &str) -> bool {
        self.refusals < REFUSALS_MAX || self.refused != message
    }

    /// Takes the result of an attempt, and returns the pause after it.
    pub(crate) fn note(&mut self, message: &str, error: Option<&SendError>) -> Duration {
        let Some(error) = error else {
            *self = Self::default();
            return SPACING;
        };

        self.refusals = if error.is_final { self.refusals.saturating_add(1) } else { 0 };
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
