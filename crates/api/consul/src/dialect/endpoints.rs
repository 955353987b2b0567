//! Kubernetes Services in Consul's catalog: each endpoint is a service instance on the node of its
//! pod, with a check for the pod's readiness.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pontoon_model::names::LABEL_SERVICE_NAME;
use pontoon_model::resource::SERVICES;
use pontoon_store::KeyValue;

use super::names;
use super::parsed_records::{ParsedRecords, object};
use crate::cluster::{Check, CheckStatus, Checks, InstancesById, ServiceInstance, StringMap};

/// The relevant fields of a Service.
pub(super) struct ServiceInfo {
    /// The Service's namespace and name in Kubernetes.
    key: (String, String),
    /// The Service's name in Consul's catalog.
    consul_name: String,
    /// The revision at which the Service was created.
    created: u64,
    /// The names of its ports, in the order of the Service.
    ports: Vec<String>,
}

impl ServiceInfo {
    pub(super) fn read(kv: &KeyValue) -> Option<ServiceInfo> {
        let object: Service = object(kv)?;
        let spec = object.spec.unwrap_or_default();
        let key = (object.metadata.namespace?, object.metadata.name?);
        let consul_name = names::service(&key.0, &key.1)?;
        let ports = spec.ports.into_iter().flatten().map(|port| port.name.unwrap_or_default());
        Some(ServiceInfo { key, consul_name, created: kv.create_revision, ports: ports.collect() })
    }
}

/// An EndpointSlice: some or all endpoints of a Service.
pub(super) struct SliceEndpoints {
    /// The key of its Service in the store.
    service: Bytes,
    /// The names and numbers of the ports on which the endpoints listen.
    ports: Vec<(String, u16)>,
    endpoints: Vec<Endpoint>,
    is_ipv6: bool,
    /// The revisions at which the slice was created and last changed.
    created: u64,
    changed: u64,
}

struct Endpoint {
    address: String,
    node: String,
    /// The name of the pod, or the address of an endpoint without a pod.
    pod: String,
    is_ready: bool,
}

impl SliceEndpoints {
    pub(super) fn read(kv: &KeyValue) -> Option<SliceEndpoints> {
        let slice: EndpointSlice = object(kv)?;
        let name = slice.metadata.labels?.remove(LABEL_SERVICE_NAME)?;
        let ports = slice.ports.into_iter().flatten().filter_map(|port| {
            Some((port.name.unwrap_or_default(), u16::try_from(port.port?).ok()?))
        });
        let endpoints = slice.endpoints.into_iter().flatten().filter_map(|endpoint| {
            let address = endpoint.addresses.into_iter().next()?;
            let pod = endpoint.target_ref.and_then(|target| target.name);
            Some(Endpoint {
                // Endpoints outside of the cluster are omitted, since instances belong to nodes.
                node: endpoint.node_name?,
                pod: pod.unwrap_or_else(|| address.clone()),
                // As in Kubernetes, a missing condition means ready.
                is_ready: endpoint.conditions.and_then(|c| c.ready).unwrap_or(true),
                address,
            })
        });
        Some(SliceEndpoints {
            service: Bytes::from(SERVICES.key(slice.metadata.namespace.as_deref(), &name)),
            ports: ports.collect(),
            endpoints: endpoints.collect(),
            is_ipv6: slice.address_type == "IPv6",
            created: kv.create_revision,
            changed: kv.mod_revision,
        })
    }
}

/// The service instances of all nodes. They follow from the records of Services and EndpointSlices.
#[derive(Default)]
pub(super) struct Instances {
    /// The name in Consul, the creation revision and the key in the store of each Service. `a-b` in
    /// `default` and `a` in `b` compete for one name. The oldest Service gets the name, so that no
    /// Service takes over the clients of another.
    names: BTreeSet<(String, u64, Bytes)>,
    /// Only the names.
    pub(super) service_names: OrdSet<String>,
    /// The keys in the store of each Service and its slices.
    slices: BTreeSet<(Bytes, Bytes)>,
    /// The instances of each Service, by its key: their nodes and lower-case ids.
    by_service: BTreeMap<Bytes, Vec<(String, String)>>,
    /// The instances on each node, with their readiness checks.
    by_node: BTreeMap<String, (InstancesById, Checks)>,
}

