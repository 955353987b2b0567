//! Restarts an added database on its data, with other settings or another image. The deployment is
//! rolled back if the server doesn't become healthy.

use pontoon_cluster::rpc::RpcError;
use pontoon_stack_types::{DatabaseConfig, StackControls, StackDatabase};
use pontoon_stacks::databases::DatabaseError;

use crate::run::Attempt;
use crate::steps::Outdated;

impl Attempt<'_> {
    pub(crate) async fn configure(
        &self,
        old: &DatabaseConfig,
        new: &DatabaseConfig,
        restarts: bool,
    ) -> Result<String, RpcError> {
        let service = self.service();
        let edit = |controls: &mut StackControls| -> Result<(), RpcError> {
            let record = controls.databases.get_mut(service);
            let record =
                record.filter(|it| it.config == *old || it.config == *new).ok_or(Outdated)?;
            record.config.clone_from(new);
            if restarts {
                record.revision = StackDatabase::REVISION;
            }
            Ok(())
        };
        match Box::pin(self.in_stack(&self.stack).apply(&edit)).await {
            Ok(()) => Ok(format!(
                "{service} runs with these settings. To see all of them, run `pontoon db ls`."
            )),
            Err(error @ DatabaseError::Failed { .. }) => Err(RpcError::conflict(format!(
                "{error}\nThe change was undone, so {service} keeps its previous settings."
            ))),
            Err(error) => Err(error.into()),
        }
    }

    /// The deployment takes the snapshot.
    pub(crate) async fn change_image(&self, old: &str, new: &str) -> Result<String, RpcError> {
        let service = self.service();
        let edit = |controls: &mut StackControls| -> Result<(), RpcError> {
            let record = controls.databases.get_mut(service).ok_or(Outdated)?;
            let data = record.data.as_mut().filter(|it| it.image == old || it.image == new);
            new.clone_into(&mut data.ok_or(Outdated)?.image);
            record.revision = StackDatabase::REVISION;
            Ok(())
        };
        match Box::pin(self.in_stack(&self.stack).apply(&edit)).await {
            Ok(()) => Ok(format!("{service} now runs {new}.")),
            // The new server may have upgraded the files before it failed.
            Err(error @ DatabaseError::Failed { number, .. }) => Err(RpcError::conflict(format!(
                "{error}\n{service} keeps the image {old}. If that can no longer open the data, run \
                 `pontoon rollback {} --restore-data={number}`",
                self.stack.argument()
            ))),
            Err(error) => Err(error.into()),
        }
    }
}
