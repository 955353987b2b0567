//! Copies volumes to other nodes by the schedules of their claims, while this manager is the
//! leader, and deletes expired copies. The copies are recorded only on their nodes, so the
//! leader asks the nodes for them. In a cluster of one node, the copies stay on that node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim};
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::EventType;
use pontoon_controllers::fencing::is_out_of_service;
use pontoon_controllers::volumes::why_pods_avoid;
use pontoon_data_wire::migration::Measurement;
use pontoon_data_wire::requests::{StoredVolumes, VolumeData};
use pontoon_data_wire::{ClaimName, CopyPurpose, VolumeCopy};
use pontoon_manager::events::{EventDetails, Recorder};
use pontoon_model::volumes::hold;
use pontoon_supervisor::PeriodicJob;
use pontoon_units::format_size;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use super::health::{CopyHealth, has_one_node};
use super::rules::{
    CopyChange, CopySchedule, CopyTarget, KeptCopies, choose_targets, is_due, review_copies,
};
use super::{CopyOptions, Snapshots, daily};
use crate::backup_access::read_settings;
use crate::coordinator::{ClaimedVolume, VolumeCoordinator, location};
use crate::hold::{end_expired, held_volumes};
use crate::locks::VolumeLocks;
use crate::sets;

/// The annotation of a claim with its [`CopySchedule`].
pub(crate) const ANNOTATION: &str = pontoon_model::names::ANNOTATION_COPIES;
/// How often schedules are checked, and how often the nodes are asked for their copies if no claim
/// has a schedule.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const REVIEW_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// A new leader postpones its first review by this time for every hundred nodes. The review opens a
/// connection to each, and would compete with those that have lost their manager.
const FIRST_REVIEW_DELAY: Duration = Duration::from_secs(2);
/// The most copies at the same time.
const COPIES_MAX: usize = 4;
/// The pause after a failed copy, before the next copy to the same node.
const RETRY_AFTER: Duration = Duration::from_secs(5 * 60);
/// The source of events.
const COMPONENT: &str = "volume-copies";

/// Runs until it is dropped.
pub async fn run(coordinator: &VolumeCoordinator, recorder: &Arc<Recorder>) {
    let schedules = Schedules {
        coordinator: coordinator.clone(),
        recorder: recorder.clone(),
        running: JoinSet::new(),
        busy: BTreeSet::new(),
        failed: HashMap::new(),
        reported: HashMap::new(),
        reviewed_at: None,
        recovered_nodes: BTreeSet::new(),
        health: CopyHealth::default(),
    };

    tokio::select! {
        () = schedules.run() => {}
        () = daily::run(coordinator) => {}
        // Separate from the schedules: nodes may take long to answer, and applications wait for the
        // end of a hold.
        () = end_expired(&coordinator.objects, &coordinator.view) => {}
    }
}

/// A copy that is being made: the claims of its set, and the target node.
type CopyKey = (Vec<ClaimName>, String);

struct Schedules {
    coordinator: VolumeCoordinator,
    recorder: Arc<Recorder>,
    /// The tasks that make copies. They are aborted when this is dropped.
    running: JoinSet<(CopyKey, Vec<ObjectReference>, Result<VolumeCopy, RpcError>)>,
    /// The claims whose volumes are being copied. Each volume is copied to one node at a time: a
    /// copy must not end the pause of another copy.
    busy: BTreeSet<ClaimName>,
    /// When copies have failed.
    failed: HashMap<CopyKey, Instant>,
    /// The invalid schedules that were reported.
    reported: HashMap<ClaimName, String>,
    /// When the nodes were last asked for their copies.
    reviewed_at: Option<Instant>,
    /// The nodes that were out of service, until their former data has been looked for.
    recovered_nodes: BTreeSet<String>,
    health: CopyHealth,
}

