//! The networks of a service's tasks. They are stored in an annotation of the pods and the Service.

use pontoon_model::names::{
    ANNOTATION_ISOLATED, ANNOTATION_NETWORKS, LABEL_DOCKER_SERVICE, LABEL_HOSTNAME,
};
use pontoon_model::networks::{NETWORKS_MAX, NetworkRequest, parse_requests};
use serde_json::json;

use super::draft::{TemplateDraft, TemplateSource};
use super::references::{ReferenceKind, References};
use super::service::TaskNetwork;
use crate::error::{DockerError, DockerResult, invalid};
use crate::names::{object_name, text};
use crate::networks::builtin;

/// Writes the networks, and returns the annotation for the Service.
pub(super) fn write(
    networks: &[TaskNetwork],
    references: &dyn References,
    draft: &mut TemplateDraft,
) -> DockerResult<Option<String>> {
    if let Some(compose) = draft.settings.compose.as_ref().filter(|it| it.network_of.is_some()) {
        if !networks.is_empty() {
            return Err(invalid("a service in the network of a container cannot be in others"));
        }
        let selector = json!({"matchLabels": {LABEL_DOCKER_SERVICE: compose.network_workload}});
        let term = json!({"labelSelector": selector, "topologyKey": LABEL_HOSTNAME});
        let beside = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        draft.pod.insert("affinity".to_owned(), json!({"podAffinity": beside}));
        // A node that doesn't know the setting must not let traffic bypass a VPN container.
        draft.settings.no_network = true;
    }
    let mut requests = Vec::new();
    for network in networks {
        let target = network.target.as_str();
        if let Some(request) = request(network, references) {
            requests.push(request);
        } else if builtin::HOST.is_swarm(target) {
            draft.pod.insert("hostNetwork".to_owned(), json!(true));
            draft.pod.insert("dnsPolicy".to_owned(), json!("ClusterFirstWithHostNet"));
        } else if builtin::INGRESS.is_swarm(target) {
            let why = "Service cannot be explicitly attached to the ingress network \"ingress\"";
            return Err(invalid(why));
        } else if !builtin::BRIDGE.is_swarm(target) {
            // All tasks can reach external addresses, as over the network `bridge`.
            return Err(DockerError::not_found(format!("network {target} not found")));
        }
    }
    if requests.len() > NETWORKS_MAX {
        let why = format!("a service can be in {NETWORKS_MAX} networks at most");
        return Err(invalid(why));
    }
    if requests.is_empty() {
        return Ok(None);
    }
    if draft.pod.contains_key("hostNetwork") {
        return Err(invalid("a service in the network host cannot be in others"));
    }
    // A fixed address is the task's, and the Service gets another.
    let of_service = text(&requests);
    for (network, address) in draft.settings.compose.iter().flat_map(|compose| &compose.addresses) {
        let name = object_name(network);
        if let Some(request) = requests.iter_mut().find(|request| request.name == name) {
            request.ips = vec![address.to_string()];
        }
    }
    draft.annotations.insert(ANNOTATION_NETWORKS.to_owned(), text(&requests));
    draft.annotations.insert(ANNOTATION_ISOLATED.to_owned(), "true".to_owned());
    Ok(Some(of_service))
}

fn request(network: &TaskNetwork, references: &dyn References) -> Option<NetworkRequest> {
    let found = references.find(ReferenceKind::Network, &network.target)?;
    let aliases = network.aliases.clone();
    Some(NetworkRequest { name: found.object, aliases, ..NetworkRequest::default() })
}

/// Reads the networks of a pod or a template.
pub(super) fn read(source: &TemplateSource<'_>) -> Vec<TaskNetwork> {
    if source.pod.host_network == Some(true) {
        return vec![TaskNetwork { target: builtin::HOST.swarm_id(), aliases: Vec::new() }];
    }
    let requests = source.annotations.get(ANNOTATION_NETWORKS).map(|text| parse_requests(text));
    let requests = requests.and_then(Result::ok).unwrap_or_default();
    let network = |request: NetworkRequest| {
        let namespace = request.namespace.as_deref().unwrap_or(source.namespace);
        let found = source.references.named(ReferenceKind::Network, namespace, &request.name)?;
        Some(TaskNetwork { target: found.id, aliases: request.aliases })
    };
    requests.into_iter().filter_map(network).collect()
}