impl Instances {
    /// The instances on a node with their readiness checks.
    pub(super) fn on_node(&self, node: &str) -> (InstancesById, Checks) {
        self.by_node.get(node).cloned().unwrap_or_default()
    }

    /// Applies what has changed in the records. Returns the nodes whose instances may have changed.
    pub(super) fn update(
        &mut self,
        services: &mut ParsedRecords<ServiceInfo>,
        slices: &mut ParsedRecords<SliceEndpoints>,
    ) -> BTreeSet<String> {
        // The keys of the Services whose instances may have changed.
        let mut affected = BTreeSet::new();
        for (key, old) in services.take_changes() {
            let new = services.get(&key);
            if let Some(old) = &old {
                self.names.remove(&(old.consul_name.clone(), old.created, key.clone()));
            }
            if let Some(new) = new {
                self.names.insert((new.consul_name.clone(), new.created, key.clone()));
            }
            // Another Service may get the name, or lose it.
            for name in old.iter().chain(new).map(|service| &service.consul_name) {
                affected.extend(self.services_with_name(name).cloned());
                if self.services_with_name(name).next().is_none() {
                    self.service_names.remove(name);
                } else if !self.service_names.contains(name) {
                    self.service_names.insert(name.clone());
                }
            }
            affected.insert(key);
        }
        for (key, old) in slices.take_changes() {
            if let Some(old) = old {
                self.slices.remove(&(old.service.clone(), key.clone()));
                affected.insert(old.service);
            }
            if let Some(new) = slices.get(&key) {
                self.slices.insert((new.service.clone(), key));
                affected.insert(new.service.clone());
            }
        }
        let mut nodes = BTreeSet::new();
        for service in &affected {
            nodes.extend(self.nodes_of(service).cloned());
            self.rebuild(service, services, slices);
            nodes.extend(self.nodes_of(service).cloned());
        }
        nodes
    }

    /// The keys of the Services with this name in Consul, the oldest first.
    fn services_with_name(&self, name: &str) -> impl Iterator<Item = &Bytes> {
        let found = self.names.range((name.to_owned(), 0, Bytes::new())..);
        found.take_while(move |(found_name, ..)| found_name == name).map(|(.., key)| key)
    }

    /// The nodes with instances of the Service with this key.
    fn nodes_of(&self, service: &Bytes) -> impl Iterator<Item = &String> {
        self.by_service.get(service).into_iter().flatten().map(|(node, _)| node)
    }

    /// Removes the instances of the Service with this key, and creates them from the current
    /// records.
    fn rebuild(
        &mut self,
        key: &Bytes,
        services: &ParsedRecords<ServiceInfo>,
        slices: &ParsedRecords<SliceEndpoints>,
    ) {
        for (node, id) in self.by_service.remove(key).into_iter().flatten() {
            if let Some((services, checks)) = self.by_node.get_mut(&node) {
                services.remove(&id);
                checks.remove(&check_id(&id));
                if services.is_empty() {
                    self.by_node.remove(&node);
                }
            }
        }
        let Some(service) = services.get(key) else { return };
        let owner_of_name = self.services_with_name(&service.consul_name).next();
        if owner_of_name != Some(key) {
            return;
        }
        let mut instances = Vec::new();
        let service_slices = self.slices.range((key.clone(), Bytes::new())..);
        let service_slices = service_slices.take_while(|(service, _)| service == key);
        let mut service_slices =
            Vec::from_iter(service_slices.filter_map(|(_, it)| slices.get(it)));
        // An instance has one address. With dual stack, that is the pod's IPv4 one.
        service_slices.sort_by_key(|slice| slice.is_ipv6);
        for slice in service_slices {
            for endpoint in &slice.endpoints {
                let (instance, check) = instance(service, slice, endpoint);
                let (services, checks) = self.by_node.entry(endpoint.node.clone()).or_default();
                let id = instance.id.to_ascii_lowercase();
                // Two slices may have the same endpoint for a moment.
                if !services.contains_key(&id) {
                    services.insert(id.clone(), Arc::new(instance));
                    checks.insert(Arc::new(check));
                    instances.push((endpoint.node.clone(), id));
                }
            }
        }
        self.by_service.insert(key.clone(), instances);
    }
}

