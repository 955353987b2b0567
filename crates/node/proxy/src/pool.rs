//! A worker's endpoints, with their health and their idle connections. These belong to the endpoint
//! and not to a route, so they outlive changes of the table.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures::FutureExt;
use futures::future::Either;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::rt::Executor;
use hyper_util::rt::TokioIo;
use imbl::ordmap::DiffItem;
use pontoon_routes::table::{Backend, Protocol, ProxySettings, RouteTable};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use crate::body::RequestBody;
use crate::driver::Driver;
use crate::edge::{Edge, Exchanges, NextRequest, http1_client};
use crate::interim;
use crate::limits::{BUFFER_BYTES, HEAD_BYTES_MAX};
use crate::served::Shared;
use crate::socket::Socket;
use crate::stall::Stall;
use crate::usage::{BackendUsage, OpenRequest, WorkerUsage};

/// The sweeps that an idle connection survives. Node.js closes its own after 5 s, and a request
/// that meets such a close cannot always be sent again.
const IDLE_SWEEPS: u8 = 3;
/// The most requests on a connection with HTTP/2. Servers allow at least as many.
const STREAMS_MAX: usize = 100;
/// How long an endpoint is avoided after a failure: as long as it has been failing, within these.
const AVOID_MIN: Duration = Duration::from_millis(500);
const AVOID_MAX: Duration = Duration::from_secs(10);
/// How long the addresses of a name are used, and the most names that a worker keeps.
const NAME_TIME: Duration = Duration::from_secs(10);
const NAMES_MAX: usize = 1_024;

/// An address, and the name that a TLS handshake gives.
type EndpointKey = (SocketAddr, Option<String>);
/// The addresses of a name, with the time of the lookup.
type Lookup = (Rc<Upstream>, Instant);

#[derive(Default)]
pub(crate) struct Pool {
    endpoints: RefCell<HashMap<EndpointKey, Rc<Endpoint>>>,
    /// The backends that have had requests, by their names in the table.
    backends: RefCell<HashMap<String, Rc<Upstream>>>,
    /// The servers that are known by a DNS name.
    names: RefCell<HashMap<(String, u16), Lookup>>,
    usage: WorkerUsage,
}

/// The endpoints of a backend.
pub(crate) struct Upstream {
    pub backend: Arc<Backend>,
    pub endpoints: Vec<Rc<Endpoint>>,
    /// Whether one is not a pod, and so could be this proxy again.
    pub may_loop: bool,
    next: Cell<usize>,
    /// `None` for a server that is known by a DNS name.
    usage: Option<Rc<BackendUsage>>,
}

pub(crate) struct Endpoint {
    address: SocketAddr,
    name: Option<String>,
    /// The address as text.
    pub text: String,
    /// The value of sticky cookies: the same on all nodes, and without the address.
    pub cookie: String,
    /// The newest is last.
    idle: RefCell<Vec<Idle>>,
    /// Since when connections fail, and until when it is avoided.
    failing: Cell<Option<(Instant, Instant)>>,
    /// Whether the address is one of this node.
    is_local: OnceCell<bool>,
    /// Notified when its node is lost.
    pub lost: Rc<Notify>,
    /// Whether it stops as soon as its connections are closed, so that none is kept idle.
    is_draining: Cell<bool>,
    drain_began: Notify,
}

enum Sender {
    Http1 {
        sender: http1::SendRequest<RequestBody>,
        next: NextRequest,
        interim: interim::Responses,
        driver: Driver,
    },
    /// Each request holds a reference, and so does the list of idle connections.
    Http2(Rc<http2::SendRequest<RequestBody>>),
}

/// A connection that waits for requests.
struct Idle {
    sender: Sender,
    protocol: Protocol,
    stall: Stall,
    /// The sweeps since its last use.
    sweeps: u8,
}

