//! The sockets of a DNS server, UDP and TCP, with limits. A responder provides the answers.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use pontoon_dial::resolver::DnsTransport;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::metrics;

/// The limit on TCP connections to one address.
const CONNECTIONS_MAX: usize = 128;
/// The limit on pending UDP queries.
const PENDING_MAX: usize = 256;
/// The largest UDP query that is read.
const BUFFER_BYTES: usize = 4096;
/// The attempts to find a port that is free for UDP and TCP.
const BIND_ATTEMPTS: usize = 20;
/// The idle timeout of TCP clients.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed accept or receive, so that a persistent error does not spin.
const PAUSE: Duration = Duration::from_millis(50);

/// Why the server could not start.
#[derive(Debug, Error)]
pub enum ServeError {
    /// The address could not be bound.
    #[error("bind the DNS server to {address}: {source}")]
    Bind { address: SocketAddr, source: io::Error },
}

/// What a responder does with a packet.
pub enum DnsResponse {
    /// Send this reply.
    Now(Vec<u8>),
    /// Send the result of this future, if any. The responder limits the number of pending ones.
    Later(BoxFuture<'static, Option<Vec<u8>>>),
    /// Send no reply.
    Nothing,
}

/// Provides a server's answers. It is called in the loop that reads packets, so it must not block.
pub trait Respond: Send + Sync + 'static {
    /// The answer to a packet, which may be invalid, from the client with this address.
    fn respond(
        self: &Arc<Self>,
        packet: &[u8],
        client: IpAddr,
        transport: DnsTransport,
    ) -> DnsResponse;
}

/// A DNS server with bound sockets. It answers queries while [`DnsServer::run`] runs.
pub struct DnsServer<R> {
    udp: Vec<Arc<UdpSocket>>,
    tcp: Vec<TcpListener>,
    responder: Arc<R>,
}

impl<R: Respond> DnsServer<R> {
    /// Binds UDP and TCP to every address.
    pub async fn bind(addresses: &[SocketAddr], responder: Arc<R>) -> Result<Self, ServeError> {
        let (mut udp, mut tcp) = (Vec::new(), Vec::new());
        for &address in addresses {
            let bound = bind_both(address).await;
            let (socket, listener) =
                bound.map_err(|source| ServeError::Bind { address, source })?;
            tcp.push(listener);
            udp.push(Arc::new(socket));
        }
        Ok(Self { udp, tcp, responder })
    }

    /// A server on sockets that are bound already, such as in another network namespace. They must
    /// be non-blocking.
    pub fn from_std(
        udp: std::net::UdpSocket,
        tcp: std::net::TcpListener,
        responder: Arc<R>,
    ) -> io::Result<Self> {
        let (udp, tcp) = (UdpSocket::from_std(udp)?, TcpListener::from_std(tcp)?);
        Ok(Self { udp: vec![Arc::new(udp)], tcp: vec![tcp], responder })
    }

    /// The addresses that were bound.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.udp.iter().filter_map(|socket| socket.local_addr().ok()).collect()
    }

    /// Answers until `shutdown`, which drops pending queries.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut loops = JoinSet::new();
        for socket in self.udp {
            loops.spawn(serve_udp(socket, self.responder.clone()).boxed());
        }
        for listener in self.tcp {
            loops.spawn(serve_tcp(listener, self.responder.clone()).boxed());
        }
        shutdown.cancelled().await;
        loops.shutdown().await;
    }
}

/// Binds UDP and TCP on one address. With port 0 both get the port of the UDP socket; if that is in
/// use for TCP, another one is tried.
pub(super) async fn bind_both(address: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    let mut attempts = if address.port() == 0 { BIND_ATTEMPTS } else { 1 };
    loop {
        let socket = UdpSocket::bind(address).await?;
        attempts -= 1;
        match TcpListener::bind(socket.local_addr()?).await {
            Ok(listener) => return Ok((socket, listener)),
            Err(error) if attempts == 0 || error.kind() != io::ErrorKind::AddrInUse => {
                return Err(error);
            }
            Err(_) => {}
        }
    }
}

