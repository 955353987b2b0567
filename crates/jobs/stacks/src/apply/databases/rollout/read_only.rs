//! Notices a PostgreSQL server that only serves reads. An image that has served the data before
//! starts that way if it can't rebuild the indexes, so that a rollback always has a server.

use pontoon_compose::StackEvent;
use pontoon_compose::databases::DatabaseService;
use pontoon_data_wire::database::DatabaseServer;
use pontoon_diagnosis::stack::failed_rebuild;
use pontoon_model::resource::STACKS;
use pontoon_stack_types::Stack;
use serde_json::json;

use super::{CHECK_TIMEOUT, DatabaseRollout};
use crate::read::databases::server::RunningServer;
use crate::read::store::patch_status;

impl DatabaseRollout<'_> {
    /// `None` if the server doesn't say.
    async fn is_read_only(&self, database: &DatabaseService) -> Option<bool> {
        let host = self.rollout.account.host;
        let running = RunningServer::find(self.name(), &database.name, &host.view.read())?;
        let server =
            DatabaseServer::new(&host.volumes.dialer, database.engine, &running.pod).ok()?;
        let asking = Box::pin(server.has_failed_rebuild());
        tokio::time::timeout(CHECK_TIMEOUT, asking).await.ok()?.ok()
    }

    /// Fails the deployment of an image that is read-only, which brings back the previous image.
    pub(super) async fn require_writable(&self, database: &DatabaseService) -> Result<(), String> {
        if self.is_read_only(database).await != Some(true) {
            return Ok(());
        }
        Err(format!(
            "{} would be read-only, because this image sorts text differently, and the indexes \
             could not be rebuilt for it. Fix the error in its log while the previous image runs, \
             and then change the image again",
            database.full_name
        ))
    }

    /// Warns about each read-only server, and updates the stack's problems.
    pub(super) async fn report_read_only(&self) {
        let (host, stack) = (self.rollout.account.host, self.name());
        for database in self.rollout.desired.databases.iter().filter(|it| self.is_running(&it.name))
        {
            let name = database.name.as_str();
            let Some(is_read_only) = self.is_read_only(database).await else { continue };
            if is_read_only {
                self.report(StackEvent::Notice(failed_rebuild(stack, name)));
            }
            if is_read_only == self.was_read_only(name) {
                continue;
            }

            let status = json!({"servers": {name: {"readOnly": is_read_only.then_some(true)}}});
            let saving = patch_status(&host.objects, STACKS, &stack.namespace, &stack.name, status);
            if let Err(error) = saving.await {
                // The stack's reconciler repeats the check.
                tracing::debug!(%error, "cannot save the status of a database");
            }
        }
    }

    fn was_read_only(&self, database: &str) -> bool {
        let cache = self.rollout.account.host.view.read();
        let stack = cache.get::<Stack>(Some(&self.name().namespace), &self.name().name);
        stack.is_some_and(|stack| stack.status.servers.get(database).is_some_and(|it| it.read_only))
    }
}
