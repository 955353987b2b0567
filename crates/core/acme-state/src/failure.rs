//! Why a step has failed, and how long to wait after it.

use std::time::Duration;

use pontoon_backoff::Schedule;

/// Longer messages of a server are cut.
const MESSAGE_BYTES_MAX: usize = 600;
/// The first and the longest pause after a refusal. Let's Encrypt allows five failed validations of
/// a name in an hour; these pauses allow four.
const AFTER_REFUSAL: Schedule = Schedule::new(Duration::from_secs(60), Duration::from_hours(6));
/// The same after a server was unavailable, which counts against no limit.
const AFTER_OUTAGE: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_mins(15));
/// Each pause is four times as long as the one before it.
const DOUBLINGS_PER_FAILURE: u32 = 2;
/// The pause after a rate limit that does not say when it ends.
const AFTER_RATE_LIMIT: Duration = Duration::from_hours(1);

/// What a failure means for an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The order is lost.
    Refused,
    /// The CA or the DNS server cannot be used now. The order goes on later.
    Unavailable,
    /// The CA has too many requests from us. The order goes on later.
    RateLimited,
}

/// A failed step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub kind: FailureKind,
    /// One line for people.
    pub message: String,
    /// The server's `Retry-After`.
    pub retry_after: Option<Duration>,
}

impl Failure {
    pub fn new(kind: FailureKind, message: &str) -> Self {
        let mut message = message.replace(char::is_control, " ");
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self { kind, message, retry_after: None }
    }

    /// A failure that ends the order.
    pub fn refused(message: impl AsRef<str>) -> Self {
        Self::new(FailureKind::Refused, message.as_ref())
    }

    /// A failure after which the order goes on.
    pub fn unavailable(message: impl AsRef<str>) -> Self {
        Self::new(FailureKind::Unavailable, message.as_ref())
    }

    /// The pause after this failure, if so many of its kind came before it.
    pub fn pause(&self, earlier: u32) -> Duration {
        let schedule = match self.kind {
            FailureKind::Refused => AFTER_REFUSAL,
            FailureKind::RateLimited if self.retry_after.is_none() => return AFTER_RATE_LIMIT,
            FailureKind::Unavailable | FailureKind::RateLimited => AFTER_OUTAGE,
        };
        let pause = schedule.delay(earlier.saturating_mul(DOUBLINGS_PER_FAILURE));
        pause.max(self.retry_after.unwrap_or_default())
    }
}
