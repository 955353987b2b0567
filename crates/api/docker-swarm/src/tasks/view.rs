//! A task in Docker's API.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use pontoon_cache::Cache;
use pontoon_docker_types::spec::{self, DockerTaskSpec, is_default, task_host_ports};
use pontoon_docker_types::{engine, id};
use pontoon_model::names::ANNOTATION_ATTACHMENTS;
use pontoon_model::networks::NetworkAttachment;
use pontoon_model::{docker, task_runs};
use pontoon_services::tasks::{Task, TaskSource, container_status};
use serde::Serialize;
use serde_json::{Value, json};

use super::networks;
use crate::version::{VersionView, iteration};

/// Docker's JSON for a task.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TaskView {
    #[serde(rename = "ID")]
    pub id: String,
    version: VersionView,
    created_at: String,
    updated_at: String,
    labels: Value,
    spec: DockerTaskSpec,
    #[serde(rename = "ServiceID")]
    service_id: String,
    #[serde(skip_serializing_if = "is_default")]
    slot: u64,
    #[serde(rename = "NodeID", skip_serializing_if = "String::is_empty")]
    node_id: String,
    status: Value,
    desired_state: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    networks_attachments: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_iteration: Option<Value>,
}

impl TaskView {
    /// Describes a task. `None` if its pod has no containers.
    pub(crate) fn new(task: &Task, cache: &Cache) -> Option<Self> {
        let service = &task.service;
        let (meta, created, spec) = match &task.source {
            TaskSource::Pod(pod) => (&pod.metadata, planned_at(pod), spec::read_task(pod, cache)?),
            TaskSource::Record(record) => {
                // Of the specification at that time, only the image is known.
                let mut spec = spec::read(&service.workload, None, cache)?.task_template;
                spec.runtime.clear();
                spec.container_spec.image.clone_from(&record.spec.image);
                // Clients sort the runs of a pod by these times.
                let started = record.spec.started_at.filter(|_| record.spec.run > 0);
                (&record.metadata, started.or(record.spec.created_at), spec)
            }
        };
        let iteration = || iteration(meta.annotations.as_ref());
        let index = meta.resource_version.as_deref().and_then(|version| version.parse().ok());
        Some(Self {
            id: task.id.clone(),
            version: VersionView { index: index.unwrap_or(0) },
            created_at: engine::time(created),
            updated_at: engine::time(task.status.since.or(created)),
            labels: json!({}),
            spec,
            service_id: service.id.clone(),
            slot: task.slot,
            node_id: node_id(task, cache),
            status: status(task),
            desired_state: task.status.desired.name(),
            networks_attachments: attachments(task, cache),
            job_iteration: service.is_job.then(iteration),
        })
    }
}

/// The Swarm id of the task's node; empty if it has none.
pub(super) fn node_id(task: &Task, cache: &Cache) -> String {
    let node = task.node.as_ref().and_then(|name| cache.get::<Node>(None, name));
    node.and_then(|node| id::node_id(node)).unwrap_or_default()
}

/// When the current run of a pod was planned: when the previous run ended.
fn planned_at(pod: &Pod) -> Option<Timestamp> {
    let last = container_status(pod).and_then(|status| status.last_state.as_ref());
    let ended = last.and_then(|last| last.terminated.as_ref()?.finished_at.as_ref());
    ended.or(pod.metadata.creation_timestamp.as_ref()).map(|time| time.0)
}

fn status(task: &Task) -> Value {
    let status = &task.status;
    let (state, message) = status.state.words();
    let mut view = json!({
        "Timestamp": engine::time(status.since),
        "State": state,
        "Message": message,
        "PortStatus": port_status(task),
    });
    if !status.error.is_empty() {
        view["Err"] = json!(status.error);
    }
    if let Some(exit_code) = status.exit_code {
        view["ContainerStatus"] =
            json!({"ContainerID": container_id(task), "PID": 0, "ExitCode": exit_code});
    }
    view
}

/// The id of the task's container.
pub(super) fn container_id(task: &Task) -> String {
    let pod = match &task.source {
        TaskSource::Pod(pod) => pod,
        TaskSource::Record(record) => {
            let name = spec::container_name(&task.service.workload).unwrap_or_default();
            return id::container_id(&record.spec.pod_uid, name, record.spec.run);
        }
    };
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
    let name = container.map_or("", |container| container.name.as_str());
    id::container_id(uid, name, task_runs::present(pod))
}

/// The ports that are published only on the task's node.
fn port_status(task: &Task) -> Value {
    let TaskSource::Pod(pod) = &task.source else { return json!({}) };
    let ports = task_host_ports(pod);
    if ports.is_empty() { json!({}) } else { json!({"Ports": ports}) }
}

/// The networks of a task, with its addresses there.
fn attachments(task: &Task, cache: &Cache) -> Vec<Value> {
    let TaskSource::Pod(pod) = &task.source else { return Vec::new() };
    let mut views = Vec::new();
    let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref());
    if let Some(address) = address.filter(|_| task.service.is_published) {
        let network = networks::ingress_of_task();
        views.push(json!({"Network": network, "Addresses": [format!("{address}/32")]}));
    }
    let attachments: Vec<NetworkAttachment> =
        docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_ATTACHMENTS)
            .unwrap_or_default();
    for attachment in attachments {
        if let Some(network) = networks::network_of_task(cache, &attachment) {
            let address = format!("{}/{}", attachment.address, attachment.subnet.prefix_len());
            views.push(json!({"Network": network, "Addresses": [address]}));
        }
    }
    views
}
