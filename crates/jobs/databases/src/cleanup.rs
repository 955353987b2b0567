//! Makes sure that no database stays read-only after its operation was given up. That happens after
//! a long outage, after repeated crashes, and in a cluster restore.

use std::sync::Arc;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{DatabaseEngine, Stack};
use tokio::time::sleep;

use crate::DatabaseHost;
use crate::operation::{Change, DataChange, DatabaseName, DatabaseOperation};
use crate::servers::tool_error;
use crate::state::StackState;
use crate::steps::has_unfilled_copy;

const BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), Duration::from_secs(60));
/// Who the history shows for a cleanup.
const USER: &str = "system:database-cleanup";

impl DatabaseHost {
    /// Checks each database once per term, and again after a failure. Never returns.
    pub async fn clean_up(&self) {
        loop {
            let mut unchecked = self.recorded_databases();
            let mut backoff = BACKOFF.start();
            while !unchecked.is_empty() {
                tokio::select! {
                    () = sleep(backoff.next_delay()) => {}
                    () = self.needs_cleanup.notified() => {
                        unchecked = self.recorded_databases();
                        backoff.reset();
                        continue;
                    }
                }
                for (stack, service) in std::mem::take(&mut unchecked) {
                    let is_clean = Box::pin(self.check(&stack, &service)).await;
                    if let Err(error) = &is_clean {
                        tracing::debug!(service, error = error.message, "cannot check a database");
                    }
                    if !is_clean.unwrap_or(false) {
                        unchecked.push((stack, service));
                    }
                }
            }
            self.needs_cleanup.notified().await;
        }
    }

    /// An operation writes a database's record before it changes the server.
    fn recorded_databases(&self) -> Vec<(StackName, String)> {
        let cache = self.stacks.view.read();
        let mut all = Vec::new();
        for stack in cache.list::<Stack>(None) {
            let services = stack.spec.version.controls.databases.keys();
            all.extend(services.map(|service| (stack.full_name(), service.clone())));
        }
        all
    }

    /// Returns false if it is too early to tell.
    async fn check(&self, stack: &StackName, service: &str) -> Result<bool, RpcError> {
        // A stopped stack costs no read of the store.
        if self.pod_of(stack, service).is_none() {
            let cache = self.stacks.view.read();
            let found = cache.get::<Stack>(Some(&stack.namespace), &stack.name);
            return Ok(
                found.is_none_or(|it| !it.spec.version.controls.databases.contains_key(service))
            );
        }
        let name = DatabaseName::new(&stack.name, service);
        let unfinished = self.unfinished().await?;
        if unfinished.iter().any(|(_, other)| other.is_about(&stack.namespace, &name)) {
            return Ok(false);
        }

        let found = pontoon_stacks::databases::read(&self.stacks, stack).await?;
        if found.as_ref().is_some_and(|found| found.is_pending) {
            return Ok(false);
        }
        let state = StackState::of(stack, found.as_ref()).await?;
        let Ok(database) = state.database(service) else { return Ok(true) };
        if !has_unfilled_copy(&state.record(database)) {
            if database.engine != DatabaseEngine::Postgres {
                return Ok(true);
            }
            let server = self.server(stack, database).running()?;
            if !server.has_read_only_request().await.map_err(tool_error)? {
                return Ok(true);
            }
        }

        tracing::warn!(database = %name, "cleaning up after a database operation that was given up");
        let operation = DatabaseOperation {
            namespace: stack.namespace.clone(),
            database: name,
            user: USER.to_owned(),
            change: Change::Data(DataChange::Repair),
            earliest_restore: None,
            discards: Vec::from_iter(state.record(database).copy.map(|copy| copy.data.volume)),
        };
        self.perform(operation, Arc::new(drop::<String>)).await.map(|_| true)
    }
}
