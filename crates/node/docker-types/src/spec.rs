//! Renders a service to Kubernetes objects, a workload and a Service, and reads Docker's
//! specification from them. Each field is stored in exactly one place there, so the specification
//! also shows changes by other clients. Pure: looks up other objects through [`References`].

mod attachments;
mod bare;
mod container;
mod containers;
mod defaults;
mod devices;
mod difference;
mod directories;
mod draft;
mod endpoint;
mod files;
mod logs;
mod mounts;
mod placement;
mod pod;
mod program;
mod references;
mod refused;
mod resources;
mod security;
mod service;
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
use pontoon_routes::ingress::own::names::GUARDS;
use serde_json::{Value, json};

use crate::app::labels::{LABEL_DIRECTORIES, LABEL_READY_PORT, LABEL_SIDECARS, LABEL_VARIABLES};
use crate::app::{AppContainer, AppService, Routes, ServiceOptions};
use crate::error::{DockerError, DockerResult, InPart, ServicePart};
use crate::names::{self, Labels};
pub use bare::{BareContainer, bare_pod, change_resources};
pub use container::{
    BindSettings, ConfigUse, ContainerPrivileges, DnsSettings, DockerContainerSpec, FileTarget,
    SecretUse, SecurityMode, TaskMount, TmpfsSettings, VolumeDriver, VolumeMountSettings,
    is_default,
};
pub use defaults::{forget_returned_defaults, insert_defaults};
pub use devices::{DeviceRequest, DiscreteResource, GenericResource};
pub use difference::apply_difference;
pub use directories::SecretDirectory;
use draft::{TemplateDraft, TemplateSource};
use endpoint::ServiceOwner;
pub use endpoint::{INGRESS, published_ports, task_host_ports};
pub(crate) use files::CONTENT_KEY;
pub use placement::{placement_warnings, restart_policy};
use references::NoReferences;
pub use references::{InNamespace, ReferenceKind, ReferencedObject, References};
pub use refused::{Refused, RefusedOption, check_options, refuse};
pub use service::{
    DockerServiceSpec, DockerTaskSpec, EndpointSpec, GlobalMode, LogDriver, PlacementPreference,
    PlacementSettings, PublishedPort, ReplicatedJobMode, ReplicatedMode, ResourceAmounts,
    RestartSettings, ServiceMode, SpreadPreference, TaskNetwork, TaskResources, UpdateSettings,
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
    let spec: DockerServiceSpec = go_json::decode(&mut request)
        .map_err(|error| DockerError::bad_request(format!("invalid specification: {error}")))?;
    if request.pointer("/TaskTemplate/ContainerSpec").is_none_or(Value::is_null) {
        return Err(DockerError::bad_request("mismatched Runtime and *Spec fields"));
    }
    Ok(spec)
}

/// The options that a workload stores as annotations, under the names of their labels.
const ANNOTATED_OPTIONS: [&str; 4] =
    [LABEL_AUTOSCALE, LABEL_SIDECARS, LABEL_VARIABLES, LABEL_DIRECTORIES];

