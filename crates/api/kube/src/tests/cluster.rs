//! An API server on loopback with a store of one member, and a raw client for it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use pontoon_apiserver::{DeleteOptions, Objects, WatchEvent, WatchOptions};
use pontoon_http::Body;
use pontoon_model::resource::{PODS, Resource};
use pontoon_rbac::Identity;
use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};
use pontoon_tokens::{StoredKeys, TokenKeys};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::fake_node::FakeNodes;
use crate::{ApiServer, BuildInfo, ClientLimits};

pub(super) const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// A cluster that runs until this is dropped.
pub(super) struct TestCluster {
    pub(super) objects: Objects,
    pub(super) server: ApiServer,
    pub(super) address: SocketAddr,
    pub(super) nodes: Arc<FakeNodes>,
    pub(super) shutdown: CancellationToken,
    _guard: DropGuard,
    _dir: TempDir,
}

struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(&'a self, to: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move { Err(io::Error::other(format!("there is no member {}", to.name))) })
    }
}

impl TestCluster {
    pub(super) async fn start() -> TestCluster {
        TestCluster::start_with(ClientLimits::default()).await
    }

    pub(super) async fn start_with(limits: ClientLimits) -> TestCluster {
        TestCluster::start_prepared(limits, &[]).await
    }

    /// A cluster with the default roles and these objects, such as bindings.
    pub(super) async fn start_with_roles(own: &[(&'static Resource, Value)]) -> TestCluster {
        let default_objects = pontoon_rbac::default_objects();
        TestCluster::start_prepared(ClientLimits::default(), &[default_objects.as_slice(), own])
            .await
    }

    /// Creates each group of objects before the API server starts, which thus knows them.
    async fn start_prepared(
        limits: ClientLimits,
        groups: &[&[(&'static Resource, Value)]],
    ) -> TestCluster {
        let dir = TempDir::new().unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 2377));
        let member = StoreMember { id: 1, name: "m1".to_owned(), address };
        let config = StoreConfig::new(dir.path(), member.id);
        let store = Store::open(config, Arc::new(NoPeers)).await.unwrap();
        store.bootstrap(member).await.unwrap();
        let objects = Objects::new(store);
        objects.bootstrap().await.unwrap();
        for group in groups {
            objects.ensure(group, pontoon_rbac::reconcile).await.unwrap();
        }
        let shutdown = CancellationToken::new();
        let nodes = Arc::new(FakeNodes::default());
        let objects = pontoon_webhooks::start(&objects, nodes.clone(), &shutdown);
        let server = ApiServer::with_limits(
            objects.clone(),
            nodes.clone(),
            BuildInfo::of_version("0.1.0"),
            shutdown.clone(),
            limits,
        );
        let server = server.with_tokens(Arc::new(token_keys()));
        let address = listen(server.clone(), shutdown.clone()).await;
        let guard = shutdown.clone().drop_guard();
        TestCluster { objects, server, address, nodes, shutdown, _guard: guard, _dir: dir }
    }

    /// Sends a request as administrator, without a connection.
    pub(super) async fn send(&self, request: Request<String>) -> TestResponse {
        self.send_as(Identity::admin(), request).await
    }

    pub(super) async fn send_as(
        &self,
        identity: Identity,
        request: Request<String>,
    ) -> TestResponse {
        let request = request.map(|body| Full::new(Bytes::from(body)));
        TestResponse::of(self.server.handle(identity, request).await).await
    }

    pub(super) async fn get(&self, path: &str) -> TestResponse {
        self.send(Request::get(path).body(String::new()).unwrap()).await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.send(json_request(Method::POST, path, body)).await
    }

    /// Creates an object, which must succeed, and returns it.
    pub(super) async fn create(&self, path: &str, body: Value) -> Value {
        let response = self.post(path, &body).await;
        assert_eq!(response.code, 201, "{path}: {}", response.text());
        response.json()
    }

    /// Creates a CustomResourceDefinition, and establishes it as the leader would.
    pub(super) async fn define(&self, definition: Value) {
        let created = self.create(DEFINITIONS, definition).await;
        self.objects.establish(created["metadata"]["name"].as_str().unwrap()).await.unwrap();
    }

    /// Binds a pod in the namespace `default` to a node.
    pub(super) async fn bind_pod(&self, pod: &str, node: &str) {
        let uid = None;
        self.objects.bind("default", pod, uid, node).await.unwrap();
    }

    /// Removes terminating pods, as their nodes' agents would.
    pub(super) async fn end_pods(&self) {
        let options = WatchOptions { send_initial: Some(true), ..WatchOptions::default() };
        let mut watch = self.objects.watch(PODS, None, options).await.unwrap();
        let objects = self.objects.clone();
        let shutdown = self.shutdown.clone();
        tokio::spawn(shutdown.run_until_cancelled_owned(async move {
            while let Some(Ok(event)) = watch.next().await {
                let (WatchEvent::Added(pod) | WatchEvent::Modified(pod)) = event else { continue };
                if !pod.meta.is_terminating() {
                    continue;
                }
                let at_once = DeleteOptions {
                    grace_seconds: Some(0),
                    uid: Some(pod.meta.uid.clone()),
                    ..DeleteOptions::default()
                };
                // It may be gone already.
                drop(
                    objects
                        .delete(PODS, pod.meta.namespace.as_deref(), &pod.meta.name, &at_once)
                        .await,
                );
            }
        }));
    }
}

/// A new key that signs tokens.
fn token_keys() -> watch::Receiver<Option<Arc<TokenKeys>>> {
    let created = Timestamp::now().as_second();
    let keys = TokenKeys::load(StoredKeys::create(created).unwrap()).unwrap();
    watch::channel(Some(Arc::new(keys))).1
}

async fn listen(server: ApiServer, shutdown: CancellationToken) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(shutdown.run_until_cancelled_owned(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = server.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let server = server.clone();
                async move { Ok::<_, io::Error>(server.handle(Identity::admin(), request).await) }
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades();
            tokio::spawn(connection);
        }
    }));
    address
}

