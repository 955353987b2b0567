//! Turns a request into an operation, and says what that would lose. Nothing here changes anything.

mod config;
mod data;
mod lost_nodes;
mod password_copies;
mod preview;
mod settings;
mod standby;
#[cfg(test)]
mod tests;

use std::time::Duration;

use pontoon_admin_types::databases::{DatabaseAction, DatabaseRequest};
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::DatabaseService;
use pontoon_database_engines::images::upgrade_candidates;
use pontoon_model::stack::StackName;
use pontoon_stack_types::DatabaseEngine;
use pontoon_stacks::databases::{DatabaseError, first_available, read};
use pontoon_stacks::off_runtime;
use tokio::time::timeout;

use crate::operation::{
    Change, DataChange, DataSource, DatabaseName, DatabaseOperation, StandbyChange, Turn,
};
use crate::run::busy;
use crate::state::StackState;
use crate::{DatabaseHost, volumes};

/// The longest name, image or version in a request.
const TEXT_BYTES_MAX: usize = 512;
/// How long a server may take to list its databases.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The first protocol version in which all managers can read [`DatabaseEngine::Mysql`].
const MYSQL_PROTOCOL: u32 = 11;

#[derive(Debug)]
pub struct Plan {
    pub operation: DatabaseOperation,
    /// What the user must confirm first.
    pub loss: Option<String>,
    /// The database's node, if it must be [declared off](DatabaseHost::declare_off) first.
    pub off_node: Option<String>,
    /// The size above which the server would reject writes afterward, if that changes.
    data_limit: Option<u64>,
}

/// The pure part of the checks.
struct Planner<'p> {
    state: &'p StackState,
    /// The other stack of an attachment or a clone.
    source: &'p StackState,
    user: &'p str,
    /// The database that the request names.
    name: Option<&'p str>,
}

impl DatabaseHost {
    /// Checks a request. The caller has authorized it.
    ///
    /// # Errors
    /// If the request doesn't fit the database, or another operation is changing that.
    pub async fn plan(
        &self,
        stack: &StackName,
        user: &str,
        request: &DatabaseRequest,
    ) -> Result<Plan, RpcError> {
        check_lengths(request)?;
        self.check_store()?;
        let state = StackState::read(self, stack).await?;
        let source = match &request.action {
            DatabaseAction::Attach { stack: source, .. }
            | DatabaseAction::Clone { stack: source, .. } => {
                StackState::read(self, &StackName::new(&stack.namespace, source)).await?
            }
            _ => StackState::default(),
        };

        let node_is_off = request.node_is_off;
        let is_undo = matches!(request.action, DatabaseAction::Undo);
        let user = user.to_owned();
        let request = Box::pin(self.with_available_tag(&state, request)).await?;
        // Checking a name or a variable reads the stack's files.
        let planned = off_runtime(move || {
            let name = request.database.as_deref();
            let planner = Planner { state: &state, source: &source, user: &user, name };
            let plan = planner.plan(&request.action).map_err(|error| error.message)?;
            Ok((plan, state))
        });
        let planned = planned.await;
        let unfinished = self.unfinished().await?;
        let (mut plan, state) = planned.map_err(|why| {
            // A switch can only be undone once it has ended.
            let running = unfinished.iter().find(|(_, other)| is_undo && other.stack() == *stack);
            running.map_or_else(|| RpcError::conflict(why), |(_, other)| busy(other))
        })?;

        check_mysql(&state, &plan.operation, self.store().protocol())?;
        config::check_protocol(&plan.operation.change, self.store().protocol())?;
        if let Turn::Taken(other) = plan.operation.turn("", &unfinished) {
            return Err(busy(other));
        }
        self.check_password_copies(&state, &plan.operation)?;
        plan.off_node = self.check_nodes(&state, &plan.operation, node_is_off)?;
        Box::pin(self.plan_standby(&state, &mut plan, node_is_off)).await?;
        Box::pin(self.check_data_fits(&state, &plan)).await?;
        if plan.operation.removes_database() {
            Box::pin(self.check_detached(stack, &plan.operation.database.service)).await?;
        }
        if let Some(warning) = self.databases_left_out(&state, &plan.operation).await {
            plan.loss.get_or_insert_default().push_str(&warning);
        }
        Ok(plan)
    }

