//! The one way to reach a node's API: by the node's name.
//!
//! A [`NodeDialer`] finds the node's address in its [sources](AddressSource), connects, and lets
//! TLS prove that the server is the node of that name. Callers see neither addresses nor sockets,
//! so the route to a node can change here alone.
//!
//! Only what cannot start from a name dials an address itself: [`crate::rpc::client`] and
//! [`crate::transport`], which find managers, and [`crate::address`], which verifies an address
//! before it is recorded.

mod probe;
mod source;

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use hyper::body::Incoming;
use jiff::SignedDuration;
use pontoon_http::{Body, BoxedStream, full};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

pub use probe::{PROBE_TIMEOUT, Reachability};
pub use source::AddressSource;

use crate::clock;
use crate::identity::certificate::CertifiedPeer;
use crate::identity::node_dns_name;
use crate::known_nodes::KnownNode;
use crate::records::no_such_node;
use crate::rpc::client::handshake;
use crate::rpc::{RpcError, decode_json, read_body};
use crate::tls::{ALPN_H2, ALPN_HTTP1, Tls, allow_stalled_reader};

/// Connects to nodes by their names. Cheap to clone.
#[derive(Clone)]
pub struct NodeDialer {
    tls: Tls,
    /// The first source that knows a node decides.
    sources: Arc<[AddressSource]>,
    network: Option<Arc<dyn NodeNetwork>>,
}

/// Takes the place of TCP and TLS for requests and probes, as in a simulation.
pub trait NodeNetwork: Send + Sync {
    /// Opens a stream on which the node serves HTTP/1.1 and HTTP/2.
    ///
    /// # Errors
    /// When the node is unreachable.
    fn connect(&self, node: &str) -> io::Result<BoxedStream>;
}

/// How soon a node has to read what it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// The connection fails if the node takes no data for some seconds.
    Prompt,
    /// The node may stop reading for any time, because a disk or a program is slow.
    MayStall,
}

impl NodeDialer {
    /// A dialer that finds nodes in this source.
    #[must_use]
    pub fn new(tls: &Tls, source: AddressSource) -> Self {
        Self { tls: tls.clone(), sources: Arc::new([source]), network: None }
    }

    /// A dialer whose requests and probes use this network.
    #[must_use]
    pub fn on(self, network: Arc<dyn NodeNetwork>) -> Self {
        Self { network: Some(network), ..self }
    }

    /// A dialer that also finds nodes in a further source, if this one does not know them.
    #[must_use]
    pub fn or(&self, source: AddressSource) -> Self {
        let sources = self.sources.iter().cloned().chain([source]).collect();
        Self { sources, ..self.clone() }
    }

    /// The [`Tls::trust_generation`] by which the dialer verifies nodes.
    #[must_use]
    pub fn trust_generation(&self) -> u64 {
        self.tls.trust_generation()
    }

    /// Opens a connection for HTTP/1.1, whose request may be upgraded. The node may stop reading for
    /// any time, since a program in a container may take its input much later.
    ///
    /// # Errors
    /// When the node does not answer, or has another node's certificate. The kind is
    /// [`io::ErrorKind::NotFound`] if the node is unknown.
    pub async fn connect(&self, node: &str) -> io::Result<BoxedStream> {
        if let Some(network) = &self.network {
            return network.connect(node);
        }
        let stream = self.open_http1(node).await?;
        allow_stalled_reader(stream.get_ref().0);
        Ok(Box::new(stream))
    }

    /// Opens a connection for HTTP/1.1 to this very node. An earlier node of the same name still
    /// has a valid certificate, and is refused.
    ///
    /// # Errors
    /// When the node is unknown, does not answer, or has another node's certificate.
    pub async fn connect_exactly(&self, node: &KnownNode) -> io::Result<BoxedStream> {
        let stream = self.open_http1(&node.name).await?;

        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let peer = leaf.map(CertifiedPeer::of).transpose().map_err(io::Error::other)?;
        if !peer.is_some_and(|peer| node.matches_certificate(&peer)) {
            let name = &node.name;
            let message = format!("{name} is not the node that the cluster has under this name");
            return Err(io::Error::other(message));
        }
        Ok(Box::new(stream))
    }

