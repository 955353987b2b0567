//! Converts Docker's specification of a service to Kubernetes objects, a workload and a Service,
//! and back. Each field is stored in exactly one place there, so that the specification shows
//! changes by other clients, too. Pure: looks up other objects through [`References`].

mod attachments;
mod bare;
mod container;
mod defaults;
mod devices;
mod difference;
mod directories;
mod draft;
mod endpoint;
mod files;
mod logs;
mod mounts;
mod own_labels;
mod placement;
mod pod;
mod program;
mod references;
mod refused;
mod resources;
mod security;
mod service;
mod sidecars;
mod stated;
mod template;
#[cfg(test)]
mod tests;
mod updates;
mod volume_options;
mod workload;

use k8s_openapi::api::core::v1::{Container, Pod, PodTemplateSpec, Service};
use pontoon_cache::CachedObject;
use pontoon_go_compat::json as go_json;
use pontoon_model::autoscale_label::LABEL_AUTOSCALE;
use pontoon_model::docker;
use pontoon_model::ingress_label::LABEL_ROUTES;
use pontoon_model::names::{
    ANNOTATION_DOCKER_DEFAULTS, ANNOTATION_DOCKER_NAME, ANNOTATION_DRAIN_TIMEOUT,
    ANNOTATION_RESTART_ON_CHANGE, ANNOTATION_RUN_TO_COMPLETION, ANNOTATION_UPDATE,
    ANNOTATION_WAIT_FOR_NODE, LABEL_DOCKER_SERVICE,
};
use serde_json::{Value, json};

use crate::error::{DockerError, DockerResult};
use crate::names::{self, Labels};
pub use bare::{BareContainer, bare_pod, change_resources};
pub use container::{
    BindSettings, ContainerPrivileges, DnsSettings, DockerContainerSpec, SecurityMode, TaskMount,
    TmpfsSettings, is_default,
};
pub use defaults::{forget_returned_defaults, insert_defaults};
pub use devices::{DeviceRequest, GenericResource};
pub use difference::apply_difference;
pub use directories::SecretDirectory;
use draft::{TemplateDraft, TemplateSource};
use endpoint::ServiceOwner;
pub use endpoint::{INGRESS, published_ports, task_host_ports};
pub(crate) use files::CONTENT_KEY;
use own_labels::OwnLabels;
pub use own_labels::{
    LABEL_DEVICES, LABEL_DIRECTORIES, LABEL_EXPECTED_PORT, LABEL_PRIVILEGED, LABEL_READY_PORT,
    LABEL_RESTART_ON_CHANGE, LABEL_SCHEDULE, LABEL_SIDECARS, LABEL_VARIABLES, LABEL_WAIT_FOR_NODE,
};
pub use placement::placement_warnings;
use references::NoReferences;
pub use references::{InNamespace, ReferenceKind, ReferencedObject, References};
pub use refused::{Refused, RefusedOption, check_options, refuse};
pub use service::{
    DockerServiceSpec, DockerTaskSpec, EndpointSpec, LogDriver, PublishedPort, ResourceAmounts,
    ServiceMode, TaskResources,
};
pub use volume_options::{DRIVER_DEFAULT_CLASS, take_volume_options};
pub use workload::WorkloadKind;
use workload::WorkloadParts;

/// The objects of a service. They have only the fields that the specification sets, without
/// defaults.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceObjects {
    pub kind: WorkloadKind,
    pub workload: Value,
    /// `None` if the service has neither networks nor published ports.
    pub service: Option<Value>,
    /// The labels of the service, without those that are options of Pontoon.
    pub labels: Labels,
}

/// The workload for which objects are built.
#[derive(Clone, Debug)]
pub struct ServiceTarget {
    namespace: String,
    /// The name of the workload and of the Service.
    name: String,
    /// Its name in Docker.
    docker_name: String,
    container: String,
    /// The labels by which the workload and the Service select the pods.
    selector: Labels,
    /// `None` for a new workload.
    kind: Option<WorkloadKind>,
}

