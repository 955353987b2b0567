//! How a service is reached: its virtual IP or DNS round robin, and its published ports. They are
//! stored in the Service, and ports of the mode `host` in the container's ports or, without a
//! published port, in its settings.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ContainerPort, Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_model::docker::TargetPort;
use pontoon_model::names::{
    ANNOTATION_ANY_PORT, ANNOTATION_CLIENT_ADDRESS, ANNOTATION_DOCKER_NAME, ANNOTATION_NETWORKS,
    LABEL_DOCKER_SERVICE,
};
use pontoon_model::task_ports::{self, CHOSEN_MAX};
use pontoon_model::validate;
use serde_json::{Value, json};

use super::draft::{Members, TemplateDraft, TemplateSource, put};
use super::service::{EndpointSpec, PublishedPort};
use crate::error::{DockerError, DockerResult, InPart, ServicePart, invalid};
use crate::names::{Labels, set_annotation};

pub(crate) const MODE_VIP: &str = "vip";
pub(crate) const MODE_DNSRR: &str = "dnsrr";
pub const INGRESS: &str = "ingress";
const HOST: &str = "host";
const MODES: [&str; 3] = ["", INGRESS, HOST];
/// The prefix of the names of published ports whose number the cluster has chosen.
const ANY_PREFIX: &str = "any-";

/// The fields of a Service that do not depend on its ports.
pub(super) struct ServiceOwner<'o> {
    /// The service's name in Docker.
    pub(super) name: &'o str,
    /// The namespace and name of the workload, and the labels of its pods.
    pub(super) namespace: &'o str,
    pub(super) workload: &'o str,
    pub(super) selector: &'o Labels,
    /// The annotation with the networks.
    pub(super) networks: Option<&'o str>,
}

/// The Service; `None` if nothing needs one.
pub(super) fn write(spec: &EndpointSpec, owner: &ServiceOwner<'_>) -> DockerResult<Option<Value>> {
    if let Some(port) = spec.ports.iter().find(|port| !MODES.contains(&port.publish_mode.as_str()))
    {
        return Err(invalid(format!("invalid publish mode {:?}", port.publish_mode)));
    }
    if spec.ports.iter().any(|port| port.target_port == 0) {
        return Err(invalid("EndpointSpec: a published port has no target port"));
    }
    let ingress: Vec<&PublishedPort> =
        spec.ports.iter().filter(|port| port.publish_mode != HOST).collect();
    let is_headless = match spec.mode.as_str() {
        "" | MODE_VIP => false,
        MODE_DNSRR => true,
        other => return Err(invalid(format!("invalid endpoint mode {other:?}"))),
    };
    if is_headless && !ingress.is_empty() {
        let why = "EndpointSpec: port published with ingress mode can't be used with dnsrr mode";
        return Err(invalid(why));
    }
    if !is_headless && ingress.is_empty() && owner.networks.is_none() {
        return Ok(None);
    }
    let labels = json!({LABEL_DOCKER_SERVICE: owner.workload});
    let mut service = json!({
        "metadata": {"name": owner.workload, "namespace": owner.namespace, "labels": labels},
    });
    let name = (owner.name != owner.workload).then(|| owner.name.to_owned());
    set_annotation(&mut service, ANNOTATION_DOCKER_NAME, name);
    set_annotation(&mut service, ANNOTATION_NETWORKS, owner.networks.map(str::to_owned));
    let mut members = Members::new();
    put(&mut members, "selector", json!(owner.selector));
    put(&mut members, "ports", service_ports(&ingress)?);
    put(&mut members, "type", if ingress.is_empty() { "ClusterIP" } else { "NodePort" });
    if is_headless {
        put(&mut members, "clusterIP", "None");
    }
    if !ingress.is_empty() {
        for annotation in [ANNOTATION_ANY_PORT, ANNOTATION_CLIENT_ADDRESS] {
            set_annotation(&mut service, annotation, Some("true".to_owned()));
        }
    }
    service["spec"] = Value::Object(members);
    Ok(Some(service))
}

/// Writes the ports of the mode `host`, which are published only on the nodes of the tasks.
pub(super) fn write_host_ports(spec: &EndpointSpec, draft: &mut TemplateDraft) -> DockerResult<()> {
    let mut ports = Vec::new();
    for port in spec.ports.iter().filter(|port| port.publish_mode == HOST) {
        let PublishedPort { target_port, published_port, .. } = *port;
        if published_port == 0 {
            let protocol = protocol(port)?.to_owned();
            draft.settings.any_host_ports.push(TargetPort { port: target_port, protocol });
            continue;
        }
        ports.push(json!({
            "containerPort": target_port, "hostPort": published_port, "protocol": protocol(port)?,
        }));
    }
    if draft.settings.any_host_ports.len() > CHOSEN_MAX {
        let why = format!("at most {CHOSEN_MAX} ports of the mode host can lack a published port");
        return Err(invalid(format!("EndpointSpec: {why}")));
    }
    for bound in draft.settings.compose.iter().flat_map(|compose| &compose.bound_ports) {
        ports.push(json!({
            "containerPort": bound.target,
            "hostIP": bound.address,
            "hostPort": bound.port,
            "protocol": bound.protocol,
        }));
    }
    put(&mut draft.container, "ports", ports);
    Ok(())
}

