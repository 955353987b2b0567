//! Failures of a forge or a registry: when they become a problem, and when to try again.

use std::time::Duration;

use jiff::Timestamp;
use pontoon_model::status::Status;
use pontoon_stack_types::GitStatus;

/// How long transient failures are retried before the stack reports them.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(15);
/// The same before the first answer to a request, for which somebody waits.
const FIRST_OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest pause after a failure, whatever `Retry-After` or the interval of polls says.
const WAIT_MAX: Duration = Duration::from_hours(1);

/// Why the newest commit was not deployed.
pub(crate) struct Setback {
    pub message: String,
    /// If the failure may pass by itself: the least wait before another attempt.
    pub retry_in: Option<Duration>,
    /// Whether the commit was fetched before the failure.
    pub is_of_build: bool,
}

impl Setback {
    /// A failure of the cluster to prepare a fetch.
    pub(super) fn own(message: String) -> Self {
        Self { message, retry_in: Some(Duration::ZERO), is_of_build: false }
    }

    /// A failure to read the repository's Secret. A missing one does not come back by itself.
    pub(super) fn of_secret(status: Status) -> Self {
        let retry_in = (!status.is_not_found()).then_some(Duration::ZERO);
        Self { retry_in, ..Self::own(status.message) }
    }

    /// The time in which not even a push leads to another attempt.
    pub(crate) fn least_wait(&self) -> Duration {
        self.retry_in.unwrap_or_default().min(WAIT_MAX)
    }

    /// The time until the next attempt. A lasting failure waits for the next poll. Without polls
    /// it still needs an attempt, or the problem would outlast its repair.
    pub(super) fn pause(&self, backoff: Duration, poll: Duration) -> Duration {
        backoff.max(if self.retry_in.is_some() { self.least_wait() } else { poll.min(WAIT_MAX) })
    }

    /// The status to save. `known` is the one before this attempt, `status` the one at its end, and
    /// `outage` says for how long attempts have failed.
    pub(super) fn record(
        &self,
        known: &GitStatus,
        mut status: GitStatus,
        outage: Duration,
    ) -> GitStatus {
        let has_answer = status.is_building || status.request == known.request;
        let timeout = if has_answer { OUTAGE_TIMEOUT } else { FIRST_OUTAGE_TIMEOUT };
        if self.retry_in.is_some() && outage + self.least_wait() < timeout {
            if !status.is_building {
                return known.clone();
            }
            status.log.push(&format!("{}; trying again\n", self.message));
            return status;
        }

        let error = if self.is_of_build {
            status.fetch_error.clear();
            &mut status.build_error
        } else {
            &mut status.fetch_error
        };
        if std::mem::replace(error, self.message.clone()).is_empty() {
            status.since = Some(Timestamp::now());
        }
        GitStatus { is_building: false, ..status }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setback(seconds: Option<u64>) -> Setback {
        Setback { retry_in: seconds.map(Duration::from_secs), ..Setback::own("why".to_owned()) }
    }

    #[test]
    fn a_pause_keeps_to_retry_after_and_a_lasting_failure_to_the_poll() {
        let [backoff, poll] = [2, 60].map(Duration::from_secs);
        for (asked, pause) in [(Some(0), 2), (Some(600), 600), (Some(9999), 3600), (None, 60)] {
            assert_eq!(setback(asked).pause(backoff, poll).as_secs(), pause);
        }
        assert_eq!(setback(None).pause(backoff, Duration::MAX), WAIT_MAX);
    }

    #[test]
    fn a_busy_forge_is_a_problem_only_after_a_while() {
        let known = GitStatus::default();
        let requested = GitStatus { request: "new".to_owned(), ..GitStatus::default() };
        for (asked, status, outage, error) in [
            (Some(600), &known, Duration::ZERO, ""),
            (Some(0), &known, OUTAGE_TIMEOUT, "why"),
            (None, &known, Duration::ZERO, "why"),
            (Some(0), &requested, Duration::ZERO, ""),
            (Some(0), &requested, FIRST_OUTAGE_TIMEOUT, "why"),
        ] {
            let saved = setback(asked).record(&known, status.clone(), outage);

            assert_eq!(saved.fetch_error, error);
            assert_eq!(saved == known, error.is_empty());
        }
    }

    #[test]
    fn a_commit_goes_on_building_while_its_registry_is_busy() {
        let busy = Setback { is_of_build: true, ..setback(Some(0)) };
        let building = GitStatus { is_building: true, ..GitStatus::default() };
        let [early, late] = [Duration::ZERO, OUTAGE_TIMEOUT]
            .map(|outage| busy.record(&building, building.clone(), outage));

        assert_eq!((early.is_building, early.build_error.as_str()), (true, ""));
        assert_eq!(early.log.text, "why; trying again\n");
        assert_eq!((late.is_building, late.build_error.as_str()), (false, "why"));
    }
}
