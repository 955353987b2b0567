//! Status reports of nodes: their wire format, and how a manager applies them to the API objects.
//! As with Kubernetes' node authorizer, a node may change only its own Node object and the pods
//! bound to it.

mod csi;
mod floor;
mod limiter;
mod node_object;
mod pairs;
mod verdict;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{NodeStatus, ObjectReference, Pod, PodStatus, Service};
use pontoon_apiserver::{DeleteOptions, Objects, WriteOptions};
use pontoon_cache::Key;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::EventType;
use pontoon_model::csi::NodeReport;
use pontoon_model::host_networks;
use pontoon_model::names::{
    ANNOTATION_ANY_PORT, ANNOTATION_FOREIGN_IMAGES, ANNOTATION_HOST_NETWORKS,
    ANNOTATION_PATH_OFFER, ANNOTATION_PATH_REPORT, ANNOTATION_SERVES_COMPOSE,
    ANNOTATION_SERVES_CSI, ANNOTATION_SERVES_HANDOVERS, ANNOTATION_SERVES_TRAFFIC,
    ANNOTATION_SERVES_TUNNEL, MANAGER_NODE,
};
use pontoon_model::object::Object;
use pontoon_model::paths::{OFFER_BYTES_MAX, REPORT_BYTES_MAX};
use pontoon_model::postgres_pair::ServerReport;
use pontoon_model::replicated::CopyReport;
use pontoon_model::status::Status;
use pontoon_model::volumes::VolumeState;
use pontoon_model::{load_balancer, node_images, resource};
use serde::{Deserialize, Serialize};

use crate::event_quota::EventQuota;
use crate::events::{EventDetails, Recorder};
use crate::view::View;
pub use limiter::ReportLimiter;
use verdict::remove_verdict;

/// How often a node's status is written if only its heartbeat times have changed.
pub(crate) const HEARTBEAT_SECONDS: i64 = 60;
/// The longest reason and field path of an event. The recorder truncates the message.
const REASON_BYTES_MAX: usize = 128;
const FIELD_PATH_BYTES_MAX: usize = 512;
/// The longest list of images that a node cannot run.
const FOREIGN_IMAGES_BYTES_MAX: usize = 32 << 10;
/// Most reports accepted in one request.
const REPORTS_MAX: usize = 10_000;

/// A report on the wire.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum WireReport {
    PodStatus {
        namespace: String,
        name: String,
        uid: String,
        status: Box<PodStatus>,
    },
    /// The pod was removed from the node: its object can be deleted.
    PodGone {
        namespace: String,
        name: String,
        uid: String,
    },
    NodeStatus {
        status: Box<NodeStatus>,
        /// The labels that the node wants to have.
        labels: BTreeMap<String, String>,
        /// The annotations that it wants to have.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        annotations: BTreeMap<String, String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        csi: Option<Box<NodeReport>>,
    },
    /// The state of a volume on the node's disk.
    Volume {
        name: String,
        uid: String,
        state: VolumeState,
    },
    /// The state of the node's copy of a replicated volume.
    Replica {
        name: String,
        uid: String,
        report: Box<CopyReport>,
    },
    /// The state of the server in the node's seat of a PostgresPair.
    Standby {
        namespace: String,
        name: String,
        uid: String,
        report: Box<ServerReport>,
    },
    Event {
        regarding: Box<ObjectReference>,
        warning: bool,
        reason: String,
        message: String,
        at: Timestamp,
    },
}

/// The sender of reports, as authenticated by its certificate and its record.
#[derive(Clone, Copy, Debug)]
pub struct Reporter<'a> {
    pub name: &'a str,
    pub role: NodeRole,
}

/// An annotation that a node may set on its own Node object.
#[derive(Clone, Copy)]
pub struct OwnAnnotation {
    pub key: &'static str,
    /// Turns the value that a node reports into the one to write. `None`: the node gets no such
    /// annotation.
    pub accept: fn(&str) -> Option<String>,
}