impl ServiceTarget {
    /// The workload of a new service.
    pub fn new(namespace: &str, docker_name: &str) -> Self {
        let name = names::object_name(docker_name);
        Self {
            namespace: namespace.to_owned(),
            docker_name: docker_name.to_owned(),
            container: name.clone(),
            selector: Labels::from([(LABEL_DOCKER_SERVICE.to_owned(), name.clone())]),
            name,
            kind: None,
        }
    }

    /// An existing workload. If it was created with `kubectl`, its container has any name, and its
    /// pods have any labels.
    pub fn existing(workload: &CachedObject) -> Option<Self> {
        let meta = workload.meta();
        let WorkloadParts { template, selector, .. } = workload::read(workload)?;
        let labels = template.metadata.as_ref().and_then(|metadata| metadata.labels.as_ref());
        let own = labels.and_then(|labels| labels.get_key_value(LABEL_DOCKER_SERVICE));
        let selector = match own {
            Some((name, value)) => Labels::from([(name.clone(), value.clone())]),
            None => selector.or(labels).cloned().unwrap_or_default(),
        };
        Some(Self {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone(),
            docker_name: docker::docker_name(&meta.name, Some(&meta.annotations)).to_owned(),
            container: template.spec.as_ref()?.containers.first()?.name.clone(),
            selector,
            kind: WorkloadKind::of(workload.object.resource),
        })
    }
}

/// Parses a specification from a request.
///
/// # Errors
/// 501 for what is not served, and 400 for values of the wrong type.
pub fn parse(mut request: Value) -> DockerResult<DockerServiceSpec> {
    refused::check(&request)?;
    let mut spec: DockerServiceSpec = go_json::decode(&mut request)
        .map_err(|error| DockerError::bad_request(format!("invalid specification: {error}")))?;
    if request.pointer("/TaskTemplate/ContainerSpec").is_none_or(Value::is_null) {
        return Err(DockerError::bad_request("mismatched Runtime and *Spec fields"));
    }
    mounts::take_options(&mut spec.task_template.container_spec.mounts)?;
    own_labels::check_place_of_routes(&spec)?;
    own_labels::check_autoscale(&spec)?;
    Ok(spec)
}

