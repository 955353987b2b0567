//! Gives a container the files of its project: uploads to its volumes, and access to private
//! copies.

mod copies;

use std::io;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use pontoon_agent_state::pod_spec::{containers, docker_settings, spec};
use pontoon_model::docker::{FileOwner, VolumeUpload};
use pontoon_mounts::uploads::{ProjectDirectory, UploadName, UploadOutcome};
use pontoon_tree::{Confinement, open_in, path_of};
use rustix::fs::OFlags;

use super::PodWorker;
use crate::pod::compose;

struct UploadTarget {
    path: PathBuf,
    name: UploadName,
    wanted: VolumeUpload,
}

impl PodWorker {
    fn upload_targets(&self, container: &str, sandbox: u32) -> Vec<UploadTarget> {
        let Some(settings) = compose::settings(&self.pod, container) else { return Vec::new() };
        let volumes = docker_settings(&self.pod).unwrap_or_default().volumes;
        let target = |(volume, wanted): (String, VolumeUpload)| {
            // A volume with options is a path of the host or a share, which no upload may change.
            let (in_pod, _) =
                volumes.iter().find(|(_, it)| it.name == volume && it.options.is_empty())?;
            let source = spec(&self.pod).volumes.iter().flatten().find(|it| it.name == *in_pod)?;
            let is_volume = source.empty_dir.is_some() || source.persistent_volume_claim.is_some();
            let prepared =
                self.volumes.prepared().get(in_pod).filter(|it| is_volume && !it.read_only)?;
            let name =
                UploadName { namespace: self.id.namespace.clone(), volume, id: wanted.id.clone() };
            Some(UploadTarget { path: prepared.path_on_node(Some(sandbox))?, name, wanted })
        };
        settings.uploads.into_iter().filter_map(target).collect()
    }

    /// Fails if a volume lacks its first upload. A later one is only skipped, with a warning.
    pub(super) async fn apply_uploads(&mut self, container: &str, sandbox: u32) -> io::Result<()> {
        for UploadTarget { path, name, wanted } in self.upload_targets(container, sandbox) {
            let volume = name.volume.clone();
            let source = self.shared.volumes.upload_source();
            let update = move || {
                let download = || {
                    source.as_ref().ok_or(io::ErrorKind::NotConnected)?.open(&wanted.node, &name)
                };
                let outcome =
                    ProjectDirectory::open(&path, &wanted.top)?.update(&wanted, &download);
                if let (Ok(UploadOutcome::Applied), Some(source)) = (&outcome, &source) {
                    source.release(&wanted.node, &name);
                }
                outcome
            };
            let outcome = pontoon_blocking::spawn(update).await?;
            let failed = |why| format!("upload the project's files to {volume}: {why}");
            if let UploadOutcome::Skipped(why) =
                outcome.map_err(|why| io::Error::other(failed(why)))?
            {
                self.recorder.warn(&self.pod, Some(container), "UploadSkipped", failed(why));
            }
        }
        Ok(())
    }

    /// Lets the container's user read its files. That user is known only once it has been created.
    pub(super) async fn share_project_files(
        &mut self,
        container: &str,
        sandbox: u32,
        uid: u32,
    ) -> io::Result<()> {
        let Some(settings) = compose::settings(&self.pod, container) else { return Ok(()) };
        let targets = self.upload_targets(container, sandbox);
        let copies = settings.private_files.iter();
        let copies =
            Vec::from_iter(copies.filter_map(|(path, owner)| {
                Some((self.copy_of(container, path, sandbox)?, *owner))
            }));
        pontoon_blocking::spawn(move || {
            for UploadTarget { path, wanted, .. } in targets {
                ProjectDirectory::open(&path, &wanted.top)?.give_to(FileOwner { uid, gid: 0 })?;
            }
            for ((volume, path), owner) in copies {
                let file = open_in(
                    std::fs::File::open(volume)?,
                    &path,
                    OFlags::PATH,
                    Confinement::Beneath,
                )?;
                chown(
                    path_of(&file),
                    Some(if uid == 0 { owner.uid } else { uid }),
                    Some(owner.gid),
                )?;
            }
            Ok(())
        })
        .await?
    }

    /// The volume of a Secret that has this file of a container, and the file's path in it.
    fn copy_of(&self, container: &str, path: &str, sandbox: u32) -> Option<(PathBuf, PathBuf)> {
        let container = containers(&self.pod).iter().find(|own| own.name == container)?;
        let mounts = container.volume_mounts.iter().flatten();
        let mounts =
            mounts.filter_map(|it| Some((it, Path::new(path).strip_prefix(&it.mount_path).ok()?)));
        let (mount, rest) = mounts.min_by_key(|(_, rest)| rest.as_os_str().len())?;
        let mut volumes = spec(&self.pod).volumes.iter().flatten();
        volumes.find(|volume| volume.name == mount.name && volume.secret.is_some())?;
        let volume = self.volumes.prepared().get(&mount.name)?.path_on_node(Some(sandbox))?;
        Some((volume, Path::new(mount.sub_path.as_ref()?).iter().chain(rest).collect()))
    }
}
