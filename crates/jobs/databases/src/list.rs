//! What `db ls` shows, and how a client runs a database's tools. Works on any manager.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::databases::{
    CommandRequest, CopySummary, DatabaseCommand, DatabaseList, DatabaseSummary, DatabaseTool,
    RecoveryWindow, StandbyState,
};
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, copy_name};
use pontoon_data_wire::database::EngineError;
use pontoon_database_engines::scripts::{Tool, tool_command};
use pontoon_model::pod_state::PodExt;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{AttachedDatabase, CopyOrigin, DatabaseEngine, Stack};
use pontoon_stacks::databases::{StackDatabases, read};
use tokio::time::timeout;

use crate::operation::DatabaseName;
use crate::pair::PairState;
use crate::state::StackState;
use crate::{DatabaseHost, text};

const STACKS_AT_ONCE: usize = 8;
/// A server that takes longer is listed without its size.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after the start of a switch the old server may still archive.
const SWITCH_TIME_MAX: SignedDuration = SignedDuration::from_secs(120);

impl DatabaseHost {
    /// The stacks of a namespace, or of all.
    #[must_use]
    pub fn stack_names(&self, namespace: Option<&str>) -> Vec<StackName> {
        self.stacks.view.read().list::<Stack>(namespace).map(|stack| stack.full_name()).collect()
    }

    /// The databases of these stacks. A stack that doesn't exist has none.
    ///
    /// # Errors
    /// When the store can't be read.
    pub async fn list(&self, stacks: &[StackName]) -> Result<DatabaseList, RpcError> {
        let lists: Vec<BoxFuture<'_, _>> =
            stacks.iter().map(|stack| self.list_stack(stack).boxed()).collect();
        let mut lists = stream::iter(lists).buffered(STACKS_AT_ONCE);
        let mut databases = Vec::new();
        while let Some(list) = lists.next().await {
            databases.extend(list?);
        }
        Ok(DatabaseList { databases })
    }

    async fn list_stack(&self, name: &StackName) -> Result<Vec<DatabaseSummary>, RpcError> {
        let Some(found) = read(&self.stacks, name).await? else { return Ok(Vec::new()) };
        // One stack with unreadable files must not hide the databases of the others.
        let Ok(state) = StackState::of(name, Some(&found)).await else { return Ok(Vec::new()) };

        let mut summaries = Vec::new();
        for database in &state.databases {
            summaries.push(self.summary(&found, &state, database).boxed());
        }
        let mut summaries = join_all(summaries).await;
        for (variable, attached) in &state.version.controls.attached {
            summaries.push(self.attached_summary(name, variable, attached));
        }
        Ok(summaries)
    }

