//! Ends a pair, and decides which of its volumes the database keeps.

use std::time::Duration;

use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, volume_name};
use pontoon_model::postgres_pair::{Dissolution, PostgresPair, Stage};
use pontoon_stack_types::DatabaseData;
use pontoon_volumes::LostNodes;
use tokio::time::{Instant, sleep};

use super::generated_volume;
use super::wait::POLL_INTERVAL;
use crate::operation::{Change, DataChange, DataSource};
use crate::pair::PairState;
use crate::run::Attempt;
use crate::state::{StackState, new_record};
use crate::steps::Outdated;
use crate::text;

/// How long a removal waits for a failover, or for the database's own service to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

impl Attempt<'_> {
    pub(super) async fn remove_standby(&self) -> Result<String, RpcError> {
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
        let Some(standby) = state.record(database).standby else { return self.check_ended(&state) };

        let pair = match self.caught_up_pair().await {
            Some(pair) => Some(Box::pin(self.give_up_if_down(pair)).await?),
            None => None,
        };
        let keeps_peer = match &pair {
            Some(pair) => pair.needs_peer_data(),
            None => self.mounts(database, &standby.volume)?,
        };
        let last_epoch = pair.as_ref().map_or(standby.first_epoch, |it| it.pair.next_first_epoch());
        let former_nodes = match (&self.operation.change, &pair) {
            (Change::Data(_), Some(state)) => state.pair.seats().map(|it| it.node.clone()).into(),
            _ => Vec::new(),
        };
        self.report(match keeps_peer {
            true => format!("removing the standby, and restarting {service} on {}", standby.node),
            false => "removing the standby".to_owned(),
        });
        self.deploy(&|controls| {
            let record = controls.databases.get_mut(service).ok_or(Outdated)?;
            if record.standby.take_if(|stored| stored.volume == standby.volume).is_some() {
                record.last_epoch = record.last_epoch.max(last_epoch);
                record.former_nodes.clone_from(&former_nodes);
                if keeps_peer {
                    let volume = standby.volume.clone();
                    record.data = Some(DatabaseData { volume, ..database.data.clone() });
                }
            }
            if record.standby.is_some() { Err(Outdated.into()) } else { Ok(()) }
        })
        .await?;
        self.check_ended(&self.settled().await?)?;

        let volume = if keeps_peer { generated_volume(database) } else { Some(&*standby.volume) };
        let spec = pair.as_ref().map(|it| &it.pair.spec);
        let seat = spec.map(|spec| if keeps_peer { &spec.home } else { &spec.peer });
        if let Some(volume) = volume {
            Box::pin(self.discard(volume, seat.map(|seat| seat.node.as_str()))).await;
        }
        Ok(())
    }

    /// Deletes the volume of the seat that is gone. Of a removed node's, only the record is left.
    async fn discard(&self, volume: &str, node: Option<&str>) {
        let is_silent = node.is_some_and(|node| {
            let is_member = self.host.stacks.view.read().node(node).is_some();
            is_member && !LostNodes::new(&self.host.stacks.volumes).is_alive(node)
        });
        if !is_silent {
            return self.delete_volume(volume).await;
        }
        let name = volume_name(&self.stack.name, volume);
        self.report(format!(
            "kept the volume {name}, because its node doesn't respond; to delete it, run `pontoon \
             volume rm {name} -n {} --force`",
            self.stack.namespace
        ));
    }

    /// Ends a pair that the store had forgotten with this node's copy, and keeps both volumes.
    pub(super) async fn keep_forgotten(&self, node: &str) -> Result<String, RpcError> {
        let service = self.service();
        let state = self.settled().await?;
        let database = state.database(service)?;
        self.lock_volumes(database, &state.record(database)).await?;
        if let Some(found) = self.pair().filter(|it| it.pair.is_forgotten()) {
            Box::pin(self.mark_restored(&found.pair)).await?;
            let choose = |pair: &mut PostgresPair| {
                if pair.is_undecided() {
                    pair.end_forgotten(node);
                }
            };
            let PairState { pair, .. } = Box::pin(self.edit_pair(&choose)).await?;
            if pair.primary_seat().node != node {
                return Err(Outdated.into());
            }
            let volume = pair.spec.peer.volume.strip_prefix(&volume_name(&self.stack.name, ""));
            let volume = volume.ok_or(Outdated)?;
            self.deploy(&|controls| {
                let record = controls.databases.entry(service.to_owned());
                let record = record.or_insert_with(|| new_record(database));
                record.last_epoch = record.last_epoch.max(pair.next_first_epoch());
                if node == pair.spec.peer.node {
                    let volume = volume.to_owned();
                    record.data = Some(DatabaseData { volume, ..database.data.clone() });
                }
                Ok(())
            })
            .await?;
        }
        self.check_ended(&self.settled().await?)?;
        Box::pin(self.host.server(&self.stack, database).responding()).await?;
        Ok(format!(
            "{service} runs with the data on node {node}. To add a standby again, run {}.",
            text::command("standby add", service, &self.stack)
        ))
    }

    /// The deployment that ends a pair can't be rolled back, so it stays in effect if it fails. Data
    /// that is about to be replaced needn't work.
    fn check_ended(&self, state: &StackState) -> Result<(), RpcError> {
        let Some(why) = &state.switch_failure else { return Ok(()) };
        if self.replaces_unread_data() && self.pair().is_none() {
            return Ok(());
        }
        let service = self.service();
        Err(RpcError::conflict(format!(
            "{service} has no standby any more, but its remaining server isn't healthy: {why}\n\
             Both volumes are kept. To try again, run `pontoon restart {service} --stack {}`.",
            self.stack.argument()
        )))
    }

    /// Whether the user has asked for other data than the database has now.
    fn replaces_unread_data(&self) -> bool {
        match &self.operation.change {
            Change::Data(DataChange::Fill { source: DataSource::Upgrade { .. }, .. }) => false,
            change => matches!(change, Change::Data(_)),
        }
    }

    /// A pair only ends once its primary has confirmed that, because the standby may otherwise be
    /// the last copy. This ends it without, if it is down and the user replaces its data anyway.
    async fn give_up_if_down(&self, state: PairState) -> Result<PairState, RpcError> {
        if !self.replaces_unread_data() {
            return Ok(state);
        }
        // The database's own service couldn't start on the peer's volume first.
        let is_off = LostNodes::new(&self.host.stacks.volumes).is_off(state.primary_node());
        let is_lost = is_off && !state.is_peer_alive && !state.is_home_alive;
        let is_unknown = state.pair.status.recovery.is_some() && state.choices().is_empty();
        let home = state.pair.spec.home.node.clone();
        if is_unknown || (is_lost && state.needs_peer_data()) {
            return Box::pin(self.edit_pair(&|pair| pair.refound(&home))).await;
        }
        if state.is_serving() || state.can_fail_over() || state.pair.status.recovery.is_some() {
            return Ok(state);
        }
        let release = |pair: &mut PostgresPair| {
            if !pair.is_released() {
                let keep = pair.primary_seat().node.clone();
                pair.status.dissolution = Some(Dissolution { keep, stage: Stage::Releasing });
            }
        };
        Box::pin(self.edit_pair(&release)).await
    }

    /// A deployment may have failed after it has ended the pair. The record then doesn't say that
    /// the database's own service has taken the peer's volume.
    fn mounts(&self, database: &DatabaseService, volume: &str) -> Result<bool, RpcError> {
        let spec = self.host.server(&self.stack, database).spec()?;
        let volume = volume_name(&self.stack.name, volume);
        Ok(spec.mounts().any(|mount| mount.source == volume))
    }

    /// Waits for a failover that is under way. And a switchover to the database's own service is
    /// faster than a restart on the peer's volume.
    async fn caught_up_pair(&self) -> Option<PairState> {
        let began = Instant::now();
        loop {
            let pair = self.pair()?;
            let may_catch_up = pair.needs_peer_data() && pair.is_home_alive;
            let may_fail_over = !pair.is_serving() && pair.can_fail_over();
            if !(may_catch_up || may_fail_over) || began.elapsed() > CATCH_UP_TIMEOUT {
                return Some(pair);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
