//! Tells a manager which data an app would lose with its container.

use std::io::{self, ErrorKind};

use http::{Response, StatusCode};
use pontoon_agent_state::pod_spec::containers;
use pontoon_http::{Body, full};
use pontoon_model::volumes::absolute_path;
use pontoon_mounts::PodDirs;
use pontoon_mounts::app_files::{AppContainer, AppFiles};
use serde_json::json;

use super::{refuse, respond};
use crate::agent::Agent;
use crate::pod::kept_files::KeptFiles;
use crate::pod::record::container_id;

/// Never returns 404, which is how a manager recognizes the previous release. With 409, there is
/// reason to expect data.
pub(super) async fn list(agent: &Agent, uid: &str) -> Response<Body> {
    match find(agent, uid).await {
        Ok(files) => respond(StatusCode::OK, "application/json", full(json!(files).to_string())),
        Err(error)
            if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::QuotaExceeded) =>
        {
            refuse(StatusCode::CONFLICT, "Conflict", &error.to_string())
        }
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
    let state = snapshot.containers.get(name).cloned().unwrap_or_default();
    let id = container_id(name, state.restarts);
    let config = agent.config();
    let kept = KeptFiles::new(&PodDirs::new(&config.data_dir, &config.run_dir, uid), name);
    let writable = [sandbox.layer_path(&id), Some(kept.layer())];
    let root = sandbox.rootfs_path(&id);
    let layers = snapshot.layers.clone();
    let free_bytes = agent.facts().disk_available_bytes;
    let own_directory = container.working_dir.clone().filter(|path| !path.is_empty());
    let working_directory = own_directory.unwrap_or(state.image_directory);
    let mounts = container.volume_mounts.iter().flatten().map(|mount| &mount.mount_path);
    let volumes = mounts.chain(&state.image_volumes).map(|path| absolute_path(path)).collect();

    let find = move || {
        let mut uppers = writable.into_iter().flatten().map(|layer| layer.join("upper"));
        let Some(upper) = uppers.find(|upper| upper.is_dir()) else {
            return Ok(AppFiles::default());
        };
        // A kept layer has no root filesystem between two runs, and can't be copied then.
        let is_mounted = root.is_dir();
        let root = if is_mounted { root } else { upper.clone() };
        let container =
            AppContainer { upper, layers, root, working_directory, volumes, free_bytes };
        match AppFiles::find(&container)? {
            files if is_mounted || files.is_empty() => Ok(files),
            _ => Err(io::Error::new(ErrorKind::ResourceBusy, "the container is about to restart")),
        }
    };
    pontoon_blocking::spawn(find).await?
}
