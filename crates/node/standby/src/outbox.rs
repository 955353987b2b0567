//! Decides when a report is sent. Each one is a write to the store, and positions change all the
//! time. Pure.

use std::time::Duration;

use pontoon_failover::Status;
use pontoon_model::postgres_pair::{Progress, ServerReport};
use tokio::time::Instant;

/// How long a report may be on its way before it's sent again.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);
const POSITION_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Outbox {
    /// The last report, without its positions.
    sent: Option<(Instant, ServerReport)>,
}

impl Outbox {
    /// Whether to send this report now. `stored` is the one that the pair has.
    pub(crate) fn is_due(
        &mut self,
        report: &ServerReport,
        stored: Option<&ServerReport>,
        now: Instant,
    ) -> bool {
        let essence = without_positions(report);
        let is_stored = stored.is_some_and(|stored| without_positions(stored) == essence);
        let interval = match is_stored && report.progress.is_none() {
            true => POSITION_INTERVAL,
            false => RESEND_INTERVAL,
        };
        let is_due = match &self.sent {
            Some((_, sent)) if *sent != essence => true,
            Some((at, _)) => stored != Some(report) && now >= *at + interval,
            None => stored != Some(report),
        };
        if is_due {
            self.sent = Some((now, essence));
        }
        is_due
    }
}

/// The report without the numbers that move while nothing else changes. The position of a
/// disconnected server stays, because it's compared.
pub(crate) fn without_positions(report: &ServerReport) -> ServerReport {
    let mut report = report.clone();
    match report.report.as_mut().map(|report| &mut report.status) {
        Some(Status::Streaming(candidate)) => candidate.copy.position = 0,
        Some(
            Status::Unconfirmed { position }
            | Status::Confirmed { position }
            | Status::Blocked { position },
        ) => *position = 0,
        Some(Status::Unavailable | Status::Disconnected(_)) | None => {}
    }
    if let Some(Progress::Copying { copied_bytes, total_bytes }) = &mut report.progress {
        *copied_bytes = 0;
        *total_bytes = 0;
    }
    report.lag_bytes = report.lag_bytes.and(Some(0));
    report
}

#[cfg(test)]
mod tests {
    use pontoon_failover::Report;

    use super::*;

    fn report(status: Status) -> ServerReport {
        ServerReport { report: Some(Report { epoch: 1, status }), ..ServerReport::default() }
    }

    #[test]
    fn a_new_status_is_sent_at_once_and_a_new_position_later() {
        let start = Instant::now();
        let mut outbox = Outbox::default();
        let [first, moved] = [1, 2].map(|position| report(Status::Confirmed { position }));
        assert!(outbox.is_due(&first, None, start));
        assert!(!outbox.is_due(&first, None, start), "it's on its way");
        assert!(!outbox.is_due(&moved, Some(&first), start + RESEND_INTERVAL));

        let later = start + POSITION_INTERVAL;
        assert!(!outbox.is_due(&first, Some(&first), later));
        assert!(outbox.is_due(&moved, Some(&first), later));
        assert!(outbox.is_due(&report(Status::Blocked { position: 2 }), Some(&moved), later));
        assert!(outbox.is_due(&moved, Some(&moved), later), "the last report will replace it");
    }

    #[test]
    fn a_report_that_the_store_has_lost_is_sent_again() {
        let start = Instant::now();
        let mut outbox = Outbox::default();
        let stopped = report(Status::Unavailable);
        assert!(!outbox.is_due(&stopped, Some(&stopped), start), "an earlier daemon has sent it");
        assert!(outbox.is_due(&stopped, None, start));
        assert!(outbox.is_due(&stopped, None, start + RESEND_INTERVAL));
    }
}
