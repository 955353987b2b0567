//! Lists the sockets at which the host's programs accept clients. It reads `/proc`, which works
//! without the kernel's `sock_diag` modules, and has the sockets that only accept IPv6.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::{fs, io};

use pontoon_network::{Listener, TransportProtocol};

const TABLES: [(&str, TransportProtocol); 4] = [
    ("tcp", TransportProtocol::Tcp),
    ("tcp6", TransportProtocol::Tcp),
    ("udp", TransportProtocol::Udp),
    ("udp6", TransportProtocol::Udp),
];

/// Leaves out loopback addresses and this process. An IPv6 address counts as any address. Blocking.
pub(super) fn of_other_programs() -> io::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    for (name, protocol) in TABLES {
        let table = match fs::read_to_string(format!("/proc/thread-self/net/{name}")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && name.ends_with('6') => {
                continue;
            }
            table => table?,
        };
        listeners.extend(table.lines().filter_map(|line| parse(line, protocol)));
    }
    let files = fs::read_dir("/proc/self/fd")?.flatten();
    let own = BTreeSet::from_iter(files.filter_map(|file| fs::read_link(file.path()).ok()));
    listeners.retain(|it| !own.contains(Path::new(&format!("socket:[{}]", it.inode))));
    Ok(listeners)
}

fn parse(line: &str, protocol: TransportProtocol) -> Option<Listener> {
    let fields = Vec::from_iter(line.split_whitespace());
    let [_, local, _, state, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
    // A UDP socket without a peer is "closed", whether it's a server's or a client's.
    let listening = if protocol == TransportProtocol::Tcp { "0A" } else { "07" };
    let (address, port) = local.split_once(':').filter(|_| state == listening)?;
    let address = match parse_address(address)?.to_canonical() {
        address if address.is_loopback() => return None,
        IpAddr::V4(address) if !address.is_unspecified() => Some(address),
        _ => None,
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(Listener { address, protocol, port, inode: inode.parse().ok()?, uid: uid.parse().ok()? })
}

/// The kernel prints each four bytes as a number in the host's byte order.
fn parse_address(text: &str) -> Option<IpAddr> {
    let mut octets = Vec::new();
    for start in (0..text.len()).step_by(8) {
        octets.extend(u32::from_str_radix(text.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    match <[u8; 4]>::try_from(octets) {
        Ok(octets) => Some(Ipv4Addr::from(octets).into()),
        Err(octets) => Some(Ipv6Addr::from(<[u8; 16]>::try_from(octets).ok()?).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listeners_outside_of_loopback_count() {
        let read = |local: &str, state: &str| {
            let line = format!("0: {local} 00000000:0000 {state} 0:0 00:0 0 999 0 4711 1");
            parse(&line, TransportProtocol::Tcp).map(|it| (it.address, it.port, it.uid))
        };
        assert_eq!(read("010200C0:1538", "0A"), Some((Some([192, 0, 2, 1].into()), 5432, 999)));
        assert_eq!(read(&format!("{:032}:1538", 0), "0A"), Some((None, 5432, 999)));
        assert_eq!(read(&format!("{:024}01000000:1538", 0), "0A"), None);
        assert_eq!(read("0100007F:1538", "0A"), None);
        assert_eq!(read("010200C0:1538", "01"), None);
    }
}
