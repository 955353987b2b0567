//! The additional networks that this node's pods have joined: their members, Services and names.
//! Pure. [`NetworkIndex::update`] returns which of them have changed, at a cost that depends on the
//! changes.

mod joined;
mod objects;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

pub use self::joined::{JoinedNetwork, NetworkService, NetworkServicePort};
use self::joined::{SliceChange, network_service};
use self::objects::{ServiceAttachment, network_of, service_attachments};
use crate::services::{ObjectKey, ObjectMap, ServiceIndex, UnreachableNodes, old_and_new};

/// The joined networks with their ranges, by the namespaces and names of the `Network` objects.
pub type JoinedNetworks = BTreeMap<ObjectKey, Ipv4Net>;

/// The content of the networks that pods of this node have joined.
#[derive(Debug)]
pub struct NetworkIndex {
    /// This node, on which the local backends are.
    node_name: String,
    services: ServiceIndex,
    slices: ObjectMap<EndpointSlice>,
    /// The names of each network's EndpointSlices, which are in its namespace.
    slice_names: BTreeMap<ObjectKey, BTreeSet<String>>,
    /// The Services that are in networks, joined or not, with their attachments.
    attachments: BTreeMap<ObjectKey, Vec<ServiceAttachment>>,
    joined: BTreeMap<ObjectKey, JoinedNetwork>,
}

impl NetworkIndex {
    /// An index without networks for the node with this name.
    pub fn new(node_name: &str) -> Self {
        Self {
            node_name: node_name.to_owned(),
            services: ServiceIndex::default(),
            slices: ObjectMap::new(),
            slice_names: BTreeMap::new(),
            attachments: BTreeMap::new(),
            joined: BTreeMap::new(),
        }
    }

    /// Replaces the objects with the newest ones, and the joined networks. Returns the networks
    /// whose content has changed, including those that were joined or left.
    pub fn update(
        &mut self,
        services: &ObjectMap<Service>,
        slices: &ObjectMap<EndpointSlice>,
        joined: &JoinedNetworks,
    ) -> BTreeSet<ObjectKey> {
        let changed_services = self.services.update(services, slices);
        let mut changed_members = self.update_slices(slices);
        let mut changed_services = self.update_attachments(&changed_services);
        let left = self.joined.keys().filter(|network| !joined.contains_key(*network));
        let mut changed: BTreeSet<ObjectKey> = left.cloned().collect();
        self.joined.retain(|network, _| joined.contains_key(network));
        for (network, subnet) in joined {
            let is_new = !self.joined.contains_key(network);
            if is_new {
                self.joined.insert(network.clone(), JoinedNetwork::new(network, *subnet));
                changed_members.insert(network.clone(), self.all_members(network));
                changed_services.insert(network.clone(), self.all_services(network));
            }
            let members = changed_members.remove(network).unwrap_or_default();
            let services = changed_services.remove(network).unwrap_or_default();
            if self.update_network(network, &members, services) || is_new {
                changed.insert(network.clone());
            }
        }
        changed
    }

    /// See [`ServiceIndex::set_unreachable`].
    pub fn set_unreachable(&mut self, nodes: UnreachableNodes) {
        self.services.set_unreachable(nodes);
    }

    /// The content of a joined network.
    pub fn get(&self, network: &ObjectKey) -> Option<&JoinedNetwork> {
        self.joined.get(network)
    }

    /// Replaces the EndpointSlices. Returns the old and the new ones of each network.
    fn update_slices(
        &mut self,
        slices: &ObjectMap<EndpointSlice>,
    ) -> BTreeMap<ObjectKey, Vec<SliceChange>> {
        let mut changes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for item in self.slices.diff(slices) {
            let ((_, name), old, new) = old_and_new(item);
            if let Some(slice) = old
                && let Some(network) = network_of(slice)
            {
                if let Some(names) = self.slice_names.get_mut(&network) {
                    names.remove(name);
                    if names.is_empty() {
                        self.slice_names.remove(&network);
                    }
                }
                changes.entry(network).or_default().push(SliceChange::removed(name, slice));
            }
            if let Some(slice) = new
                && let Some(network) = network_of(slice)
            {
                self.slice_names.entry(network.clone()).or_default().insert(name.clone());
                changes.entry(network).or_default().push(SliceChange::added(name, slice));
            }
        }
        self.slices = slices.clone();
        changes
    }

    /// Updates the attachments of these Services. Returns those that are or were attached to each
    /// network.
    fn update_attachments(
        &mut self,
        services: &BTreeSet<ObjectKey>,
    ) -> BTreeMap<ObjectKey, BTreeSet<ObjectKey>> {
        let mut changes: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for key in services {
            let new =
                self.services.get(key).map(|endpoints| service_attachments(key, endpoints.service));
            let new = new.unwrap_or_default();
            let old = self.attachments.remove(key).unwrap_or_default();
            for attachment in old.iter().chain(&new) {
                changes.entry(attachment.network.clone()).or_default().insert(key.clone());
            }
            if !new.is_empty() {
                self.attachments.insert(key.clone(), new);
            }
        }
        changes
    }

    /// All members of a network that was just joined.
    fn all_members(&self, network: &ObjectKey) -> Vec<SliceChange> {
        let names = self.slice_names.get(network).into_iter().flatten();
        let slice = |name: &String| {
            let slice = self.slices.get(&(network.0.clone(), name.clone()))?;
            Some(SliceChange::added(name, slice))
        };
        names.filter_map(slice).collect()
    }

    /// All Services in a network that was just joined.
    fn all_services(&self, network: &ObjectKey) -> BTreeSet<ObjectKey> {
        let is_in_network = |attachments: &Vec<ServiceAttachment>| {
            attachments.iter().any(|attachment| attachment.network == *network)
        };
        let services =
            self.attachments.iter().filter(|(_, attachments)| is_in_network(attachments));
        services.map(|(service, _)| service.clone()).collect()
    }

    /// Updates the members and these Services of a joined network, and all Services with members
    /// that have changed. Returns whether that was a change.
    fn update_network(
        &mut self,
        key: &ObjectKey,
        member_changes: &[SliceChange],
        mut services: BTreeSet<ObjectKey>,
    ) -> bool {
        let Some(network) = self.joined.get_mut(key) else { return false };
        let changed_pods = network.update_members(member_changes);
        services.extend(network.services_of(&changed_pods));
        let mut is_changed = !changed_pods.is_empty();
        for service in services {
            let mut attachments = self.attachments.get(&service).into_iter().flatten();
            let attachment = attachments.find(|attachment| attachment.network == *key);
            let endpoints = self.services.get(&service);
            let new = endpoints.zip(attachment).map(|(endpoints, attachment)| {
                network_service(network, attachment, &endpoints, &self.node_name)
            });
            is_changed |= network.set_service(&service, new.map(Arc::new));
        }
        is_changed
    }
}

#[cfg(test)]
mod tests;
