//! Has a node download a volume's files from a backup, and follows its progress.

use pontoon_admin_types::data::restores::SkippedFile;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::lines::JsonLines;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::download::{BackupFiles, DownloadRequest};
use pontoon_data_wire::requests::TransferReport;
use pontoon_http::full;
use pontoon_restic::LEFT_OUT_MAX;
use pontoon_units::format_progress;

use super::BackupReader;
use crate::coordinator::new_operation;
use crate::temporary_access::AccessIssuer;

const WITHOUT_OTHER_FILES: &str = "To recover the database without the volume's other files, run \
                                   `pontoon db restore`, and then `pontoon db switch`";

/// Describes the files that a download has left out of a volume, for the result of a restore.
pub(crate) fn describe_left_out(volume: &str, paths: &[String]) -> Vec<SkippedFile> {
    paths.iter().map(|path| SkippedFile { volume: volume.to_owned(), path: path.clone() }).collect()
}

impl BackupReader<'_> {
    /// Has a node fill an incoming tree, and waits until it is complete. Returns the paths of the
    /// damaged files that it has left out.
    pub(crate) async fn download(
        self,
        node: &str,
        request: &DownloadRequest,
        report: &(dyn Fn(String) + Send + Sync + '_),
    ) -> Result<Vec<String>, RpcError> {
        let with_advice = |error: RpcError, advice: &str| RpcError {
            message: format!("{}\n{advice}", error.message),
            ..error
        };
        if let Some(files) = request.files.prerequisite() {
            let first = DownloadRequest { files, ..request.clone() };
            let downloaded = Box::pin(self.send_download(node, first, report)).await;
            downloaded.map_err(|error| with_advice(error, WITHOUT_OTHER_FILES))?;
        }

        let result = Box::pin(self.send_download(node, request.clone(), report)).await;
        match (result, request.files.recovery_point()) {
            (Err(error), Some(point)) => {
                Err(match Box::pin(self.advice_after_replay(&point.claim)).await {
                    Some(advice) => with_advice(error, &advice),
                    None => error,
                })
            }
            (result, _) => result,
        }
    }

    async fn send_download(
        self,
        node: &str,
        mut request: DownloadRequest,
        report: &(dyn Fn(String) + Send + Sync + '_),
    ) -> Result<Vec<String>, RpcError> {
        let source = match &mut request.files {
            BackupFiles::Saved { repository, snapshot, .. }
            | BackupFiles::Dump { repository, snapshot, .. } => Some((repository, &*snapshot)),
            BackupFiles::Recovered { repository, point }
            | BackupFiles::RecoveredInPlace { repository, point } => {
                Some((repository, &point.base))
            }
            BackupFiles::Empty { .. } => None,
        };
        let _access = match source {
            Some((repository, snapshot)) => {
                let access = Box::pin(
                    AccessIssuer::new(self.coordinator).lend_snapshot(node, repository, snapshot),
                )
                .await?;
                **repository = access.repository.clone();
                Some(access)
            }
            None => None,
        };

        let body = serde_json::to_vec(&request).expect("plain data becomes JSON");
        let mut lines =
            JsonLines::new(self.coordinator.send(node, "download", full(body)).await?.into_body());
        let is_recovery = request.files.recovery_point().is_some();
        let mut reported = None;
        let mut left_out = Vec::new();
        while let Some(line) = lines.next::<TransferReport>().await? {
            match line {
                TransferReport::Progress { written, missing } => {
                    // A recovery downloads nothing while its server starts or replays WAL.
                    let has_moved = written > 0 && reported.replace(written) != Some(written);
                    if has_moved || !is_recovery {
                        report(format_progress(written, missing));
                    }
                }
                TransferReport::LeftOut(_) if left_out.len() >= LEFT_OUT_MAX => break,
                TransferReport::LeftOut(path) => left_out.push(format!("{path:.4096}")),
                TransferReport::Done(_) => return Ok(left_out),
                TransferReport::Failed(error) => return Err(error),
            }
        }
        Err(RpcError::unavailable(format!(
            "node {node} has stopped restoring; check that it is online with `pontoon node ls`"
        )))
    }

    /// Frees the room of complete downloads, after another one of their set has failed.
    pub(crate) async fn discard_downloads(self, node: &str, claims: &[ClaimName]) {
        for claim in claims {
            let files = BackupFiles::Empty { mode: 0o700 };
            let request = DownloadRequest {
                claim: claim.clone(),
                operation: new_operation(),
                files,
                host: None,
            };
            // Otherwise the node removes the trees when they expire.
            if self.download(node, &request, &drop::<String>).await.is_err() {
                return;
            }
        }
    }
}
