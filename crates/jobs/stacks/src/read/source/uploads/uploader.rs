//! Compares one path of a project with its volume, and receives the files that have changed.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use pontoon_compose::{ProjectPath, preview_filter};
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::uploads::{UploadSpool, VolumeState};
use pontoon_mounts::uploads::UploadName;
use pontoon_services::mounted::Mounted;
use pontoon_stack_types::ProjectVolume;
use pontoon_units::format_size;
use pontoon_uploads::{Manifest, Upload, digest_of};
use pontoon_volumes::Uploads;
use tokio::sync::mpsc;

use super::{Note, claim_of, offline_node};
use crate::read::host::StackHost;
use crate::read::preview_volumes::has_opted_out;
use crate::read::source::Source;

/// One request to the client ends once its paths or its files have this many bytes. Each request
/// costs a round trip, and must fit into a message even if all of its paths are escaped.
const BATCH_PATH_BYTES: usize = 512 << 10;
const BATCH_BYTES: u64 = 256 << 20;
/// How many received chunks wait for the disk.
const CHUNKS_WAITING: usize = 8;
/// A change of configuration up to this size may use a node's reserved disk space.
const SMALL_BYTES: u64 = 1 << 20;

/// A service on several nodes gets an empty directory on each.
fn check_spread(project: Option<&Manifest>) -> Result<(), String> {
    let is_file = |project: &Manifest| project.0.get("").is_some_and(|root| !root.is_directory());
    if project.is_some_and(|project| project.has_data() || is_file(project)) {
        let why = "this path can't become a volume, because a service that mounts it runs on \
             several nodes. To be copied to each node, the path must be small, not empty, and \
             read-only for all services. Copy the files into the image, or run the service on one \
             node";
        return Err(why.to_owned());
    }
    Ok(())
}

fn why_not_copied(path: &ProjectPath, project: Option<&Manifest>) -> String {
    let why = match project {
        None => "is missing, so it becomes an empty directory",
        Some(project) if project.bytes() == 0 => "is empty, so it becomes a volume",
        Some(_) => "is large or has symlinks, so it becomes a volume",
    };
    format!("warning: {} {why}; services that mount it can only run on one node", path.shown())
}

/// Whether all of a volume's files come from its services, so that it misses nothing if the path in
/// the project can't be read.
fn is_only_data(is_written: bool, earlier: &ProjectVolume) -> bool {
    is_written && earlier.size == 0
}

pub(super) struct Uploader<'u> {
    pub source: &'u Source<'u>,
    pub host: &'u StackHost,
    pub path: &'u ProjectPath,
    pub overwrite: Vec<String>,
    /// Whether a takeover creates its volume.
    pub is_copied: bool,
}

