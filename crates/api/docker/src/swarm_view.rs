//! Shows the engine the node's membership and the cluster's networks.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pontoon_cache::Cache;
use pontoon_docker_swarm::{ClusterAccess, SwarmState};
use pontoon_docker_types::error::HostFuture;
use pontoon_docker_types::networks::builtin;
use pontoon_engine::networks::KnownNetwork;
use pontoon_engine::{ClusterView, MemberState, Membership};
use pontoon_model::object::Object;
use pontoon_model::resource::NETWORKS;

use crate::host::{DockerHost, OwnNetworkRequest};

pub(crate) struct SwarmView(pub Arc<dyn DockerHost>);

impl ClusterView for SwarmView {
    fn membership(&self) -> Membership {
        let swarm = self.0.swarm_membership();
        let state = match swarm.state {
            SwarmState::Inactive => MemberState::Alone,
            SwarmState::Pending | SwarmState::Error => MemberState::Unsettled,
            SwarmState::Active => MemberState::Running,
        };
        let address = swarm.address.map(|address| address.ip());
        Membership { state, node_id: swarm.node_id(), address }
    }

    fn networks<'a>(&'a self, node: &'a str) -> HostFuture<'a, Vec<KnownNetwork>> {
        Box::pin(async move {
            let membership = self.0.swarm_membership();
            match membership.state {
                SwarmState::Inactive => Ok(Vec::new()),
                SwarmState::Active if !membership.is_manager => {
                    let listed = self.0.request_networks(OwnNetworkRequest::List).await?;
                    let objects =
                        listed.into_iter().map(|value| Object::from_value(NETWORKS, value, 0));
                    let networks = objects.flatten().filter_map(|object| KnownNetwork::of(&object));
                    Ok(networks.chain([KnownNetwork::built_in(builtin::INGRESS, None)]).collect())
                }
                _ => Ok(of_manager(&self.0.cluster().await?, node)),
            }
        })
    }
}

fn of_manager(access: &ClusterAccess, node: &str) -> Vec<KnownNetwork> {
    let service_range = access.objects.config().service_cidr.to_string();
    let cache = access.view.read();
    let mut networks: Vec<KnownNetwork> =
        usable(&cache, node).filter_map(KnownNetwork::of).collect();
    let node_object = cache.get::<Node>(None, node);
    let created = node_object.and_then(|node| node.metadata.creation_timestamp.as_ref());
    let created = created.map(|time| time.0);
    let pod_range = node_object.and_then(|node| node.spec.as_ref()?.pod_cidr.as_ref());
    networks.extend(builtin::LOCAL.map(|network| {
        let subnet = pod_range.filter(|_| network.driver == "bridge").cloned();
        KnownNetwork::built_in(network, Some(node)).with(subnet, created)
    }));
    let ingress = KnownNetwork::built_in(builtin::INGRESS, None);
    networks.push(ingress.with(Some(service_range), created));
    networks
}

/// The networks that containers of a node can join.
pub(crate) fn usable<'c>(cache: &'c Cache, node: &'c str) -> impl Iterator<Item = &'c Object> {
    let objects = cache.entries(NETWORKS, None).map(|(_, entry)| &entry.object);
    objects.filter(move |object| {
        let of_network = object.field("spec.nodeName");
        of_network.is_empty() || of_network == node
    })
}