/// The volumes that are copied together: those whose claims have a schedule and share a pod.
struct ScheduledSet {
    /// At least one; all are on the same node.
    volumes: Vec<ClaimedVolume>,
    schedule: CopySchedule,
    /// The claims, for events.
    references: Vec<ObjectReference>,
    /// The nodes on which the pods could not start.
    avoided: BTreeSet<String>,
    /// Whether the cluster has only one node, which then keeps the snapshots too.
    is_alone: bool,
}

impl ScheduledSet {
    fn merge(mut self, other: Self) -> Self {
        self.volumes.extend(other.volumes);
        self.references.extend(other.references);
        self.avoided.extend(other.avoided);
        Self { schedule: self.schedule.together_with(other.schedule), ..self }
    }

    /// When a node got its last scheduled copy of the whole set. A copy from the future does not
    /// count: the clock of another leader was wrong.
    fn newest_copy(&self, stored: &StoredVolumes, now: Timestamp) -> Option<Timestamp> {
        let newest = |volume: &ClaimedVolume| {
            let copies = stored.copies.iter().filter(|copy| {
                // A new schedule begins with a snapshot of its own, with its own pause.
                let is_scheduled = copy.purpose == CopyPurpose::Schedule && !copy.is_automatic;
                is_scheduled && ClaimName::of(copy) == volume.claim
            });
            copies.map(|copy| copy.created).filter(|created| *created <= now).max()
        };
        self.volumes.iter().map(newest).min().flatten()
    }
}

