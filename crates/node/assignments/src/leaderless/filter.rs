//! Takes the endpoints and load balancers of failed nodes out of the assignments. While the same
//! nodes have failed, only the Services and slices that change are examined again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use pontoon_agent_state::{Assignments, ObjectMap, is_ready, old_and_new};
use pontoon_cluster::node_addresses::NodeAddresses;
use pontoon_model::load_balancer::without_holders;
use pontoon_model::names::{LABEL_NETWORK, LABEL_SERVICE_NAME};

use crate::reboots::NodeNames;

/// What must get no traffic.
#[derive(Default, PartialEq, Eq)]
pub(super) struct FailedNodes {
    without_pods: NodeNames,
    without_daemon: NodeNames,
    dead_addresses: BTreeSet<String>,
}

impl FailedNodes {
    pub(super) fn new(
        all: &Assignments,
        dead: &NodeNames,
        abandoned: &NodeNames,
        rebooted: &NodeNames,
    ) -> Self {
        let addresses =
            dead.iter().filter_map(|name| NodeAddresses::reported(all.nodes.get(name)?));
        Self {
            without_pods: dead | rebooted,
            without_daemon: dead | abandoned,
            dead_addresses: addresses.map(|addresses| addresses.underlay.to_string()).collect(),
        }
    }

    fn has(&self, endpoint: &Endpoint) -> bool {
        match &endpoint.node_name {
            Some(node) => self.without_pods.contains(node),
            // The Service `kubernetes` has the managers' addresses as its endpoints. On a rebooted
            // manager the API server runs again.
            None => endpoint.addresses.iter().any(|address| self.dead_addresses.contains(address)),
        }
    }

    /// The ports for which a slice has a ready endpoint on another node.
    fn served_ports(&self, slice: &EndpointSlice) -> Vec<ServicePortId> {
        let serves = |endpoint: &Endpoint| is_ready(endpoint) && !self.has(endpoint);
        if slice.endpoints.iter().flatten().any(serves) { ports(slice) } else { Vec::new() }
    }

    /// The slice without its dead endpoints, if it has any.
    fn reduce(&self, slice: &EndpointSlice) -> Option<EndpointSlice> {
        let has_dead = slice.endpoints.iter().flatten().any(|endpoint| self.has(endpoint));
        // The members of networks stay: the slices of Services say which of them respond.
        (has_dead && !has_label(slice, LABEL_NETWORK)).then(|| {
            let mut slice = slice.clone();
            slice.endpoints.get_or_insert_default().retain(|endpoint| !self.has(endpoint));
            slice
        })
    }
}

#[derive(Default)]
pub(super) struct FailureFilter {
    failed: FailedNodes,
    /// The assignments from which the other fields follow.
    seen: Arc<Assignments>,
    /// For each port of a Service, how many slices still serve it.
    serving_slices: BTreeMap<ServicePortId, usize>,
    reduced_slices: ObjectMap<EndpointSlice>,
    /// All Services, with new holders of their addresses.
    services: ObjectMap<Service>,
}

impl FailureFilter {
    /// The assignments without the failed nodes. A port that would lose its last endpoint keeps
    /// them all.
    pub(super) fn apply(&mut self, all: Arc<Assignments>, failed: FailedNodes) -> Arc<Assignments> {
        if self.failed != failed {
            *self = Self { failed, ..Self::default() };
        }
        if self.failed == FailedNodes::default() {
            return all;
        }

        self.update_slices(&all);
        self.update_services(&all);
        let mut filtered =
            Assignments { services: self.services.clone(), ..Assignments::clone(&all) };
        self.seen = all;

        let is_served = |port| self.serving_slices.get(&port).is_some_and(|count| *count > 0);
        for (key, slice) in &self.reduced_slices {
            if ports(slice).into_iter().all(is_served) {
                filtered.slices.insert(key.clone(), Arc::clone(slice));
            }
        }
        Arc::new(filtered)
    }

    fn update_slices(&mut self, all: &Assignments) {
        for (key, old, new) in self.seen.slices.diff(&all.slices).map(old_and_new) {
            for port in old.into_iter().flat_map(|slice| self.failed.served_ports(slice)) {
                self.serving_slices.entry(port).and_modify(|count| *count -= 1);
            }
            for port in new.into_iter().flat_map(|slice| self.failed.served_ports(slice)) {
                *self.serving_slices.entry(port).or_default() += 1;
            }
            match new.and_then(|slice| self.failed.reduce(slice)) {
                Some(slice) => self.reduced_slices.insert(key.clone(), Arc::new(slice)),
                None => self.reduced_slices.remove(key),
            };
        }
    }

    /// Moves the addresses of load balancers. All nodes choose the same successor: the next in the
    /// Service's list.
    fn update_services(&mut self, all: &Assignments) {
        for (key, _, new) in self.seen.services.diff(&all.services).map(old_and_new) {
            let Some(service) = new else {
                self.services.remove(key);
                continue;
            };
            let moved = without_holders(service, |node| self.failed.without_daemon.contains(node));
            self.services.insert(key.clone(), moved.map_or_else(|| Arc::clone(service), Arc::new));
        }
    }
}

fn has_label(slice: &EndpointSlice, label: &str) -> bool {
    slice.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(label))
}

/// A service port: namespace and name of the service, name and protocol of the port.
type ServicePortId = [String; 4];

/// The service ports that a slice belongs to. A headless service without ports counts as one port
/// without a name.
fn ports(slice: &EndpointSlice) -> Vec<ServicePortId> {
    let labels = slice.metadata.labels.as_ref();
    let service = labels.and_then(|labels| labels.get(LABEL_SERVICE_NAME));
    let namespace = slice.metadata.namespace.as_ref();
    let port = |name: Option<&String>, protocol: Option<&String>| {
        [namespace, service, name, protocol].map(|text| text.cloned().unwrap_or_default())
    };
    match slice.ports.as_deref().unwrap_or_default() {
        [] => vec![port(None, None)],
        ports => ports.iter().map(|p| port(p.name.as_ref(), p.protocol.as_ref())).collect(),
    }
}
