//! Restarts an added database on its data, with other settings or another image. The deployment is
//! rolled back if the server doesn't become healthy.

use pontoon_cluster::rpc::RpcError;
use pontoon_stack_types::{DatabaseConfig, StackDatabase};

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
        self.deploy(&|controls| {
            let record = controls.databases.get_mut(service);
            let record =
                record.filter(|it| it.config == *old || it.config == *new).ok_or(Outdated)?;
            record.config.clone_from(new);
            if restarts {
                record.revision = StackDatabase::REVISION;
            }
            Ok(())
        })
        .await?;
        Ok(format!("{service} runs with these settings. To see all of them, run `pontoon db ls`."))
    }

    /// The deployment takes the snapshot.
    pub(crate) async fn change_image(&self, old: &str, new: &str) -> Result<String, RpcError> {
        let service = self.service();
        self.deploy(&|controls| {
            let record = controls.databases.get_mut(service).ok_or(Outdated)?;
            let data = record.data.as_mut().filter(|it| it.image == old || it.image == new);
            new.clone_into(&mut data.ok_or(Outdated)?.image);
            record.revision = StackDatabase::REVISION;
            Ok(())
        })
        .await?;
        Ok(format!("{service} now runs {new}."))
    }
}