    async fn summary(
        &self,
        found: &StackDatabases,
        state: &StackState,
        database: &DatabaseService,
    ) -> DatabaseSummary {
        let StackName { namespace, name: stack } = &state.name;
        let name = &database.name;
        let record = state.record(database);
        let lookup = self.server(&state.name, database);
        let pair = self
            .pair_state(&state.name, name)
            .filter(|it| record.standby.is_some() || it.pair.is_undecided());
        let is_serving = pair.as_ref().is_none_or(PairState::is_serving);
        let server = lookup.running().ok().filter(|_| is_serving);

        let size = async { timeout(QUERY_TIMEOUT, server.as_ref()?.size()).await.ok() };
        let is_read_only = async {
            let server = server.as_ref().filter(|_| database.engine == DatabaseEngine::Postgres)?;
            timeout(QUERY_TIMEOUT, server.is_read_only()).await.ok()?.ok()
        };
        let recovery = self.backups.recovery_status(namespace, stack, name);
        let (size, is_read_only, recovery) = tokio::join!(size, is_read_only, recovery);

        let mut problems = found.problems(name);
        problems.extend(pair.iter().flat_map(|pair| pair_problems(&state.name, name, pair)));
        let is_read_only = is_read_only == Some(true);
        if is_read_only && !found.stack.status.read_only.contains_key(name) {
            problems.push(self.read_only_note(&state.name, name).await);
        }
        if let (Some(recovery), Some(previous)) = (&recovery, &record.previous) {
            problems.extend(recovery_gap(&recovery.windows, previous.switched_at));
        }
        let is_up = is_serving && lookup.pod().is_some_and(|pod| pod.is_ready());
        DatabaseSummary {
            namespace: namespace.clone(),
            stack: stack.clone(),
            name: name.clone(),
            engine: database.engine.name().to_owned(),
            image: database.data.image.clone(),
            is_added: database.is_added(),
            variable: record.added.map(|added| added.variable),
            owner: None,
            is_ready: is_up && !is_refusing(size.as_ref()),
            is_read_only,
            bytes: size.and_then(Result::ok),
            recovery,
            copy: record.copy.map(|copy| CopySummary {
                name: copy_name(name),
                origin: text::listed_copy(&copy, database),
                is_complete: copy.is_complete,
            }),
            undo: record.previous.map(|previous| text::previous(&previous, database)),
            problems,
            memory_bytes: database.config.memory_bytes,
            settings: database.config.settings.clone(),
            standby: pair.map(|pair| pair.summary(name)),
        }
    }

    async fn read_only_note(&self, stack: &StackName, service: &str) -> String {
        let name = DatabaseName::new(&stack.name, service);
        let unfinished = self.unfinished().await.unwrap_or_default();
        match unfinished.iter().find(|(_, other)| other.is_about(&stack.namespace, &name)) {
            Some((_, other)) => {
                format!("{service} is read-only until `db {}` has finished", other.command())
            }
            None => {
                format!("{service} is read-only from an earlier upgrade; Pontoon is ending that")
            }
        }
    }

    /// The user may not be allowed to read the other stack, so this has little of it.
    fn attached_summary(
        &self,
        stack: &StackName,
        variable: &str,
        attached: &AttachedDatabase,
    ) -> DatabaseSummary {
        let owner = StackName::new(&stack.namespace, &attached.stack);
        DatabaseSummary {
            namespace: stack.namespace.clone(),
            stack: stack.name.clone(),
            name: attached.service.clone(),
            engine: attached.engine.name().to_owned(),
            is_added: true,
            variable: Some(variable.to_owned()),
            is_ready: self.pod_of(&owner, &attached.service).is_some_and(|pod| pod.is_ready()),
            owner: Some(owner.name),
            ..DatabaseSummary::default()
        }
    }

    /// How to run a tool in the pod of a database or of its copy.
    ///
    /// # Errors
    /// If there is no such server, or an import would overwrite data.
    pub async fn command(
        &self,
        stack: &StackName,
        request: &CommandRequest,
    ) -> Result<DatabaseCommand, RpcError> {
        let state = StackState::read(self, stack).await?;
        let name = request.database.as_deref();
        let copied = state.owner_of_copy(name);
        let database = match copied {
            Some(database) => database,
            None => choose_own(&state, name)?,
        };
        state.check_running()?;

        let tool = match request.tool {
            DatabaseTool::Connect => Tool::Connect,
            DatabaseTool::Export => Tool::Export,
            DatabaseTool::Import => Tool::Import,
        };
        let is_import = request.tool == DatabaseTool::Import;
        // The tool empties its server first.
        if is_import && state.record(database).copy.is_none_or(|it| it.origin != CopyOrigin::Import)
        {
            return Err(RpcError::conflict(format!("{} has no import in progress", database.name)));
        }

        let lookup = self.server(stack, database);
        let lookup = if is_import || copied.is_some() { lookup.copy() } else { lookup };
        lookup.check_node()?;
        let server = lookup.started().await?;
        Ok(DatabaseCommand {
            namespace: stack.namespace.clone(),
            pod: server.pod().to_owned(),
            container: server.container().to_owned(),
            command: tool_command(database.engine, tool),
            database: lookup.service(),
            engine: database.engine.name().to_owned(),
        })
    }
}