async fn serve_udp<R: Respond>(socket: Arc<UdpSocket>, responder: Arc<R>) {
    let mut buffer = vec![0; BUFFER_BYTES];
    // Dropping the `JoinSet` aborts its tasks, so none is left after a shutdown.
    let (mut queries, mut pending) = (JoinSet::new(), ClientTasks::new(PENDING_MAX));
    loop {
        while queries.try_join_next().is_some() {}
        let (length, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                debug!(%error, "cannot receive a DNS query");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        match responder.respond(&buffer[..length], client.ip(), DnsTransport::Udp) {
            DnsResponse::Now(bytes) => send(&socket, &bytes, client).await,
            DnsResponse::Later(reply) => {
                let socket = socket.clone();
                pending.make_room();
                let responding = async move {
                    if let Some(bytes) = metrics::time_forward(reply).await {
                        send(&socket, &bytes, client).await;
                    }
                };
                pending.add(client.ip(), queries.spawn(responding.boxed()));
            }
            DnsResponse::Nothing => {}
        }
    }
}

async fn send(socket: &UdpSocket, bytes: &[u8], client: SocketAddr) {
    metrics::count(bytes);
    if let Err(error) = socket.send_to(bytes, client).await {
        debug!(%error, %client, "cannot send a DNS reply");
    }
}

/// The tasks of clients (connections or pending queries), limited in number.
struct ClientTasks {
    limit: usize,
    /// Oldest first.
    tasks: VecDeque<(IpAddr, AbortHandle)>,
}

impl ClientTasks {
    fn new(limit: usize) -> Self {
        Self { limit, tasks: VecDeque::new() }
    }

    /// Makes room for another task. At the limit, aborts the oldest task of the client with the
    /// most tasks, so that no client can block others.
    fn make_room(&mut self) {
        self.tasks.retain(|(_, task)| !task.is_finished());
        if self.tasks.len() < self.limit {
            return;
        }
        let mut counts = HashMap::new();
        for (client, _) in &self.tasks {
            *counts.entry(*client).or_insert(0) += 1;
        }
        let highest = counts.values().max();
        let oldest = self.tasks.iter().position(|(client, _)| counts.get(client) == highest);
        if let Some((_, task)) = oldest.and_then(|oldest| self.tasks.remove(oldest)) {
            task.abort();
        }
    }

    fn add(&mut self, client: IpAddr, task: AbortHandle) {
        self.tasks.push_back((client, task));
    }
}

async fn serve_tcp<R: Respond>(listener: TcpListener, responder: Arc<R>) {
    let (mut clients, mut connections) = (JoinSet::new(), ClientTasks::new(CONNECTIONS_MAX));
    loop {
        while clients.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, client)) => {
                let responder = responder.clone();
                connections.make_room();
                let serving = async move {
                    if let Err(error) = serve_client(stream, client.ip(), &responder).await {
                        debug!(%error, %client, "a DNS connection over TCP failed");
                    }
                };
                connections.add(client.ip(), clients.spawn(serving.boxed()));
            }
            Err(error) => {
                warn!(%error, "cannot accept a DNS connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Answers the queries of a TCP client in order, until it closes the connection or is idle for too
/// long.
async fn serve_client<R: Respond>(
    mut stream: TcpStream,
    client: IpAddr,
    responder: &Arc<R>,
) -> io::Result<()> {
    loop {
        let packet = match timeout(IDLE_TIMEOUT, read_packet(&mut stream)).await {
            Ok(Ok(packet)) => packet,
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_) => return Ok(()),
        };
        let bytes = match responder.respond(&packet, client, DnsTransport::Tcp) {
            DnsResponse::Now(bytes) => Some(bytes),
            DnsResponse::Later(reply) => metrics::time_forward(reply).await,
            DnsResponse::Nothing => None,
        };
        let Some(bytes) = bytes else { return Ok(()) };
        metrics::count(&bytes);
        let length = u16::try_from(bytes.len()).map_err(|_| io::ErrorKind::InvalidData)?;
        let framed = [&length.to_be_bytes(), bytes.as_slice()].concat();
        match timeout(IDLE_TIMEOUT, stream.write_all(&framed)).await {
            Ok(written) => written?,
            Err(_) => return Ok(()),
        }
    }
}

async fn read_packet(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpSocket;

    struct Echo;

    impl Respond for Echo {
        fn respond(self: &Arc<Self>, packet: &[u8], _: IpAddr, _: DnsTransport) -> DnsResponse {
            DnsResponse::Now(packet.to_vec())
        }
    }

    async fn connect(client: [u8; 4], server: SocketAddr) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((client, 0).into()).unwrap();
        socket.connect(server).await.unwrap()
    }

    async fn query(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
        stream.write_all(&[0, 2, b'h', b'i']).await?;
        read_packet(stream).await
    }

    #[tokio::test]
    async fn connections_per_client_are_limited() {
        let server = DnsServer::bind(&[([127, 0, 0, 1], 0).into()], Arc::new(Echo)).await.unwrap();
        let address = server.addresses()[0];
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(server.run(shutdown.clone()));
        let mut greedy = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            greedy.push(connect([127, 0, 0, 2], address).await);
        }
        let mut modest = connect([127, 0, 0, 3], address).await;
        assert_eq!(query(&mut modest).await.unwrap(), b"hi");
        assert!(query(&mut greedy[0]).await.is_err(), "the oldest connection was closed");
        assert_eq!(query(&mut greedy[1]).await.unwrap(), b"hi", "all others are served");
        for _ in 0..CONNECTIONS_MAX {
            greedy.push(connect([127, 0, 0, 2], address).await);
        }
        assert_eq!(query(greedy.last_mut().unwrap()).await.unwrap(), b"hi");
        assert_eq!(query(&mut modest).await.unwrap(), b"hi");
        shutdown.cancel();
        running.await.unwrap();
    }
}
