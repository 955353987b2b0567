//! A manager for tests: objects in a store with one member, and a membership that tests can change.
//! It runs no containers.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::response::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pontoon_agent::Agent;
use pontoon_agent_network::Bridge;
use pontoon_apiserver::{Objects, WriteOptions, WrittenPart};
use pontoon_builder::{BuildLimits, ImageArchive, ImageHost, NewImages};
use pontoon_cache::ClusterSettings;
use pontoon_docker_swarm::{
    ClusterAccess, JoinTokens, SwarmHost, SwarmInit, SwarmJoin, SwarmManager, SwarmMembership,
    SwarmState,
};
use pontoon_docker_types::error::{DockerError, HostFuture};
use pontoon_engine::{EngineHost, OwnPodRequest};
use pontoon_http::Body;
use pontoon_image::{
    Image, ImageReference, ImageStore, ImportChanges, Keychain, LayerStack, Progress,
    RegistryConfig, Removed,
};
use pontoon_manager::view::View;
use pontoon_model::object::Object;
use pontoon_model::resource::{NODES, Resource};
use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};
use pontoon_volumes::needs::{NodeDeletion, refusals_on_node};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::host::{DockerHost, OwnNetworkRequest};
use crate::networks::handle_network_request;
use crate::server::DockerServer;

/// The transport of a store without peers.
struct NoOtherMembers;

impl Transport for NoOtherMembers {
    fn connect<'a>(&'a self, to: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::NotFound, to.name.clone())) })
    }
}

/// A node with Docker's API.
pub(crate) struct FakeNode {
    pub server: DockerServer,
    pub host: Arc<FakeHost>,
    _stop: DropGuard,
    _dir: TempDir,
}

/// What the API gets of the node.
pub(crate) struct FakeHost {
    pub objects: Objects,
    pub view: Arc<View>,
    pub membership: Mutex<SwarmMembership>,
    /// The changes that the API has asked for, such as `role n2 manager`.
    pub requests: Mutex<Vec<String>>,
    /// Whether requests for the agent wait, as while a node joins a cluster.
    pub is_joining: watch::Sender<bool>,
    pub bridges: Mutex<Vec<Bridge>>,
    images: ImageStore,
    dir: PathBuf,
}

/// The manager `n1` of a cluster with one node.
pub(crate) async fn manager() -> FakeNode {
    let dir = tempfile::tempdir().unwrap();
    let store = StoreConfig::new(dir.path().join("store"), 1);
    let store = Store::open(store, Arc::new(NoOtherMembers)).await.unwrap();
    let address = "192.0.2.1:2377".parse().unwrap();
    store.bootstrap(StoreMember { id: 1, name: "n1".to_owned(), address }).await.unwrap();
    let objects = Objects::new(store);
    objects.bootstrap().await.unwrap();
    let view = View::new(ClusterSettings::default());
    let stop = CancellationToken::new();
    tokio::spawn(view.clone().run(objects.clone(), stop.clone()));
    view.wait_until_synced().await;
    let host = Arc::new(FakeHost {
        objects,
        view,
        membership: Mutex::default(),
        requests: Mutex::default(),
        is_joining: watch::Sender::new(false),
        bridges: Mutex::default(),
        images: ImageStore::open(dir.path().join("images")).unwrap(),
        dir: dir.path().to_owned(),
    });
    let uid = host.create(NODES, node_object("n1", true)).await.meta.uid.clone();
    let (name, is_leader) = ("n1".to_owned(), true);
    let manager = SwarmManager { name, uid: uid.clone(), address, is_leader, is_reachable: true };
    *host.membership.lock() = SwarmMembership {
        state: SwarmState::Active,
        is_manager: true,
        node: "n1".to_owned(),
        uid,
        address: Some(address),
        data_path_port: 4789,
        managers: vec![manager],
        ..SwarmMembership::default()
    };
    let server = DockerServer::new(host.clone());
    FakeNode { server, host, _stop: stop.drop_guard(), _dir: dir }
}

/// A node that is ready, with 2 CPUs and 4 GiB.
pub(crate) fn node_object(name: &str, is_manager: bool) -> Value {
    let role = if is_manager { "control-plane" } else { "worker" };
    let ready = json!({"type": "Ready", "status": "True"});
    json!({
        "metadata": {
            "name": name,
            "labels": {
                "kubernetes.io/hostname": name,
                format!("node-role.kubernetes.io/{role}"): "",
            },
        },
        "status": {
            "conditions": [ready],
            "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
            "capacity": {"cpu": "2", "memory": "4Gi"},
            "nodeInfo": {
                "architecture": "amd64", "containerRuntimeVersion": "pontoon://0.1.0",
                "bootID": "", "kernelVersion": "", "kubeProxyVersion": "", "kubeletVersion": "",
                "machineID": "", "operatingSystem": "linux", "osImage": "", "systemUUID": "",
            },
        },
    })
}

