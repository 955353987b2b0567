//! Backs up the cluster state, together with the images that it lists.
//!
//! The images are pinned before the store snapshot is taken, and uploaded before the state that
//! names them. So neither a deploy nor a crash leaves a state without its images.

use std::path::{Path, PathBuf};
use std::{fs, io};

use jiff::Timestamp;
use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::secrets_keys_in;
use pontoon_data_wire::backup::requests::{JobError, Outcome};
use pontoon_data_wire::backup::staging::Staging;
use pontoon_data_wire::backup_layout::{
    BackupKind, CLUSTER_PATH, ClusterDescription, DESCRIPTION_FILE, SECRETS_KEYS_FILE, STORE_FILE,
};
use pontoon_distribution::records::images_in_state;
use pontoon_manager::secrets_keys;
use pontoon_restic::{Backup, Source};
use pontoon_store::{DetachedState, Read};

use super::coordinator::BackupCoordinator;
use super::images::{ImageBackup, ImageList, NeededImages};
use super::jobs::Occasion;

/// How often the store snapshot is taken if images keep disappearing before they are pinned.
const CAPTURE_ATTEMPTS: u32 = 5;

/// The state at one revision, and its images.
struct Capture {
    files: Staging,
    time: Timestamp,
    images: NeededImages,
}

impl BackupCoordinator {
    /// The state is saved even if some images aren't: see [`Outcome::images`].
    pub(super) async fn save_state(&self, occasion: &Occasion) -> Result<Outcome, JobError> {
        // Its linearizable reads also bring this manager's store up to date.
        let mut job = self.snapshot_job(BackupKind::Cluster, &self.node, occasion).await?;
        let Capture { files, time, images } = self.capture(occasion).await?;

        let mut image_backup = ImageBackup::open(self, &job, occasion).await?;
        let images = Box::pin(image_backup.save(images)).await;
        if let Err(error) = &images {
            tracing::warn!(error = error.message, "cannot back up all images");
        }
        job.tags.images = image_backup.into_tag();

        let sources = vec![Source::new(files.path(), CLUSTER_PATH)];
        let backup = Backup {
            tags: job.tags.to_strings(),
            time: Some(time),
            ..Backup::new(&job.host, sources)
        };
        let client = job.client(&self.data_dir, &occasion.report);
        let saved = client.backup(&backup, None).await?;
        tracing::info!(snapshot = saved.snapshot.id, "backed up the cluster state");
        self.record_snapshot(&job.repository, &saved.snapshot.id, None).await;
        Ok(Outcome { images: Some(Box::new(images)), captured: Some(time), ..saved.into() })
    }

    async fn capture(&self, occasion: &Occasion) -> Result<Capture, JobError> {
        let failed = |error: io::Error| {
            JobError::local(&format!("take a snapshot of the store on node {}", self.node), &error)
        };
        let files = Staging::create(&self.data_dir).map_err(failed)?;
        let mut images = NeededImages::default();
        let description = self.describe_cluster().await?;

        let mut attempt = 1;
        loop {
            images.pin(&self.images, self.loaded_images().await?.images, occasion).await;
            (occasion.report)("taking a snapshot of the store".to_owned());
            let time = Timestamp::now();
            self.write_state(files.path(), &description).await.map_err(failed)?;
            let listed = read_image_list(files.path().join(STORE_FILE)).await?;
            images.pin(&self.images, listed, occasion).await;

            let current = self.loaded_images().await?.images;
            if attempt == CAPTURE_ATTEMPTS || !images.lacks_removed_image(&current) {
                return Ok(Capture { files, time, images });
            }
            tracing::info!("an image was removed during the store snapshot; taking another");
            attempt += 1;
        }
    }

    async fn describe_cluster(&self) -> Result<ClusterDescription, JobError> {
        let nodes = self.volumes.records.nodes(Read::Linearizable).await?;
        let named = |role: NodeRole| -> Vec<String> {
            nodes.iter().filter(|node| node.role == role).map(|node| node.name.clone()).collect()
        };
        Ok(ClusterDescription {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: self.volumes.objects.store().protocol(),
            managers: named(NodeRole::Manager),
            workers: named(NodeRole::Worker),
        })
    }

    async fn write_state(&self, dir: &Path, description: &ClusterDescription) -> io::Result<()> {
        // A rotation may add or remove a key while the snapshot is taken.
        let read_keys =
            || secrets_keys::load(&secrets_keys_in(&self.data_dir)).map_err(io::Error::other);
        let mut keys = read_keys()?;
        crate::schedule::save(self.volumes.objects.store(), &dir.join(STORE_FILE)).await?;
        secrets_keys::merge(&mut keys, read_keys()?);

        let (dir, description) = (dir.to_owned(), serde_json::to_vec_pretty(description)?);
        let write = move || {
            if !keys.is_empty() {
                secrets_keys::save(&dir.join(SECRETS_KEYS_FILE), &keys)
                    .map_err(io::Error::other)?;
            }
            fs::write(dir.join(DESCRIPTION_FILE), description)
        };
        pontoon_blocking::spawn(write).await?
    }
}

async fn read_image_list(snapshot: PathBuf) -> Result<ImageList, RpcError> {
    let read = move || {
        let state = DetachedState::from_snapshot(&snapshot);
        images_in_state(&state.map_err(|error| crate::backup_error(&snapshot, &error))?)
    };
    pontoon_blocking::spawn(read).await.map_err(|error| RpcError::internal(&error))?
}
