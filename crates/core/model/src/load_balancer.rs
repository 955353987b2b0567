//! What the controller and the nodes agree on for Services of the type LoadBalancer: which
//! addresses the settings allow, and the condition in which the controller grants them.

pub mod foreign;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use pontoon_ip_family::IpFamily;

use crate::conditions;
use crate::names::NAMESPACE_SYSTEM;
use crate::settings::{EXTERNAL_IP_RANGES, INGRESS, INGRESS_ADDRESS, LOAD_BALANCER_POOL, Setting};

/// The `loadBalancerClass` that the cluster serves, beside Services without one.
pub const CLASS: &str = "pontoon.io/load-balancer";
/// `true` on a Service: it has the nodes' addresses, even if there is a pool.
pub const ANNOTATION_NODE_ADDRESSES: &str = "pontoon.io/node-addresses";
/// The older form of `loadBalancerSourceRanges`, with commas between the ranges.
pub const ANNOTATION_SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// On a node, with any value: load balancers do not use it.
pub const LABEL_EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The Service in `kube-system` that has the address of the setting `ingress-address`.
pub const INGRESS_SERVICE: &str = "pontoon-ingress";
/// The type of a Service's condition that has its [`Grant`], or says why it has none.
pub const CONDITION: &str = "pontoon.io/AddressAssigned";
/// The most source ranges of a Service. Each is a rule.
pub const SOURCE_RANGES_MAX: usize = 1_000;
/// The most `externalIPs` of a Service.
pub const EXTERNAL_IPS_MAX: usize = 100;

const ON_NODES: &str = "NodeAddresses";
const IN_POOL: &str = "PoolAddress";
const PORTS: &str = "the nodes have the ports ";
const HOLDERS: &str = "held by ";
const NEXT_HOLDER: &str = ", then ";
const NO_HOLDER: &str = "no node can hold the address";

/// What the controller has granted a Service. Its text is the message of the [`CONDITION`], which
/// changes together with the address, and which those who edit the Service cannot write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub placement: Placement,
}

/// Where clients reach a load balancer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placement {
    /// At the nodes' addresses, on these ports, such as `80/TCP`.
    Nodes { ports: Vec<String> },
    /// At the address in the status. The first of these nodes that lives holds it.
    Pool { holders: Vec<String> },
}

impl Grant {
    /// The grant in a Service's status.
    #[must_use]
    pub fn of(service: &Service) -> Option<Self> {
        let condition = condition(service).filter(|_| is_served(service))?;
        let list = |prefix: &str, separator: &str| {
            let items = condition.message.strip_prefix(prefix).map(|items| items.split(separator));
            items.into_iter().flatten().map(str::to_owned).collect()
        };
        let placement = match condition.reason.as_str() {
            ON_NODES => Placement::Nodes { ports: list(PORTS, ", ") },
            IN_POOL => Placement::Pool { holders: list(HOLDERS, NEXT_HOLDER) },
            _ => return None,
        };
        Some(Self { placement })
    }

    /// The reason of the condition.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self.placement {
            Placement::Nodes { .. } => ON_NODES,
            Placement::Pool { .. } => IN_POOL,
        }
    }

    /// Whether the nodes have this port of the Service at their own addresses.
    #[must_use]
    pub fn opens(&self, port: &ServicePort) -> bool {
        matches!(&self.placement, Placement::Nodes { ports } if ports.contains(&port_name(port)))
    }

    /// The node that holds the address of the pool, and those that take it over, in this order.
    #[must_use]
    pub fn holders(&self) -> &[String] {
        match &self.placement {
            Placement::Nodes { .. } => &[],
            Placement::Pool { holders } => holders,
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.placement {
            Placement::Nodes { ports } => write!(f, "{PORTS}{}", ports.join(", ")),
            Placement::Pool { holders } if holders.is_empty() => f.write_str(NO_HOLDER),
            Placement::Pool { holders } => write!(f, "{HOLDERS}{}", holders.join(NEXT_HOLDER)),
        }
    }
}

/// A port as in [`Placement::Nodes`].
#[must_use]
pub fn port_name(port: &ServicePort) -> String {
    format!("{}/{}", port.port, port.protocol.as_deref().unwrap_or("TCP"))
}

