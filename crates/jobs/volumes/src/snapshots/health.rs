//! Notices that the scheduled copies of a volume have stopped. Copies are recorded only on their
//! nodes, so the leader puts the cause in the PersistentVolume, where the diagnosis finds it. While
//! copies to another node work, nothing is written.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_backup_types::{Failure, FailureKind, JobRecord};
use pontoon_cache::Cache;
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::requests::StoredVolumes;
use pontoon_data_wire::{ClaimName, CopyPurpose};
use pontoon_model::names::{ANNOTATION_COPIES, ANNOTATION_COPIES_STATUS};
use pontoon_model::resource::PERSISTENT_VOLUMES;
use pontoon_model::volumes::volume_name;
use serde_json::json;

use super::rules::CopySchedule;
use crate::coordinator::{VolumeCoordinator, location};

/// The least time for which a copy may be late without a known cause.
const GRACE_MIN: SignedDuration = SignedDuration::from_mins(10);

/// Tells the diagnosis that the copies don't survive the loss of the volume's disk.
const ON_SAME_NODE: &str = "the cluster has one node, so the snapshots are on the volume's disk";

pub(crate) fn has_one_node(cache: &Cache) -> bool {
    cache.list::<Node>(None).take(2).count() == 1
}

/// What the leader knows about the claims that have a schedule.
#[derive(Default)]
pub(crate) struct CopyHealth(BTreeMap<ClaimName, Known>);

#[derive(Clone, Debug)]
struct Known {
    /// When this leader first saw the schedule.
    since: Timestamp,
    /// The time of the newest copy. It is remembered while the copy's node does not respond.
    newest: Option<Timestamp>,
    /// Why the last attempt failed.
    error: Option<String>,
    /// Whether the cluster has no other node.
    is_alone: bool,
}

impl CopyHealth {
    /// Notes the end of an attempt to copy volumes to `node`.
    pub(crate) fn note(&mut self, claims: &[ClaimName], node: &str, error: Option<&RpcError>) {
        for claim in claims {
            if let Some(known) = self.0.get_mut(claim) {
                known.error = error.map(|error| format!("copy to node {node}: {}", error.message));
            }
        }
    }

    /// Brings the annotations up to date. `stored` is what the nodes that respond have.
    pub(crate) async fn review(
        &mut self,
        coordinator: &VolumeCoordinator,
        stored: &BTreeMap<String, StoredVolumes>,
    ) {
        let changes = self.changes(&coordinator.view.read(), stored, Timestamp::now());
        for (volume, record) in changes {
            let text = record.map(|record| json!(record).to_string());
            let annotations = json!({ ANNOTATION_COPIES_STATUS: text });
            let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
            let (part, options) = (WrittenPart::None, WriteOptions::default());
            let written = coordinator.objects.patch(
                PERSISTENT_VOLUMES,
                None,
                &volume,
                &patch,
                part,
                &options,
            );
            if let Err(status) = written.await {
                tracing::warn!(volume, error = status.message, "cannot record a volume's copies");
            }
        }
    }

    /// The volumes whose record has to change, each with the new one.
    fn changes(
        &mut self,
        cache: &Cache,
        stored: &BTreeMap<String, StoredVolumes>,
        now: Timestamp,
    ) -> Vec<(String, Option<JobRecord>)> {
        let (mut before, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        let is_alone = has_one_node(cache);
        for claim in cache.list::<PersistentVolumeClaim>(None) {
            let Some(name) = volume_name(claim) else { continue };
            let Some(volume) = cache.get::<PersistentVolume>(None, name) else { continue };
            let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
            if owner.is_none_or(|owner| owner.uid != claim.metadata.uid) {
                continue;
            }

            let recorded = JobRecord::of_volume(volume, ANNOTATION_COPIES_STATUS);
            let annotations = claim.metadata.annotations.as_ref();
            let Some(schedule) = annotations.and_then(|all| all.get(ANNOTATION_COPIES)) else {
                let has_record = recorded.failure.is_some() || recorded.skipped.is_some();
                changes.extend(has_record.then(|| (name.to_owned(), None)));
                continue;
            };

            let claim = ClaimName {
                namespace: claim.metadata.namespace.clone().unwrap_or_default(),
                name: claim.metadata.name.clone().unwrap_or_default(),
            };
            let node = location(volume).map(|(node, _)| node);
            let mut known = before.remove(&claim).unwrap_or_else(|| Known::new(&recorded, now));
            if known.is_alone != is_alone {
                known = Known { since: now, newest: None, is_alone, ..known };
            }
            let ignored = node.filter(|_| !is_alone);
            known.newest = known.newest.max(newest_copy(stored, &claim, ignored, now));

            let why = known.why_stopped(schedule, node, stored, now);
            let is_same = why.as_ref() == recorded.failure.as_ref().map(|it| &it.message);
            if !is_same || is_alone != recorded.skipped.is_some() {
                let since = recorded.failure.as_ref().map_or(now, |failure| failure.since);
                changes.push((name.to_owned(), known.record(why, since, now)));
            }
            self.0.insert(claim, known);
        }
        changes
    }
}

impl Known {
    /// What a former leader has recorded stays a problem until there is a new copy.
    fn new(recorded: &JobRecord, now: Timestamp) -> Self {
        let failure = recorded.failure.as_ref().filter(|it| it.kind == FailureKind::Node);
        Self {
            since: now,
            newest: recorded.succeeded,
            error: failure.map(|it| it.message.clone()),
            is_alone: recorded.skipped.is_some(),
        }
    }

