//! Relays a port on IPv6 to a container or Service that has only IPv4, as `docker-proxy` does.
//! nftables cannot translate between the families.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use pontoon_network::{TransportProtocol, use_dummy_source};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::{Resource, getrlimit};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;

const BACKLOG: i32 = 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time without traffic, the kernel checks whether a TCP client is still there.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// After this time without traffic, a UDP client is forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The pause after a socket has failed, as for lack of memory.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The most clients of one port.
const CONNECTIONS_MAX: usize = 4096;
const FLOWS_MAX: usize = 1024;
/// How many datagrams of a client wait to be sent. Further ones are dropped.
const DATAGRAMS_WAITING: usize = 16;
const DATAGRAM_MAX: usize = 65_536;

/// What all relays of the node may have together: open ports, TCP connections, and UDP clients.
static PORTS: LazyLock<Semaphore> = LazyLock::new(share_of_files);
static CONNECTIONS: LazyLock<Semaphore> = LazyLock::new(share_of_files);
static FLOWS: LazyLock<Semaphore> = LazyLock::new(share_of_files);

/// Small enough that clients cannot take the daemon's last file descriptors.
fn share_of_files() -> Semaphore {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    Semaphore::new(usize::try_from(files / 8).unwrap_or(usize::MAX).min(16_384))
}

/// Whether this machine has IPv6.
#[must_use]
pub fn has_ipv6() -> bool {
    std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

/// Tells whether the client with this address is served.
pub type ClientFilter = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// A port of the node, and where it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RelayedPort {
    pub protocol: TransportProtocol,
    pub address: SocketAddrV6,
    pub target: SocketAddrV4,
}

/// An open port.
pub struct Relay {
    socket: RelaySocket,
    target: Target,
    _permit: SemaphorePermit<'static>,
}

#[derive(Clone, Copy)]
struct Target {
    address: SocketAddrV4,
    /// Whether it's a container of this node, rather than a Service.
    is_local: bool,
}

impl Target {
    /// Prepares the socket for a client, so that only the host's own clients look like the host.
    fn prepare(self, socket: &impl AsFd, client: SocketAddr) -> io::Result<()> {
        if self.is_local && !client.ip().is_loopback() { use_dummy_source(socket) } else { Ok(()) }
    }
}

enum RelaySocket {
    Tcp(TcpListener),
    Udp(Arc<UdpSocket>),
}

impl Relay {
    /// # Errors
    /// When the port is in use, or the node has too many.
    pub fn open(port: RelayedPort) -> io::Result<Self> {
        let too_many = |_| io::Error::other("the node has too many ports on IPv6");
        let permit = PORTS.try_acquire().map_err(too_many)?;
        let is_tcp = port.protocol == TransportProtocol::Tcp;
        let kind = if is_tcp { SocketType::STREAM } else { SocketType::DGRAM };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(AddressFamily::INET6, kind, flags, None)?;
        // nftables serves IPv4, and keeps the addresses of clients.
        sockopt::set_ipv6_v6only(&socket, true)?;
        sockopt::set_socket_reuseaddr(&socket, is_tcp)?;
        rustix::net::bind(&socket, &port.address)?;

        let socket = if is_tcp {
            // Connections inherit these options.
            sockopt::set_tcp_nodelay(&socket, true)?;
            sockopt::set_socket_keepalive(&socket, true)?;
            sockopt::set_tcp_keepidle(&socket, KEEPALIVE)?;
            rustix::net::listen(&socket, BACKLOG)?;
            RelaySocket::Tcp(TcpListener::from_std(socket.into())?)
        } else {
            RelaySocket::Udp(Arc::new(UdpSocket::from_std(socket.into())?))
        };
        let target = Target { address: port.target, is_local: false };
        Ok(Self { socket, target, _permit: permit })
    }

    /// For a target on this node, which then sees a dummy address instead of its gateway's.
    #[must_use]
    pub fn with_local_target(mut self) -> Self {
        self.target.is_local = true;
        self
    }

    /// Serves clients. Dropping the future closes the port and their connections.
    pub async fn run(self, filter: ClientFilter) {
        match &self.socket {
            RelaySocket::Tcp(listener) => serve_tcp(listener, self.target, &filter).await,
            RelaySocket::Udp(socket) => serve_udp(socket, self.target, &filter).await,
        }
    }
}

async fn serve_tcp(listener: &TcpListener, target: Target, filter: &ClientFilter) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let Ok((mut client, address)) = accepted else {
            sleep(ERROR_PAUSE).await;
            continue;
        };
        let Some(permit) = CONNECTIONS.try_acquire().ok().filter(|_| filter(address.ip())) else {
            continue;
        };

        connections.spawn(async move {
            let _permit = permit;
            let relayed = async {
                let socket = TcpSocket::new_v4()?;
                target.prepare(&socket, address)?;
                let connecting = socket.connect(target.address.into());
                let mut server = timeout(CONNECT_TIMEOUT, connecting).await??;
                server.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            };
            if let Err(error) = relayed.await {
                debug!(%error, address = %target.address, "a relayed connection has failed");
            }
        });
    }
}

