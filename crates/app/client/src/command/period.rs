//! The period that `--since` and `--until` select.

use jiff::Timestamp;

use crate::cli::PastTime;
use crate::output::UsageError;

#[derive(Clone, Copy)]
pub(super) struct Period {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
}

impl Period {
    /// Prints how local times were read.
    pub(super) fn resolve(
        since: Option<&PastTime>,
        until: Option<&PastTime>,
    ) -> Result<Self, UsageError> {
        let since = since.map(|time| time.resolve("--since"));
        let until = until.map(|time| time.resolve("--until"));
        if since.zip(until).is_some_and(|(since, until)| since > until) {
            return Err(UsageError("--since must be earlier than --until".to_owned()));
        }
        Ok(Self { since, until })
    }
}
