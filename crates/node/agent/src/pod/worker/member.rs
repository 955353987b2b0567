//! The worker's part for a PostgreSQL server that is a member of a pair: it waits for data, restarts
//! without a delay, and can get a helper container. [`pontoon_standby`] decides when.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod};
use pontoon_agent_state::pod_spec::{containers, docker_settings};
use pontoon_container::{ContainerSpec, LogConfig, Mount, MountKind, PidNamespace};
use pontoon_standby::HELPER;
use pontoon_tree::{Confinement, open_in};
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::PodWorker;
use super::container_spec::{PreparedContainer, SpecBuilder};
use crate::pod::state::ContainerRun;

/// Why a member's container waits. On an empty volume, its image would create another database.
pub(crate) const REASON_AWAITS_COPY: &str = "WaitingForCopy";

/// The first container that mounts the volume with this name in Docker.
pub(crate) fn server_container<'p>(pod: &'p Pod, volume: &str) -> Option<&'p Container> {
    server_mount(pod, volume).map(|(container, _)| container)
}

/// That container, and the name that the volume has in the pod.
fn server_mount<'p>(pod: &'p Pod, volume: &str) -> Option<(&'p Container, &'p str)> {
    let volumes = docker_settings(pod)?.volumes;
    containers(pod).iter().find_map(|container| {
        let mut names = container.volume_mounts.iter().flatten().map(|mount| mount.name.as_str());
        let name = names.find(|name| volumes.get(*name).is_some_and(|it| it.name == volume))?;
        Some((container, name))
    })
}

/// Whether `newer` runs the same image on one of the older pod's Docker volumes. A database's own
/// service does that when it keeps the data of its peer.
pub(super) fn takes_over_volume(older: &Pod, newer: &Pod) -> bool {
    if older.metadata.namespace != newer.metadata.namespace {
        return false;
    }
    let volumes = docker_settings(older).unwrap_or_default().volumes;
    volumes.values().filter(|volume| !volume.name.is_empty()).any(|volume| {
        let servers =
            server_container(older, &volume.name).zip(server_container(newer, &volume.name));
        servers.is_some_and(|(old, new)| old.image == new.image)
    })
}

/// The mount that has `PGDATA`.
#[derive(Debug, PartialEq, Eq)]
struct DataMount {
    target: String,
    /// The part of the volume that is mounted.
    sub_path: PathBuf,
    /// `PGDATA` in the volume.
    data: PathBuf,
}

impl DataMount {
    fn find(prepared: &PreparedContainer, volume: &Path) -> io::Result<Self> {
        let find = || {
            let (_, data) = prepared.spec.env.iter().rfind(|(name, _)| name == "PGDATA")?;
            let data = Path::new(data);
            let above = prepared.spec.mounts.iter().filter(|mount| data.starts_with(&mount.target));
            let mount = above.max_by_key(|mount| mount.target.len())?;
            let MountKind::Bind { source } = &mount.kind else { return None };
            let sub_path = match prepared.sub_paths.iter().find(|part| part.target == *source) {
                Some(part) => (part.volume == volume).then(|| part.path.clone())?,
                None => (source == volume).then(PathBuf::new)?,
            };
            let data = sub_path.join(data.strip_prefix(&mount.target).ok()?);
            Some(Self { target: mount.target.clone(), sub_path, data })
        };
        find().ok_or_else(|| {
            io::Error::other("PGDATA is not in the database's volume; remove the standby first")
        })
    }