/// Those that every node may set, whatever its dialects.
const BUILT_IN: [OwnAnnotation; 12] = [
    OwnAnnotation {
        key: node_images::ANNOTATION,
        accept: |images| (images.len() <= node_images::BYTES_MAX).then(|| images.to_owned()),
    },
    OwnAnnotation {
        key: ANNOTATION_HOST_NETWORKS,
        accept: |networks| {
            (networks.len() <= host_networks::BYTES_MAX).then(|| networks.to_owned())
        },
    },
    OwnAnnotation {
        key: ANNOTATION_FOREIGN_IMAGES,
        accept: |names| (names.len() <= FOREIGN_IMAGES_BYTES_MAX).then(|| names.to_owned()),
    },
    OwnAnnotation {
        key: ANNOTATION_PATH_OFFER,
        accept: |offer| (offer.len() <= OFFER_BYTES_MAX).then(|| offer.to_owned()),
    },
    OwnAnnotation {
        key: ANNOTATION_PATH_REPORT,
        accept: |report| (report.len() <= REPORT_BYTES_MAX).then(|| report.to_owned()),
    },
    OwnAnnotation { key: ANNOTATION_SERVES_CSI, accept: |_| Some("true".to_owned()) },
    OwnAnnotation { key: ANNOTATION_SERVES_COMPOSE, accept: |_| Some("true".to_owned()) },
    OwnAnnotation { key: ANNOTATION_SERVES_HANDOVERS, accept: |_| Some("true".to_owned()) },
    volumes::DIRECTORY,
    volumes::REPLICATION_SUPPORT,
    OwnAnnotation { key: ANNOTATION_SERVES_TRAFFIC, accept: |_| Some("true".to_owned()) },
    OwnAnnotation { key: ANNOTATION_SERVES_TUNNEL, accept: |_| Some("true".to_owned()) },
];

/// Applies reports to the API objects.
#[derive(Clone)]
pub struct ReportHandler {
    pub objects: Objects,
    pub view: Arc<View>,
    pub recorder: Arc<Recorder>,
    /// All annotations that nodes may set.
    pub annotations: &'static [OwnAnnotation],
    /// The nodes' rate limits for events.
    pub event_quota: Arc<EventQuota>,
}

impl ReportHandler {
    /// A handler with unused rate limits. Reports pass no webhook: one whose pod has died would keep
    /// the cluster from learning that.
    #[must_use]
    pub fn new(
        objects: Objects,
        view: Arc<View>,
        recorder: Arc<Recorder>,
        annotations: &'static [OwnAnnotation],
    ) -> Self {
        let objects = objects.without_plugins();
        Self { objects, view, recorder, annotations, event_quota: Arc::default() }
    }

    /// Applies a node's reports. Drops those about pods that are not bound to the node, and those
    /// that the API rejects. The changes are durable when this returns, except for events.
    ///
    /// # Errors
    /// When the store cannot be written. The node retries.
    pub async fn apply(
        &self,
        reporter: Reporter<'_>,
        reports: Vec<WireReport>,
    ) -> Result<(), RpcError> {
        if reports.len() > REPORTS_MAX {
            return Err(RpcError::bad_request(format!(
                "more than {REPORTS_MAX} reports in one request"
            )));
        }
        // A Job counts a pod by its last status, which must be written before the pod is gone.
        let is_removal = |report: &WireReport| matches!(report, WireReport::PodGone { .. });
        let (removals, others): (Vec<_>, Vec<_>) = reports.into_iter().partition(is_removal);
        self.apply_all(reporter, others).await?;
        self.apply_all(reporter, removals).await
    }