impl Schedules {
    async fn run(mut self) {
        let mut interval = tokio::time::interval(CHECK_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut job = PeriodicJob::register("copy-schedules");
        let mut needs_review = false;
        let hundreds = u32::try_from(self.coordinator.live_nodes().len() / 100).unwrap_or(u32::MAX);
        let first_review = Instant::now() + REVIEW_INTERVAL.min(FIRST_REVIEW_DELAY * hundreds);
        loop {
            if self.running.is_empty() && !needs_review {
                job.mark_idle();
            }
            tokio::select! {
                _ = interval.tick() => needs_review = false,
                () = job.requested() => self.reviewed_at = None,
                Some(ended) = self.running.join_next() => {
                    if let Ok((key, reference, result)) = ended {
                        if result.is_ok() {
                            // The oldest copy is one too many now.
                            interval.reset_immediately();
                            needs_review = true;
                        }
                        self.finish(key, &reference, result);
                    }
                    // A task that panicked does not say which copy it made.
                    if self.running.is_empty() {
                        self.busy.clear();
                    }
                    continue;
                }
            }
            let scheduled = self.scheduled_sets();
            let is_due =
                Instant::now() >= self.reviewed_at.map_or(first_review, |at| at + REVIEW_INTERVAL);
            let has_returned = self.note_recovered_nodes();
            if scheduled.is_empty() && self.reported.is_empty() && !is_due && !has_returned {
                continue;
            }
            let stored = self.coordinator.stored_volumes().await;
            self.review(&scheduled, &stored).await;
            self.retire_former(&stored).await;
            self.recovered_nodes.retain(|node| !stored.contains_key(node));
            self.health.review(&self.coordinator, &stored).await;
            self.reviewed_at = Some(Instant::now());
            let held = held_volumes(&self.coordinator.view);
            let is_free = |set: &&ScheduledSet| {
                set.volumes.iter().all(|volume| !held.contains_key(&volume.data.volume))
            };
            for scheduled in scheduled.iter().filter(is_free) {
                self.start_due(scheduled, &stored);
            }
        }
    }

    /// Returns whether such a node is back. Its owner may be waiting for its former data, which has
    /// the writes that the recovery has lost.
    fn note_recovered_nodes(&mut self) -> bool {
        let live_nodes = self.coordinator.live_nodes();
        let cache = self.coordinator.view.read();
        let names = cache.list::<Node>(None).filter_map(|node| node.metadata.name.as_ref());
        self.recovered_nodes.extend(names.filter(|name| is_out_of_service(&cache, name)).cloned());
        self.recovered_nodes.retain(|name| cache.node(name).is_some());
        live_nodes.iter().any(|name| self.recovered_nodes.contains(name))
    }

    /// The claims with a valid schedule and a volume on a node, in sets. Invalid schedules are
    /// reported.
    fn scheduled_sets(&mut self) -> Vec<ScheduledSet> {
        let live_nodes = self.coordinator.live_nodes();
        let cache = self.coordinator.view.read();
        let reported = std::mem::take(&mut self.reported);
        let is_alone = has_one_node(&cache);
        let mut scheduled = BTreeMap::new();
        for claim in cache.list::<PersistentVolumeClaim>(None) {
            let annotations = claim.metadata.annotations.as_ref();
            let Some(text) = annotations.and_then(|all| all.get(ANNOTATION)) else { continue };
            let (name, reference) = (name_of(claim), reference_to(claim));
            let schedule = match text.parse::<CopySchedule>() {
                Ok(schedule) => schedule,
                Err(problem) => {
                    if reported.get(&name) != Some(text) {
                        let message = format!("{ANNOTATION}: {problem}");
                        let event = event(EventType::Warning, "InvalidCopySchedule", message);
                        self.recorder.record(reference, event);
                    }
                    self.reported.insert(name, text.clone());
                    continue;
                }
            };
            let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
            let volume = volume.and_then(|volume| cache.get::<PersistentVolume>(None, volume));
            let Some((node, data)) = volume.and_then(|volume| location(volume)) else { continue };
            let avoids = |node: &&String| {
                why_pods_avoid(&cache, node, &name.namespace, &name.name).is_some()
            };
            let avoided = live_nodes.iter().filter(avoids).cloned().collect();
            let volumes = vec![ClaimedVolume { claim: name.clone(), data, node: node.to_owned() }];
            let references = vec![reference];
            let set = ScheduledSet { volumes, schedule, references, avoided, is_alone };
            scheduled.insert((name, node.to_owned()), set);
        }
        let linked = |set: &ScheduledSet| {
            let ClaimedVolume { claim, node, .. } = &set.volumes[0];
            let others = sets::other_claims(&cache, claim).into_iter();
            others.map(|name| (ClaimName { name, ..claim.clone() }, node.clone())).collect()
        };
        let sets = sets::group(scheduled, linked).into_iter();
        sets.filter_map(|set| set.into_iter().reduce(ScheduledSet::merge)).collect()
    }

    /// Starts the copies of a set that are due.
    fn start_due(&mut self, set: &ScheduledSet, stored: &BTreeMap<String, StoredVolumes>) {
        let ScheduledSet { volumes, schedule, references, .. } = set;
        // The volumes' node does not answer.
        if !stored.contains_key(&volumes[0].node) {
            return;
        }
        let now = Timestamp::now();
        // A copy is made a little after a check. Without this, each one would wait for another.
        let soon = now + CHECK_INTERVAL / 2;
        let claims: Vec<ClaimName> = volumes.iter().map(|volume| volume.claim.clone()).collect();
        for node in choose_nodes(set, stored, now) {
            let newest = stored.get(&node).and_then(|stored| set.newest_copy(stored, now));
            let key = (claims.clone(), node.clone());
            let has_failed = self.failed.get(&key).is_some_and(|at| at.elapsed() < RETRY_AFTER);
            let is_busy = claims.iter().any(|claim| self.busy.contains(claim));
            let is_possible = !has_failed && !is_busy && self.running.len() < COPIES_MAX;
            if !is_possible || !is_due(schedule, newest, soon) {
                continue;
            }
            self.busy.extend(claims.iter().cloned());
            let options = CopyOptions {
                purpose: CopyPurpose::Schedule,
                pause: Duration::try_from(schedule.pause).unwrap_or_default(),
                rate: schedule.rate,
                is_automatic: false,
            };
            let (coordinator, volumes) = (self.coordinator.clone(), volumes.clone());
            let references = references.clone();
            let spare_bytes = stored.get(&node).filter(|_| set.is_alone).map(|it| it.spare_bytes);
            self.running.spawn(async move {
                if let Some(spare_bytes) = spare_bytes
                    && let Err(error) = check_own_disk(&coordinator, &volumes, spare_bytes).await
                {
                    return (key, references, Err(error));
                }
                let report = |step: String| tracing::debug!(step, "copying a volume");
                let copied =
                    Snapshots::new(&coordinator).copy(&volumes, &node, options, &report).await;
                (key, references, copied)
            });
        }
    }

    /// Reports the end of a copy as an event of its claims.
    fn finish(
        &mut self,
        key: CopyKey,
        references: &[ObjectReference],
        result: Result<VolumeCopy, RpcError>,
    ) {
        let (claims, node) = &key;
        self.busy.retain(|claim| !claims.contains(claim));
        self.health.note(claims, node, result.as_ref().err());
        let (kind, reason, message) = match result {
            Ok(copy) => {
                self.failed.remove(&key);
                let mut left = sets::other_claims(&self.coordinator.view.read(), &claims[0]);
                left.retain(|name| !copy.set.contains(name));
                let message = format!("Copied the volume to node {node} as {}", copy.name);
                match left.first() {
                    None => (EventType::Normal, "VolumeCopied", message),
                    Some(other) => {
                        let message = format!(
                            "{message}. The same pod also uses {other}, which was not copied; to \
                             copy both volumes, add the annotation {ANNOTATION} to {other}"
                        );
                        (EventType::Warning, "VolumeCopied", message)
                    }
                }
            }
            Err(error) => {
                let message = format!("Error copying to node {node}: {}", error.message);
                self.failed.insert(key, Instant::now());
                (EventType::Warning, "VolumeCopyFailed", message)
            }
        };
        for reference in references {
            self.recorder.record(reference.clone(), event(kind, reason, message.clone()));
        }
    }

    /// The claims with a schedule, be it valid or not.
    fn annotated_claims(&self) -> BTreeSet<ClaimName> {
        let cache = self.coordinator.view.read();
        let claims = cache.list::<PersistentVolumeClaim>(None).filter(|claim| {
            let annotations = claim.metadata.annotations.as_ref();
            annotations.is_some_and(|annotations| annotations.contains_key(ANNOTATION))
        });
        claims.map(|claim| name_of(claim)).collect()
    }

    /// The PersistentVolumes whose daily snapshots don't expire, but are replaced.
    async fn volumes_with_daily_snapshots(
        &self,
        stored: &BTreeMap<String, StoredVolumes>,
    ) -> BTreeSet<String> {
        if !stored.values().flat_map(|stored| &stored.copies).any(|copy| copy.is_automatic) {
            return BTreeSet::new();
        }
        let settings = read_settings(&self.coordinator.objects).await.ok().flatten();
        daily::without_second_copy(&self.coordinator.view.read(), settings.as_ref())
    }

    /// A manual snapshot only expires while its volume is deleted. An undeleted volume has its
    /// claim's name again, but another PersistentVolume.
    fn is_kept_on_request(&self, copy: &VolumeCopy) -> bool {
        let cache = self.coordinator.view.read();
        let exists = |name: &String| cache.get::<PersistentVolume>(None, name).is_some();
        let claim = cache.get::<PersistentVolumeClaim>(Some(&copy.namespace), &copy.claim);
        copy.purpose == CopyPurpose::Manual && (claim.is_some() || copy.volume.iter().any(exists))
    }

    /// Clears the expiry of a snapshot whose volume is back, so that a later deletion starts anew.
    async fn cancel_expiry(&self, node: &str, copy: &VolumeCopy) {
        if copy.expires.is_none() {
            return;
        }
        let kept = VolumeCopy { expires: None, ..copy.clone() };
        if let Err(error) = self.coordinator.call::<_, ()>(node, "describe", &kept).await {
            tracing::warn!(error = error.message, "cannot cancel the expiry of a snapshot");
        }
    }

    /// Deletes expired copies, and updates the expiry times of other copies.
    async fn review(&self, scheduled: &[ScheduledSet], stored: &BTreeMap<String, StoredVolumes>) {
        let now = Timestamp::now();
        let schedules: BTreeMap<&ClaimName, (KeptCopies<'_>, Vec<String>)> = scheduled
            .iter()
            .flat_map(|set| {
                let (count, nodes) = (set.schedule.keep, choose_nodes(set, stored, now));
                set.volumes.iter().map(move |volume| {
                    let kept = KeptCopies { volume: &volume.data.volume, count };
                    (&volume.claim, (kept, nodes.clone()))
                })
            })
            .collect();
        let annotated = self.annotated_claims();
        let kept_daily = self.volumes_with_daily_snapshots(stored).await;
        let all_stored = stored;
        for (node, stored) in all_stored {
            let mut by_claim: BTreeMap<(ClaimName, bool), Vec<VolumeCopy>> = BTreeMap::new();
            for copy in &stored.copies {
                if copy.is_automatic && copy.volume.iter().any(|it| kept_daily.contains(it)) {
                    continue;
                }
                if self.is_kept_on_request(copy) {
                    self.cancel_expiry(node, copy).await;
                    continue;
                }
                let key = (ClaimName::of(copy), sets::is_whole(copy, &stored.copies));
                by_claim.entry(key).or_default().push(copy.clone());
            }
            for ((claim, is_whole), copies) in by_claim {
                let schedule = schedules.get(&claim);
                // Nothing is lost because of a typing error, or because the volume is missing.
                if schedule.is_none() && annotated.contains(&claim) {
                    continue;
                }
                // A part of a set must not replace a whole one.
                let schedule = schedule.filter(|(_, nodes)| is_whole && nodes.contains(node));
                let kept = schedule.map(|(kept, _)| *kept);
                for change in review_copies(&copies, kept, now, pontoon_clock::expiry_time()) {
                    let changed = match &change {
                        CopyChange::Remove(_) if !pontoon_deletions::are_allowed() => continue,
                        CopyChange::Remove(_) if self.has_lost_data(&claim, all_stored).await => {
                            continue;
                        }
                        CopyChange::Remove(name) => {
                            Snapshots::new(&self.coordinator).remove_copy(&claim, node, name).await
                        }
                        CopyChange::Describe(copy) => {
                            self.coordinator.call(node, "describe", copy).await
                        }
                    };
                    if let Err(error) = changed {
                        tracing::warn!(
                            error = error.message,
                            "cannot let a copy of a volume expire"
                        );
                    }
                }
            }
        }
    }

    /// Whether the node of a claim's volume answers without it, as after the restore of an older
    /// store. One of its copies may be all that is left.
    async fn has_lost_data(
        &self,
        claim: &ClaimName,
        stored: &BTreeMap<String, StoredVolumes>,
    ) -> bool {
        let Ok(volume) = self.coordinator.find(claim).await else { return false };
        if volume.data.is_replicated() {
            return self
                .coordinator
                .replication_of(&volume)
                .is_none_or(|it| it.current_mirror().is_none());
        }
        stored.get(&volume.node).is_some_and(|stored| !stored.volumes.contains(&volume.data))
    }

    /// Makes data a copy that was a volume until the volume was restored or moved while this node
    /// was off, or the command was interrupted.
    async fn retire_former(&self, stored: &BTreeMap<String, StoredVolumes>) {
        for (node, stored) in stored {
            for data in &stored.volumes {
                if let Err(error) = self.retire(node, data).await {
                    tracing::warn!(
                        error = error.message,
                        "cannot keep the former data of a volume as a copy"
                    );
                }
            }
        }
    }

    async fn retire(&self, node: &str, data: &VolumeData) -> Result<(), RpcError> {
        let is_former = |volume: &PersistentVolume| {
            let present = location(volume).filter(|_| hold(volume).is_none());
            present.is_some_and(|(present_node, present)| (present_node, &present) != (node, data))
        };
        let is_candidate = {
            let cache = self.coordinator.view.read();
            cache.get::<PersistentVolume>(None, &data.volume).is_some_and(|v| is_former(v))
        };
        if !is_candidate {
            return Ok(());
        }
        // The cache may lag behind a move.
        let volume = self.coordinator.objects.get_as::<PersistentVolume>(None, &data.volume).await;
        let volume = volume?;
        let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        let Some(owner) = owner.filter(|_| is_former(&volume)) else { return Ok(()) };
        let claim = ClaimName {
            namespace: owner.namespace.clone().unwrap_or_default(),
            name: owner.name.clone().unwrap_or_default(),
        };
        // A running operation may still need the directory, or names its snapshot to the user.
        let locks = VolumeLocks::new(&self.coordinator.objects).held().await?;
        let own = self.coordinator.lockable(from_ref(&claim)).await?;
        if locks.iter().any(|lock| lock.covers(&own[0])) {
            return Ok(());
        }
        let former = ClaimedVolume { claim, data: data.clone(), node: node.to_owned() };
        Snapshots::new(&self.coordinator).retire(&[former], false).await.map(drop)
    }
}

/// Snapshots on the only node compete with its apps and its store for disk space. So, like daily
/// snapshots, they stay clear of the disk's warning.
async fn check_own_disk(
    coordinator: &VolumeCoordinator,
    volumes: &[ClaimedVolume],
    spare_bytes: u64,
) -> Result<(), RpcError> {
    let data = Vec::from_iter(volumes.iter().map(|volume| &volume.data));
    let measured: Measurement = coordinator.call(&volumes[0].node, "measure", &data).await?;
    check_fit(measured.bytes, spare_bytes)
}

fn check_fit(bytes: u64, spare_bytes: u64) -> Result<(), RpcError> {
    if bytes < spare_bytes {
        return Ok(());
    }
    Err(RpcError::conflict(format!(
        "the only node can't spare {} of disk space for a snapshot; free some space, keep fewer \
         snapshots, or add a node",
        format_size(bytes)
    )))
}

/// The nodes that get copies of a set.
fn choose_nodes(
    set: &ScheduledSet,
    stored: &BTreeMap<String, StoredVolumes>,
    now: Timestamp,
) -> Vec<String> {
    let suitable = stored.iter().filter(|(node, _)| set.is_alone || **node != set.volumes[0].node);
    let targets = suitable.map(|(node, stored)| CopyTarget {
        node: node.clone(),
        can_run_pods: !set.avoided.contains(node),
        newest: set.newest_copy(stored, now),
        free_bytes: stored.free_bytes,
    });
    choose_targets(&set.schedule, targets.collect())
}

fn name_of(claim: &PersistentVolumeClaim) -> ClaimName {
    let metadata = &claim.metadata;
    ClaimName {
        namespace: metadata.namespace.clone().unwrap_or_default(),
        name: metadata.name.clone().unwrap_or_default(),
    }
}

fn reference_to(claim: &PersistentVolumeClaim) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("PersistentVolumeClaim".to_owned()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

fn event(kind: EventType, reason: &'static str, message: String) -> EventDetails {
    let (at, host) = (Timestamp::now(), None);
    EventDetails { kind, reason: reason.into(), message, at, component: COMPONENT, host }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_on_the_only_node_needs_spare_disk_space() {
        assert!(check_fit(99, 100).is_ok());
        assert!(check_fit(101, 100).is_err());
        assert!(check_fit(0, 0).is_err(), "the disk is already near its warning");
    }
}
