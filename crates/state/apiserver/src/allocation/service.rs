//! Admission of Services: allocates their cluster IPs and node ports.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use pontoon_ip_family::Ipv6Prefix;
use pontoon_model::names;
use pontoon_model::resource::{NODES, SERVICES};
use pontoon_model::settings::{LOAD_BALANCER_POOL, ipv6_prefix};
use pontoon_model::status::Status;
use pontoon_model::validate::FieldError;
use serde_json::{Map, Value, json};

use crate::allocation::external_ips::admit_external_ips;
use crate::allocation::networks::{self};
use crate::allocation::ranges::ServiceRanges;
use crate::allocation::{
    ADDRESS_PREFIX, Allocation, AllocationChanges, PORT_PREFIX, address_candidates, families,
    first_free, protocol, settings,
};
use crate::clock;
use crate::error::{invalid_value, reject_invalid};
use crate::storage::Storage;

type Spec = Map<String, Value>;

fn text<'s>(spec: &'s Spec, field: &str) -> &'s str {
    spec.get(field).and_then(Value::as_str).unwrap_or_default()
}

fn needs_address(spec: &Spec) -> bool {
    text(spec, "type") != "ExternalName" && text(spec, "clusterIP") != "None"
}

fn needs_node_ports(spec: &Spec) -> bool {
    match text(spec, "type") {
        "NodePort" => true,
        "LoadBalancer" => spec.get("allocateLoadBalancerNodePorts") != Some(&Value::Bool(false)),
        _ => false,
    }
}

/// The node port of one of a service's ports, if it has one.
fn node_port(port: &Value) -> Option<u16> {
    let number = port.get("nodePort")?.as_u64()?;
    u16::try_from(number).ok().filter(|n| *n != 0)
}

/// Copies the allocated cluster IP and node ports to an update that does not mention them.
pub(crate) fn keep_allocations(new: &mut Value, old: &Value) {
    let (Some(new), Some(old)) = (
        new.get_mut("spec").and_then(Value::as_object_mut),
        old.get("spec").and_then(Value::as_object),
    ) else {
        return;
    };
    clear_obsolete_fields(new, old);
    let has_address = |spec: &Spec| text(spec, "type") != "ExternalName";
    if text(new, "clusterIP").is_empty() && has_address(new) && has_address(old) {
        for field in ["clusterIP", "clusterIPs"] {
            if let Some(value) = old.get(field) {
                new.insert(field.to_owned(), value.clone());
            }
        }
        let count = new.get("ipFamilies").and_then(Value::as_array).map_or(1, Vec::len);
        if let Some(Value::Array(addresses)) = new.get_mut("clusterIPs") {
            addresses.truncate(count.max(1));
        }
    }
    let old_ports = old.get("ports").and_then(Value::as_array).cloned().unwrap_or_default();
    let has_node_ports = needs_node_ports(new);
    let Some(Value::Array(ports)) = new.get_mut("ports") else { return };
    for port in ports.iter_mut().filter(|p| p.is_object()) {
        if !has_node_ports {
            // After a change of the type the client may send the old node ports back. Others stay
            // for validation to reject.
            let number = node_port(port);
            if number.is_some()
                && old_ports.iter().any(|old_port| node_port(old_port) == number)
                && let Some(map) = port.as_object_mut()
            {
                map.remove("nodePort");
            }
        } else if node_port(port).is_none() {
            let is_same_port = |old_port: &&Value| {
                ["port", "protocol"].iter().all(|field| old_port.get(field) == port.get(field))
            };
            if let Some(number) = old_ports.iter().find(is_same_port).and_then(node_port) {
                port["nodePort"] = json!(number);
            }
        }
    }
}

/// After a change of the type, removes the fields that the new type does not have, unless the
/// client changed them: then validation rejects them.
fn clear_obsolete_fields(new: &mut Spec, old: &Spec) {
    let new_type = text(new, "type").to_owned();
    if new_type == text(old, "type") {
        return;
    }
    // Each item is a group of fields that are only removed together.
    let mut obsolete: Vec<&[&str]> = Vec::new();
    if new_type == "ExternalName" {
        obsolete.extend([&["clusterIP", "clusterIPs"][..], &["ipFamilies"], &["ipFamilyPolicy"]]);
        obsolete.push(&["internalTrafficPolicy"]);
    }
    let external_ips = new.get("externalIPs").and_then(Value::as_array);
    let has_external_ips = external_ips.is_some_and(|all| !all.is_empty());
    if !matches!(new_type.as_str(), "NodePort" | "LoadBalancer") && !has_external_ips {
        obsolete.push(&["externalTrafficPolicy"]);
    }
    if new_type != "LoadBalancer" {
        obsolete.extend([&["allocateLoadBalancerNodePorts"][..], &["loadBalancerClass"]]);
    }
    for fields in obsolete {
        let is_unchanged = |field: &&str| {
            new.get(*field).is_none_or(|v| v.is_null() || old.get(*field) == Some(v))
        };
        if fields.iter().all(is_unchanged) {
            fields.iter().for_each(|field| drop(new.remove(*field)));
        }
    }
}

