//! External networks. A plain `docker network create` makes a bridge on one node, but services need
//! an overlay network. So the first stack that uses such a bridge creates an overlay network of
//! that name. It belongs to no stack.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use pontoon_cache::Cache;
use pontoon_compose::{DesiredStack, range_without};
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::networks::{NewNetworkBody, RangeBody, builtin, parse_subnet};
use pontoon_docker_types::spec::{InNamespace, ReferenceKind, References};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::networks::{DRIVER_BRIDGE, DRIVER_OVERLAY, OverlayNetwork};
use pontoon_model::resource::NETWORKS;
use pontoon_model::stack::ContainerEngine;
use pontoon_stack_types::Takeover;

use crate::plan::host_needs::Facts;
use crate::shared::lines::list;

pub(crate) struct SharedNetwork {
    pub name: String,
    pub request: NewNetworkBody,
    /// The unused bridges of Pontoon's engine with this name: their nodes and IDs.
    pub replaced: Vec<(String, String)>,
    /// The containers that stay on a bridge.
    cut_off: Vec<String>,
}

/// The external networks that a bridge could stand for.
pub(crate) fn missing(desired: &DesiredStack, cache: &Cache) -> BTreeSet<String> {
    let existing = InNamespace { cache, namespace: &desired.name.namespace };
    let is_missing = |name: &String| {
        !builtin::is_reserved(name)
            && !desired.has_object(ReferenceKind::Network, &object_name(name))
            && existing.find(ReferenceKind::Network, name).is_none()
    };
    let networks = desired.services.iter().flat_map(|service| &service.spec.networks);
    networks.map(|network| network.target.clone()).filter(is_missing).collect()
}

fn fixed_addresses(desired: &DesiredStack) -> impl Iterator<Item = (&String, &Ipv4Addr)> {
    desired.services.iter().flat_map(|it| &it.spec.container.compose).flat_map(|it| &it.addresses)
}

pub(crate) fn plan(
    desired: &DesiredStack,
    facts: &Facts,
    takeover: Option<&Takeover>,
    cache: &Cache,
) -> Result<Vec<SharedNetwork>, String> {
    let mut planned = Vec::new();
    for name in missing(desired, cache) {
        let all =
            facts.iter().flat_map(|(node, facts)| facts.networks.iter().map(move |it| (node, it)));
        let bridges =
            Vec::from_iter(all.filter(|(_, it)| it.name == name && it.driver == DRIVER_BRIDGE));
        let Some((_, first)) = bridges.first() else { continue };

        let mut request = NewNetworkBody::default();
        request.name.clone_from(&name);
        request.driver = Some(DRIVER_OVERLAY.to_owned());
        request.attachable = true;
        request.internal = first.is_internal;
        let fixed = Vec::from_iter(
            fixed_addresses(desired).filter(|(it, _)| **it == name).map(|(_, it)| *it),
        );
        if let Some(subnet) = first.subnet.as_ref().filter(|_| !fixed.is_empty()) {
            let ip_range =
                parse_subnet(subnet).ok().and_then(|subnet| range_without(subnet, &fixed));
            let range = RangeBody {
                subnet: Some(subnet.clone()),
                ip_range: ip_range.map(|it| it.to_string()),
                ..RangeBody::default()
            };
            request.ipam.get_or_insert_default().config = Some(vec![range]);
        }

        let mut network =
            SharedNetwork { name, request, replaced: Vec::new(), cut_off: Vec::new() };
        for (node, bridge) in bridges {
            let is_unused =
                bridge.engine == ContainerEngine::Pontoon && bridge.containers.is_empty();
            if is_unused && desired.name.namespace == NAMESPACE_DEFAULT {
                network.replaced.push((node.clone(), bridge.id.clone()));
            }
            let stays = |name: &&String| {
                takeover.iter().flat_map(|it| &it.containers).all(|it| it.name != **name)
            };
            network.cut_off.extend(bridge.containers.iter().filter(stays).cloned());
        }
        planned.push(network);
    }
    check_addresses(desired, &planned, cache).map(|()| planned)
}

/// A network keeps its subnet, whatever the file says now.
fn check_addresses(
    desired: &DesiredStack,
    planned: &[SharedNetwork],
    cache: &Cache,
) -> Result<(), String> {
    for (name, address) in fixed_addresses(desired) {
        let key =
            pontoon_cache::Key::new(NETWORKS, Some(&desired.name.namespace), &object_name(name));
        let existing =
            cache.entry(&key).and_then(|it| it.object.typed::<OverlayNetwork>().ok()?.spec.subnet);
        let subnet = existing.or_else(|| {
            planned.iter().find(|it| it.name == *name)?.request.range()?.subnet.clone()
        });
        if let Some(subnet) =
            subnet.filter(|it| parse_subnet(it).is_ok_and(|it| !it.contains(address)))
        {
            return Err(format!(
                "the ipv4_address {address} is not in the subnet {subnet} of the network {name}; \
                 remove the network, and create it with the right subnet"
            ));
        }
    }
    Ok(())
}

impl SharedNetwork {
    pub(crate) fn notice(&self) -> String {
        let text = format!(
            "the network {} is a bridge network, which only works on one node. Stacks use a \
             separate overlay network with the same name",
            self.name
        );
        match self.cut_off.is_empty() {
            true => text,
            false => format!(
                "{text}; to let {} reach those stacks, deploy it as a stack too",
                list(&self.cut_off)
            ),
        }
    }
}
