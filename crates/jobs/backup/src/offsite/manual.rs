//! `pontoon backup now`, as an operation that the leader runs.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_admin_types::data::backups::BackupRun;
use pontoon_cluster::rpc::RpcError;
use pontoon_operations::{OperationRun, StoredOperation};
use serde::{Deserialize, Serialize};

use super::coordinator::BackupCoordinator;

/// A backup only adds snapshots, so an interrupted one simply starts again.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ManualBackup {
    pub namespace: String,
    /// Empty for everything.
    pub volumes: Vec<String>,
    pub saves_state: bool,
}

impl StoredOperation for ManualBackup {
    const KIND: &'static str = "backup";
    type Host = BackupCoordinator;
    type Output = BackupRun;

    fn title(&self, _: &BackupCoordinator) -> String {
        if self.volumes.is_empty() {
            return "back up the cluster".to_owned();
        }
        format!("back up {:.200}", self.volumes.join(", "))
    }

    fn run<'a>(
        &'a self,
        backups: &'a BackupCoordinator,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<BackupRun, RpcError>> {
        let report = Arc::clone(&run.report);
        Box::pin(backups.back_up(&self.namespace, &self.volumes, self.saves_state, report))
    }
}
