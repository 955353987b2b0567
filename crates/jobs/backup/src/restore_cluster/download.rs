//! The first server's part of a restore. Nothing of the server changes before
//! [`NewManager::install`], so a restore that fails until then leaves it as it was.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_admin_types::data::restores::ClusterRestore;
use pontoon_apiserver::{Objects, SecretsKey};
use pontoon_cluster::membership::Membership;
use pontoon_cluster::records::ClusterRecord;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::{membership_in, secrets_keys_in};
use pontoon_data_wire::backup::staging::{Staging, remove_leftovers};
use pontoon_data_wire::backup_layout::{
    BackupKind, CLUSTER_PATH, ClusterDescription, DESCRIPTION_FILE, IMAGES_PATH, STORE_FILE,
    SavedVolume, TaggedSnapshot,
};
use pontoon_data_wire::wal_archive::ArchiveSnapshot;
use pontoon_distribution::Images;
use pontoon_distribution::records::images_in_state;
use pontoon_distribution::shared::mark_all_as_own;
use pontoon_files::{LockedFile, spare};
use pontoon_image::ImageStore;
use pontoon_manager::secrets_keys;
use pontoon_restic::{Client, Reason, Restore, Snapshot};
use pontoon_store::{DetachedState, PROTOCOL};
use pontoon_units::format_size;
use pontoon_volumes::ReportStep;
use pontoon_volumes::backup_access::{read_repository, write_repository};
use pontoon_volumes::restore::choice::{
    Moment, choose_state, companions, history, notes_on_late_backups, notes_on_newer_parts,
    short_id,
};
use serde_json::{Value, json};

use super::request::RestoreRequest;
use super::status::{self, RestorePlan};
use super::{images, state};
use crate::{DialectKeys, SoleManager, former_state, io_error};

/// How long the command waits for a target that does not answer at all.
const OPENING_TIMEOUT: Duration = Duration::from_secs(20);

/// An open repository, and what the user wants from it.
pub struct ChosenBackup {
    request: RestoreRequest,
    snapshots: Vec<TaggedSnapshot>,
    /// All snapshots, including those of WAL archives.
    listed: Vec<Snapshot>,
}

impl ChosenBackup {
    /// Reads the list of backups.
    ///
    /// # Errors
    /// When the repository cannot be opened.
    pub async fn open(mut request: RestoreRequest, report: &ReportStep) -> Result<Self, RpcError> {
        report(format!("opening {}", request.repository.target));
        let client = Client::new(request.repository.clone()).retry_timeout(OPENING_TIMEOUT);
        let opened = client.open().await.map_err(target_error)?;
        (request.repository.id, request.repository.is_root) = (Some(opened.id), opened.is_root);

        let client = Client::new(request.repository.clone()).retry_timeout(OPENING_TIMEOUT);
        let listed = client.snapshots().await.map_err(target_error)?;
        Ok(Self { request, snapshots: TaggedSnapshot::among(listed.clone()), listed })
    }

    /// Whether a cluster was once restored by this command.
    ///
    /// # Errors
    /// When its store cannot be read.
    pub async fn was_restored(objects: &Objects) -> Result<bool, RpcError> {
        Ok(status::read(objects).await?.is_some())
    }

