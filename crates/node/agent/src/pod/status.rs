//! Computes a pod's API status from its spec and state. Pure.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, EphemeralContainer, HostIP, Pod, PodCondition, PodIP,
    PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_agent_state::pod_spec::{
    PodId, containers, ephemeral_containers, init_containers, is_sidecar, spec, uses_host_network,
};
use pontoon_go_compat::duration::GoDuration;
use pontoon_model::conditions::{ConditionExt, ConditionStatus};
use pontoon_model::names::CONDITION_HOST_PORTS;
use pontoon_model::pod_state::{CONTAINERS_NOT_READY, PodConditionType, PodExt, PodPhase};
use pontoon_model::task_ports;
use pontoon_model::to_container;

use super::plan::{SHOW_PULL_ERROR, is_init_complete, is_initialized, is_terminal};
use super::qos::qos_class;
use super::restart::RestartPolicy;
use super::state::{
    ContainerExit, ContainerRun, ImageState, PendingChange, PodFailure, PodState, SandboxState,
    TrackedContainer, after,
};
use crate::pod::restart::{container_restart_policy, init_restart_policy};

/// The scheme of container ids.
pub(crate) const ID_SCHEME: &str = "pontoon://";

/// The conditions of a pod whose newest resources are not in force yet: because the node has no
/// room for them, or because they are being changed. Both are reported only while they are true.
pub(crate) const RESIZE_PENDING: &str = "PodResizePending";
pub(crate) const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";

/// The status of `pod` at `now`. `last_reported` is the previous status, from which unchanged
/// conditions keep their transition time. `host_ip` is the node's address.
pub(crate) fn status(
    now: Timestamp,
    pod: &Pod,
    state: &PodState,
    last_reported: Option<&PodStatus>,
    host_ip: &str,
) -> PodStatus {
    if let Some(failure) = state.failure.as_ref().filter(|_| state.start_time.is_none()) {
        return rejected(now, pod, failure, last_reported);
    }
    let phase = reported_phase(pod, state);
    let init_statuses: Vec<_> = init_containers(pod)
        .iter()
        .map(|c| container_status(now, pod, c, state, init_restart_policy(pod, c)))
        .collect();
    let container_statuses: Vec<_> = containers(pod)
        .iter()
        .map(|c| container_status(now, pod, c, state, container_restart_policy(pod, c)))
        .collect();
    let ephemeral_statuses: Vec<_> =
        ephemeral_containers(pod).iter().map(|c| ephemeral_status(now, pod, c, state)).collect();
    let host_ips = state.ipv6.host_ips(host_ip);
    let pod_ips = match uses_host_network(pod) && state.start_time.is_some() {
        true => host_ips.clone(),
        false => state.ipv6.pod_ips(state.ip),
    };
    let ip = pod_ips.first().cloned();
    let mut status = PodStatus {
        phase: Some(phase.to_string()),
        host_ip: Some(host_ip.to_owned()),
        host_ips: Some(host_ips.into_iter().map(|ip| HostIP { ip }).collect()),
        pod_ips: ip.as_ref().map(|_| pod_ips.into_iter().map(|ip| PodIP { ip }).collect()),
        pod_ip: ip,
        start_time: state.start_time.map(Time),
        qos_class: Some(qos_class(pod).to_owned()),
        reason: state.failure.as_ref().map(|failure| failure.reason.clone()),
        message: state.failure.as_ref().map(|failure| failure.message.clone()),
        observed_generation: pod.metadata.generation,
        ..PodStatus::default()
    };
    status.conditions = Some(conditions(now, pod, state, last_reported));
    status.init_container_statuses = Some(init_statuses).filter(|all| !all.is_empty());
    status.container_statuses = Some(container_statuses);
    status.ephemeral_container_statuses = Some(ephemeral_statuses).filter(|all| !all.is_empty());
    status
}

