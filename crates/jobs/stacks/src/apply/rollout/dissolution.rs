//! Ends the pairs that a version no longer has. Every step can be repeated.
//!
//! The seat that remains is the one whose volume the version mounts. The other one is only removed
//! after the controller has made that seat the primary, and has ended the protocol.

use std::time::Duration;

use pontoon_cache::Cache;
use pontoon_compose::StackEvent;
use pontoon_compose::databases::{DatabaseService, peer_name, service_name};
use pontoon_model::postgres_pair::{Dissolution, PairStatus, PostgresPair, Stage};

use super::{Rollout, objects};
use crate::apply::cleanup;
use crate::apply::pairs::{self, PairError, StoredPair};
use crate::plan::lost_nodes::Outage;
use crate::plan::runs::has_outdated_pod;
use crate::read::databases::pair;

/// How long a server that may be down gets for a step that can also be done without it.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(20);

impl Rollout<'_> {
    /// Call this before any database of the version is written.
    pub(crate) async fn dissolve_pairs(&self) -> Result<(), PairError> {
        for database in &self.desired.databases {
            let stack = &self.desired.name;
            let found = pair::find(stack, &database.name, &self.account.host.view.read());
            let wanted = database.standby.as_ref().map(|seat| &seat.volume);
            match found.filter(|pair| wanted != Some(&pair.spec.peer.volume)) {
                Some(pair) if pair.is_forgotten() => Box::pin(self.end_forgotten(database)).await?,
                Some(pair) => Box::pin(self.dissolve(database, &pair)).await?,
                None => {}
            }
        }
        Ok(())
    }

    /// A deployment never chooses a forgotten pair's copy. It only moves the database to the peer's.
    async fn end_forgotten(&self, database: &DatabaseService) -> Result<(), PairError> {
        let name = &database.name;
        let stored = self.stored_pair(name);
        let is_decided = |cache: &Cache| {
            pair::find(stored.stack, name, cache).is_none_or(|pair| pair.is_released())
        };
        pairs::wait(stored.host, OPTIONAL_TIMEOUT, &is_decided).await;
        let Some(pair) = stored.read().await? else { return Ok(()) };
        if !pair.is_released() || database.volume.as_ref() != Some(&pair.primary_seat().volume) {
            return Err(PairError::Undecided(name.clone()));
        }
        if pair::is_peer_primary(&pair) {
            Box::pin(self.take_volume_of_peer(name, &pair.spec.home.node)).await?;
            Box::pin(stored.delete()).await?;
        }
        Ok(())
    }

    async fn dissolve(
        &self,
        database: &DatabaseService,
        pair: &PostgresPair,
    ) -> Result<(), PairError> {
        let name = &database.name;
        let stored = self.stored_pair(name);
        let is_kept = |volume: &String| database.volume.as_ref() == Some(volume);
        let kept = pair.seats().into_iter().find(|seat| is_kept(&seat.volume));
        let kept = kept.ok_or_else(|| PairError::OtherVolume(name.clone()))?;

        (self.report)(StackEvent::Waiting(format!("{name} to release its standby")));
        Box::pin(release(stored, &kept.node, self.timeout)).await?;
        // Without the pair, the node finishes by itself.
        let is_done = |pair: &PostgresPair, cache: &Cache| {
            pair.is_dissolved() || (pair.is_released() && Outage::of(&kept.node, cache).is_some())
        };
        stored.wait(OPTIONAL_TIMEOUT, &is_done).await;

        let peer = peer_name(name);
        let full_name = service_name(&stored.stack.name, &peer);
        let removing = cleanup::remove_service(self.account, &full_name, self.report);
        Box::pin(removing).await.map_err(PairError::Seat)?;
        let has_stopped = pairs::wait_for_stop(stored.host, stored.stack, &peer).await;
        if *kept == pair.spec.peer {
            if !has_stopped {
                return Err(PairError::NotStopped(peer));
            }
            Box::pin(self.take_volume_of_peer(name, &pair.spec.home.node)).await?;
        }
        Ok(Box::pin(stored.delete()).await?)
    }

    /// Without the pair, the database's old pod would start as a writable server on its old data.
    async fn take_volume_of_peer(&self, name: &str, home: &str) -> Result<(), PairError> {
        let Some(own) = self.desired.services.iter().find(|it| it.name == name) else {
            return Ok(());
        };
        objects::write(self.account, self.desired, self.report).await.map_err(PairError::Seat)?;
        self.write_seat(own).await?;
        let namespace = &self.desired.name.namespace;
        let is_replaced = |cache: &Cache| !has_outdated_pod(own, namespace, cache);
        let is_lost = |cache: &Cache| Outage::of(home, cache).is_some();
        let host = self.account.host;
        pairs::wait(host, OPTIONAL_TIMEOUT, &|cache| is_replaced(cache) || is_lost(cache)).await;
        // The new pod only starts when the old one is gone, and the database is down until then.
        let is_stuck = |cache: &Cache| is_lost(cache) || !is_replaced(cache);
        if is_stuck(&host.view.read()) {
            Box::pin(pairs::abandon_pods(host, &self.desired.name, name, home)).await?;
        }
        Ok(())
    }
}

/// Ends the protocol with the server on this node as the primary, or leaves the pair as it was.
async fn release(stored: StoredPair<'_>, node: &str, timeout: Duration) -> Result<(), PairError> {
    let at = |stage| Some(Dissolution { keep: node.to_owned(), stage });
    let request = |pair: &PostgresPair, status: &mut PairStatus| {
        if !pair.is_released() {
            status.dissolution = at(Stage::Requested);
        }
    };
    stored.edit(&request).await?;

    let is_settled = |pair: &PostgresPair, cache: &Cache| {
        pair.is_released() || Outage::of(node, cache).is_some()
    };
    stored.wait(OPTIONAL_TIMEOUT, &is_settled).await;
    // A primary that is down can't confirm the end, which only matters if there is another copy.
    let force = |pair: &PostgresPair, status: &mut PairStatus| {
        if pair::has_only_copy(pair, node) && !pair.is_released() {
            status.dissolution = at(Stage::Releasing);
        }
    };
    if !stored.edit(&force).await?.is_released() {
        stored.wait(timeout, &is_settled).await;
    }

    let pair = stored.withdraw_dissolution().await?;
    if pair.is_released() && pair.primary_seat().node == node {
        return Ok(());
    }
    Err(PairError::NotDissolved { database: stored.database.to_owned(), node: node.to_owned() })
}
