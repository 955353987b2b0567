//! Pins, verifies, repairs and uploads the images that a backup of the cluster state needs.

use std::collections::BTreeMap;

use pontoon_data_wire::backup::images::require_none_missing;
use pontoon_data_wire::backup::requests::{JobError, Outcome, SnapshotJob};
use pontoon_data_wire::backup_layout::{BackupKind, IMAGES_PATH, TaggedSnapshot};
use pontoon_distribution::Images;
use pontoon_distribution::records::SharedImage;
use pontoon_image::{BlobInfo, Digest, ImageLayout, ImageReference, PinnedImage};
use pontoon_restic::{Backup, Client, Source};

use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;

/// The size of the pipe between a download and its reader.
pub(crate) const PIPE_BYTES: usize = 256 << 10;
/// How many earlier snapshots are searched for a damaged blob.
const REPAIR_SNAPSHOTS_MAX: usize = 3;

/// The cluster's images by their fully qualified names.
pub(crate) type ImageList = BTreeMap<ImageReference, SharedImage>;

/// The images that a state lists, and the pins of those that this manager could get.
#[derive(Default)]
pub(super) struct NeededImages {
    listed: ImageList,
    pinned: BTreeMap<ImageReference, PinnedImage>,
}

impl NeededImages {
    /// Replaces the list, and pins its images. Missing images are copied from other nodes.
    pub(super) async fn pin(&mut self, images: &Images, listed: ImageList, occasion: &Occasion) {
        self.pinned.retain(|name, _| listed.get(name) == self.listed.get(name));
        for (name, image) in &listed {
            if self.pinned.contains_key(name) {
                continue;
            }
            (occasion.report)(format!("finding {}", image.reference));
            let pinning = async {
                let held = images.with_all_platforms(name, image).await?;
                images.store.pin_image(held).await
            };
            match pinning.await {
                Ok(pinned) => drop(self.pinned.insert(name.clone(), pinned)),
                Err(error) => tracing::debug!(image = %name, %error, "cannot pin an image"),
            }
        }
        self.listed = listed;
    }

    /// Whether an image that couldn't be pinned has since been removed from the cluster.
    pub(super) fn lacks_removed_image(&self, current: &ImageList) -> bool {
        let mut unpinned = self.listed.iter().filter(|(name, _)| !self.pinned.contains_key(name));
        unpinned.any(|(name, image)| current.get(name) != Some(image))
    }
}

/// The backup of one state's images.
pub(super) struct ImageBackup<'a> {
    coordinator: &'a BackupCoordinator,
    occasion: &'a Occasion,
    job: SnapshotJob,
    client: Client,
    /// The cluster's snapshots of images, the newest first.
    earlier: Vec<TaggedSnapshot>,
}

impl<'a> ImageBackup<'a> {
    /// Fails if the target can't be read.
    pub(super) async fn open(
        coordinator: &'a BackupCoordinator,
        state: &SnapshotJob,
        occasion: &'a Occasion,
    ) -> Result<Self, JobError> {
        let mut job = state.clone();
        job.tags.kind = BackupKind::Images;
        // Images are in the root repository, so the nested ones need not be listed.
        job.repository.is_root = false;
        let client = job.client(&coordinator.data_dir, &occasion.report);

        let mut earlier = TaggedSnapshot::among(client.snapshots().await?);
        earlier.retain(|saved| saved.snapshot.host == job.host && saved.tags.kind == job.tags.kind);
        earlier.sort_by_key(|saved| std::cmp::Reverse((saved.tags.round, saved.snapshot.time)));
        Ok(Self { coordinator, occasion, job, client, earlier })
    }

    /// The tag with which the state names the images.
    pub(super) fn into_tag(self) -> Option<String> {
        self.job.tags.images
    }

    /// Uploads the images unless the target already has them. A missing or corrupt image is an
    /// error, but only after the other images are saved.
    pub(super) async fn save(&mut self, needed: NeededImages) -> Result<Outcome, JobError> {
        let NeededImages { listed, mut pinned } = needed;
        if listed.is_empty() && self.earlier.is_empty() {
            return Ok(Outcome::default());
        }
        self.job.tags.images = Some(list_digest(&listed));
        if let Some(outcome) = self.find_unchanged().await? {
            return Ok(outcome);
        }

        for (name, image) in &listed {
            if !pinned.contains_key(name)
                && let Some(repaired) = self.repair_and_pin(name, image).await
            {
                pinned.insert(name.clone(), repaired);
            }
        }
        let layout = self.lay_out(pinned.values().cloned().collect()).await?;
        pinned.retain(|_, held| {
            !layout.left_out.iter().any(|bad| bad.reference == held.image.reference)
        });
        let (intact, missing): (ImageList, ImageList) =
            listed.into_iter().partition(|(name, _)| pinned.contains_key(name));

        self.job.tags.images = Some(list_digest(&intact));
        let outcome = match self.find_unchanged().await? {
            Some(outcome) => outcome,
            None => self.upload(&layout).await?,
        };
        let missing = Vec::from_iter(missing.into_values().map(|image| image.reference));
        require_none_missing(&missing).map(|()| outcome)
    }

