//! What administrators do with replicated volumes: turn a local one into one and back, move the
//! writer, compare the copies, and choose a copy by hand.

use std::slice::from_ref;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_admin_types::data::volumes::{Preview, ReplicaComparison, VolumePlacement};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::replication::placement::{self, Wanted};
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::requests::IncomingTree;
use pontoon_model::docker_volumes::is_record;
use pontoon_model::names::ANNOTATION_MOVE_TO;
use pontoon_model::replicated::{BYTES_MAX, Choice, Phase, Recovery, Replication, is_replicated};
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_model::status::Status;
use pontoon_model::volumes::{capacity, only_node};
use pontoon_replication::authority;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::coordinator::{ClaimedVolume, ReportStep, VolumeCoordinator, new_operation};
use crate::cutover::{Cutover, FormerData};
use crate::lost_nodes::LostNodes;
use crate::moves::Move;

/// How long the nodes may take for a step that copies no data, and how often that is checked.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Converts, verifies and promotes replicated volumes.
#[derive(Clone, Copy)]
pub struct ReplicatedVolumes<'a> {
    coordinator: &'a VolumeCoordinator,
}

impl<'a> ReplicatedVolumes<'a> {
    #[must_use]
    pub fn new(coordinator: &'a VolumeCoordinator) -> Self {
        Self { coordinator }
    }

    /// Turns a local volume into a replicated one. Its data is copied on its own node. Returns for
    /// how many seconds its application was stopped.
    pub(crate) async fn replicate(
        self,
        volume: &ClaimedVolume,
        report: &ReportStep,
    ) -> Result<u64, RpcError> {
        let was_wanted = self.coordinator.replication_of(volume).is_some_and(|it| !it.is_unwanted);
        self.convert(volume, was_wanted, FormerData::Kept, report).await
    }

    /// Replicates volumes whose restored data is in a local directory at first. Returns a warning
    /// if that fails.
    pub(crate) async fn replicate_again(
        self,
        claims: &[ClaimName],
        report: &ReportStep,
    ) -> Option<String> {
        let mut warning = None;
        // This moves the data a second time, which the restore's own ID doesn't allow.
        let operation = self.coordinator.operation.as_ref().map(|id| format!("{id}/replicate"));
        let volumes = VolumeCoordinator { operation, ..self.coordinator.clone() };
        for claim in claims {
            let converted = async {
                let volume = volumes.find(claim).await?;
                // The local directory would pass for the data that was replaced.
                let former = FormerData::Erased;
                ReplicatedVolumes::new(&volumes).convert(&volume, true, former, report).await
            };
            if let Err(RpcError { message, .. }) = Box::pin(converted).await {
                let name = volumes.shown(claim);
                warning = Some(format!(
                    "{name} has only one copy, because replication failed: {message}. To try \
                     again, run `pontoon volume replicate {name}`"
                ));
            }
        }
        warning
    }

    /// `is_wanted` says whether the volume has a problem if that fails.
    async fn convert(
        self,
        volume: &ClaimedVolume,
        is_wanted: bool,
        former: FormerData,
        report: &ReportStep,
    ) -> Result<u64, RpcError> {
        self.check_movable(volume).await?;
        let mirror = self.begin_copies(volume).await?;

        report(format!("creating copies on the nodes {} and {mirror}", volume.node));
        let is_ready = |it: &Replication, _: &PersistentVolume| {
            let is_mounted = it.current_report(&volume.node).is_some_and(|it| it.mounted.is_some());
            (it.current_mirror().is_some() && is_mounted).then_some(())
        };
        let moved = async {
            self.wait_for(volume, "the copies are created", is_ready).await?;
            let local = Move::new(self.coordinator, volume, &volume.node);
            Move { incoming: IncomingTree::Replicated, former, ..local }.run(report).await
        };

        let seconds = moved.await;
        if seconds.is_err() {
            self.give_up_copies(volume, is_wanted).await?;
        }
        seconds
    }