/// A connection that a request uses. It goes back to its endpoint when this is dropped.
pub(crate) struct Lease {
    pub endpoint: Rc<Endpoint>,
    protocol: Protocol,
    sender: Option<Sender>,
    /// Times the waits for the backend. With HTTP/1 it stays with the connection.
    pub stall: Stall,
}

type Sent = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>;

impl Lease {
    /// Sends a request. The future gives the head of its response.
    pub(crate) fn send(
        &mut self,
        mut request: Request<RequestBody>,
    ) -> Option<impl Future<Output = Sent> + use<>> {
        self.stall.end();
        Some(match self.sender.as_mut()? {
            Sender::Http1 { sender, next, interim, .. } => {
                interim.collect(&mut request);
                next.announce();
                Either::Left(sender.try_send_request(request))
            }
            Sender::Http2(shared) => Either::Right((**shared).clone().try_send_request(request)),
        })
    }

    /// The interim responses to the request, if the protocol has any.
    pub(crate) fn interim(&self) -> Option<&interim::Responses> {
        let Some(Sender::Http1 { interim, .. }) = &self.sender else { return None };
        Some(interim)
    }

    /// Reads more of the response, if that has arrived.
    pub(crate) fn advance(&self) {
        if let Some(Sender::Http1 { driver, .. }) = &self.sender {
            driver.advance();
        }
    }

    /// The head of the request, if it was written with HTTP/1.
    pub(crate) fn take_head(&self) -> Option<Vec<u8>> {
        let Some(Sender::Http1 { next, .. }) = &self.sender else { return None };
        next.take_head()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(sender @ Sender::Http1 { .. }) = self.sender.take() {
            self.endpoint.keep(sender, self.protocol, std::mem::take(&mut self.stall));
        }
    }
}

impl Pool {
    /// Takes note of a new table, and ends the connections to lost endpoints that have left it.
    pub(crate) fn follow(&self, table: &RouteTable) {
        let is_current = |name: &String, upstream: &mut Rc<Upstream>| {
            table.backends.get(name).is_some_and(|backend| Arc::ptr_eq(backend, &upstream.backend))
        };
        self.backends.borrow_mut().retain(is_current);
        for endpoint in self.endpoints.borrow().values() {
            let is_listed = |backend: &Arc<Backend>| backend.endpoints.contains(&endpoint.address);
            if table.settings.unreachable.iter().any(|range| range.contains(&endpoint.address.ip()))
                && !table.backends.values().any(is_listed)
            {
                endpoint.lost.notify_waiters();
            }
        }
    }

    /// Closes the connections without a request to the endpoints that have begun to drain.
    pub(crate) fn drain(&self, old: &RouteTable, new: &RouteTable) {
        let mut draining = HashSet::new();
        for change in old.backends.diff(&new.backends) {
            if let DiffItem::Update { old: (_, old), new: (_, new) } = change {
                let former = old.endpoints.iter().copied();
                draining.extend(former.filter(|address| new.draining.contains(&address.ip())));
            }
        }

        for address in draining {
            // Another pod may get the address later.
            let Some(endpoint) = self.endpoints.borrow_mut().remove(&(address, None)) else {
                continue;
            };
            endpoint.is_draining.set(true);
            endpoint.idle.borrow_mut().clear();
            endpoint.drain_began.notify_waiters();
        }
    }

    pub(crate) fn sweep(&self, shared: &Shared) {
        self.usage.sweep(&shared.usage);
        self.endpoints.borrow_mut().retain(|_, endpoint| {
            endpoint.idle.borrow_mut().retain_mut(|Idle { sender, sweeps, .. }| {
                let is_used =
                    matches!(sender, Sender::Http2(shared) if Rc::strong_count(shared) > 1);
                *sweeps = if is_used { 0 } else { *sweeps + 1 };
                *sweeps <= IDLE_SWEEPS
            });
            Rc::strong_count(endpoint) > 1 || !endpoint.idle.borrow().is_empty()
        });
    }