/// The Service's [`CONDITION`].
#[must_use]
pub fn condition(service: &Service) -> Option<&Condition> {
    conditions::find(service.status.as_ref()?.conditions.as_ref()?, CONDITION)
}

/// The Service without these nodes among the holders of its address; `None` if it has none of them.
#[must_use]
pub fn without_holders(service: &Service, is_dead: impl Fn(&String) -> bool) -> Option<Service> {
    let grant = Grant::of(service).filter(|grant| grant.holders().iter().any(&is_dead))?;
    let holders = grant.holders().iter().filter(|node| !is_dead(node)).cloned().collect();
    let grant = Grant { placement: Placement::Pool { holders } };
    let mut service = service.clone();
    let conditions = service.status.as_mut()?.conditions.as_mut()?;
    conditions.iter_mut().find(|one| one.type_ == CONDITION)?.message = grant.to_string();
    Some(service)
}

/// Whether the Service is of the type LoadBalancer, and not of another controller's class.
#[must_use]
pub fn is_served(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer")
            && spec.load_balancer_class.as_deref().is_none_or(|class| class == CLASS)
    })
}

/// Whether this is the [`INGRESS_SERVICE`].
#[must_use]
pub fn is_of_ingress(service: &Service) -> bool {
    service.metadata.name.as_deref() == Some(INGRESS_SERVICE)
        && service.metadata.namespace.as_deref() == Some(NAMESPACE_SYSTEM)
}

/// The IPv4 addresses in the Service's status.
pub fn status_addresses(service: &Service) -> impl Iterator<Item = Ipv4Addr> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
    points.filter_map(|point| point.ip.as_deref()?.parse().ok())
}

/// The addresses that another controller, such as MetalLB, has given a load balancer, and whose
/// packets reach the nodes unchanged.
pub fn foreign_addresses(service: &Service) -> impl Iterator<Item = Ipv4Addr> {
    let status = service.status.as_ref().filter(|_| Grant::of(service).is_none());
    let points = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let direct =
        points.into_iter().flatten().filter(|point| point.ip_mode.as_deref() != Some("Proxy"));
    direct.take(EXTERNAL_IPS_MAX).filter_map(|point| point.ip.as_deref()?.parse().ok())
}

/// The source ranges as they are written in the field, or else in the annotation.
#[must_use]
pub fn written_source_ranges(service: &Service) -> Vec<&str> {
    let field = service.spec.as_ref().and_then(|spec| spec.load_balancer_source_ranges.as_ref());
    if let Some(ranges) = field.filter(|ranges| !ranges.is_empty()) {
        return ranges.iter().map(|range| range.trim()).collect();
    }
    let annotations = service.metadata.annotations.as_ref();
    let text = annotations.and_then(|all| all.get(ANNOTATION_SOURCE_RANGES));
    let text = text.filter(|text| !text.trim().is_empty());
    text.into_iter().flat_map(|text| text.split(',')).map(str::trim).collect()
}

/// The clients that the load balancer admits; `None`: all. A range that is invalid, or of another
/// family, admits nobody.
#[must_use]
pub fn source_ranges(service: &Service, family: IpFamily) -> Option<Vec<IpNet>> {
    let written = written_source_ranges(service);
    let ranges =
        written.iter().take(SOURCE_RANGES_MAX).filter_map(|range| range.parse::<IpNet>().ok());
    let ranges = ranges.map(|range| range.trunc()).filter(|it| IpFamily::of(it.addr()) == family);
    (!written.is_empty()).then(|| ranges.collect())
}

/// Whether an address can be that of a host in a network.
#[must_use]
pub fn is_unicast(address: Ipv4Addr) -> bool {
    let first_octet = address.octets()[0];
    (1..224).contains(&first_octet) && !address.is_loopback() && !address.is_link_local()
}

/// The addresses that the settings give to Services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedAddresses {
    pub pool: Vec<RangeInclusive<Ipv4Addr>>,
    /// That of the [`INGRESS_SERVICE`], which need not be in the pool.
    pub ingress: Option<Ipv4Addr>,
    external: Vec<RangeInclusive<Ipv4Addr>>,
    /// The ranges of pods and Services.
    internal: Vec<Ipv4Net>,
}

