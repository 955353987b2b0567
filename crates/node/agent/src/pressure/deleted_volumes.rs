//! Erases the data of deleted volumes: when its time is over, and before a disk comes under
//! pressure.

use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use pontoon_agent_state::NodeEvent;
use pontoon_image::headroom;
use pontoon_mounts::deleted::{DeletedVolumes, Room, watch_early_erasures};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::agent::Agent;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Whether a disk with deleted volumes is close to pressure.
pub(super) async fn lack_room(agent: &Agent) -> bool {
    let data_dir = agent.config().data_dir.clone();
    let check = move || !short_disks(&DeletedVolumes::new(&data_dir)).is_empty();
    spawn_blocking(check).await.unwrap_or(false)
}

/// Erases the oldest deleted volumes on each disk that is close to pressure.
pub(super) async fn relieve(agent: &Agent) {
    let data_dir = agent.config().data_dir.clone();
    let erase = move || {
        let deleted = DeletedVolumes::new(&data_dir);
        for (directory, wanted) in short_disks(&deleted) {
            if let Err(error) = deleted.relieve(&directory, wanted) {
                warn!(%error, "cannot erase a deleted volume");
            }
        }
    };
    drop(spawn_blocking(erase).await);
}

/// The directories of deleted volumes whose disk is short, each with what should be free there.
/// That is a quarter more than the headroom, so that a disk which fills slowly has no pressure.
fn short_disks(deleted: &DeletedVolumes) -> Vec<(PathBuf, Room)> {
    let if_short = |directory: PathBuf| {
        let disk = rustix::fs::statvfs(&directory).ok()?;
        let bytes = headroom::bytes(disk.f_blocks.saturating_mul(disk.f_frsize));
        let inodes = headroom::inodes(disk.f_files);
        let wanted = Room { bytes: bytes + bytes / 4, inodes: inodes + inodes / 4 };

        wanted.lacking_on(&disk)?;
        std::fs::read_dir(&directory).ok()?.next().map(|_| (directory, wanted))
    };
    deleted.directories().into_iter().filter_map(if_short).collect()
}

/// Lets deleted volumes expire, and reports those that are erased earlier. Never returns.
pub(super) async fn keep(agent: &Agent) {
    let mut erasures = watch_early_erasures();
    let mut expiry = tokio::time::interval(EXPIRY_INTERVAL);
    loop {
        tokio::select! {
            message = erasures.recv() => {
                if let Ok(message) = message {
                    agent.report_event(event(&agent.config().node_name, message));
                }
            }
            _ = expiry.tick() => {
                let deleted = DeletedVolumes::new(&agent.config().data_dir);
                drop(spawn_blocking(move || deleted.expire(pontoon_clock::expiry_time())).await);
            }
        }
    }
}

fn event(node: &str, message: String) -> NodeEvent {
    let regarding = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Node".to_owned()),
        name: Some(node.to_owned()),
        uid: Some(node.to_owned()),
        ..ObjectReference::default()
    };
    let (reason, at) = ("DeletedVolumeErased".into(), Timestamp::now());
    NodeEvent { regarding, warning: true, reason, message, cause: None, at }
}