    /// The backend with this name in the worker's newest table.
    pub(crate) fn backend(&self, name: &str, table: &RouteTable) -> Option<Rc<Upstream>> {
        if let Some(known) = self.backends.borrow().get(name) {
            return Some(known.clone());
        }
        let upstream = self.upstream(table.backends.get(name)?.clone(), None, &table.settings);
        let upstream = Rc::new(Upstream { usage: Some(self.usage.of(name)), ..upstream });
        self.backends.borrow_mut().insert(name.to_owned(), upstream.clone());
        Some(upstream)
    }

    /// The server with this DNS name, as the node's DNS server knows it.
    pub(crate) async fn resolve(
        &self,
        name: &str,
        port: u16,
        settings: &ProxySettings,
    ) -> Result<Rc<Upstream>, String> {
        let key = (name.to_owned(), port);
        let known = self.names.borrow().get(&key).cloned();
        if let Some((upstream, _)) = known.as_ref().filter(|(_, at)| at.elapsed() < NAME_TIME) {
            return Ok(upstream.clone());
        }
        let servers = settings.gateway.map(|gateway| SocketAddr::from((gateway, 53)));
        let found = pontoon_dial::resolver::addresses_at(Vec::from_iter(servers), name).await;
        let upstream = match (found, known) {
            (Ok(mut addresses), _) => {
                // Those for IPv4 come first, and not every node has IPv6.
                let has_ipv4 = addresses.first().is_some_and(IpAddr::is_ipv4);
                addresses.retain(|address| address.is_ipv4() == has_ipv4);
                let endpoints = addresses.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
                let backend = Arc::new(Backend { endpoints, ..Backend::default() });
                Rc::new(self.upstream(backend, Some(name), settings))
            }
            // The DNS server is down while the daemon restarts.
            (Err(pontoon_dial::resolver::LookupError::Lookup(_)), Some((upstream, _))) => upstream,
            (Err(error), _) => return Err(format!("look up {name}: {error}")),
        };
        let mut names = self.names.borrow_mut();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.insert(key, (upstream.clone(), Instant::now()));
        Ok(upstream)
    }

    fn upstream(
        &self,
        backend: Arc<Backend>,
        name: Option<&str>,
        settings: &ProxySettings,
    ) -> Upstream {
        let mut known = self.endpoints.borrow_mut();
        let endpoint = |address: &SocketAddr| {
            let name = name.map(str::to_owned);
            known
                .entry((*address, name.clone()))
                .or_insert_with(|| Endpoint::new(*address, name))
                .clone()
        };
        Upstream {
            endpoints: backend.endpoints.iter().map(endpoint).collect(),
            may_loop: !backend.endpoints.iter().all(|address| is_pod(settings, address.ip())),
            next: Cell::new(rand::random::<u16>().into()),
            usage: None,
            backend,
        }
    }
}

fn is_pod(settings: &ProxySettings, address: IpAddr) -> bool {
    settings.pod_range.is_some_and(|range| range.contains(&settings.canonical(address)))
}

/// Whether this node has an address: only then can it be the source of a route to itself. No packet
/// is sent.
fn is_local(address: IpAddr) -> bool {
    // With `ip_nonlocal_bind`, IPv6 takes any source, but by itself it chooses the destination.
    let source = if address.is_ipv4() { address } else { Ipv6Addr::UNSPECIFIED.into() };
    let chosen = UdpSocket::bind((source, 0))
        .and_then(|socket| socket.connect((address, 1)).and_then(|()| socket.local_addr()));
    chosen.is_ok_and(|chosen| chosen.ip() == address)
}

impl Upstream {
    pub(crate) fn begin_request(&self, shared: &Shared) -> Option<OpenRequest> {
        self.usage.as_ref().map(|usage| usage.begin(&shared.usage))
    }

