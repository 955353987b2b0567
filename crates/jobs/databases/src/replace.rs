//! Runs the [steps](crate::steps) that give a database other data, and cleans up if one fails.

mod convert;
mod fill;
mod records;

use std::time::Duration;

use http::StatusCode;
use pontoon_backoff::Schedule;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, copy_name};
use pontoon_stack_types::StackDatabase;
use tokio::time::sleep;

pub(crate) use self::records::superseded_volume;
use crate::operation::{DataChange, DataSource};
use crate::run::{Attempt, TURN_INTERVAL};
use crate::servers::ServerLookup;
use crate::steps::{Progress, Step};
use crate::text;

/// How often the steps are tried again after a server or a node was unreachable.
const RETRIES_MAX: u32 = 4;
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(1), Duration::from_secs(15));

/// An operation with the state of its database, which is read again before each step.
struct Replacement<'r> {
    attempt: &'r Attempt<'r>,
    change: &'r DataChange,
    database: DatabaseService,
    record: StackDatabase,
    is_stopped: bool,
    switch_failure: Option<String>,
}

impl Attempt<'_> {
    /// Returns the message for the user.
    pub(crate) async fn replace(&self, change: &DataChange) -> Result<String, RpcError> {
        let mut backoff = BACKOFF.start();
        let error = loop {
            match self.finish(change).await {
                Ok(message) => return Ok(message),
                Err(error)
                    if error.status == StatusCode::SERVICE_UNAVAILABLE
                        && backoff.retries() < RETRIES_MAX =>
                {
                    self.report(format!("retrying: {}", error.message));
                }
                Err(error) => break error,
            }
            sleep(backoff.next_delay()).await;
        };

        let note = self.clean_up(change).await.unwrap_or_else(|failure| {
            format!("\nThe cleanup failed too, and will be retried: {}", failure.message)
        });
        Err(RpcError { message: format!("{}{note}", error.message), ..error })
    }

    async fn observe<'r>(&'r self, change: &'r DataChange) -> Result<Replacement<'r>, RpcError> {
        let state = self.settled().await?;
        let database = state.database(self.service())?;
        Ok(Replacement {
            attempt: self,
            change,
            database: database.clone(),
            record: state.record(database),
            is_stopped: state.version.stopped,
            switch_failure: state.switch_failure.clone(),
        })
    }

    async fn observe_locked<'r>(
        &'r self,
        change: &'r DataChange,
    ) -> Result<Replacement<'r>, RpcError> {
        loop {
            let replacement = self.observe(change).await?;
            // Removing a copy leaves the database's own data alone.
            if matches!(change, DataChange::RemoveCopy { .. }) {
                return Ok(replacement);
            }
            match self.lock_volumes(&replacement.database, &replacement.record).await {
                // Nothing is locked during an import's upload, and failing now would discard it.
                Err(error)
                    if error.status == StatusCode::CONFLICT
                        && matches!(change, DataChange::FinishImport { .. }) =>
                {
                    self.report(format!(
                        "waiting for another operation on {}'s volume",
                        self.service()
                    ));
                }
                result => return result.map(|()| replacement),
            }
            sleep(TURN_INTERVAL).await;
        }
    }

    async fn finish(&self, change: &DataChange) -> Result<String, RpcError> {
        let mut replacement = self.observe_locked(change).await?;
        for step in replacement.progress().remaining()? {
            tracing::info!(id = self.run.id, ?step, "running a step of a database operation");
            if step.needs_single_server() && replacement.record.standby.is_some() {
                Box::pin(self.dissolve()).await?;
                replacement = self.observe_locked(change).await?;
            }
            tokio::select! {
                result = Box::pin(replacement.run(step)) => result?,
                user = self.cancellation(), if step.can_be_cancelled() => {
                    return Err(RpcError::conflict(format!("{user} cancelled the operation")));
                }
            }
            replacement = self.observe(change).await?;
        }
        let has_other_data =
            replacement.progress().has_switched() || matches!(change, DataChange::Undo { .. });
        match replacement.switch_failure.as_ref().filter(|_| has_other_data) {
            Some(why) => Err(RpcError::conflict(format!(
                "{} has switched, but it isn't healthy: {why}",
                self.service()
            ))),
            None => Ok(replacement.message()),
        }
    }

    /// Returns the name of a user who removes this operation's copy.
    async fn cancellation(&self) -> String {
        loop {
            let all = self.host.unfinished().await.unwrap_or_default();
            if let Some((_, other)) = all.into_iter().find(|(_, it)| it.cancels(&self.run.id)) {
                return other.user;
            }
            sleep(TURN_INTERVAL).await;
        }
    }

    /// Returns what the error message should say about the database.
    async fn clean_up(&self, change: &DataChange) -> Result<String, RpcError> {
        let service = self.service();
        let found = pontoon_stacks::databases::read(&self.host.stacks, &self.stack).await?;
        if found.is_none_or(|found| found.stack.metadata.deletion_timestamp.is_some()) {
            return Ok(format!("\n{service} keeps its data for the stack's next deploy."));
        }
        let replacement = self.observe(change).await?;
        if replacement.progress().has_switched() {
            let undo = text::command("undo", service, &self.stack);
            return Ok(format!("\n{service} has the new data. To undo this, run {undo}."));
        }
        if replacement.progress().keeps_copy() {
            let copy = copy_name(service);
            return Ok(format!(
                "\n{service} has its earlier data. {copy} has the new data, and any writes from \
                 during the switch. To try again, run {}, or else run {}.",
                text::command("switch", service, &self.stack),
                text::command("rm", &copy, &self.stack)
            ));
        }
        let steps = replacement.progress().cleanup();
        if steps.is_empty() {
            return Ok(String::new());
        }

        // A database that doesn't start may need the copy's disk space, so every step is tried.
        let mut result = Ok(());
        for step in steps {
            result = result.and(Box::pin(replacement.run(step)).await);
        }
        result.map(|()| format!("\n{service} still has its data, and accepts writes."))
    }
}

