//! Rolls out the two seats of a database that has a standby. Every step can be repeated.
//!
//! The rest of a rollout only knows the primary's seat, so a lost standby delays and fails nothing.
//! A change that restarts the server goes to the standby first, which then takes over.

mod claim;

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_cache::Cache;
use pontoon_compose::databases::{DatabaseSeat, DatabaseService};
use pontoon_compose::{DesiredService, StackEvent};
use pontoon_controllers::volumes::{claim_fits_seat, nodes_meeting};
use pontoon_docker_types::names::object_name;
use pontoon_model::postgres_pair::{PairSpec, PostgresPair, Request, Seat};
use pontoon_services::mounted::{Mounted, Storage, constraints};
use pontoon_services::{UpdateEffect, effect, named};

use super::progress::has_failed;
use super::{Rollout, failure};
use crate::apply::pairs::{self, PairError, StoredPair};
use crate::plan::lost_nodes::Outage;
use crate::plan::runs::{present_pod, tasks};
use crate::read::databases::pair::{self, is_in_sync, is_peer_primary};

/// How long a rollout waits for a standby when it can also go on without it.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(30);
const SWITCH_TIMEOUT: Duration = Duration::from_secs(90);

/// The services of a pair's seats, by their roles.
struct Roles {
    primary: DesiredService,
    standby: DesiredService,
}