/// The objects for a specification.
///
/// # Errors
/// 400, or 501 for what is not served, with the name of the option.
pub fn build(
    spec: &DockerServiceSpec,
    target: &ServiceTarget,
    references: &dyn References,
) -> DockerResult<ServiceObjects> {
    let mut labels = spec.labels.clone();
    let own = OwnLabels::take(&mut labels)?;
    let kind = workload::kind_for(&spec.mode, &own, target.kind)?;
    let (task, container) = (&spec.task_template, &spec.task_template.container_spec);
    let mut draft = TemplateDraft::default();
    draft.container.insert("name".to_owned(), json!(target.container));
    // Each task gets the image that the tag has then. One with a digest is pulled only once.
    draft.container.insert("imagePullPolicy".to_owned(), json!("Always"));
    program::write(container, &mut draft)?;
    pod::write(container, &mut draft)?;
    security::write(container, &own, &mut draft)?;
    resources::write(&task.resources, &mut draft)?;
    placement::write(task, &mut draft)?;
    mounts::write(&container.mounts, &mut draft)?;
    files::write(container, references, &mut draft)?;
    task.log_driver.iter().try_for_each(|driver| logs::write(driver, &mut draft))?;
    write_own_labels(&own, references, &mut draft)?;
    let networks = if task.networks.is_empty() { &spec.networks } else { &task.networks };
    let networks = attachments::write(networks, references, &mut draft)?;
    let endpoint = spec.endpoint_spec.clone().unwrap_or_default();
    endpoint::write_host_ports(&endpoint, &mut draft)?;
    let docker_name = (target.docker_name != target.name).then(|| target.docker_name.clone());
    let template_name = docker_name.clone().map(|name| (ANNOTATION_DOCKER_NAME.to_owned(), name));
    draft.annotations.extend(template_name);
    let template = draft.finish(&json!(target.selector));
    let owner = ServiceOwner {
        name: &target.docker_name,
        namespace: &target.namespace,
        workload: &target.name,
        selector: &target.selector,
        networks: networks.as_deref(),
    };
    let service = endpoint::write(&endpoint, &owner)?;
    let metadata = json!({
        "name": target.name,
        "namespace": target.namespace,
        "labels": {LABEL_DOCKER_SERVICE: target.name},
    });
    let mut workload = json!({
        "metadata": metadata,
        "spec": workload::write(kind, &spec.mode, &own, &target.selector, template)?,
    });
    let uses_files = !container.secrets.is_empty() || !container.configs.is_empty();
    let restarts_on_change = own.restarts_on_change.or(uses_files.then_some(true));
    let runs_once = spec.mode.global_job.is_some().then(|| "true".to_owned());
    for (name, value) in [
        (ANNOTATION_DOCKER_NAME, docker_name),
        (ANNOTATION_DOCKER_DEFAULTS, stated::write(container)),
        (ANNOTATION_UPDATE, updates::write(kind, spec)?),
        (ANNOTATION_RUN_TO_COMPLETION, runs_once),
        (ANNOTATION_RESTART_ON_CHANGE, restarts_on_change.map(|restarts| restarts.to_string())),
        (ANNOTATION_WAIT_FOR_NODE, own.waits_for_node.map(|waits| waits.to_string())),
        (LABEL_ROUTES, own.routes),
        (LABEL_AUTOSCALE, own.autoscale),
        (LABEL_READY_PORT, own.ready_port.map(|port| port.to_string())),
        (LABEL_SIDECARS, own.sidecars),
        (LABEL_VARIABLES, own.variables),
        (LABEL_DIRECTORIES, own.directories),
    ] {
        names::set_annotation(&mut workload, name, value);
    }
    Ok(ServiceObjects { kind, workload, service, labels })
}

/// Writes those of Pontoon's labels that add to the containers.
fn write_own_labels(
    own: &OwnLabels,
    references: &dyn References,
    draft: &mut TemplateDraft,
) -> DockerResult<()> {
    draft.settings.expected_port = own.expected_port;
    program::write_ready_port(own.ready_port, draft);
    pod::write_drain_timeout(own.drain_timeout.as_deref(), draft);
    program::write_secret_variables(own.variables.as_deref(), draft);
    own.directories.iter().try_for_each(|label| directories::write(label, draft))?;
    own.sidecars.iter().try_for_each(|label| sidecars::write(label, references, draft))
}

/// The template of a workload's pods.
pub fn pod_template(workload: &CachedObject) -> Option<&PodTemplateSpec> {
    Some(workload::read(workload)?.template)
}

/// The labels of a workload's pods.
pub fn pod_labels(workload: &CachedObject) -> Option<&Labels> {
    pod_template(workload)?.metadata.as_ref()?.labels.as_ref()
}

/// The name of the container that is the service's.
pub fn container_name(workload: &CachedObject) -> Option<&str> {
    let pod = workload::read(workload)?.template.spec.as_ref()?;
    pod.containers.first().map(|container| container.name.as_str())
}

/// Whether the containers of a workload have a terminal.
pub fn has_terminal(workload: &CachedObject) -> bool {
    let pod = workload::read(workload).and_then(|parts| parts.template.spec.as_ref());
    let container = pod.and_then(|pod| pod.containers.first());
    container.is_some_and(|container| container.tty == Some(true))
}