async fn serve_udp(socket: &Arc<UdpSocket>, target: Target, filter: &ClientFilter) {
    let mut flows: HashMap<SocketAddr, mpsc::Sender<Vec<u8>>> = HashMap::new();
    let mut tasks = JoinSet::new();
    loop {
        let received = tokio::select! {
            received = receive(socket) => received,
            Some(_) = tasks.join_next() => {
                flows.retain(|_, flow| !flow.is_closed());
                continue;
            }
        };
        let Ok((datagram, client)) = received else {
            sleep(ERROR_PAUSE).await;
            continue;
        };

        if flows.get(&client).is_none_or(mpsc::Sender::is_closed) {
            let is_served = flows.len() < FLOWS_MAX && filter(client.ip());
            let Some(permit) = FLOWS.try_acquire().ok().filter(|_| is_served) else { continue };
            let (socket, (sender, datagrams)) = (socket.clone(), mpsc::channel(DATAGRAMS_WAITING));
            flows.insert(client, sender);
            tasks.spawn(async move {
                let _permit = permit;
                if let Err(error) = relay_flow(&socket, client, target, datagrams).await {
                    debug!(%error, address = %target.address, "a relayed UDP flow has failed");
                }
            });
        }
        if flows.get(&client).is_some_and(|flow| flow.try_send(datagram).is_err()) {
            // The flow's task gets its turn before more is lost.
            tokio::task::yield_now().await;
        }
    }
}

/// Relays the datagrams of one client and the responses, until both sides are idle.
async fn relay_flow(
    port: &UdpSocket,
    client: SocketAddr,
    target: Target,
    mut datagrams: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    let server = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    target.prepare(&server, client)?;
    server.connect(target.address).await?;
    loop {
        tokio::select! {
            Some(datagram) = datagrams.recv() => server.send(&datagram).await?,
            response = receive(&server) => port.send_to(&response?.0, client).await?,
            () = sleep(IDLE_TIMEOUT) => return Ok(()),
        };
    }
}

/// Receives a datagram. An idle socket holds no buffer.
async fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    let read = || {
        let mut buffer = [0; DATAGRAM_MAX];
        let flags = rustix::net::RecvFlags::empty();
        let (length, _, sender) = rustix::net::recvfrom(socket, &mut buffer[..], flags)?;
        let sender = sender.ok_or(io::ErrorKind::InvalidData)?;
        Ok((buffer[..length].to_vec(), SocketAddr::try_from(sender)?))
    };
    socket.async_io(Interest::READABLE, read).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;

    /// Relays a free port of `[::1]` to a server, and returns the port's address.
    fn relay(
        protocol: TransportProtocol,
        server: SocketAddr,
        is_served: bool,
    ) -> (SocketAddr, AbortOnDropHandle<()>) {
        let address = SocketAddrV6::new(Ipv6Addr::LOCALHOST, 0, 0, 0);
        let target = SocketAddrV4::new(Ipv4Addr::LOCALHOST, server.port());
        let relay = Relay::open(RelayedPort { protocol, address, target }).unwrap();
        let address = match &relay.socket {
            RelaySocket::Tcp(listener) => listener.local_addr(),
            RelaySocket::Udp(socket) => socket.local_addr(),
        };
        let task = tokio::spawn(relay.run(Arc::new(move |_| is_served)));
        (address.unwrap(), AbortOnDropHandle::new(task))
    }

    #[tokio::test]
    async fn connections_are_relayed_unless_the_filter_refuses_them() {
        if !has_ipv6() {
            return;
        }
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (address, _task) = relay(TransportProtocol::Tcp, server.local_addr().unwrap(), true);
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"request").await.unwrap();
        client.shutdown().await.unwrap();

        // The response follows the end of the request.
        let (mut accepted, mut text) = (server.accept().await.unwrap().0, String::new());
        accepted.read_to_string(&mut text).await.unwrap();
        accepted.write_all(b", response").await.unwrap();
        drop(accepted);
        client.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "request, response");

        let (address, _task) = relay(TransportProtocol::Tcp, server.local_addr().unwrap(), false);
        let mut refused = TcpStream::connect(address).await.unwrap();
        tokio::select! {
            read = refused.read_to_string(&mut text) => assert_eq!(read.unwrap(), 0),
            _ = server.accept() => panic!("the client was served"),
        }
    }

    #[tokio::test]
    async fn each_udp_client_gets_its_own_responses() {
        if !has_ipv6() {
            return;
        }
        let server = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (address, _task) = relay(TransportProtocol::Udp, server.local_addr().unwrap(), true);
        let mut flows = Vec::new();
        for datagram in [vec![1; 20_000], Vec::new()] {
            let client = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).await.unwrap();
            client.send_to(&datagram, address).await.unwrap();
            let (received, sender) = receive(&server).await.unwrap();
            assert_eq!(received, datagram);
            flows.push((client, sender, datagram));
        }

        for (client, sender, datagram) in flows {
            server.send_to(&datagram, sender).await.unwrap();
            assert_eq!(receive(&client).await.unwrap(), (datagram, address));
        }
    }
}
