//! The containers of all pods on this node, as Docker's clients see them.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use pontoon_model::docker::{ContainerSettings, annotation, docker_name, service_id, task_slot};
use pontoon_model::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_CONTAINER, LABEL_DOCKER_SERVICE};
use pontoon_model::task_id::task_id;

use crate::id;

/// A container of a pod on this node.
#[derive(Clone, Debug)]
pub struct LocalContainer {
    /// 64 hexadecimal digits.
    pub id: String,
    /// Without the leading slash of Docker's API.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// The image as the pod names it.
    pub image: String,
    /// With the newest status.
    pub pod: Arc<Pod>,
    /// The name of the container in its pod.
    pub container: String,
    pub restarts: u32,
}

impl LocalContainer {
    /// The container's part of the pod's status; `None` until it has one.
    pub fn status(&self) -> Option<&ContainerStatus> {
        statuses(&self.pod).find(|status| status.name == self.container)
    }
}

/// The containers of a pod. `node_id` is the Swarm id of this node, which is part of the names of
/// global tasks.
pub fn containers(pod: &Arc<Pod>, node_id: &str) -> Vec<LocalContainer> {
    let spec = pod.spec.as_ref();
    let init = spec.and_then(|spec| spec.init_containers.as_ref()).into_iter().flatten();
    let all = init.chain(spec.into_iter().flat_map(|spec| &spec.containers));
    // A container of `docker run` has an ID of its own, which is the same for all of its pods.
    let own_id = Some(pod).filter(|pod| is_docker_container(pod)).and_then(|pod| {
        let annotations = pod.metadata.annotations.as_ref();
        annotation::<ContainerSettings>(annotations, ANNOTATION_CONTAINER)?.id
    });
    let describe = |name: &str, image: Option<&str>| {
        let status = statuses(pod).find(|status| status.name == name);
        let restarts = status.and_then(|status| u32::try_from(status.restart_count).ok());
        // A container of `docker run` keeps its id when it restarts.
        let restarts = restarts.filter(|_| !is_docker_container(pod)).unwrap_or_default();
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        LocalContainer {
            id: own_id.clone().unwrap_or_else(|| id::container_id(uid, name, restarts)),
            name: container_name(pod, name, restarts, node_id),
            labels: labels(pod, name, restarts, node_id),
            image: image.unwrap_or_default().to_owned(),
            pod: pod.clone(),
            container: name.to_owned(),
            restarts,
        }
    };
    all.map(|container| describe(&container.name, container.image.as_deref())).collect()
}

/// Whether `docker run` has created the pod.
pub fn is_docker_container(pod: &Pod) -> bool {
    pod.metadata.labels.as_ref().is_some_and(|all| all.contains_key(LABEL_DOCKER_CONTAINER))
}

/// The statuses of all containers of a pod.
fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let status = pod.status.as_ref();
    let init = status.and_then(|status| status.init_container_statuses.as_ref());
    let others = status.and_then(|status| status.container_statuses.as_ref());
    init.into_iter().chain(others).flatten()
}

/// The name of a container: that of `docker run`, that of a task, or the one that the kubelet gave
/// to Docker's containers.
fn container_name(pod: &Pod, container: &str, restarts: u32, node_id: &str) -> String {
    let meta = &pod.metadata;
    let name = meta.name.as_deref().unwrap_or_default();
    if is_docker_container(pod) {
        return docker_name(name, meta.annotations.as_ref()).to_owned();
    }
    task_name(pod, restarts, node_id).unwrap_or_else(|| {
        let namespace = meta.namespace.as_deref().unwrap_or_default();
        let uid = meta.uid.as_deref().unwrap_or_default();
        format!("k8s_{container}_{name}_{namespace}_{uid}_{restarts}")
    })
}