/// The service instance of an endpoint, with its readiness check.
fn instance(
    service: &ServiceInfo,
    slice: &SliceEndpoints,
    endpoint: &Endpoint,
) -> (ServiceInstance, Check) {
    let (namespace, name) = &service.key;
    let numbered_port = |port_name: &String| slice.ports.iter().find(|(name, _)| name == port_name);
    // An instance has one port in Consul: the Service's first one that the slice has, too.
    let main_port = service.ports.iter().find_map(numbered_port).or(slice.ports.first());
    let id = format!("{namespace}/{name}/{}", endpoint.pod);
    // As `consul-k8s` sets them when it syncs Services.
    let origin = [("external-source", "kubernetes"), ("external-k8s-ns", namespace.as_str())];
    let mut meta: StringMap =
        origin.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let named = slice.ports.iter().filter(|(name, _)| !name.is_empty());
    meta.extend(named.map(|(name, number)| (format!("port-{name}"), number.to_string())));
    let check = check(&id, slice, endpoint);
    let instance = ServiceInstance {
        id,
        name: service.consul_name.clone(),
        address: endpoint.address.clone(),
        port: main_port.map_or(0, |(_, number)| *number),
        meta,
        create_index: slice.created,
        modify_index: slice.changed,
        ..ServiceInstance::default()
    };
    (instance, check)
}

/// The id of the readiness check of an instance.
fn check_id(service_id: &str) -> String {
    format!("{service_id}/ready")
}

