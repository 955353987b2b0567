//! TCP and TLS listeners: accept, handshake, and pass each connection to its handler. They limit
//! the number of connections and the duration of handshakes.

mod limit;
mod port_owner;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use http::{Request, Response};
use hyper::body::Incoming;
use pontoon_http::server::{self, ConnectionLimits, Http2Limits};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::identity::certificate::CertifiedPeer;
use crate::tls::{ALPN_STORE, KEEPALIVE_SECONDS, Tls, set_keepalive};
use limit::{ConnectionLimit, ConnectionPermit};

/// Maximum number of connections per port, or fewer if the limit of open files is low. Excess ones
/// are closed.
const CONNECTIONS_MAX: usize = 20_000;
/// A port accepts this many connections even if fewer files may be open.
const CONNECTIONS_MIN: usize = 16;
/// A port accepts one connection for this many files that may be open, so that enough file
/// descriptors are left for everything else. Without one the raft log would fail.
const OPEN_FILES_PER_CONNECTION: usize = 5;
/// The same for the manager port. Each node needs a connection, and only nodes can keep one.
const OPEN_FILES_PER_NODE_CONNECTION: usize = 3;
/// How many connections the kernel queues until they are accepted.
const BACKLOG: u32 = 1024;
/// Maximum number of unfinished TLS handshakes per port. Excess connections are closed.
const HANDSHAKES_MAX: usize = 1024;
/// Maximum number of unfinished TLS handshakes per port and client.
const CLIENT_HANDSHAKES_MAX: usize = HANDSHAKES_MAX / 4;
/// Maximum number of connections without a client certificate per port, until a token or a session
/// authenticates them.
const ANONYMOUS_MAX: usize = 512;

/// The same per port and client, so that one client cannot lock the others out.
const CLIENT_ANONYMOUS_MAX: usize = ANONYMOUS_MAX / 4;

/// Maximum duration of a connection without a client certificate, unless a token authenticates it.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum interval between warnings about too many connections.
const WARN_EVERY: Duration = Duration::from_secs(3600);
/// Delay after a failed accept (too many open files), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The limits of an HTTP connection.
const HTTP_LIMITS: ConnectionLimits = ConnectionLimits {
    head_timeout: Duration::from_secs(20),
    read_buffer: 400 << 10,
    http2: Some(Http2Limits {
        max_streams: 1024,
        max_header_bytes: 16 << 10,
        ping_after: Duration::from_secs(10),
        ping_timeout: Duration::from_secs(10),
    }),
};
/// How long a user's computer may be silent.
const USER_OUTAGE_SECONDS: u32 = 60;

/// Lets a user's connection outlast a short outage, as of a laptop's network, which would otherwise
/// end a build or a migration. Returns the limits with which to serve the connection.
pub fn allow_outage(stream: &TcpStream) -> ConnectionLimits {
    let probes = USER_OUTAGE_SECONDS / KEEPALIVE_SECONDS;
    if let Err(error) = rustix::net::sockopt::set_tcp_keepcnt(stream, probes) {
        tracing::debug!(%error, "failed to set a connection's options");
    }

    let ping_timeout = Duration::from_secs(USER_OUTAGE_SECONDS.into());
    let http2 = HTTP_LIMITS.http2.map(|limits| Http2Limits { ping_timeout, ..limits });
    ConnectionLimits { http2, ..HTTP_LIMITS }
}

/// A port that could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("listen on {address}: {}", advice(*address, source))]
pub struct ListenError {
    pub address: SocketAddr,
    pub source: io::Error,
}

/// The cause of the error. If the port is in use, names its owner and what to do.
fn advice(address: SocketAddr, error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::AddrInUse {
        return error.to_string();
    }
    let port_owner = port_owner::find(address.port());
    let port_owner = port_owner.as_deref().unwrap_or("another program (`ss -lntup` names it)");
    format!(
        "the port is in use by {port_owner}; stop that, or give this node another port (`pontoon daemon --help` lists the options)"
    )
}

/// Opens a port.
///
/// # Errors
/// When it is taken or may not be opened.
pub async fn bind(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let socket = if address.is_ipv4() {
        tokio::net::TcpSocket::new_v4()
    } else {
        tokio::net::TcpSocket::new_v6()
    };
    let open = |socket: tokio::net::TcpSocket| {
        socket.set_reuseaddr(true)?;
        if address.is_ipv6() {
            rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
        }
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    socket.and_then(open).map_err(|source| ListenError { address, source })
}

/// Accepts TLS connections with one of these ALPN protocols until `stop` is cancelled. Runs `serve`
/// for each, with the peer from the client's certificate or, if it has none, `None`.
pub async fn serve_tls<F, S>(
    listener: TcpListener,
    tls: Tls,
    protocols: &'static [&'static [u8]],
    stop: CancellationToken,
    serve: S,
) where
    S: Fn(TlsStream<TcpStream>, Option<CertifiedPeer>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let serve = move |stream, peer, _| serve(stream, peer);
    serve_tls_and_tokens(listener, tls, protocols, stop, serve).await;
}

