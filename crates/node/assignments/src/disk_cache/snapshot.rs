//! The first line of the cache on disk: all that is cached, as one JSON object.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_agent_state::{Assignments, NodeMap};
use pontoon_discovery::dns::CachedDnsRecords;
use pontoon_model::dns_service::is_built_in;
use pontoon_model::load_balancer;
use pontoon_model::names::{
    ANNOTATION_ALIASES, ANNOTATION_ATTACHMENTS, ANNOTATION_CLIENT_ADDRESS, ANNOTATION_DOCKER_NAME,
    ANNOTATION_NETWORKS, LABEL_FROM_LABELS,
};
use pontoon_model::tunnel::TunnelPeers;
use pontoon_routes::gateway::Served;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::other_node;

/// The annotations that `Network`s, published ports and load balancers need.
const ANNOTATIONS: [&str; 6] = [
    ANNOTATION_ALIASES,
    ANNOTATION_ATTACHMENTS,
    ANNOTATION_CLIENT_ADDRESS,
    ANNOTATION_DOCKER_NAME,
    ANNOTATION_NETWORKS,
    load_balancer::ANNOTATION_SOURCE_RANGES,
];

/// The cached part of the [`Assignments`].
#[derive(Serialize, Deserialize)]
struct CachedAssignments {
    #[serde(with = "pontoon_codec::list")]
    nodes: Vec<Arc<Node>>,
    #[serde(with = "pontoon_codec::list")]
    services: Vec<Arc<Service>>,
    #[serde(with = "pontoon_codec::list")]
    slices: Vec<Arc<EndpointSlice>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    system: Option<Arc<Namespace>>,
    #[serde(default, skip_serializing_if = "TunnelPeers::is_empty")]
    tunnel: Arc<TunnelPeers>,
    /// `None` on a node that serves no Ingress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ingress: Option<CachedIngresses>,
}

/// The Ingresses, Gateways and routes that a node serves, and their Secrets.
#[derive(Default, Serialize, Deserialize)]
struct CachedIngresses {
    #[serde(with = "pontoon_codec::list")]
    ingresses: Vec<Arc<Ingress>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    gateways: Vec<Arc<Served>>,
    #[serde(with = "pontoon_codec::list")]
    secrets: Vec<Arc<Secret>>,
}

/// The fields of [`CachedAssignments`].
const ASSIGNMENT_FIELDS: [&str; 6] = ["nodes", "services", "slices", "system", "tunnel", "ingress"];

/// The whole line. The DNS records are a further field beside the assignments:
/// `{"nodes": […], "services": […], "slices": […], "consul": …}`.
#[derive(Serialize)]
struct CacheSnapshot<'a> {
    #[serde(flatten)]
    assignments: CachedAssignments,
    #[serde(flatten)]
    records: &'a CachedDnsRecords,
}

pub(super) fn encode(all: &Assignments, records: &CachedDnsRecords) -> Vec<u8> {
    let snapshot = CacheSnapshot { assignments: CachedAssignments::of(all), records };
    let mut line = serde_json::to_vec(&snapshot).expect("plain data becomes JSON");
    line.push(b'\n');
    line
}

pub(super) fn decode(
    line: &[u8],
    this_node: &str,
) -> serde_json::Result<(Assignments, CachedDnsRecords)> {
    let fields: BTreeMap<&str, &RawValue> = serde_json::from_slice(line)?;
    let domains = fields.into_iter().filter(|(key, _)| !ASSIGNMENT_FIELDS.contains(key));
    let records = domains.map(|(key, records)| (key.to_owned(), records.to_owned()));

    let cached: CachedAssignments = serde_json::from_slice(line)?;
    Ok((cached.into_assignments(this_node), records.collect()))
}

