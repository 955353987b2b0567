//! Tells a manager which data an app would lose with its container.

use std::io;

use http::{Response, StatusCode};
use pontoon_agent_state::pod_spec::containers;
use pontoon_http::{Body, full};
use pontoon_mounts::PodDirs;
use pontoon_mounts::app_files::AppFiles;
use serde_json::json;

use super::{refuse, respond};
use crate::agent::Agent;
use crate::pod::kept_files::KeptFiles;
use crate::pod::record::container_id;

/// Never returns 404, which is how a manager recognizes the previous release.
pub(super) async fn list(agent: &Agent, uid: &str) -> Response<Body> {
    match find(agent, uid).await {
        Ok(files) => respond(StatusCode::OK, "application/json", full(json!(files).to_string())),
        Err(error) => {
            refuse(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable", &error.to_string())
        }
    }
}

/// Looks at the pod's first container.
async fn find(agent: &Agent, uid: &str) -> io::Result<AppFiles> {
    let mut snapshots = agent.pod_snapshots().into_iter();
    let snapshot = snapshots.find(|it| it.pod.metadata.uid.as_deref() == Some(uid));
    let snapshot = snapshot.ok_or_else(|| io::Error::other("the node hasn't found the replica"))?;
    let (Some(sandbox), Some(container)) = (&snapshot.sandbox, containers(&snapshot.pod).first())
    else {
        return Ok(AppFiles::default());
    };

    let name = &container.name;
    let id = container_id(name, snapshot.containers.get(name).map_or(0, |it| it.restarts));
    let config = agent.config();
    let kept = KeptFiles::new(&PodDirs::new(&config.data_dir, &config.run_dir, uid), name);
    let writable = [sandbox.layer_path(&id), Some(kept.layer())];
    let root = sandbox.rootfs_path(&id);
    let layers = snapshot.layers.clone();
    let free = agent.facts().disk_available_bytes;

    let find = move || {
        let mut uppers = writable.into_iter().flatten().map(|layer| layer.join("upper"));
        match uppers.find(|upper| upper.is_dir()) {
            Some(upper) => AppFiles::find(&upper, &layers, &root, free),
            None => Ok(AppFiles::default()),
        }
    };
    tokio::task::spawn_blocking(find).await?
}
