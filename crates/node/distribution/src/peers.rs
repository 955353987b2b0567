//! Other nodes as image sources.

// Only managers may say which digest a tag has. A digest verifies its content whoever sends it, but
// a compromised or removed worker could answer any tag with its own image. So an image that is
// loaded on a worker is known only there, and a node that hasn't heard from a manager since its
// start exchanges images only with managers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_cluster::dialer::{AddressSource, NodeDialer};
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::known_nodes::{KnownNode, KnownNodes};
use pontoon_cluster::tls::Tls;
use pontoon_gossip::{GossipMember, GossipStatus};
use pontoon_http::{BoxedStream, client, full, percent};
use pontoon_image::{BlobSource, Digest, ImageReference, Visibility};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::watch;
use tokio_util::io::StreamReader;

use crate::records::SharedImages;

/// A peer that sends nothing for this long is skipped.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest accepted manifest.
const MANIFEST_BYTES_MAX: usize = 4 << 20;

/// The media type that a node accepts if it can choose from an image index itself.
pub(crate) const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";

/// The path at which a node says whether an image's repository is private.
pub(crate) const VISIBILITY_PATH: &str = "/images/visibility";

/// The other nodes of the cluster.
#[derive(Clone)]
pub struct Peers {
    /// The name of this node.
    pub(crate) this_node: String,
    dialer: NodeDialer,
    members: watch::Receiver<Arc<Vec<GossipMember>>>,
    /// The nodes of the cluster, by their certificates.
    known_nodes: watch::Receiver<Arc<KnownNodes>>,
    /// The images loaded for all nodes; `None` until a manager has sent the list.
    pub(crate) shared: watch::Sender<Option<Arc<SharedImages>>>,
}

impl Peers {
    /// The other nodes. The list of loaded images is not known yet.
    #[must_use]
    pub fn new(
        this_node: &str,
        tls: &Tls,
        members: watch::Receiver<Arc<Vec<GossipMember>>>,
        known_nodes: watch::Receiver<Arc<KnownNodes>>,
    ) -> Self {
        let this_node = this_node.to_owned();
        let dialer = NodeDialer::new(tls, AddressSource::Gossip(members.clone()));
        Self { this_node, dialer, members, known_nodes, shared: watch::Sender::default() }
    }

    /// The live members of the cluster, managers first.
    pub(crate) fn reachable(&self) -> Vec<BlobPeer> {
        let known_nodes = self.known_nodes.borrow().clone();
        let members = self.members.borrow().clone();
        let alive =
            members.iter().filter(|m| m.status == GossipStatus::Alive && m.name != self.this_node);
        let peer = |member: &GossipMember| {
            let (node, role) = known_nodes.find(&member.name)?;
            let is_manager = role == NodeRole::Manager;
            Some(BlobPeer { dialer: self.dialer.clone(), node: node.clone(), is_manager })
        };
        let mut peers: Vec<BlobPeer> = alive.filter_map(peer).collect();
        peers.sort_by_key(|peer| !peer.is_manager);
        peers
    }

    /// Connects to the API of another node, which must be alive.
    ///
    /// # Errors
    /// When it is unknown, dead or unreachable.
    pub async fn connect(&self, node: &str) -> io::Result<BoxedStream> {
        let peer = self.reachable().into_iter().find(|peer| peer.node.name == node);
        let peer = peer.ok_or_else(|| io::Error::other(format!("node {node} is not alive")))?;
        self.dialer.connect_exactly(&peer.node).await
    }

    /// Whether this node has received the list of loaded images.
    pub(crate) fn know_all_loaded_images(&self) -> bool {
        self.shared.borrow().is_some()
    }

    /// Whether this node is a manager.
    pub(crate) fn is_manager(&self) -> bool {
        self.known_nodes
            .borrow()
            .find(&self.this_node)
            .is_some_and(|(_, role)| role == NodeRole::Manager)
    }
}

/// One other node as a source of blobs.
#[derive(Clone)]
pub(crate) struct BlobPeer {
    pub(crate) dialer: NodeDialer,
    pub(crate) node: KnownNode,
    pub(crate) is_manager: bool,
}

impl BlobPeer {
    /// Sends a GET request to the node.
    async fn get(&self, path: &str) -> io::Result<Response<Incoming>> {
        let (name, stream) = (&self.node.name, self.dialer.connect_exactly(&self.node).await?);
        let request = Request::builder()
            .uri(path)
            .header(http::header::HOST, name)
            .header(http::header::ACCEPT, INDEX_TYPE)
            .body(full(""))
            .map_err(io::Error::other)?;

        let sent = tokio::time::timeout(READ_TIMEOUT, client::send(stream, request));
        let (response, connection) = sent.await?.map_err(io::Error::other)?;
        connection.detach();
        Ok(response)
    }

