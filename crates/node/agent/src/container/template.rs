//! Replaces the placeholders of Docker's services, such as `{{.Task.Slot}}`, in variables, the host
//! name and mounts. Pure.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::pod_spec::docker_settings;
use pontoon_model::names::ANNOTATION_CONTAINER;
use pontoon_model::swarm_id;
use pontoon_model::task_placeholders::{PlaceholderError, PlaceholderValues};

use super::{ConfigError, PodContext};

/// What the placeholders stand for in one run of a pod's container.
#[derive(Clone, Debug)]
pub struct TaskPlaceholders<'a> {
    pub pod: &'a Pod,
    /// The number of restarts before this run.
    pub restarts: u32,
    pub node_name: &'a str,
    /// The node's ID in Docker, once it is known.
    pub node_id: Option<String>,
}

impl<'a> TaskPlaceholders<'a> {
    pub(super) fn of(context: &PodContext<'a>, restarts: u32) -> Self {
        let uid = context.assignments.node.as_ref().and_then(|node| node.metadata.uid.as_deref());
        let node_id = uid.and_then(swarm_id::from_uid);
        Self { pod: context.pod, restarts, node_name: context.node_name, node_id }
    }

    pub(super) fn values(&self) -> PlaceholderValues<'_> {
        PlaceholderValues {
            pod: &self.pod.metadata,
            restarts: self.restarts,
            node_name: self.node_name,
            node_id: self.node_id.as_deref(),
            architecture: std::env::consts::ARCH,
        }
    }

    pub(super) fn config_error(&self, error: PlaceholderError) -> ConfigError {
        match error {
            PlaceholderError::NoNodeId => {
                ConfigError::NoObject { kind: "node", name: self.node_name.to_owned() }
            }
            PlaceholderError::Invalid(why) => ConfigError::Docker(why),
        }
    }

    /// The pod with the values in place of its placeholders. If one is invalid, the container does
    /// not start, and the pod is returned as it is.
    #[must_use]
    pub fn filled_in(&self) -> Cow<'a, Pod> {
        replace_all(self).unwrap_or(Cow::Borrowed(self.pod))
    }
}

/// Replaces the placeholders of a pod. Some depend on the run of its container, so `restarts` is
/// the number of restarts before it. Most pods have no placeholders.
pub(crate) fn fill_in<'a>(
    context: &PodContext<'a>,
    restarts: u32,
) -> Result<Cow<'a, Pod>, ConfigError> {
    replace_all(&TaskPlaceholders::of(context, restarts))
}

fn replace_all<'a>(context: &TaskPlaceholders<'a>) -> Result<Cow<'a, Pod>, ConfigError> {
    let settings = docker_settings(context.pod).filter(|settings| settings.templates);
    let Some(mut settings) = settings else { return Ok(Cow::Borrowed(context.pod)) };
    let values = context.values();
    let replace = |text: &mut String| -> Result<(), ConfigError> {
        *text = values.expand(text).map_err(|error| context.config_error(error))?;
        Ok(())
    };
    let mut pod = context.pod.clone();
    let spec = pod.spec.get_or_insert_default();
    for container in &mut spec.containers {
        for variable in container.env.iter_mut().flatten() {
            let replaced = variable.value.iter_mut().try_for_each(replace);
            // Nobody has checked the variables of a sidecar, whose braces may mean something else.
            if !settings.sidecars.contains_key(&container.name) {
                replaced?;
            }
        }
        for mount in container.volume_mounts.iter_mut().flatten() {
            replace(&mut mount.mount_path)?;
        }
    }
    let volumes = spec.volumes.iter_mut().flatten();
    for source in volumes.filter_map(|volume| volume.host_path.as_mut()) {
        replace(&mut source.path)?;
    }
    settings.hostname.iter_mut().try_for_each(replace)?;
    for volume in settings.volumes.values_mut() {
        replace(&mut volume.name)?;
        volume.options.values_mut().chain(volume.labels.values_mut()).try_for_each(replace)?;
    }
    settings.templates = false;
    let text =
        serde_json::to_string(&settings).map_err(|error| ConfigError::Docker(error.to_string()))?;
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(ANNOTATION_CONTAINER.to_owned(), text);
    Ok(Cow::Owned(pod))
}

#[cfg(test)]
mod tests {
    use pontoon_model::names::{ANNOTATION_SERVICE_UID, ANNOTATION_SLOT, LABEL_DOCKER_SERVICE};
    use pontoon_model::task_id;
    use serde_json::{Value, json};

