//! The placeholders of Docker's services, such as `{{.Task.Slot}}`. A node replaces them in a
//! task's container, and the managers in the host name by which others find the task.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::docker::{self, docker_name};
use crate::names::LABEL_DOCKER_SERVICE;
use crate::task_id;

/// What the placeholders stand for in one task.
#[derive(Clone, Copy, Debug)]
pub struct PlaceholderValues<'a> {
    pub pod: &'a ObjectMeta,
    /// The number of restarts of the pod's container before this run.
    pub restarts: u32,
    pub node_name: &'a str,
    /// The node's ID in Docker, once it is known.
    pub node_id: Option<&'a str>,
    /// As the kernel names it, such as `x86_64`.
    pub architecture: &'a str,
}

/// Why a placeholder has no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlaceholderError {
    /// The node's ID is not known yet.
    NoNodeId,
    /// What is wrong with the text or the pod.
    Invalid(String),
}

impl PlaceholderValues<'_> {
    /// Replaces each placeholder in a text by its value.
    ///
    /// # Errors
    /// If one is malformed or unknown, or has no value.
    pub fn expand(&self, text: &str) -> Result<String, PlaceholderError> {
        let (mut expanded, mut rest) = (String::with_capacity(text.len()), text);
        while let Some((before, after)) = rest.split_once("{{") {
            let Some((field, after)) = after.split_once("}}") else {
                return Err(PlaceholderError::Invalid(format!("{text:?} has no }}}} after {{{{")));
            };
            expanded.push_str(before);
            expanded.push_str(&self.value(field.trim())?);
            rest = after;
        }
        Ok(expanded + rest)
    }

    pub(crate) fn value(&self, field: &str) -> Result<String, PlaceholderError> {
        let (meta, invalid) = (self.pod, PlaceholderError::Invalid);
        let service = || {
            let label = meta.labels.as_ref().and_then(|labels| labels.get(LABEL_DOCKER_SERVICE));
            docker_name(label.map_or("", String::as_str), meta.annotations.as_ref()).to_owned()
        };
        let node_id = || self.node_id.map(str::to_owned).ok_or(PlaceholderError::NoNodeId);
        let task_id = || {
            let uid = meta.uid.as_deref().unwrap_or_default();
            task_id::task_id(uid, self.restarts)
                .ok_or_else(|| invalid(format!("invalid uid {uid:?}")))
        };
        let slot = || docker::task_slot(meta).map_or_else(node_id, |slot| Ok(slot.to_owned()));
        match field {
            "\"{{\"" => Ok("{{".to_owned()),
            ".Service.ID" => docker::service_id(meta)
                .ok_or_else(|| invalid("the pod does not name its service".to_owned())),
            ".Service.Name" => Ok(service()),
            ".Node.ID" => node_id(),
            ".Node.Hostname" => Ok(self.node_name.to_owned()),
            ".Node.Platform.OS" => Ok("linux".to_owned()),
            ".Node.Platform.Architecture" => Ok(self.architecture.to_owned()),
            ".Task.ID" => task_id(),
            ".Task.Slot" => slot(),
            ".Task.Name" => Ok([service(), slot()?, task_id()?].join(".")),
            _ => Err(invalid(format!("the placeholder {{{{{field}}}}} is not supported"))),
        }
    }
}
