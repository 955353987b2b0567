//! Finds the connections that [exclusive services](VirtualService::exclusive_addresses) have to
//! reset. No I/O.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use ipnet::IpNet;

use super::table::{ServiceTable, TransportProtocol, VirtualService};
use crate::conntrack::Frontend;

/// The exclusive services whose connections may lead to a former backend.
#[derive(Debug)]
pub(super) struct ChangedServices {
    services: Vec<Arc<VirtualService>>,
    service_cidr: Option<IpNet>,
}

impl ChangedServices {
    /// `before` is `None` if the kernel's earlier table is unknown.
    pub(super) fn between(before: Option<&ServiceTable>, after: &ServiceTable) -> Self {
        let mut services: Vec<&Arc<VirtualService>> = match before {
            Some(before) => before.services.diff(&after.services).filter_map(changed).collect(),
            None => after.services.values().collect(),
        };
        services.retain(|service| service.exclusive_addresses.is_some());
        let services = services.into_iter().cloned().collect();
        Self { services, service_cidr: after.service_cidr }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    /// Whether a TCP connection to `destination` must not stay with `backend`. `is_frontend` says
    /// whether any service or host port has a frontend.
    pub(super) fn must_reset(
        &self,
        destination: SocketAddr,
        backend: IpAddr,
        is_frontend: impl Fn(&Frontend) -> bool,
    ) -> bool {
        let address = destination.ip();
        let port = destination.port();
        let exact = Frontend { address: Some(address), protocol: TransportProtocol::Tcp, port };
        let may_be_of_node = !is_frontend(&exact)
            && !self.service_cidr.is_some_and(|services| services.contains(&address));

        self.services.iter().any(|service| {
            let is_destination = has_frontend(service, destination)
                || (may_be_of_node && has_port_on_node(service, port));
            let is_former = service.exclusive_addresses.iter().any(|all| !all.contains(&backend));
            service.protocol == TransportProtocol::Tcp && is_destination && is_former
        })
    }
}

/// The new state of a service that was added, or whose exclusive addresses have changed.
fn changed<'a, K>(
    item: DiffItem<'a, 'a, K, Arc<VirtualService>>,
) -> Option<&'a Arc<VirtualService>> {
    match item {
        DiffItem::Add(_, new) => Some(new),
        DiffItem::Update { old: (_, old), new: (_, new) } => {
            (old.exclusive_addresses != new.exclusive_addresses).then_some(new)
        }
        DiffItem::Remove(..) => None,
    }
}

fn has_frontend(service: &VirtualService, destination: SocketAddr) -> bool {
    let external = &service.external;
    let address = destination.ip();
    let has_address = service.ip == address
        || external.pool_address == Some(address)
        || external.foreign_addresses.contains(&address)
        || external.addresses.contains(&address);
    has_address && (service.port == 0 || service.port == destination.port())
}

fn has_port_on_node(service: &VirtualService, port: u16) -> bool {
    service.node_port == Some(port) || (service.external.on_node && service.port == port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::table::tests::{service, table};

    fn with_primary(address: [u8; 4]) -> ServiceTable {
        let database = VirtualService {
            node_port: Some(5432),
            exclusive_addresses: Some([address.into()].into()),
            ..service("10.96.0.5:5432", &[])
        };
        table([("db", database), ("other", service("10.96.0.6:5432", &[]))])
    }

    #[test]
    fn only_the_services_own_connections_to_a_former_backend_are_reset() {
        let [old, new] = [[10, 244, 1, 2], [10, 244, 2, 2]];
        let changed = ChangedServices::between(Some(&with_primary(old)), &with_primary(new));
        let is_host_port = |frontend: &Frontend| frontend.address == Some([192, 0, 2, 9].into());
        for (destination, backend, expected) in [
            ("10.96.0.5:5432", old, true),
            ("192.0.2.1:5432", old, true),
            ("10.96.0.5:5432", new, false),
            ("10.96.0.6:5432", old, false),
            ("192.0.2.1:80", old, false),
            ("192.0.2.9:5432", old, false),
        ] {
            let is_reset =
                changed.must_reset(destination.parse().unwrap(), backend.into(), is_host_port);
            assert_eq!(is_reset, expected, "{destination} {backend:?}");
        }
    }

    #[test]
    fn connections_are_only_listed_after_a_change_or_a_restart() {
        let same = with_primary([10, 244, 1, 2]);
        assert!(ChangedServices::between(Some(&same), &with_primary([10, 244, 1, 2])).is_empty());
        assert!(!ChangedServices::between(None, &same).is_empty());
        let ordinary = table([("other", service("10.96.0.6:5432", &[]))]);
        assert!(ChangedServices::between(None, &ordinary).is_empty());
    }
}
