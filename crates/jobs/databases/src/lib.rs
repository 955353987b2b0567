//! The commands of `pontoon db`. The README of this crate says how a database's data is replaced.

mod abandoned;
mod config;
mod forgotten;
mod list;
mod operation;
mod pair;
mod plan;
mod replace;
mod restored;
mod run;
mod servers;
mod standby;
mod state;
mod steps;
mod text;
mod volumes;

use std::sync::Arc;

use pontoon_admin_types::databases::DatabaseOutcome;
use pontoon_backup::offsite::BackupCoordinator;
use pontoon_cluster::rpc::RpcError;
use pontoon_operations::ReportStep;
use pontoon_stacks::StackHost;
use pontoon_store::Store;

pub use forgotten::recall_pair;
pub use operation::DatabaseOperation;
pub use plan::Plan;

/// What `db` commands use of a manager.
pub struct DatabaseHost {
    stacks: Arc<StackHost>,
    backups: BackupCoordinator,
}

impl DatabaseHost {
    #[must_use]
    pub fn new(stacks: Arc<StackHost>, backups: BackupCoordinator) -> Self {
        Self { stacks, backups }
    }

    /// Stores an operation and waits for its result. Dropping the future doesn't cancel it.
    ///
    /// # Errors
    /// The operation's error, or that it couldn't be stored.
    pub async fn perform(
        &self,
        operation: DatabaseOperation,
        report: Arc<ReportStep>,
    ) -> Result<DatabaseOutcome, RpcError> {
        pontoon_operations::perform(self.store(), self, operation, report).await
    }

    /// Returns when this manager stops.
    pub async fn stopped(&self) {
        self.stacks.stop.cancelled().await;
    }

    fn store(&self) -> &Store {
        self.stacks.objects.store()
    }

    async fn unfinished(&self) -> Result<Vec<(String, DatabaseOperation)>, RpcError> {
        pontoon_operations::unfinished(self.store()).await
    }
}