    /// Blocking. The files are the tenant's, so no link leads out of the volume.
    fn has_data(&self, volume: &Path) -> io::Result<bool> {
        let version = self.data.join("PG_VERSION");
        match open_in(File::open(volume)?, &*version, OFlags::PATH, Confinement::InRoot) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl PodWorker {
    /// The name in the pod of the container's data volume, if the container is a member's server.
    pub(super) fn member_volume(&self, name: &str) -> Option<&str> {
        let Self { shared, pod, .. } = self;
        let assignments = shared.assignments.borrow().clone();
        let volume = shared.members.volume_of(pod, &shared.config.node_name, &assignments)?;
        let (container, volume) = server_mount(pod, &volume)?;
        (container.name == name).then_some(volume)
    }

    /// The directory that the pod was given for one of its volumes.
    fn directory_of(&self, volume: &str) -> io::Result<PathBuf> {
        let prepared = self.volumes.prepared().get(volume).map(|volume| volume.path.clone());
        prepared.ok_or_else(|| io::Error::other("the database's volume isn't set up yet"))
    }

    /// Gives a member's server its new data, if there is any. Returns whether it has data then.
    pub(super) async fn provide_data(
        &self,
        prepared: &PreparedContainer,
        volume: &str,
    ) -> io::Result<bool> {
        let volume = self.directory_of(volume)?;
        let mount = DataMount::find(prepared, &volume)?;
        self.shared.members.swap_data(&self.pod).await;
        pontoon_blocking::spawn(move || mount.has_data(&volume)).await?
    }

    pub(super) fn skip_restart_delay(&mut self, name: &str) {
        let state = self.state.container_mut(name);
        match &mut state.run {
            ContainerRun::Waiting(wait) => wait.retry_at = None,
            ContainerRun::Running { .. } | ContainerRun::Exited(_) => state.restarts_at_once = true,
        }
    }

    /// See [`pontoon_standby::Pods::start_helper`]. Nothing has used `directory` yet.
    pub(super) async fn start_helper(&self, name: &str, directory: &Path) -> io::Result<()> {
        let Self { id, shared, pod, state, files, volumes, .. } = self;
        let sandbox = self.sandbox.as_ref().filter(|_| state.images.contains_key(name));
        let (Some(sandbox), Some(volume)) = (sandbox, self.member_volume(name)) else {
            return Err(io::Error::other("the standby's pod is still starting"));
        };
        let sandbox_pid = sandbox.pid();
        let builder = SpecBuilder { id, shared, pod, state, files, volumes, sandbox_pid };
        let prepared = builder.prepare_container(name).map_err(io::Error::other)?;

        let DataMount { target, sub_path, .. } =
            DataMount::find(&prepared, &self.directory_of(volume)?)?;
        let source = directory.join(sub_path);
        fs::create_dir_all(&source)?;
        let kind = MountKind::Bind { source: source.clone() };
        let spec = helper_spec(prepared.spec, Mount { target, kind, read_only: false });
        let created = sandbox.create(spec).await.map_err(io::Error::other)?;
        if created.uid != 0 {
            chown(&source, Some(created.uid), None)?;
        }
        sandbox.start(HELPER).await.map(drop).map_err(io::Error::other)
    }
}

/// A container with the server's image, user and limits, but with none of its files.
fn helper_spec(server: ContainerSpec, data: Mount) -> ContainerSpec {
    let mut mounts = server.mounts;
    mounts.retain(|mount| matches!(mount.kind, MountKind::Tmpfs { .. }));
    mounts.retain(|mount| !Path::new(&mount.target).starts_with(&data.target));
    let mut volumes = server.volumes;
    volumes.retain(|volume| !Path::new(volume).starts_with(&data.target));
    mounts.push(data);
    ContainerSpec {
        id: HELPER.to_owned(),
        argv: ["sleep", "2147483647"].map(str::to_owned).into(),
        mounts,
        volumes,
        init: true,
        tty: false,
        stdin: false,
        log: LogConfig::default(),
        pid_namespace: PidNamespace::Own,
        propagation: Default::default(),
        writable_layer: None,
        ..server
    }
}

#[cfg(test)]
mod tests {
    use pontoon_mounts::SubPath;

    use super::*;

    fn find(data: &str, mounts: &[(&str, &str)]) -> Option<(PathBuf, PathBuf)> {
        let bind = |(source, target): &(&str, &str)| Mount {
            target: (*target).to_owned(),
            kind: MountKind::Bind { source: source.into() },
            read_only: false,
        };
        let spec = ContainerSpec {
            env: vec![("PGDATA".to_owned(), data.to_owned())],
            mounts: mounts.iter().map(bind).collect(),
            ..ContainerSpec::default()
        };
        let sub_paths = Vec::from_iter(SubPath::new(Path::new("/v"), "part", Path::new("/sub")));
        let filled_volumes = Vec::new();
        let prepared =
            PreparedContainer { spec, sub_paths, must_not_be_root: false, filled_volumes };
        DataMount::find(&prepared, Path::new("/v")).ok().map(|mount| (mount.sub_path, mount.data))
    }

    #[test]
    fn pgdata_is_found_in_the_innermost_mount() {
        let found = |sub_path: &str, data: &str| Some((sub_path.into(), data.into()));
        assert_eq!(find("/pg", &[("/v", "/pg")]), found("", ""));
        assert_eq!(find("/pg/18/data", &[("/v", "/pg")]), found("", "18/data"));
        assert_eq!(find("/pg/data", &[("/sub", "/pg")]), found("part", "part/data"));
        assert_eq!(find("/pg/data", &[("/v", "/pg"), ("/other", "/pg/data")]), None);
        assert_eq!(find("/pg2", &[("/v", "/pg")]), None);
    }

    #[test]
    fn a_link_cannot_lead_to_data_outside_the_volume() {
        let directory = tempfile::tempdir().unwrap();
        let volume = directory.path().join("volume");
        fs::create_dir(&volume).unwrap();
        fs::write(directory.path().join("PG_VERSION"), "15").unwrap();
        std::os::unix::fs::symlink(directory.path(), volume.join("link")).unwrap();
        let has_data = |data: &str| {
            let mount =
                DataMount { target: String::new(), sub_path: PathBuf::new(), data: data.into() };
            mount.has_data(&volume).unwrap()
        };

        assert!(!has_data("") && !has_data("link") && !has_data(".."));
        fs::write(volume.join("PG_VERSION"), "15").unwrap();
        assert!(has_data(""));
    }
}
