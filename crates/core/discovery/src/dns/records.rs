//! Builds the DNS records of one Service and its endpoints.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use hickory_proto::rr::Name;
use k8s_openapi::api::discovery::v1::Endpoint;

use crate::services::{PortProtocol, ServiceEndpoints, addresses, is_ready, slice_port};

/// The records of a name.
#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct NameRecords {
    /// A and AAAA records.
    pub addresses: Vec<IpAddr>,
    /// SRV records.
    pub ports: Vec<SrvRecord>,
    /// The target of a CNAME record.
    pub alias: Option<Name>,
}

/// One SRV record with the address of its target.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SrvRecord {
    /// The port number.
    pub number: u16,
    pub target: Name,
    pub address: IpAddr,
}

/// The names of a Service and its endpoints.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ServiceRecords {
    /// The records by the labels before the Service's name; "" is the name itself.
    pub by_labels: HashMap<Box<str>, NameRecords>,
    /// The names of each address, for PTR records.
    pub by_address: BTreeMap<IpAddr, Vec<Name>>,
}

impl ServiceRecords {
    /// The records of a Service, whose DNS name is `full_name` without the final dot.
    pub(super) fn of(service_endpoints: &ServiceEndpoints<'_>, full_name: &str) -> Self {
        let mut records = Self::default();
        records.entry("");
        let spec = service_endpoints.service.spec.as_ref();
        if spec.and_then(|spec| spec.type_.as_deref()) == Some("ExternalName") {
            let target = spec.and_then(|spec| spec.external_name.as_deref());
            records.entry("").alias = absolute_name(target.unwrap_or_default());
            return records;
        }
        let endpoints = Endpoints::collect(service_endpoints);
        records.add_tasks(&endpoints);
        for address in service_endpoints.cluster_ips() {
            records.add_cluster_ip(full_name, address, service_endpoints);
        }
        if spec.and_then(|spec| spec.cluster_ip.as_deref()) == Some("None") {
            records.add_headless(full_name, &endpoints);
        }
        records
    }

    fn entry(&mut self, labels: &str) -> &mut NameRecords {
        self.by_labels.entry(labels.into()).or_default()
    }

    fn add_cluster_ip(
        &mut self,
        full_name: &str,
        address: IpAddr,
        service_endpoints: &ServiceEndpoints<'_>,
    ) {
        self.entry("").addresses.push(address);
        let Some(target) = absolute_name(full_name) else { return };
        self.by_address.entry(address).or_default().push(target.clone());
        for port in
            service_endpoints.service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
        {
            let Some(protocol) = PortProtocol::parse(port.protocol.as_deref()) else { continue };
            let Ok(number) = u16::try_from(port.port) else { continue };
            let record = SrvRecord { number, target: target.clone(), address };
            self.add_port(port.name.as_deref(), protocol, record);
        }
    }

    fn add_headless(&mut self, full_name: &str, endpoints: &Endpoints<'_>) {
        self.entry("").addresses = endpoints.distinct_addresses();
        for endpoint in &endpoints.published {
            let host = endpoint.host();
            let Some(target) = absolute_name(&format!("{host}.{full_name}")) else { continue };
            let entry = self.entry(&host);
            if !entry.addresses.contains(&endpoint.address) {
                entry.addresses.push(endpoint.address);
                self.by_address.entry(endpoint.address).or_default().push(target.clone());
            }
            for (name, protocol, number) in &endpoint.ports {
                let record = SrvRecord {
                    number: *number,
                    target: target.clone(),
                    address: endpoint.address,
                };
                self.add_port(name.as_deref(), *protocol, record);
            }
        }
    }

    /// Adds `tasks.<service>` with the addresses of all ready pods, as Docker Swarm does, unless a
    /// pod has this hostname.
    fn add_tasks(&mut self, endpoints: &Endpoints<'_>) {
        let is_taken =
            endpoints.published.iter().any(|endpoint| endpoint.hostname == Some("tasks"));
        if !is_taken {
            self.entry("tasks").addresses = endpoints.distinct_addresses();
        }
    }

    fn add_port(&mut self, name: Option<&str>, protocol: PortProtocol, record: SrvRecord) {
        // `_tcp.service` exists without records, as the parent of `_http._tcp.service`, even if the
        // ports have no names.
        let transport = format!("_{}", protocol.word());
        self.entry(&transport);
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            let below = format!("_{}.{transport}", name.to_ascii_lowercase());
            push_if_missing(&mut self.entry(&below).ports, record.clone());
        }
        push_if_missing(&mut self.entry("").ports, record);
    }
}

fn push_if_missing(ports: &mut Vec<SrvRecord>, record: SrvRecord) {
    if !ports.contains(&record) {
        ports.push(record);
    }
}

/// An absolute name, or `None` if the text is not a valid one.
pub(super) fn absolute_name(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text.trim_end_matches('.')).ok()?;
    name.set_fqdn(true);
    (!name.is_root()).then_some(name)
}

/// The ready endpoints of one Service, or all if it has `publishNotReadyAddresses`.
struct Endpoints<'a> {
    published: Vec<PublishedEndpoint<'a>>,
}

/// One address of such an endpoint.
struct PublishedEndpoint<'a> {
    address: IpAddr,
    hostname: Option<&'a str>,
    /// Name, protocol and number of each port.
    ports: Vec<(Option<String>, PortProtocol, u16)>,
}

impl PublishedEndpoint<'_> {
    /// The endpoint's label before the Service's name: its hostname, or its address with dashes.
    fn host(&self) -> String {
        match self.hostname {
            Some(hostname) => hostname.to_ascii_lowercase(),
            None => self.address.to_string().replace(['.', ':'], "-"),
        }
    }
}

impl<'a> Endpoints<'a> {
    fn collect(service_endpoints: &ServiceEndpoints<'a>) -> Self {
        let spec = service_endpoints.service.spec.as_ref();
        let publish_not_ready =
            spec.and_then(|spec| spec.publish_not_ready_addresses).unwrap_or(false);
        let mut published = Vec::new();
        for slice in &service_endpoints.slices {
            let ports: Vec<_> = slice
                .ports
                .iter()
                .flatten()
                .filter_map(|port| {
                    let protocol = PortProtocol::parse(port.protocol.as_deref())?;
                    let number = slice_port(slice, port.name.as_deref(), protocol)?;
                    Some((port.name.clone(), protocol, number))
                })
                .collect();
            let is_included = |endpoint: &&Endpoint| publish_not_ready || is_ready(endpoint);
            for endpoint in slice.endpoints.iter().flatten().filter(is_included) {
                let hostname = endpoint.hostname.as_deref().filter(|name| !name.is_empty());
                published.extend(addresses(endpoint).map(|address| PublishedEndpoint {
                    address,
                    hostname,
                    ports: ports.clone(),
                }));
            }
        }
        Self { published }
    }

    fn distinct_addresses(&self) -> Vec<IpAddr> {
        let mut addresses: Vec<_> =
            self.published.iter().map(|endpoint| endpoint.address).collect();
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }
}