/// The status of a pod that has failed before the node began to start it. It has no containers,
/// whose reason for waiting `kubectl get` would show instead of the pod's.
fn rejected(
    now: Timestamp,
    pod: &Pod,
    failure: &PodFailure,
    last_reported: Option<&PodStatus>,
) -> PodStatus {
    let start_time = last_reported.and_then(|status| status.start_time.clone());
    PodStatus {
        phase: Some(PodPhase::Failed.to_string()),
        reason: Some(failure.reason.clone()),
        message: Some(failure.message.clone()),
        start_time: start_time.or(Some(Time(now))),
        qos_class: Some(qos_class(pod).to_owned()),
        observed_generation: pod.metadata.generation,
        ..PodStatus::default()
    }
}

/// The status of a pod while its machine shuts down: the last reported status, but not ready, so
/// that the pod is removed from its services. Its phase is not terminal, because the containers are
/// restarted after the reboot, unless the pod was replaced meanwhile.
pub(crate) fn shutting_down(now: Timestamp, last_reported: &PodStatus) -> PodStatus {
    let mut status = last_reported.clone();
    for container in status.container_statuses.iter_mut().flatten() {
        container.ready = false;
    }
    // The conditions `Ready` and `ContainersReady`.
    let is_ready =
        |c: &&mut PodCondition| c.type_.ends_with(PodConditionType::Ready.as_str()) && c.is_true();
    for condition in status.conditions.iter_mut().flatten().filter(is_ready) {
        condition.status = ConditionStatus::False.to_string();
        condition.reason = Some("NodeShutdown".to_owned());
        condition.message = Some("The node is shutting down.".to_owned());
        condition.last_transition_time = Some(Time(now));
    }
    status
}

/// The phase that the node reports. It is not terminal while a container runs: after a terminal
/// phase, other nodes may use the pod's volumes.
fn reported_phase(pod: &Pod, state: &PodState) -> PodPhase {
    let is_running = state.containers.values().any(TrackedContainer::is_running);
    match phase(pod, state) {
        phase if phase.is_finished() && is_running => PodPhase::Running,
        phase => phase,
    }
}

/// `Pending`, `Running`, `Succeeded` or `Failed`.
pub(crate) fn phase(pod: &Pod, state: &PodState) -> PodPhase {
    if state.failure.is_some() {
        return PodPhase::Failed;
    }
    let is_stopped = state.stop.is_some() && state.sandbox == SandboxState::Absent;
    let has_ended = is_stopped
        && state.containers.values().all(|container_state| !container_state.is_running());
    let is_terminal = is_terminal(pod, state);
    if is_terminal || has_ended {
        return if !is_terminal
            && state.containers.values().all(|container_state| container_state.exit().is_none())
        {
            // Stopped before anything ran.
            PodPhase::Pending
        } else if all_succeeded(pod, state) {
            PodPhase::Succeeded
        } else {
            PodPhase::Failed
        };
    }
    let has_begun = |container: &Container| {
        let container_state = state.container(&container.name);
        !matches!(container_state.run, ContainerRun::Waiting(_)) || container_state.restarts > 0
    };
    // The phase stays `Running` when init containers run again in a new sandbox.
    if containers(pod).iter().all(has_begun) && !containers(pod).is_empty() {
        PodPhase::Running
    } else {
        PodPhase::Pending
    }
}

/// Whether all containers have succeeded. Init containers that have not run do not count.
fn all_succeeded(pod: &Pod, state: &PodState) -> bool {
    let has_not_failed =
        |c: &Container| state.container(&c.name).exit().is_none_or(ContainerExit::succeeded);
    let main_succeeded = containers(pod)
        .iter()
        .all(|c| state.container(&c.name).exit().is_some_and(ContainerExit::succeeded));
    main_succeeded && init_containers(pod).iter().filter(|c| !is_sidecar(c)).all(has_not_failed)
}

