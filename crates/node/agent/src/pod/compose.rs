//! The rules for the containers of a stack with Compose semantics. Pure.

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::{containers, docker_settings};
use pontoon_model::docker::ComposeSettings;

use super::state::PodState;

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
        let needed = settings(pod, &other.name).and_then(|it| own.starts_after.get(&it.service));
        let other = state.container(&other.name);
        needed.is_none_or(|needs_health| {
            other.is_running() && other.started && !(*needs_health && other.is_unhealthy)
        })
    })
}