/// [`serve_tls`] for clients that may have a token instead of a certificate: `serve` lifts the
/// limits of anonymous connections for them.
pub async fn serve_tls_and_tokens<F, S>(
    listener: TcpListener,
    tls: Tls,
    protocols: &'static [&'static [u8]],
    stop: CancellationToken,
    serve: S,
) where
    S: Fn(TlsStream<TcpStream>, Option<CertifiedPeer>, AnonymousLimits) -> F
        + Clone
        + Send
        + Sync
        + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let handshakes = ConnectionLimit::with_client_max(HANDSHAKES_MAX, CLIENT_HANDSHAKES_MAX);
    serve_tls_within(handshakes, listener, tls, protocols, stop, serve).await;
}

/// [`serve_tls_and_tokens`] with this limit of unfinished handshakes.
async fn serve_tls_within<F, S>(
    handshakes: Arc<ConnectionLimit>,
    listener: TcpListener,
    tls: Tls,
    protocols: &'static [&'static [u8]],
    stop: CancellationToken,
    serve: S,
) where
    S: Fn(TlsStream<TcpStream>, Option<CertifiedPeer>, AnonymousLimits) -> F
        + Clone
        + Send
        + Sync
        + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let is_manager_port = protocols.contains(&ALPN_STORE);
    let files_each =
        if is_manager_port { OPEN_FILES_PER_NODE_CONNECTION } else { OPEN_FILES_PER_CONNECTION };
    // No text for excess connections: clients expect TLS.
    let mut acceptor = Acceptor::new(listener, connections_max(files_each), "");
    let anonymous = ConnectionLimit::with_client_max(ANONYMOUS_MAX, CLIENT_ANONYMOUS_MAX);
    let tasks = TaskTracker::new();
    while let Some((stream, permit)) = acceptor.next(&stop).await {
        let Some(handshake) = handshakes.take(permit.client) else {
            tracing::debug!(client = %permit.client, "too many unfinished TLS handshakes");
            continue;
        };
        let (tls, serve, stop) = (tls.clone(), serve.clone(), stop.clone());
        let anonymous = anonymous.clone();
        let accepting = async move {
            let serving = async {
                // Read before the handshake, to notice a change of the trusted CAs during it.
                let trust_generation = tls.trust_generation();
                let accepted = tls.accept(stream, protocols).await;
                drop(handshake);
                match accepted {
                    Ok((stream, None)) => {
                        let limits = AnonymousLimits::default();
                        let serving = serve(stream, None, limits.clone());
                        serve_anonymous(anonymous.take(permit.client), &limits, serving).await;
                    }
                    Ok((stream, peer)) => {
                        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                        let chain = chain.to_vec();
                        let distrusted = tls.wait_until_distrusted(chain, trust_generation);
                        tokio::select! {
                            () = serve(stream, peer, AnonymousLimits::default()) => {}
                            () = distrusted => tracing::debug!("closing a connection with a certificate of a former CA"),
                        }
                    }
                    Err(error) => tracing::debug!(%error, "TLS handshake failed"),
                }
            };
            tokio::select! {
                () = serving => {}
                () = stop.cancelled() => {}
            }
            drop(permit);
        };
        tasks.spawn(accepting.boxed());
    }
    tasks.close();
    tasks.wait().await;
}

/// Accepts plain TCP connections until `stop` is cancelled, and runs `serve` for each. Excess
/// connections get the text `refusal` and are closed.
pub async fn serve_plain<F, S>(
    listener: TcpListener,
    refusal: &'static str,
    stop: CancellationToken,
    serve: S,
) where
    S: Fn(TcpStream) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    let mut acceptor = Acceptor::new(listener, connections_max(OPEN_FILES_PER_CONNECTION), refusal);
    let tasks = TaskTracker::new();
    while let Some((stream, permit)) = acceptor.next(&stop).await {
        let (serving, stop) = (serve(stream), stop.clone());
        let serving = async move {
            tokio::select! {
                () = serving => {}
                () = stop.cancelled() => {}
            }
            drop(permit);
        };
        tasks.spawn(serving.boxed());
    }
    tasks.close();
    tasks.wait().await;
}

