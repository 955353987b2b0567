//! Erases the data of deleted volumes: when its time is over, and before a disk comes under
//! pressure.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use pontoon_agent_state::NodeEvent;
use pontoon_image::headroom;
use pontoon_mounts::deleted::{DeletedVolumes, Room, watch_early_erasures};
use tracing::warn;

use crate::agent::Agent;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Erases the oldest deleted volumes on each disk that is close to pressure. The aim is a quarter
/// more than the headroom, so that a disk which fills slowly has no pressure.
pub(super) async fn relieve(agent: &Agent) {
    let data_dir = agent.config().data_dir.clone();
    let erase = move || {
        let deleted = DeletedVolumes::new(&data_dir);
        for directory in deleted.directories() {
            let Ok(disk) = rustix::fs::statvfs(&directory) else { continue };
            let bytes = headroom::bytes(disk.f_blocks.saturating_mul(disk.f_frsize));
            let inodes = headroom::inodes(disk.f_files);
            let wanted = Room { bytes: bytes + bytes / 4, inodes: inodes + inodes / 4 };

            if wanted.lacking_on(&disk).is_some()
                && let Err(error) = deleted.relieve(&directory, wanted, Room { bytes, inodes })
            {
                warn!(%error, "cannot erase a deleted volume");
            }
        }
    };
    drop(pontoon_blocking::spawn(erase).await);
}

/// Lets deleted volumes expire, and reports those that are erased earlier. Never returns.
pub(super) async fn keep(agent: &Agent) {
    let mut erasures = watch_early_erasures();
    let mut expiry = tokio::time::interval(EXPIRY_INTERVAL);
    loop {
        tokio::select! {
            message = erasures.recv() => {
                if let Ok(message) = message {
                    agent.report_event(event(&agent.config().node_name, "DeletedVolumeErased", message));
                }
            }
            () = next_expiry(&mut expiry) => {
                let deleted = DeletedVolumes::new(&agent.config().data_dir);
                drop(pontoon_blocking::spawn(move || deleted.expire(pontoon_clock::expiry_time())).await);
            }
        }
    }
}

/// Waits until the expiry is both due and allowed.
async fn next_expiry(interval: &mut tokio::time::Interval) {
    interval.tick().await;
    pontoon_deletions::allowed().await;
    interval.reset();
}

pub(super) fn event(node: &str, reason: &'static str, message: String) -> NodeEvent {
    let regarding = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Node".to_owned()),
        name: Some(node.to_owned()),
        uid: Some(node.to_owned()),
        ..ObjectReference::default()
    };
    let (reason, at) = (reason.into(), Timestamp::now());
    NodeEvent { regarding, warning: true, reason, message, cause: None, at }
}