/// The status of one container, which has this restart policy.
fn container_status(
    now: Timestamp,
    pod: &Pod,
    container: &Container,
    state: &PodState,
    policy: RestartPolicy,
) -> ContainerStatus {
    let container_state = state.container(&container.name);
    let is_init = init_containers(pod).iter().any(|c| c.name == container.name);
    let (current, last) = container_states(now, pod, container, state, policy);
    let id = match &container_state.run {
        ContainerRun::Running { container_id, .. } => Some(container_id),
        ContainerRun::Exited(exit) => Some(&exit.container_id),
        ContainerRun::Waiting(_) => {
            container_state.previous.as_ref().map(|exit| &exit.container_id)
        }
    };
    let resources = container.resources.clone();
    let resources = resources.filter(|all| all.requests.is_some() || all.limits.is_some());
    let ready = match is_init && !is_sidecar(container) {
        true => container_state.exit().is_some_and(ContainerExit::succeeded),
        false => is_ready(&container_state),
    };
    ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        image_id: container_state.image_id.clone(),
        container_id: id.filter(|id| !id.is_empty()).map(|id| format!("{ID_SCHEME}{id}")),
        ready,
        started: Some(container_state.is_running() && container_state.started),
        restart_count: i32::try_from(container_state.restarts).unwrap_or(i32::MAX),
        state: Some(current),
        last_state: Some(last),
        // The resources that the node has given the container, which may differ from the requested
        // resources.
        allocated_resources: resources.as_ref().and_then(|resources| resources.requests.clone()),
        resources: resources.filter(|_| container_state.is_running()),
        ..ContainerStatus::default()
    }
}

fn is_ready(container_state: &TrackedContainer) -> bool {
    let TrackedContainer { started, ready, is_unhealthy, .. } = *container_state;
    container_state.is_running() && started && ready && !is_unhealthy
}

/// The status of an ephemeral container. It has no probes, so it is never ready, as with kubelet.
fn ephemeral_status(
    now: Timestamp,
    pod: &Pod,
    container: &EphemeralContainer,
    state: &PodState,
) -> ContainerStatus {
    let status = container_status(now, pod, &to_container(container), state, RestartPolicy::Never);
    ContainerStatus { ready: false, started: None, ..status }
}

/// The container's `state` and `lastState` in the API. While it waits for its restart, the exit of
/// the current run is the last state already.
fn container_states(
    now: Timestamp,
    pod: &Pod,
    container: &Container,
    state: &PodState,
    policy: RestartPolicy,
) -> (ContainerState, ContainerState) {
    let container_state = state.container(&container.name);
    let previous = container_state.previous.as_ref().map(terminated).unwrap_or_default();
    match &container_state.run {
        ContainerRun::Running { started_at, .. } => {
            let running = ContainerStateRunning { started_at: Some(Time(*started_at)) };
            (ContainerState { running: Some(running), ..ContainerState::default() }, previous)
        }
        ContainerRun::Exited(exit) => {
            let restart_at = policy.restart_at(&container_state).filter(|_| state.stop.is_none());
            let image_wait = image_wait(now, container, &container_state);
            if let Some(wait) = image_wait.filter(|_| restart_at.is_some()) {
                (waiting(wait), terminated(exit))
            } else if restart_at.is_some_and(|at| now < at) {
                let pause = policy.delay(&container_state);
                (waiting(crash_loop_back_off(pod, container, pause)), terminated(exit))
            } else {
                (terminated(exit), previous)
            }
        }
        ContainerRun::Waiting(wait) => {
            let reason = image_wait(now, container, &container_state).unwrap_or_else(|| {
                let reason = if wait.reason.is_empty() {
                    default_reason(pod, state).to_owned()
                } else {
                    wait.reason.clone()
                };
                ContainerStateWaiting { reason: Some(reason), message: wait.message.clone() }
            });
            (waiting(reason), previous)
        }
    }
}

/// The reason of a container that waits for its first start, without a failure so far.
fn default_reason(pod: &Pod, state: &PodState) -> &'static str {
    if init_containers(pod).is_empty() || is_initialized(pod, state) {
        "ContainerCreating"
    } else {
        "PodInitializing"
    }
}

