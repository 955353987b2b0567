//! A small CSI driver, which this test program is when a pod runs it with [`ARGUMENT`].
//!
//! Its storage system is the directory `/storage`, which all nodes share. A volume is a directory
//! there, or a file on a loop device. The driver notes each call in `NODE.calls`, and refuses to
//! unpublish while the file `refuse` exists. The tests stand in for its controller.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use pontoon_container::loop_device::LoopDevice;
use pontoon_csi::messages::{
    ExpandRequest, NodeCapabilities, NodeCapability, NodeInfo, PublishRequest, ReleaseRequest, Rpc,
    StageRequest, StatsRequest, Topology, VolumeCapability, VolumeStats, VolumeUsage,
};
use pontoon_grpc::{Code, GrpcCall, GrpcStatus, HttpResponse, serve, unary};
use pontoon_plugins::registration::{PluginInfo, RegistrationStatus};
use pontoon_plugins::socket::{SERVER, listen};
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount, unmount};
use serde_json::{Value, json};

/// The first argument; the second is the node's name.
pub(crate) const ARGUMENT: &str = "csi-driver";
pub(crate) const NAME: &str = "test.csi.example.com";
pub(crate) const TOPOLOGY_KEY: &str = "test.csi.example.com/rack";
/// What the driver says of each volume: its size before an expansion, and its used bytes.
pub(crate) const FIRST_SIZE: i64 = 1 << 20;
pub(crate) const USED: i64 = 12_345;

const ENDPOINT: &str = "/var/lib/kubelet/plugins/test/csi.sock";
const REGISTRATION: &str = "/var/lib/kubelet/plugins_registry/test.sock";

struct Driver {
    node: String,
    /// Those of the staged block volumes. They end with the driver, so no test leaves one behind.
    loop_devices: Mutex<BTreeMap<String, LoopDevice>>,
}

pub(crate) fn main(node: String) -> ExitCode {
    let driver = Arc::new(Driver { node, loop_devices: Mutex::default() });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    fs::create_dir_all(Path::new(ENDPOINT).parent().unwrap()).unwrap();

    runtime.block_on(async {
        let sockets = [ENDPOINT, REGISTRATION].map(|path| listen(Path::new(path)).unwrap());
        let mut stop =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()).unwrap();
        loop {
            let (stream, _) = tokio::select! {
                accepted = sockets[0].accept() => accepted.unwrap(),
                accepted = sockets[1].accept() => accepted.unwrap(),
                _ = stop.recv() => break,
            };
            let driver = driver.clone();
            tokio::spawn(serve(Box::new(stream), SERVER, move |call| route(&driver, call)));
        }
    });
    fs::remove_file(REGISTRATION).unwrap();
    ExitCode::SUCCESS
}

fn route(driver: &Arc<Driver>, call: GrpcCall) -> BoxFuture<'static, HttpResponse> {
    macro_rules! by {
        ($method:ident) => {{
            let driver = driver.clone();
            let failed = |error: io::Error| GrpcStatus::new(Code::Internal, error.to_string());
            unary(call, move |request| ready(driver.$method(request).map_err(failed))).boxed()
        }};
    }
    let path = call.uri().path().to_owned();
    match path.rsplit('/').next().unwrap() {
        "GetInfo" => by!(plugin_info),
        "NotifyRegistrationStatus" => by!(registered),
        "NodeGetInfo" => by!(node_info),
        "NodeGetCapabilities" => by!(capabilities),
        "NodeStageVolume" => by!(stage),
        "NodeUnstageVolume" => by!(unstage),
        "NodePublishVolume" => by!(publish),
        "NodeUnpublishVolume" => by!(unpublish),
        "NodeExpandVolume" => by!(expand),
        "NodeGetVolumeStats" => by!(stats),
        other => panic!("the node has called {other}"),
    }
}

impl Driver {
    /// Notes a call that has succeeded.
    fn note(&self, call: &str, volume: &str, details: Value) -> io::Result<()> {
        let path = stored(&format!("{}.calls", self.node));
        let line = format!("{}\n", json!({"call": call, "volume": volume, "details": details}));
        File::options().create(true).append(true).open(path)?.write_all(line.as_bytes())
    }

    fn plugin_info(&self, (): ()) -> io::Result<PluginInfo> {
        Ok(PluginInfo {
            kind: "CSIPlugin".to_owned(),
            name: NAME.to_owned(),
            endpoint: ENDPOINT.to_owned(),
            supported_versions: vec!["1.0.0".to_owned()],
        })
    }