/// The name of a service's task, `web.1.ID`; `None` for other pods. A task of a global service has
/// the id of its node instead of a slot.
fn task_name(pod: &Pod, restarts: u32, node_id: &str) -> Option<String> {
    let slot = task_slot(&pod.metadata).unwrap_or(node_id);
    let task = task_id(pod.metadata.uid.as_deref()?, restarts)?;
    Some(format!("{}.{slot}.{task}", service_name(pod)?))
}

/// The name of the pod's service, which its template has in the same annotation as the service.
fn service_name(pod: &Pod) -> Option<&str> {
    let service = pod.metadata.labels.as_ref()?.get(LABEL_DOCKER_SERVICE)?;
    Some(docker_name(service, pod.metadata.annotations.as_ref()))
}

/// The labels of a container: its own, and those that log shippers read.
fn labels(pod: &Pod, container: &str, restarts: u32, node_id: &str) -> BTreeMap<String, String> {
    let meta = &pod.metadata;
    let settings: Option<ContainerSettings> =
        annotation(meta.annotations.as_ref(), ANNOTATION_CONTAINER);
    let mut labels = settings.unwrap_or_default().labels;
    if is_docker_container(pod) {
        return labels;
    }
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let added = match (service_name(pod), task_name(pod, restarts, node_id)) {
        (Some(service), Some(task)) => vec![
            ("com.docker.swarm.node.id", node_id.to_owned()),
            ("com.docker.swarm.service.name", service.to_owned()),
            ("com.docker.swarm.task", String::new()),
            ("com.docker.swarm.task.id", task_id(&text(&meta.uid), restarts).unwrap_or_default()),
            ("com.docker.swarm.task.name", task),
        ],
        _ => vec![
            ("io.kubernetes.container.name", container.to_owned()),
            ("io.kubernetes.pod.name", text(&meta.name)),
            ("io.kubernetes.pod.namespace", text(&meta.namespace)),
            ("io.kubernetes.pod.uid", text(&meta.uid)),
        ],
    };
    labels.extend(added.into_iter().map(|(name, value)| (name.to_owned(), value)));
    labels.extend(service_id(meta).map(|id| ("com.docker.swarm.service.id".to_owned(), id)));
    labels
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_SLOT, JOB_COMPLETION_INDEX};
    use serde_json::{Value, json};

    use super::*;

    fn names(labels: Value, annotations: Value) -> Vec<String> {
        let pod = json!({
            "metadata": {
                "name": "web-1", "namespace": "default",
                "uid": "00000000-0000-0000-0000-000000000024",
                "labels": labels, "annotations": annotations,
            },
            "spec": {"containers": [{"name": "main", "image": "nginx"}]},
            "status": {"containerStatuses": [{
                "name": "main", "restartCount": 2, "ready": true, "image": "", "imageID": "",
            }]},
        });
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
        containers(&pod, "node1").into_iter().map(|container| container.name).collect()
    }

    #[test]
    fn containers_are_named_as_docker_names_them() {
        let task = task_id("00000000-0000-0000-0000-000000000024", 2).unwrap();
        let service = json!({LABEL_DOCKER_SERVICE: "web"});
        assert_eq!(
            names(service.clone(), json!({ANNOTATION_SLOT: "3"})),
            [format!("web.3.{task}")]
        );
        // As the client prints the tasks of a job, whose slots begin at 0.
        for (index, slot) in [("0", "node1"), ("1", "1")] {
            let found = names(service.clone(), json!({JOB_COMPLETION_INDEX: index}));
            assert_eq!(found, [format!("web.{slot}.{task}")]);
        }
        assert_eq!(names(service, json!({})), [format!("web.node1.{task}")]);
        assert_eq!(names(json!({LABEL_DOCKER_CONTAINER: "true"}), json!({})), ["web-1"]);
        let of_kubernetes = "k8s_main_web-1_default_00000000-0000-0000-0000-000000000024_2";
        assert_eq!(names(json!({}), json!({})), [of_kubernetes]);
    }
}