/// Whether the response to a query shows a server that refuses connections, as in crash recovery.
/// Its pod stays ready until several health checks have failed. A slow server has no response.
fn is_refusing(response: Option<&Result<u64, EngineError>>) -> bool {
    matches!(response, Some(Err(EngineError::NotReady { .. })))
}

fn pair_problems(stack: &StackName, name: &str, pair: &PairState) -> Vec<String> {
    let (primary, standby) = (pair.primary_node(), pair.standby_node());
    let advice = match pair.state() {
        StandbyState::PrimaryDown if pair.pair.status.recovery.is_some() => Some(format!(
            "the cluster's state was restored, and node {primary} or node {standby} may have the \
             newest data; see `pontoon problems`, and choose with {}",
            text::command("failover --force", name, stack)
        )),
        StandbyState::StandbyDown if pair.is_alive(standby) => Some(format!(
            "the standby on node {standby} isn't running, so nothing can take over; if that node \
             is drained, run `pontoon node activate {standby}`, and otherwise see `pontoon ps {}`",
            stack.argument()
        )),
        StandbyState::StandbyDown => Some(format!(
            "the standby on node {standby} is down, so nothing can take over; if it is lost for \
             good, run {}, and add another",
            text::command("standby rm", name, stack)
        )),
        StandbyState::PrimaryDown if !pair.pair.is_promotable() => Some(format!(
            "the primary on node {primary} is down, and the standby may lack commits; wait for \
             the primary, or accept that loss with {}",
            text::command("failover --force", name, stack)
        )),
        _ => None,
    };
    advice.into_iter().chain(pair.problems()).collect()
}

fn recovery_gap(windows: &[RecoveryWindow], switched_at: Timestamp) -> Option<String> {
    (!windows.iter().any(|window| follows_switch(window, switched_at))).then(|| {
        format!(
            "writes since the switch at {switched_at:.0} can't be recovered until a new base \
             backup has finished"
        )
    })
}

/// Whether a window has the data after a switch. Its start alone can't tell if the clocks differ.
fn follows_switch(window: &RecoveryWindow, switched_at: Timestamp) -> bool {
    window.from >= switched_at || window.until.duration_since(switched_at) > SWITCH_TIME_MAX
}

/// The tools of an attached database run in the stack that owns it.
fn choose_own<'s>(
    state: &'s StackState,
    name: Option<&str>,
) -> Result<&'s DatabaseService, RpcError> {
    state.choose(name, "database", |_| true).map_err(|error| {
        let mut attached = state.version.controls.attached.iter();
        let named = attached.find(|(variable, attached)| match name {
            Some(name) => name == *variable || name == attached.service,
            None => state.databases.is_empty(),
        });
        named.map_or(error, |(_, AttachedDatabase { service, stack, .. })| {
            RpcError::conflict(format!("{service} belongs to another stack; add --stack {stack}"))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_in_crash_recovery_is_not_ready_but_a_slow_one_is() {
        let pod = || "db".to_owned();
        assert!(is_refusing(Some(&Err(EngineError::NotReady { pod: pod() }))));
        assert!(!is_refusing(Some(&Err(EngineError::Timeout { pod: pod(), action: "respond" }))));
        assert!(!is_refusing(None) && !is_refusing(Some(&Ok(1))));
    }

    #[test]
    fn the_old_servers_window_does_not_follow_a_switch() {
        let time = |second: i64| Timestamp::from_second(second).unwrap();
        let follows = |from: i64, until: i64| {
            follows_switch(&RecoveryWindow { from: time(from), until: time(until) }, time(1000))
        };

        assert!(!follows(0, 990) && !follows(0, 1005));
        assert!(follows(1010, 1010) && follows(995, 2000));
    }
}
