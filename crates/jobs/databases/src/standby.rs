//! Adds and removes a database's standby. A deployment of the changed record creates or dissolves
//! the pair.

pub(crate) mod facts;
mod nodes;
mod roles;
mod wait;

use std::time::Duration;

use pontoon_admin_types::databases::StandbyState;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{
    DatabaseService, is_database_volume, new_volume, peer_name, volume_name,
};
use pontoon_stack_types::{DatabaseData, DatabaseStandby, Password};
use pontoon_stacks::new_password;
use pontoon_volumes::LostNodes;
use tokio::time::{Instant, sleep};

use self::wait::{Ended, POLL_INTERVAL};
use crate::operation::{Change, StandbyChange};
use crate::pair::PairState;
use crate::run::Attempt;
use crate::servers::tool_error;
use crate::state::new_record;
use crate::steps::Outdated;
use crate::text;

/// How long a removal waits for the database's own service to catch up, as after a switchover.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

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
            StandbyChange::Remove => Box::pin(self.remove_standby()).await,
            StandbyChange::Switchover { node } => Box::pin(self.switch_over(node)).await,
            StandbyChange::Force { node, term } => Box::pin(self.force(node, *term)).await,
        }
    }

    fn pair(&self) -> Option<PairState> {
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

    async fn remove_standby(&self) -> Result<String, RpcError> {
        let service = self.service();
        let state = self.settled().await?;
        let database = state.database(service)?;
        self.lock_volumes(database, &state.record(database)).await?;
        Box::pin(self.dissolve()).await?;
        Ok(format!("Removed the standby of {service}."))
    }

    /// Leaves the database with one server, which has all of the primary's commits.
    pub(crate) async fn dissolve(&self) -> Result<(), RpcError> {
        let service = self.service();
        let state = self.settled().await?;
        let database = state.database(service)?;
        let Some(standby) = state.record(database).standby else { return Ok(()) };

        let pair = match self.caught_up_pair().await {
            Some(pair) if self.gives_up_peer(&pair) => Some(Box::pin(self.return_home()).await?),
            pair => pair,
        };
        let keeps_peer = match &pair {
            Some(pair) => pair.needs_peer_data(),
            None => self.mounts(database, &standby.volume)?,
        };
        let last_epoch = pair.as_ref().map_or(standby.first_epoch, |it| it.pair.next_first_epoch());
        self.report(match keeps_peer {
            true => format!("removing the standby, and restarting {service} on {}", standby.node),
            false => "removing the standby".to_owned(),
        });
        self.deploy(&|controls| {
            let record = controls.databases.get_mut(service).ok_or(Outdated)?;
            if record.standby.take_if(|stored| stored.volume == standby.volume).is_some() {
                record.last_epoch = record.last_epoch.max(last_epoch);
                if keeps_peer {
                    let volume = standby.volume.clone();
                    record.data = Some(DatabaseData { volume, ..database.data.clone() });
                }
            }
            if record.standby.is_some() { Err(Outdated.into()) } else { Ok(()) }
        })
        .await?;

        let (volume, is_alive) = match keeps_peer {
            true => (generated_volume(database), pair.is_some_and(|it| it.is_home_alive)),
            false => (Some(standby.volume.as_str()), pair.is_none_or(|it| it.is_peer_alive)),
        };
        match volume {
            Some(volume) if is_alive => self.delete_volume(volume).await,
            Some(volume) => self.report(format!(
                "kept the volume {}, because its node doesn't respond",
                volume_name(&self.stack.name, volume)
            )),
            None => {}
        }
        Ok(())
    }

    /// A deployment may have failed after it has ended the pair. The record then doesn't say that
    /// the database's own service has taken the peer's volume.
    fn mounts(&self, database: &DatabaseService, volume: &str) -> Result<bool, RpcError> {
        let spec = self.host.server(&self.stack, database).spec()?;
        let volume = volume_name(&self.stack.name, volume);
        Ok(spec.mounts().any(|mount| mount.source == volume))
    }

    /// Whether both servers are lost, and the user replaces their data. The database's own service
    /// couldn't start on the peer's volume first.
    fn gives_up_peer(&self, pair: &PairState) -> bool {
        let is_off = LostNodes::new(&self.host.stacks.volumes).is_off(pair.primary_node());
        let is_lost = is_off && !pair.is_peer_alive && !pair.is_home_alive;
        is_lost && pair.needs_peer_data() && matches!(self.operation.change, Change::Data(_))
    }

    /// A switchover to the database's own service is faster than a restart on the peer's volume.
    async fn caught_up_pair(&self) -> Option<PairState> {
        let began = Instant::now();
        loop {
            let pair = self.pair()?;
            let may_catch_up = pair.needs_peer_data() && pair.is_home_alive;
            if !may_catch_up || began.elapsed() > CATCH_UP_TIMEOUT {
                return Some(pair);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Gives the database a new standby if this operation has removed one, and returns a line for
    /// the user. It doesn't wait for the standby, because that would hold up `db undo`.
    pub(crate) async fn replace_standby(&self) -> String {
        if self.operation.standby_nodes.is_empty() {
            return String::new();
        }
        let service = self.service();
        match Box::pin(self.add_standby_again()).await {
            Ok(None) => String::new(),
            Ok(Some(node)) => format!(
                "\n{service} gets a new standby on node {node}. It can take over once `pontoon db \
                 ls` shows it as {}.",
                StandbyState::Ready.name()
            ),
            Err(error) => format!(
                "\nWarning: {service} has no standby now: {}. To add one, run {}.",
                error.message,
                text::command("standby add", service, &self.stack)
            ),
        }
    }

    /// Returns the node, unless the database still has its standby.
    async fn add_standby_again(&self) -> Result<Option<String>, RpcError> {
        let state = self.settled().await?;
        let database = state.database(self.service())?;
        let record = state.record(database);
        if record.standby.is_some() {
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

        let nodes = self.host.standby_nodes(&lookup.spec()?.placement.constraints);
        let primary = lookup.node().unwrap_or_default();
        let node = nodes.choose(&primary, &self.operation.standby_nodes)?;
        // A resumed operation may have added and removed one before.
        let unique = format!("{}/{}", self.run.id, record.last_epoch);
        Box::pin(self.create_standby(database, &node, &unique)).await?;
        Ok(Some(node))
    }
}