    /// Checks reports that were received at this revision, and have waited since. The node may have
    /// given up on them, and sent newer ones to another manager.
    ///
    /// # Errors
    /// When the object of one has changed meanwhile. A node that still waits sends them again.
    pub fn check_delayed(
        &self,
        node: &str,
        reports: &[WireReport],
        received: u64,
    ) -> Result<(), RpcError> {
        let key = |report: &WireReport| match report {
            WireReport::PodStatus { namespace, name, .. } => {
                Some(Key::new(resource::PODS, Some(namespace), name))
            }
            WireReport::NodeStatus { .. } => Some(Key::new(resource::NODES, None, node)),
            WireReport::Volume { name, .. } => {
                Some(Key::new(resource::PERSISTENT_VOLUMES, None, name))
            }
            // The report of a copy or a server counts only in its epoch.
            WireReport::PodGone { .. }
            | WireReport::Replica { .. }
            | WireReport::Standby { .. }
            | WireReport::Event { .. } => None,
        };
        let cache = self.view.read();
        let has_changed = |key: &Key| {
            cache.entry(key).is_some_and(|entry| entry.meta().resource_version > received)
        };
        match reports.iter().filter_map(key).find(has_changed) {
            Some(key) => Err(RpcError::conflict(format!(
                "{key} has changed while its report waited; send it again"
            ))),
            None => Ok(()),
        }
    }