/// The waiting state of a container in its restart back-off.
fn crash_loop_back_off(pod: &Pod, container: &Container, pause: Duration) -> ContainerStateWaiting {
    let id = PodId::of(pod).map(|id| id.to_string()).unwrap_or_default();
    let (pause, name) =
        (GoDuration::from_std(Duration::from_secs(pause.as_secs())), &container.name);
    ContainerStateWaiting {
        reason: Some("CrashLoopBackOff".to_owned()),
        message: Some(format!("back-off {pause} restarting failed container={name} pod={id}")),
    }
}

/// The waiting state of a container whose image could not be pulled: the error, and later the
/// back-off.
fn image_wait(
    now: Timestamp,
    container: &Container,
    container_state: &TrackedContainer,
) -> Option<ContainerStateWaiting> {
    let ImageState::Failed { failed_at, reason, message, .. } = &container_state.image else {
        return None;
    };
    let shows_error = now < after(*failed_at, SHOW_PULL_ERROR) || *reason != "ErrImagePull";
    let image = container.image.as_deref().unwrap_or_default();
    Some(if shows_error {
        ContainerStateWaiting { reason: Some((*reason).to_owned()), message: Some(message.clone()) }
    } else {
        ContainerStateWaiting {
            reason: Some("ImagePullBackOff".to_owned()),
            message: Some(format!("Back-off pulling image \"{image}\": {message}")),
        }
    })
}

fn waiting(wait: ContainerStateWaiting) -> ContainerState {
    ContainerState { waiting: Some(wait), ..ContainerState::default() }
}

fn terminated(exit: &ContainerExit) -> ContainerState {
    let terminated = ContainerStateTerminated {
        container_id: Some(format!("{ID_SCHEME}{}", exit.container_id)),
        exit_code: exit.code,
        signal: exit.signal,
        reason: Some(exit.reason.clone()),
        message: exit.message.clone(),
        started_at: exit.started_at.map(Time),
        finished_at: Some(Time(exit.finished_at)),
    };
    ContainerState { terminated: Some(terminated), ..ContainerState::default() }
}

/// The pod's conditions. An unchanged one keeps its transition time from the last reported status,
/// or, after a restart of the daemon, from the status in the pod's object.
fn conditions(
    now: Timestamp,
    pod: &Pod,
    state: &PodState,
    last_reported: Option<&PodStatus>,
) -> Vec<PodCondition> {
    let phase = phase(pod, state);
    let conditions_of = |status: &PodStatus| status.conditions.clone().unwrap_or_default();
    let reported = last_reported.or(pod.status.as_ref()).map(conditions_of).unwrap_or_default();
    let containers_ready = containers_ready(pod, state, phase);
    let own_conditions = [
        (
            PodConditionType::ReadyToStartContainers,
            bare_condition(state.sandbox == SandboxState::Ready),
        ),
        (PodConditionType::Initialized, initialized(pod, state, phase)),
        (PodConditionType::Ready, pod_ready(pod, &containers_ready)),
        (PodConditionType::ContainersReady, containers_ready),
        (PodConditionType::Scheduled, bare_condition(true)),
    ];
    let resize = state.resize.iter().map(|PendingChange { condition, reason, message }| {
        let text = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        let (reason, message) = (text(reason), text(message));
        (*condition, PodConditionValue { reason, message, ..bare_condition(true) })
    });
    let ports = (!state.added_ports.is_empty()).then(|| {
        let message = Some(task_ports::message(&state.added_ports));
        (CONDITION_HOST_PORTS, PodConditionValue { message, ..bare_condition(true) })
    });
    let mut all: Vec<PodCondition> = own_conditions
        .into_iter()
        .map(|(kind, value)| (kind.as_str(), value))
        .chain(resize)
        .chain(ports)
        .map(|(kind, PodConditionValue { is_true, reason, message })| {
            let status = ConditionStatus::from(is_true).to_string();
            let unchanged = reported.iter().find(|c| c.type_ == kind && c.status == status);
            PodCondition {
                type_: kind.to_owned(),
                last_transition_time: unchanged
                    .and_then(|c| c.last_transition_time.clone())
                    .or(Some(Time(now))),
                status,
                reason,
                message,
                observed_generation: pod.metadata.generation,
                ..PodCondition::default()
            }
        })
        .collect();
    // Conditions of other controllers (readiness gates, disruption) are kept.
    let others = pod.status.as_ref().map(conditions_of).unwrap_or_default();
    let own_types: Vec<String> = all.iter().map(|condition| condition.type_.clone()).collect();
    let is_own = |type_: &String| {
        own_types.contains(type_)
            || [RESIZE_PENDING, RESIZE_IN_PROGRESS, CONDITION_HOST_PORTS].contains(&type_.as_str())
    };
    all.extend(others.into_iter().filter(|condition| !is_own(&condition.type_)));
    all
}