/// The limits on number and duration of connections without a client certificate.
#[derive(Clone, Debug, Default)]
pub struct AnonymousLimits {
    lifted: CancellationToken,
}

impl AnonymousLimits {
    /// Lifts the limits for this connection, because a token has authenticated its client.
    pub fn lift(&self) {
        self.lifted.cancel();
    }
}

/// Serves a connection without a client certificate, with limits so that it cannot displace
/// authenticated clients.
async fn serve_anonymous(
    permit: Option<ConnectionPermit>,
    limits: &AnonymousLimits,
    serving: impl Future<Output = ()>,
) {
    let Some(permit) = permit else {
        return tracing::debug!("too many connections without a certificate");
    };
    let mut serving = std::pin::pin!(serving);
    tokio::select! {
        () = &mut serving => return,
        () = limits.lifted.cancelled() => drop(permit),
        () = tokio::time::sleep(ANONYMOUS_TIMEOUT) => {
            return tracing::debug!("a connection without a certificate timed out");
        }
    }
    serving.await;
}

/// The maximum number of connections to a port: [`CONNECTIONS_MAX`], or fewer if the limit of open
/// files is low.
fn connections_max(files_each: usize) -> usize {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let files = files.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX);
    (files / files_each).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX)
}

/// A listener with a connection limit.
struct Acceptor {
    listener: TcpListener,
    limit: Arc<ConnectionLimit>,
    /// The text for connections above the limit.
    refusal: &'static str,
    /// When the last warning about such a connection was logged.
    warned_at: Option<Instant>,
}

impl Acceptor {
    fn new(listener: TcpListener, max: usize, refusal: &'static str) -> Acceptor {
        Acceptor { listener, limit: ConnectionLimit::new(max), refusal, warned_at: None }
    }

    /// The next connection with its permit; `None` when `stop` is cancelled.
    async fn next(&mut self, stop: &CancellationToken) -> Option<(TcpStream, ConnectionPermit)> {
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                () = stop.cancelled() => return None,
            };
            match accepted {
                Ok((stream, client)) => {
                    let Some(permit) = self.limit.take(client.ip()) else {
                        self.refuse(&stream, client);
                        continue;
                    };
                    // Disable Nagle's algorithm: requests are small and latency matters.
                    if let Err(error) =
                        stream.set_nodelay(true).and_then(|()| set_keepalive(&stream))
                    {
                        tracing::debug!(%error, "failed to set a connection's options");
                    }
                    return Some((stream, permit));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::select! {
                        () = tokio::time::sleep(ACCEPT_PAUSE) => {}
                        () = stop.cancelled() => return None,
                    }
                }
            }
        }
    }

    /// Sends the refusal text, and logs a warning at most once an hour.
    fn refuse(&mut self, stream: &TcpStream, client: SocketAddr) {
        // The send buffer of a new connection has room for this.
        if let Err(error) = stream.try_write(self.refusal.as_bytes()) {
            tracing::debug!(%error, "failed to refuse a connection");
        }
        if self.warned_at.is_none_or(|warned_at| warned_at.elapsed() >= WARN_EVERY) {
            self.warned_at = Some(Instant::now());
            let port = self.listener.local_addr().map_or(0, |address| address.port());
            tracing::warn!(
                port,
                client = %client.ip(),
                limit = self.limit.max,
                "too many connections to this port or from this client: new ones are closed (logged once an hour); if fewer than \
                 100000 files may be open (LimitNOFILE), raise that limit"
            );
        }
    }
}

