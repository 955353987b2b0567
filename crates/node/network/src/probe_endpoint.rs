//! The network namespace from which a node probes the others. It is attached like a pod, so its
//! packets meet the same routes and firewall rules. It outlives the daemon, and its kernel answers
//! the probes of other nodes.
#![expect(unsafe_code, reason = "tokio has no safe way to register a raw socket")]

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use libc::{BPF_ABS, BPF_B, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, sock_filter, sock_fprog};
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery};
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto, recv, sendto,
    socket_with,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::network::blocking;
use crate::port_tap::set_option;
use crate::segments::mounts;
use crate::sysctl::Setting;
use crate::{Netns, NetworkError, Result};

/// How much of a packet is read: enough for an error of ICMP with the headers that it quotes.
const HEAD_BYTES: usize = 96;
/// How many packets are read at once from a socket.
const BATCH_MAX: usize = 4_096;
/// Room for a search of the MTU on the paths of one round.
const BUFFER_BYTES: usize = 4 << 20;
/// The offset of the last byte of a packet's source address.
const LAST_SOURCE_BYTE: u32 = 15;

/// Raw sockets in that namespace.
#[derive(Debug)]
pub struct ProbeEndpoint {
    sender: OwnedFd,
    /// For ICMP and for TCP.
    receivers: [AsyncFd<OwnedFd>; 2],
}

impl ProbeEndpoint {
    /// Opens the namespace that is mounted on this file, or mounts a new one there.
    pub async fn open(path: PathBuf) -> Result<Self> {
        let name = path.display().to_string();
        let open = move || find_or_create(&path)?.run(open_sockets);
        let sockets = blocking("open the probe endpoint", open).await?;

        let register = |socket: OwnedFd| {
            // SAFETY: the descriptor is owned, and is never replaced.
            unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }
        };
        let endpoint = sockets.and_then(|[sender, icmp, tcp]| {
            Ok(Self { sender, receivers: [register(icmp)?, register(tcp)?] })
        });
        endpoint.map_err(|source| NetworkError::Namespace { what: "open sockets in", name, source })
    }

    /// Unmounts the namespace, and deletes its file.
    pub async fn remove(path: PathBuf) -> Result<()> {
        blocking("remove the probe endpoint", move || mounts::release(&path).map(drop)).await
    }

    /// Reads only packets whose source ends like one of these addresses. Endpoints have the last
    /// address of their range, so a short filter keeps a pod's flood from displacing the answers.
    pub fn listen_to(&self, endpoints: impl Iterator<Item = Ipv4Addr>) -> io::Result<()> {
        let instruction = |code: u32, k, jf| sock_filter { code: code as u16, jt: 0, jf, k };
        let mut program = vec![instruction(BPF_LD | BPF_B | BPF_ABS, LAST_SOURCE_BYTE, 0)];
        for byte in endpoints.map(|address| address.octets()[3]).collect::<BTreeSet<u8>>() {
            program.push(instruction(BPF_JMP | BPF_JEQ | BPF_K, byte.into(), 1));
            program.push(instruction(BPF_RET | BPF_K, u32::MAX, 0));
        }
        program.push(instruction(BPF_RET | BPF_K, 0, 0));

        self.receivers.iter().try_for_each(|socket| attach_filter(socket.get_ref(), &mut program))
    }

    /// Sends a packet that begins with its IP header.
    pub fn send(&self, to: Ipv4Addr, packet: &[u8]) -> io::Result<()> {
        sendto(&self.sender, packet, SendFlags::empty(), &SocketAddrV4::new(to, 0))?;
        Ok(())
    }

    /// Waits until a packet has arrived since the last call. Cancel safe.
    pub async fn readable(&self) {
        let ready = tokio::select! {
            ready = self.receivers[0].readable() => ready,
            ready = self.receivers[1].readable() => ready,
        };
        match ready {
            Ok(mut ready) => ready.clear_ready(),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }

    /// Passes on the beginning of each packet that has arrived.
    pub fn drain(&self, mut receive: impl FnMut(&[u8])) {
        let mut head = [0; HEAD_BYTES];
        for socket in &self.receivers {
            for _ in 0..BATCH_MAX {
                let Ok((length, _)) = recv(socket, &mut head, RecvFlags::empty()) else { break };
                receive(&head[..length]);
            }
        }
    }
}

fn find_or_create(path: &Path) -> Result<Netns> {
    if let Some(netns) = mounts::find(path)? {
        return Ok(netns);
    }

    let netns = Netns::create()?;
    mounts::keep(&netns, path.parent().unwrap_or(path), path)?;
    Ok(netns)
}

fn open_sockets() -> io::Result<[OwnedFd; 3]> {
    // A new namespace inherits the host's forwarding. No answer may fall to a rate limit.
    Setting::new("ipv4/conf/default/forwarding", "0").try_set();
    Setting::new("ipv4/icmp_ratemask", "0").try_set();

    let open = |protocol: Protocol| -> io::Result<OwnedFd> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::INET, SocketType::RAW, flags, Some(protocol))?;
        // Only the host's own root can exceed the host's limits.
        sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)
            .or_else(|_| sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES))?;
        sockopt::set_socket_send_buffer_size_force(&socket, BUFFER_BYTES)
            .or_else(|_| sockopt::set_socket_send_buffer_size(&socket, BUFFER_BYTES))?;
        Ok(socket)
    };

    // A probe leaves whole, whatever the kernel has learned about its path.
    let sender = open(ipproto::RAW)?;
    sockopt::set_ip_mtu_discover(&sender, Ipv4PathMtuDiscovery::PROBE)?;
    Ok([sender, open(ipproto::ICMP)?, open(ipproto::TCP)?])
}

fn attach_filter(socket: &OwnedFd, program: &mut [sock_filter]) -> io::Result<()> {
    let len = u16::try_from(program.len()).map_err(io::Error::other)?;
    let filter = sock_fprog { len, filter: program.as_mut_ptr() };
    set_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &filter)
}