impl FakeNode {
    /// Sends a request. The answer is null without a body, and text if it is not JSON.
    pub(crate) async fn send(
        &self,
        method: Method,
        target: &str,
        body: &Value,
    ) -> (StatusCode, Value) {
        let (answer, body) = self.send_with_headers(method, target, &[], body).await;
        (answer.status, body)
    }

    /// The same with these headers. Returns those of the answer, too.
    pub(crate) async fn send_with_headers(
        &self,
        method: Method,
        target: &str,
        headers: &[(&'static str, &str)],
        body: &Value,
    ) -> (Parts, Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut request = request(method, target, body);
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        let (answer, body) = self.server.handle(request).await.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let text = String::from_utf8_lossy(&bytes);
        let value = if text.is_empty() { Value::Null } else { json!(text) };
        (answer, serde_json::from_slice(&bytes).unwrap_or(value))
    }

    /// Sends a request with this body, and returns the whole body of the answer.
    pub(crate) async fn send_bytes(
        &self,
        method: Method,
        target: &str,
        body: impl Into<Bytes>,
    ) -> (StatusCode, Bytes) {
        let response = self.server.handle(request(method, target, body)).await;
        let status = response.status();
        (status, response.into_body().collect().await.unwrap().to_bytes())
    }

    /// The answer to a GET, which must succeed.
    pub(crate) async fn get(&self, target: &str) -> Value {
        let (status, answer) = self.send(Method::GET, target, &Value::Null).await;
        assert_eq!(status, StatusCode::OK, "{target}: {answer}");
        answer
    }

    /// The status and the message of a request that must fail.
    pub(crate) async fn refusal(
        &self,
        method: Method,
        target: &str,
        body: &Value,
    ) -> (u16, String) {
        let (refusal, answer) = self.send_with_headers(method, target, &[], body).await;
        assert!(!refusal.status.is_success(), "{target}: {answer}");
        assert_eq!(refusal.headers[CONTENT_TYPE], "application/json", "clients compare it");
        (refusal.status.as_u16(), answer["message"].as_str().unwrap().to_owned())
    }
}

fn request(method: Method, target: &str, body: impl Into<Bytes>) -> Request<Body> {
    let mut request = Request::new(pontoon_http::full(body));
    (*request.method_mut(), *request.uri_mut()) = (method, target.parse().unwrap());
    let json = HeaderValue::from_static("application/json");
    request.headers_mut().insert(CONTENT_TYPE, json);
    request
}

impl FakeHost {
    /// Creates an object, in `default` if it has a namespace, with its status.
    pub(crate) async fn create(&self, resource: &'static Resource, body: Value) -> Object {
        let namespace = resource.namespaced.then_some("default");
        let options = WriteOptions::default();
        let status = body.get("status").cloned();
        let mut object = self.objects.create(resource, namespace, body, &options).await.unwrap();
        if let Some(status) = status {
            let mut value = object.value().unwrap();
            value["status"] = status;
            let (name, sub) = (object.meta.name.clone(), WrittenPart::Status);
            let updated =
                self.objects.update(resource, namespace, &name, value, sub, &options).await;
            object = updated.unwrap();
        }
        self.view.apply_written(object.clone());
        object
    }

    /// The requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut *self.requests.lock())
    }

    fn note(&self, request: String) -> HostFuture<'_, ()> {
        self.requests.lock().push(request);
        Box::pin(async { Ok(()) })
    }
}

fn absent<T: Send + 'static>(what: &'static str) -> HostFuture<'static, T> {
    Box::pin(async move { Err(DockerError::unavailable(format!("this test has no {what}"))) })
}

impl EngineHost for FakeHost {
    fn node_name(&self) -> String {
        "n1".to_owned()
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.clone()
    }

    fn has_ipv6_ports(&self) -> bool {
        true
    }

    fn used_subnets(&self) -> HostFuture<'_, BTreeMap<ipnet::Ipv4Net, Option<String>>> {
        let own = Some("the network of the device eth0".to_owned());
        Box::pin(async { Ok([("192.0.2.0/24".parse().unwrap(), own)].into()) })
    }

    fn set_bridges(&self, bridges: Vec<Bridge>) -> HostFuture<'_, BTreeMap<String, String>> {
        *self.bridges.lock() = bridges;
        Box::pin(async { Ok(BTreeMap::new()) })
    }

    fn agent(&self) -> HostFuture<'_, Agent> {
        let mut joining = self.is_joining.subscribe();
        Box::pin(async move {
            drop(joining.wait_for(|is_joining| !is_joining).await);
            absent("agent").await
        })
    }

    fn ask_manager(&self, _: OwnPodRequest) -> HostFuture<'_, Option<Pod>> {
        absent("agent")
    }
}

impl DockerHost for FakeHost {
    fn build_limits(&self) -> BuildLimits {
        BuildLimits::default()
    }

    fn cgroup_parent(&self) -> String {
        String::new()
    }

