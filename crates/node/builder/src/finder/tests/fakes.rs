//! A node, a client, and a registry on the loopback address.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::future::BoxFuture;
use pontoon_build_wire::CheckImage;
use pontoon_docker_types::error::HostFuture;
use pontoon_http::Body;
use pontoon_image::{
    Digest, Image, ImageReference, ImageStore, ImportChanges, Keychain, LayerStack, Progress,
    RegistryConfig, RegistryCredentials, Removed,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::context::BuildContext;
use crate::error::BuildResult;
use crate::events::StepReporter;
use crate::finder::ImageFinder;
use crate::images::{ImageArchive, ImageHost, NewImages};
use crate::request::BuildClient;

/// `me:secret`.
const LOGIN: &str = "Basic bWU6c2VjcmV0";

/// Loads an image whose content is its own.
async fn import(store: &ImageStore, name: &str) -> Arc<Image> {
    let changes = ImportChanges { cmd: vec![name.to_owned()], ..ImportChanges::default() };
    // An empty archive: only the two blocks of zeros at its end.
    let (archive, name) = (Cursor::new(vec![0; 1024]), name.parse().unwrap());
    store.import(archive, &name, changes, Progress::none()).await.unwrap()
}

/// Has the repositories `public` and `private`.
pub(super) struct Registry {
    pub host: String,
    pub is_busy: AtomicBool,
    pub requests: AtomicUsize,
    documents: parking_lot::Mutex<BTreeMap<String, Vec<u8>>>,
}

impl Registry {
    async fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let (is_busy, requests, documents) = Default::default();
        let registry = Arc::new(Self { host, is_busy, requests, documents });
        registry.publish("first").await;

        let serving = Arc::clone(&registry);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                drop(serving.serve(stream).await);
            }
        });
        registry
    }

    /// Replaces all images with new ones, which have the tag `1`.
    pub(super) async fn publish(&self, version: &str) {
        let directory = tempfile::tempdir().unwrap();
        let (store, mut documents) = (ImageStore::open(directory.path()).unwrap(), BTreeMap::new());
        for name in ["public", "private"] {
            let image = import(&store, &format!("{name}:{version}")).await;
            let manifest = store.export_manifest(&image.reference).await.unwrap().to_vec();
            let parsed: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
            for blob in [&parsed["config"], &parsed["layers"][0]] {
                let digest: Digest = blob["digest"].as_str().unwrap().parse().unwrap();
                let mut bytes = Vec::new();
                store.open_blob(&digest).await.unwrap().0.read_to_end(&mut bytes).await.unwrap();
                documents.insert(format!("/v2/{name}/blobs/{digest}"), bytes);
            }
            documents.insert(format!("/v2/{name}/manifests/{}", image.digest), manifest.clone());
            documents.insert(format!("/v2/{name}/manifests/1"), manifest);
        }
        documents.insert("/v2/".to_owned(), Vec::new());
        *self.documents.lock() = documents;
    }

    async fn serve(&self, mut stream: TcpStream) -> std::io::Result<()> {
        let mut head = vec![stream.read_u8().await?];
        // What begins with no letter is a handshake of TLS.
        while head[0].is_ascii_uppercase() && !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await?);
        }
        let head = String::from_utf8_lossy(&head);
        let path = head.split(' ').nth(1).unwrap_or_default();
        self.requests.fetch_add(1, Ordering::Relaxed);

        let document = self.documents.lock().get(path).cloned();
        let (status, body) = match document {
            _ if self.is_busy.load(Ordering::Relaxed) => (429, Vec::new()),
            _ if path.starts_with("/v2/private/") && !head.contains(LOGIN) => (401, Vec::new()),
            Some(document) => (200, document),
            None => (404, Vec::new()),
        };
        let response = format!(
            "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\nretry-after: 600\r\n\
             www-authenticate: Basic realm=\"r\"\r\n\r\n",
            body.len()
        );
        stream.write_all(response.as_bytes()).await?;
        stream.write_all(if head.starts_with("GET") { &body[..] } else { &[] }).await
    }
}