impl Uploader<'_> {
    pub(super) async fn run(
        &self,
        earlier: &ProjectVolume,
        note: Note<'_>,
    ) -> Result<ProjectVolume, String> {
        let claim = claim_of(self.host, &self.source.stack.namespace, self.path);
        let volume = Mounted { container: 0, mount: self.path.mount.clone() };
        let starts_empty = self.source.earlier.preview.iter().any(|it| !it.is_of_branch)
            && self.path.is_written
            && has_opted_out(&volume);
        if starts_empty || (self.is_copied && claim == Ok(None)) {
            return Ok(ProjectVolume::default());
        }
        if let Ok(Some(claim)) = &claim
            && Box::pin(self.is_unchanged(claim, earlier)).await
        {
            return Ok(earlier.clone());
        }
        Box::pin(self.compare_and_upload(claim, earlier, note)).await
    }

    /// Whether the project, the last deployment and the volume agree. It compares only digests, so
    /// its memory doesn't grow with the number of files.
    async fn is_unchanged(&self, claim: &ClaimName, earlier: &ProjectVolume) -> bool {
        let Self { source, host, path, .. } = *self;
        // A preview's manifest is filtered here, so its client doesn't know the digest.
        let needs_manifest = path.is_spread
            || source.earlier.preview.is_some()
            || !self.overwrite.is_empty()
            || !earlier.conflicts.is_empty()
            || earlier.digest.is_empty()
            || offline_node(host, &source.stack.namespace, path).is_some();
        if needs_manifest {
            return false;
        }
        let digest = source.tree.digest(&path.source, Vec::from_iter(path.skipped.clone())).await;
        if digest.as_ref() != Some(&earlier.digest) {
            return false;
        }
        let uploads = Uploads::new(&host.volumes);
        let state = uploads.compare_upload(claim, path.top(), None, Vec::new(), false).await;
        state.is_ok_and(|it| it.status.id == earlier.upload && it.baseline_digest == digest)
    }

    async fn compare_and_upload(
        &self,
        claim: Result<Option<ClaimName>, String>,
        earlier: &ProjectVolume,
        note: Note<'_>,
    ) -> Result<ProjectVolume, String> {
        let project = self
            .read_project(claim != Ok(None) && is_only_data(self.path.is_written, earlier), note)
            .await?;
        if self.path.is_spread {
            return check_spread(project.as_ref()).map(|()| earlier.clone());
        }
        if !self.path.is_written && claim == Ok(None) {
            note(&why_not_copied(self.path, project.as_ref()));
        }

        let digest = project.as_ref().map(Manifest::digest).unwrap_or_default();
        if let Some(node) = offline_node(self.host, &self.source.stack.namespace, self.path) {
            let is_unchanged =
                self.overwrite.is_empty() && (project.is_none() || digest == earlier.digest);
            let why = format!(
                "its volume is on node {node}, which is not ready; see `pontoon volume ls`"
            );
            return if is_unchanged { Ok(earlier.clone()) } else { Err(why) };
        }
        let mut state = VolumeState::default();
        match claim? {
            None => state.comparison.target = project.unwrap_or_default(),
            Some(claim) => {
                let comparing = Uploads::new(&self.host.volumes).compare_upload(
                    &claim,
                    self.path.top(),
                    project,
                    self.overwrite.clone(),
                    !self.path.is_written,
                );
                state = comparing.await.map_err(|error| error.message)?;
            }
        }
        let VolumeState { status, baseline, comparison, free_bytes, .. } = state;
        if let Some(first) = &comparison.first_kept {
            let first = Path::new(&self.path.shown()).join(first).display().to_string();
            note(&format!(
                "files that you removed from the project are still in the volume ({}); to delete \
                 one, add `--overwrite {first}`",
                comparison.kept_files
            ));
        }

        let target = comparison.target;
        let has_changes =
            target.changed_since(&baseline).chain(target.removed_since(&baseline)).next().is_some();
        let mut record = if has_changes || !self.overwrite.is_empty() {
            self.check_space(&baseline, &target, free_bytes)?;
            self.upload(&baseline, target, earlier, note)
                .await
                .map_err(|error| error.to_string())?
        } else if status.id == earlier.upload {
            earlier.clone()
        } else {
            ProjectVolume { upload: status.id, size: earlier.size, ..ProjectVolume::default() }
        };
        record.digest.clone_from(&digest);
        record.declined = if comparison.conflicts.is_empty() { String::new() } else { digest };
        record.conflicts = comparison.conflicts;
        Ok(record)
    }

    /// The service is stopped by the time its node would run out of space.
    fn check_space(
        &self,
        baseline: &Manifest,
        target: &Manifest,
        free: Option<u64>,
    ) -> Result<(), String> {
        let baseline = baseline.without(&self.overwrite);
        let bytes: u64 = target.changed_since(&baseline).map(|(_, entry)| entry.size()).sum();
        let volume = Mounted { container: 0, mount: self.path.mount.clone() };
        let nodes = volume.nodes(&self.source.stack.namespace, &self.host.view.read());
        let Some((node, free)) = nodes.into_iter().flatten().next().zip(free) else {
            return Ok(());
        };

        // The volume may need a copy of what this manager keeps, if it cannot link the files.
        let needed = if node == self.host.node { 2 * bytes } else { bytes };
        if needed <= free || bytes <= SMALL_BYTES {
            return Ok(());
        }
        Err(format!(
            "it needs {} of disk space on node {node}, which has {} available",
            format_size(needed),
            format_size(free)
        ))
    }

    /// `None` if there is nothing to upload.
    async fn read_project(
        &self,
        may_skip: bool,
        note: Note<'_>,
    ) -> Result<Option<Manifest>, String> {
        let Self { source, path, .. } = *self;
        let mut manifest =
            match source.tree.manifest(&path.source, Vec::from_iter(path.skipped.clone())).await {
                Ok(manifest) => manifest,
                Err(error) if !self.overwrite.is_empty() => return Err(error.to_string()),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                // A database that has run on the laptop leaves a directory that only it can read.
                Err(error) if may_skip && error.kind() == ErrorKind::Other => {
                    note(&format!("{} keeps the data in its volume: {error}", path.shown()));
                    return Ok(None);
                }
                Err(error) if error.kind() == ErrorKind::Other => {
                    return Err(format!(
                        "{error}; fix this error, or mount an absolute path on the server \
                         instead. To upload nothing to its volume, move the path out of the project"
                    ));
                }
                Err(error) => return Err(error.to_string()),
            };
        let is_hidden = preview_filter(source.options, source.earlier);
        manifest
            .0
            .retain(|file, entry| entry.is_directory() || !is_hidden(&path.source.join(file)));
        // Like a missing directory, an empty one that root has created goes to the service's user.
        if path.is_written && !manifest.has_data() {
            for entry in manifest.0.values_mut() {
                entry.owner.take_if(|owner| owner.uid == 0);
            }
        }
        if manifest.0.is_empty() && is_hidden(&path.source) {
            let why = "a preview doesn't get its parent's variables and secrets; pass the file \
                       with --env-file, or mount another file";
            return Err(why.to_owned());
        }
        Ok(Some(manifest).filter(|manifest| !manifest.0.is_empty()))
    }

    async fn upload(
        &self,
        baseline: &Manifest,
        target: Manifest,
        earlier: &ProjectVolume,
        note: Note<'_>,
    ) -> io::Result<ProjectVolume> {
        let mut upload = Upload::new(baseline, target, self.overwrite.clone());
        upload.is_for_copy =
            baseline.0.is_empty() && self.source.earlier.preview.iter().any(|it| it.copy_volumes);
        let mut header = Vec::new();
        upload.write_header(&mut header)?;
        // A deploy after its dry run gets the same ID, and so doesn't send the files again.
        let salt = if self.overwrite.is_empty() {
            earlier.upload.clone()
        } else {
            uuid::Uuid::new_v4().to_string()
        };
        let id = format!("{:.32}", digest_of((digest_of(&header) + &salt).as_bytes()));
        let bytes = upload.sizes().map(|(_, size)| size).sum();

        let name = UploadName {
            namespace: self.source.stack.namespace.clone(),
            volume: self.path.mount.source.clone(),
            id: id.clone(),
        };
        let upload = Arc::new(upload);
        self.spool(name, &upload, header, note).await?;

        let manifest = &upload.manifest;
        let before = baseline.without(&self.overwrite);
        Ok(ProjectVolume {
            upload: id,
            node: self.host.node.clone(),
            written: manifest.changed_since(&before).filter(|(_, it)| !it.is_directory()).count()
                as u64,
            deleted: manifest.removed_since(baseline).filter(|(_, it)| !it.is_directory()).count()
                as u64,
            bytes,
            size: earlier.size.max((2 * manifest.bytes()).div_ceil(1 << 30)),
            overwritten: self.overwrite.clone(),
            ..ProjectVolume::default()
        })
    }

    /// Gets the upload's files into this manager's spool, unless that has them.
    async fn spool(
        &self,
        name: UploadName,
        upload: &Arc<Upload>,
        header: Vec<u8>,
        note: Note<'_>,
    ) -> io::Result<()> {
        let spool = UploadSpool::new(self.host.images.data_dir());
        let shared = Arc::clone(upload);
        let begin = move || spool.create(&name, &shared, header);
        let Some(partial) = pontoon_blocking::spawn(begin).await?? else { return Ok(()) };

        let (sender, mut chunks) = mpsc::channel(CHUNKS_WAITING);
        let shared = Arc::clone(upload);
        let receiving = pontoon_blocking::spawn(move || {
            partial.receive(&shared, &mut std::iter::from_fn(|| chunks.blocking_recv()))
        });
        let sent = self.transfer(upload, sender, note).await;
        let received = receiving.await?;
        // When one side fails, the other only sees that it has gone.
        match sent {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
            sent => received.and(sent),
        }
    }

    async fn transfer(
        &self,
        upload: &Upload,
        chunks: mpsc::Sender<Bytes>,
        note: Note<'_>,
    ) -> io::Result<()> {
        let total: u64 = upload.sizes().map(|(_, size)| size).sum();
        let mut batch = BTreeMap::new();
        let mut path_bytes = 0;
        let mut sent = 0;
        let mut queued = 0;
        let mut next_note = 0;
        for (path, size) in Vec::from_iter(upload.sizes()) {
            batch.insert(path.clone(), size);
            path_bytes += path.len();
            queued += size;
            if path_bytes < BATCH_PATH_BYTES && queued - sent < BATCH_BYTES && queued < total {
                continue;
            }
            if sent >= next_note && total > 1 << 20 {
                note(&format!(
                    "uploading {}: {} of {}",
                    self.path.shown(),
                    format_size(sent),
                    format_size(total)
                ));
                next_note = sent + total / 10;
            }
            self.source
                .tree
                .upload(&self.path.source, std::mem::take(&mut batch), chunks.clone())
                .await?;
            path_bytes = 0;
            sent = queued;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_path_is_only_skipped_if_it_has_never_supplied_files() {
        let uploaded = ProjectVolume { size: 1, ..ProjectVolume::default() };
        assert!(is_only_data(true, &ProjectVolume::default()));
        assert!(!is_only_data(true, &uploaded));
        assert!(!is_only_data(false, &ProjectVolume::default()));
    }
}