    /// Continues the restore from which a running cluster has come, if the user means that one.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn resume(
        &self,
        objects: &Objects,
        images: &Images,
    ) -> Result<Option<Value>, RpcError> {
        let Some((mut plan, progress)) = status::read(objects).await? else { return Ok(None) };
        let request = &self.request;
        let has_chosen = request.cluster.is_some() || request.moment != Moment::Newest;
        let is_same = request.repository.id.as_ref() == Some(&plan.repository)
            && request.rehearsal == plan.rehearsal
            && (!has_chosen || self.state().is_ok_and(|it| it.snapshot.id == plan.snapshot));
        if !is_same || (progress.is_complete() && request.replace) {
            return Ok(None);
        }
        if let Some(outlets) = &request.allow {
            status::allow(objects, outlets).await?;
        }
        if !plan.missing_images.is_empty() {
            plan.update_missing_images(objects.store(), images).await?;
            plan.write(objects).await?;
        }
        if request.allow_empty && !plan.accepts_loss {
            plan.accepts_loss = true;
            plan.write(objects).await?;
        }
        if progress.is_complete() {
            let already = plan.problems().is_empty();
            let plan = RestorePlan { attempt: progress.attempt, ..plan };
            return Ok(Some(json!(ClusterRestore { plan, already, ..Default::default() })));
        }

        // The keys of the first run may have expired.
        let known = read_repository(objects).await.ok();
        let mut repository = request.repository.clone();
        repository.upload_limit = known.and_then(|known| known.upload_limit);
        write_repository(objects, &repository).await?;

        plan.attempt += 1;
        (plan.nodes, plan.allow_empty) = (request.nodes, request.allow_empty);
        plan.write(objects).await?;
        Ok(Some(json!(ClusterRestore { plan, ..Default::default() })))
    }

    /// Names the backup that would be restored, and lists its volumes.
    ///
    /// # Errors
    /// When there is no such backup.
    pub fn describe(&self) -> Result<String, RpcError> {
        let state = self.state()?;
        let saved = companions(&self.snapshots, state, &self.request.moment).into_iter();
        let volumes = saved.flat_map(|saved| &saved.tags.volumes).map(SavedVolume::title);
        let volumes = Vec::from_iter(volumes.collect::<BTreeSet<_>>());
        Ok(format!(
            "the backup {} of {:.0} (volumes with backups: {})",
            short_id(&state.snapshot.id),
            state.snapshot.time,
            if volumes.is_empty() { "none".to_owned() } else { volumes.join(", ") }
        ))
    }

    fn state(&self) -> Result<&TaggedSnapshot, RpcError> {
        let RestoreRequest { cluster, moment, .. } = &self.request;
        choose_state(&self.snapshots, cluster.as_deref(), moment).map_err(RpcError::conflict)
    }

    /// Downloads the cluster's state and its images to a temporary directory.
    ///
    /// # Errors
    /// When there is no such backup, or it cannot be read.
    pub async fn download(
        self,
        data_dir: &Path,
        report: &Arc<ReportStep>,
    ) -> Result<Download, RpcError> {
        let state = self.state()?.clone();
        // A member deletes them when it starts.
        if !membership_in(data_dir).exists() {
            remove_leftovers(data_dir);
        }
        let files = Staging::create(data_dir).map_err(|it| io_error("write in", data_dir, &it))?;

        let images = state.images(&self.snapshots).map(|it| (it, IMAGES_PATH, "the images"));
        for (it, path, what) in [(&state, CLUSTER_PATH, "the state")].into_iter().chain(images) {
            let report = Arc::clone(report);
            let client = Client::new(self.request.repository.clone()).on_progress(move |step| {
                report(format!("downloading {what}, {}", format_size(step.bytes)));
            });
            let (snapshot, destination) = (it.snapshot.id.clone(), below(&files, path));
            let restore = Restore { snapshot, path: path.to_owned(), destination };
            let is_images = path == IMAGES_PATH;
            tracing::info!(snapshot = restore.snapshot, "downloading {what} of the cluster");
            match client.skip_damaged(is_images).restore(&restore).await {
                Ok(_) => {}
                Err(error) if error.reason != Reason::Damaged => return Err(target_error(error)),
                // The images that are missing are listed once the others are loaded.
                Err(error) if is_images => tracing::warn!(%error, "cannot download the images"),
                Err(error) => {
                    tracing::warn!(%error, "cannot download the cluster state");
                    return Err(self.damaged_state_error(&state));
                }
            }
        }
        Ok(Download { backup: self, state, files })
    }

    /// An earlier state comes with earlier data, so only the user can choose it.
    fn damaged_state_error(&self, state: &TaggedSnapshot) -> RpcError {
        let past = history(&self.snapshots, &state.snapshot.host, &state.tags.writer);
        let earlier = past.into_iter().find(|saved| {
            saved.tags.kind == BackupKind::Cluster && saved.snapshot.time < state.snapshot.time
        });
        let advice = match earlier {
            Some(TaggedSnapshot { snapshot, .. }) => format!(
                "to restore the backup from {:.0} instead, use `--time {}`",
                snapshot.time,
                short_id(&snapshot.id)
            ),
            None => "there is no earlier backup of the state".to_owned(),
        };
        let id = short_id(&state.snapshot.id);
        RpcError::unavailable(format!("the cluster state in the backup {id} is damaged; {advice}"))
    }
}

