//! The pods behind a Service, for requests that a manager sends to them itself: those that clients
//! proxy, and the calls of webhooks.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;
use pontoon_model::pod_state::PodPhase;
use pontoon_model::resource::{ENDPOINTS, PODS, Resource, SERVICES};
use pontoon_model::status::Status;
use pontoon_store::Read;
use serde_json::Value;

use crate::error::object_error;
use crate::objects::Objects;
use crate::storage::Storage;

/// Whether a pod on the named node, in its host's network or not, can have an address.
pub type AddressCheck<'c> = &'c (dyn Fn(&str, bool, IpAddr) -> bool + Sync);

/// The ready endpoints of a Service's port, beginning with another one each time.
pub struct ServiceBackends<'a> {
    storage: &'a Storage,
    namespace: &'a str,
    service: &'a str,
    read: Read,
    remaining: Vec<Backend>,
}

/// An address, and the pod to which it belongs according to the Endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Backend {
    address: SocketAddr,
    pod: String,
}

impl Objects {
    /// The backends of a Service's port, which is a number or a name.
    pub fn service_backends<'a>(
        &'a self,
        namespace: &'a str,
        service: &'a str,
        port: &'a str,
    ) -> BoxFuture<'a, Result<ServiceBackends<'a>, Status>> {
        Box::pin(ServiceBackends::find(&self.storage, namespace, service, port, Read::Linearizable))
    }

    /// The same from this member's copy of the state, which may be behind.
    pub fn local_service_backends<'a>(
        &'a self,
        namespace: &'a str,
        service: &'a str,
        port: &'a str,
    ) -> BoxFuture<'a, Result<ServiceBackends<'a>, Status>> {
        Box::pin(ServiceBackends::find(&self.storage, namespace, service, port, Read::Local))
    }
}

impl<'a> ServiceBackends<'a> {
    async fn find(
        storage: &'a Storage,
        namespace: &'a str,
        service: &'a str,
        port: &str,
        read: Read,
    ) -> Result<Self, Status> {
        static TURN: AtomicUsize = AtomicUsize::new(0);
        let mut found = Self { storage, namespace, service, read, remaining: Vec::new() };
        let port = port_name(&found.get(SERVICES, service).await?, service, port)?;
        found.remaining = match found.get(ENDPOINTS, service).await {
            Ok(endpoints) => backends(&endpoints, &port),
            Err(status) if status.is_not_found() => Vec::new(),
            Err(status) => return Err(status),
        };
        let first = TURN.fetch_add(1, Ordering::Relaxed).checked_rem(found.remaining.len());
        found.remaining.rotate_left(first.unwrap_or_default());
        Ok(found)
    }

    /// The address of the next pod.
    ///
    /// # Errors
    /// 503 if there is none, and those of [`pod_address`].
    pub fn next<'n>(
        &'n mut self,
        check: AddressCheck<'n>,
    ) -> BoxFuture<'n, Result<SocketAddr, Status>> {
        Box::pin(async move {
            while let Some(Backend { address, pod }) = self.remaining.pop() {
                // An endpoint with another address than its pod could be any host.
                let pod = self.get(PODS, &pod).await.unwrap_or_default();
                if reported_address(&pod) == Some(address.ip()) {
                    return pod_address(&pod, check).map(|_| address);
                }
            }
            let name = self.service;
            Err(Status::service_unavailable(format!(
                "no endpoints available for service \"{name}\""
            )))
        })
    }

    /// Whether there is no other endpoint to try.
    pub fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    async fn get(&self, resource: &'static Resource, name: &str) -> Result<Value, Status> {
        let object = self.storage.load(resource, Some(self.namespace), name, self.read).await?;
        object.value().map_err(|error| object_error(&error))
    }
}

