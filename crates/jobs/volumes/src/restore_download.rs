//! Brings a volume's files from a backup to a node, as an incoming tree. The node reads them from
//! the repository itself.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::Response;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::lines::{self, JsonLines};
use pontoon_http::{Body, full};
use pontoon_restic::{Client, Progress, Repository, Restore};
use pontoon_tree::CopyTotals;
use pontoon_units::format_progress;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use crate::coordinator::{ReportStep, VolumeCoordinator};
use crate::local::LocalVolumes;
use crate::requests::{ClaimName, IncomingTree, TransferReport};

/// How often the progress is reported, and the free space checked.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// `POST download`: fills an incoming tree. The response is a stream of [`TransferReport`]s.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DownloadRequest {
    pub claim: ClaimName,
    pub operation: String,
    pub files: BackupFiles,
}

/// What the tree gets.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum BackupFiles {
    Saved {
        repository: Box<Repository>,
        snapshot: String,
        path: String,
    },
    /// Nothing: the tree is a directory with this mode.
    Empty {
        mode: u32,
    },
}

impl VolumeCoordinator {
    /// Has a node fill an incoming tree, and waits until it is complete.
    pub(crate) async fn download(
        &self,
        node: &str,
        request: &DownloadRequest,
        report: &(dyn Fn(String) + Send + Sync + '_),
    ) -> Result<(), RpcError> {
        let body = serde_json::to_vec(request).expect("plain data becomes JSON");
        let mut lines = JsonLines::new(self.send(node, "download", full(body)).await?.into_body());
        while let Some(line) = lines.next::<TransferReport>().await? {
            match line {
                TransferReport::Progress { written, missing } => {
                    report(format_progress(written, missing));
                }
                TransferReport::Done(_) => return Ok(()),
                TransferReport::Failed(error) => return Err(error),
            }
        }
        Err(RpcError::unavailable(format!("node {node} has stopped restoring; is it alive?")))
    }

    /// Like [`Self::download`], for a command that shows one step at a time.
    pub(crate) async fn download_for_user(
        &self,
        node: &str,
        request: &DownloadRequest,
        report: &ReportStep,
    ) -> Result<(), RpcError> {
        let name = &request.claim.name;
        let report = |size: String| report(format!("restoring {name} on node {node}, {size}"));
        self.download(node, request, &report).await
    }
}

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
            let mut work = volumes.download(request, steps).boxed();
            let mut interval = tokio::time::interval(REPORT_INTERVAL);

            let result = loop {
                tokio::select! {
                    result = &mut work => break result,
                    _ = interval.tick() => {
                        let Progress { bytes: written, total_bytes: missing, .. } = *step.borrow();
                        if let Err(error) = volumes.check_space(0) && written > 0 {
                            break Err(volumes.explain(&error));
                        }
                        drop(reports.try_send(TransferReport::Progress { written, missing }));
                    }
                    () = reports.closed() => return,
                    () = volumes.stop.cancelled() => return,
                }
            };

            drop((work, busy));
            let done = |()| TransferReport::Done(CopyTotals::default());
            drop(reports.send(result.map_or_else(TransferReport::Failed, done)).await);
        };
        tokio::spawn(serving.boxed());
        Ok(lines::stream_response(receiver, std::future::pending()))
    }

    async fn download(
        self: &Arc<Self>,
        DownloadRequest { claim, operation, files }: DownloadRequest,
        steps: watch::Sender<Progress>,
    ) -> Result<(), RpcError> {
        let prepare =
            move |this: &Self| this.directories.prepare_empty(&claim, IncomingTree::Volume);
        let partial = self.block(prepare).await?;

        let written = match files {
            BackupFiles::Saved { repository, snapshot, path } => {
                let client = Client::new(*repository).on_progress(move |step| {
                    steps.send_replace(step);
                });
                let restore = Restore { snapshot, path, destination: partial.tree.clone() };
                client.restore(&restore).await.map(drop).map_err(io::Error::other)
            }
            BackupFiles::Empty { mode } => {
                fs::set_permissions(&partial.tree, Permissions::from_mode(mode))
            }
        };
        self.block(move |_| written.and_then(|()| partial.mark_complete(&operation))).await
    }
}