/// The files from which a manager is made.
pub struct Download {
    backup: ChosenBackup,
    state: TaggedSnapshot,
    files: Staging,
}

impl Download {
    #[must_use]
    pub fn request(&self) -> &RestoreRequest {
        &self.backup.request
    }

    /// Rewrites the state for a cluster whose only node is this one.
    ///
    /// # Errors
    /// When the state is damaged, or of a newer version.
    pub async fn prepare(
        self,
        node: &str,
        address: IpAddr,
        is_translated: bool,
        dialect_keys: DialectKeys,
    ) -> Result<NewManager, RpcError> {
        let node = node.to_owned();
        let prepare = move || self.prepare_blocking(&node, address, is_translated, dialect_keys);
        pontoon_blocking::spawn(prepare).await.map_err(|it| RpcError::internal(&it))?
    }

    fn prepare_blocking(
        self,
        node: &str,
        address: IpAddr,
        is_translated: bool,
        dialect_keys: DialectKeys,
    ) -> Result<NewManager, RpcError> {
        pontoon_join::check_name(node)?;
        let dir = below(&self.files, CLUSTER_PATH);
        let (mut detached, keys) = open_state(&dir, &self.state)?;

        let internal = pontoon_join::first_internal_address(address, is_translated);
        if internal.is_some() && !state::has_encryption(&mut detached)? {
            return Err(RpcError::conflict(format!(
                "the address {address} requires encryption between nodes, which is turned off in \
                 this backup. Set --advertise-addr to an IPv4 address on one of this server's \
                 network interfaces"
            )));
        }

        let ChosenBackup { request, snapshots, listed } = &self.backup;
        let companions = companions(snapshots, &self.state, &request.moment);
        let archives =
            ArchiveSnapshot::history(listed, &self.state.snapshot.host, &self.state.tags.writer);
        let source = state::Source {
            request,
            state: &self.state,
            companions: &companions,
            archives: &archives,
        };
        let mut plan = state::rewrite(&mut detached, &source, &keys, dialect_keys)?;
        plan.notes.extend(notes_on_late_backups(snapshots, &self.state, &companions));
        plan.notes.extend(notes_on_newer_parts(&companions));

        let manager =
            crate::keep_only_manager(detached, node, (Some(address), internal), dialect_keys)?;
        let cluster = crate::cluster_of(&manager.state)?;
        Ok(NewManager { cluster, manager, keys, plan, files: self.files })
    }
}

/// The only manager of a restored cluster, before its files are written.
pub struct NewManager {
    pub cluster: ClusterRecord,
    manager: SoleManager,
    keys: Vec<SecretsKey>,
    plan: RestorePlan,
    files: Staging,
}

impl NewManager {
    /// Locks the data directory of a daemon that does not run.
    ///
    /// # Errors
    /// When it has other files or, unless `may_replace`, the state of a node.
    pub fn lock(data_dir: &Path, may_replace: bool) -> Result<LockedFile, RpcError> {
        crate::make_dir(data_dir)?;
        crate::lock_for_restore(data_dir, may_replace)
    }