pub(super) fn json_request(method: Method, path: &str, body: &Value) -> Request<String> {
    let request = Request::builder().method(method).uri(path);
    request.header("content-type", "application/json").body(body.to_string()).unwrap()
}

pub(super) fn patch_request(path: &str, content_type: &str, body: &Value) -> Request<String> {
    Request::patch(path).header("content-type", content_type).body(body.to_string()).unwrap()
}

/// The definition of `widgets` in this group, with the same schema in each version. The first one
/// stores.
pub(super) fn widgets(group: &str, versions: &[&str]) -> Value {
    let (size, replicas) =
        (json!({"type": "string", "default": "small"}), json!({"type": "integer"}));
    let schema = json!({"type": "object", "description": "A thing.", "properties": {
        "spec": {"type": "object", "properties": {"size": size, "replicas": replicas}},
        "status": {"type": "object", "properties": {"replicas": replicas}},
    }});
    let scale =
        json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    let version = |name: &&str| {
        json!({
            "name": name, "served": true, "storage": *name == versions[0],
            "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}, "scale": scale},
            "additionalPrinterColumns": [{"name": "Size", "type": "string", "jsonPath": ".spec.size"}],
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("widgets.{group}")},
        "spec": {
            "group": group, "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"]},
            "versions": versions.iter().map(version).collect::<Value>(),
        },
    })
}

/// A pod of one container.
pub(super) fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "main", "image": "pontoon.local/hello"}]},
    })
}

/// A response with its body.
pub(super) struct TestResponse {
    pub(super) code: u16,
    pub(super) headers: http::HeaderMap,
    pub(super) bytes: Bytes,
}

impl TestResponse {
    pub(super) async fn of(response: Response<Body>) -> TestResponse {
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        TestResponse { code: parts.status.as_u16(), headers: parts.headers, bytes }
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes).unwrap()
    }

    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// The code of an error response.
    pub(super) fn error_code(&self) -> u16 {
        self.error().0
    }

    /// The message of an error response.
    pub(super) fn error_message(&self) -> String {
        self.error().2
    }

    /// The code, reason and message of an error response.
    pub(super) fn error(&self) -> (u16, String, String) {
        let status = self.json();
        assert_eq!(status["kind"], "Status", "{status}");
        assert_eq!(status["code"], self.code);
        let text = |field: &str| status[field].as_str().unwrap_or_default().to_owned();
        (self.code, text("reason"), text("message"))
    }
}