    /// `node` has the volume; `None` if it is on other storage.
    fn why_stopped(
        &self,
        schedule: &str,
        node: Option<&str>,
        stored: &BTreeMap<String, StoredVolumes>,
        now: Timestamp,
    ) -> Option<String> {
        let every = match schedule.parse::<CopySchedule>() {
            Ok(schedule) => schedule.every,
            Err(problem) => return Some(format!("{ANNOTATION_COPIES}: {problem}")),
        };
        let Some(node) = node else {
            return Some("only volumes stored on a node's disk can be copied".to_owned());
        };
        if self.newest.is_some_and(|newest| now.duration_since(newest) < every) {
            return None;
        }

        if !stored.contains_key(node) {
            return Some(format!("node {node} has the volume, and does not respond"));
        }
        if stored.len() == 1 && !self.is_alone {
            return Some("no other node responds".to_owned());
        }
        let age = now.duration_since(self.newest.unwrap_or(self.since));
        let is_late = age > every + (every / 2).max(GRACE_MIN);
        self.error.clone().or_else(|| is_late.then(|| "the next copy is overdue".to_owned()))
    }

    /// `None` if there is nothing to report.
    fn record(&self, why: Option<String>, since: Timestamp, at: Timestamp) -> Option<JobRecord> {
        let kind = if why == self.error { FailureKind::Node } else { FailureKind::Other };
        let failure = why.map(|message| Failure { since, at, attempts: 1, kind, message });
        let skipped = self.is_alone.then(|| ON_SAME_NODE.to_owned());
        let is_needed = failure.is_some() || skipped.is_some();
        let succeeded = self.newest.filter(|_| failure.is_some());
        is_needed.then_some(JobRecord { succeeded, failure, skipped, ..JobRecord::default() })
    }
}

/// The time of the newest scheduled copy on any node but `node`.
fn newest_copy(
    stored: &BTreeMap<String, StoredVolumes>,
    claim: &ClaimName,
    node: Option<&str>,
    now: Timestamp,
) -> Option<Timestamp> {
    let others = stored.iter().filter(|(name, _)| Some(name.as_str()) != node);
    let copies = others.flat_map(|(_, stored)| &stored.copies).filter(|copy| {
        copy.purpose == CopyPurpose::Schedule
            && (&copy.namespace, &copy.claim) == (&claim.namespace, &claim.name)
    });
    copies.map(|copy| copy.created).filter(|created| *created <= now).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_have_stopped_when_one_is_due_and_cannot_be_made() {
        let minute = |count: i64| Timestamp::from_second(1_000_000 + count * 60).unwrap();
        let why = |newest: Option<i64>, error: Option<&str>, nodes: &[&str], schedule: &str| {
            let (newest, error) = (newest.map(minute), error.map(str::to_owned));
            let stored = nodes.iter().map(|node| ((*node).to_owned(), StoredVolumes::default()));
            let known = Known { since: minute(-5), newest, error, is_alone: false };
            known.why_stopped(schedule, Some("a"), &stored.collect(), minute(0)).unwrap_or_default()
        };

        assert_eq!(why(Some(-59), Some("full"), &["a"], "every=1h"), "");
        assert_eq!(why(Some(-61), None, &["a", "b"], "every=1h"), "");
        assert_eq!(why(None, None, &["a", "b"], "every=1h"), "");
        assert_eq!(why(Some(-61), Some("full"), &["a", "b"], "every=1h"), "full");
        assert_eq!(why(None, None, &["a"], "every=1h"), "no other node responds");
        assert_eq!(why(Some(-91), None, &["a", "b"], "every=1h"), "the next copy is overdue");
        assert!(why(Some(-61), None, &["b"], "every=1h").starts_with("node a has the volume"));
        assert!(why(Some(0), None, &["a", "b"], "keep=1").contains("needs an interval"));
    }

    #[test]
    fn the_only_node_of_a_cluster_misses_no_other_node() {
        let now = Timestamp::UNIX_EPOCH;
        let known = Known { since: now, newest: None, error: None, is_alone: true };
        let stored = BTreeMap::from([("a".to_owned(), StoredVolumes::default())]);

        assert_eq!(known.why_stopped("every=1h", Some("a"), &stored, now), None);
        assert_eq!(known.record(None, now, now).unwrap().skipped.as_deref(), Some(ON_SAME_NODE));
        assert_eq!(Known { is_alone: false, ..known }.record(None, now, now), None);
    }
}
