//! A service in Docker's API.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_docker_types::networks::builtin;
use pontoon_docker_types::spec::{self, DockerServiceSpec, EndpointSpec, PublishedPort};
use pontoon_docker_types::{engine, id};
use pontoon_model::docker::{self, ObjectContent, PreviousService, UpdateStatus};
use pontoon_model::names::{
    ANNOTATION_ATTACHMENTS, ANNOTATION_DOCKER_UPDATED, ANNOTATION_RUN_TO_COMPLETION,
    ANNOTATION_UPDATE_STATUS,
};
use pontoon_model::networks::NetworkAttachment;
use pontoon_model::object::{Meta, Object};
use pontoon_model::resource::{Resource, SERVICES};
use pontoon_services::{FoundService, previous};
use serde::Serialize;
use serde_json::{Value, json};

use crate::tasks::TaskCounts;
use crate::version::{VersionView, iteration};

/// Docker's JSON for a service.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DockerServiceView {
    #[serde(rename = "ID")]
    pub id: String,
    version: VersionView,
    created_at: String,
    updated_at: String,
    pub spec: DockerServiceSpec,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_spec: Option<DockerServiceSpec>,
    endpoint: EndpointView,
    #[serde(skip_serializing_if = "Option::is_none")]
    update_status: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_status: Option<TaskCounts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_status: Option<Value>,
}

/// Where a service is reached. `Spec` is empty for one without an address.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct EndpointView {
    spec: EndpointSpec,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<PublishedPort>,
    #[serde(rename = "VirtualIPs", skip_serializing_if = "Vec::is_empty")]
    virtual_ips: Vec<VirtualIp>,
}

/// The address of a service in a network.
#[derive(Serialize)]
struct VirtualIp {
    #[serde(rename = "NetworkID")]
    network: String,
    /// With a prefix length, as clients expect.
    #[serde(rename = "Addr")]
    address: String,
}

impl DockerServiceView {
    /// Describes a service; `None` if its pods have no containers.
    pub(crate) fn new(found: &FoundService, cache: &Cache) -> Option<Self> {
        let (workload, service) = (&found.workload, found.service());
        let meta = workload.meta();
        let spec = spec::read(workload, service, cache)?;
        let created = engine::time(meta.creation_timestamp);
        let updated = meta.annotations.get(ANNOTATION_DOCKER_UPDATED);
        Some(Self {
            id: found.id(),
            version: VersionView { index: found.revision() },
            updated_at: updated.cloned().unwrap_or_else(|| created.clone()),
            created_at: created,
            endpoint: endpoint(service, &spec),
            previous_spec: previous_spec(workload, cache),
            update_status: update_status(workload),
            service_status: None,
            job_status: job_status(workload),
            spec,
        })
    }
}

fn previous_spec(workload: &CachedObject, cache: &Cache) -> Option<DockerServiceSpec> {
    let PreviousService { workload: content, service } = previous::find(workload, cache)?;
    let before = restored(workload.object.resource, workload.meta(), content)?;
    let service = service.and_then(|content| restored(SERVICES, workload.meta(), content));
    spec::read(&before, service.as_ref().and_then(typed_service), cache)
}

fn typed_service(entry: &CachedObject) -> Option<&Service> {
    entry.get::<Service>().map(|service| &**service)
}

/// An object with this content, as if it were in the cache.
fn restored(
    resource: &'static Resource,
    meta: &Meta,
    content: ObjectContent,
) -> Option<CachedObject> {
    let ObjectContent { labels, annotations, spec } = content;
    let metadata = json!({
        "name": meta.name, "namespace": meta.namespace, "uid": meta.uid,
        "labels": labels, "annotations": annotations,
    });
    let object = Object::from_value(resource, json!({"metadata": metadata, "spec": spec}), 0);
    let key = Key::new(resource, meta.namespace.as_deref(), &meta.name);
    CachedObject::read(&key, object.ok()?).ok()
}

fn endpoint(service: Option<&Service>, spec: &DockerServiceSpec) -> EndpointView {
    let requested = spec.endpoint_spec.clone().unwrap_or_default();
    let mut ports = service.map(spec::published_ports).unwrap_or_default();
    let virtual_ips = service.map(|service| virtual_ips(service, !ports.is_empty()));
    for port in &mut ports {
        // The stored Service has generated names for ports without one.
        let is_same = |other: &&PublishedPort| {
            other.target_port == port.target_port && other.protocol == port.protocol
        };
        let same = requested.ports.iter().find(is_same);
        port.name = same.map_or_else(String::new, |port| port.name.clone());
    }
    let host_ports = requested.ports.iter().filter(|port| port.publish_mode != spec::INGRESS);
    ports.extend(host_ports.cloned());
    if service.is_none() && ports.is_empty() {
        return EndpointView::default();
    }
    EndpointView { spec: requested, ports, virtual_ips: virtual_ips.unwrap_or_default() }
}

/// The addresses of a service in its networks and, if it has published ports, in `ingress`.
fn virtual_ips(service: &Service, is_published: bool) -> Vec<VirtualIp> {
    let cluster_ip = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
    let ingress = cluster_ip
        .filter(|ip| is_published && !["", "None"].contains(ip))
        .map(|ip| VirtualIp { network: builtin::INGRESS.swarm_id(), address: format!("{ip}/32") });
    let attachments: Vec<NetworkAttachment> =
        docker::annotation(service.metadata.annotations.as_ref(), ANNOTATION_ATTACHMENTS)
            .unwrap_or_default();
    let attached = attachments.into_iter().filter_map(|attachment| {
        let address = format!("{}/{}", attachment.address, attachment.subnet.prefix_len());
        Some(VirtualIp { network: id::from_uid(&attachment.uid)?, address })
    });
    ingress.into_iter().chain(attached).collect()
}

fn update_status(workload: &CachedObject) -> Option<Value> {
    if workload.get::<CronJob>().is_some() {
        // Without this, clients would wait for the tasks until the next scheduled time.
        let message = "the service runs at its next scheduled time";
        return Some(json!({"State": "completed", "Message": message}));
    }
    let annotations = Some(&workload.meta().annotations);
    let status: UpdateStatus = docker::annotation(annotations, ANNOTATION_UPDATE_STATUS)?;
    let mut view = json!({"State": status.state, "Message": status.message});
    for (name, time) in [("StartedAt", status.started_at), ("CompletedAt", status.completed_at)] {
        if time.is_some() {
            view[name] = json!(engine::time(time));
        }
    }
    Some(view)
}

/// Which run of a job this is, and when it began; `None` for other services. Clients crash if a job
/// has none.
fn job_status(workload: &CachedObject) -> Option<Value> {
    let meta = workload.meta();
    let (job, scheduled) = (workload.get::<Job>(), workload.get::<CronJob>());
    let is_global_job = meta.annotations.contains_key(ANNOTATION_RUN_TO_COMPLETION);
    if job.is_none() && scheduled.is_none() && !is_global_job {
        return None;
    }
    let began = job.and_then(|job| job.status.as_ref()?.start_time.as_ref());
    let began = began.or_else(|| scheduled?.status.as_ref()?.last_schedule_time.as_ref());
    Some(json!({
        "JobIteration": iteration(Some(&meta.annotations)),
        "LastExecution": engine::time(began.map(|time| time.0).or(meta.creation_timestamp)),
    }))
}
