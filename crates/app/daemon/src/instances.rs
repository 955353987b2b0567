//! Tells a node behind NAT from a machine with a copy of its disk. Both have the same certificate
//! and the same address in the tunnel, so each boot of a machine is an *instance* with a random id.
//!
//! A running instance keeps a request waiting at a manager. When another one claims the node, the
//! manager challenges the senior, and refuses the claim only if that answers. So neither a stale
//! connection nor a clock can make a node seem to be a copy.

mod registry;

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use http::Method;
use pontoon_cluster::rpc::client::ManagerClient;
use pontoon_config::DaemonConfig;
use serde::{Deserialize, Serialize};

pub(crate) use registry::{Instance, InstanceRegistry, InstanceRequest, InstanceResponse};

pub(crate) const PATH: &str = "/v1/instance";
/// How long a manager may take, which includes its challenge.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The file by which an instance outlives its daemon, as its pods do.
#[derive(Serialize, Deserialize)]
struct InstanceFile {
    boot_id: String,
    instance: Instance,
}

/// It exists once the machine has run as the node.
pub(crate) fn file(config: &DaemonConfig) -> PathBuf {
    config.run_dir.join("instance.json")
}

/// The instance of this boot, or a new one.
pub(crate) fn load(config: &DaemonConfig) -> Instance {
    let bytes = std::fs::read(file(config)).unwrap_or_default();
    match serde_json::from_slice::<InstanceFile>(&bytes) {
        Ok(saved) if saved.boot_id == pontoon_agent::boot_id() => saved.instance,
        _ => Instance { id: RandomState::new().hash_one(0), admitted_at: None },
    }
}

pub(crate) fn save(config: &DaemonConfig, instance: Instance) {
    let saved = InstanceFile { boot_id: pontoon_agent::boot_id(), instance };
    let bytes = serde_json::to_vec(&saved).expect("plain data becomes JSON");
    if let Err(error) = pontoon_files::write_private(&file(config), &bytes) {
        tracing::warn!(%error, "cannot save which machine runs this node");
    }
}

/// Claims the node. Returns `None` if a senior runs, or else the instance, which is admitted if any
/// manager has answered.
pub(crate) async fn claim(client: &ManagerClient, instance: Instance) -> Option<Instance> {
    let responses = send_to_all(client, InstanceRequest::Claim(instance)).await;
    responses.iter().try_fold(instance, Instance::after)
}

/// Tells the node that this machine, with this address in its own network, is a copy.
pub(crate) async fn report_copy(client: ManagerClient, address: IpAddr) {
    send_to_all(&client, InstanceRequest::ReportCopy(address)).await;
}

/// The other instance may wait at any manager. Those that fail are left out.
async fn send_to_all(client: &ManagerClient, request: InstanceRequest) -> Vec<InstanceResponse> {
    let send = |client: ManagerClient| async move {
        tokio::time::timeout(TIMEOUT, client.call(Method::POST, PATH, &request)).await.ok()?.ok()
    };
    let requests = client.managers().into_iter().map(|manager| send(client.for_manager(manager)));
    join_all(requests).await.into_iter().flatten().collect()
}
