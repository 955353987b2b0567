//! A manager with a plugin in the same process, on real sockets.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt;
use pontoon_grpc::{GrpcCall, HttpResponse, frame, serve, stream_response, unary};
use pontoon_plugins::socket::{SERVER, call, listen};
use tokio::task::JoinSet;

use super::*;
use crate::Holder;
use crate::api::{self, AllocateResponse, Answer, ContainerDevices, Device, DeviceIds};

const GPU: &str = "example.com/gpu";

/// A plugin that prefers the last devices. Each device is a letter, a capital one if it has failed.
#[derive(Default)]
struct FakePlugin {
    devices: watch::Sender<&'static str>,
    hangs: AtomicBool,
    calls: Mutex<Vec<String>>,
}

impl FakePlugin {
    async fn handle(self: Arc<Self>, call: GrpcCall) -> HttpResponse {
        let path = call.uri().path().to_owned();
        let note = |method: &str, ids: &[String]| {
            self.calls.lock().push(format!("{method} {}", ids.concat()));
        };
        if self.hangs.load(Ordering::Relaxed) {
            note("hangs", &[]);
            std::future::pending::<()>().await;
        }

        match path.as_str() {
            api::GET_OPTIONS => {
                let options =
                    api::PluginOptions { pre_start_required: true, has_preferences: true };
                unary(call, async |(): ()| Ok(options)).await
            }
            api::LIST_AND_WATCH => self.lists(),
            api::GET_PREFERRED => {
                let prefer = |request: api::PreferenceRequest| {
                    let ids = request.containers[0].available.iter().rev().cloned().collect();
                    std::future::ready(Ok(ContainerDevices { containers: vec![DeviceIds { ids }] }))
                };
                unary(call, prefer).await
            }
            api::ALLOCATE => {
                let allocate = |request: ContainerDevices| {
                    note("allocate", &request.containers[0].ids);
                    std::future::ready(Ok(AllocateResponse { containers: vec![Answer::default()] }))
                };
                unary(call, allocate).await
            }
            _ => {
                let pre_start = |request: DeviceIds| {
                    note("start", &request.ids);
                    std::future::ready(Ok(()))
                };
                unary(call, pre_start).await
            }
        }
    }

    fn lists(&self) -> HttpResponse {
        let mut devices = self.devices.subscribe();
        devices.mark_changed();
        let lists = futures::stream::unfold(devices, |mut devices| async {
            devices.changed().await.ok()?;
            let device = |letter: char| Device {
                id: letter.to_lowercase().to_string(),
                health: if letter.is_lowercase() { HEALTHY } else { "Unhealthy" }.to_owned(),
            };
            let list = DeviceList { devices: devices.borrow().chars().map(device).collect() };
            Some((Ok(frame(&list)), devices))
        });
        stream_response(lists.boxed())
    }
}

/// A manager that serves its socket.
struct Node {
    directory: PathBuf,
    manager: DeviceManager,
    _server: AbortOnDropHandle<()>,
}

impl Node {
    async fn start(directory: &Path) -> Self {
        let manager = DeviceManager::open(directory);
        let socket = directory.join(api::NODE_SOCKET);
        std::fs::remove_file(&socket).ok();
        let server = tokio::spawn(manager.clone().serve(directory.to_owned()));
        until(|| socket.exists()).await;
        Self { directory: directory.to_owned(), manager, _server: AbortOnDropHandle::new(server) }
    }

    async fn register(&self, version: &str, endpoint: &str, name: &str) -> Result<(), String> {
        let (version, endpoint, resource_name) = (version.into(), endpoint.into(), name.into());
        let request = api::RegisterRequest { version, endpoint, resource_name };
        let socket = self.directory.join(api::NODE_SOCKET);
        call(&socket, api::REGISTER, &request, GRACE).await.map_err(|error| error.to_string())
    }