    fn request_networks(&self, request: OwnNetworkRequest) -> HostFuture<'_, Vec<Value>> {
        let access = ClusterAccess { objects: self.objects.clone(), view: self.view.clone() };
        Box::pin(async move { handle_network_request(&access, "n1", request).await })
    }

    fn needed_volumes(&self, request: NodeDeletion) -> HostFuture<'_, BTreeMap<String, String>> {
        Box::pin(async move {
            let refusals = refusals_on_node(&self.objects, &self.view, "n1", &request).await;
            refusals.map_err(|error| DockerError::unavailable(error.message))
        })
    }

    fn forward<'a>(&'a self, _: &'a str, _: Request<Body>) -> HostFuture<'a, Response<Body>> {
        absent("other nodes")
    }
}

impl SwarmHost for FakeHost {
    fn cluster(&self) -> HostFuture<'_, ClusterAccess> {
        let membership = self.swarm_membership();
        Box::pin(async move {
            match (membership.state, membership.is_manager) {
                (SwarmState::Active, true) => {
                    Ok(ClusterAccess { objects: self.objects.clone(), view: self.view.clone() })
                }
                _ => Err(membership.not_a_manager()),
            }
        })
    }

    fn swarm_membership(&self) -> SwarmMembership {
        self.membership.lock().clone()
    }

    fn init_swarm(&self, init: SwarmInit) -> HostFuture<'_, ()> {
        self.note(format!("init {}", init.advertise.unwrap_or_default()))
    }

    fn join_swarm(&self, join: SwarmJoin) -> HostFuture<'_, ()> {
        self.note(format!("join {}", join.managers.join(" ")))
    }

    fn leave_swarm(&self, force: bool) -> HostFuture<'_, ()> {
        self.note(format!("leave {force}"))
    }

    fn set_availability<'a>(&'a self, availability: &'a str) -> HostFuture<'a, ()> {
        self.note(format!("availability {availability}"))
    }

    fn join_tokens(&self) -> HostFuture<'_, JoinTokens> {
        let token = |secret: &str| format!("SWMTKN-1-0-{secret}");
        Box::pin(async move { Ok(JoinTokens { worker: token("w"), manager: token("m") }) })
    }

    fn rotate_token(&self, is_manager: bool) -> HostFuture<'_, ()> {
        self.note(format!("rotate {is_manager}"))
    }

    fn change_role<'a>(&'a self, node: &'a str, is_manager: bool) -> HostFuture<'a, ()> {
        self.note(format!("role {node} {}", if is_manager { "manager" } else { "worker" }))
    }

    fn remove_node<'a>(&'a self, node: &'a str, force: bool) -> HostFuture<'a, ()> {
        self.note(format!("remove {node} {force}"))
    }
}

impl ImageHost for FakeHost {
    fn add_built_image<'a>(
        &'a self,
        _: &'a LayerStack,
        _: &'a [u8],
        _: &'a [ImageReference],
    ) -> HostFuture<'a, (Arc<Image>, Option<String>)> {
        absent("builder")
    }

    fn collect_garbage(&self) -> HostFuture<'_, Removed> {
        absent("builder")
    }

    fn image_store(&self) -> ImageStore {
        self.images.clone()
    }

    fn registries(&self) -> Arc<RegistryConfig> {
        Arc::default()
    }

    fn is_loaded_image<'a>(&'a self, reference: &'a ImageReference) -> HostFuture<'a, bool> {
        Box::pin(async move { Ok(self.images.get_any_platform(reference).is_some()) })
    }

    fn pull_image<'a>(
        &'a self,
        _: &'a ImageReference,
        _: &'a Keychain,
        _: Progress,
    ) -> HostFuture<'a, Arc<Image>> {
        absent("registry")
    }

    fn load_images(&self, archive: ImageArchive, progress: Progress) -> HostFuture<'_, NewImages> {
        Box::pin(async move {
            let references = self.images.load(archive, progress).await?;
            Ok(NewImages { references, warning: None })
        })
    }

    fn import_image<'a>(
        &'a self,
        archive: ImageArchive,
        reference: &'a ImageReference,
        changes: ImportChanges,
    ) -> HostFuture<'a, NewImages> {
        Box::pin(async move {
            self.images.import(archive, reference, changes, Progress::none()).await?;
            Ok(NewImages { references: vec![reference.clone()], warning: None })
        })
    }

    fn tag_image<'a>(
        &'a self,
        source: &'a ImageReference,
        target: &'a ImageReference,
    ) -> HostFuture<'a, NewImages> {
        Box::pin(async move {
            self.images.tag(source, target).await?;
            Ok(NewImages { references: vec![target.clone()], warning: None })
        })
    }

    fn remove_image<'a>(&'a self, reference: &'a ImageReference) -> HostFuture<'a, Removed> {
        Box::pin(async move { Ok(self.images.remove(reference, |_| false).await?) })
    }

    fn save_images(&self, references: Vec<ImageReference>) -> HostFuture<'_, Body> {
        Box::pin(async move {
            let (writer, mut archive) = tokio::io::duplex(1 << 20);
            tokio::spawn(self.images.save(&references, writer).await?);
            let mut bytes = Vec::new();
            archive.read_to_end(&mut bytes).await.map_err(DockerError::internal)?;
            Ok(pontoon_http::full(bytes))
        })
    }
}