impl Rollout<'_> {
    /// For a database with a standby, this does everything but write and await the primary's seat, and
    /// returns that seat's service. It does nothing for any other service.
    pub(super) async fn prepare_seats(
        &self,
        own: &DesiredService,
    ) -> Result<Option<DesiredService>, PairError> {
        let database = pair::database_of(self.desired, own);
        let Some((database, seat)) = database.and_then(|it| Some((it, it.standby.as_ref()?)))
        else {
            return Ok(None);
        };
        let stored = self.stored_pair(&database.name);
        let peer = seat.service(database, own);
        let pair = match stored.read().await? {
            Some(pair) => Box::pin(resume(stored, pair, database, seat)).await?,
            None => {
                let pair = self.new_pair(database, seat, own, &peer)?;
                Box::pin(claim::create_for_peer(self.account, &pair, &peer)).await?;
                let created = Box::pin(stored.create(&pair)).await?;
                (self.report)(StackEvent::Done(format!("added a standby to {}", database.name)));
                created
            }
        };
        let roles = match is_peer_primary(&pair) {
            true => Roles { primary: peer, standby: own.clone() },
            false => Roles { primary: own.clone(), standby: peer },
        };

        let is_stopping = own.spec.mode.tasks_at_once() == Some(0);
        if !is_stopping && pair.serving_pod().is_some() && self.is_restarted(&roles.primary) {
            if self.can_take_over(stored).await {
                return Box::pin(self.update_by_switchover(stored, &pair, roles)).await.map(Some);
            }
            (self.report)(StackEvent::Notice(format!(
                "{} restarts without a switchover, because its standby isn't ready",
                database.name
            )));
        }
        self.write_seat(&roles.standby).await?;
        // It would otherwise take over from the primary that stops.
        if is_stopping {
            pairs::wait_for_stop(stored.host, stored.stack, &pair::standby_service(&pair)).await;
        }
        Ok(Some(roles.primary))
    }

    pub(super) fn stored_pair<'p>(&'p self, database: &'p str) -> StoredPair<'p> {
        StoredPair { host: self.account.host, stack: &self.desired.name, database }
    }

    pub(super) async fn write_seat(&self, seat: &DesiredService) -> Result<(), PairError> {
        Box::pin(self.write_service(seat)).await.map_err(PairError::Seat)?;
        Box::pin(self.restart_if_failed(seat)).await.map(drop).map_err(PairError::Seat)
    }

    /// A pair begins with the data of the database's own seat, so it must precede the peer's volume.
    fn new_pair(
        &self,
        database: &DatabaseService,
        seat: &DatabaseSeat,
        own: &DesiredService,
        peer: &DesiredService,
    ) -> Result<Box<PostgresPair>, PairError> {
        let stack = &self.desired.name;
        let cache = self.account.host.view.read();
        let nodes_of = |service: &DesiredService, volume: &str| {
            let mounted = Mounted::all(&service.spec).into_iter().find(|it| it.name() == volume)?;
            mounted.nodes(&stack.namespace, &cache)
        };
        if nodes_of(peer, &seat.volume).is_some() {
            return Err(PairError::Forgotten(database.name.clone()));
        }
        let volume = database.volume.clone().unwrap_or_default();
        let mut mounts = Mounted::all(&own.spec).into_iter();
        let has_claims = mounts.any(|it| it.name() == volume && it.storage() == Storage::Claim);
        let claim_of = |volume: &str| has_claims.then(|| object_name(volume));
        let claim = claim_of(&volume);
        let fits = claim.as_ref().is_none_or(|it| claim_fits_seat(&cache, &stack.namespace, it));
        let homes = nodes_of(own, &volume).filter(|nodes| fits && nodes.len() == 1);
        let home = homes.and_then(|mut nodes| nodes.pop_first());
        let home = home.ok_or_else(|| PairError::NotLocal(database.name.clone()))?;
        let mut others = nodes_meeting(&cache, constraints(&peer.spec)).into_iter();
        let other = others.find(|node| *node != home).ok_or_else(|| PairError::NoNode {
            database: database.name.clone(),
            node: seat.node.clone(),
        })?;

        let mut pair = Box::<PostgresPair>::default();
        pair.metadata.namespace = Some(stack.namespace.clone());
        pair.metadata.name = Some(pair::name_of(stack, &database.name));
        pair.spec = PairSpec {
            stack: stack.name.clone(),
            database: database.name.clone(),
            client_service: object_name(&own.spec.name),
            secret: object_name(&seat.secret_name()),
            port: seat.port,
            home: Seat { service: object_name(&own.spec.name), node: home, volume, claim },
            peer: Seat {
                service: object_name(&peer.spec.name),
                node: other,
                volume: seat.volume.clone(),
                claim: claim_of(&seat.volume),
            },
            first_epoch: seat.first_epoch,
            forgotten_uid: None,
        };
        Ok(pair)
    }

    fn is_restarted(&self, seat: &DesiredService) -> bool {
        let cache = self.account.host.view.read();
        let found = named(&cache, &self.desired.name.namespace, &seat.spec.name);
        found.is_some_and(|found| effect(&found, &seat.spec, &cache) == UpdateEffect::Tasks)
    }

    /// Gives a standby that has just restarted some time to catch up.
    async fn can_take_over(&self, stored: StoredPair<'_>) -> bool {
        let is_lost = |pair: &PostgresPair, cache: &Cache| {
            Outage::of(&pair.standby_seat().node, cache).is_some()
        };
        stored.wait(OPTIONAL_TIMEOUT, &|pair, cache| is_in_sync(pair) || is_lost(pair, cache)).await
            && stored.wait(Duration::ZERO, &|pair, cache| !is_lost(pair, cache)).await
    }

    /// A change that keeps the standby from starting never reaches the primary.
    async fn update_by_switchover(
        &self,
        stored: StoredPair<'_>,
        pair: &PostgresPair,
        Roles { primary, standby }: Roles,
    ) -> Result<DesiredService, PairError> {
        let database = stored.database;
        let target = &pair.standby_seat().node;
        self.update_standby(stored, &standby, target, self.timeout).await?;

        (self.report)(StackEvent::Waiting(format!("the switchover of {database}")));
        if !switch_over(stored, target).await? {
            (self.report)(StackEvent::Notice(format!(
                "the switchover of {database} has failed, so its primary restarts instead"
            )));
            return Ok(primary);
        }
        (self.report)(StackEvent::Done(format!("switched {database} over to node {target}")));

        let former = &pair.primary_seat().node;
        match self.update_standby(stored, &primary, former, OPTIONAL_TIMEOUT).await {
            Err(PairError::NotInSync(_)) => (self.report)(StackEvent::Notice(format!(
                "the standby of {database} hasn't caught up yet; see `pontoon db ls`"
            ))),
            result => result?,
        }
        Ok(standby)
    }

    /// Updates the seat on this node, and waits until its new pod could take over. Its readiness
    /// doesn't matter, because a standby refuses clients, and so may fail a check of its port.
    async fn update_standby(
        &self,
        stored: StoredPair<'_>,
        seat: &DesiredService,
        node: &str,
        timeout: Duration,
    ) -> Result<(), PairError> {
        let tasks_in = |cache: &Cache| {
            let found = named(cache, &stored.stack.namespace, &seat.spec.name);
            found.map(|found| tasks(cache, &found)).unwrap_or_default()
        };
        let earlier = tasks_in(&stored.host.view.read()).into_iter();
        let earlier = earlier.filter(|task| has_failed(&task.status));
        let earlier = BTreeSet::from_iter(earlier.map(|task| task.id));
        let second_crash = |cache: &Cache| {
            let mut all = tasks_in(cache);
            all.retain(|it| it.is_current && has_failed(&it.status) && !earlier.contains(&it.id));
            all.into_iter().nth(1)
        };
        let is_ready = |pair: &PostgresPair, cache: &Cache| {
            let reported = pair.status.reports.get(node).and_then(|it| it.pod_uid.as_ref());
            let all = tasks_in(cache);
            let mut pods = all.iter().filter_map(|task| present_pod(task, cache));
            is_in_sync(pair) && pods.any(|pod| pod.metadata.uid.as_ref() == reported)
        };

        self.write_seat(seat).await?;
        (self.report)(StackEvent::Waiting(format!("{} to catch up", seat.spec.name)));
        let has_ended = |pair: &PostgresPair, cache: &Cache| {
            is_ready(pair, cache) || second_crash(cache).is_some()
        };
        let is_in_time = stored.wait(timeout, &has_ended).await;
        let crashed = second_crash(&stored.host.view.read());
        match crashed {
            Some(task) => {
                let cause = Box::pin(failure::describe(stored.host, seat, &task, timeout)).await;
                Err(PairError::Seat(cause))
            }
            None if is_in_time => Ok(()),
            None => Err(PairError::NotInSync(stored.database.to_owned())),
        }
    }
}

