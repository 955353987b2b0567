//! Builds the pod of a `docker run` container. It shares most fields with the pod template of a
//! service. The others are options that only `docker run` has.

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use pontoon_model::docker::{ContainerSettings, DeviceMapping, RunOptions, TaskRestartPolicy};
use pontoon_model::names::{
    ANNOTATION_AUTO_REMOVE, ANNOTATION_DOCKER_NAME, ANNOTATION_ISOLATED, ANNOTATION_NETWORKS,
    ANNOTATION_RESTART, LABEL_DOCKER_CONTAINER,
};
use pontoon_model::networks::NetworkRequest;
use pontoon_model::validate::read;
use serde_json::{Value, json};

use super::container::DockerContainerSpec;
use super::draft::{TemplateDraft, put};
use super::service::{LogDriver, TaskResources};
use super::{logs, mounts, pod, program, resources, security};
use crate::error::{DockerError, DockerResult};
use crate::names::text;

/// The name of the container in its pod.
const CONTAINER: &str = "main";

/// What the pod for one run of a container is built from.
#[derive(Clone, Debug, Default)]
pub struct BareContainer {
    /// The id of the container, which is the same for all runs.
    pub id: String,
    /// Its name in Docker, and that of the pod.
    pub name: String,
    pub pod_name: String,
    pub container: DockerContainerSpec,
    pub resources: TaskResources,
    pub log_driver: LogDriver,
    pub restart: TaskRestartPolicy,
    pub networks: Vec<NetworkRequest>,
    pub no_network: bool,
    pub host_network: bool,
    pub host_pid: bool,
    pub host_ipc: bool,
    pub privileged: bool,
    pub devices: Vec<DeviceMapping>,
    pub options: RunOptions,
    /// The ports of the pod's container, in the format of Kubernetes.
    pub ports: Vec<Value>,
    pub stdin_once: bool,
    pub shm_size: Option<u64>,
    pub auto_remove: bool,
}

/// The pod for a run.
///
/// # Errors
/// 400 for a value that is malformed.
pub fn bare_pod(bare: &BareContainer) -> DockerResult<Pod> {
    let mut draft = TemplateDraft { is_literal: true, ..TemplateDraft::default() };
    write(bare, &mut draft).map_err(without_prefix)?;
    draft.container.insert("name".to_owned(), json!(CONTAINER));
    put(&mut draft.container, "ports", bare.ports.clone());
    put(&mut draft.container, "stdinOnce", bare.stdin_once);
    put(&mut draft.pod, "hostNetwork", bare.host_network);
    put(&mut draft.pod, "hostPID", bare.host_pid);
    put(&mut draft.pod, "hostIPC", bare.host_ipc);
    draft.settings.id = Some(bare.id.clone());
    draft.settings.run = bare.options.clone();
    draft.settings.shm_size = bare.shm_size;
    draft.settings.no_network = bare.no_network;
    draft.settings.auto_remove = bare.auto_remove;
    let annotations = &mut draft.annotations;
    annotations.insert(ANNOTATION_DOCKER_NAME.to_owned(), bare.name.clone());
    annotations.insert(ANNOTATION_RESTART.to_owned(), text(&bare.restart));
    // A manager removes the mirror if this node cannot.
    annotations.insert(ANNOTATION_AUTO_REMOVE.to_owned(), "true".to_owned());
    if !bare.networks.is_empty() {
        annotations.insert(ANNOTATION_NETWORKS.to_owned(), text(&bare.networks));
        annotations.insert(ANNOTATION_ISOLATED.to_owned(), "true".to_owned());
    }
    let mut pod = draft.finish(&json!({LABEL_DOCKER_CONTAINER: "true"}));
    pod["metadata"]["name"] = json!(bare.pod_name);
    read(&pod).map_err(DockerError::internal)
}

/// The limits and reservations of a container as Kubernetes' `resources`. Writes the limits that
/// Kubernetes does not have to `settings`.
///
/// # Errors
/// 400 for amounts that are too small, or contradict each other.
pub fn change_resources(
    amounts: &TaskResources,
    settings: &mut ContainerSettings,
) -> DockerResult<ResourceRequirements> {
    let mut draft = TemplateDraft::default();
    resources::write(amounts, &mut draft).map_err(without_prefix)?;
    settings.pids_limit = draft.settings.pids_limit;
    settings.memory_and_swap = draft.settings.memory_and_swap;
    let resources = draft.container.remove("resources").unwrap_or_else(|| json!({}));
    read(&resources).map_err(DockerError::internal)
}

fn write(bare: &BareContainer, draft: &mut TemplateDraft) -> DockerResult<()> {
    let BareContainer { container, privileged, devices, .. } = bare;
    program::write(container, draft)?;
    pod::write(container, draft)?;
    security::write(container, *privileged, devices, draft)?;
    resources::write(&bare.resources, draft)?;
    mounts::write(&container.mounts, draft)?;
    logs::write(&bare.log_driver, draft)
}

/// Removes the prefix that Swarm's errors have, and those of containers do not.
pub(super) fn without_prefix(error: DockerError) -> DockerError {
    let message = error.message.rsplit_once(" desc = ").map(|(_, message)| message.to_owned());
    DockerError { message: message.unwrap_or(error.message), ..error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ResourceAmounts;

    #[test]
    fn a_run_has_everything_that_its_container_asks_for() {
        let container = DockerContainerSpec {
            image: "a:1".to_owned(),
            command: vec!["echo".to_owned(), "$(HOME)".to_owned()],
            ..DockerContainerSpec::default()
        };
        let bare = BareContainer {
            id: "0a".repeat(32),
            name: "My_web".to_owned(),
            pod_name: "my-web-1".to_owned(),
            container,
            networks: vec![NetworkRequest { name: "back".into(), ..NetworkRequest::default() }],
            privileged: true,
            ..BareContainer::default()
        };
        let pod = json!(bare_pod(&bare).unwrap());
        assert_eq!(pod["metadata"]["labels"], json!({LABEL_DOCKER_CONTAINER: "true"}));
        assert_eq!(pod["metadata"]["annotations"][ANNOTATION_DOCKER_NAME], "My_web");
        let container = &pod["spec"]["containers"][0];
        assert_eq!(container["command"], json!(["echo", "$$(HOME)"]));
        assert_eq!(container["securityContext"]["privileged"], true);
    }

    #[test]
    fn all_limits_can_change() {
        let limits =
            ResourceAmounts { memory_bytes: 8 << 20, pids: 7, ..ResourceAmounts::default() };
        let amounts = TaskResources { limits, swap_bytes: Some(0), ..TaskResources::default() };
        let mut settings = ContainerSettings { shm_size: Some(1), ..ContainerSettings::default() };
        let resources = json!(change_resources(&amounts, &mut settings).unwrap());
        assert_eq!(resources, json!({"limits": {"memory": "8Mi"}, "requests": {"memory": "0"}}));
        let all = (settings.pids_limit, settings.memory_and_swap, settings.shm_size);
        assert_eq!(all, (Some(7), Some(8 << 20), Some(1)));
    }

    #[test]
    fn errors_are_those_of_containers() {
        let mut bare = BareContainer::default();
        bare.container.image = "Wrong Image".to_owned();
        let error = bare_pod(&bare).unwrap_err();
        assert!(error.message.starts_with("ContainerSpec"), "{}", error.message);
    }
}
