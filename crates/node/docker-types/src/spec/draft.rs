//! The intermediate forms of a pod template: one for building it from a specification, and one for
//! reading the specification from it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use pontoon_model::docker::{self, ContainerSettings};
use pontoon_model::names::ANNOTATION_CONTAINER;
use serde_json::{Map, Value, json};

use super::references::References;
use super::template;
use crate::error::DockerResult;

/// The members of a JSON object.
pub(super) type Members = Map<String, Value>;

/// A template that is being built.
#[derive(Default)]
pub(super) struct TemplateDraft {
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) pod: Members,
    /// The members of the pod's security context.
    pub(super) pod_security: Members,
    pub(super) container: Members,
    /// The containers after the first.
    pub(super) sidecars: Vec<Value>,
    pub(super) volumes: Vec<Value>,
    pub(super) mounts: Vec<Value>,
    /// The members of the container's security context.
    pub(super) security: Members,
    /// The settings for which Kubernetes has no fields.
    pub(super) settings: ContainerSettings,
    /// Whether placeholders are not replaced, as in containers of `docker run`.
    pub(super) is_literal: bool,
}

impl TemplateDraft {
    /// Checks the placeholders in a text, which the agent replaces. `what` names the option in the
    /// error.
    pub(super) fn check_placeholders(&mut self, what: &str, text: &str) -> DockerResult<()> {
        if !self.is_literal {
            self.settings.templates |= template::check(what, text)?;
        }
        Ok(())
    }

    /// The template. Its pods get these labels.
    pub(super) fn finish(mut self, labels: &Value) -> Value {
        put(&mut self.container, "volumeMounts", self.mounts);
        put(&mut self.container, "securityContext", self.security);
        self.sidecars.insert(0, Value::Object(self.container));
        put(&mut self.pod, "containers", self.sidecars);
        put(&mut self.pod, "securityContext", self.pod_security);
        put(&mut self.pod, "volumes", self.volumes);
        let settings = json!(self.settings).to_string();
        self.annotations.insert(ANNOTATION_CONTAINER.to_owned(), settings);
        json!({"metadata": {"labels": labels, "annotations": self.annotations}, "spec": self.pod})
    }
}

/// A pod or a pod template from which a specification is read.
pub(super) struct TemplateSource<'s> {
    pub(super) namespace: &'s str,
    pub(super) annotations: &'s BTreeMap<String, String>,
    pub(super) pod: &'s PodSpec,
    /// The first container, which is the service's.
    pub(super) container: &'s Container,
    pub(super) settings: ContainerSettings,
    pub(super) references: &'s dyn References,
}

impl<'s> TemplateSource<'s> {
    /// `None` if the pod has no containers.
    pub(super) fn new(
        namespace: &'s str,
        annotations: &'s BTreeMap<String, String>,
        pod: &'s PodSpec,
        references: &'s dyn References,
    ) -> Option<Self> {
        let container = pod.containers.first()?;
        let settings =
            docker::annotation(Some(annotations), ANNOTATION_CONTAINER).unwrap_or_default();
        Some(Self { namespace, annotations, pod, container, settings, references })
    }
}

/// Sets a member, unless the value is empty: null, false, or an empty string, list or object.
pub(super) fn put(members: &mut Members, name: &str, value: impl Into<Value>) {
    let value = value.into();
    let is_empty = match &value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    };
    if !is_empty {
        members.insert(name.to_owned(), value);
    }
}
