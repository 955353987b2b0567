//! Recovers a PostgreSQL volume to a point in time. A verification container of the archived server
//! unpacks a base backup and replays WAL, which leaves a cleanly stopped data directory.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt;
use pontoon_agent::aside::{AsideDirectory, VerificationContainer};
use pontoon_data_wire::wal_archive::{
    ArchiveSnapshot, BASE_PATH, RecoveryPoint, WAL_PATH, wal_between,
};
use pontoon_local_databases::{Contents, Segments, WAL_MOUNT, buffer_bytes, replay};
use pontoon_restic::{Reason, Restore};
use tokio::io::sink;
use tokio::time::timeout;

use super::rebuild::{LOAD_TIMEOUT, Rebuild, blocking};
use crate::local::LocalVolumes;

/// How often the WAL is listed, because a snapshot can be superseded before it is read.
const LISTINGS_MAX: usize = 3;

impl LocalVolumes {
    /// `job` names the base backup. An error of the kind `InvalidData` is the fault of the archive.
    pub(crate) async fn recover(
        self: &Arc<Self>,
        job: &Rebuild<'_>,
        point: &RecoveryPoint,
    ) -> io::Result<()> {
        let mut recipe = job.read_recipe().await?;
        self.agent.memory_for_verification(0)?;
        let directory = AsideDirectory::create(&self.agent)?;
        let wal = directory.path().join("wal");
        let downloads = self.download_wal(job, point, directory.path()).boxed().await?;
        let (target, from, to) = (wal.clone(), point.from, point.to);
        let segments = blocking(move || Segments::collect(&downloads, &target, from, to)).await?;

        // The kernel reports later errors of the disk to this descriptor.
        let disk = File::open(job.tree)?;
        let (mut options, _image) =
            self.prepare(job, &mut recipe, directory.path()).boxed().await?;
        recipe.container.keep_idle();
        recipe.container.mount_read_only(options.volumes.len(), WAL_MOUNT);
        options.volumes.push(wal);

        tracing::info!(claim = %point.claim, time = %point.time, "recovering a database");
        let memory = recipe.container.memory_limit(self.agent.memory_for_verification(0)?);
        let buffers = buffer_bytes(point, memory, job.is_test);
        let container =
            self.agent.start_verification_container(&recipe.container, &options).await?;
        let replaying = replay(&container, job.client, job.snapshot, point, buffers).boxed();
        let replayed = timeout(LOAD_TIMEOUT, replaying).await;
        let result = match replayed.unwrap_or_else(|_| Err("timed out after two days".to_owned())) {
            Ok(end) => Ok(end),
            Err(setback) => Err(explain(&container, job, point, &setback).boxed().await),
        };
        let end = container.remove().await.and(result)?;

        let tree = job.tree.to_owned();
        blocking(move || {
            if end != "target" {
                segments.check_end(end.parse().map_err(io::Error::other)?)?;
            }
            if !Contents::of(&tree)?.has_postgres() {
                return Err(io::Error::other("PGDATA is not in the database's volume"));
            }
            recipe.restore_record(&tree, &options.files)
        })
        .await?;

        // The WAL goes first, or it would be written to the disk too.
        directory.remove().await;
        if job.is_test { Ok(()) } else { blocking(move || Ok(rustix::fs::syncfs(disk)?)).await }
    }

    /// Returns a directory for each snapshot, oldest first.
    async fn download_wal(
        self: &Arc<Self>,
        job: &Rebuild<'_>,
        point: &RecoveryPoint,
        directory: &Path,
    ) -> io::Result<Vec<PathBuf>> {
        let mut listings = 0;
        loop {
            listings += 1;
            let listed = job.client.snapshots().await.map_err(io::Error::other)?;
            let all = ArchiveSnapshot::among(&listed);
            let needed = wal_between(&all, point).ok_or_else(|| {
                let why = format!("the WAL up to {} is no longer on the backup target", point.time);
                io::Error::new(io::ErrorKind::InvalidData, why)
            })?;
            let bytes = needed.iter().map(|saved| saved.snapshot.bytes);
            self.require_space(job, bytes.fold(point.bytes, u64::saturating_add)).await?;

            // One job for all, because each upload has added an index file that a job must load.
            let restores =
                Vec::from_iter(needed.iter().enumerate().map(|(number, saved)| Restore {
                    snapshot: saved.snapshot.id.clone(),
                    path: WAL_PATH.to_owned(),
                    destination: directory.join(format!("{listings}.{number}")),
                }));
            match job.client.clone().without_sync().restore_all(&restores).await {
                Ok(()) => return Ok(restores.into_iter().map(|it| it.destination).collect()),
                Err(error) if error.reason == Reason::NotFound && listings < LISTINGS_MAX => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}

/// Blames the archive only if neither the node nor the target has caused the failure.
async fn explain(
    container: &VerificationContainer,
    job: &Rebuild<'_>,
    point: &RecoveryPoint,
    why: &str,
) -> io::Error {
    if container.has_lacked_memory().await {
        return io::Error::other("the container that replays the WAL ran out of memory");
    }
    if let Err(error) = container.exit().await {
        return error;
    }
    if job.is_test
        && let Err(error) = job.client.dump(job.snapshot, BASE_PATH, &mut sink()).await
    {
        return io::Error::other(error);
    }
    let why = format!("cannot recover {} to {}: {why}", point.claim, point.time);
    io::Error::new(io::ErrorKind::InvalidData, why)
}