    /// Replaces the version of an upgrade with an image, if that version could mean several tags.
    async fn with_available_tag(
        &self,
        state: &StackState,
        request: &DatabaseRequest,
    ) -> Result<DatabaseRequest, RpcError> {
        let mut request = request.clone();
        let planner = Planner { state, source: state, user: "", name: request.database.as_deref() };
        let database = planner.postgres("").ok().cloned();
        let (DatabaseAction::Upgrade { version }, Some(database)) = (&mut request.action, database)
        else {
            return Ok(request);
        };
        let images = upgrade_candidates(&database.data.image, version);
        if let [first, _, ..] = &images[..] {
            let namespace = &state.name.namespace;
            let found =
                first_available(&self.stacks, namespace, &database.full_name, &images).await;
            *version = found.cloned().ok_or_else(|| {
                RpcError::conflict(format!(
                    "found neither {first} nor a tag with a later PostGIS; pass the full name of \
                     the new image instead of {version}"
                ))
            })?;
        }
        Ok(request)
    }

    /// Without its record, an operation would have no lock, and nobody would resume it.
    fn check_store(&self) -> Result<(), RpcError> {
        if self.store().status().is_over_quota() {
            return Err(RpcError::conflict("the cluster store is full; see `pontoon status`"));
        }
        Ok(())
    }

    /// The deployment checks this too, but only after the user has confirmed.
    async fn check_detached(&self, owner: &StackName, database: &str) -> Result<(), RpcError> {
        let found = read(&self.stacks, owner).await?;
        match found.and_then(|found| found.attached_stacks(database).pop()) {
            Some(stack) => {
                Err(DatabaseError::InUse { database: database.to_owned(), stack }.into())
            }
            None => Ok(()),
        }
    }

    /// An import or a clone fills only the main database of a server.
    async fn databases_left_out(
        &self,
        state: &StackState,
        operation: &DatabaseOperation,
    ) -> Option<String> {
        let Change::Data(DataChange::Fill {
            source: DataSource::Import | DataSource::Clone(_),
            ..
        }) = operation.change
        else {
            return None;
        };
        let database = state.database(&operation.database.service).ok()?;
        let server = self.server(&state.name, database).running().ok()?;
        let others = timeout(QUERY_TIMEOUT, server.other_databases()).await.ok()?.ok()?;
        (!others.is_empty()).then(|| {
            format!(" The new server won't have these other databases: {}.", others.join(", "))
        })
    }
}

/// An older manager couldn't read the operation, or the stack with the database's record.
fn check_mysql(
    state: &StackState,
    operation: &DatabaseOperation,
    protocol: u32,
) -> Result<(), RpcError> {
    let stored = match &operation.change {
        Change::Add { engine, .. } => Some(*engine),
        // These store no engine, or are about a database that `db add` has already created.
        Change::ResetPassword
        | Change::Attach { .. }
        | Change::Detach { .. }
        | Change::Rotate { .. } => None,
        _ => state.database(&operation.database.service).ok().map(|database| database.engine),
    };
    if stored == Some(DatabaseEngine::Mysql) && protocol < MYSQL_PROTOCOL {
        return refuse(
            "this command works with MySQL one hour after all managers are upgraded; see the \
             protocol version in `pontoon status`",
        );
    }
    Ok(())
}