    /// Starts a plugin, which ends with the handle.
    async fn plug(
        &self,
        name: &str,
        devices: &'static str,
    ) -> (Arc<FakePlugin>, impl Drop + use<>) {
        let plugin = Arc::new(FakePlugin::default());
        plugin.devices.send_replace(devices);
        let (endpoint, served) = (name.replace('/', "-"), plugin.clone());
        let listener = listen(&self.directory.join(&endpoint)).unwrap();
        let server = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let plugin = served.clone();
                let handler = move |call| plugin.clone().handle(call).boxed();
                connections.spawn(serve(Box::new(stream), SERVER, handler));
            }
        });

        self.register(VERSION, &endpoint, name).await.unwrap();
        until(|| self.manager.amounts().get(name).is_some_and(|it| it.has_plugin)).await;
        (plugin, AbortOnDropHandle::new(server))
    }

    /// The capacity, and how many are healthy.
    fn amount(&self) -> (usize, usize) {
        let amount = self.manager.amounts()[GPU];
        (amount.capacity, amount.healthy)
    }

    /// The devices that a pod gets, or why it gets none.
    async fn take(&self, pod: &str, resource: &str) -> String {
        let holder = Holder { pod, container: "main", is_init: false };
        match self.manager.grant(holder, resource, 1).await {
            Ok(grant) => grant.map_or("no device".to_owned(), |grant| grant.ids.concat()),
            Err(error) => error.to_string(),
        }
    }
}

async fn until(is_so: impl Fn() -> bool) {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
}

#[tokio::test]
async fn pods_get_healthy_devices_and_keep_them_across_daemons() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(directory.path()).await;
    let (plugin, running) = node.plug(GPU, "abC").await;
    assert_eq!(node.amount(), (3, 2));

    assert_eq!(node.take("one", GPU).await, "b");
    assert_eq!(node.take("one", GPU).await, "b");
    assert_eq!(*plugin.calls.lock(), ["allocate b", "start b", "start b"]);
    assert_eq!(node.take("two", GPU).await, "a");
    assert!(node.take("three", GPU).await.contains("has 0 that are healthy and free"));
    assert_eq!(node.take("three", "example.com/license").await, "no device");

    until(|| !node.manager.0.records.read_resources().is_empty()).await;
    node.manager.release("two");
    drop((node, running));
    let node = Node::start(directory.path()).await;
    assert_eq!(node.amount(), (3, 0));
    assert!(node.take("three", GPU).await.starts_with("waiting for the device plugin"));

    let (plugin, _running) = node.plug(GPU, "abC").await;
    assert_eq!(node.take("three", GPU).await, "a");
    assert_eq!(node.take("one", GPU).await, "b");
    plugin.devices.send_replace("aBcd");
    until(|| node.amount() == (4, 3)).await;
    assert_eq!(node.take("one", GPU).await, "d");
}

#[tokio::test]
async fn the_capacity_outlasts_its_plugin_for_a_while() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(directory.path()).await;
    drop(node.plug(GPU, "ab").await);
    until(|| node.amount() == (2, 0)).await;
    node.manager.forget_abandoned(|_| false);
    assert_eq!(node.amount(), (2, 0));

    tokio::time::pause();
    tokio::time::advance(GRACE).await;
    node.manager.forget_abandoned(|_| true);
    assert_eq!(node.amount(), (0, 0));
    node.manager.forget_abandoned(|_| false);
    assert!(node.manager.amounts().is_empty());
}

#[tokio::test]
async fn a_plugin_that_hangs_delays_only_its_own_pods() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(directory.path()).await;
    let (plugin, _running) = node.plug(GPU, "a").await;
    let _other = node.plug("example.com/stick", "z").await;
    plugin.hangs.store(true, Ordering::Relaxed);

    let others = async {
        until(|| !plugin.calls.lock().is_empty()).await;
        assert_eq!(node.take("two", "example.com/stick").await, "z");
        tokio::time::pause();
    };
    let (error, ()) = tokio::join!(node.take("one", GPU), others);
    assert_eq!(error, format!("the device plugin of {GPU}: Allocate has not returned in 30 s"));
}

#[tokio::test]
async fn wrong_registrations_are_refused_with_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(directory.path()).await;
    for (version, endpoint, name, expected) in [
        ("v1alpha", "a.sock", GPU, "does not speak v1beta1"),
        (VERSION, "../a.sock", GPU, "is no socket beside"),
        (VERSION, "a.sock", "memory", "needs a name such as"),
        (VERSION, "a.sock", "pontoon.io/volumes", "needs a name such as"),
        (VERSION, "a.sock", "example.com/a b", "needs a name such as"),
        (VERSION, "a.sock", GPU, "No such file"),
        (VERSION, api::NODE_SOCKET, GPU, "GetDevicePluginOptions has failed"),
    ] {
        let error = node.register(version, endpoint, name).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert!(node.manager.amounts().is_empty());
}