    use super::*;
    use pontoon_agent_state::Assignments;

    const POD_UID: &str = "f81d4fae-7dec-41d0-a765-00a0c91e6bf6";
    const SERVICE_UID: &str = "0b1a3c5d-0000-4000-8000-000000000002";
    const NODE_UID: &str = "0b1a3c5d-0000-4000-8000-000000000001";

    /// A pod of the service `web` with this slot, whose variable `A` has this value.
    fn pod(slot: Option<&str>, text: &str, settings: &Value) -> Pod {
        let mut pod = json!({
            "metadata": {"uid": POD_UID, "labels": {LABEL_DOCKER_SERVICE: "web"},
                         "annotations": {ANNOTATION_CONTAINER: settings.to_string()}},
            "spec": {"containers": [{"name": "web", "env": [{"name": "A", "value": text}],
                                     "volumeMounts": [{"name": "m", "mountPath": text}]}]},
        });
        pod["metadata"]["annotations"][ANNOTATION_SERVICE_UID] = json!(SERVICE_UID);
        if let Some(slot) = slot {
            pod["metadata"]["annotations"][ANNOTATION_SLOT] = json!(slot);
        }
        serde_json::from_value(pod).unwrap()
    }

    fn fill_in_on_node(pod: &Pod, restarts: u32) -> Result<Pod, ConfigError> {
        let node = json!({"metadata": {"name": "n1", "uid": NODE_UID}});
        let node = Some(std::sync::Arc::new(serde_json::from_value(node).unwrap()));
        let assignments = Assignments { node, ..Assignments::default() };
        let context = PodContext {
            pod,
            pod_ip: None,
            node_name: "n1",
            host_ip: "192.0.2.1",
            ipv6: Default::default(),
            node_cpu_millis: 1000,
            node_memory_bytes: 1 << 30,
            assignments: &assignments,
        };
        fill_in(&context, restarts).map(Cow::into_owned)
    }

    /// The variable `A` with the placeholders replaced.
    fn filled(slot: Option<&str>, text: &str, restarts: u32) -> Result<String, ConfigError> {
        let pod = fill_in_on_node(&pod(slot, text, &json!({"templates": true})), restarts)?;
        let container = &pod.spec.unwrap().containers[0];
        let value = container.env.as_ref().unwrap()[0].value.clone().unwrap();
        assert_eq!(container.volume_mounts.as_ref().unwrap()[0].mount_path, value);
        Ok(value)
    }

    #[test]
    fn placeholders_get_the_values_of_the_task() {
        let (task, node) =
            (task_id::task_id(POD_UID, 0).unwrap(), swarm_id::from_uid(NODE_UID).unwrap());
        let text = "{{.Service.Name}}-{{ .Task.Slot }} on {{.Node.Hostname}}";
        assert_eq!(filled(Some("3"), text, 0).unwrap(), "web-3 on n1");
        assert_eq!(filled(Some("3"), "{{.Task.Name}}", 0).unwrap(), format!("web.3.{task}"));
        assert_eq!(filled(None, "{{.Service.ID}}", 0).ok(), swarm_id::from_uid(SERVICE_UID));
        assert_eq!(filled(None, r#"{{"{{"}}.Name}}"#, 0).unwrap(), "{{.Name}}");
        // The task of a global service, and a later run.
        assert_eq!(filled(None, "{{.Task.Slot}}", 0).unwrap(), node);
        assert_ne!(filled(None, "{{.Task.ID}}", 1).unwrap(), task);
        for unknown in ["{{.Service.Labels}}", "{{", "{{.Task.Slot}"] {
            assert!(matches!(filled(None, unknown, 0), Err(ConfigError::Docker(_))), "{unknown}");
        }
    }

    #[test]
    fn only_pods_that_say_so_have_placeholders() {
        let text = "{{.Task.Slot}}";
        let plain = pod(Some("3"), text, &json!({}));
        assert_eq!(fill_in_on_node(&plain, 0).unwrap(), plain);
        let volumes = json!({"mount-0": {"name": text, "options": {"device": text}}});
        let settings = json!({"templates": true, "hostname": text, "volumes": volumes});
        let filled = fill_in_on_node(&pod(Some("3"), "", &settings), 0).unwrap();
        let settings = docker_settings(&filled).unwrap();
        let volume = &settings.volumes["mount-0"];
        assert_eq!((settings.hostname.as_deref(), volume.name.as_str()), (Some("3"), "3"));
        assert_eq!(volume.options["device"], "3");
    }
}
