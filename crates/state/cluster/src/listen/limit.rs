//! Limits the connections to a port, in total and per client address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// A single client cannot use one eighth of the connections. They are left for the others.
const RESERVED_DIVISOR: usize = 8;

/// The connections to one port, and their limit.
pub(super) struct ConnectionLimit {
    pub(super) max: usize,
    /// The limit of each client but this machine, whose users share one address.
    client_max: usize,
    connections: Mutex<ConnectionCounts>,
}

#[derive(Default)]
struct ConnectionCounts {
    total: usize,
    /// The number of connections of each client, by its [`client_key`].
    by_client: HashMap<IpAddr, usize>,
}

/// A connection counts as long as its permit exists.
pub(super) struct ConnectionPermit {
    limit: Arc<ConnectionLimit>,
    pub(super) client: IpAddr,
}

impl ConnectionLimit {
    pub(super) fn new(max: usize) -> Arc<ConnectionLimit> {
        ConnectionLimit::with_client_max(max, max - max / RESERVED_DIVISOR)
    }

    pub(super) fn with_client_max(max: usize, client_max: usize) -> Arc<ConnectionLimit> {
        Arc::new(ConnectionLimit { max, client_max, connections: Mutex::default() })
    }

    /// Admits a connection from an address; `None` if there are too many.
    pub(super) fn take(self: &Arc<ConnectionLimit>, address: IpAddr) -> Option<ConnectionPermit> {
        let client = client_key(address);
        let mut connections = self.lock();
        let count = connections.by_client.get(&client).copied().unwrap_or(0);
        let client_max = if client.is_loopback() { self.max } else { self.client_max };
        if count >= client_max || connections.total >= self.max {
            return None;
        }
        connections.total += 1;
        connections.by_client.insert(client, count + 1);
        Some(ConnectionPermit { limit: Arc::clone(self), client })
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionCounts> {
        self.connections.lock()
    }
}

/// The key under which a client is counted: its IPv4 address, or its IPv6 network (/64), of which
/// one host can use all addresses.
fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        address => address,
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut connections = self.limit.lock();
        connections.total -= 1;
        if let Some(count) = connections.by_client.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                connections.by_client.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_use_all_connections() {
        let limit = ConnectionLimit::new(16);
        let [first, first_as_ipv6, second] =
            ["192.0.2.1", "::ffff:192.0.2.1", "192.0.2.2"].map(|ip| ip.parse().unwrap());
        let take_all = |client| std::iter::from_fn(|| limit.take(client)).collect::<Vec<_>>();
        let mut first_permits = take_all(first);
        assert_eq!(first_permits.len(), 14, "all but one eighth");
        assert!(limit.take(first_as_ipv6).is_none(), "the same client");
        let second_permits = take_all(second);
        assert_eq!(second_permits.len(), 2);
        drop(first_permits.pop());
        assert!(limit.take(second).is_some(), "free connections are for all clients");
        drop((first_permits, second_permits));
        assert!(limit.lock().by_client.is_empty());
    }

    #[test]
    fn clients_other_than_this_machine_have_a_limit_of_their_own() {
        let limit = ConnectionLimit::with_client_max(4, 1);
        let take_all = |client: &str| {
            let client = client.parse().unwrap();
            std::iter::from_fn(|| limit.take(client)).collect::<Vec<_>>().len()
        };
        assert_eq!(["192.0.2.1", "127.0.0.1"].map(take_all), [1, 4]);
    }

    #[test]
    fn an_ipv6_network_counts_as_one_client() {
        let limit = ConnectionLimit::new(16);
        let permits =
            ["::1", "2001:db8::1", "2001:db8::2"].map(|ip| limit.take(ip.parse().unwrap()));
        assert_eq!(
            limit.lock().by_client.len(),
            2,
            "the last two addresses are in the same /64 network"
        );
        drop(permits);
    }
}
