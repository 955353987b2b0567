//! A device plugin in the test's process, with the devices `0` and `1`. Like real ones, it
//! registers again whenever the node has removed its socket.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use pontoon_devices::api::{
    self, AllocateResponse, Answer, AnswerDevice, AnswerMount, CdiDevice, ContainerDevices, Device,
    DeviceList, PluginOptions, RegisterRequest,
};
use pontoon_grpc::{GrpcCall, HttpResponse, frame, serve, stream_response, unary};
use pontoon_plugins::registration::{GET_INFO, NOTIFY_STATUS, PluginInfo, RegistrationStatus};
use pontoon_plugins::socket::{SERVER, call, listen};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs until it is dropped.
pub(super) struct Plugin {
    _runtime: Runtime,
}

/// What a plugin offers.
#[derive(Clone)]
pub(super) struct Offer {
    pub resource: &'static str,
    /// Has the device nodes `0` and `1`, and the file `manual`.
    pub hardware: PathBuf,
    /// Whether it names devices of CDI, is found in `plugins_registry`, and has lost device `1`.
    pub is_gpu: bool,
}

impl Plugin {
    pub(super) fn start(kubelet_dir: &Path, offer: Offer) -> Self {
        let directory = if offer.is_gpu { "plugins_registry" } else { "device-plugins" };
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(run(kubelet_dir.join(directory).join("test.sock"), offer));
        Self { _runtime: runtime }
    }
}

async fn run(socket: PathBuf, offer: Offer) {
    let request = RegisterRequest {
        version: api::VERSION.to_owned(),
        endpoint: "test.sock".to_owned(),
        resource_name: offer.resource.to_owned(),
    };
    let node = socket.with_file_name(api::NODE_SOCKET);

    loop {
        let (listener, mut connections) = (listen(&socket).unwrap(), JoinSet::new());
        let accept = async {
            while let Ok((stream, _)) = listener.accept().await {
                let offer = offer.clone();
                let handler = move |call| handle(call, offer.clone()).boxed();
                connections.spawn(serve(Box::new(stream), SERVER, handler));
            }
        };
        let stay_registered = async {
            let mut is_registered = offer.is_gpu;
            while socket.exists() {
                is_registered = is_registered
                    || call::<()>(&node, api::REGISTER, &request, TIMEOUT).await.is_ok();
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::select! {
            () = accept => {}
            () = stay_registered => {}
        }
    }
}

async fn handle(call: GrpcCall, offer: Offer) -> HttpResponse {
    match call.uri().path() {
        GET_INFO => {
            let info = PluginInfo {
                kind: "DevicePlugin".to_owned(),
                name: offer.resource.to_owned(),
                endpoint: String::new(),
                supported_versions: vec![api::VERSION.to_owned()],
            };
            unary(call, |(): ()| async { Ok(info) }).await
        }
        NOTIFY_STATUS => unary(call, |_: RegistrationStatus| async { Ok(()) }).await,
        api::GET_OPTIONS => unary(call, |(): ()| async { Ok(PluginOptions::default()) }).await,
        api::LIST_AND_WATCH => {
            let second = if offer.is_gpu { "Unhealthy" } else { api::HEALTHY };
            let devices = [("0", api::HEALTHY), ("1", second)]
                .map(|(id, health)| Device { id: id.to_owned(), health: health.to_owned() });
            let list = frame(&DeviceList { devices: devices.to_vec() });
            stream_response(stream::iter([Ok(list)]).chain(stream::pending()).boxed())
        }
        api::ALLOCATE => {
            let allocate = |request: ContainerDevices| async move {
                let containers = vec![answer(&offer, &request.containers[0].ids[0])];
                Ok(AllocateResponse { containers })
            };
            unary(call, allocate).await
        }
        other => panic!("the plugin has not asked for {other}"),
    }
}

fn answer(offer: &Offer, id: &str) -> Answer {
    if offer.is_gpu {
        let cdi_devices = vec![CdiDevice { name: format!("nvidia.com/gpu={id}") }];
        return Answer { cdi_devices, ..Answer::default() };
    }

    let on_host = |name: &str| offer.hardware.join(name).display().to_string();
    let mount = |name: &str| AnswerMount {
        container_path: format!("/{name}"),
        host_path: on_host(name),
        read_only: true,
    };
    Answer {
        env: [("STICK".to_owned(), id.to_owned())].into(),
        // The node creates the second one.
        mounts: vec![mount("manual"), mount("missing")],
        devices: vec![AnswerDevice {
            container_path: "/dev/stick".to_owned(),
            host_path: on_host(id),
            permissions: "rw".to_owned(),
        }],
        ..Answer::default()
    }
}