/// Whether a condition is true, and why.
#[derive(Clone)]
struct PodConditionValue {
    is_true: bool,
    reason: Option<String>,
    message: Option<String>,
}

/// A condition without a reason.
fn bare_condition(is_true: bool) -> PodConditionValue {
    PodConditionValue { is_true, reason: None, message: None }
}

/// A condition that is false. The message may be empty.
fn false_condition(reason: &str, message: String) -> PodConditionValue {
    let message = Some(message).filter(|message| !message.is_empty());
    PodConditionValue { is_true: false, reason: Some(reason.to_owned()), message }
}

/// The condition `Initialized`.
fn initialized(pod: &Pod, state: &PodState, phase: PodPhase) -> PodConditionValue {
    if phase == PodPhase::Succeeded {
        return PodConditionValue {
            reason: Some("PodCompleted".to_owned()),
            ..bare_condition(true)
        };
    }
    if is_initialized(pod, state) {
        return bare_condition(true);
    }
    let names = names(init_containers(pod).iter().filter(|c| !is_init_complete(c, state)));
    false_condition(
        "ContainersNotInitialized",
        format!("containers with incomplete status: [{names}]"),
    )
}

/// The condition `ContainersReady`, for which sidecars count, too.
fn containers_ready(pod: &Pod, state: &PodState, phase: PodPhase) -> PodConditionValue {
    match phase {
        PodPhase::Succeeded => return false_condition("PodCompleted", String::new()),
        PodPhase::Failed => return false_condition("PodFailed", String::new()),
        _ => {}
    }
    let lasting = init_containers(pod).iter().filter(|c| is_sidecar(c)).chain(containers(pod));
    let is_up = |container: &Container| {
        super::compose::sidecar_outcome(pod, state, container)
            .unwrap_or_else(|| state.containers.get(&container.name).is_some_and(is_ready))
    };
    let names = names(lasting.filter(|container| !is_up(container)));
    if names.is_empty() {
        return bare_condition(true);
    }
    false_condition(CONTAINERS_NOT_READY, format!("containers with unready status: [{names}]"))
}

/// The condition `Ready`: the containers are ready, and all readiness gates are true.
fn pod_ready(pod: &Pod, containers_ready: &PodConditionValue) -> PodConditionValue {
    if !containers_ready.is_true {
        return containers_ready.clone();
    }
    let true_gates: Vec<&str> =
        pod.conditions().iter().filter(|c| c.is_true()).map(ConditionExt::type_).collect();
    let gates = spec(pod).readiness_gates.iter().flatten().map(|gate| &gate.condition_type);
    let missing: Vec<&String> = gates.filter(|gate| !true_gates.contains(&gate.as_str())).collect();
    if missing.is_empty() {
        return bare_condition(true);
    }
    let list = missing.iter().map(|gate| format!("\"{gate}\"")).collect::<Vec<_>>().join(", ");
    false_condition(
        "ReadinessGatesNotReady",
        format!("corresponding conditions of pod readiness gates are not \"True\": [{list}]"),
    )
}

/// The names of these containers, separated by blanks.
fn names<'a>(containers: impl Iterator<Item = &'a Container>) -> String {
    containers.map(|container| container.name.as_str()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests;
