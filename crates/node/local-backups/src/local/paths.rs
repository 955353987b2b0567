//! Lists the writable paths of a node. Only the node knows its stopped containers, the `VOLUME`s of
//! images, the options that its volumes really have, and which paths are sockets or devices.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent::UsedVolumes;
use pontoon_data_wire::backup::mounts::{keeps_data, select};
use pontoon_data_wire::backup::requests::JobError;
use pontoon_data_wire::host_directory::HostDirectory;
use pontoon_engine::containers::ContainerRecord;
use pontoon_model::mounted_paths::{
    CONTAINER_PREFIX, MountedPath, PathKind, Wish, apply_labels, normal_path,
};
use pontoon_model::names::DOCKER_CONTAINERS_DIRECTORY;
use pontoon_mounts::NamedVolumes;

use super::LocalBackups;

impl LocalBackups {
    pub(super) async fn writable_paths(self: &Arc<Self>) -> Result<Vec<MountedPath>, JobError> {
        // A disk that does not respond then blocks only one thread.
        static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

        let turn = ONE_AT_A_TIME.lock().await;
        let list = move |this: &Self| {
            let _turn = turn;
            let mut paths = this.paths_of_pods()?;
            paths.extend(this.paths_of_containers());
            paths.iter_mut().for_each(|path| inspect(path, &this.data_dir));
            Ok(select(paths))
        };
        self.block("list the writable paths", list).await
    }

    fn paths_of_pods(&self) -> io::Result<Vec<MountedPath>> {
        // Fails until the agent knows its pods.
        self.agent.running_users(&UsedVolumes::default())?;

        let (pods, local) = (self.agent.pods(), self.agent.local_runs().pods());
        let is_local = |pod: &Pod| local.iter().any(|own| own.metadata.uid == pod.metadata.uid);
        let volumes_of = |container: &Container| {
            let reference = container.image.as_ref().and_then(|name| name.parse().ok());
            let image = reference.and_then(|reference| self.images.get(&reference));
            image.map(|image| image.config.config.volumes.clone()).unwrap_or_default()
        };

        let pods = pods.iter().filter(|pod| keeps_data(pod) && !is_local(pod));
        Ok(pods.flat_map(|pod| MountedPath::with_images(pod, &volumes_of)).collect())
    }

    fn paths_of_containers(&self) -> Vec<MountedPath> {
        let read = |entry: fs::DirEntry| -> Option<ContainerRecord> {
            serde_json::from_slice(&fs::read(entry.path().join("container.json")).ok()?).ok()
        };
        let entries = fs::read_dir(self.data_dir.join(DOCKER_CONTAINERS_DIRECTORY));
        let records = entries.into_iter().flatten().flatten().filter_map(read);
        records.flat_map(|record| of_container(&record)).collect()
    }
}

fn of_container(record: &ContainerRecord) -> Vec<MountedPath> {
    let (user, mut paths) = (format!("{CONTAINER_PREFIX}{}", record.name), Vec::new());
    for mount in &record.mounts {
        let mut path = MountedPath::new(PathKind::Memory, &user, &mount.target);
        path.is_read_only = mount.read_only;
        match mount.r#type.as_str() {
            "bind" => (path.kind, path.source) = (PathKind::Bind, normal_path(&mount.source)),
            "volume" => (path.kind, path.volume) = (PathKind::Volume, Some(mount.source.clone())),
            _ => {}
        }
        paths.push(path);
    }

    apply_labels(&mut paths, &user, &record.request.config().labels);
    paths
}

/// Adds what the node's disk shows.
fn inspect(path: &mut MountedPath, data_dir: &Path) {
    if let Some(name) = path.volume.clone() {
        let named = NamedVolumes::new(data_dir);
        let found = named.get(&name).ok().flatten();
        if let Some(volume) = &found {
            path.set_options(&volume.options, &volume.labels);
        }
        // A task's volume gets its claim at once, also if its name has placeholders.
        let has_claim = found.is_none() || matches!(named.mark(&name), Ok(Some(_)));
        if path.kind == PathKind::Volume && has_claim {
            path.kind = PathKind::Claim;
        }
    }
    if path.kind != PathKind::Bind {
        return;
    }

    if path.wish == Wish::Save {
        let resolved = fs::canonicalize(&path.source).ok();
        let resolved = resolved.map(|found| found.to_string_lossy().into_owned());
        let directory = HostDirectory {
            path: path.source.clone(),
            resolved: resolved.clone().unwrap_or_default(),
        };
        match directory.locate(data_dir) {
            Ok(_) => path.resolved = resolved,
            Err(error) => path.mistake = Some(error.to_string()),
        }
    } else if fs::metadata(&path.source).is_ok_and(|found| !found.is_dir() && !found.is_file()) {
        path.kind = PathKind::Memory;
    }
}