impl Replacement<'_> {
    fn progress(&self) -> Progress<'_> {
        Progress {
            id: &self.attempt.run.id,
            service: &self.database.name,
            change: self.change,
            record: &self.record,
        }
    }

    fn source(&self) -> Option<&DataSource> {
        match self.change {
            DataChange::Fill { source, .. } => Some(source),
            _ => None,
        }
    }

    fn original(&self) -> ServerLookup<'_> {
        self.attempt.host.server(&self.attempt.stack, &self.database)
    }

    fn copy(&self) -> ServerLookup<'_> {
        self.original().copy()
    }

    async fn run(&self, step: Step) -> Result<(), RpcError> {
        match step {
            Step::CreateCopy => Box::pin(self.create_copy()).await,
            Step::Check => Box::pin(self.check()).await,
            Step::Seed => Box::pin(self.seed()).await,
            Step::Fence => Box::pin(self.fence()).await,
            Step::CopyAccounts => Box::pin(self.copy_accounts()).await,
            Step::Transfer => Box::pin(self.transfer()).await,
            Step::Recover => Box::pin(self.recover()).await,
            Step::CheckLoaded => Box::pin(self.check_loaded()).await,
            Step::Convert => Box::pin(self.convert()).await,
            Step::Complete => Box::pin(self.complete()).await,
            Step::Switch => Box::pin(self.switch()).await,
            Step::Undo => Box::pin(self.undo()).await,
            Step::Unfence => Box::pin(self.unfence()).await,
            Step::Analyze => {
                Box::pin(self.analyze()).await;
                Ok(())
            }
            Step::RemoveCopy => Box::pin(self.remove_copy()).await,
        }
    }

    fn message(&self) -> String {
        let DatabaseService { name, data, .. } = &self.database;
        let copy = copy_name(name);
        let command = |words, service| text::command(words, service, &self.attempt.stack);
        let undo = format!("To undo this, run {}.", command("undo", name));
        match self.change {
            DataChange::Fill { source: DataSource::Upgrade { .. }, .. } => {
                format!("Upgraded {name} to {}. {undo}", data.image)
            }
            DataChange::Fill { source: DataSource::Restore { .. }, .. } => {
                let origin = self.record.copy.as_ref().map(|copy| text::origin(&copy.origin));
                format!(
                    "{copy} is {}, and the app still uses {name}.\nCheck the copy with {}, then \
                     run {} or {}.",
                    origin.unwrap_or_default(),
                    command("connect", &copy),
                    command("switch", name),
                    command("rm", &copy)
                )
            }
            DataChange::Fill { source: DataSource::Clone(source), .. } => {
                format!("Cloned {source} into {name}. {undo}")
            }
            DataChange::Fill { source: DataSource::Import, .. } => {
                format!("{copy} is ready for the dump.")
            }
            DataChange::FinishImport { .. } => format!("Imported the dump into {name}. {undo}"),
            DataChange::Switch { .. } => format!("{name} now has the restored data. {undo}"),
            DataChange::RemoveCopy { .. } => format!("Removed {copy}."),
            DataChange::Undo { .. } => {
                format!("{name} runs {} with its earlier data again.", data.image)
            }
        }
    }
}