    /// Only the newest snapshot is reused, because a concurrent prune could remove any other.
    async fn find_unchanged(&self) -> Result<Option<Outcome>, JobError> {
        let damage = self.coordinator.known_damage().await?;
        let tags = &self.job.tags;
        let newest = self.earlier.iter().find(|saved| saved.tags.writer == tags.writer);
        let same = newest
            .filter(|saved| saved.tags.images == tags.images && !damage.has(&saved.snapshot.id));
        Ok(same.map(|TaggedSnapshot { snapshot, .. }| Outcome {
            snapshot: Some(snapshot.id.clone()),
            bytes: snapshot.bytes,
            ..Outcome::default()
        }))
    }

    async fn lay_out(&self, pinned: Vec<PinnedImage>) -> Result<ImageLayout, JobError> {
        let images = &self.coordinator.images;
        (self.occasion.report)("verifying the images".to_owned());
        let layout = images.store.lay_out(pinned.clone()).await?;

        let mut has_repaired = false;
        for blob in &layout.damaged_blobs {
            let repaired =
                images.repair_from_peers(blob).await || self.repair_from_backup(blob).await;
            tracing::warn!(blob = %blob.digest, repaired, "found a missing or corrupt image blob");
            has_repaired |= repaired;
        }
        Ok(if has_repaired { images.store.lay_out(pinned).await? } else { layout })
    }

    /// An image with a damaged manifest can't be pinned until the manifest is restored.
    async fn repair_and_pin(
        &self,
        name: &ImageReference,
        image: &SharedImage,
    ) -> Option<PinnedImage> {
        let store = &self.coordinator.images.store;
        let held = store.get_any_platform(name).filter(|held| held.is(&image.digest))?;
        for digest in store.damaged_manifests(&held).await.ok()? {
            let path = format!("{IMAGES_PATH}/blobs/sha256/{}", digest.hex());
            for saved in self.earlier.iter().take(REPAIR_SNAPSHOTS_MAX) {
                if let Ok(content) = self.client.read(&saved.snapshot.id, &path).await
                    && store.repair_manifest(digest, &content).await.is_ok()
                {
                    tracing::warn!(%digest, "restored an image manifest from a backup");
                    break;
                }
            }
        }
        store.pin_image(held).await.ok()
    }

    async fn repair_from_backup(&self, blob: &BlobInfo) -> bool {
        let path = format!("{IMAGES_PATH}/blobs/sha256/{}", blob.digest.hex());
        for saved in self.earlier.iter().take(REPAIR_SNAPSHOTS_MAX) {
            let (writer, reader) = tokio::io::duplex(PIPE_BYTES);
            let download = async {
                // Dropping the writer ends the reader's stream.
                let mut writer = writer;
                self.client.dump(&saved.snapshot.id, &path, &mut writer).await
            };
            let repair = self.coordinator.images.store.repair_blob(blob, Box::new(reader));
            if let (_, Ok(())) = tokio::join!(download, repair) {
                return true;
            }
        }
        false
    }

    async fn upload(&self, layout: &ImageLayout) -> Result<Outcome, JobError> {
        let job = &self.job;
        let sources = vec![Source::new(layout.path(), IMAGES_PATH)];
        let backup = Backup { tags: job.tags.to_strings(), ..Backup::new(&job.host, sources) };
        let saved = self.client.backup(&backup, None).await?;
        tracing::info!(snapshot = saved.snapshot.id, "backed up the images");
        self.coordinator.record_snapshot(&job.repository, &saved.snapshot.id, None).await;
        Ok(saved.into())
    }
}

/// The first line keeps the unverified snapshots of versions up to 0.5.0 from being reused.
fn list_digest(images: &ImageList) -> String {
    let lines = images.values().map(|image| format!("{} {}\n", image.reference, image.digest));
    Digest::of(format!("verified\n{}", String::from_iter(lines)).as_bytes()).hex()
}