    /// Sends a request on an HTTP/2 connection of its own, whose pings notice the node's death.
    /// Returns the response, whatever its status.
    ///
    /// # Errors
    /// When the node is unknown, or does not answer.
    pub fn send<'a>(
        &'a self,
        node: &'a str,
        method: Method,
        path: &'a str,
        body: Body,
        reader: Reader,
    ) -> BoxFuture<'a, Result<Response<Incoming>, RpcError>> {
        Box::pin(async move {
            let address = self.locate(node).await?.ok_or_else(|| no_such_node(node))?;
            Located { node, address }.send(self, method, path, body, reader).await
        })
    }

    /// Sends a GET request, and reads a JSON response.
    ///
    /// # Errors
    /// The node's error, or that it is unknown or does not answer in time. The status 404 is always
    /// the node's own answer.
    pub async fn get<A: DeserializeOwned>(
        &self,
        node: &str,
        path: &str,
        timeout: Duration,
    ) -> Result<A, RpcError> {
        decode_json(&self.call(node, Method::GET, path, full(""), timeout).await?)
    }

    /// The same with a POST request of JSON.
    ///
    /// # Errors
    /// As with [`Self::get`].
    pub async fn post<Q: Serialize, A: DeserializeOwned>(
        &self,
        node: &str,
        path: &str,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, RpcError> {
        let body = serde_json::to_vec(request).expect("plain data becomes JSON");
        decode_json(&self.call(node, Method::POST, path, full(body), timeout).await?)
    }

    /// Whether the node has a certificate from a CA that is not trusted here. Then the CA of
    /// `cluster` was replaced while the node or this one was off.
    ///
    /// # Errors
    /// When the node is unknown or does not answer, or its certificate is invalid for another
    /// reason.
    pub async fn has_other_ca(&self, node: &str, cluster: &str) -> io::Result<bool> {
        if let Some(network) = &self.network {
            return network.connect(node).map(|_| false);
        }
        self.tls.has_other_ca(self.address_of(node).await?, node, cluster).await
    }

    /// By how much this node's clock is at least ahead of the node's, see [`clock::ahead_of`]. The
    /// answer is not authenticated.
    pub async fn clock_ahead_of(&self, node: &str) -> Option<SignedDuration> {
        clock::ahead_of(self.address_of(node).await.ok()?).await
    }

    /// Finds out whether a node's daemon and its machine are there. `None` if the node is unknown.
    pub async fn probe(&self, node: &str, connect_timeout: Duration) -> Option<Reachability> {
        let address = self.address_of(node).await.ok()?;
        if let Some(network) = &self.network {
            return Some(
                network.connect(node).map_or(Reachability::Gone, |_| Reachability::Answers),
            );
        }
        Some(probe::probe(&self.tls, address, node, connect_timeout).await)
    }

    /// Not generic, so that it is compiled only once.
    fn call<'a>(
        &'a self,
        node: &'a str,
        method: Method,
        path: &'a str,
        body: Body,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, RpcError>> {
        Box::pin(async move {
            let address = self.address_of(node).await;
            let address = address.map_err(|error| RpcError::unavailable(error.to_string()))?;
            let located = Located { node, address };

            let exchange = async {
                let response = located.send(self, method, path, body, Reader::Prompt);
                let response = response.await?;
                let status = response.status();
                if !status.is_success() {
                    let message = format!("node {node} answered {status} to {path}");
                    return Err(RpcError::new(status, message));
                }
                read_body(response.into_body()).await
            };
            let result = tokio::time::timeout(timeout, exchange).await;
            result.map_err(|_| located.unavailable(&"no answer in time"))?
        })
    }

    fn open_http1<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<TlsStream<TcpStream>>> {
        Box::pin(async move {
            let address = self.address_of(node).await?;
            let stream = self.tls.connect(address, &node_dns_name(node), ALPN_HTTP1).await;
            stream.map_err(|error| name_port(error, address))
        })
    }

    async fn address_of(&self, node: &str) -> io::Result<SocketAddr> {
        let unknown = || io::Error::new(io::ErrorKind::NotFound, format!("node {node} not found"));
        self.locate(node).await.map_err(io::Error::other)?.ok_or_else(unknown)
    }

    /// The node's address in the first source that has one. A source's error counts only if no
    /// other source knows the node.
    fn locate<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<Option<SocketAddr>, RpcError>> {
        Box::pin(async move {
            let mut not_found = Ok(None);
            for source in self.sources.iter() {
                match source.find(node).await {
                    Ok(Some(address)) => return Ok(Some(address)),
                    Ok(None) => {}
                    Err(error) => not_found = Err(error),
                }
            }
            not_found
        })
    }
}

/// Adds the port to an error that a firewall may have caused.
fn name_port(error: io::Error, address: SocketAddr) -> io::Error {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, TimedOut};
    if !matches!(error.kind(), TimedOut | HostUnreachable | ConnectionRefused) {
        return error;
    }

    let (host, port) = (address.ip(), address.port());
    let message = format!("{error}; is the node running, and is port {port}/tcp open at {host}?");
    io::Error::new(error.kind(), message)
}

/// A node whose address was found.
struct Located<'a> {
    node: &'a str,
    address: SocketAddr,
}

impl Located<'_> {
    async fn open(&self, dialer: &NodeDialer, reader: Reader) -> io::Result<BoxedStream> {
        if let Some(network) = &dialer.network {
            return network.connect(self.node);
        }
        let stream = dialer.tls.connect(self.address, &node_dns_name(self.node), ALPN_H2).await?;
        if reader == Reader::MayStall {
            allow_stalled_reader(stream.get_ref().0);
        }
        Ok(Box::new(stream))
    }

    async fn send(
        &self,
        dialer: &NodeDialer,
        method: Method,
        path: &str,
        body: Body,
        reader: Reader,
    ) -> Result<Response<Incoming>, RpcError> {
        let stream = self.open(dialer, reader).await.map_err(|error| self.unavailable(&error))?;
        let mut sender = handshake(stream).await.map_err(|error| self.unavailable(&error))?;

        let request = Request::builder().method(method).uri(format!("https://{}{path}", self.node));
        let request = request.body(body).map_err(|error| RpcError::internal(&error))?;
        sender.send_request(request).await.map_err(|error| self.unavailable(&error))
    }

    fn unavailable(&self, reason: &dyn Display) -> RpcError {
        let Self { node, address } = self;
        RpcError::unavailable(format!("node {node} does not answer at {address}: {reason}"))
    }
}

#[cfg(test)]
mod tests;