    /// The endpoint with this cookie, or the next in turn; one that is avoided only for lack of
    /// others.
    pub(crate) fn choose(
        &self,
        cookie: Option<&str>,
        tried: &[Rc<Endpoint>],
    ) -> Option<Rc<Endpoint>> {
        let (count, first) = (self.endpoints.len(), self.next.get());
        let in_turn = (first..first + count).map(|turn| (turn, &self.endpoints[turn % count]));
        let untried =
            in_turn.filter(|(_, endpoint)| !tried.iter().any(|one| Rc::ptr_eq(one, endpoint)));
        let mut healthy = untried.clone().filter(|(_, endpoint)| !endpoint.is_avoided());
        if let Some(cookie) = cookie
            && let Some((_, endpoint)) = healthy.clone().find(|(_, one)| one.cookie == cookie)
        {
            return Some(endpoint.clone());
        }
        let (turn, endpoint) = healthy.next().or_else(|| untried.clone().next())?;
        self.next.set((turn + 1) % count);
        Some(endpoint.clone())
    }
}

impl Endpoint {
    fn new(address: SocketAddr, name: Option<String>) -> Rc<Self> {
        let text = address.to_string();
        let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
        let cookie = HEXLOWER.encode(&digest.as_ref()[..8]);
        let (idle, failing, is_local, lost, is_draining, drain_began) = Default::default();
        Rc::new(Self {
            address,
            name,
            text,
            cookie,
            idle,
            failing,
            is_local,
            lost,
            is_draining,
            drain_began,
        })
    }

    /// Keeps a connection for further requests.
    fn keep(&self, sender: Sender, protocol: Protocol, stall: Stall) {
        if !self.is_draining.get() {
            self.idle.borrow_mut().push(Idle { sender, protocol, stall, sweeps: 0 });
        }
    }

    /// Returns when the endpoint drains.
    pub(crate) async fn until_draining(self: Rc<Self>) {
        if !self.is_draining.get() {
            self.drain_began.notified().await;
        }
    }

    /// Whether a tenant's DNS name may lead here.
    pub(crate) fn may_be_published(&self, tenant: &str, settings: &ProxySettings) -> bool {
        let is_local = self.is_local.get_or_init(|| is_local(self.address.ip().to_canonical()));
        settings.may_publish(tenant, self.address, *is_local)
    }

    fn is_avoided(&self) -> bool {
        self.failing.get().is_some_and(|(_, until)| until > Instant::now())
    }

    /// For how long connections have been failing.
    pub(crate) fn failing_for(&self) -> Duration {
        self.failing.get().map_or(Duration::ZERO, |(since, _)| since.elapsed())
    }

    pub(crate) fn record(&self, is_connected: bool) {
        let now = Instant::now();
        let since = self.failing.get().map_or(now, |(since, _)| since);
        let until = now + (now - since).clamp(AVOID_MIN, AVOID_MAX);
        self.failing.set((!is_connected).then_some((since, until)));
    }

    /// An open connection that can take a request.
    pub(crate) fn reuse(self: &Rc<Self>, protocol: Protocol) -> Option<Lease> {
        let mut idle = self.idle.borrow_mut();
        // Some servers close each connection after its response.
        while idle
            .pop_if(
                |last| matches!(&last.sender, Sender::Http1 { sender, .. } if sender.is_closed()),
            )
            .is_some()
        {}
        let is_free = |connection: &Idle| {
            connection.protocol == protocol
                && match &connection.sender {
                    Sender::Http1 { sender, .. } => sender.is_ready(),
                    Sender::Http2(shared) => {
                        !shared.is_closed() && Rc::strong_count(shared) <= STREAMS_MAX
                    }
                }
        };
        let index = idle.iter().rposition(is_free)?;
        let (sender, stall) =
            if let Idle { sender: Sender::Http2(shared), sweeps, .. } = &mut idle[index] {
                *sweeps = 0;
                (Sender::Http2(shared.clone()), Stall::default())
            } else {
                let Idle { sender, stall, .. } = idle.remove(index);
                (sender, stall)
            };
        Some(Lease { endpoint: self.clone(), protocol, sender: Some(sender), stall })
    }

