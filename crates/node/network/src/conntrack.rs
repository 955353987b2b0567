//! Deletes conntrack entries of connections to removed backends, so that the client's next packet
//! goes through the NAT rules again and reaches another backend. If the connection is established,
//! that backend does not know it, and responds with a reset.

use crate::Result;
use crate::challenge::Challenge;
use crate::netlink::{
    Attribute, NetlinkMessage, NetlinkResponse, NetlinkSocket, attributes, be_u16, ip,
};
use crate::nft::TransportProtocol;
use crate::rtnl::family_number;
use ipnet::IpNet;
use pontoon_ip_family::IpFamily;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

/// The messages `IPCTNL_MSG_CT_…` and attributes `CTA_…` of the kernel's `nfnetlink_conntrack.h`.
const SUBSYSTEM: u16 = libc::NFNL_SUBSYS_CTNETLINK as u16;
const GET: u16 = 1;
const DELETE: u16 = 2;
/// Bytes of `nfgenmsg`.
const HEADER: usize = 4;

const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOCOL_STATE: u16 = 4;
const ID: u16 = 12;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
/// Those of IPv4 and IPv6.
const IP_SOURCE: [u16; 2] = [1, 3];
const IP_DESTINATION: [u16; 2] = [2, 4];
const PROTOCOL_NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;
const STATE_TCP: u16 = 1;
const TCP_STATE: u16 = 1;

/// `IPS_SRC_NAT` and `IPS_DST_NAT`: the connection has SNAT or DNAT.
const SRC_NAT: u32 = 1 << 4;
const DST_NAT: u32 = 1 << 5;
/// TCP states without an established connection: NONE, SYN_SENT, TIME_WAIT, CLOSE and SYN_SENT2.
const NOT_ESTABLISHED: [u8; 5] = [0, 1, 7, 8, 9];

/// Where clients connect to: a service's address, or a port on all addresses of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Frontend {
    /// `None`: all addresses of this node.
    pub(crate) address: Option<IpAddr>,
    pub(crate) protocol: TransportProtocol,
    /// 0 matches every port without a frontend of its own. The backends then have port 0, too.
    pub(crate) port: u16,
}

/// Frontends with their backends.
pub(crate) type Frontends = HashMap<Frontend, HashSet<SocketAddr>>;

/// The conntrack entries that a change of services makes stale.
#[derive(Debug, Default)]
pub(crate) struct StaleEntries {
    /// Frontends that may have lost backends, with the remaining backends. Entries with another
    /// backend are stale.
    remaining: Frontends,
    /// New frontends. A client that sent packets there earlier has an entry without DNAT, and
    /// further packets would keep it alive.
    new_frontends: HashSet<Frontend>,
    /// The changed frontends that have an address, removed ones included. An entry to such a
    /// frontend does not belong to a frontend for all addresses with the same port.
    with_address: HashSet<Frontend>,
    /// The range of pods, if their connections to other networks may not be masqueraded, because
    /// they began without the table.
    unmasqueraded: Option<IpNet>,
}

impl StaleEntries {
    /// All that may be stale when the table is written again. `cluster` is the range of pods.
    pub(crate) fn after_rebuild(frontends: &Frontends, cluster: IpNet) -> Self {
        Self { unmasqueraded: Some(cluster), ..Self::between(None, frontends) }
    }

    /// Compares the changed frontends before and after the change. If the state before is unknown,
    /// any frontend may have lost backends.
    pub(crate) fn between(before: Option<&Frontends>, after: &Frontends) -> Self {
        let with_address = before.into_iter().flatten().chain(after).map(|(frontend, _)| *frontend);
        let mut stale = Self::default();
        stale.with_address.extend(with_address.filter(|frontend| frontend.address.is_some()));
        let Some(before) = before else {
            stale.remaining.clone_from(after);
            // Without the table clients got entries without DNAT, for TCP too. Such an entry to a
            // node port may belong to a program of the host.
            stale.new_frontends.extend(after.keys().filter(|frontend| frontend.address.is_some()));
            return stale;
        };
        for (frontend, backends) in before {
            let now = after.get(frontend).cloned().unwrap_or_default();
            if !backends.is_subset(&now) {
                stale.remaining.insert(*frontend, now);
            }
        }
        // A TCP client that tries again does so from another port, and gets a new entry.
        let new_frontends = after
            .keys()
            .filter(|f| f.protocol == TransportProtocol::Udp && !before.contains_key(f));
        stale.new_frontends.extend(new_frontends);
        stale
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.remaining.is_empty() && self.new_frontends.is_empty() && self.unmasqueraded.is_none()
    }