/// The readiness check of an instance.
fn check(service_id: &str, slice: &SliceEndpoints, endpoint: &Endpoint) -> Check {
    let (status, word) = match endpoint.is_ready {
        true => (CheckStatus::Passing, "ready"),
        false => (CheckStatus::Critical, "not ready"),
    };
    Check {
        id: check_id(service_id),
        name: "Pod Readiness".to_owned(),
        status,
        output: format!("{} is {word}", endpoint.pod),
        service_id: service_id.to_owned(),
        create_index: slice.created,
        modify_index: slice.changed,
        ..Check::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::record;
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    /// The instances of these Services and slices.
    fn instances<const N: usize, const M: usize>(
        services: [ServiceInfo; N],
        slices: [SliceEndpoints; M],
    ) -> Instances {
        let mut instances = Instances::default();
        let (mut all_services, mut all_slices) = records();
        for service in services {
            let (namespace, name) = &service.key;
            all_services.set(SERVICES.key(Some(namespace), name).into(), Some(service));
        }
        for (key, slice) in slices.into_iter().enumerate() {
            all_slices.set(key.to_string().into(), Some(slice));
        }
        instances.update(&mut all_services, &mut all_slices);
        instances
    }

    fn records() -> (ParsedRecords<ServiceInfo>, ParsedRecords<SliceEndpoints>) {
        let services = ParsedRecords::new(String::new(), ServiceInfo::read);
        (services, ParsedRecords::new(String::new(), SliceEndpoints::read))
    }

    /// A Service that was created at this revision.
    fn service(namespace: &str, name: &str, created: u64) -> ServiceInfo {
        let body = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": { "name": name, "namespace": namespace },
            "spec": { "ports": [{ "name": "http", "port": 80 }, { "name": "admin", "port": 81 }] },
        });
        ServiceInfo::read(&record(body.to_string(), created)).unwrap()
    }

    fn slice(namespace: &str, service: &str, endpoints: &Value) -> SliceEndpoints {
        let body = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {
                "name": "s", "namespace": namespace, "labels": { LABEL_SERVICE_NAME: service },
            },
            "ports": [{ "name": "admin", "port": 9001 }, { "name": "http", "port": 9000 }],
            "endpoints": endpoints,
        });
        SliceEndpoints::read(&record(body.to_string(), 7)).unwrap()
    }

    /// An endpoint on the node `n`.
    fn endpoint(pod: &str, ready: bool) -> Value {
        json!({
            "addresses": ["10.244.0.9"], "nodeName": "n", "conditions": { "ready": ready },
            "targetRef": { "kind": "Pod", "name": pod },
        })
    }

    #[test]
    fn endpoints_become_instances() {
        let outside = json!({ "addresses": ["192.0.2.1"] });
        let slice = slice("default", "web", &json!([endpoint("p", false), outside]));
        let all = instances([service("default", "web", 1)], [slice]);
        assert_eq!(all.by_node.len(), 1, "endpoints outside of the cluster are omitted");
        let (services, checks) = all.on_node("n");
        let (service, check) = (&services["default/web/p"], checks.into_iter().next().unwrap());
        assert_eq!(
            (service.name.as_str(), service.address.as_str(), service.port),
            ("web", "10.244.0.9", 9000)
        );
        assert_eq!(service.meta["port-admin"], "9001");
        assert_eq!(
            (check.status, check.output.as_str()),
            (CheckStatus::Critical, "p is not ready")
        );
        assert_eq!(check.service_id, service.id);
    }

    #[test]
    fn empty_slices_have_no_instances() {
        let body = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": { "name": "s", "namespace": "default", "labels": { LABEL_SERVICE_NAME: "web" } },
            "endpoints": [], "ports": [],
        });
        let empty = SliceEndpoints::read(&record(body.to_string(), 7)).unwrap();
        assert!(instances([service("default", "web", 1)], [empty]).by_node.is_empty());
    }

    #[test]
    fn the_oldest_service_keeps_its_name() {
        // The ids of the instances if the two Services were created at these revisions.
        let ids = |created_in_default, created_in_b| {
            let slices = [
                slice("default", "a-b", &json!([endpoint("p", true)])),
                slice("b", "a", &json!([endpoint("q", true)])),
            ];
            let services =
                [service("default", "a-b", created_in_default), service("b", "a", created_in_b)];
            let all = instances(services, slices);
            all.on_node("n").0.keys().cloned().collect::<Vec<_>>()
        };
        assert_eq!(ids(1, 2), ["default/a-b/p"]);
        assert_eq!(ids(2, 1), ["b/a/q"]);
    }

    proptest! {
        #[test]
        fn incremental_updates_equal_a_full_rebuild(
            changes in prop::collection::vec((0..4_usize, 0..4_u64, any::<bool>()), 1..30),
        ) {
            // Two Services that compete for a name, and a slice of each. `which` is one of these
            // four records. A change with the number 0 deletes it. Otherwise the number is the
            // revision at which the Service was created, or one more than the pods of the slice.
            let names = [("default", "a-b"), ("b", "a")];
            let (mut services, mut slices) = records();
            let mut instances = Instances::default();
            for (which, number, ready) in changes {
                let (namespace, name) = names[which % 2];
                let key = SERVICES.key(Some(namespace), name);
                if which < 2 {
                    services.set(key.into(), (number > 0).then(|| service(namespace, name, number)));
                } else {
                    let pods: Vec<_> = (1..number).map(|pod| endpoint(&pod.to_string(), ready)).collect();
                    let slice = (number > 0).then(|| slice(namespace, name, &json!(pods)));
                    slices.set(format!("slice of {key}").into(), slice);
                }
                instances.update(&mut services, &mut slices);
            }
            let mut rebuilt = Instances::default();
            for key in names.map(|(namespace, name)| SERVICES.key(Some(namespace), name)) {
                // All records count as new.
                services.touch(key.clone().into());
                slices.touch(format!("slice of {key}").into());
            }
            rebuilt.update(&mut services, &mut slices);
            prop_assert_eq!(instances.by_node, rebuilt.by_node);
        }
    }
}
