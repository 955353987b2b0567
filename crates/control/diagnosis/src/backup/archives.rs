//! What is wrong with a database's archive for point-in-time recovery.

use pontoon_backup_types::{ArchiveRecord, Failure};

use super::{failed, finding};
use crate::cause::BackupCause;
use crate::clock::Clock;
use crate::finding::{Finding, State};

/// The entry among the jobs that names the databases that can't be archived. Their volumes can't
/// have that record: there may be none, or several. The entry only exists while it has a failure.
pub const JOB_ARCHIVES: &str = "archives";

/// A restart of the database or a leader election must not raise an alert.
const LAG_SECONDS_MAX: i64 = 180;
/// A hole can't be fixed, so its alert ends by itself. If the cause remains, so does the lag.
const HOLE_SECONDS: i64 = 3_600;
/// Enough for the first base backup of most databases.
const NO_WINDOW_SECONDS: i64 = 600;

/// The most urgent finding comes first.
pub fn findings(record: &ArchiveRecord, clock: &Clock) -> Vec<Finding> {
    let mut found = Vec::new();
    if record.is_off {
        return found;
    }

    if let Some(since) = record.no_window_since
        && clock.has_passed(Some(since.as_second()), NO_WINDOW_SECONDS)
    {
        let why = match record.failure.as_ref().or(record.base_failure.as_ref()) {
            Some(failure) => failure.message.as_str(),
            None if record.is_standby => {
                "the server is a standby; archive its primary instead, and run `pontoon db pitr off`"
            }
            None => "its first base backup hasn't finished yet",
        };
        let missing = finding(State::Failing, BackupCause::NoRecoveryWindow(why.to_owned()));
        found.push(missing.since(Some(since.as_second() + NO_WINDOW_SECONDS)));
    }
    if let Some(since) = record.behind_since
        && clock.has_passed(Some(since.as_second()), LAG_SECONDS_MAX)
    {
        let why = record.failure.as_ref().map(|failure| failure.message.clone());
        let behind = finding(State::Failing, BackupCause::ArchiveBehind { since, why });
        found.push(behind.since(Some(since.as_second() + LAG_SECONDS_MAX)));
    }
    if let Some(at) = record.hole
        && !clock.has_passed(Some(at.as_second()), HOLE_SECONDS)
    {
        let hole = finding(State::Warning, BackupCause::ArchiveHole(at));
        found.push(hole.since(Some(at.as_second())));
    }
    if let Some(failure) = &record.base_failure
        && clock.has_passed(Some(failure.since.as_second()), LAG_SECONDS_MAX)
    {
        found.push(failed(State::Failing, failure.clone(), BackupCause::BaseBackupFailed));
    }
    found
}

/// `failure` is that of [`JOB_ARCHIVES`]. A rollout can briefly look like one.
pub(super) fn unsupported(failure: Failure, clock: &Clock) -> Option<Finding> {
    let Failure { since, message, .. } = failure;
    clock.has_passed(Some(since.as_second()), LAG_SECONDS_MAX).then(|| {
        let cause = BackupCause::ArchiveBehind { since, why: Some(message) };
        finding(State::Failing, cause).since(Some(since.as_second() + LAG_SECONDS_MAX))
    })
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pontoon_backup_types::FailureKind;

    use super::*;

    #[test]
    fn a_database_that_stays_unsupported_is_a_problem() {
        let (since, message) = (Timestamp::UNIX_EPOCH, "it has two replicas".to_owned());
        let failure = Failure { since, at: since, attempts: 1, kind: FailureKind::Other, message };
        assert!(unsupported(failure.clone(), &Clock::new(100)).is_none());

        let found = unsupported(failure, &Clock::new(200)).unwrap();
        assert!(found.is_problem && found.cause.sentence().contains("it has two replicas"));
    }

    #[test]
    fn ten_minutes_without_a_window_are_a_problem_with_its_cause() {
        let since = Timestamp::UNIX_EPOCH;
        let waiting = ArchiveRecord { no_window_since: Some(since), ..ArchiveRecord::default() };
        assert!(findings(&waiting, &Clock::new(599)).is_empty());

        let message = "the bucket is full".to_owned();
        let failure = Failure { since, at: since, attempts: 1, kind: FailureKind::Other, message };
        for (record, expected) in [
            (waiting.clone(), "first base backup"),
            (ArchiveRecord { is_standby: true, ..waiting.clone() }, "is a standby"),
            (ArchiveRecord { base_failure: Some(failure), ..waiting }, "the bucket is full"),
        ] {
            let found = &findings(&record, &Clock::new(600))[0];
            let text = found.cause.sentence();
            assert!(found.is_problem && text.contains("no recovery window"), "{text}");
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_short_lag_an_old_hole_and_an_idle_database_are_no_problem() {
        let now = 100_000;
        let ago = |seconds: i64| Some(Timestamp::from_second(now - seconds).unwrap());
        let count = |record: ArchiveRecord| findings(&record, &Clock::new(now)).len();
        let idle = || ArchiveRecord { checked: ago(90_000), ..ArchiveRecord::default() };

        assert_eq!(count(idle()), 0);
        assert_eq!(count(ArchiveRecord { behind_since: ago(100), ..idle() }), 0);
        assert_eq!(count(ArchiveRecord { behind_since: ago(200), ..idle() }), 1);
        assert_eq!(count(ArchiveRecord { behind_since: ago(200), is_off: true, ..idle() }), 0);
        assert_eq!(count(ArchiveRecord { hole: ago(10), ..idle() }), 1);
        assert_eq!(count(ArchiveRecord { hole: ago(4_000), ..idle() }), 0);
    }
}
