//! Decides what to do next for a pod, from its spec and state. Pure. The pod worker calls this
//! again after each action and event.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent_state::pod_spec::{
    containers, ephemeral_containers, init_containers, is_sidecar, spec,
};
use pontoon_model::names::{ANNOTATION_RUNTIME_HANDLER, LABEL_BACKUP_CLONE};
use pontoon_model::runtime_class::HANDLERS;

use super::restart::RestartPolicy;
use super::state::{ContainerRun, ImageState, PodState, SandboxState, TrackedContainer, after};
use super::sysctls;
use crate::pod::restart::{container_restart_policy, init_restart_policy};

/// No back-off lasts longer. An end that is further away is from a clock that was ahead.
const PAUSE_MAX: SignedDuration = SignedDuration::from_hours(1);

/// How long a failed pull is shown as `ErrImagePull` before it becomes `ImagePullBackOff`.
pub(crate) const SHOW_PULL_ERROR: std::time::Duration = std::time::Duration::from_secs(2);

/// An action of the pod worker.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PodAction {
    /// Set up volumes, address and sandbox.
    PrepareSandbox,
    /// Pull the container's image if necessary.
    Pull(String),
    /// Create and start the container.
    Start(String),
    /// Stop the container: SIGTERM, and SIGKILL after its grace period.
    Stop(String),
    /// Set the pod's phase to `Failed`.
    Fail { reason: &'static str, message: String },
    /// Remove the sandbox; logs and status stay.
    TearDown,
    /// Remove the pod's directories, and report that its object can be deleted.
    Finish,
}

/// The next actions, and when to plan again if nothing happens before.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct PodPlan {
    pub actions: Vec<PodAction>,
    pub wake_at: Option<Timestamp>,
}

impl PodPlan {
    fn act(&mut self, action: PodAction) {
        self.actions.push(action);
    }

    /// Plans again at this time, or earlier.
    fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}

/// The plan for `pod` at `now`.
pub(crate) fn plan(now: Timestamp, pod: &Pod, state: &PodState) -> PodPlan {
    let mut plan = PodPlan::default();
    if state.stop.is_some() || is_terminal(pod, state) {
        terminate(pod, state, &mut plan);
        return plan;
    }
    if state.shutdown.is_some() {
        stop_containers(pod, state, &mut plan);
        return plan;
    }
    if state.awaits_admission {
        return plan;
    }
    if exceeds_deadline(now, pod, state, &mut plan) {
        let message = "Pod was active on the node longer than the specified deadline".to_owned();
        plan.act(PodAction::Fail { reason: "DeadlineExceeded", message });
        return plan;
    }
    if state.sandbox != SandboxState::Ready
        && let Some(sysctl) = sysctls::forbidden(pod)
    {
        let message =
            format!("forbidden sysctl: \"{sysctl}\" is not namespaced and affects the host");
        plan.act(PodAction::Fail { reason: "SysctlForbidden", message });
        return plan;
    }
    if state.sandbox != SandboxState::Ready
        && let Some(message) = missing_runtime(pod)
    {
        plan.act(PodAction::Fail { reason: "RuntimeHandlerUnknown", message });
        return plan;
    }
    match state.sandbox {
        SandboxState::Absent => plan.act(PodAction::PrepareSandbox),
        SandboxState::Failed { retry_at } if !is_pending(retry_at, now) => {
            plan.act(PodAction::PrepareSandbox);
        }
        SandboxState::Failed { retry_at } => plan.wake(retry_at),
        SandboxState::Ready if only_mounts(pod) => {}
        SandboxState::Ready => sync_containers(now, pod, state, &mut plan),
    }
    plan
}

/// Whether the pod exists only so that a backup can read its volumes. It needs no image.
fn only_mounts(pod: &Pod) -> bool {
    pod.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL_BACKUP_CLONE))
}

/// Why this node cannot run the pod as its RuntimeClass asks. A pod that is meant for a sandbox,
/// such as gVisor, must not run as an ordinary container.
fn missing_runtime(pod: &Pod) -> Option<String> {
    let class = spec(pod).runtime_class_name.as_deref().filter(|class| !class.is_empty())?;
    let annotations = pod.metadata.annotations.as_ref();
    let handler = annotations.and_then(|all| all.get(ANNOTATION_RUNTIME_HANDLER));
    let handler = handler.map_or("", String::as_str);
    (!HANDLERS.contains(&handler)).then(|| {
        let known = HANDLERS.join(", ");
        format!(
            "the RuntimeClass {class:?} needs the handler {handler:?}, but nodes have only {known}"
        )
    })
}

/// Whether the pod is in a terminal phase: it failed, or no container will be restarted.
pub(crate) fn is_terminal(pod: &Pod, state: &PodState) -> bool {
    let has_ended_for_good = |container: &Container, policy: RestartPolicy| {
        let state = state.container(&container.name);
        state.exit().is_some() && policy.restart_at(&state).is_none()
    };
    let init_failed = init_containers(pod).iter().filter(|c| !is_sidecar(c)).any(|container| {
        let failed = state.container(&container.name).exit().is_some_and(|e| !e.succeeded());
        failed && has_ended_for_good(container, init_restart_policy(pod, container))
    });
    let all = containers(pod);
    state.failure.is_some()
        || init_failed
        || (!all.is_empty()
            && all.iter().all(|c| has_ended_for_good(c, container_restart_policy(pod, c))))
}

/// Whether all init containers have completed in this sandbox, and all sidecars have started.
pub(crate) fn is_initialized(pod: &Pod, state: &PodState) -> bool {
    init_containers(pod).iter().all(|container| is_init_complete(container, state))
}