/// The specification of a service; `None` if the object is not a workload with containers.
pub fn read(
    workload: &CachedObject,
    service: Option<&Service>,
    references: &dyn References,
) -> Option<DockerServiceSpec> {
    let meta = workload.meta();
    let WorkloadParts { template, mode, schedule, time_zone, .. } = workload::read(workload)?;
    let annotations = template.metadata.as_ref().and_then(|meta| meta.annotations.as_ref());
    let annotations = annotations.unwrap_or(&NO_ANNOTATIONS);
    let namespace = meta.namespace.as_deref().unwrap_or_default();
    let pod = template.spec.as_ref()?;
    let source = TemplateSource::new(namespace, annotations, pod, references)?;
    let mut task_template = read_template(&source);
    "container".clone_into(&mut task_template.runtime);
    stated::read(meta, &mut task_template.container_spec);
    let container = &task_template.container_spec;
    let uses_files = !container.secrets.is_empty() || !container.configs.is_empty();
    let restarts_on_change = meta.annotations.get(ANNOTATION_RESTART_ON_CHANGE);
    let restarts_on_change = restarts_on_change.and_then(|text| text.parse().ok());
    let security = source.container.security_context.as_ref();
    let own = OwnLabels {
        schedule: schedule.map(str::to_owned),
        time_zone: time_zone.map(str::to_owned),
        privileged: security.and_then(|context| context.privileged) == Some(true),
        devices: source.settings.devices.clone(),
        restarts_on_change: restarts_on_change.filter(|restarts| !(*restarts && uses_files)),
        waits_for_node: meta
            .annotations
            .get(ANNOTATION_WAIT_FOR_NODE)
            .and_then(|text| text.parse().ok()),
        routes: own_labels::read_routes(&meta.annotations, &mode),
        autoscale: meta.annotations.get(LABEL_AUTOSCALE).cloned(),
        ready_port: meta.annotations.get(LABEL_READY_PORT).and_then(|port| port.parse().ok()),
        drain_timeout: annotations.get(ANNOTATION_DRAIN_TIMEOUT).cloned(),
        sidecars: meta.annotations.get(LABEL_SIDECARS).cloned(),
        variables: meta.annotations.get(LABEL_VARIABLES).cloned(),
        directories: meta.annotations.get(LABEL_DIRECTORIES).cloned(),
        expected_port: source.settings.expected_port,
    };
    let mut labels = names::shown_labels(meta);
    own.add_to(&mut labels);
    let (update_config, rollback_config) = updates::read(meta);
    Some(DockerServiceSpec {
        name: names::shown_name(meta),
        labels,
        endpoint_spec: Some(endpoint::read(&source, service)),
        task_template,
        mode,
        update_config,
        rollback_config,
        networks: Vec::new(),
    })
}

/// The specification of the task that a pod is.
pub fn read_task(pod: &Pod, references: &dyn References) -> Option<DockerTaskSpec> {
    let annotations = pod.metadata.annotations.as_ref().unwrap_or(&NO_ANNOTATIONS);
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let source = TemplateSource::new(namespace, annotations, pod.spec.as_ref()?, references)?;
    Some(read_template(&source))
}

/// The task specification of any container in a pod, without the secrets, configs and networks that
/// the pod refers to.
pub fn read_container(pod: &Pod, container: &Container) -> Option<DockerTaskSpec> {
    let annotations = pod.metadata.annotations.as_ref().unwrap_or(&NO_ANNOTATIONS);
    let source = TemplateSource::new("", annotations, pod.spec.as_ref()?, &NoReferences)?;
    Some(read_template(&TemplateSource { container, ..source }))
}

static NO_ANNOTATIONS: Labels = Labels::new();

fn read_template(source: &TemplateSource<'_>) -> DockerTaskSpec {
    let mut task = DockerTaskSpec::default();
    let container = &mut task.container_spec;
    program::read(source, container);
    pod::read(source, container);
    security::read(source, container);
    container.mounts = mounts::read(source);
    files::read(source, container);
    task.resources = resources::read(source);
    task.log_driver = logs::read(source);
    task.networks = attachments::read(source);
    placement::read(source, &mut task);
    task
}