    /// Opens a TCP connection. Whoever writes an Ingress must not reach what only the host can.
    pub(crate) async fn dial(&self, settings: &ProxySettings) -> io::Result<TcpStream> {
        let ip = self.address.ip().to_canonical();
        let is_own = ip.is_loopback() || ip.is_unspecified() || pontoon_probe::is_refused(ip);
        if is_own && !is_pod(settings, ip) {
            return Err(io::Error::other(
                "loopback, link-local and metadata addresses are refused",
            ));
        }
        let socket =
            if self.address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_nodelay(true)?;
        let is_service = settings.service_range.is_some_and(|range| range.contains(&ip));
        if let Some(gateway) = settings.gateway.filter(|_| is_service || is_pod(settings, ip)) {
            // It fails while the node's network is being set up. Only policies need the address.
            drop(pontoon_network::bind_source(&socket, gateway));
        }
        tokio::select! {
            stream = socket.connect(self.address) => stream,
            () = self.lost.notified() => Err(io::Error::other("its node is lost")),
        }
    }

    /// Opens a connection for requests.
    pub(crate) async fn connect(
        self: &Rc<Self>,
        protocol: Protocol,
        settings: &ProxySettings,
        shared: &Shared,
    ) -> io::Result<Lease> {
        let stream = Socket::connected(self.dial(settings).await?);
        let is_http2 = matches!(protocol, Protocol::H2c | Protocol::H2);
        let sender = if matches!(protocol, Protocol::Http | Protocol::H2c) {
            self.handshake(stream, is_http2).await?
        } else {
            let name = self.name.clone().and_then(|name| ServerName::try_from(name).ok());
            let connector = TlsConnector::from(shared.backend_tls[usize::from(is_http2)].clone());
            let stream =
                connector.connect(name.unwrap_or(self.address.ip().into()), stream).await?;
            self.handshake(stream, is_http2).await?
        };
        if let Sender::Http2(shared) = &sender {
            self.keep(Sender::Http2(shared.clone()), protocol, Stall::default());
        }
        Ok(Lease {
            endpoint: self.clone(),
            protocol,
            sender: Some(sender),
            stall: Stall::default(),
        })
    }

    async fn handshake(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        is_http2: bool,
    ) -> io::Result<Sender> {
        let executor = UntilLost(self.lost.clone());
        if is_http2 {
            let mut builder = http2::Builder::new(executor.clone());
            builder.max_send_buf_size(BUFFER_BYTES).max_header_list_size(HEAD_BYTES_MAX as u32);
            // A slow client must not use up the window that it shares with others.
            builder.initial_stream_window_size(2 * BUFFER_BYTES as u32);
            builder.initial_connection_window_size((2 * BUFFER_BYTES * (STREAMS_MAX + 1)) as u32);
            let handshake = builder.handshake(TokioIo::new(stream));
            let (sender, connection) = handshake.await.map_err(io::Error::other)?;
            executor.execute(connection);
            return Ok(Sender::Http2(Rc::new(sender)));
        }
        let (exchanges, next) = Exchanges::new();
        let stream = TokioIo::new(Edge::new(stream, exchanges));
        let (sender, connection) =
            http1_client().handshake(stream).await.map_err(io::Error::other)?;
        let (driver, task) = Driver::new(connection.with_upgrades().map(drop).boxed_local());
        executor.execute(task);
        Ok(Sender::Http1 { sender, next, interim: interim::Responses::default(), driver })
    }
}

/// Runs the tasks of a connection until they end, or the endpoint is lost.
#[derive(Clone)]
struct UntilLost(Rc<Notify>);

impl<F: Future + 'static> Executor<F> for UntilLost {
    fn execute(&self, future: F) {
        let lost = self.0.clone();
        tokio::task::spawn_local(async move {
            tokio::select! {
                biased;
                _ = future => {}
                () = lost.notified() => {}
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_the_node_are_known() {
        assert!(is_local([127, 0, 0, 2].into()));
        assert!(!is_local([203, 0, 113, 1].into()));
    }
}