fn check_lengths(request: &DatabaseRequest) -> Result<(), RpcError> {
    let texts = match &request.action {
        DatabaseAction::Add { image, engine, variable } => {
            vec![Some(image), engine.as_ref(), variable.as_ref()]
        }
        DatabaseAction::Attach { stack, variable: other }
        | DatabaseAction::Clone { stack, database: other } => vec![Some(stack), other.as_ref()],
        DatabaseAction::Upgrade { version: text }
        | DatabaseAction::FinishImport { operation: text } => vec![Some(text)],
        DatabaseAction::AddStandby { node } | DatabaseAction::ForceFailover { node } => {
            vec![node.as_ref()]
        }
        DatabaseAction::Set { memory, settings, unset } => {
            memory.iter().chain(settings.keys()).chain(unset).map(Some).collect()
        }
        _ => Vec::new(),
    };
    let mut texts = texts.into_iter().flatten().chain(&request.database);
    if texts.any(|text| text.len() > TEXT_BYTES_MAX) {
        return Err(RpcError::bad_request(format!(
            "a name, image or version can have at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

impl Planner<'_> {
    fn plan(&self, action: &DatabaseAction) -> Result<Plan, RpcError> {
        match action {
            DatabaseAction::Add { image, engine, variable } => {
                self.add(image, engine.as_deref(), variable.as_deref())
            }
            DatabaseAction::Remove => match self.state.owner_of_copy(self.name) {
                Some(database) => self.remove_copy(database),
                None => match self.name.and_then(|name| name.split_once('@')) {
                    Some((copy, operation)) => self.remove_copy_of(copy, operation),
                    None => self.remove(),
                },
            },
            DatabaseAction::Attach { variable, .. } => self.attach(variable.as_deref()),
            DatabaseAction::Detach => self.detach(),
            DatabaseAction::Rotate => self.rotate(),
            DatabaseAction::ResetPassword => self.reset_password(),
            DatabaseAction::Pitr { is_enabled } => self.pitr(*is_enabled),
            DatabaseAction::Set { memory, settings, unset } => {
                self.configure(memory.as_deref(), settings, unset)
            }
            DatabaseAction::Upgrade { version } => self.upgrade(version),
            DatabaseAction::Restore { time } => self.restore(*time),
            DatabaseAction::Clone { database, .. } => self.clone_data(database.as_deref()),
            DatabaseAction::BeginImport => self.begin_import(),
            DatabaseAction::FinishImport { operation } => self.finish_import(operation),
            DatabaseAction::Switch => self.switch(),
            DatabaseAction::Undo => self.undo(),
            DatabaseAction::DiscardUndo => self.discard_undo(),
            DatabaseAction::AddStandby { node } => self.add_standby(node.as_deref()),
            DatabaseAction::RemoveStandby => self.change_standby(StandbyChange::Remove),
            DatabaseAction::Switchover => {
                self.change_standby(StandbyChange::Switchover { node: String::new() })
            }
            DatabaseAction::ForceFailover { node } => {
                let node = node.clone().unwrap_or_default();
                self.change_standby(StandbyChange::Force { node, term: 0 })
            }
        }
    }

    fn change(&self, database: DatabaseName, change: Change) -> Plan {
        let namespace = self.state.name.namespace.clone();
        let user = self.user.to_owned();
        let operation = DatabaseOperation {
            namespace,
            database,
            user,
            change,
            earliest_restore: None,
            discards: Vec::new(),
        };
        Plan { operation, loss: None, off_node: None, data_limit: None }
    }

    fn change_own(&self, database: &DatabaseService, change: Change) -> Plan {
        let discards = volumes::discarded_by(&change, database, &self.state.record(database));
        let mut plan =
            self.change(DatabaseName::new(&self.state.name.name, &database.name), change);
        plan.operation.discards = discards;
        plan
    }
}

impl Plan {
    fn losing(self, loss: String) -> Self {
        Self { loss: Some(loss), ..self }
    }
}

fn refuse<T>(why: impl Into<String>) -> Result<T, RpcError> {
    Err(RpcError::conflict(why))
}
