//! Access to a pod's spec, with Kubernetes' defaults.

use std::borrow::Cow;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_files::is_safe_file_name;
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE};
use pontoon_model::to_container;
use pontoon_model::validate::MAX_GRACE_SECONDS;

/// Namespace, name and uid of a pod.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PodId {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl PodId {
    /// The pod's id. `None` if a part is missing: then the pod did not come from a manager.
    pub fn of(pod: &Pod) -> Option<Self> {
        let meta = &pod.metadata;
        Some(Self {
            namespace: meta.namespace.clone()?,
            name: meta.name.clone()?,
            uid: meta.uid.clone().filter(|uid| is_safe_file_name(uid))?,
        })
    }
}

impl std::fmt::Display for PodId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}_{}({})", self.name, self.namespace, self.uid)
    }
}

/// The pod's spec, or an empty one.
pub fn spec(pod: &Pod) -> &PodSpec {
    static EMPTY: std::sync::LazyLock<PodSpec> = std::sync::LazyLock::new(PodSpec::default);
    pod.spec.as_ref().unwrap_or(&EMPTY)
}

pub fn containers(pod: &Pod) -> &[Container] {
    &spec(pod).containers
}

pub fn init_containers(pod: &Pod) -> &[Container] {
    spec(pod).init_containers.as_deref().unwrap_or_default()
}

/// The containers that `kubectl debug` has added.
pub fn ephemeral_containers(pod: &Pod) -> &[EphemeralContainer] {
    spec(pod).ephemeral_containers.as_deref().unwrap_or_default()
}

/// Every container of the pod but the ephemeral ones: init containers first.
pub fn all_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    init_containers(pod).iter().chain(containers(pod))
}

/// The container with this name, also if it is ephemeral.
pub fn find_container<'p>(pod: &'p Pod, name: &str) -> Option<Cow<'p, Container>> {
    let found = all_containers(pod).find(|c| c.name == name).map(Cow::Borrowed);
    found.or_else(|| {
        let ephemeral = ephemeral_containers(pod).iter().find(|c| c.name == name)?;
        Some(Cow::Owned(to_container(ephemeral)))
    })
}

/// A sidecar: an init container that keeps running beside the others.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// What the pod's annotation says about its container, if Docker's rules apply to that.
pub fn docker_settings(pod: &Pod) -> Option<ContainerSettings> {
    annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)
}

/// Whether the pod is a run of a container of `docker run`.
pub fn is_docker_container(pod: &Pod) -> bool {
    pod.metadata.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_DOCKER_CONTAINER))
}

/// Whether the pod belongs to a Docker service, so that each run of its container is a task.
pub fn is_task(pod: &Pod) -> bool {
    pod.metadata.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_DOCKER_SERVICE))
}

pub fn uses_host_network(pod: &Pod) -> bool {
    spec(pod).host_network.unwrap_or(false)
}

/// The pod's termination grace period: that of its deletion, else that of its spec, else 30 s.
pub fn grace_period(pod: &Pod) -> Duration {
    let requested = pod
        .metadata
        .deletion_grace_period_seconds
        .filter(|_| pod.metadata.deletion_timestamp.is_some())
        .or(spec(pod).termination_grace_period_seconds);
    let grace = requested.and_then(grace_seconds).unwrap_or(Duration::from_secs(30));
    // The pod's is that of a Docker service, rounded up. A deletion may ask for another.
    let exact = docker_settings(pod).and_then(|settings| settings.stop_grace_period);
    let is_rounded = |exact: &Duration| {
        grace.checked_sub(*exact).is_some_and(|rest| rest < Duration::from_secs(1))
    };
    exact.map(Duration::from_nanos).filter(is_rounded).unwrap_or(grace)
}

/// A grace period in seconds, bounded because it is added to the clock. `None` if it is negative.
pub fn grace_seconds(seconds: i64) -> Option<Duration> {
    u64::try_from(seconds.min(MAX_GRACE_SECONDS)).ok().map(Duration::from_secs)
}

/// Resolves a port that is given by number or by its name in the container.
pub fn port_number(container: &Container, port: &IntOrString) -> Option<u16> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let named = container.ports.iter().flatten().find(|p| p.name.as_ref() == Some(name));
            match named {
                Some(port) => port.container_port,
                None => name.parse().ok()?,
            }
        }
    };
    u16::try_from(number).ok().filter(|&number| number != 0)
}

/// The pod's host name: `hostname` of its spec, or its own name, truncated to a DNS label.
pub fn hostname(pod: &Pod) -> String {
    let spec = spec(pod);
    let name = spec.hostname.as_deref().or(pod.metadata.name.as_deref()).unwrap_or("pod");
    let label: String = name.chars().take(63).collect();
    label.trim_end_matches(['-', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_grace_period_of_docker_can_have_fractions_of_a_second() {
        let grace = |seconds: i64, deletion: Option<i64>, exact: u64| {
            let settings = json!({"stopGracePeriod": exact}).to_string();
            let mut pod: Pod = serde_json::from_value(json!({
                "metadata": {"annotations": {ANNOTATION_CONTAINER: settings}},
                "spec": {"containers": [], "terminationGracePeriodSeconds": seconds},
            }))
            .unwrap();
            if let Some(seconds) = deletion {
                pod.metadata.deletion_grace_period_seconds = Some(seconds);
                pod.metadata.deletion_timestamp =
                    serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
            }
            grace_period(&pod)
        };
        let exact = 1_500_000_000;
        assert_eq!(grace(2, None, exact), Duration::from_millis(1500));
        assert_eq!(grace(2, Some(2), exact), Duration::from_millis(1500));
        assert_eq!(grace(2, Some(0), exact), Duration::ZERO, "the deletion asks for less");
        assert_eq!(grace(2, None, 2_000_000_000), Duration::from_secs(2));
    }
}
