//! Brings a volume's files from a backup to a node, as an incoming tree. The node reads them from
//! the repository itself.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::Response;
use pontoon_cluster::rpc::{RpcError, lines};
use pontoon_data_wire::download::{BackupFiles, DownloadRequest};
use pontoon_data_wire::host_directory::HostDirectory;
use pontoon_data_wire::requests::{ClaimName, IncomingTree, TransferReport};
use pontoon_http::Body;
use pontoon_restic::{Client, Progress, Reason, Restore};
use pontoon_tree::CopyTotals;
use pontoon_units::format_progress;
use tokio::sync::{mpsc, watch};

use crate::aside::Rebuild;
use crate::local::LocalVolumes;

/// How often the progress is reported, and the free space checked.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often a failed download's files are removed. Its process can write for some seconds more.
const DISCARD_ATTEMPTS: usize = 7;

impl LocalVolumes {
    /// Fills an incoming tree, and streams the progress. The work ends when the client disconnects.
    pub(crate) fn serve_download(
        self: &Arc<Self>,
        request: DownloadRequest,
    ) -> Result<Response<Body>, RpcError> {
        let busy = self.begin(&request.claim, IncomingTree::Volume)?;
        let (volumes, (reports, receiver)) = (Arc::clone(self), mpsc::channel(1));
        let serving = async move {
            let (steps, step) = watch::channel(Progress::default());
            let (claim, is_volume) = (request.claim.clone(), request.host.is_none());
            let mut work = volumes.download(request, steps).boxed();
            let mut interval = tokio::time::interval(REPORT_INTERVAL);

            let result = loop {
                tokio::select! {
                    result = &mut work => break result,
                    _ = interval.tick() => {
                        let Progress { bytes: written, total_bytes: missing, .. } = *step.borrow();
                        let takes_room = is_volume && written > 0 && Some(written) != missing;
                        if takes_room && volumes.check_space(0).is_err() {
                            break Err(volumes.explain(&filled_up(written, missing)));
                        }
                        drop(reports.try_send(TransferReport::Progress { written, missing }));
                    }
                    () = reports.closed() => break Err(RpcError::unavailable("nobody waits")),
                    () = volumes.stop.cancelled() => return,
                }
            };

            drop(work);
            if result.is_err() {
                volumes.discard_download(&claim).await;
            }
            drop(busy);

            let (left_out, last) = match result {
                Ok(left_out) => (left_out, TransferReport::Done(CopyTotals::default())),
                Err(error) => (Vec::new(), TransferReport::Failed(error)),
            };
            for path in left_out {
                drop(reports.send(TransferReport::LeftOut(path)).await);
            }
            drop(reports.send(last).await);
        };
        tokio::spawn(serving.boxed());
        Ok(lines::stream_response(receiver, std::future::pending()))
    }

    async fn download(
        self: &Arc<Self>,
        DownloadRequest { claim, operation, files, host }: DownloadRequest,
        steps: watch::Sender<Progress>,
    ) -> Result<Vec<String>, RpcError> {
        if let Some(directory) = host {
            return self.download_to_host(directory, operation, files, steps).await;
        }

        let filled_by =
            matches!(files, BackupFiles::RecoveredInPlace { .. }).then(|| operation.clone());
        let prepare = move |this: &Self| match filled_by {
            Some(operation) => this.directories.reopen(&claim, &operation),
            None => this.directories.prepare_empty(&claim, IncomingTree::Volume),
        };
        let partial = self.block(prepare).await?;

        let written = match files {
            BackupFiles::Saved { repository, snapshot, path, skips_damaged } => {
                let client = self.backup_client(*repository).on_progress(move |step| {
                    steps.send_replace(step);
                });
                let restore = Restore { snapshot, path, destination: partial.tree.clone() };
                self.restore_within_room(client.skip_damaged(skips_damaged), &restore).await
            }
            BackupFiles::Dump { repository, snapshot, saved } => {
                let client = &self.backup_client(*repository).on_progress(move |step| {
                    steps.send_replace(step);
                });
                let (snapshot, saved, tree) = (&snapshot, &saved, &partial.tree);
                let job =
                    Rebuild { client, snapshot, saved, tree, is_test: false, is_background: false };
                self.while_room_lasts(self.rebuild(&job).boxed()).await.map(|()| Vec::new())
            }
            BackupFiles::Recovered { repository, point }
            | BackupFiles::RecoveredInPlace { repository, point } => {
                let client = &self.backup_client(*repository).on_progress(move |step| {
                    steps.send_replace(step);
                });
                let (snapshot, saved, tree) = (&point.base, &point.claim, &partial.tree);
                let job =
                    Rebuild { client, snapshot, saved, tree, is_test: false, is_background: false };
                self.while_room_lasts(self.recover(&job, &point).boxed()).await.map(|()| Vec::new())
            }
            BackupFiles::Empty { mode } => {
                fs::set_permissions(&partial.tree, Permissions::from_mode(mode))
                    .map(|()| Vec::new())
            }
        };
        let left_out = written.map_err(|error| self.explain(&error))?;
        self.block(move |_| partial.mark_complete(&operation)).await?;
        Ok(left_out)
    }

