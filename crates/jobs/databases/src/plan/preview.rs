//! Describes a plan for `--dry-run`.

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::wal_archive;
use pontoon_volumes::Recoveries;

use super::Plan;
use crate::DatabaseHost;
use crate::operation::{Change, DataChange, DataSource, DatabaseOperation, StandbyChange};

impl DatabaseHost {
    /// What a plan would do, and what it would lose. Changes nothing.
    ///
    /// # Errors
    /// If the time of a restore can't be recovered.
    pub async fn preview(&self, plan: &Plan) -> Result<String, RpcError> {
        let operation = &plan.operation;
        let database = &operation.database;
        let effect = match &operation.change {
            Change::Data(DataChange::Fill { source: DataSource::Restore { time }, .. }) => {
                Some(Box::pin(self.preview_restore(operation, *time)).await?)
            }
            Change::Detach { variable, .. } => Some(format!(
                "This removes the login to {database}, and restarts the app without {variable}."
            )),
            Change::Pitr { is_enabled } if plan.loss.is_none() => Some(match is_enabled {
                true => format!("This turns on point-in-time recovery for {}.", database.service),
                false => format!("Point-in-time recovery stays off for {}.", database.service),
            }),
            Change::Standby(StandbyChange::Add { node }) if plan.loss.is_none() => {
                Some(format!("This adds a standby of {} on node {node}.", database.service))
            }
            _ if plan.loss.is_none() => Some(format!("This runs `db {}`.", operation.command())),
            _ => None,
        };
        let off_node = plan.off_node.as_ref().map(|node| format!("It declares {node} off."));
        Ok(Vec::from_iter([effect, plan.loss.clone(), off_node].into_iter().flatten()).join(" "))
    }

    async fn preview_restore(
        &self,
        operation: &DatabaseOperation,
        time: Option<Timestamp>,
    ) -> Result<String, RpcError> {
        let database = wal_archive::DatabaseName {
            namespace: operation.namespace.clone(),
            stack: operation.database.stack.clone(),
            service: operation.database.service.clone(),
        };
        let recoveries = Recoveries::new(&self.stacks.volumes);
        let latest = recoveries.plan(&database, None).await?.time;
        // A real restore first archives the newest changes, so it can reach a later time.
        let archived = match time {
            Some(time) if time < latest => recoveries.plan(&database, Some(time)).await?.time,
            _ => latest,
        };
        operation.check_restore(archived)?;

        let until = match time {
            Some(time) if time <= latest => time.to_string(),
            Some(time) => format!("{time}, if it can archive the changes since {latest:.0}"),
            None => format!("the latest change, which is archived up to {latest:.0}"),
        };
        let (copy, name) = (operation.database.copy_service(), &database.service);
        Ok(format!("This creates {copy}, restored to {until}. The app keeps using {name}."))
    }
}
