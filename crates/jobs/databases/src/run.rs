//! Carries out an operation on the leader.

use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pontoon_admin_types::databases::DatabaseOutcome;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::App;
use pontoon_compose::databases::{data_for, new_volume};
use pontoon_model::grant::Grants;
use pontoon_model::stack::StackName;
use pontoon_operations::{OperationRun, StoredOperation};
use pontoon_stack_types::{DatabaseEngine, Stack, StackControls, StackDatabase};
use pontoon_stacks::databases::{DatabaseChange, new_added};
use tokio::time::sleep;

use crate::operation::{Change, DataChange, DataSource, DatabaseOperation, Turn};
use crate::state::{StackState, new_record};
use crate::steps::Outdated;
use crate::{DatabaseHost, text, volumes};

/// How often an operation looks at the other operations while it waits.
pub(crate) const TURN_INTERVAL: Duration = Duration::from_secs(1);

impl StoredOperation for DatabaseOperation {
    const KIND: &'static str = "database";
    /// A failed operation has cleaned up, and another try would make the database read-only again.
    const RETRY_TIME: Duration = Duration::ZERO;
    type Host = DatabaseHost;
    type Output = DatabaseOutcome;

    fn title(&self, _: &DatabaseHost) -> String {
        format!("db {} in {}/{}", self.command(), self.namespace, self.database.stack)
    }

    fn run<'a>(
        &'a self,
        host: &'a DatabaseHost,
        run: &'a OperationRun,
    ) -> BoxFuture<'a, Result<DatabaseOutcome, RpcError>> {
        Box::pin(async move {
            let attempt = Attempt {
                host,
                operation: self,
                run,
                stack: self.stack(),
                command: self.command(),
            };
            attempt.wait_for_turn().await?;
            let result = attempt.carry_out().await;
            if run.is_resumed {
                Box::pin(attempt.delete_released_volumes()).await;
            }
            let message = result?;

            let database = match &self.change {
                Change::Data(
                    DataChange::Fill {
                        source: DataSource::Import | DataSource::Restore { .. },
                        ..
                    }
                    | DataChange::RemoveCopy { .. },
                ) => self.database.copy_service(),
                _ => self.database.service.clone(),
            };
            Ok(DatabaseOutcome { database, message, operation: run.id.clone() })
        })
    }
}

impl From<Outdated> for RpcError {
    fn from(error: Outdated) -> Self {
        Self::conflict(error.to_string())
    }
}

pub(crate) fn busy(other: &DatabaseOperation) -> RpcError {
    RpcError::conflict(format!(
        "{} is busy with `db {}` by {}; try again when that has finished",
        other.database,
        other.command(),
        other.user
    ))
}

/// One leader's work on an operation.
pub(crate) struct Attempt<'a> {
    pub host: &'a DatabaseHost,
    pub operation: &'a DatabaseOperation,
    pub run: &'a OperationRun,
    /// The stack that runs the database.
    pub stack: StackName,
    command: String,
}

