//! Records Kubernetes events about the pod, and limits repeated warnings.

use std::borrow::Cow;
use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ObjectReference;
use pontoon_agent_state::pod_spec::{ephemeral_containers, init_containers, is_docker_container};
use pontoon_agent_state::{EventCause, NodeEvent, Report};

use super::PodWorker;

/// The same warning is recorded at most once in this interval.
const REPEAT_INTERVAL: SignedDuration = SignedDuration::from_secs(60);
/// The maximum number of warnings in this interval.
const MAX_WARNINGS: usize = 100;

/// The type of a Kubernetes event.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum PodEventType {
    Normal,
    Warning,
}

/// The times of the recent warnings, by reason and message.
#[derive(Default)]
pub(super) struct RecentWarnings(BTreeMap<(String, String), Timestamp>);

impl RecentWarnings {
    /// Whether to record a warning. If so, remembers it.
    fn is_new(&mut self, reason: &str, message: &str, now: Timestamp) -> bool {
        self.0.retain(|_, at| now.duration_since(*at) < REPEAT_INTERVAL);
        let key = (reason.to_owned(), message.to_owned());
        if self.0.contains_key(&key) || self.0.len() >= MAX_WARNINGS {
            return false;
        }
        self.0.insert(key, now);
        true
    }
}

impl PodWorker {
    /// Records an event about the pod.
    pub(super) fn record_event(
        &mut self,
        event_type: PodEventType,
        reason: impl Into<Cow<'static, str>>,
        message: String,
    ) {
        let no_container = None;
        self.record(no_container, (event_type, reason), message, None);
    }

    /// Records an event about one of the pod's containers.
    pub(super) fn record_container_event(
        &mut self,
        name: &str,
        event_type: PodEventType,
        reason: &'static str,
        message: String,
    ) {
        self.record(Some(name), (event_type, reason), message, None);
    }

    /// The field of a container in the pod, such as `spec.containers{web}`.
    fn field_path(&self, name: &str) -> String {
        let list = if init_containers(&self.pod).iter().any(|c| c.name == name) {
            "initContainers"
        } else if ephemeral_containers(&self.pod).iter().any(|c| c.name == name) {
            "ephemeralContainers"
        } else {
            "containers"
        };
        format!("spec.{list}{{{name}}}")
    }

    /// Records an event about a container or, without one, about the pod as a whole.
    pub(super) fn record(
        &mut self,
        container: Option<&str>,
        (event_type, reason): (PodEventType, impl Into<Cow<'static, str>>),
        message: String,
        cause: Option<EventCause>,
    ) {
        let reason = reason.into();
        let now = self.shared.now();
        let warning = event_type == PodEventType::Warning;
        // Normal events, such as those of a restarted container, are always recorded.
        if warning && !self.recent_warnings.is_new(&reason, &message, now) {
            return;
        }
        let regarding = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            namespace: Some(self.id.namespace.clone()),
            name: Some(self.id.name.clone()),
            uid: Some(self.id.uid.clone()),
            resource_version: self.pod.metadata.resource_version.clone(),
            field_path: container.map(|name| self.field_path(name)),
        };
        let event = NodeEvent { regarding, warning, reason, message, cause, at: now };
        self.report(Report::Event(Box::new(event)));
    }

    /// Sends a report to the managers. They know a local pod only by its mirror, so its reports
    /// stay on the node.
    pub(super) fn report(&self, report: Report) {
        match is_docker_container(&self.pod) {
            true => self.shared.report_queue.tell(&report),
            false => self.shared.report_queue.put(report),
        }
    }
}
