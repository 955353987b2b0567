//! Holds a new pod back until the node admits or rejects it, and keeps the pod's entry in the
//! node's ledger up to date. The rules are in `pod::admission`.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use pontoon_agent_state::pod_spec::is_task;
use tokio::sync::watch;

use super::event_recorder::{EventRecorder, PodEventType};
use crate::pod::admission::ledger::{Application, Ledger, Tenure};
use crate::pod::admission::{Verdict, has_started, is_exempt};
use crate::pod::plan::is_terminal;
use crate::pod::state::{PodFailure, PodState, TrackedContainer, after};
use crate::shared::WorkerContext;

/// A pod that waits for longer than this gets an event that says why.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);

/// A pod that is neither admitted nor rejected yet.
struct Candidate {
    application: Application,
    /// When to record why it waits; `None` once that is done.
    explain_at: Option<Timestamp>,
    ledger: watch::Receiver<Ledger>,
    assignments: watch::Receiver<Arc<Assignments>>,
}

/// The admission of one pod.
pub(super) struct Admission {
    shared: Arc<WorkerContext>,
    recorder: EventRecorder,
    /// Set while the pod waits.
    candidate: Option<Candidate>,
}

impl Admission {
    pub(super) fn new(shared: Arc<WorkerContext>, recorder: EventRecorder) -> Self {
        Self { shared, recorder, candidate: None }
    }

    /// Returns when the verdict may have changed; never without a candidate.
    pub(super) async fn changed(&mut self) {
        let Some(candidate) = &mut self.candidate else { return std::future::pending().await };
        tokio::select! {
            Ok(()) = candidate.ledger.changed() => {}
            Ok(()) = candidate.assignments.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Makes a new pod a candidate. Every other pod is entered in the ledger, before the agent
    /// starts the next worker.
    pub(super) fn apply(&mut self, pod: &Pod, state: &mut PodState, has_sandbox: bool) {
        let has_run = has_sandbox || state.start_time.is_some();
        if !has_run && !is_ending(pod, state) {
            continue_runs(pod, state);
        }
        if has_run || has_started(pod) || is_ending(pod, state) || self.needs_no_verdict(pod) {
            return self.update_ledger(pod, state, has_sandbox);
        }
        let (now, ledger) = (self.shared.now(), self.shared.ledger.subscribe());
        let application = ledger.borrow().apply(now, pod);
        let explain_at = Some(after(now, EXPLAIN_AFTER));
        let assignments = self.shared.assignments.clone();
        self.candidate = Some(Candidate { application, explain_at, ledger, assignments });
    }

    fn needs_no_verdict(&self, pod: &Pod) -> bool {
        let assignments = self.shared.assignments.borrow().clone();
        is_exempt(pod) && self.shared.ledger.borrow().predecessor(pod, &assignments).is_none()
    }

    /// Admits or rejects a candidate, if it is time for that. Returns when to try again.
    pub(super) fn admit(
        &mut self,
        pod: &Pod,
        state: &mut PodState,
        has_sandbox: bool,
    ) -> Option<Timestamp> {
        if let Some(candidate) = self.candidate.take().filter(|_| !is_ending(pod, state)) {
            self.candidate = self.decide(pod, state, candidate);
        }
        state.awaits_admission = self.candidate.is_some();
        let Some(candidate) = &self.candidate else {
            self.update_ledger(pod, state, has_sandbox);
            return None;
        };
        let now = self.shared.now();
        let reject_at = Some(candidate.application.reject_at).filter(|at| now < *at);
        reject_at.into_iter().chain(candidate.explain_at).min()
    }

    /// Returns the candidate if it has to wait.
    fn decide(
        &self,
        pod: &Pod,
        state: &mut PodState,
        mut candidate: Candidate,
    ) -> Option<Candidate> {
        let now = self.shared.now();
        let assignments = candidate.assignments.borrow_and_update().clone();
        let is_due = now >= candidate.application.reject_at;
        let mut verdict = Verdict::Admit;
        self.shared.ledger.send_if_modified(|ledger| {
            let (decided, is_changed) = ledger.decide(pod, &assignments);
            if matches!(decided, Verdict::Reject(_)) && is_due {
                ledger.count_rejection(now, pod, candidate.application);
            }
            verdict = decided;
            is_changed
        });
        let why = match verdict {
            Verdict::Admit => return None,
            Verdict::Reject(PodFailure { reason, message }) if is_due => {
                let kind = (PodEventType::Warning, reason.clone());
                self.recorder.record(pod, None, kind, message.clone(), None);
                let message = format!("Pod was rejected: {message}");
                state.failure = Some(PodFailure { reason, message });
                return None;
            }
            Verdict::Reject(failure) => failure.message,
            Verdict::Wait(why) => why,
        };
        if candidate.explain_at.take_if(|at| *at <= now).is_some() {
            self.recorder.normal(pod, None, "WaitingForAdmission", why);
        }
        Some(candidate)
    }

    fn update_ledger(&self, pod: &Pod, state: &PodState, has_sandbox: bool) {
        let tenure = tenure(pod, state, has_sandbox);
        self.shared.ledger.send_if_modified(|ledger| ledger.set(pod, tenure));
    }
}

/// What an admitted pod has of the node.
pub(super) fn tenure(pod: &Pod, state: &PodState, has_sandbox: bool) -> Tenure {
    let is_present = has_sandbox
        || state.holds_address
        || state.containers.values().any(TrackedContainer::is_running);
    match (is_ending(pod, state), is_present) {
        (false, _) => Tenure::Staying,
        (true, true) => Tenure::Terminating,
        (true, false) => Tenure::Out,
    }
}

/// Counts on from the runs in the status of a task that this node has forgotten, because it has
/// joined again. The history of tasks has those runs, and would take a new one for ended.
fn continue_runs(pod: &Pod, state: &mut PodState) {
    let statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    for status in statuses.filter(|_| is_task(pod)) {
        let is_used = status.state.as_ref().is_some_and(|state| state.waiting.is_none())
            || status.last_state.as_ref().is_some_and(|state| state.terminated.is_some());
        let runs = u32::try_from(status.restart_count).unwrap_or(0).saturating_add(is_used.into());
        state.container_mut(&status.name).restarts = runs;
    }
}

fn is_ending(pod: &Pod, state: &PodState) -> bool {
    state.stop.is_some() || is_terminal(pod, state)
}