impl Attempt<'_> {
    pub(crate) fn report(&self, step: impl Into<String>) {
        (self.run.report)(step.into());
    }

    pub(crate) fn service(&self) -> &str {
        &self.operation.database.service
    }

    pub(crate) fn in_stack<'c>(&'c self, stack: &'c StackName) -> DatabaseChange<'c> {
        DatabaseChange {
            host: &self.host.stacks,
            stack,
            user: &self.operation.user,
            command: &self.command,
            report: &*self.run.report,
        }
    }

    /// Waits for a running deployment, because its result decides what the records are.
    pub(crate) async fn settled(&self) -> Result<StackState, RpcError> {
        let report = |waiting: String| {
            let stack = self.stack.argument();
            self.report(format!("{waiting}; if it's stuck, run `pontoon rollback {stack}`"));
        };
        let change = DatabaseChange { report: &report, ..self.in_stack(&self.stack) };
        let found = Box::pin(change.settled()).await?;
        StackState::of(&self.stack, found.as_ref()).await
    }

    /// Deploys edited controls. The edit may be called again on its own result.
    pub(crate) async fn deploy(
        &self,
        edit: &(dyn Fn(&mut StackControls) -> Result<(), RpcError> + Sync),
    ) -> Result<(), RpcError> {
        Ok(Box::pin(self.in_stack(&self.stack).apply(edit)).await?)
    }

    async fn wait_for_turn(&self) -> Result<(), RpcError> {
        loop {
            match self.host.unfinished().await {
                Ok(all) => match self.operation.turn(&self.run.id, &all) {
                    Turn::Now => return Ok(()),
                    Turn::Taken(other) => return Err(busy(other)),
                    Turn::Soon => {}
                },
                Err(error) => tracing::debug!(error = error.message, "cannot list operations"),
            }
            sleep(TURN_INTERVAL).await;
        }
    }

    /// Returns the message for the user.
    async fn carry_out(&self) -> Result<String, RpcError> {
        let database = &self.operation.database;
        let named = |client: &str| StackName::new(&self.operation.namespace, client);
        match &self.operation.change {
            Change::Add { engine, image, variable } => self.add(*engine, image, variable).await,
            Change::Remove => Box::pin(self.remove()).await,
            Change::Attach { client, variable } => {
                let stack = named(client);
                let change = self.in_stack(&stack);
                Box::pin(change.attach(&database.stack, &database.service, variable)).await?;
                Ok(format!("Attached {database} to {client}, whose services get {variable}."))
            }
            Change::Detach { client, variable } => {
                Box::pin(self.in_stack(&named(client)).detach(variable)).await?;
                Ok(format!("Detached {database} from {client}, and removed {variable}."))
            }
            Change::Rotate { client, name, replaced_user } => {
                Box::pin(self.in_stack(&named(client)).rotate(name, replaced_user)).await?;
                Ok(format!("{client} has a new password for {}.", database.service))
            }
            Change::ResetPassword => {
                Box::pin(self.in_stack(&self.stack).reset_password(self.service())).await?;
                Ok(format!("{} now accepts the stack's passwords.", database.service))
            }
            Change::Pitr { is_enabled } => Box::pin(self.set_pitr(*is_enabled)).await,
            Change::Configure { old, new, restarts } => {
                Box::pin(self.configure(old, new, *restarts)).await
            }
            Change::Image { old, new } => Box::pin(self.change_image(old, new)).await,
            Change::DiscardUndo { switched_at } => Box::pin(self.discard_undo(*switched_at)).await,
            Change::Standby(change) => self.change_standby(change).await,
            Change::Data(change) => {
                let result = Box::pin(self.replace(change)).await;
                let note = Box::pin(self.replace_standby()).await;
                match result {
                    Ok(message) => Ok(message + &note),
                    Err(error) => Err(RpcError { message: error.message + &note, ..error }),
                }
            }
        }
    }

    /// The last leader may have stopped between a deployment and the deletion that follows it.
    async fn delete_released_volumes(&self) {
        let Ok(state) = self.settled().await else { return };
        // If the database doesn't work on the data that it has kept, the rest may be needed.
        if state.switch_failure.is_some() && matches!(self.operation.change, Change::Standby(_)) {
            return;
        }
        let discards = &self.operation.discards;
        let released = match state.version.controls.databases.get(self.service()) {
            Some(record) => volumes::released(discards, record),
            None if self.operation.change == Change::Remove => discards.clone(),
            // `stack rm` keeps all volumes.
            None => return,
        };
        for volume in released {
            self.delete_volume(&volume).await;
        }
    }

    async fn add(
        &self,
        engine: DatabaseEngine,
        image: &str,
        variable: &str,
    ) -> Result<String, RpcError> {
        let service = self.service();
        let record = StackDatabase {
            engine,
            added: Some(new_added(variable)),
            data: Some(data_for(engine, image, &new_volume(service, &self.run.id))),
            revision: StackDatabase::REVISION,
            ..StackDatabase::default()
        };
        self.report(format!("starting {service} with the image {image}"));
        let add = |controls: &mut StackControls| {
            let mut others = controls.databases.iter().filter(|(name, _)| *name != service);
            let is_taken = controls.attached.contains_key(variable)
                || others.any(|(_, other)| other.added.iter().any(|it| it.variable == variable));
            let stored = controls.databases.entry(service.to_owned()).or_default();
            // A service that was removed from the stack's files may have left its record.
            if stored.added.is_none() {
                stored.clone_from(&record);
            }
            if is_taken || stored.data != record.data { Err(Outdated.into()) } else { Ok(()) }
        };
        Box::pin(self.in_stack(&self.stack).apply_or_create(&add, &Grants::new())).await?;

        let added = format!(
            "Added {service} ({image}) to {}. The stack's services get its URL in {variable}.",
            self.stack.name
        );
        let StackName { namespace, name } = &self.stack;
        let stack = self.host.stacks.view.read().get::<Stack>(Some(namespace), name).cloned();
        let advice = stack.and_then(|stack| App::sqlite_advice(&stack.spec.version));
        Ok(match advice.filter(|_| variable == "DATABASE_URL") {
            Some(advice) => format!("{added} {advice}"),
            None => added,
        })
    }

    async fn remove(&self) -> Result<String, RpcError> {
        let service = self.service();
        let state = self.settled().await?;
        let of_primary = self.pair().map(|state| state.pair.primary_seat().volume.clone());
        if let Some(record) = state.version.controls.databases.get(service) {
            if let Ok(database) = state.database(service) {
                self.lock_volumes(database, record).await?;
            }
            self.report(format!("removing {service}"));
            self.deploy(&|controls| {
                controls.databases.remove(service);
                Ok(())
            })
            .await?;

            for volume in volumes::recorded(record) {
                self.delete_volume(&volume).await;
            }
        }
        let volume = of_primary.map(|name| format!(" {name}")).unwrap_or_default();
        Ok(format!(
            "Removed {service}. To recover its data, see `pontoon volume undelete{volume}`."
        ))
    }

    async fn discard_undo(&self, switched_at: Timestamp) -> Result<String, RpcError> {
        let service = self.service();
        self.deploy(&|controls| {
            let Some(record) = controls.databases.get_mut(service) else { return Ok(()) };
            record.previous.take_if(|previous| previous.switched_at == switched_at);
            if record.previous.is_some() { Err(Outdated.into()) } else { Ok(()) }
        })
        .await?;
        Ok(format!("Gave up the undo of {service}. Its volume stays; see `pontoon volume ls`."))
    }

    async fn set_pitr(&self, is_enabled: bool) -> Result<String, RpcError> {
        let service = self.service();
        let state = self.settled().await?;
        let database = state.database(service)?;
        self.deploy(&|controls| {
            let record = controls.databases.entry(service.to_owned());
            record.or_insert_with(|| new_record(database)).pitr = Some(is_enabled);
            Ok(())
        })
        .await?;

        if !is_enabled {
            return Ok(format!("Point-in-time recovery is off for {service}."));
        }
        let StackName { namespace, name } = &self.stack;
        let next = match self.host.backups.recovery_status(namespace, name, service).await {
            Some(_) => format!(
                "After the first base backup, you can use {}",
                text::command("restore --time TIME", service, &self.stack)
            ),
            None => "It starts when you set up backups with `pontoon backup setup`".to_owned(),
        };
        Ok(format!("Point-in-time recovery is on for {service}. {next}."))
    }
}