    /// The frontend of an entry. `is_frontend` says whether a frontend exists, changed or not. A
    /// frontend with the entry's address and port takes precedence over a frontend for all ports,
    /// which takes precedence over a frontend for all addresses.
    fn frontend(
        &self,
        entry: &ConntrackEntry,
        is_frontend: impl Fn(&Frontend) -> bool,
    ) -> Frontend {
        let (address, port) = (Some(entry.destination.ip()), entry.destination.port());
        let exact = Frontend { address, protocol: entry.protocol, port };
        let for_all_ports = Frontend { port: 0, ..exact };
        let exists = |one: &Frontend| self.with_address.contains(one) || is_frontend(one);
        let mut with_address = [exact, for_all_ports].into_iter();
        with_address.find(exists).unwrap_or(Frontend { address: None, ..exact })
    }

    /// Whether the entry is stale. `is_frontend` says whether a frontend exists, changed or not.
    fn contains(&self, entry: &ConntrackEntry, is_frontend: impl Fn(&Frontend) -> bool) -> bool {
        let frontend = self.frontend(entry, is_frontend);
        let is_established =
            entry.protocol == TransportProtocol::Tcp && !NOT_ESTABLISHED.contains(&entry.tcp_state);
        if is_established {
            return false; // connections to a terminating backend continue
        }
        if !entry.has_dnat {
            let leaves = |cluster: IpNet| {
                cluster.contains(&entry.source.ip()) && !cluster.contains(&entry.destination.ip())
            };
            let is_unmasqueraded = !entry.has_snat && self.unmasqueraded.is_some_and(leaves);
            return is_unmasqueraded || self.new_frontends.contains(&frontend);
        }
        let mut backend = entry.backend;
        if frontend.port == 0 {
            backend.set_port(0);
        }
        let remaining = self.remaining.get(&frontend);
        remaining.is_some_and(|remaining| !remaining.contains(&backend))
    }
}

/// A conntrack entry.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ConntrackEntry {
    protocol: TransportProtocol,
    /// The client's address.
    source: SocketAddr,
    /// The original destination.
    destination: SocketAddr,
    /// The source of the replies.
    backend: SocketAddr,
    has_snat: bool,
    has_dnat: bool,
    tcp_state: u8,
    /// The kernel identifies the entry by its original tuple and id.
    tuple: Vec<u8>,
    id: Vec<u8>,
}

/// Deletes the stale entries, and all entries of lost backends, even those of established
/// connections; returns their number. `is_frontend` says whether a frontend exists, and `is_lost`
/// whether the backend with this address is lost.
pub(crate) fn delete_stale(
    socket: &mut NetlinkSocket,
    family: IpFamily,
    stale: &StaleEntries,
    is_frontend: impl Fn(&Frontend) -> bool,
    is_lost: impl Fn(IpAddr) -> bool,
) -> Result<usize> {
    let deleted = delete_matching(socket, family, |entry| {
        stale.contains(entry, &is_frontend) || (entry.has_dnat && is_lost(entry.backend.ip()))
    })?;
    Ok(deleted.len())
}

/// Deletes the entries of TCP connections, even established ones, for whose destination and backend
/// `must_reset` is true. Returns the packets that make their clients notice.
pub(crate) fn delete_connections(
    socket: &mut NetlinkSocket,
    family: IpFamily,
    must_reset: impl Fn(SocketAddr, IpAddr) -> bool,
) -> Result<Vec<Challenge>> {
    let deleted = delete_matching(socket, family, |entry| {
        entry.protocol == TransportProtocol::Tcp
            && entry.has_dnat
            && must_reset(entry.destination, entry.backend.ip())
    })?;
    let established = deleted.iter().filter(|entry| !NOT_ESTABLISHED.contains(&entry.tcp_state));
    Ok(established.map(|entry| Challenge { from: entry.destination, to: entry.source }).collect())
}

/// Returns the deleted entries.
fn delete_matching(
    socket: &mut NetlinkSocket,
    family: IpFamily,
    is_match: impl Fn(&ConntrackEntry) -> bool,
) -> Result<Vec<ConntrackEntry>> {
    let header: [u8; HEADER] = [family_number(family), 0, 0, 0];
    let list = NetlinkMessage::new(
        SUBSYSTEM << 8 | GET,
        libc::NLM_F_DUMP as u16,
        &header,
        "list the tracked connections",
    );
    let entries = socket.dump(list, |response| parse(&response).filter(&is_match))?;
    let mut deleted = Vec::new();
    for entry in entries {
        let what = format!("delete the conntrack entry of a connection to {}", entry.destination);
        let mut message = NetlinkMessage::new(SUBSYSTEM << 8 | DELETE, 0, &header, what);
        message.nest(TUPLE_ORIGINAL, |m| {
            m.put_raw(&entry.tuple);
        });
        message.put(ID, &entry.id);
        match socket.request(message) {
            Ok(()) => deleted.push(entry),
            Err(error) if error.is_missing() => {} // the kernel has removed it in the meantime
            Err(error) => return Err(error),
        }
    }
    Ok(deleted)
}

fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|a: &Attribute<'_>| a.kind == kind).map(|a| a.value)
}

fn parse(response: &NetlinkResponse<'_>) -> Option<ConntrackEntry> {
    let rest = response.payload.get(HEADER..)?;
    let tuple = find(rest, TUPLE_ORIGINAL)?;
    let reply = find(rest, TUPLE_REPLY)?;
    let protocol = match find(find(tuple, TUPLE_PROTOCOL)?, PROTOCOL_NUMBER)?.first()? {
        number if *number == TransportProtocol::Tcp.number() => TransportProtocol::Tcp,
        number if *number == TransportProtocol::Udp.number() => TransportProtocol::Udp,
        _ => return None,
    };
    let status = find(rest, STATUS)?.first_chunk().map(|bytes| u32::from_be_bytes(*bytes))?;
    let tcp_state = find(rest, PROTOCOL_STATE)
        .and_then(|state| find(state, STATE_TCP))
        .and_then(|state| find(state, TCP_STATE))
        .and_then(|state| state.first().copied());
    Some(ConntrackEntry {
        protocol,
        source: tuple_end(tuple, IP_SOURCE, SOURCE_PORT)?,
        destination: tuple_end(tuple, IP_DESTINATION, DESTINATION_PORT)?,
        backend: tuple_end(reply, IP_SOURCE, SOURCE_PORT)?,
        has_snat: status & SRC_NAT != 0,
        has_dnat: status & DST_NAT != 0,
        tcp_state: tcp_state.unwrap_or(0),
        tuple: tuple.to_vec(),
        id: find(rest, ID)?.to_vec(),
    })
}

/// One end of a conntrack tuple: source or destination, as the two attributes say.
fn tuple_end(tuple: &[u8], address_kinds: [u16; 2], port_kind: u16) -> Option<SocketAddr> {
    let addresses = find(tuple, TUPLE_IP)?;
    let address = ip(address_kinds.into_iter().find_map(|kind| find(addresses, kind))?)?;
    let port = be_u16(find(find(tuple, TUPLE_PROTOCOL)?, port_kind)?);
    Some(SocketAddr::new(address, port))
}

#[cfg(test)]
mod tests {
    use super::{ConntrackEntry, Frontend, Frontends, StaleEntries, TransportProtocol};

    /// An entry from `frontend()` to the backend 10.244.1.2. `tcp_state` is the kernel's number: 1
    /// is SYN_SENT, 3 ESTABLISHED, 7 TIME_WAIT.
    fn entry_with_dnat(protocol: TransportProtocol, tcp_state: u8) -> ConntrackEntry {
        ConntrackEntry {
            protocol,
            source: "10.244.1.9:40000".parse().unwrap(),
            destination: "10.96.0.1:80".parse().unwrap(),
            backend: "10.244.1.2:8080".parse().unwrap(),
            has_snat: false,
            has_dnat: true,
            tcp_state,
            tuple: Vec::new(),
            id: Vec::new(),
        }
    }

    impl StaleEntries {
        /// Whether the entry is stale if only the changed frontends exist.
        fn has(&self, entry: &ConntrackEntry) -> bool {
            self.contains(entry, |_| false)
        }
    }

    fn frontend(protocol: TransportProtocol) -> Frontend {
        Frontend { address: Some([10, 96, 0, 1].into()), protocol, port: 80 }
    }

    fn frontends(protocol: TransportProtocol, backends: &[&str]) -> Frontends {
        let backends = backends.iter().map(|backend| backend.parse().unwrap()).collect();
        Frontends::from([(frontend(protocol), backends)])
    }