impl CachedAssignments {
    /// Keeps only what DNS and service routing need.
    fn of(all: &Assignments) -> Self {
        Self {
            nodes: all.nodes.values().map(|node| Arc::new(cached_node(node))).collect(),
            services: all
                .services
                .values()
                .map(|service| Arc::new(cached_service(service)))
                .collect(),
            slices: all.slices.values().map(|slice| Arc::new(cached_slice(slice))).collect(),
            system: all.system.clone(),
            tunnel: all.tunnel.clone(),
            ingress: all.has_routes().then(|| CachedIngresses {
                ingresses: all.ingresses.values().cloned().collect(),
                gateways: all.gateways.values().cloned().collect(),
                secrets: all.ingress_secrets.values().cloned().collect(),
            }),
        }
    }

    /// The result is marked as remembered and not as complete: the agent uses it for DNS and
    /// routing, but neither starts nor stops pods because of it.
    fn into_assignments(self, this_node: &str) -> Assignments {
        let nodes: NodeMap = self
            .nodes
            .into_iter()
            .map(|node| (node.metadata.name.clone().unwrap_or_default(), node))
            .collect();
        let key = |meta: &ObjectMeta| {
            (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
        };
        let serves_ingress = self.ingress.is_some();
        let CachedIngresses { ingresses, gateways, secrets } = self.ingress.unwrap_or_default();
        Assignments {
            serves_ingress,
            ingresses: ingresses
                .into_iter()
                .map(|ingress| (key(&ingress.metadata), ingress))
                .collect(),
            gateways: gateways.into_iter().map(|gateway| (gateway.key(), gateway)).collect(),
            ingress_secrets: secrets
                .into_iter()
                .map(|secret| (key(&secret.metadata), secret))
                .collect(),
            remembered: true,
            system: self.system,
            tunnel: self.tunnel,
            node: nodes.get(this_node).cloned(),
            nodes,
            services: self
                .services
                .into_iter()
                .map(|service| (key(&service.metadata), service))
                .collect(),
            slices: self.slices.into_iter().map(|slice| (key(&slice.metadata), slice)).collect(),
            ..Assignments::default()
        }
    }
}

/// This node's own object also says whether it must keep the ports of load balancers closed.
pub(super) fn cached_node(node: &Node) -> Node {
    let mut cached = other_node(node);
    let labels = node.metadata.labels.as_ref();
    if let Some((name, value)) =
        labels.and_then(|all| all.get_key_value(load_balancer::LABEL_EXCLUDED))
    {
        cached.metadata.labels.get_or_insert_default().insert(name.clone(), value.clone());
    }
    cached
}

pub(super) fn cached_service(service: &Service) -> Service {
    Service {
        metadata: ObjectMeta {
            // Labels tell the built-in `kube-dns` and the backends of domains from a user's.
            labels: service
                .metadata
                .labels
                .clone()
                .filter(|labels| is_built_in(service) || labels.contains_key(LABEL_FROM_LABELS)),
            ..object_name(&service.metadata)
        },
        spec: service.spec.clone(),
        status: service.status.clone().filter(|_| {
            load_balancer::is_served(service)
                || load_balancer::foreign_addresses(service).next().is_some()
        }),
    }
}

pub(super) fn cached_slice(slice: &EndpointSlice) -> EndpointSlice {
    EndpointSlice {
        metadata: ObjectMeta {
            labels: slice.metadata.labels.clone(),
            ..object_name(&slice.metadata)
        },
        ..EndpointSlice::clone(slice)
    }
}

/// Metadata with only the namespace, the name, and [`ANNOTATIONS`].
fn object_name(meta: &ObjectMeta) -> ObjectMeta {
    let annotations = meta.annotations.iter().flatten();
    let kept = annotations.filter(|(name, _)| ANNOTATIONS.contains(&name.as_str()));
    let kept: BTreeMap<String, String> =
        kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    ObjectMeta {
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        annotations: Some(kept).filter(|kept| !kept.is_empty()),
        ..ObjectMeta::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_stays_excluded_from_load_balancers() {
        let labels = json!({load_balancer::LABEL_EXCLUDED: "", "disk": "fast"});
        let node = serde_json::from_value(json!({"metadata": {"labels": labels}})).unwrap();
        assert_eq!(
            json!(cached_node(&node).metadata.labels),
            json!({load_balancer::LABEL_EXCLUDED: ""})
        );
    }
}