/// Whether the containers after this init container can start.
pub(crate) fn is_init_complete(container: &Container, state: &PodState) -> bool {
    let container_state = state.container(&container.name);
    if is_sidecar(container) {
        return container_state.has_started_in_sandbox;
    }
    !container_state.lost
        && container_state.exit().is_some_and(super::state::ContainerExit::succeeded)
}

/// Whether the pod has run for longer than its `activeDeadlineSeconds`. If not, plans again at the
/// deadline.
fn exceeds_deadline(now: Timestamp, pod: &Pod, state: &PodState, plan: &mut PodPlan) -> bool {
    let seconds = spec(pod).active_deadline_seconds.map(SignedDuration::from_secs);
    let deadline = state.start_time.zip(seconds).and_then(|(start, s)| start.checked_add(s).ok());
    if let Some(deadline) = deadline.filter(|deadline| now < *deadline) {
        plan.wake(deadline);
        return false;
    }
    deadline.is_some()
}

/// Plans the next actions for the containers of a pod whose sandbox is ready.
fn sync_containers(now: Timestamp, pod: &Pod, state: &PodState, plan: &mut PodPlan) {
    // First, because they may have been added to find out why an init container hangs.
    for container in ephemeral_containers(pod) {
        sync_container(now, RestartPolicy::Never, &container.name, state, plan);
    }
    for container in init_containers(pod) {
        // An init container that completed in an earlier sandbox runs again in the new one.
        let was_lost = state.container(&container.name).lost;
        let policy =
            if was_lost { RestartPolicy::Always } else { init_restart_policy(pod, container) };
        let is_complete = is_init_complete(container, state);
        if !is_complete || is_sidecar(container) {
            sync_container(now, policy, &container.name, state, plan);
        }
        if !is_complete {
            return;
        }
    }
    for container in containers(pod) {
        if !state.container(&container.name).is_running()
            && !super::compose::may_start(pod, state, &container.name)
        {
            continue;
        }
        sync_container(now, container_restart_policy(pod, container), &container.name, state, plan);
    }
}

/// Plans the next action for a container that should be running: its start, its restart if the
/// policy requires that, or its stop if it must be killed.
fn sync_container(
    now: Timestamp,
    policy: RestartPolicy,
    name: &str,
    state: &PodState,
    plan: &mut PodPlan,
) {
    let container_state = state.container(name);
    match &container_state.run {
        ContainerRun::Running { .. }
            if container_state.kill_reason.is_some() && !container_state.stopping =>
        {
            match container_state.kill_at {
                Some(at) if is_pending(at, now) => plan.wake(at),
                _ => plan.act(PodAction::Stop(name.to_owned())),
            }
        }
        ContainerRun::Running { .. } => {}
        ContainerRun::Exited(exit) => match policy.restart_at(&container_state) {
            // Docker's restart delays can be of any length.
            Some(at) if now < at && exit.finished_at.duration_since(now) <= PAUSE_MAX => {
                plan.wake(at);
            }
            Some(_) => start(now, name, &container_state, plan),
            None => {}
        },
        ContainerRun::Waiting(wait) => match wait.retry_at {
            Some(at) if is_pending(at, now) => plan.wake(at),
            _ => start(now, name, &container_state, plan),
        },
    }
}

/// Whether a pause that ends at this time still lasts.
pub(crate) fn is_pending(end: Timestamp, now: Timestamp) -> bool {
    now < end && end.duration_since(now) <= PAUSE_MAX
}

/// Plans the start of a container, or the pull of its image before.
fn start(now: Timestamp, name: &str, container_state: &TrackedContainer, plan: &mut PodPlan) {
    match &container_state.image {
        ImageState::Unknown => plan.act(PodAction::Pull(name.to_owned())),
        ImageState::Pulling => {}
        ImageState::Ready => plan.act(PodAction::Start(name.to_owned())),
        ImageState::Failed { retry_at, .. } if !is_pending(*retry_at, now) => {
            plan.act(PodAction::Pull(name.to_owned()));
        }
        ImageState::Failed { failed_at, retry_at, .. } => {
            // The status also changes when the error has been shown long enough.
            let error_until = after(*failed_at, SHOW_PULL_ERROR);
            plan.wake(if now < error_until { error_until.min(*retry_at) } else { *retry_at });
        }
    }
}

/// Stops the containers. Returns whether any is still running.
fn stop_containers(pod: &Pod, state: &PodState, plan: &mut PodPlan) -> bool {
    let running =
        state.containers.iter().filter(|(_, container_state)| container_state.is_running());
    let mut running: Vec<_> = running.collect();
    running.sort_by_key(|(name, _)| stop_turn(pod, name));
    let to_stop = running.iter().filter(|(_, container_state)| !container_state.stopping);
    plan.actions.extend(to_stop.map(|(name, _)| PodAction::Stop((*name).clone())));
    !running.is_empty()
}

/// When a pod ends, all preStop hooks run at once, but a container gets its signal only after those
/// of lower turns have exited: sidecars come last, in reverse order.
pub(crate) fn stop_turn(pod: &Pod, name: &str) -> usize {
    let mut sidecars = init_containers(pod).iter().rev().filter(|c| is_sidecar(c));
    sidecars.position(|sidecar| sidecar.name == name).map_or(0, |later| later + 1)
}

/// Terminates a pod: first its containers, then its sandbox, then its directories.
fn terminate(pod: &Pod, state: &PodState, plan: &mut PodPlan) {
    if stop_containers(pod, state, plan) {
        return;
    }
    if state.sandbox != SandboxState::Absent || state.holds_address {
        plan.act(PodAction::TearDown);
    } else if state.stop.as_ref().is_some_and(|request| request.delete) {
        plan.act(PodAction::Finish);
    }
}

#[cfg(test)]
mod tests;
