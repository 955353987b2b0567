//! Tells from the TCP connections of a draining pod whether it has open requests. Pure.
//!
//! The proxies close their other connections to such a pod, so each of theirs is a request, and no
//! node has to be asked. Other clients keep idle connections, and are judged by their traffic.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::Pod;
use pontoon_agent_state::Assignments;
use pontoon_discovery::policy::ProxyBackends;
use pontoon_network::InboundConnection;

use crate::services::is_lost;
use crate::topology::pod_range;

/// How long other clients may go on using their connections, as between the statements of a
/// transaction. A pool or a polling worker would never stop by itself.
const LINGER: Duration = Duration::from_secs(5);
/// A client that has waited for this long waits for an event, as on a queue.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);

/// Who the clients of a pod are.
pub struct OpenRequests {
    /// The addresses from which the proxies connect, and the pod's ports that have routes.
    proxies: BTreeSet<IpAddr>,
    routed_ports: BTreeSet<u16>,
    /// The pod ranges of lost nodes, which cannot close their connections.
    lost: Vec<Ipv4Net>,
}

impl OpenRequests {
    pub fn of(pod: &Pod, assignments: &Assignments) -> Self {
        let Assignments { nodes, ingresses, gateways, services, .. } = assignments;
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let routed = gateways.values().flat_map(|route| &route.backends);
        let proxies = nodes.values().filter_map(|node| pod_range(node)?.hosts().next());
        let lost = nodes.values().filter(|node| is_lost(node));
        Self {
            proxies: proxies.map(IpAddr::V4).collect(),
            routed_ports: ProxyBackends::of(namespace, ingresses, routed, services).ports(pod),
            lost: lost.filter_map(|node| pod_range(node)).collect(),
        }
    }

    /// Whether a pod that has drained for `elapsed` must wait for this connection.
    pub fn includes(&self, connection: &InboundConnection, elapsed: Duration) -> bool {
        let InboundConnection { client, port, since_received, since_sent, .. } = *connection;
        let is_from = |range: &Ipv4Net| matches!(client, IpAddr::V4(ip) if range.contains(&ip));
        if client.is_loopback() || self.lost.iter().any(is_from) {
            return false;
        }
        if self.proxies.contains(&client) && self.routed_ports.contains(&port) {
            return true;
        }

        let is_waiting = connection.awaits_response && since_received < RESPONSE_TIME_MAX;
        let is_in_use = match elapsed.checked_sub(LINGER) {
            None => is_waiting || since_received.min(since_sent) < LINGER,
            Some(since_linger) => is_waiting && since_sent > since_linger,
        };
        is_in_use || connection.is_sending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draining_pod_waits_only_for_requests() {
        let (proxy, lost_proxy, other) = ([10, 244, 1, 1], [10, 244, 2, 1], [10, 0, 1, 5]);
        let requests = OpenRequests {
            proxies: [proxy.into(), lost_proxy.into()].into(),
            routed_ports: [80].into(),
            lost: vec!["10.244.2.0/24".parse().unwrap()],
        };

        // The seconds since the last data from the client and to it, and those of the drain.
        for (case, client, port, (received, sent), elapsed, expected) in [
            ("a slow response to a proxy", proxy, 80, (25, 9), 20, true),
            ("the proxy of a lost node", lost_proxy, 80, (1, 2), 1, false),
            ("an idle client on a node", proxy, 5432, (9, 9), 1, false),
            ("a sidecar", [127, 0, 0, 1], 80, (1, 2), 1, false),
            ("a slow request", other, 80, (21, 22), 20, true),
            ("an upload", other, 80, (0, 22), 20, true),
            ("a transaction", other, 5432, (2, 2), 1, true),
            ("a busy pool", other, 5432, (0, 0), 6, false),
            ("a polling worker", other, 6379, (0, 1), 7, false),
            ("a blocked worker", other, 6379, (90, 91), 1, false),
        ] {
            let connection = InboundConnection {
                client: client.into(),
                port,
                since_received: Duration::from_secs(received),
                since_sent: Duration::from_secs(sent),
                awaits_response: received < sent,
                is_sending: false,
            };
            let elapsed = Duration::from_secs(elapsed);
            assert_eq!(requests.includes(&connection, elapsed), expected, "{case}");
        }
    }
}