/// The objects of a service.
///
/// # Errors
/// 400, or 501 for what is not served, with the name of the option.
pub fn render(
    spec: &AppService,
    target: &ServiceTarget,
    references: &dyn References,
) -> DockerResult<ServiceObjects> {
    let kind =
        workload::kind_for(&spec.mode, &spec.options, target.kind).in_part(ServicePart::Mode)?;

    let mut draft = TemplateDraft::default();
    containers::write(&target.container, &spec.container, references, &mut draft)?;
    pod::write(&spec.container.config, &mut draft)?;
    pod::write_drain_timeout(spec.options.drain_timeout.as_deref(), &mut draft);
    placement::write(spec, &mut draft)?;
    draft.settings.expected_port = spec.options.expected_port;
    program::write_ready_port(spec.options.ready_port, &mut draft);
    containers::write_sidecars(&spec.sidecars, references, &mut draft)?;
    let networks = attachments::write(&spec.networks, references, &mut draft)
        .in_part(ServicePart::Networks)?;
    endpoint::write_host_ports(&spec.endpoint, &mut draft).in_part(ServicePart::Ports)?;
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
    let service = endpoint::write(&spec.endpoint, &owner).in_part(ServicePart::Ports)?;
    let metadata = json!({
        "name": target.name,
        "namespace": target.namespace,
        "labels": {LABEL_DOCKER_SERVICE: target.name},
    });
    let content = workload::write(kind, &spec.mode, &spec.options, &target.selector, template);
    let mut workload = json!({"metadata": metadata, "spec": content.in_part(ServicePart::Mode)?});
    names::set_annotation(&mut workload, ANNOTATION_DOCKER_NAME, docker_name);
    names::set_annotation(&mut workload, ANNOTATION_UPDATE, updates::write(kind, spec)?);
    let labels = write_options(spec, &mut workload);
    Ok(ServiceObjects { kind, workload, service, labels })
}

/// Adds the options of a service to the annotations of its workload, and returns its labels.
fn write_options(spec: &AppService, workload: &mut Value) -> Labels {
    let mut labels = spec.plain_labels();
    let mut routes = spec.routes.text();
    // Stored workloads have the routes of a guarded site among the ordinary labels. An update only
    // writes the difference between two renderings, so another form would lose or leave routes.
    if GUARDS.iter().any(|guard| labels.contains_key(*guard)) {
        labels.extend(routes.take().map(|routes| (LABEL_ROUTES.to_owned(), routes)));
    }

    let options = &spec.options;
    let restarts_on_change =
        options.restarts_on_change.or(spec.container.has_files().then_some(true));
    for (name, value) in [
        (ANNOTATION_DOCKER_DEFAULTS, stated::write(&spec.container.config)),
        (ANNOTATION_RUN_TO_COMPLETION, spec.mode.global_job.is_some().then(|| "true".to_owned())),
        (ANNOTATION_RESTART_ON_CHANGE, restarts_on_change.map(|restarts| restarts.to_string())),
        (ANNOTATION_WAIT_FOR_NODE, options.waits_for_node.map(|waits| waits.to_string())),
        (LABEL_READY_PORT, options.ready_port.map(|port| port.to_string())),
        (LABEL_ROUTES, routes),
    ] {
        names::set_annotation(workload, name, value);
    }
    let mut spelled = spec.option_labels();
    for name in ANNOTATED_OPTIONS {
        names::set_annotation(workload, name, spelled.remove(name));
    }
    labels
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
    let options = ServiceOptions {
        schedule: schedule.map(str::to_owned),
        time_zone: time_zone.map(str::to_owned),
        restarts_on_change: restarts_on_change.filter(|restarts| !(*restarts && uses_files)),
        waits_for_node: docker::annotation(Some(&meta.annotations), ANNOTATION_WAIT_FOR_NODE),
        ready_port: docker::annotation(Some(&meta.annotations), LABEL_READY_PORT),
        drain_timeout: annotations.get(ANNOTATION_DRAIN_TIMEOUT).cloned(),
        expected_port: source.settings.expected_port,
        ..ServiceOptions::default()
    };
    let container = AppContainer {
        privileged: security.and_then(|context| context.privileged) == Some(true),
        devices: source.settings.devices.clone(),
        compose: source.settings.compose.clone(),
        ..AppContainer::default()
    };
    // Routes that Docker's API would refuse are not shown, since clients send back what they read.
    let routes = meta.annotations.get(LABEL_ROUTES).filter(|_| !mode.is_job());
    let routes = routes.and_then(|text| Routes::parse(text).ok()).unwrap_or_default();

    let mut labels = names::shown_labels(meta);
    labels
        .extend(AppService { options, container, routes, ..AppService::default() }.option_labels());
    for name in ANNOTATED_OPTIONS {
        labels.extend(meta.annotations.get(name).map(|value| (name.to_owned(), value.clone())));
    }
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