    async fn download_to_host(
        self: &Arc<Self>,
        directory: HostDirectory,
        operation: String,
        files: BackupFiles,
        steps: watch::Sender<Progress>,
    ) -> Result<Vec<String>, RpcError> {
        let BackupFiles::Saved { repository, snapshot, path, skips_damaged } = files else {
            return Err(RpcError::bad_request(
                "a bind mount can only be restored from a file backup",
            ));
        };
        let prepare = move |this: &Self| this.replacement(&directory)?.prepare(&operation);
        let restore = Restore { snapshot, path, destination: self.block(prepare).await? };

        let client = self.backup_client(*repository).on_progress(move |step| {
            steps.send_replace(step);
        });
        let restored = client.skip_damaged(skips_damaged).restore(&restore).await;
        restored.map(|files| files.left_out).map_err(|error| self.explain(&restore_error(error)))
    }

    /// Restores to the disk of the data directory. Deleted volumes give way if that is enough.
    async fn restore_within_room(
        self: &Arc<Self>,
        client: Client,
        restore: &Restore,
    ) -> io::Result<Vec<String>> {
        let mut result = client.clone().room(self.directories.free_bytes()?).restore(restore).await;
        if let Err(pontoon_restic::Error { reason: Reason::NoRoom { needed }, .. }) = result
            && self.block(move |volumes| volumes.make_room(needed)).await.is_ok()
        {
            result = client.room(self.directories.free_bytes()?).restore(restore).await;
        }
        result.map(|restored| restored.left_out).map_err(restore_error)
    }

    async fn discard_download(self: &Arc<Self>, claim: &ClaimName) {
        for attempt in 1..=DISCARD_ATTEMPTS {
            let claim = claim.clone();
            let discard =
                move |this: &Self| this.directories.discard_partial(&claim, IncomingTree::Volume);
            match self.block(discard).await {
                Ok(()) => return,
                Err(_) if attempt < DISCARD_ATTEMPTS => tokio::time::sleep(REPORT_INTERVAL).await,
                Err(error) => tracing::warn!(error = error.message, "cannot remove a download"),
            }
        }
    }
}

pub(crate) fn restore_error(error: pontoon_restic::Error) -> io::Error {
    match error.reason {
        Reason::NoRoom { .. } => io::Error::new(io::ErrorKind::StorageFull, error),
        Reason::Damaged => io::Error::other(format!(
            "{error}. To restore an earlier backup, run `pontoon volume restore` with --backup \
             TIME. To restore only the undamaged files, use --backup --skip-damaged"
        )),
        _ => io::Error::other(error),
    }
}

fn filled_up(written: u64, total: Option<u64>) -> io::Error {
    let progress = format_progress(written, total);
    let message = format!(
        "the disk has filled up after {progress}; the partially restored files were removed. Free \
         up disk space, or restore to another node"
    );
    io::Error::new(io::ErrorKind::StorageFull, message)
}