/// Reads how a service is reached.
pub(super) fn read(source: &TemplateSource<'_>, service: Option<&Service>) -> EndpointSpec {
    let spec = service.and_then(|service| service.spec.as_ref());
    let is_headless = spec.is_some_and(|spec| spec.cluster_ip.as_deref() == Some("None"));
    let mut ports = service.map(published_ports).unwrap_or_default();
    for port in ports.iter_mut().filter(|port| port.name.starts_with(ANY_PREFIX)) {
        port.published_port = 0;
    }
    // The ports on one address are read from the settings.
    let is_unbound =
        |port: &&ContainerPort| port.host_ip.is_none() || source.settings.compose.is_none();
    ports.extend(source.container.ports.iter().flatten().filter(is_unbound).filter_map(host_port));
    ports.extend(source.settings.any_host_ports.iter().map(|target| PublishedPort {
        name: String::new(),
        protocol: target.protocol.to_ascii_lowercase(),
        target_port: target.port,
        published_port: 0,
        publish_mode: HOST.to_owned(),
    }));
    for port in &mut ports {
        if port.name == generated_name(port) {
            port.name.clear();
        }
    }
    EndpointSpec { mode: if is_headless { MODE_DNSRR } else { MODE_VIP }.to_owned(), ports }
}

/// The ports of the mode `host` of a task, with the numbers that its node has chosen.
pub fn task_host_ports(pod: &Pod) -> Vec<PublishedPort> {
    let container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
    let stated = container.into_iter().flat_map(|container| container.ports.iter().flatten());
    let added = task_ports::added(pod);
    let chosen = added.iter().filter(|port| !task_ports::is_ipv6(port));
    stated.chain(chosen).filter_map(host_port).collect()
}

fn host_port(port: &ContainerPort) -> Option<PublishedPort> {
    let published_port = port.host_port.filter(|number| *number != 0)?;
    Some(PublishedPort {
        name: String::new(),
        protocol: port.protocol.as_deref().unwrap_or("TCP").to_ascii_lowercase(),
        target_port: u16::try_from(port.container_port).ok()?,
        published_port: u16::try_from(published_port).ok()?,
        publish_mode: HOST.to_owned(),
    })
}

/// The ports of a Service that are open on all nodes, with their real numbers and names.
pub fn published_ports(service: &Service) -> Vec<PublishedPort> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let published = |port: &ServicePort| {
        let published_port = port.node_port.filter(|number| *number != 0)?;
        let target_port = match &port.target_port {
            Some(IntOrString::Int(number)) => *number,
            _ => port.port,
        };
        Some(PublishedPort {
            name: port.name.clone().unwrap_or_default(),
            protocol: port.protocol.as_deref().unwrap_or("TCP").to_ascii_lowercase(),
            target_port: u16::try_from(target_port).ok()?,
            published_port: u16::try_from(published_port).ok()?,
            publish_mode: INGRESS.to_owned(),
        })
    };
    ports.filter_map(published).collect()
}

/// The ports of the Service. Inside the cluster they have the numbers of the containers, if these
/// are distinct.
fn service_ports(ports: &[&PublishedPort]) -> DockerResult<Vec<Value>> {
    let mut numbers = BTreeSet::new();
    let mut published = BTreeSet::new();
    let mut written = Vec::new();
    for port in ports {
        let protocol = protocol(port)?;
        let PublishedPort { target_port, published_port, .. } = **port;
        if published_port != 0 && !published.insert((protocol, published_port)) {
            let error = invalid("EndpointSpec: duplicate published ports provided");
            return Err(error).in_part(ServicePart::Port(published_port));
        }
        let mut candidates = [target_port, published_port].into_iter().chain(1..=u16::MAX);
        let is_free = |number: &u16| *number != 0 && !numbers.contains(&(protocol, *number));
        let Some(number) = candidates.find(is_free) else {
            return Err(invalid("EndpointSpec: too many published ports"));
        };
        numbers.insert((protocol, number));
        let name = if port.name.is_empty() { generated_name(port) } else { port.name.clone() };
        if !validate::name::dns_label(&name).is_empty() {
            let why = "use lower-case letters, digits and `-`";
            return Err(invalid(format!("EndpointSpec: invalid name {name:?} of a port: {why}")));
        }
        let mut members = Members::new();
        put(&mut members, "name", name);
        put(&mut members, "port", number);
        put(&mut members, "targetPort", target_port);
        put(&mut members, "protocol", protocol);
        put(&mut members, "nodePort", (published_port != 0).then_some(published_port));
        written.push(Value::Object(members));
    }
    Ok(written)
}

/// The name of a port that has none in Docker. Kubernetes needs one if there are several.
fn generated_name(port: &PublishedPort) -> String {
    let protocol = if port.protocol.is_empty() { "tcp" } else { &port.protocol };
    match port.published_port {
        0 => format!("{ANY_PREFIX}{protocol}-{}", port.target_port),
        published => format!("{protocol}-{published}"),
    }
}

fn protocol(port: &PublishedPort) -> DockerResult<&'static str> {
    match port.protocol.as_str() {
        "" | "tcp" => Ok("TCP"),
        "udp" => Ok("UDP"),
        other => Err(DockerError::unsupported(format!(
            "EndpointSpec: the protocol {other:?} is not supported; publish tcp or udp"
        ))),
    }
}