    /// Sets the state in the data directory aside, if it has one, and puts this manager there. No
    /// member may run. Durable when this returns; an interrupted call leaves no membership.
    /// `is_pinned` says that the user has chosen the address.
    ///
    /// # Errors
    /// When the disk cannot be written.
    pub async fn install(
        self,
        data_dir: &Path,
        images: &ImageStore,
        is_pinned: bool,
        report: &ReportStep,
    ) -> Result<(Membership, Value), RpcError> {
        let Self { mut manager, keys, mut plan, files, .. } = self;
        report("loading the images".to_owned());
        // The restored list does not know the images of a former cluster, which would be deleted.
        mark_all_as_own(images).await;
        let needed = images_in_state(&manager.state)?;
        let restored = images::load_needed(images, &below(&files, IMAGES_PATH), &needed).await?;
        plan.set_missing_images(&restored.missing);
        state::put_plan(&mut manager.state, &plan)?;

        report("writing the state".to_owned());
        manager.membership.pinned = is_pinned;
        let dir = data_dir.to_owned();
        let write = move || {
            drop(files);
            let former = former_state::set_aside(&dir)?;
            let key_file = secrets_keys_in(&dir);
            if !keys.is_empty() {
                secrets_keys::save(&key_file, &keys)?;
            } else if former.is_some() && key_file.exists() {
                spare::remove(&key_file).map_err(|it| io_error("remove", &key_file, &it))?;
            }
            Ok::<_, RpcError>((crate::install(&dir, manager)?, former))
        };
        let written = pontoon_blocking::spawn(write).await;
        let (membership, former) = written.map_err(|it| RpcError::internal(&it))??;

        let result = ClusterRestore {
            plan,
            already: false,
            node: Some(membership.node.clone()),
            cluster: Some(membership.cluster.clone()),
            address: Some(membership.advertise.to_string()),
            images: Some(restored.loaded.len()),
            former_state: former.into(),
        };
        Ok((membership, json!(result)))
    }
}

/// Where a directory of a snapshot is downloaded to.
fn below(files: &Staging, path: &str) -> PathBuf {
    files.path().join(path.trim_start_matches('/'))
}

fn target_error(error: pontoon_restic::Error) -> RpcError {
    RpcError::unavailable(error.message)
}

/// Reads a downloaded state, and the keys of its Secrets. Blocking.
pub(super) fn open_state(
    dir: &Path,
    state: &TaggedSnapshot,
) -> Result<(DetachedState, Vec<SecretsKey>), RpcError> {
    check_version(dir)?;
    let mut detached = DetachedState::from_snapshot(&dir.join(STORE_FILE)).map_err(|error| {
        let id = short_id(&state.snapshot.id);
        crate::backup_error(Path::new(&format!("the state in the backup {id}")), &error)
    })?;
    let keys = crate::secrets::find_keys(&mut detached, &keys_in(dir, &state.tags.node))?;
    Ok((detached, keys))
}

fn check_version(dir: &Path) -> Result<(), RpcError> {
    let bytes = std::fs::read(dir.join(DESCRIPTION_FILE)).unwrap_or_default();
    let ClusterDescription { version, protocol, .. } =
        serde_json::from_slice(&bytes).unwrap_or_default();
    if protocol <= PROTOCOL {
        return Ok(());
    }
    Err(RpcError::conflict(format!(
        "this backup was made by Pontoon {version}, but you are running {}; install Pontoon \
         {version} or later",
        env!("CARGO_PKG_VERSION")
    )))
}

/// The options with which the keys of Secrets are found beside the downloaded state.
fn keys_in(dir: &Path, node: &str) -> crate::Restore {
    crate::Restore {
        file: dir.join(STORE_FILE),
        data_dir: dir.to_owned(),
        node: node.to_owned(),
        address: None,
        secrets_keys: None,
        delete_secrets: false,
        replace: false,
    }
}