    async fn check_movable(self, volume: &ClaimedVolume) -> Result<(), RpcError> {
        LostNodes::new(self.coordinator).check_alive(&volume.node, &volume.claim.to_string())?;
        Cutover::new(self.coordinator).check_application(volume).await
    }

    /// Orders two empty copies, unless an interrupted command has. Returns the mirror's node.
    async fn begin_copies(self, volume: &ClaimedVolume) -> Result<String, RpcError> {
        let found =
            self.coordinator.objects.get_as::<PersistentVolume>(None, &volume.data.volume).await?;
        self.check_convertible(volume, &found)?;
        let old = Replication::of(&found);
        if let Some(begun) = old.as_ref().filter(|it| it.record.phase != Phase::Off) {
            return Ok(begun.record.mirror.clone().unwrap_or_default());
        }

        let mirror = {
            let cache = self.coordinator.view.read();
            let live = self.coordinator.live_nodes();
            let nodes = old.iter().flat_map(Replication::nodes);
            let taken = nodes.filter(|node| !live.iter().any(|live| live == node));
            let wanted = Wanted::of(&cache, &found, &volume.node, taken.collect());
            let own =
                cache.node(&volume.node).and_then(|it| placement::obstacle(&cache, it, &wanted));
            if let Some(why) = own {
                return Err(RpcError::conflict(format!(
                    "node {} cannot keep a copy: {why}",
                    volume.node
                )));
            }
            placement::choose_mirror(&cache, &wanted).map_err(RpcError::conflict)?
        };

        let first_epoch = u64::try_from(Timestamp::now().as_microsecond()).unwrap_or(0);
        let begin = |value: &mut Value| {
            let mut new = Replication::new(&volume.node, &mirror);
            if let Some(old) = Replication::of_value(value) {
                let record =
                    authority::start_over(&old.record, volume.node.clone(), mirror.clone());
                let record =
                    record.ok_or_else(|| conflict(volume, "another command replicates it"))?;
                (new.record, new.retired) = (old.record, old.retired);
                new.set_record(record);
            }
            // A restored store may have forgotten earlier copies, whose nodes ignore older records.
            new.record.epoch = new.record.epoch.max(first_epoch);
            new.write_to(value);
            Ok(())
        };
        self.coordinator.view.apply_written(
            self.coordinator.objects.relocate_volume(&volume.data.volume, begin).await?,
        );
        Ok(mirror)
    }

    fn check_convertible(
        self,
        volume: &ClaimedVolume,
        found: &PersistentVolume,
    ) -> Result<(), RpcError> {
        let name = self.coordinator.shown(&volume.claim);
        let why = if is_replicated(found) {
            format!("{name} is replicated already")
        } else if is_record(found) {
            format!(
                "{name} can't be replicated, because volumes with Docker's `local` driver have no \
                 fixed size. To convert it, first save the data with `pontoon volume export`. Then \
                 set `driver: replicated` in the Compose file, and load the data with `pontoon \
                 volume restore`"
            )
        } else if capacity(found) > BYTES_MAX {
            placement::too_large()
        } else {
            return Ok(());
        };
        Err(RpcError::conflict(why))
    }

    /// Ends the replication of a volume whose data is not in its copies.
    async fn give_up_copies(self, volume: &ClaimedVolume, is_wanted: bool) -> Result<(), RpcError> {
        let give_up = |value: &mut Value| {
            let path = value["spec"]["local"]["path"].as_str().unwrap_or_default();
            let is_local = !pontoon_model::replicated::is_data_path(path);
            if let Some(mut replication) = Replication::of_value(value).filter(|_| is_local) {
                replication.turn_off();
                replication.is_unwanted = !is_wanted;
                replication.write_to(value);
            }
            Ok(())
        };
        self.coordinator.view.apply_written(
            self.coordinator.objects.relocate_volume(&volume.data.volume, give_up).await?,
        );
        Ok(())
    }