/// Allocates the cluster IPs and node ports of Services.
#[derive(Clone, Copy)]
pub(crate) struct ServiceAllocator<'s> {
    pub(crate) storage: &'s Storage,
    pub(crate) ranges: &'s ServiceRanges,
}

impl ServiceAllocator<'_> {
    /// The cluster IP and the node ports in a service.
    pub(crate) fn allocations_of(&self, service: &Value) -> BTreeSet<Allocation> {
        let Some(spec) = service["spec"].as_object() else { return BTreeSet::new() };
        let address = families::allocated_address(spec).map(Allocation::Address);
        let ports = spec.get("ports").and_then(Value::as_array).into_iter().flatten();
        address.into_iter().chain(ports.filter_map(|port| self.port_allocation(port))).collect()
    }

    /// The node port of one of a service's ports, if it has one.
    fn port_allocation(&self, port: &Value) -> Option<Allocation> {
        Some(Allocation::NodePort(node_port(port)?, protocol(port)))
    }

    /// Allocates the cluster IP and node ports that the Service lacks, and returns the changes to
    /// write. `old` is the stored Service that `new` replaces, if any.
    pub(crate) async fn allocate(
        &self,
        name: &str,
        new: &mut Value,
        old: Option<&Value>,
    ) -> Result<AllocationChanges, Status> {
        let old_allocations = old.map(|old| self.allocations_of(old)).unwrap_or_default();
        let namespace = new.pointer("/metadata/namespace").and_then(Value::as_str);
        let is_api_service =
            (namespace, name) == (Some(names::NAMESPACE_DEFAULT), names::API_SERVICE);
        let any_port = new["metadata"]["annotations"][names::ANNOTATION_ANY_PORT] == "true";
        admit_external_ips(self.storage, self.ranges, name, new, old).await?;
        if let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut) {
            let prefix = self.admit_families(name, spec, old).await?;
            let address = self.check_address(spec, &old_allocations, is_api_service);
            let ports = self.check_node_ports(spec, &old_allocations, any_port);
            reject_invalid(SERVICES, name, address.into_iter().chain(ports).collect())?;
            self.allocate_address(name, spec, prefix).await?;
            self.allocate_ports(spec, &old_allocations).await?;
        }
        Ok(AllocationChanges::between(&old_allocations, &self.allocations_of(new)))
    }

    /// Settles the Service's families. Returns the cluster's prefix, if the Service needs it.
    async fn admit_families(
        &self,
        name: &str,
        spec: &mut Spec,
        old: Option<&Value>,
    ) -> Result<Option<Ipv6Prefix>, Status> {
        if !families::wants_ipv6(spec) {
            return Ok(None);
        }

        let settings = settings(self.storage).await?;
        let prefix = ipv6_prefix(Some(&settings));
        let has_pool = !LOAD_BALANCER_POOL.ranges(Some(&settings)).is_empty();
        let admitted =
            families::complete(spec, old.and_then(|old| old["spec"].as_object()), prefix)
                .and_then(|()| families::check_ipv4_only(spec, has_pool));
        reject_invalid(SERVICES, name, admitted.err().into_iter().collect()).map(|()| prefix)
    }

    async fn allocate_address(
        &self,
        name: &str,
        spec: &mut Spec,
        prefix: Option<Ipv6Prefix>,
    ) -> Result<(), Status> {
        if text(spec, "type") == "ExternalName" {
            spec.remove("clusterIP");
            spec.remove("clusterIPs");
            return Ok(());
        }
        if !needs_address(spec) {
            spec.insert("clusterIPs".to_owned(), json!(["None"]));
            return Ok(());
        }

        let address = match families::allocated_address(spec) {
            Some(address) => address,
            None => self.free_address().await?.ok_or_else(range_exhausted)?,
        };
        let written = families::set_addresses(spec, address, prefix);
        reject_invalid(SERVICES, name, written.err().into_iter().collect())
    }

    async fn allocate_ports(
        &self,
        spec: &mut Spec,
        old_allocations: &BTreeSet<Allocation>,
    ) -> Result<(), Status> {
        if !needs_node_ports(spec) {
            return Ok(());
        }
        let Some(Value::Array(ports)) = spec.get_mut("ports") else { return Ok(()) };
        let mut used: BTreeSet<u16> = ports.iter().filter_map(node_port).collect();
        used.extend(old_allocations.iter().filter_map(|allocation| match allocation {
            Allocation::NodePort(number, _) => Some(*number),
            _ => None,
        }));
        for port in ports.iter_mut().filter(|p| p.is_object()) {
            if node_port(port).is_none() {
                let number =
                    self.free_port(protocol(port), &used).await?.ok_or_else(range_exhausted)?;
                used.insert(number);
                port["nodePort"] = json!(number);
            }
        }
        Ok(())
    }

    /// A free cluster IP, as far as this member knows.
    async fn free_address(&self) -> Result<Option<Ipv4Addr>, Status> {
        let candidates = address_candidates(&self.ranges.service_cidr, clock::random());
        first_free(self.storage, ADDRESS_PREFIX, candidates, Allocation::Address).await
    }

    /// A free node port for this protocol, as far as this member knows, that is not in `used`
    /// either: those that the service has, or is about to get.
    async fn free_port(
        &self,
        protocol: &'static str,
        used: &BTreeSet<u16>,
    ) -> Result<Option<u16>, Status> {
        let (first, last) = self.ranges.node_ports;
        let count = u64::from(last.saturating_sub(first)) + 1;
        let start = clock::random() % count;
        // All ports of the range, beginning at a random one.
        let port = |i: u64| first + u16::try_from((start + i) % count).unwrap_or(0);
        let is_used = |port: &u16| {
            used.contains(port)
                || self.ranges.listeners.iter().any(|listener| listener.port == *port)
        };
        let candidates = (0..count).map(port).filter(|port| !is_used(port));
        first_free(self.storage, PORT_PREFIX, candidates, |port| {
            Allocation::NodePort(port, protocol)
        })
        .await
    }

    /// Checks that a requested address is in the range, and not reserved for the API's Service.
    fn check_address(
        &self,
        spec: &Spec,
        old_allocations: &BTreeSet<Allocation>,
        is_api_service: bool,
    ) -> Option<FieldError> {
        let range = self.ranges.service_cidr;
        let address = families::allocated_address(spec)?;
        if old_allocations.contains(&Allocation::Address(address)) {
            return None;
        }
        let is_unusable = address == range.network() || address == range.broadcast();
        let why = if !range.contains(&address) || is_unusable {
            format!(
                "failed to allocate IP {address}: the provided IP ({address}) is not in the valid range. The range of valid IPs is {range}"
            )
        } else if address == names::api_address(range.network()) && !is_api_service {
            format!(
                "failed to allocate IP {address}: it is reserved for the service {} in the namespace {}",
                names::API_SERVICE,
                names::NAMESPACE_DEFAULT
            )
        } else {
            return None;
        };
        Some(invalid_value("spec.clusterIPs", &format!("[\"{address}\"]"), &why))
    }

    /// Checks requested node ports: they are in the range, or any that the cluster does not use
    /// itself.
    fn check_node_ports(
        &self,
        spec: &Spec,
        old_allocations: &BTreeSet<Allocation>,
        any_port: bool,
    ) -> Vec<FieldError> {
        let (first, last) = self.ranges.node_ports;
        let ports = spec.get("ports").and_then(Value::as_array).into_iter().flatten();
        let mut errors = Vec::new();
        for (i, port) in ports.enumerate() {
            let is_old =
                self.port_allocation(port).is_some_and(|new| old_allocations.contains(&new));
            let Some(number) = node_port(port).filter(|_| !is_old) else { continue };
            let why = if !any_port && !(first..=last).contains(&number) {
                format!(
                    "provided port is not in the valid range. The range of valid ports is {first}-{last}; a Service with the annotation {}=true can have others",
                    names::ANNOTATION_ANY_PORT
                )
            } else if let Some(listener) = self.ranges.listener(number, protocol(port)) {
                format!("provided port is used by the cluster itself, for {}", listener.purpose)
            } else {
                continue;
            };
            let field = format!("spec.ports[{i}].nodePort");
            errors.push(invalid_value(&field, &number.to_string(), &why));
        }
        errors
    }
}