    /// What the node knows about the repository of an image.
    pub(crate) async fn visibility(&self, name: &ImageReference) -> io::Result<Option<Visibility>> {
        let name = percent::encode(&name.to_string());
        let response = self.get(&format!("{VISIBILITY_PATH}?reference={name}")).await?;
        match response.status() {
            StatusCode::OK => {
                let body = client::read_body_within(response.into_body(), 64, READ_TIMEOUT);
                Ok(serde_json::from_slice(&body.await.map_err(io::Error::other)?)?)
            }
            // The node doesn't record visibility.
            StatusCode::NOT_FOUND => Ok(None),
            status => Err(io::Error::other(format!("{} answered {status}", self.node.name))),
        }
    }

    /// Fetches the manifest or index with this digest, and verifies it.
    pub(crate) async fn manifest_by_digest(&self, digest: &Digest) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        let limit = MANIFEST_BYTES_MAX as u64;
        self.blob(digest).await?.take(limit).read_to_end(&mut bytes).await?;
        if Digest::of(&bytes) == *digest {
            return Ok(bytes.into());
        }
        Err(io::Error::other(format!("{} returned other content than {digest}", self.node.name)))
    }
}

impl BlobSource for BlobPeer {
    fn manifest<'a>(
        &'a self,
        reference: &'a ImageReference,
    ) -> BoxFuture<'a, io::Result<Option<Bytes>>> {
        Box::pin(async move {
            let name = percent::encode(&reference.to_string());
            let response = self.get(&format!("/images/manifest?reference={name}")).await?;
            match response.status() {
                StatusCode::OK => {
                    let body = response.into_body();
                    let body = client::read_body_within(body, MANIFEST_BYTES_MAX, READ_TIMEOUT);
                    Ok(Some(body.await.map_err(io::Error::other)?))
                }
                StatusCode::NOT_FOUND => Ok(None),
                status => Err(io::Error::other(format!("{} answered {status}", self.node.name))),
            }
        })
    }

    fn blob<'a>(
        &'a self,
        digest: &'a Digest,
    ) -> BoxFuture<'a, io::Result<Box<dyn AsyncRead + Send + Unpin>>> {
        Box::pin(async move {
            let response = self.get(&format!("/images/blob/{digest}")).await?;
            let kind = match response.status() {
                StatusCode::OK => {
                    let body = Box::pin(with_read_timeout(response.into_body().into_data_stream()));
                    return Ok(
                        Box::new(StreamReader::new(body)) as Box<dyn AsyncRead + Send + Unpin>
                    );
                }
                StatusCode::NOT_FOUND => io::ErrorKind::NotFound,
                _ => io::ErrorKind::Other,
            };
            Err(io::Error::new(kind, format!("{} answered {}", self.node.name, response.status())))
        })
    }
}

/// Adds a read timeout to a stream. A node that loses power does not close its connections.
fn with_read_timeout<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
    stream: impl Stream<Item = Result<Bytes, E>> + Send + Unpin,
) -> impl Stream<Item = io::Result<Bytes>> + Send {
    futures::stream::try_unfold(stream, |mut stream| async move {
        let next = tokio::time::timeout(READ_TIMEOUT, stream.next()).await?;
        let next = next.transpose().map_err(io::Error::other)?;
        Ok(next.map(|bytes| (bytes, stream)))
    })
}

/// A peer as the source of blobs, for an image whose manifest or index is already known and
/// verified.
pub(crate) struct KnownManifest {
    pub(crate) manifest: Bytes,
    pub(crate) peer: BlobPeer,
}

impl BlobSource for KnownManifest {
    fn manifest<'a>(&'a self, _: &'a ImageReference) -> BoxFuture<'a, io::Result<Option<Bytes>>> {
        Box::pin(async move { Ok(Some(self.manifest.clone())) })
    }

    fn blob<'a>(
        &'a self,
        digest: &'a Digest,
    ) -> BoxFuture<'a, io::Result<Box<dyn AsyncRead + Send + Unpin>>> {
        Box::pin(async move { self.peer.blob(digest).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_blob_is_an_error() {
        let received = [Ok::<_, io::Error>(Bytes::from_static(b"a")), Ok(Bytes::from_static(b"b"))];
        let stream = Box::pin(futures::stream::iter(received).chain(futures::stream::pending()));
        let all: Vec<io::Result<Bytes>> = with_read_timeout(stream).collect().await;
        let kinds: Vec<Result<usize, io::ErrorKind>> =
            all.into_iter().map(|r| r.map(|b| b.len()).map_err(|e| e.kind())).collect();
        assert_eq!(kinds, [Ok(1), Ok(1), Err(io::ErrorKind::TimedOut)]);
    }
}