    /// Turns a replicated volume into a local one on its writer's node. Returns for how many seconds
    /// its application was stopped, unless an earlier attempt `has_moved` the data.
    pub(crate) async fn unreplicate(
        self,
        volume: &ClaimedVolume,
        has_moved: bool,
        report: &ReportStep,
    ) -> Result<Option<u64>, RpcError> {
        let mut seconds = (!has_moved).then_some(0);
        if volume.data.is_replicated() {
            self.check_movable(volume).await?;
            seconds = Some(Move::new(self.coordinator, volume, &volume.node).run(report).await?);
        } else if !has_moved && self.coordinator.replication_of(volume).is_none() {
            return Err(self.not_replicated(&volume.claim));
        }

        self.give_up_copies(volume, false).await?;
        Ok(seconds)
    }

    /// Makes the mirror the writer. No data is copied. Returns for how many seconds the application
    /// was stopped.
    pub(crate) async fn hand_over(
        self,
        volume: &ClaimedVolume,
        target: &str,
        report: &ReportStep,
    ) -> Result<u64, RpcError> {
        let ask = |value: &mut Value| {
            let replication = Replication::of_value(value);
            match replication.as_ref().and_then(Replication::current_mirror) {
                Some(mirror) if mirror == target => {}
                Some(mirror) => {
                    let why = format!(
                        "this replicated volume can only move to node {mirror}, which has its \
                         other copy"
                    );
                    return Err(conflict(volume, &why));
                }
                None => {
                    return Err(conflict(
                        volume,
                        "it has only one up-to-date copy; see `pontoon volume ls`",
                    ));
                }
            }
            value["metadata"]["annotations"][ANNOTATION_MOVE_TO] = json!(target);
            Ok(())
        };
        ask(&mut json!(
            self.coordinator.objects.get_as::<PersistentVolume>(None, &volume.data.volume).await?
        ))?;

        let stopped = Instant::now();
        let holds =
            Cutover::new(self.coordinator).stop_application(from_ref(volume), report).await?;
        let moved = async {
            self.coordinator.view.apply_written(
                self.coordinator.objects.relocate_volume(&volume.data.volume, ask).await?,
            );
            let has_moved = |_: &Replication, it: &PersistentVolume| {
                (only_node(it) == Some(target)).then_some(())
            };
            self.wait_for(volume, &format!("node {target} has the volume"), has_moved).await
        };
        let moved = moved.await;
        Cutover::new(self.coordinator).end_holds(&holds, moved.map(|()| Vec::new())).await?;
        Ok(stopped.elapsed().as_secs())
    }

    /// Gives the mirror the writer's data where a comparison has found them to differ.
    async fn repair(self, volume: &ClaimedVolume, report: &ReportStep) -> Result<(), RpcError> {
        self.edit(volume, |it| it.repaired_link = it.record.link).await?;

        report("copying data from the active copy to the mirror".to_owned());
        let is_repaired = |it: &Replication, _: &PersistentVolume| {
            it.current_mirror().filter(|_| it.record.link != it.repaired_link).map(drop)
        };
        self.wait_for(volume, "the mirror is current again", is_repaired).await
    }