fn range_exhausted() -> Status {
    Status::service_unavailable(
        "all cluster IPs or all node ports of the configured range are allocated",
    )
}

/// The error when a requested address, port or range is allocated to another object.
pub(crate) fn already_allocated(name: &str, service: &Value, allocation: Allocation) -> Status {
    let invalid_value = match allocation {
        Allocation::Address(address) => {
            let why = format!("failed to allocate IP {address}: provided IP is already allocated");
            invalid_value("spec.clusterIPs", &format!("[\"{address}\"]"), &why)
        }
        Allocation::NodePort(number, allocated) => {
            let is_meant =
                |port: &Value| node_port(port) == Some(number) && allocated == protocol(port);
            let ports = service.pointer("/spec/ports").and_then(Value::as_array);
            let index = ports.and_then(|ports| ports.iter().position(is_meant));
            let field = format!("spec.ports[{}].nodePort", index.unwrap_or(0));
            invalid_value(&field, &number.to_string(), "provided port is already allocated")
        }
        Allocation::Member(_, address) => {
            let why = "another pod or Service has this address in the network";
            invalid_value(networks::FIELD, &format!("\"{address}\""), why)
        }
        Allocation::PodRange(range) => {
            let why = "another node has this range";
            let error = invalid_value("spec.podCIDR", &format!("\"{range}\""), why);
            return Status::invalid(NODES, name, vec![error.into()]);
        }
    };
    Status::invalid(SERVICES, name, vec![invalid_value.into()])
}
