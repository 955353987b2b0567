//! A node's images: its own store, the other nodes and registries as sources, and the server for
//! other nodes. Nodes fetch blobs from each other by digest, over mutual TLS. Only managers may
//! resolve a tag to a digest.

mod access;
pub mod changes;
pub mod deployed;
pub mod disk_cache;
mod peers;
pub mod pushed;
pub mod records;
pub mod retention;
pub mod shared;

use std::path::Path;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use pontoon_cluster::rpc::{RpcError, json};
use pontoon_http::{Body, UrlQuery, full};
use pontoon_image::{
    BlobInfo, BlobSource, Digest, Image, ImageError, ImageNeeds, ImageReference, ImageSource,
    ImageStore, Keychain, Origin, Progress, RegistryConfig, builtin,
};
use tokio::sync::RwLock;
use tokio_util::io::ReaderStream;

pub use self::peers::Peers;
use self::peers::{INDEX_TYPE, KnownManifest, VISIBILITY_PATH};
use self::retention::ImageRetention;

/// This binary, from which the built-in image is made.
pub const OWN_BINARY: &str = "/proc/self/exe";
/// Most nodes to ask for an image before its registry.
const PEERS_ASKED_MAX: usize = 16;

/// Provides images from this node, other nodes or registries, in that order.
#[derive(Clone)]
pub struct Images {
    pub store: ImageStore,
    pub registries: Arc<RegistryConfig>,
    /// The other nodes, while this node is in a cluster.
    pub peers: Option<Peers>,
    retention: Option<Arc<ImageRetention>>,
    /// Read-locked while an image is being loaded and is not in the cluster's list yet. The
    /// reconciliation, which would take such an image for one that was removed from the list, needs
    /// the write lock.
    pub(crate) loading: Arc<RwLock<()>>,
}

impl Images {
    /// The images of a node without a cluster.
    #[must_use]
    pub fn new(store: ImageStore, registries: RegistryConfig) -> Self {
        Self {
            store,
            registries: Arc::new(registries),
            peers: None,
            retention: None,
            loading: Arc::default(),
        }
    }

    /// The same images on a node that has these peers.
    #[must_use]
    pub fn with_peers(&self, peers: Peers, retention: ImageRetention) -> Self {
        Self { peers: Some(peers), retention: Some(Arc::new(retention)), ..self.clone() }
    }

    /// Pulls an image from its registry with these credentials.
    ///
    /// # Errors
    /// When the registry is unreachable or refuses, or has no image for this platform.
    pub(crate) async fn pull(
        &self,
        reference: &ImageReference,
        keychain: &Keychain,
        progress: Progress,
    ) -> Result<Arc<Image>, ImageError> {
        if reference.registry() == Some(builtin::REGISTRY) {
            return builtin::find(&self.store, Path::new(OWN_BINARY), reference).await;
        }
        let config = self.registry_config(keychain);
        self.classify_pull(reference, keychain, self.store.pull(reference, &config, progress)).await
    }

    /// The node's registry settings, with these credentials added.
    fn registry_config(&self, keychain: &Keychain) -> RegistryConfig {
        let mut config = RegistryConfig::clone(&self.registries);
        config.keychain.extend(keychain.clone());
        config
    }

