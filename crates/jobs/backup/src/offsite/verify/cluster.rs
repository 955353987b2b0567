//! Tests the newest backup of the cluster state, and of the images that it needs. The images are
//! verified as they are downloaded, so the test works on a disk that couldn't hold a second copy.

use std::io;
use std::time::Instant;

use pontoon_admin_types::data::backups::VerifiedVolume;
use pontoon_admin_types::data::variant_name;
use pontoon_backup_types::{FailureKind, ProofDepth};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::images::name_some;
use pontoon_data_wire::backup::requests::{JobError, Outcome, client};
use pontoon_data_wire::backup::staging::Staging;
use pontoon_data_wire::backup_layout::{BackupKind, CLUSTER_PATH, IMAGES_PATH, TaggedSnapshot};
use pontoon_image::{LayoutArchive, headroom};
use pontoon_restic::{Client, Restore};
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::restore::choice::history;
use tokio_util::io::SyncIoBridge;

use super::within_limit;
use crate::offsite::coordinator::BackupCoordinator;
use crate::offsite::images::PIPE_BYTES;
use crate::offsite::jobs::Occasion;
use crate::offsite::plan::Job;
use crate::restore_cluster::dry_run;

impl BackupCoordinator {
    /// Runs the test for `pontoon backup verify`, and records and describes its result.
    pub(super) async fn verify_cluster(&self, occasion: &Occasion) -> VerifiedVolume {
        let started = Instant::now();
        let result = self.test_cluster(occasion).await;
        self.record_quietly(&Job::Verify, &result).await;

        let subject = VerifiedVolume {
            volume: "cluster and images".to_owned(),
            node: Some(self.node.clone()),
            ..VerifiedVolume::default()
        };
        match result {
            Ok(outcome) => VerifiedVolume {
                result: "restored".to_owned(),
                snapshot: outcome.snapshot,
                depth: Some(variant_name(ProofDepth::Files)),
                seconds: Some(started.elapsed().as_secs().max(1)),
                ..subject
            },
            Err(error) => VerifiedVolume {
                result: "failed".to_owned(),
                message: Some(error.message),
                ..subject
            },
        }
    }

    pub(in crate::offsite) async fn test_cluster(
        &self,
        occasion: &Occasion,
    ) -> Result<Outcome, JobError> {
        within_limit(occasion, Box::pin(self.test_newest_state(occasion))).await
    }

    async fn test_newest_state(&self, occasion: &Occasion) -> Result<Outcome, JobError> {
        let mut repository = read_repository(&self.volumes.objects).await?;
        // The state and the images are in the root, so nested repositories need not be listed.
        repository.is_root = false;
        let client = client(&repository, occasion.is_awaited, &occasion.report);
        let all = TaggedSnapshot::among(client.snapshots().await?);
        let past = history(&all, &self.cluster, &self.writer().await?);
        let Some(state) = past.into_iter().find(|saved| saved.tags.kind == BackupKind::Cluster)
        else {
            let message = "the cluster state has no backup; run `pontoon backup now`";
            return Err(JobError::new(FailureKind::Other, message));
        };

        tracing::info!(snapshot = state.snapshot.id, "testing the backup of the cluster state");
        let failed = |error: io::Error| JobError::local("download the cluster state", &error);
        headroom::check(&self.data_dir, state.snapshot.bytes).map_err(failed)?;
        let files = Staging::create(&self.data_dir).map_err(failed)?;
        let restore = Restore {
            snapshot: state.snapshot.id.clone(),
            path: CLUSTER_PATH.to_owned(),
            destination: files.path().join("cluster"),
        };
        let mut bytes = client.restore(&restore).await?.bytes;
        let saved = state.clone();
        let prepared = pontoon_blocking::spawn(move || {
            dry_run::prepare(&restore.destination, &saved, repository)
        });
        let needed = prepared.await.map_err(|error| RpcError::internal(&error))??;
        drop(files);

        let mut archive = LayoutArchive::default();
        if let Some(images) = state.images(&all) {
            tracing::info!(snapshot = images.snapshot.id, "testing the backup of the images");
            (occasion.report)("verifying the images".to_owned());
            archive = read_images(&client.on_progress(|_| {}), &images.snapshot.id).await?;
            bytes += images.snapshot.bytes;
        }
        let missing = needed.into_values().filter(|image| !archive.has_image(image.digest));
        let missing = Vec::from_iter(missing.map(|image| image.reference));
        if !missing.is_empty() {
            let message = format!(
                "the backup has no intact copy of {}; run `pontoon backup now`",
                name_some(&missing)
            );
            return Err(JobError::new(FailureKind::Other, message));
        }
        Ok(Outcome { snapshot: Some(state.snapshot.id.clone()), bytes, ..Outcome::default() })
    }
}

async fn read_images(client: &Client, snapshot: &str) -> Result<LayoutArchive, JobError> {
    let (mut writer, reader) = tokio::io::duplex(PIPE_BYTES);
    let mut reader = io::BufReader::with_capacity(PIPE_BYTES, SyncIoBridge::new(reader));
    let reading = pontoon_blocking::spawn(move || LayoutArchive::read(&mut reader));
    client.archive(snapshot, IMAGES_PATH, "images", &mut writer).await?;
    drop(writer);

    let archive = reading.await.map_err(io::Error::other).flatten();
    archive.map_err(|error| JobError::local("read the images", &error))
}