/// The address of a pod.
///
/// # Errors
/// If it has none, or one that it cannot have. Nodes report the addresses, and a compromised one
/// could otherwise direct requests to hosts that only managers can reach.
pub fn pod_address(pod: &Value, check: AddressCheck<'_>) -> Result<IpAddr, Status> {
    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
    let ip = reported_address(pod)
        .ok_or_else(|| Status::service_unavailable(format!("pod {name} has no address")))?;
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    let in_host_network = pod["spec"]["hostNetwork"] == true;
    if check(node, in_host_network, ip) {
        return Ok(ip);
    }
    let expected =
        if in_host_network { "the address of its node" } else { "in the cluster's pod range" };
    Err(Status::bad_request(format!(
        "address not allowed: node \"{node}\" reports {ip} for pod \"{name}\", which is not {expected}"
    )))
}

/// A completed pod has no address: its status still has the old one, which another pod may have
/// got.
fn reported_address(pod: &Value) -> Option<IpAddr> {
    if PodPhase::of_json(pod).is_finished() {
        return None;
    }
    pod["status"]["podIP"].as_str()?.parse().ok()
}

/// The name of the Service's port, which its Endpoints use, too.
fn port_name(service: &Value, name: &str, port: &str) -> Result<String, Status> {
    let Ok(number) = port.parse::<u64>() else { return Ok(port.to_owned()) };
    let service_port = items(&service["spec"]["ports"]).find(|port| port["port"] == number);
    let service_port = service_port.ok_or_else(|| {
        Status::service_unavailable(format!(
            "no service port {number} found for service \"{name}\""
        ))
    })?;
    Ok(service_port["name"].as_str().unwrap_or_default().to_owned())
}

/// The ready endpoints of the Service's port with this name. Those without a pod are left out: they
/// could be any host.
fn backends(endpoints: &Value, port: &str) -> Vec<Backend> {
    let mut found = Vec::new();
    for subset in items(&endpoints["subsets"]) {
        let number = items(&subset["ports"])
            .find(|p| p["name"].as_str().unwrap_or_default() == port)
            .and_then(|p| u16::try_from(p["port"].as_u64()?).ok());
        let Some(number) = number else { continue };
        found.extend(items(&subset["addresses"]).filter_map(|entry| {
            let address = SocketAddr::new(entry["ip"].as_str()?.parse().ok()?, number);
            let pod = entry["targetRef"]["name"].as_str()?.to_owned();
            (entry["targetRef"]["kind"] == "Pod").then_some(Backend { address, pod })
        }));
    }
    found
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_completed_pod_has_no_address() {
        for (phase, has_address) in [("Running", true), ("Succeeded", false), ("Failed", false)] {
            let pod = json!({"status": {"phase": phase, "podIP": "10.244.0.7"}});
            assert_eq!(pod_address(&pod, &|_, _, _| true).is_ok(), has_address, "{phase}");
        }
    }

    #[test]
    fn backends_are_found_by_port() {
        let pod = json!({"kind": "Pod", "name": "p"});
        let endpoints = json!({"subsets": [
            {"addresses": [{"ip": "10.0.0.1", "targetRef": pod}, {"ip": "10.0.0.2"}], "notReadyAddresses": [{"ip": "10.0.0.3", "targetRef": pod}],
             "ports": [{"name": "http", "port": 8080}, {"name": "admin", "port": 9000}]},
            {"addresses": [{"ip": "10.0.0.4", "targetRef": pod}], "ports": [{"port": 1}]},
        ]});
        let found = |port: &str| {
            Vec::from_iter(backends(&endpoints, port).iter().map(|one| one.address.to_string()))
        };
        assert_eq!(found("admin"), ["10.0.0.1:9000"]);
        assert_eq!(found(""), ["10.0.0.4:1"]);
        assert!(found("nosuch").is_empty());
        let service = json!({"spec": {"ports": [{"name": "admin", "port": 90}]}});
        assert_eq!(port_name(&service, "s", "90").unwrap(), "admin");
        assert_eq!(port_name(&service, "s", "91").unwrap_err().code, 503);
    }
}
