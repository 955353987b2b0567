//! The mirror of a container's pod: the object that shows it in the cluster.

use k8s_openapi::api::core::v1::{HostPathVolumeSource, Pod, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_model::names::{
    ANNOTATION_AUTO_REMOVE, ANNOTATION_CONTAINER, ANNOTATION_DOCKER_LABELS, ANNOTATION_DOCKER_NAME,
    ANNOTATION_ISOLATED, ANNOTATION_NETWORKS, ANNOTATION_RESTART, LABEL_DOCKER_CONTAINER,
};
use pontoon_model::task_ports::is_ipv6;

/// The annotations that a node may give to a mirror.
pub const MIRROR_ANNOTATIONS: [&str; 7] = [
    ANNOTATION_AUTO_REMOVE,
    ANNOTATION_CONTAINER,
    ANNOTATION_DOCKER_LABELS,
    ANNOTATION_DOCKER_NAME,
    ANNOTATION_ISOLATED,
    ANNOTATION_NETWORKS,
    ANNOTATION_RESTART,
];

/// The object that a node asks a manager to create for this local pod.
#[must_use]
pub(crate) fn mirror_of(pod: &Pod) -> Pod {
    let mut annotations = pod.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| MIRROR_ANNOTATIONS.contains(&name.as_str()));
    let metadata = ObjectMeta {
        name: pod.metadata.name.clone(),
        labels: Some([(LABEL_DOCKER_CONTAINER.to_owned(), "true".to_owned())].into()),
        annotations: Some(annotations),
        ..ObjectMeta::default()
    };
    // Managers set these when they admit a pod, and refuse them in a new mirror.
    let mut spec = pod.spec.clone().map(|spec| PodSpec {
        ephemeral_containers: None,
        image_pull_secrets: None,
        preemption_policy: None,
        priority: None,
        priority_class_name: None,
        service_account: None,
        service_account_name: None,
        ..spec
    });
    // Objects have no ports on IPv6.
    for container in spec.iter_mut().flat_map(|spec| &mut spec.containers) {
        container.ports.iter_mut().for_each(|ports| ports.retain(|port| !is_ipv6(port)));
        container.ports.take_if(|ports| ports.is_empty());
    }
    // After a downgrade, a node would run the mirror as a second container on the same volumes. A
    // volume that cannot exist keeps it from that.
    let path = "/dev/null/a-mirror-does-not-run".to_owned();
    let host_path = Some(HostPathVolumeSource { path, type_: Some("Directory".to_owned()) });
    let volume = Volume { name: "pontoon-mirror".to_owned(), host_path, ..Volume::default() };
    spec.get_or_insert_default().volumes.get_or_insert_default().insert(0, volume);
    Pod { metadata, spec, status: None }
}