/// Checks a pair that a version keeps. A rollback takes back a dissolution that has changed nothing.
async fn resume(
    stored: StoredPair<'_>,
    mut pair: PostgresPair,
    database: &DatabaseService,
    seat: &DatabaseSeat,
) -> Result<PostgresPair, PairError> {
    if database.volume.as_ref() != Some(&pair.spec.home.volume) {
        return Err(PairError::OtherVolume(database.name.clone()));
    }
    if pair.status.dissolution.is_some() {
        pair = stored.withdraw_dissolution().await?;
    }
    if pair.is_released() || pair.spec.peer.volume != seat.volume {
        return Err(PairError::Forgotten(database.name.clone()));
    }
    if pair.spec.port != seat.port {
        stored.set_port(seat.port).await?;
    }
    Ok(pair)
}

/// Returns whether the server on this node has become the primary.
async fn switch_over(stored: StoredPair<'_>, node: &str) -> Result<bool, PairError> {
    let request = Request::Switchover { node: node.to_owned() };
    let asked = stored
        .edit(&|pair, status| {
            if pair.primary_seat().node != node {
                status.request.get_or_insert_with(|| request.clone());
            }
        })
        .await?;

    // Until its epoch rises, the view may not have the request yet.
    let epoch = |pair: &PostgresPair| pair.status.record.as_ref().map(|record| record.epoch);
    let has_ended = |pair: &PostgresPair, _: &Cache| {
        (pair.primary_seat().node == node || epoch(pair) > epoch(&asked))
            && !pair.is_switching()
            && pair.serving_pod().is_some()
    };
    stored.wait(SWITCH_TIMEOUT, &has_ended).await;
    Ok(stored.read().await?.is_some_and(|pair| pair.primary_seat().node == node))
}
