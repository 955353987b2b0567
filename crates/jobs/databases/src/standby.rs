//! Adds and removes a database's standby. A deployment of the changed record creates or dissolves
//! the pair.

pub(crate) mod facts;
mod nodes;
mod removal;
mod roles;
mod wait;

use pontoon_admin_types::databases::StandbyState;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, is_database_volume, new_volume, peer_name};
use pontoon_stack_types::{DatabaseStandby, Password, StackControls};
use pontoon_stacks::new_password;

use self::wait::Ended;
use crate::operation::StandbyChange;
use crate::pair::PairState;
use crate::run::Attempt;
use crate::servers::tool_error;
use crate::state::{StackState, new_record};
use crate::steps::Outdated;
use crate::text;

/// The database's current volume, unless the stack's files declare it.
pub(crate) fn generated_volume(database: &DatabaseService) -> Option<&str> {
    let volume = database.data.volume.as_str();
    let is_declared = database.declared.as_ref().is_some_and(|data| data.volume == volume);
    (is_database_volume(volume) && !is_declared).then_some(volume)
}

impl Attempt<'_> {
    /// Returns the message for the user.
    pub(crate) async fn change_standby(&self, change: &StandbyChange) -> Result<String, RpcError> {
        match change {
            StandbyChange::Add { node } => Box::pin(self.add_standby(node)).await,
            StandbyChange::AddAgain => {
                let node = Box::pin(self.add_standby_again()).await?;
                Ok(node.map(|node| self.new_standby_note(&node)).unwrap_or_default())
            }
            StandbyChange::Keep { node } => Box::pin(self.keep_forgotten(node)).await,
            StandbyChange::Remove => Box::pin(self.remove_standby()).await,
            StandbyChange::Switchover { node } => Box::pin(self.switch_over(node)).await,
            StandbyChange::Force { node, term } => Box::pin(self.force(node, *term)).await,
        }
    }

    pub(crate) fn pair(&self) -> Option<PairState> {
        self.host.pair_state(&self.stack, self.service())
    }

    async fn add_standby(&self, node: &str) -> Result<String, RpcError> {
        let service = self.service();
        let state = self.settled().await?;
        let database = state.database(service)?;
        self.lock_volumes(database, &state.record(database)).await?;
        Box::pin(self.create_standby(database, node, &self.run.id)).await?;

        let why = match Box::pin(self.wait_until_promotable()).await {
            Ok(()) => {
                return Ok(format!(
                    "{service} has a standby on node {node}, which has every commit. To see both \
                     servers, run `pontoon db ls`."
                ));
            }
            Err(Ended::Failed(why)) => why,
            Err(ended) => return Err(RpcError::conflict(ended.to_string())),
        };
        let note = match Box::pin(self.dissolve()).await {
            Ok(()) => format!("{service} goes on without a standby."),
            Err(_) => format!(
                "Pontoon keeps trying. To stop that, run {}.",
                text::command("standby rm", service, &self.stack)
            ),
        };
        Err(RpcError::conflict(format!("the standby on node {node} failed: {why}\n{note}")))
    }

    /// `unique` names the standby's volume, so a second call with it changes nothing.
    async fn create_standby(
        &self,
        database: &DatabaseService,
        node: &str,
        unique: &str,
    ) -> Result<(), RpcError> {
        let volume = new_volume(&peer_name(&database.name), unique);
        let password = Password(new_password());
        self.report(format!("adding a standby on node {node}"));
        self.deploy(&|controls| {
            let record = controls.databases.entry(database.name.clone());
            let record = record.or_insert_with(|| new_record(database));
            record.former_nodes.clear();
            let first_epoch = record.last_epoch + 1;
            let stored = record.standby.get_or_insert_with(|| DatabaseStandby {
                node: node.to_owned(),
                volume: volume.clone(),
                first_epoch,
                password: password.clone(),
            });
            if stored.volume == volume { Ok(()) } else { Err(Outdated.into()) }
        })
        .await
    }

    /// Gives the database a new standby if this operation has removed one, and returns a line for
    /// the user. It doesn't wait for the standby, because that would hold up `db undo`.
    pub(crate) async fn replace_standby(&self) -> String {
        let service = self.service();
        let is_needless =
            Box::pin(StackState::read(self.host, &self.stack)).await.is_ok_and(|it| {
                it.version
                    .controls
                    .databases
                    .get(service)
                    .is_none_or(|it| it.former_nodes.is_empty())
            });
        if is_needless {
            return String::new();
        }
        let error = match Box::pin(self.add_standby_again()).await {
            Ok(None) => return String::new(),
            Ok(Some(node)) => return format!("\n{}", self.new_standby_note(&node)),
            Err(error) => error,
        };

        // The user decides from here on, so a later leader must not add one.
        let leave_to_user = |controls: &mut StackControls| {
            if let Some(record) = controls.databases.get_mut(service) {
                record.former_nodes.clear();
            }
            Ok(())
        };
        if let Err(error) = self.deploy(&leave_to_user).await {
            tracing::warn!(error = error.message, "cannot note that a database has no standby");
        }
        format!(
            "\nWarning: {service} has no standby now: {}. To add one, run {}.",
            error.message,
            text::command("standby add", service, &self.stack)
        )
    }

    fn new_standby_note(&self, node: &str) -> String {
        format!(
            "{} gets a new standby on node {node}. It can take over once `pontoon db ls` shows it \
             as {}.",
            self.service(),
            StandbyState::Ready.name()
        )
    }

    /// Returns the node, unless the database needs no new standby.
    async fn add_standby_again(&self) -> Result<Option<String>, RpcError> {
        let state = self.settled().await?;
        let database = state.database(self.service())?;
        let record = state.record(database);
        if record.standby.is_some() || record.former_nodes.is_empty() {
            return Ok(None);
        }
        state.check_running()?;
        if let Some(obstacle) = &database.standby_obstacle {
            return Err(RpcError::conflict(obstacle.to_string()));
        }
        let lookup = self.host.server(&self.stack, database);
        // As a member of a pair, a server that is still fenced would be promoted.
        if lookup.responding().await?.standby_facts().await.map_err(tool_error)?.is_in_recovery {
            return Err(RpcError::conflict("it is read-only"));
        }

        let nodes = self.host.standby_nodes(&self.stack.namespace, database, &lookup.spec()?)?;
        let primary = lookup.node().unwrap_or_default();
        let node = nodes.choose(&primary, &record.former_nodes)?;
        // A resumed operation may have added and removed one before.
        let unique = format!("{}/{}", self.run.id, record.last_epoch);
        Box::pin(self.create_standby(database, &node, &unique)).await?;
        Ok(Some(node))
    }
}
