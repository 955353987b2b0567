//! Refuses an operation that would wait for a node that doesn't respond.

use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{copy_name, volume_name};
use pontoon_model::stack::StackName;
use pontoon_volumes::LostNodes;

use crate::DatabaseHost;
use crate::operation::{Change, DataChange, DataSource, DatabaseName, DatabaseOperation};
use crate::state::StackState;

/// What an operation needs of the node that has the database's current data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    /// The node responds, or is known to be off: the data is replaced without being read.
    Stopped,
    Running,
}

fn need_of(change: &Change) -> Need {
    match change {
        Change::Attach { .. }
        | Change::Rotate { .. }
        | Change::ResetPassword
        | Change::Configure { .. }
        | Change::Image { .. }
        | Change::Data(DataChange::Fill { source: DataSource::Upgrade { .. }, .. }) => {
            Need::Running
        }
        Change::Data(
            DataChange::Fill { source: DataSource::Import | DataSource::Clone(_), .. }
            | DataChange::FinishImport { .. }
            | DataChange::Switch { .. }
            | DataChange::Undo { .. },
        ) => Need::Stopped,
        _ => Need::Nothing,
    }
}

impl DatabaseHost {
    /// Returns the node that must be declared off first, if the user has said that it is.
    pub(super) fn check_nodes(
        &self,
        state: &StackState,
        operation: &DatabaseOperation,
        node_is_off: bool,
    ) -> Result<Option<String>, RpcError> {
        let lost = LostNodes::new(&self.stacks.volumes);
        let lost_node = |database: &DatabaseName, volume: Option<&str>| {
            let stack = StackName::new(&operation.namespace, &database.stack);
            self.lost_node_of(&stack, &database.service, volume)
        };
        let check_alive = |database: &DatabaseName, volume: Option<&str>| {
            let data = format!("the data of {}", volume.unwrap_or(&database.service));
            lost_node(database, volume).map_or(Ok(()), |node| lost.check_alive(&node, &data))
        };

        // The data that the database gets must be reachable in any case.
        let database = &operation.database;
        match &operation.change {
            Change::Data(DataChange::Fill { source: DataSource::Clone(source), .. }) => {
                check_alive(source, None)?;
            }
            Change::Data(DataChange::Switch { .. } | DataChange::FinishImport { .. }) => {
                check_alive(
                    &DatabaseName::new(&database.stack, &copy_name(&database.service)),
                    None,
                )?;
            }
            Change::Data(DataChange::Undo { .. }) => {
                let previous = state.record(state.database(&database.service)?).previous;
                let data = previous.and_then(|previous| previous.data);
                // The record doesn't name the volume in the stack's files, which is usually on the
                // same node as the current one.
                let name = data.map(|data| volume_name(&database.stack, &data.volume));
                check_alive(database, name.as_deref())?;
            }
            _ => {}
        }

        let Some(node) = lost_node(database, None) else { return Ok(None) };
        let has_option = matches!(
            operation.change,
            Change::Data(DataChange::Switch { .. } | DataChange::Undo { .. })
        );
        match need_of(&operation.change) {
            Need::Nothing => Ok(None),
            Need::Stopped if lost.is_off(&node) => Ok(None),
            Need::Stopped if has_option && node_is_off => Ok(Some(node)),
            Need::Stopped if has_option => {
                lost.check_stopped(&node, &database.service).map(|()| None)
            }
            Need::Stopped | Need::Running => check_alive(database, None).map(|()| None),
        }
    }

    /// Declares the node of a [`Plan`](super::Plan) off, after the user has confirmed the plan.
    ///
    /// # Errors
    /// If the node responds again.
    pub async fn declare_off(&self, node: &str) -> Result<(), RpcError> {
        LostNodes::new(&self.stacks.volumes).declare_off(node).await
    }
}
