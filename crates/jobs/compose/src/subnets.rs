//! How many addresses the services of a stack take in a network, and the subnet for that. Pure.

use ipnet::Ipv4Net;
use serde_json::{Value, json};

use crate::service::StackService;

/// The size of the subnets that the cluster chooses by default, and the largest that is asked for.
const PREFIX_USUAL: u8 = 24;
const PREFIX_MIN: u8 = 12;
/// The addresses of a subnet that no member gets: the first, the last and the gateway.
const RESERVED: u64 = 3;

/// The members of a network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NetworkDemand {
    services: u64,
    tasks: u64,
}

impl NetworkDemand {
    /// That of a stack's services for the network of this name, in a cluster of so many nodes.
    pub(crate) fn of(services: &[StackService], network: &Value, nodes: u64) -> Self {
        let mut demand = Self::default();
        for StackService { spec, .. } in services {
            let mut joined = spec["TaskTemplate"]["Networks"].as_array().into_iter().flatten();
            if joined.any(|joined| joined["Target"] == network["Name"]) {
                let mode = &spec["Mode"];
                let replicas = mode["Replicated"]["Replicas"].as_u64();
                let replicas = replicas.or(mode["ReplicatedJob"]["MaxConcurrent"].as_u64());
                let tasks = if is_global(spec) { nodes } else { replicas.unwrap_or(1) };
                demand.tasks = demand.tasks.saturating_add(tasks);
                demand.services += u64::from(spec["EndpointSpec"]["Mode"] != "dnsrr");
            }
        }
        demand
    }

    fn addresses(self) -> u64 {
        self.services.saturating_add(self.tasks)
    }

    /// The request for a network, with a larger subnet if it names none and the usual one would not
    /// have room for a second task beside each, as during an update.
    pub(crate) fn sized(self, request: &Value) -> Value {
        let wanted = self.addresses().saturating_add(self.tasks);
        let prefix = (PREFIX_MIN..=PREFIX_USUAL).rfind(|prefix| capacity(*prefix) >= wanted);
        let prefix = prefix.unwrap_or(PREFIX_MIN);
        let mut request = request.clone();
        if prefix < PREFIX_USUAL && request["IPAM"]["Config"].is_null() {
            request["IPAM"]["Config"] = json!([{"Subnet": format!("0.0.0.0/{prefix}")}]);
        }
        request
    }

    /// What to say if a network, or the request for one, is too small.
    pub(crate) fn shortage(self, network: &Value) -> Option<String> {
        let range = |name: &str| network["IPAM"]["Config"][0][name].as_str()?.parse().ok();
        let range: Ipv4Net = range("IPRange").or_else(|| range("Subnet"))?;
        let (has, needs) = (capacity(range.prefix_len()), self.addresses());
        (has < needs).then(|| {
            format!(
                "{range} has {has} addresses, and the services and their tasks need {needs}; name a larger subnet or none, and create it anew by `down` and `up`"
            )
        })
    }
}

/// Whether a service has a task on each node.
pub(crate) fn is_global(spec: &Value) -> bool {
    spec["Mode"]["Global"].is_object() || spec["Mode"]["GlobalJob"].is_object()
}

fn capacity(prefix: u8) -> u64 {
    (1_u64 << (32 - prefix)).saturating_sub(RESERVED)
}