    /// Fetches an image from another node; `None` if no node has it.
    async fn fetch_from_peers(&self, reference: &ImageReference) -> Option<Arc<Image>> {
        // Built-in images exist on every node.
        if reference.registry() == Some(builtin::REGISTRY) {
            return None;
        }
        let mut peers = self.peers.as_ref()?.reachable();
        if let Some(digest) = reference.digest() {
            for peer in deployed::search_order(digest, peers) {
                if self.learn_visibility(&peer, reference).await
                    && let Some(image) = self.fetch_from(reference, [peer]).await
                {
                    return Some(image);
                }
            }
            return None;
        }
        peers.truncate(PEERS_ASKED_MAX);
        // A tag cannot be verified, unlike a digest, and a compromised worker could serve any image
        // for it. So only managers resolve tags.
        let mut manifest = None;
        for manager in peers.iter().filter(|peer| peer.is_manager) {
            match manager.manifest(reference).await {
                Ok(None) => {}
                Ok(Some(bytes)) => {
                    if self.learn_visibility(manager, reference).await {
                        manifest = Some(bytes);
                        break;
                    }
                }
                Err(error) => {
                    tracing::debug!(node = manager.node.name, %error, "cannot resolve {reference}");
                }
            }
        }
        let manifest = manifest?;
        let with_manifest = |peer| KnownManifest { manifest: manifest.clone(), peer };
        self.fetch_from(reference, peers.into_iter().map(with_manifest)).await
    }

    /// Replaces a missing or corrupt blob with another node's copy. Returns whether that worked.
    pub async fn repair_from_peers(&self, blob: &BlobInfo) -> bool {
        let mut peers = self.peers.as_ref().map(Peers::reachable).unwrap_or_default();
        // Managers store most of the replicas.
        peers.sort_by_key(|peer| !peer.is_manager);
        peers.truncate(PEERS_ASKED_MAX);
        for peer in peers {
            let Ok(content) = peer.blob(&blob.digest).await else { continue };
            if self.store.repair_blob(blob, content).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Fetches the image from the first of these nodes that has it completely.
    async fn fetch_from<S: BlobSource>(
        &self,
        reference: &ImageReference,
        sources: impl IntoIterator<Item = S>,
    ) -> Option<Arc<Image>> {
        let origin = self.origin_at_peers(reference);
        for source in sources {
            match self.store.fetch(reference, origin, &source, Progress::none()).await {
                Ok(image) => return Some(image),
                Err(error) => tracing::debug!(%error, "cannot fetch {reference} from a node"),
            }
        }
        None
    }

    /// The origin of an image that a peer has and that is not in the list of loaded images. It was
    /// pulled from a registry. But until that list has arrived, a name without a registry may be
    /// that of a loaded image.
    fn origin_at_peers(&self, reference: &ImageReference) -> Origin {
        let knows_loaded_images = self.peers.as_ref().is_some_and(Peers::know_all_loaded_images);
        if knows_loaded_images || reference.registry().is_some() {
            Origin::Pulled
        } else {
            Origin::Unknown
        }
    }

    /// Serves manifests and blobs to other nodes.
    pub async fn serve(&self, request: &Request<Incoming>) -> Response<Body> {
        let path = request.uri().path();
        let response = if path == VISIBILITY_PATH {
            requested_image(request).map(|name| json(&self.store.visibility(&name)))
        } else if path == "/images/manifest" {
            let accept = request.headers().get(http::header::ACCEPT);
            let accepts_index = accept.is_some_and(|accept| accept == INDEX_TYPE);
            self.serve_manifest(requested_image(request), accepts_index).await
        } else if let Some(digest) = path.strip_prefix("/images/blob/") {
            self.serve_blob(digest).await
        } else {
            Err(RpcError::not_found("unknown request"))
        };
        response.unwrap_or_else(RpcError::into_response)
    }

    /// Serves the manifest of an image for this node's platform or, for a node that can choose a
    /// platform itself (`accepts_index`), the image index if there is one.
    async fn serve_manifest(
        &self,
        requested: Result<ImageReference, RpcError>,
        accepts_index: bool,
    ) -> Result<Response<Body>, RpcError> {
        let reference = requested?;
        let not_found = |e: ImageError| RpcError::not_found(pontoon_cluster::rpc::error_chain(&e));
        // Do not serve an outdated image: the cluster has another one under this name.
        if let Some(shared) = self.shared_image(&reference)
            && reference.digest().is_none()
            && self.store.get_any_platform(&reference).is_some_and(|held| !held.is(&shared.digest))
        {
            return Err(not_found(ImageError::NotFound(reference)));
        }
        let manifest = match accepts_index {
            true => self.store.export_target(&reference).await,
            false => self.store.export_manifest(&reference).await,
        };
        Ok(Response::new(full(manifest.map_err(not_found)?)))
    }

    async fn serve_blob(&self, digest: &str) -> Result<Response<Body>, RpcError> {
        let digest: Digest =
            digest.parse().map_err(|_| RpcError::bad_request("the digest is invalid"))?;
        let opened = self.store.open_blob(&digest).await;
        let (file, _) =
            opened.map_err(|e| RpcError::not_found(pontoon_cluster::rpc::error_chain(&e)))?;
        let stream = ReaderStream::with_capacity(file, 256 << 10).map_ok(Frame::data);
        Ok(Response::new(BodyExt::boxed_unsync(StreamBody::new(stream))))
    }
}

fn requested_image(request: &Request<Incoming>) -> Result<ImageReference, RpcError> {
    let query: Option<UrlQuery> = UrlQuery::parse(request.uri().query().unwrap_or_default());
    let name = query.as_ref().and_then(|query| query.first("reference"));
    let reference = name.and_then(|name| name.parse().ok());
    reference.ok_or_else(|| RpcError::bad_request("the image name is missing or invalid"))
}

impl ImageSource for Images {
    fn check_access<'a>(
        &'a self,
        image: &'a Image,
        keychain: &'a Keychain,
    ) -> BoxFuture<'a, Result<(), ImageError>> {
        Box::pin(self.confirm_access(image, keychain))
    }

