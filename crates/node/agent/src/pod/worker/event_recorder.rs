//! Records Kubernetes events about the pod, and limits repeated warnings.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use parking_lot::Mutex;
use pontoon_agent_state::pod_spec::{PodId, ephemeral_containers, init_containers};
use pontoon_agent_state::{EventCause, NodeEvent, Report};

use crate::shared::WorkerContext;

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
struct RecentWarnings(BTreeMap<(String, String), Timestamp>);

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

/// Records the events of one pod. Its clones share the limit on warnings.
#[derive(Clone)]
pub(super) struct EventRecorder {
    id: PodId,
    shared: Arc<WorkerContext>,
    recent_warnings: Arc<Mutex<RecentWarnings>>,
}

impl EventRecorder {
    pub(super) fn new(id: PodId, shared: Arc<WorkerContext>) -> Self {
        Self { id, shared, recent_warnings: Arc::default() }
    }

    /// Records a normal event about the container `name`, or about the pod.
    pub(super) fn normal(&self, pod: &Pod, name: Option<&str>, reason: &'static str, text: String) {
        self.record(pod, name, (PodEventType::Normal, reason), text, None);
    }

    pub(super) fn warn(&self, pod: &Pod, name: Option<&str>, reason: &'static str, text: String) {
        self.record(pod, name, (PodEventType::Warning, reason), text, None);
    }

    /// Records an event about a container or, without one, about the pod as a whole.
    pub(super) fn record(
        &self,
        pod: &Pod,
        container: Option<&str>,
        (event_type, reason): (PodEventType, impl Into<Cow<'static, str>>),
        message: String,
        cause: Option<EventCause>,
    ) {
        let reason = reason.into();
        let now = self.shared.now();
        let warning = event_type == PodEventType::Warning;
        let recent = || self.recent_warnings.lock();
        // Normal events, such as those of a restarted container, are always recorded.
        if warning && !recent().is_new(&reason, &message, now) {
            return;
        }
        let regarding = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            namespace: Some(self.id.namespace.clone()),
            name: Some(self.id.name.clone()),
            uid: Some(self.id.uid.clone()),
            resource_version: pod.metadata.resource_version.clone(),
            field_path: container.map(|name| field_path(pod, name)),
        };
        let event = NodeEvent { regarding, warning, reason, message, cause, at: now };
        self.shared.report(pod, Report::Event(Box::new(event)));
    }
}

/// The field of a container in the pod, such as `spec.containers{web}`.
fn field_path(pod: &Pod, name: &str) -> String {
    let list = if init_containers(pod).iter().any(|c| c.name == name) {
        "initContainers"
    } else if ephemeral_containers(pod).iter().any(|c| c.name == name) {
        "ephemeralContainers"
    } else {
        "containers"
    };
    format!("spec.{list}{{{name}}}")
}
