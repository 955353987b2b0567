//! Holds a new pod back until the node admits or rejects it, and keeps the pod's entry in the
//! node's ledger up to date. The rules are in `pod::admission`.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_agent_state::Assignments;
use pontoon_model::names::LABEL_DOCKER_SERVICE;
use tokio::sync::watch;

use super::{PodEventType, PodWorker};
use crate::pod::admission::ledger::{Application, Ledger, Tenure};
use crate::pod::admission::{Verdict, has_started, is_exempt};
use crate::pod::plan::is_terminal;
use crate::pod::state::{PodFailure, TrackedContainer, after};

/// A pod that waits for longer than this gets an event that says why.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);

/// A pod that is neither admitted nor rejected yet.
pub(super) struct Candidate {
    application: Application,
    /// When to record why it waits; `None` once that is done.
    explain_at: Option<Timestamp>,
    ledger: watch::Receiver<Ledger>,
    assignments: watch::Receiver<Arc<Assignments>>,
}

impl Candidate {
    /// Returns when the verdict may have changed; never without a candidate.
    pub(super) async fn changed(candidate: &mut Option<Self>) {
        let Some(candidate) = candidate else { return std::future::pending().await };
        tokio::select! {
            Ok(()) = candidate.ledger.changed() => {}
            Ok(()) = candidate.assignments.changed() => {}
            else => std::future::pending().await,
        }
    }
}

impl PodWorker {
    /// Makes a new pod a candidate. Every other pod is entered in the ledger, before the agent
    /// starts the next worker.
    pub(super) fn apply_for_admission(&mut self) {
        let has_run = self.sandbox.is_some() || self.state.start_time.is_some();
        if !has_run && !self.is_ending() {
            self.continue_runs();
        }
        if has_run || has_started(&self.pod) || is_exempt(&self.pod) || self.is_ending() {
            return self.update_ledger();
        }
        let (now, ledger) = (self.shared.now(), self.shared.ledger.subscribe());
        let application = ledger.borrow().apply(now, &self.pod);
        let explain_at = Some(after(now, EXPLAIN_AFTER));
        let assignments = self.shared.assignments.clone();
        self.candidate = Some(Candidate { application, explain_at, ledger, assignments });
    }

    /// Counts on from the runs in the status of a task that this node has forgotten, because it has
    /// joined again. The history of tasks has those runs, and would take a new one for ended.
    fn continue_runs(&mut self) {
        let pod = self.pod.clone();
        let is_task =
            pod.metadata.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_DOCKER_SERVICE));
        let statuses =
            pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        for status in statuses.filter(|_| is_task) {
            let is_used = status.state.as_ref().is_some_and(|state| state.waiting.is_none())
                || status.last_state.as_ref().is_some_and(|state| state.terminated.is_some());
            let runs =
                u32::try_from(status.restart_count).unwrap_or(0).saturating_add(is_used.into());
            self.state.container_mut(&status.name).restarts = runs;
        }
    }

    /// Admits or rejects a candidate, if it is time for that. Returns when to try again.
    pub(super) fn admit(&mut self) -> Option<Timestamp> {
        if let Some(candidate) = self.candidate.take().filter(|_| !self.is_ending()) {
            self.candidate = self.decide(candidate);
        }
        self.state.awaits_admission = self.candidate.is_some();
        let Some(candidate) = &self.candidate else {
            self.update_ledger();
            return None;
        };
        let now = self.shared.now();
        let reject_at = Some(candidate.application.reject_at).filter(|at| now < *at);
        reject_at.into_iter().chain(candidate.explain_at).min()
    }

    /// Returns the candidate if it has to wait.
    fn decide(&mut self, mut candidate: Candidate) -> Option<Candidate> {
        let now = self.shared.now();
        let assignments = candidate.assignments.borrow_and_update().clone();
        let mut verdict = Verdict::Admit;
        self.shared.ledger.send_if_modified(|ledger| {
            let (decided, is_changed) = ledger.decide(&self.pod, &assignments);
            if matches!(decided, Verdict::Reject(_)) && now >= candidate.application.reject_at {
                ledger.count_rejection(now, &self.pod, candidate.application);
            }
            verdict = decided;
            is_changed
        });
        let why = match verdict {
            Verdict::Admit => return None,
            Verdict::Reject(failure) if now >= candidate.application.reject_at => {
                self.reject(failure);
                return None;
            }
            Verdict::Reject(failure) => failure.message,
            Verdict::Wait(why) => why,
        };
        if candidate.explain_at.take_if(|at| *at <= now).is_some() {
            self.record_event(PodEventType::Normal, "WaitingForAdmission", why);
        }
        Some(candidate)
    }

    fn reject(&mut self, PodFailure { reason, message }: PodFailure) {
        self.record_event(PodEventType::Warning, reason.clone(), message.clone());
        let message = format!("Pod was rejected: {message}");
        self.state.failure = Some(PodFailure { reason, message });
    }

    fn is_ending(&self) -> bool {
        self.state.stop.is_some() || is_terminal(&self.pod, &self.state)
    }

    fn update_ledger(&self) {
        let is_present = self.sandbox.is_some()
            || self.state.holds_address
            || self.state.containers.values().any(TrackedContainer::is_running);
        let tenure = match (self.is_ending(), is_present) {
            (false, _) => Tenure::Staying,
            (true, true) => Tenure::Terminating,
            (true, false) => Tenure::Out,
        };
        self.shared.ledger.send_if_modified(|ledger| ledger.set(&self.pod, tenure));
    }
}