    fn needs(&self) -> BoxFuture<'_, Option<ImageNeeds>> {
        Box::pin(self.read_needs())
    }

    fn fetch_deployed<'a>(
        &'a self,
        namespace: &'a str,
        reference: &'a ImageReference,
    ) -> BoxFuture<'a, Option<Arc<Image>>> {
        Box::pin(self.fetch_by_record(namespace, reference))
    }

    fn release<'a>(&'a self, image: &'a Image) -> BoxFuture<'a, bool> {
        Box::pin(self.release_copy(image))
    }

    fn loaded_digest(&self, reference: &ImageReference) -> Option<Digest> {
        // A reference with a digest needs no lookup.
        reference
            .digest()
            .is_none()
            .then(|| self.shared_image(reference))
            .flatten()
            .map(|i| i.digest)
    }

    // An image in the cluster's list of loaded images comes from nodes only. For other images the
    // registry is asked first if `fresh` is set, otherwise last.
    fn fetch<'a>(
        &'a self,
        reference: &'a ImageReference,
        fresh: bool,
        keychain: &'a Keychain,
    ) -> BoxFuture<'a, Result<Arc<Image>, ImageError>> {
        Box::pin(async move {
            if let Some(digest) = self.loaded_digest(reference) {
                return self.fetch_shared(reference, &digest).await;
            }
            // A registry may have an unrelated image with the name of a loaded image.
            let may_be_loaded = reference.registry().is_none()
                && self.peers.as_ref().is_some_and(|peers| !peers.know_all_loaded_images());
            if fresh && !may_be_loaded {
                return match self.pull(reference, keychain, Progress::none()).await {
                    // Do not fall back to peers: they may have pulled the image with another pod's
                    // credentials.
                    Err(error) if error.is_refusal() => Err(error),
                    Err(error) => self.fetch_from_peers(reference).await.ok_or(error),
                    pulled => pulled,
                };
            }
            if let Some(image) = self.store.get(reference) {
                return Ok(image);
            }
            match self.fetch_from_peers(reference).await {
                Some(image) => Ok(image),
                None => self.pull(reference, keychain, Progress::none()).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::Ipv4Addr;

    use pontoon_cluster::dialer::{AddressSource, NodeDialer};
    use pontoon_cluster::identity::NodeRole;
    use pontoon_cluster::identity::ca::{CertificateAuthority, Subject};
    use pontoon_cluster::identity::certificate::{CertificateRequest, NodeCredentials};
    use pontoon_cluster::known_nodes::KnownNode;
    use pontoon_cluster::tls::{ALPN_HTTP1, Tls};
    use pontoon_image::{ImportChanges, Visibility};
    use tokio_util::sync::CancellationToken;

    use super::peers::BlobPeer;
    use super::*;

    fn tls(ca: &CertificateAuthority, name: &str, node_id: u64) -> Tls {
        let request = CertificateRequest::create().unwrap();
        let (role, address) = (NodeRole::Worker, "127.0.0.1".parse().unwrap());
        let subject = Subject::Node {
            name,
            node_id,
            role,
            address,
            kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
            cluster: "c1",
        };
        let certificate_pem = ca.sign(&request.request_pem, &subject).unwrap();
        let ca_pem = ca.certificate_pem.clone();
        Tls::new(NodeCredentials { certificate_pem, key_pem: request.key_pem, ca_pem }).unwrap()
    }

    fn images(dir: &Path) -> Images {
        let store = ImageStore::open(dir).unwrap();
        Images::new(store, RegistryConfig::default())
    }

    #[tokio::test]
    async fn images_are_only_fetched_from_the_current_node_of_a_name() {
        drop(rustls::crypto::CryptoProvider::install_default(
            pontoon_cluster::tls::provider().as_ref().clone(),
        ));
        let dir = tempfile::tempdir().unwrap();
        let (local, remote) = (images(&dir.path().join("a")), images(&dir.path().join("b")));
        let reference: ImageReference = "box:1".parse().unwrap();
        // An empty archive: only the two blocks of zeros at its end.
        let tar = io::Cursor::new(vec![0; 1024]);
        let (changes, none) = (ImportChanges::default(), Progress::none());
        let image = remote.store.import(tar, &reference, changes, none).await.unwrap();
        remote.store.set_visibility(&reference, Visibility::Private).await;
        let ca = CertificateAuthority::create("c1").unwrap();
        let listener = pontoon_cluster::listen::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, serving) = (CancellationToken::new(), Arc::new(remote));
        let _stop = stop.clone().drop_guard();
        let server = tls(&ca, "n2", 5);
        tokio::spawn(pontoon_cluster::listen::serve_tls(
            listener,
            server,
            &[ALPN_HTTP1],
            stop,
            move |stream, _| {
                let serving = serving.clone();
                pontoon_cluster::listen::serve_http(stream, move |request| {
                    let serving = serving.clone();
                    async move { serving.serve(&request).await }
                })
            },
        ));
        let source = AddressSource::Managers([("n2".to_owned(), address)].into());
        let dialer = NodeDialer::new(&tls(&ca, "n1", 4), source);
        // The server's certificate has the node id 5. `node_id` is that of the cluster's node `n2`.
        let peer = |node_id| {
            let node = KnownNode { name: "n2".to_owned(), node_id };
            BlobPeer { dialer: dialer.clone(), node, is_manager: false }
        };
        // Another node has taken over the name.
        let error = peer(6).manifest(&reference).await.unwrap_err();
        assert!(error.to_string().contains("under this name"), "{error}");
        let manifest = peer(5).manifest(&reference).await.unwrap().unwrap();
        // A copy of a private image is private, too.
        local.store.set_visibility(&reference, Visibility::Public).await;
        assert!(!local.learn_visibility(&peer(6), &reference).await);
        assert!(local.learn_visibility(&peer(5), &reference).await);
        assert_eq!(local.store.visibility(&reference), Some(Visibility::Private));
        // Blobs are fetched by digest, whatever the name of the image there.
        let source = KnownManifest { manifest, peer: peer(5) };
        let name: ImageReference = "box:2".parse().unwrap();
        let fetched = local.fetch_from(&name, [source]).await.unwrap();
        assert_eq!((fetched.digest, &fetched.reference), (image.digest, &name));
    }
}