impl AllowedAddresses {
    /// `settings` are the annotations of `kube-system`, and `internal` the ranges of pods and
    /// Services.
    #[must_use]
    pub fn new(settings: Option<&BTreeMap<String, String>>, internal: [Ipv4Net; 2]) -> Self {
        let ranges = |setting: Setting| -> Vec<_> {
            let ranges = setting.ranges(settings).into_iter();
            let ipv4 = ranges.filter_map(|range| match range.into_inner() {
                (IpAddr::V4(first), IpAddr::V4(last)) => Some(first..=last),
                _ => None,
            });
            ipv4.collect()
        };
        let ingress = ranges(INGRESS_ADDRESS).first().map(|range| *range.start());
        Self {
            pool: ranges(LOAD_BALANCER_POOL),
            ingress: ingress.filter(|_| INGRESS.is_on(settings)),
            external: ranges(EXTERNAL_IP_RANGES),
            internal: internal.to_vec(),
        }
    }

    /// Whether a node may hold this address for a load balancer, unless it is a node's own.
    #[must_use]
    pub fn is_of_pool(&self, address: Ipv4Addr) -> bool {
        let is_named =
            self.ingress == Some(address) || self.pool.iter().any(|one| one.contains(&address));
        is_named && self.is_outside(address)
    }

    /// Whether a Service may have this address in `externalIPs`.
    #[must_use]
    pub fn is_external(&self, address: Ipv4Addr) -> bool {
        self.external.iter().any(|range| range.contains(&address))
            && self.is_outside(address)
            && !self.is_of_pool(address)
    }

    fn is_outside(&self, address: Ipv4Addr) -> bool {
        is_unicast(address) && !self.internal.iter().any(|range| range.contains(&address))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn granted(grant: &Grant, spec: &Value) -> Service {
        let condition = json!({"type": CONDITION, "status": "True", "reason": grant.reason(),
            "message": grant.to_string(), "lastTransitionTime": "2026-11-23T10:00:00Z"});
        let status = json!({"conditions": [condition]});
        serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap()
    }

    fn pool(holders: &[&str]) -> Placement {
        Placement::Pool { holders: holders.iter().map(|node| (*node).to_owned()).collect() }
    }

    #[test]
    fn a_grant_is_read_back_from_its_condition() {
        let ports = Placement::Nodes { ports: vec!["80/TCP".into(), "53/UDP".into()] };
        for placement in [ports, pool(&[]), pool(&["then"]), pool(&["a", "then", "c"])] {
            let grant = Grant { placement };
            let service = granted(&grant, &json!({"type": "LoadBalancer"}));
            assert_eq!(Grant::of(&service).as_ref(), Some(&grant));
            assert_eq!(Grant::of(&granted(&grant, &json!({"type": "NodePort"}))), None);
        }
    }

    #[test]
    fn dead_holders_leave_the_others_in_their_order() {
        let grant = Grant { placement: pool(&["a", "b", "c"]) };
        let service = granted(&grant, &json!({"type": "LoadBalancer"}));
        let rest = without_holders(&service, |node| node == "a").unwrap();
        assert_eq!(Grant::of(&rest).unwrap().holders(), ["b", "c"]);
        assert_eq!(without_holders(&service, |node| node == "d"), None);
    }

    #[test]
    fn unusable_source_ranges_admit_nobody() {
        let ranges = |field: Value, annotation: &str| {
            let service = json!({"metadata": {"annotations": {ANNOTATION_SOURCE_RANGES: annotation}},
                "spec": {"loadBalancerSourceRanges": field}});
            let ranges = source_ranges(&serde_json::from_value(service).unwrap(), IpFamily::V4)?;
            Some(ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(ranges(json!([]), " "), None);
        assert_eq!(ranges(json!([" 10.0.0.1/8"]), "0.0.0.0/0").unwrap(), "10.0.0.0/8");
        assert_eq!(ranges(json!([]), "10.0.0.0/8, 1.2.3.4/32").unwrap(), "10.0.0.0/8 1.2.3.4/32");
        assert_eq!(ranges(json!(["::/0", "all"]), "").unwrap(), "");
    }
}
