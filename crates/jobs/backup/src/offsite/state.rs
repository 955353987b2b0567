//! Saves what a manager has: the store with its keys, and the loaded images.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use pontoon_cluster::identity::NodeRole;
use pontoon_cluster::rpc::error_chain;
use pontoon_config::secrets_keys_in;
use pontoon_image::{Digest, Image};
use pontoon_manager::secrets_keys;
use pontoon_model::backups::FailureKind;
use pontoon_restic::{Backup, Source};
use pontoon_store::Read;
use pontoon_volumes::backup_layout::{
    BackupKind, CLUSTER_PATH, ClusterDescription, DESCRIPTION_FILE, IMAGES_PATH, SECRETS_KEYS_FILE,
    STORE_FILE, TaggedSnapshot,
};

use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;
use super::requests::{JobError, Outcome};
use super::staging::Staging;

impl BackupCoordinator {
    pub(super) async fn save_state(&self, occasion: &Occasion) -> Result<Outcome, JobError> {
        // Its linearizable reads also bring this manager's store up to date.
        let job = self.snapshot_job(BackupKind::Cluster, &self.node, occasion).await?;
        let description = self.describe_cluster().await?;

        (occasion.report)("taking a snapshot of the store".to_owned());
        let failed = |error: io::Error| {
            JobError::local(&format!("take a snapshot of the store on node {}", self.node), &error)
        };
        let staging = Staging::create(&self.data_dir).map_err(failed)?;
        self.write_state(staging.path(), &description).await.map_err(failed)?;

        let sources = vec![Source::new(staging.path(), CLUSTER_PATH)];
        let backup = Backup { tags: job.tags.to_strings(), ..Backup::new(&job.host, sources) };
        let client = job.client(&self.data_dir, &occasion.report);
        let saved = client.backup(&backup, None).await?;
        self.record_snapshot(&job.repository, &saved.snapshot.id, None).await;
        Ok(saved.into())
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
        tokio::task::spawn_blocking(write).await?
    }

    /// Saves the loaded images if they differ from the last ones. An image that no node has fails
    /// the job, but only after the others are saved.
    pub(super) async fn save_images(&self, occasion: &Occasion) -> Result<Outcome, JobError> {
        let (mut images, mut lost) = (Vec::new(), Vec::new());
        for (name, image) in &self.loaded_images().await?.images {
            (occasion.report)(format!("finding {}", image.reference));
            match self.images.with_all_platforms(name, image).await {
                Ok(held) => images.push(held),
                Err(_) => lost.push(image.reference.to_string()),
            }
        }

        let outcome = self.save_held_images(images, occasion).await?;
        let Some(first) = lost.first() else { return Ok(outcome) };
        let others = (lost.len() > 1).then(|| format!(" and {} more", lost.len() - 1));
        let message = format!(
            "cannot find {first}{} on any reachable node. All other images were backed up. Load \
             each missing image again, or remove it with `pontoon image rm`",
            others.unwrap_or_default()
        );
        Err(JobError::new(FailureKind::Node, message))
    }

    async fn save_held_images(
        &self,
        images: Vec<Arc<Image>>,
        occasion: &Occasion,
    ) -> Result<Outcome, JobError> {
        let mut job = self.snapshot_job(BackupKind::Images, &self.node, occasion).await?;
        let line = |image: &Arc<Image>| format!("{} {}\n", image.reference, image.target());
        let list: String = images.iter().map(line).collect();
        job.tags.images = Some(Digest::of(list.as_bytes()).hex());

        // Images are in the root repository, so the nested ones need not be listed.
        job.repository.is_root = false;
        let client = job.client(&self.data_dir, &occasion.report);
        let mut earlier = TaggedSnapshot::among(client.snapshots().await?);
        earlier.retain(|it| it.snapshot.host == job.host && it.tags.kind == BackupKind::Images);
        if earlier.is_empty() && images.is_empty() {
            return Ok(Outcome::default());
        }
        earlier.retain(|it| it.tags.writer == job.tags.writer && it.tags.round <= job.tags.round);
        let newest = earlier.into_iter().max_by_key(|it| (it.tags.round, it.snapshot.time));
        let damage = self.known_damage().await?;
        let newest = newest.filter(|newest| !damage.has(&newest.snapshot.id));
        if let Some(TaggedSnapshot { snapshot, .. }) =
            newest.filter(|newest| newest.tags.images == job.tags.images)
        {
            let (bytes, snapshot) = (snapshot.bytes, Some(snapshot.id));
            return Ok(Outcome { snapshot, bytes, ..Outcome::default() });
        }

        let layout = self.images.store.lay_out(images).await;
        let layout =
            layout.map_err(|error| JobError::new(FailureKind::Node, error_chain(&error)))?;
        let sources = vec![Source::new(layout.path(), IMAGES_PATH)];
        let backup = Backup { tags: job.tags.to_strings(), ..Backup::new(&job.host, sources) };
        let saved = client.backup(&backup, None).await?;
        self.record_snapshot(&job.repository, &saved.snapshot.id, None).await;
        Ok(saved.into())
    }
}