/// Serves HTTP/1.1 or HTTP/2, whichever the client speaks, on one stream.
pub fn serve_http<T, B, F, H>(stream: T, handler: H) -> BoxFuture<'static, ()>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    F: Future<Output = Response<B>> + Send + 'static,
    H: Fn(Request<Incoming>) -> F + Send + 'static,
{
    server::serve(stream, HTTP_LIMITS, handler)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::identity::ca::CertificateAuthority;
    use crate::identity::{ANY_MANAGER, NodeRole};
    use crate::testing::credentials;
    use crate::tls::{ALPN_H2, connect_anonymous};

    const CLIENT: std::net::IpAddr = std::net::IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    #[tokio::test]
    async fn unfinished_tls_handshakes_are_limited() {
        let ca = CertificateAuthority::create("c").unwrap();
        let tls = Tls::new(credentials(&ca, &ca, NodeRole::Manager)).unwrap();
        let listener = bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let address = listener.local_addr().unwrap();
        let limit = ConnectionLimit::with_client_max(1, 1);
        let (server_limit, server_tls) = (limit.clone(), tls.clone());
        let serve = |stream: TlsStream<TcpStream>, _, _| async move {
            std::future::pending::<()>().await;
            drop(stream);
        };
        let stop = CancellationToken::new();
        let server =
            serve_tls_within(server_limit, listener, server_tls, &[ALPN_H2], stop.clone(), serve);
        tokio::spawn(server);
        let unfinished = limit.take(address.ip()).unwrap();
        assert!(tls.connect(address, ANY_MANAGER, ALPN_H2).await.is_err());
        drop(unfinished);
        let connect_twice = async {
            let mut open = Vec::new();
            // The server finishes a handshake shortly after the client.
            while open.len() < 2 {
                open.extend(tls.connect(address, ANY_MANAGER, ALPN_H2).await);
            }
        };
        let connected = tokio::time::timeout(Duration::from_secs(20), connect_twice).await;
        assert!(connected.is_ok(), "finished handshakes do not count");
        stop.cancel();
    }

    #[tokio::test]
    async fn clients_without_a_certificate_leave_room_for_others() {
        let ca = CertificateAuthority::create("c").unwrap();
        let tls = Tls::new(credentials(&ca, &ca, NodeRole::Manager)).unwrap();
        let listener = bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let address = listener.local_addr().unwrap();
        let serve = |mut stream: TlsStream<TcpStream>, _| async move {
            stream.write_all(b"served").await.unwrap();
            std::future::pending().await
        };
        let stop = CancellationToken::new();
        tokio::spawn(serve_tls(listener, tls.clone(), &[ALPN_H2], stop.clone(), serve));
        let mut open = Vec::new();
        for _ in 0..ANONYMOUS_MAX {
            let mut stream = connect_anonymous(address, ANY_MANAGER, None).await.unwrap();
            stream.read_exact(&mut [0; 6]).await.unwrap();
            open.push(stream);
        }
        let mut excess = connect_anonymous(address, ANY_MANAGER, None).await.unwrap();
        assert!(excess.read_exact(&mut [0; 6]).await.is_err(), "it is closed");
        let mut node = tls.connect(address, ANY_MANAGER, ALPN_H2).await.unwrap();
        node.read_exact(&mut [0; 6]).await.unwrap();
        stop.cancel();
    }

    #[tokio::test]
    async fn excess_connections_get_the_refusal_text() {
        let listener = bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut acceptor = Acceptor::new(listener, 1, "limit reached");
        let stop = CancellationToken::new();
        let _first = TcpStream::connect(address).await.unwrap();
        let (_, permit) = acceptor.next(&stop).await.unwrap();
        // Refuses the second connection, and returns with the third.
        let accepting = tokio::spawn(async move { acceptor.next(&stop).await.is_some() });
        let mut response = String::new();
        let mut second = TcpStream::connect(address).await.unwrap();
        second.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "limit reached");
        drop(permit);
        let _third = TcpStream::connect(address).await.unwrap();
        assert!(accepting.await.unwrap(), "the first connection has ended, so there is room");
    }

    #[tokio::test(start_paused = true)]
    async fn anonymous_connections_are_limited_in_number_and_duration() {
        let (permits, limits) = (ConnectionLimit::new(1), AnonymousLimits::default());
        let first = serve_anonymous(permits.take(CLIENT), &limits, std::future::pending());
        tokio::pin!(first);
        assert!(futures::poll!(&mut first).is_pending());
        let mut served = false;
        serve_anonymous(permits.take(CLIENT), &limits, async { served = true }).await;
        assert!(!served, "the limit is one");
        first.await;
        serve_anonymous(permits.take(CLIENT), &limits, async { served = true }).await;
        assert!(served, "the first one has timed out");
    }

    #[tokio::test(start_paused = true)]
    async fn connections_with_a_token_have_no_limits() {
        let (permits, limits) = (ConnectionLimit::new(1), AnonymousLimits::default());
        let hour = std::pin::pin!(tokio::time::sleep(Duration::from_secs(3600)));
        let start = Instant::now();
        let first = serve_anonymous(permits.take(CLIENT), &limits, hour);
        tokio::pin!(first);
        assert!(futures::poll!(&mut first).is_pending());
        limits.lift();
        assert!(futures::poll!(&mut first).is_pending());
        assert!(permits.take(CLIENT).is_some());
        first.await;
        assert_eq!(start.elapsed().as_secs(), 3600);
    }
}
