//! How many addresses the services of a stack take in a network, and the subnet for that. Pure.

use ipnet::Ipv4Net;
use pontoon_docker_types::networks::RangeBody;

use crate::networks::AppNetwork;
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
    pub(crate) fn of(services: &[StackService], network: &AppNetwork, nodes: u64) -> Self {
        let mut demand = Self::default();
        for StackService { spec, .. } in services {
            if spec.networks.iter().any(|joined| joined.target == network.name) {
                let tasks = spec.mode.tasks_at_once().unwrap_or(nodes);
                demand.tasks = demand.tasks.saturating_add(tasks);
                demand.services += u64::from(spec.endpoint.mode != "dnsrr");
            }
        }
        demand
    }

    fn addresses(self) -> u64 {
        self.services.saturating_add(self.tasks)
    }

    /// The request for a network, with a larger subnet if it names none and the usual one would not
    /// have room for a second task beside each, as during an update.
    pub(crate) fn sized(self, request: &AppNetwork) -> AppNetwork {
        let wanted = self.addresses().saturating_add(self.tasks);
        let prefix = (PREFIX_MIN..=PREFIX_USUAL).rfind(|prefix| capacity(*prefix) >= wanted);
        let prefix = prefix.unwrap_or(PREFIX_MIN);
        let mut request = request.clone();
        if prefix < PREFIX_USUAL && request.range().is_none() {
            let range =
                RangeBody { subnet: Some(format!("0.0.0.0/{prefix}")), ..Default::default() };
            request.ipam.get_or_insert_default().config = Some(vec![range]);
        }
        request
    }

    /// What to say if a network, or the request for one, is too small.
    pub(crate) fn shortage(self, network: &AppNetwork) -> Option<String> {
        let RangeBody { ip_range, subnet, .. } = network.range()?;
        let range: Ipv4Net = ip_range.iter().chain(subnet).find_map(|text| text.parse().ok())?;
        let (has, needs) = (capacity(range.prefix_len()), self.addresses());
        (has < needs).then(|| {
            format!(
                "{range} has {has} addresses, and the services and their tasks need {needs}. Set \
                 a larger subnet or remove the setting. To resize a network that exists, give it \
                 a new name"
            )
        })
    }
}

fn capacity(prefix: u8) -> u64 {
    (1_u64 << (32 - prefix)).saturating_sub(RESERVED)
}
