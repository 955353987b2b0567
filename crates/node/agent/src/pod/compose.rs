//! The rules for the containers of a stack with Compose semantics. Pure.

use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent_state::pod_spec::{containers, docker_settings};
use pontoon_model::docker::ComposeSettings;

use super::restart::container_restart_policy;
use super::state::{ContainerExit, PodState};

pub(crate) fn settings(pod: &Pod, container: &str) -> Option<Box<ComposeSettings>> {
    containers(pod).iter().find(|own| own.name == container)?;
    docker_settings(pod)?.of_container(container).compose
}

/// Whether the containers that this one depends on have started, or are healthy if it needs that.
pub(super) fn may_start(pod: &Pod, state: &PodState, container: &str) -> bool {
    if containers(pod).len() == 1 {
        return true;
    }
    let Some(own) = settings(pod, container) else { return true };
    containers(pod).iter().all(|other| {
        let Some(needed) = settings(pod, &other.name) else { return true };
        let Some(needs_health) = own.starts_after.get(&needed.service) else { return true };
        if let Some(is_done) = sidecar_outcome(pod, state, other) {
            return is_done && (needed.is_awaited || !needs_health);
        }
        let other = state.container(&other.name);
        other.is_running() && other.started && !(*needs_health && other.is_unhealthy)
    })
}

/// For a sidecar that others wait for, whether it has succeeded. For any other sidecar, `true` once
/// it has ended under its own restart policy. `None` if only its readiness counts.
pub(super) fn sidecar_outcome(pod: &Pod, state: &PodState, container: &Container) -> Option<bool> {
    if containers(pod).len() == 1 {
        return None;
    }
    let own = settings(pod, &container.name)?;
    let state = state.container(&container.name);
    if own.is_awaited {
        return Some(state.exit().is_some_and(ContainerExit::succeeded));
    }
    let has_ended = own.restart.is_some()
        && state.exit().is_some()
        && container_restart_policy(pod, container).restart_at(&state).is_none();
    has_ended.then_some(true)
}