    fn registered(&self, status: RegistrationStatus) -> io::Result<()> {
        self.note(
            if status.plugin_registered { "registered" } else { "refused" },
            "",
            json!(status.error),
        )
    }

    fn node_info(&self, (): ()) -> io::Result<NodeInfo> {
        let segments = [(TOPOLOGY_KEY.to_owned(), format!("rack-{}", self.node))].into();
        Ok(NodeInfo {
            node_id: format!("id-of-{}", self.node),
            max_volumes_per_node: 7,
            accessible_topology: Some(Topology { segments }),
        })
    }

    fn capabilities(&self, (): ()) -> io::Result<NodeCapabilities> {
        let all = [Rpc::STAGE_UNSTAGE_VOLUME, Rpc::GET_VOLUME_STATS, Rpc::EXPAND_VOLUME];
        let all = all.map(|kind| NodeCapability { rpc: Some(Rpc { kind }) });
        Ok(NodeCapabilities { capabilities: all.into() })
    }

    fn stage(&self, request: StageRequest) -> io::Result<()> {
        let StageRequest { volume_id: id, publish_context, secrets, .. } = &request;
        if is_block(request.volume_capability.as_ref()) {
            let file = File::options().read(true).write(true).open(stored(id))?;
            self.loop_devices.lock().unwrap().insert(id.clone(), LoopDevice::attach(&file)?);
        } else {
            bind(&stored(id), &request.staging_target_path)?;
        }
        let mount = request.volume_capability.clone().and_then(|it| it.mount).unwrap_or_default();
        let details =
            json!({"context": publish_context, "secrets": secrets, "options": mount.mount_flags});
        self.note("stage", id, details)
    }

    fn unstage(&self, request: ReleaseRequest) -> io::Result<()> {
        self.loop_devices.lock().unwrap().remove(&request.volume_id);
        unbind(&request.path)?;
        self.note("unstage", &request.volume_id, Value::Null)
    }

    fn publish(&self, request: PublishRequest) -> io::Result<()> {
        let PublishRequest { volume_id: id, target_path: target, .. } = &request;
        if is_block(request.volume_capability.as_ref()) {
            File::create(target)?;
            bind(self.loop_devices.lock().unwrap()[id].path(), target)?;
        } else {
            let is_inline = request.staging_target_path.is_empty();
            let source =
                if is_inline { stored(id) } else { request.staging_target_path.clone().into() };
            if is_inline {
                fs::create_dir_all(&source)?;
            }
            fs::create_dir_all(target)?;
            bind(&source, target)?;
        }
        if request.readonly {
            mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, "")?;
        }
        let details = json!({"context": request.volume_context, "secrets": request.secrets, "readOnly": request.readonly});
        self.note("publish", id, details)
    }

    fn unpublish(&self, request: ReleaseRequest) -> io::Result<()> {
        if stored("refuse").exists() {
            return Err(io::Error::other("the storage system is busy"));
        }
        unbind(&request.path)?;
        self.note("unpublish", &request.volume_id, Value::Null)
    }

    fn expand(&self, request: ExpandRequest) -> io::Result<()> {
        let bytes = request.capacity_range.unwrap_or_default().required_bytes;
        fs::write(stored(&format!("{}.size", request.volume_id)), bytes.to_string())?;
        self.note("expand", &request.volume_id, json!(bytes))
    }

    fn stats(&self, request: StatsRequest) -> io::Result<VolumeStats> {
        fs::metadata(&request.volume_path)?;
        let size = fs::read_to_string(stored(&format!("{}.size", request.volume_id)));
        let total = size.map_or(FIRST_SIZE, |text| text.parse().unwrap());
        let bytes =
            VolumeUsage { available: total - USED, total, used: USED, unit: VolumeUsage::BYTES };
        Ok(VolumeStats { usage: vec![bytes] })
    }
}

fn stored(name: &str) -> PathBuf {
    Path::new("/storage").join(name)
}

fn is_block(capability: Option<&VolumeCapability>) -> bool {
    capability.is_some_and(|capability| capability.block.is_some())
}

fn is_mounted(path: &str) -> io::Result<bool> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    Ok(mounts.lines().any(|line| line.split(' ').nth(4) == Some(path)))
}

fn bind(source: &Path, target: &str) -> io::Result<()> {
    if !is_mounted(target)? {
        mount_bind(source, target)?;
    }
    Ok(())
}

fn unbind(path: &str) -> io::Result<()> {
    if is_mounted(path)? {
        unmount(path, UnmountFlags::empty())?;
    }
    Ok(())
}