pub(super) struct Node {
    pub store: ImageStore,
    pub registry: Arc<Registry>,
    _directory: TempDir,
}

impl Node {
    pub(super) async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path()).unwrap();
        Self { store, registry: Registry::start().await, _directory: directory }
    }

    pub(super) async fn load(&self, name: &str) -> Arc<Image> {
        import(&self.store, name).await
    }

    pub(super) async fn find(&self, client: &Client, name: &str) -> BuildResult<Arc<Image>> {
        let (store, scope, pulls) = (&self.store, client.scope, client.pulls);
        ImageFinder { host: self, store, client, scope, pulls }.find(name, Progress::none()).await
    }
}

impl ImageHost for Node {
    fn image_store(&self) -> ImageStore {
        self.store.clone()
    }

    fn registries(&self) -> Arc<RegistryConfig> {
        let insecure = vec![self.registry.host.clone()];
        Arc::new(RegistryConfig { insecure, ..RegistryConfig::default() })
    }

    fn pull_image<'a>(
        &'a self,
        reference: &'a ImageReference,
        keychain: &'a Keychain,
        progress: Progress,
    ) -> HostFuture<'a, Arc<Image>> {
        assert_eq!(reference.registry(), Some(self.registry.host.as_str()), "{reference}");
        let config = RegistryConfig { keychain: keychain.clone(), ..(*self.registries()).clone() };
        Box::pin(async move { Ok(self.store.pull(reference, &config, progress).await?) })
    }

    fn is_loaded_image<'a>(&'a self, _: &'a ImageReference) -> HostFuture<'a, bool> {
        unreachable!()
    }

    fn load_images(&self, _: ImageArchive, _: Progress) -> HostFuture<'_, NewImages> {
        unreachable!()
    }

    fn import_image<'a>(
        &'a self,
        _: ImageArchive,
        _: &'a ImageReference,
        _: ImportChanges,
    ) -> HostFuture<'a, NewImages> {
        unreachable!()
    }

    fn tag_image<'a>(
        &'a self,
        _: &'a ImageReference,
        _: &'a ImageReference,
    ) -> HostFuture<'a, NewImages> {
        unreachable!()
    }

    fn remove_image<'a>(&'a self, _: &'a ImageReference) -> HostFuture<'a, Removed> {
        unreachable!()
    }

    fn add_built_image<'a>(
        &'a self,
        _: &'a LayerStack,
        _: &'a [u8],
        _: &'a [ImageReference],
    ) -> HostFuture<'a, (Arc<Image>, Option<String>)> {
        unreachable!()
    }

    fn collect_garbage(&self) -> HostFuture<'_, Removed> {
        unreachable!()
    }

    fn save_images(&self, _: Vec<ImageReference>) -> HostFuture<'_, Body> {
        unreachable!()
    }
}

#[derive(Default)]
pub(super) struct Client {
    pub scope: &'static str,
    pub password: Option<&'static str>,
    pub pulls: bool,
    pub check: Option<Box<CheckImage>>,
}

impl BuildClient for Client {
    fn context<'a>(
        &'a self,
        _: &'a str,
        _: &'a BTreeSet<String>,
        _: &'a StepReporter,
    ) -> BoxFuture<'a, BuildResult<Arc<BuildContext>>> {
        unreachable!()
    }

    fn secret<'a>(&'a self, _: &'a str) -> BoxFuture<'a, BuildResult<Option<Vec<u8>>>> {
        unreachable!()
    }

    fn keychain<'a>(&'a self, image: &'a ImageReference) -> BoxFuture<'a, BuildResult<Keychain>> {
        let mut keychain = Keychain::default();
        if let Some(password) = self.password {
            let login = RegistryCredentials { username: "me".into(), password: password.into() };
            keychain.add(image.registry().unwrap(), login);
        }
        Box::pin(async { Ok(keychain) })
    }

    fn image_check(&self) -> Option<&CheckImage> {
        self.check.as_deref()
    }
}
