//! This node's lease on pods that must not run on two nodes at the same time (decision 25). The
//! shims of their sandboxes read its end from a file, and kill the containers then, even if this
//! daemon does not run.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use pontoon_agent_state::{Report, ReportError, Reports};
use pontoon_container::lease;
use pontoon_manager::leader::pod_leases::LEASE;

/// The lease. Times are relative to the start of the machine.
pub struct PodLease {
    file: PathBuf,
    state: Mutex<PodLeaseState>,
}

struct PodLeaseState {
    end: Duration,
    /// When the newest status was sent that a manager has accepted.
    accepted: Option<Duration>,
    /// When the node last knew that its assignments are current.
    current_at: Option<Duration>,
}

impl PodLease {
    /// Opens the lease in the agent's runtime directory, where its file survives restarts of the
    /// daemon, but not of the machine.
    pub fn new(run_dir: &Path) -> Arc<Self> {
        let file = pontoon_agent_state::lease_file(run_dir);
        let end = lease::read_end(&file).unwrap_or_default();
        let state = PodLeaseState { end, accepted: None, current_at: None };
        Arc::new(Self { file, state: Mutex::new(state) })
    }

    /// Returns a receiver that forwards reports to `receiver`, and renews the lease when a manager
    /// has accepted the node's status.
    pub fn renewed_by(self: &Arc<Self>, receiver: Arc<dyn Reports>) -> Arc<dyn Reports> {
        Arc::new(RenewingReports { lease: Arc::clone(self), receiver })
    }

    fn lock(&self) -> MutexGuard<'_, PodLeaseState> {
        self.state.lock()
    }

    /// Records that the assignments are current.
    pub fn confirm_assignments(&self) {
        self.change(|state| state.current_at = Some(lease::now()));
    }

    /// Renews the lease when a manager has accepted a report that was sent at this time.
    fn renew(&self, sent: Duration) {
        self.change(|state| state.accepted = Some(sent));
    }

    /// Adds to a failure that the node has stopped pods, if the lease has ended.
    fn explain(&self, ReportError(reason): ReportError) -> ReportError {
        let end = self.lock().end;
        if end.is_zero() || lease::now() < end {
            return ReportError(reason);
        }
        ReportError(format!(
            "{reason}; pods that may run only once were stopped, because other nodes may run them \
             now"
        ))
    }

    fn change(&self, change: impl FnOnce(&mut PodLeaseState)) {
        let mut state = self.lock();
        change(&mut state);
        if !state.renew(lease::now()) {
            return;
        }
        if let Err(error) = lease::write_end(&self.file, state.end) {
            tracing::warn!(%error, "cannot write the lease on pods that may run only once");
        }
    }
}

impl PodLeaseState {
    /// Returns whether the lease has a new end. Once it has ended, other nodes may run the pods. So
    /// it begins again only with assignments that are newer.
    fn renew(&mut self, now: Duration) -> bool {
        let has_ended = now >= self.end;
        let is_current = self.current_at.is_some_and(|at| at >= self.end);
        let end = self.accepted.map(|sent| sent + LEASE).filter(|end| *end > self.end);
        let Some(end) = end.filter(|_| !has_ended || is_current) else { return false };
        self.end = end;
        true
    }
}

/// See [`PodLease::renewed_by`].
struct RenewingReports {
    lease: Arc<PodLease>,
    receiver: Arc<dyn Reports>,
}

impl Reports for RenewingReports {
    fn report(&self, reports: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
        let has_status = reports.iter().any(|report| matches!(report, Report::NodeStatus { .. }));
        Box::pin(async move {
            let sent = lease::now();
            let result = self.receiver.report(reports).await;
            result.map_err(|error| self.lease.explain(error))?;
            if has_status {
                self.lease.renew(sent);
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No manager can be reached.
    struct NoManagers;

    impl Reports for NoManagers {
        fn report(&self, _: Vec<Report>) -> BoxFuture<'_, Result<(), ReportError>> {
            Box::pin(async { Err(ReportError("no leader".to_owned())) })
        }
    }

    #[tokio::test]
    async fn a_failed_report_says_that_the_lease_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        for (end, has_ended) in [(Duration::from_secs(1), true), (lease::now() + LEASE, false)] {
            lease::write_end(&pontoon_agent_state::lease_file(dir.path()), end).unwrap();
            let reports = PodLease::new(dir.path()).renewed_by(Arc::new(NoManagers));
            let ReportError(reason) = reports.report(Vec::new()).await.unwrap_err();
            assert!(reason.starts_with("no leader"), "{reason}");
            assert_eq!(reason.contains("may run only once"), has_ended, "{reason}");
        }
    }

    #[test]
    fn a_lease_that_has_ended_begins_again_with_newer_assignments() {
        let at = Duration::from_secs;
        let mut state = PodLeaseState { end: at(0), accepted: Some(at(10)), current_at: None };
        assert!(!state.renew(at(11)), "the node has just started");
        state.current_at = Some(at(12));
        assert!(state.renew(at(12)));
        assert_eq!(state.end, at(310));
        assert!(!state.renew(at(13)), "nothing is new");
        state.accepted = Some(at(73));
        assert!(state.renew(at(74)), "it still holds");
        assert_eq!(state.end, at(373));
        state.accepted = Some(at(374));
        assert!(!state.renew(at(375)));
        state.current_at = Some(at(376));
        assert!(state.renew(at(376)));
        assert_eq!(state.end, at(674));
    }
}