    /// Applies reports in any order.
    fn apply_all<'a>(
        &'a self,
        reporter: Reporter<'a>,
        reports: Vec<WireReport>,
    ) -> BoxFuture<'a, Result<(), RpcError>> {
        Box::pin(async move {
            let node = reporter.name;
            // Concurrent writes share one fsync.
            let writes = reports.into_iter().map(|report| self.apply_one(reporter, report));
            let is_temporary = |status: &Status| status.code >= 500 || status.code == 429;
            let mut failed_write = None;
            for result in futures::future::join_all(writes).await {
                match result {
                    Ok(()) => {}
                    Err(status) if is_temporary(&status) => failed_write = Some(status),
                    Err(status) => {
                        tracing::debug!(node, message = status.message, "dropped an invalid report")
                    }
                }
            }
            match failed_write {
                Some(status) => Err(RpcError::unavailable(status.message)),
                None => Ok(()),
            }
        })
    }

    async fn apply_one(&self, reporter: Reporter<'_>, report: WireReport) -> Result<(), Status> {
        let node = reporter.name;
        match report {
            WireReport::PodStatus { namespace, name, uid, mut status } => {
                // A node repeats the conditions that others have set, even after their removal.
                remove_verdict(&mut status.conditions);
                let Some(pod) = self.bound_pod(node, &namespace, &name, &uid).await? else {
                    return Ok(());
                };
                let options = WriteOptions::by(MANAGER_NODE);
                let updated = self.objects.update_pod_status(&pod, &status, &options).await?;
                self.view.apply_written(updated);
                Ok(())
            }
            WireReport::PodGone { namespace, name, uid } => {
                if self.bound_pod(node, &namespace, &name, &uid).await?.is_none() {
                    return Ok(());
                }
                let options = DeleteOptions {
                    grace_seconds: Some(0),
                    uid: Some(uid),
                    ..DeleteOptions::default()
                };
                match self.objects.delete(resource::PODS, Some(&namespace), &name, &options).await {
                    Err(status) if !status.is_not_found() => Err(status),
                    _ => Ok(()),
                }
            }
            WireReport::NodeStatus { mut status, labels, mut annotations, csi } => {
                if csi.is_some() {
                    annotations.insert(ANNOTATION_SERVES_CSI.to_owned(), String::new());
                }
                (status.volumes_attached, status.volumes_in_use) = (None, None);
                floor::mark_if_too_old(&mut status);

                let written = self.apply_node_status(reporter, &status, labels, &annotations).await;
                // The node takes success for a heartbeat, which extends its lease on pods.
                written.map_err(|error| Status::service_unavailable(error.message))?;
                let Some(csi) = csi else { return Ok(()) };
                Box::pin(self.apply_csi(node, &csi)).await
            }
            WireReport::Volume { name, uid, state } => {
                self.apply_volume_state(node, &name, &uid, &state).await
            }
            WireReport::Replica { name, uid, report } => {
                self.apply_copy_report(node, &name, &uid, &report).await
            }
            WireReport::Standby { namespace, name, uid, report } => {
                let pair = Key::new(resource::POSTGRES_PAIRS, Some(&namespace), &name);
                Box::pin(self.apply_server_report(node, &pair, &uid, *report)).await
            }
            WireReport::Event { regarding, warning, reason, message, at } => {
                let Some(regarding) = self.permitted_subject(node, *regarding).await? else {
                    return Ok(());
                };
                if reason.len() > REASON_BYTES_MAX || !self.event_quota.allow(node, Instant::now())
                {
                    return Ok(());
                }
                let details = EventDetails {
                    kind: if warning { EventType::Warning } else { EventType::Normal },
                    reason: reason.into(),
                    message,
                    at,
                    component: "kubelet",
                    host: Some(node.to_owned()),
                };
                self.recorder.record(regarding, details);
                Ok(())
            }
        }
    }

    /// The object that an event is about, if it is the node itself, a pod bound to it, or a Service
    /// whose ports may be in use on the node.
    async fn permitted_subject(
        &self,
        node: &str,
        regarding: ObjectReference,
    ) -> Result<Option<ObjectReference>, Status> {
        let Some(subject) = reported_subject(node, regarding) else { return Ok(None) };
        let field = |text: &Option<String>| text.clone().unwrap_or_default();
        let (namespace, name, uid) =
            (field(&subject.namespace), field(&subject.name), field(&subject.uid));
        match subject.kind.as_deref() {
            Some("Node") => return Ok(Some(subject)),
            Some("Service") => {
                let key = Key::new(resource::SERVICES, Some(&namespace), &name);
                let view = self.view.read();
                let service = view.entry(&key).filter(|service| service.meta().uid == uid);
                let has_any_port = service.is_some_and(|service| {
                    service.meta().annotations.contains_key(ANNOTATION_ANY_PORT)
                        || service.get::<Service>().is_some_and(|one| load_balancer::is_served(one))
                });
                return Ok(has_any_port.then_some(subject));
            }
            _ => {}
        }
        Ok(self.bound_pod(node, &namespace, &name, &uid).await?.map(|_| subject))
    }

    /// The pod, if it exists and is bound to the node. Asks the store if the watch cache does not
    /// have it yet.
    async fn bound_pod(
        &self,
        node: &str,
        namespace: &str,
        name: &str,
        uid: &str,
    ) -> Result<Option<Object>, Status> {
        let matches = |pod: &Pod| {
            pod.metadata.uid.as_deref() == Some(uid)
                && pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) == Some(node)
        };
        let key = Key::new(resource::PODS, Some(namespace), name);
        let cached = self.view.read().entry(&key).cloned();
        if let Some(cached) = cached.filter(|entry| entry.get::<Pod>().is_some_and(|p| matches(p)))
        {
            return Ok(Some(cached.object.clone()));
        }
        match self.objects.get(resource::PODS, Some(namespace), name).await {
            Ok(pod) => Ok(pod.typed::<Pod>().is_ok_and(|pod| matches(&pod)).then_some(pod)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(status),
        }
    }
}

/// The object that an event is about, with only the fields that a node may set. `None` if it is
/// neither the node itself nor a pod or a Service.
fn reported_subject(node: &str, regarding: ObjectReference) -> Option<ObjectReference> {
    let kind_only = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: regarding.kind.clone(),
        ..ObjectReference::default()
    };
    match regarding.kind.as_deref()? {
        "Node" if regarding.name.as_deref() == Some(node) => Some(ObjectReference {
            name: regarding.name,
            // kubectl looks up a node's events by its name as the UID.
            uid: Some(node.to_owned()),
            ..kind_only
        }),
        "Pod" => Some(ObjectReference {
            namespace: regarding.namespace,
            name: regarding.name,
            uid: regarding.uid,
            field_path: regarding.field_path.filter(|path| path.len() <= FIELD_PATH_BYTES_MAX),
            ..kind_only
        }),
        "Service" => Some(ObjectReference {
            namespace: regarding.namespace,
            name: regarding.name,
            uid: regarding.uid,
            ..kind_only
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