    #[test]
    fn entries_of_a_removed_backend_are_stale_unless_established() {
        let before = frontends(TransportProtocol::Tcp, &["10.244.1.2:8080", "10.244.1.3:8080"]);
        let after = frontends(TransportProtocol::Tcp, &["10.244.1.3:8080"]);
        let removed = StaleEntries::between(Some(&before), &after);
        assert!(
            removed.has(&entry_with_dnat(TransportProtocol::Tcp, 1)),
            "a SYN without a response"
        );
        assert!(removed.has(&entry_with_dnat(TransportProtocol::Tcp, 7)), "TIME_WAIT");
        assert!(!removed.has(&entry_with_dnat(TransportProtocol::Tcp, 3)), "established");
        assert!(!removed.has(&entry_with_dnat(TransportProtocol::Udp, 0)), "another protocol");
        assert!(
            StaleEntries::between(Some(&after), &before).is_empty(),
            "a new backend makes nothing stale"
        );
        assert!(
            !StaleEntries::between(None, &before).has(&entry_with_dnat(TransportProtocol::Tcp, 1)),
            "the entry has an existing backend"
        );
        assert!(
            StaleEntries::between(None, &after).has(&entry_with_dnat(TransportProtocol::Tcp, 1)),
            "the state before a restart is unknown"
        );
    }

    #[test]
    fn entries_made_without_the_table_are_stale_once_it_is_restored() {
        let after = frontends(TransportProtocol::Tcp, &["10.244.1.2:8080"]);
        let restored = StaleEntries::between(None, &after);
        let mut without_dnat = entry_with_dnat(TransportProtocol::Tcp, 1);
        without_dnat.has_dnat = false;
        assert!(restored.has(&without_dnat), "a SYN to the service's address without DNAT");
        without_dnat.destination = "192.0.2.1:80".parse().unwrap();
        assert!(!restored.has(&without_dnat), "the destination is not a frontend");
        let restored = StaleEntries::after_rebuild(&after, "10.244.0.0/16".parse().unwrap());
        assert!(restored.has(&without_dnat), "a pod's SYN to another network without SNAT");
        without_dnat.has_snat = true;
        assert!(!restored.has(&without_dnat), "it is masqueraded");
    }

    #[test]
    fn udp_entries_of_a_removed_service_are_stale() {
        let before = frontends(TransportProtocol::Udp, &["10.244.1.2:8080"]);
        let removed = StaleEntries::between(Some(&before), &Frontends::new());
        assert!(removed.has(&entry_with_dnat(TransportProtocol::Udp, 0)));
    }

    #[test]
    fn udp_entries_without_dnat_are_stale_for_a_new_frontend() {
        let after = frontends(TransportProtocol::Udp, &["10.244.1.2:8080"]);
        let stale = StaleEntries::between(Some(&Frontends::new()), &after);
        let mut entry = entry_with_dnat(TransportProtocol::Udp, 0);
        assert!(!stale.has(&entry), "it has DNAT already");
        entry.has_dnat = false;
        assert!(stale.has(&entry));
    }

    #[test]
    fn a_frontend_for_all_ports_has_the_entries_of_no_other() {
        let all_ports = Frontend { port: 0, ..frontend(TransportProtocol::Udp) };
        let backends = |backends: &[&str]| {
            let backends = backends.iter().map(|backend| backend.parse().unwrap()).collect();
            Frontends::from([(all_ports, backends)])
        };
        let before = backends(&["10.244.1.2:0", "10.244.1.3:0"]);
        let stale = StaleEntries::between(Some(&before), &backends(&["10.244.1.3:0"]));
        let mut entry = entry_with_dnat(TransportProtocol::Udp, 0);
        assert!(stale.has(&entry));
        // Another service has the entry's port.
        assert!(!stale.contains(&entry, |one| one.port == 80));
        entry.backend = "10.244.1.3:8080".parse().unwrap();
        assert!(!stale.has(&entry));
    }

    #[test]
    fn a_removed_node_port_leaves_a_cluster_ip_with_the_same_port_alone() {
        let node_port = Frontend { address: None, ..frontend(TransportProtocol::Udp) };
        let mut before = frontends(TransportProtocol::Udp, &["10.244.1.2:8080"]);
        let after = before.clone();
        before.insert(node_port, ["10.244.1.9:8080".parse().unwrap()].into());
        let stale = StaleEntries::between(Some(&before), &after);
        assert!(!stale.has(&entry_with_dnat(TransportProtocol::Udp, 0)));
        let mut to_node = entry_with_dnat(TransportProtocol::Udp, 0);
        to_node.destination = "172.30.0.1:80".parse().unwrap();
        to_node.backend = "10.244.1.9:8080".parse().unwrap();
        assert!(stale.has(&to_node));
        // A service has that address and port, and did not change.
        assert!(!stale.contains(&to_node, |frontend| frontend.address.is_some()));
    }
}