    /// Compares the copies, and waits for the result.
    pub async fn verify(
        self,
        claim: &ClaimName,
        repairs: bool,
        report: &ReportStep,
    ) -> Result<ReplicaComparison, RpcError> {
        let volume = self.find_replicated(claim).await?;
        if repairs {
            self.repair(&volume, report).await?;
        }

        let order = |value: &mut Value| {
            let replication =
                Replication::of_value(value).filter(|it| it.current_mirror().is_some());
            let mut replication = replication.ok_or_else(|| {
                conflict(&volume, "it doesn't have two up-to-date copies to compare")
            })?;
            replication.verify_round += 1;
            replication.write_to(value);
            Ok(())
        };
        self.coordinator.view.apply_written(
            self.coordinator.objects.relocate_volume(&volume.data.volume, order).await?,
        );

        let round = self.coordinator.replication_of(&volume).map_or(0, |it| it.verify_round);
        while let Some(now) = self.coordinator.replication_of(&volume) {
            if let Some(result) = now.verified.filter(|result| result.round >= round) {
                return Ok(ReplicaComparison { differing_bytes: result.differing_bytes });
            }
            let Some(mirror) = now.current_mirror() else { break };
            let percent = now.current_report(&now.record.writer).and_then(|it| it.progress);
            report(format!("comparing with the copy on node {mirror}: {}%", percent.unwrap_or(0)));
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Err(RpcError::unavailable(
            "one of the volume's copies became unavailable; the comparison will continue when \
             that copy is back",
        ))
    }

    /// Makes the copy on a node the only one, although it may lack writes.
    pub async fn promote(
        self,
        claim: &ClaimName,
        node: &str,
        report: &ReportStep,
    ) -> Result<VolumePlacement, RpcError> {
        let (volume, id) = (self.coordinator.find(claim).await?, new_operation());
        let was_recovering = self.check_promotable(&volume, node)?;
        let until = Timestamp::now() + 2 * STEP_TIMEOUT;
        self.edit(&volume, |it| {
            let id = it.recovery.take().map_or_else(|| id.clone(), |recovery| recovery.id);
            it.recovery =
                Some(Recovery { id, also: Some(Choice { node: node.to_owned(), until }) });
        })
        .await?;

        report(format!("asking node {node} for its copy"));
        let answer = |it: &Replication, _: &PersistentVolume| it.recalled(node).cloned();
        let recalled = self.wait_for(&volume, &format!("node {node} answers"), answer).await;
        let note = recalled.and_then(|recalled| match recalled.note {
            _ if !was_recovering && !self.coordinator.is_unusable(&volume, false) => {
                Err(RpcError::conflict(
                    "an up-to-date copy is available again, so no writes were discarded",
                ))
            }
            Some(note) if !recalled.is_partial && note.synced > 0 => Ok(note),
            Some(_) => Err(RpcError::conflict(format!(
                "the copy on node {node} is in the middle of a resync, so its data is unusable; \
                 restore a backup instead"
            ))),
            None => Err(RpcError::conflict(format!("node {node} has no copy of the volume"))),
        });

        self.edit(&volume, |it| {
            let recovery = it.recovery.take().map(|recovery| Recovery { also: None, ..recovery });
            match &note {
                Ok(note) => it.set_record(authority::force(&it.record, node.to_owned(), note)),
                Err(_) => it.recovery = recovery.filter(|_| was_recovering),
            }
        })
        .await?;
        note?;

        let has_it = |it: &Replication, found: &PersistentVolume| {
            it.current_report(node)?.mounted.filter(|_| only_node(found) == Some(node))
        };
        self.wait_for(&volume, &format!("node {node} has the volume"), has_it).await?;
        Ok(VolumePlacement { node: node.to_owned(), ..VolumePlacement::default() })
    }

    async fn find_replicated(self, claim: &ClaimName) -> Result<ClaimedVolume, RpcError> {
        let volume = self.coordinator.find(claim).await?;
        if !volume.data.is_replicated() {
            return Err(self.not_replicated(claim));
        }
        Ok(volume)
    }

    fn not_replicated(self, claim: &ClaimName) -> RpcError {
        RpcError::conflict(format!("{} is not replicated", self.coordinator.shown(claim)))
    }

    /// What `pontoon volume replicate --off` would do.
    ///
    /// # Errors
    /// If the command would be refused.
    pub async fn preview_unreplicate(self, claim: &ClaimName) -> Result<Preview, RpcError> {
        let volume = self.coordinator.find(claim).await?;
        if volume.data.is_replicated() {
            self.check_movable(&volume).await?;
        } else if self.coordinator.replication_of(&volume).is_none() {
            return Err(self.not_replicated(claim));
        }
        let action = format!(
            "stops replicating {}, and keeps it on node {} only. Your app stops briefly",
            self.coordinator.shown(claim),
            volume.node
        );
        Ok(Preview { action, ..Preview::default() })
    }

    /// What `pontoon volume verify --repair` would do.
    ///
    /// # Errors
    /// If the volume isn't replicated.
    pub async fn preview_repair(self, claim: &ClaimName) -> Result<Preview, RpcError> {
        let volume = self.find_replicated(claim).await?;
        let action = format!(
            "permanently overwrites the mirror of {} with the data on node {}",
            self.coordinator.shown(claim),
            volume.node
        );
        Ok(Preview { action, permanent: true, warning: None })
    }

    /// What [`Self::promote`] would do.
    ///
    /// # Errors
    /// If the command would be refused.
    pub async fn preview_promote(self, claim: &ClaimName, node: &str) -> Result<Preview, RpcError> {
        self.check_promotable(&self.coordinator.find(claim).await?, node)?;
        let action = format!(
            "fails {} over to node {node}, without the writes that haven't reached that node",
            self.coordinator.shown(claim)
        );
        Ok(Preview { action, ..Preview::default() })
    }

    /// Fails unless the volume cannot go on by itself. Returns whether it is in a recovery.
    fn check_promotable(self, volume: &ClaimedVolume, node: &str) -> Result<bool, RpcError> {
        let name = self.coordinator.shown(&volume.claim);
        let replication =
            self.coordinator.replication_of(volume).filter(|_| volume.data.is_replicated());
        let replication =
            replication.ok_or_else(|| RpcError::conflict(format!("{name} is not replicated")))?;
        if !self.coordinator.live_nodes().iter().any(|live| live == node) {
            return Err(RpcError::conflict(format!(
                "node {node} does not respond; see `pontoon node ls`"
            )));
        }

        if !self.coordinator.is_unusable(volume, true) {
            return Err(RpcError::conflict(format!(
                "{name} has an up-to-date copy on a reachable node, so there is no need to accept \
                 data loss"
            )));
        }
        Ok(replication.recovery.is_some())
    }

    async fn edit(
        self,
        volume: &ClaimedVolume,
        change: impl Fn(&mut Replication) + Send + Sync,
    ) -> Result<(), RpcError> {
        let edit = |value: &mut Value| {
            let mut replication = Replication::of_value(value)
                .ok_or_else(|| conflict(volume, "it is not replicated"))?;
            change(&mut replication);
            replication.write_to(value);
            Ok(())
        };
        self.coordinator.view.apply_written(
            self.coordinator.objects.relocate_volume(&volume.data.volume, edit).await?,
        );
        Ok(())
    }

    /// Waits until the view shows what `found` looks for.
    async fn wait_for<T>(
        self,
        volume: &ClaimedVolume,
        goal: &str,
        found: impl Fn(&Replication, &PersistentVolume) -> Option<T>,
    ) -> Result<T, RpcError> {
        let started = Instant::now();
        loop {
            let object = self
                .coordinator
                .view
                .read()
                .get::<PersistentVolume>(None, &volume.data.volume)
                .cloned();
            let replication = object.as_deref().and_then(Replication::of);
            let Some((replication, object)) = replication.zip(object) else {
                return Err(RpcError::conflict("the volume was deleted meanwhile"));
            };
            if let Some(result) = found(&replication, &object) {
                return Ok(result);
            }

            if started.elapsed() >= STEP_TIMEOUT {
                let problems = replication.reports.iter().filter_map(|(node, it)| {
                    Some(format!("; node {node}: {}", it.problem.as_ref()?))
                });
                let problems = String::from_iter(problems);
                return Err(RpcError::unavailable(format!(
                    "timed out waiting until {goal}{problems}"
                )));
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

fn conflict(volume: &ClaimedVolume, why: &str) -> Status {
    let status = Status::conflict(PERSISTENT_VOLUMES, &volume.data.volume, why);
    Status { message: format!("{}: {why}", volume.claim), ..status }
}
