//! Test restores, for the schedule and for `pontoon backup verify`. The node of a set of volumes
//! restores its newest backup aside, and the manager records what that has proven.

mod cluster;
mod replay;
pub(super) mod rules;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pontoon_admin_types::data::backups::{Verification, VerifiedVolume};
use pontoon_admin_types::data::variant_name;
use pontoon_backup_types::{FailureKind, RestoreRecord, VerifyScope};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::requests::{JobError, NodeRequest, client};
use pontoon_data_wire::backup_layout::TaggedSnapshot;
use pontoon_data_wire::verify::{Proof, Verdict, VerifyRequest};
use pontoon_data_wire::wal_archive::ArchiveSnapshot;
use pontoon_model::names::ANNOTATION_RESTORE_STATUS;
use pontoon_volumes::ReportStep;
use pontoon_volumes::backup_access::read_repository;
use pontoon_volumes::backup_sets::{BackupSet, BackupVolume, BackupVolumes};
use pontoon_volumes::restore::choice::history;
use serde_json::json;

use self::rules::{after, choose, record_of, scope_of, tested_part, weigh};
use super::commands::is_meant;
use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;

/// How long a scheduled test may take. Prunes and all other tests wait for it.
const SCHEDULED_TIMEOUT: Duration = Duration::from_secs(6 * 60 * 60);

/// A volume's proof, with the ID of the snapshot that was tried.
type Tested = (Option<String>, Proof);

fn untried(verdict: Verdict) -> Tested {
    (None, Proof { verdict, seconds: 0 })
}

async fn within_limit<T>(
    occasion: &Occasion,
    test: impl Future<Output = Result<T, JobError>>,
) -> Result<T, JobError> {
    let limit = if occasion.is_awaited { Duration::MAX } else { SCHEDULED_TIMEOUT };
    tokio::time::timeout(limit, test).await.map_err(|_| {
        let why = "the test restore timed out after six hours; run `pontoon backup verify`, which \
                   has no time limit";
        JobError::new(FailureKind::Other, why)
    })?
}

impl BackupCoordinator {
    /// Tests the backups of these volumes and of the others in their sets, one set at a time.
    /// Without names, tests the cluster state, its images, and all volumes that have not opted out.
    /// The result lists the failures, too.
    ///
    /// # Errors
    /// When backups are not set up, or a name is not that of a volume that is saved.
    pub async fn verify(
        &self,
        namespace: &str,
        names: &[String],
        report: Arc<ReportStep>,
    ) -> Result<Verification, RpcError> {
        self.settings().await?;
        self.volumes.view.wait_until_synced().await;
        let BackupVolumes { mut sets, mut unreachable, .. } =
            BackupVolumes::of(&self.volumes.view.read());

        let has = |set: &BackupSet, name: &String| {
            set.volumes.iter().any(|(volume, _)| is_meant(&volume.saved, namespace, name))
        };
        if let Some(name) = names.iter().find(|name| !sets.iter().any(|set| has(set, name))) {
            return Err(RpcError::not_found(format!(
                "volume {name:?} not found, or it is not being backed up; see `pontoon backup status`"
            )));
        }
        if names.is_empty() {
            let cache = self.volumes.view.read();
            sets = sets.into_iter().filter_map(|set| tested_part(&cache, set)).collect();
            unreachable.retain(|(volume, _)| scope_of(&cache, volume) != VerifyScope::Nothing);
        } else {
            sets.retain(|set| names.iter().any(|name| has(set, name)));
            unreachable.clear();
        }

        let mut cluster = None;
        if names.is_empty() {
            let report = Arc::clone(&report);
            let report = Arc::new(move |step: String| report(format!("cluster: {step}")));
            let occasion = Occasion { round: Timestamp::now(), is_awaited: true, report };
            cluster = Some(self.verify_cluster(&occasion).await);
        }

        let mut results = Vec::new();
        for (index, set) in sets.iter().enumerate() {
            let (report, name) = (Arc::clone(&report), set.volumes[0].0.saved.title());
            let prefix = format!("{} of {}, {name}", index + 1, sets.len());
            let report = Arc::new(move |step: String| report(format!("{prefix}: {step}")));
            let occasion = Occasion { round: Timestamp::now(), is_awaited: true, report };
            results.extend(self.verify_set(set, &occasion).await?);
        }

        results.extend(unreachable.iter().map(|(volume, why)| VerifiedVolume {
            volume: volume.saved.title(),
            result: "skipped".to_owned(),
            message: Some((*why).to_owned()),
            ..VerifiedVolume::default()
        }));
        Ok(Verification { cluster, volumes: results })
    }

    /// Tests a set, records the results, and describes them. Fails if the store does.
    pub(super) async fn verify_set(
        &self,
        set: &BackupSet,
        occasion: &Occasion,
    ) -> Result<Vec<VerifiedVolume>, RpcError> {
        // First, so that a test that takes its manager down is not repeated at once.
        let attempted = Some(Timestamp::now());
        for (volume, _) in &set.volumes {
            let record = RestoreRecord { attempted, ..self.restore_record(volume) };
            self.annotate_volume(volume, ANNOTATION_RESTORE_STATUS, json!(record)).await?;
        }

        let skipped =
            |error: JobError| vec![untried(Verdict::Skipped(error.message)); set.volumes.len()];
        let tested =
            within_limit(occasion, self.prove(set, occasion)).await.unwrap_or_else(skipped);

        let mut results = Vec::new();
        for ((volume, _), (snapshot, proof)) in set.volumes.iter().zip(tested) {
            let before = self.restore_record(volume);
            let record = after(before, snapshot.as_deref(), &proof, Timestamp::now());
            self.annotate_volume(volume, ANNOTATION_RESTORE_STATUS, json!(record)).await?;

            let (result, depth, message) = match proof.verdict {
                Verdict::Restored { depth, remark, .. } => ("restored", Some(depth), remark),
                Verdict::Skipped(why) => ("skipped", None, Some(why)),
                Verdict::Failed(why) | Verdict::Damaged(why) => ("failed", None, Some(why)),
            };
            results.push(VerifiedVolume {
                volume: volume.saved.title(),
                node: Some(set.node.clone()),
                snapshot,
                result: result.to_owned(),
                depth: depth.map(variant_name),
                seconds: depth.map(|_| proof.seconds),
                message,
            });
        }
        Ok(results)
    }

    fn restore_record(&self, volume: &BackupVolume) -> RestoreRecord {
        record_of(&self.volumes.view.read(), volume)
    }

    /// The results, in the order of the set.
    async fn prove(&self, set: &BackupSet, occasion: &Occasion) -> Result<Vec<Tested>, JobError> {
        self.check_testable(set)?;
        let settings = self.settings().await?;
        let repository = read_repository(&self.volumes.objects).await?;
        let listed = client(&repository, occasion.is_awaited, &occasion.report).snapshots().await?;
        let writer = self.writer().await?;
        let archives = ArchiveSnapshot::history(&listed, &self.cluster, &writer);
        let all = TaggedSnapshot::among(listed);
        let past = history(&all, &self.cluster, &writer);

        // Volumes that have become a set since their last backups are in several snapshots.
        let unanswered =
            untried(Verdict::Skipped("the volume's node did not report a test result".to_owned()));
        let (mut tested, mut groups) = (vec![unanswered; set.volumes.len()], BTreeMap::new());
        for (index, (volume, _)) in set.volumes.iter().enumerate() {
            match choose(&past, volume, &settings) {
                Ok(found) => {
                    groups.entry(&found.snapshot.id).or_insert((found, Vec::new())).1.push(index);
                }
                Err(verdict) => tested[index] = untried(verdict),
            }
        }

        for (id, (found, indexes)) in groups {
            let request = self.verify_request(set, &indexes, found, occasion);
            let request = NodeRequest::Verify { repository: repository.clone(), request };
            let outcome = self.run_on(&set.node, &request, &*occasion.report).await?;
            for (index, proof) in indexes.into_iter().zip(outcome.proofs) {
                let volume = &set.volumes[index].0;
                let (before, now) = (self.restore_record(volume), Timestamp::now());
                let dump_since = found.tags.is_dump.then_some(volume.created);
                let verdict = weigh(proof.verdict, &before, dump_since, now);
                tested[index] = (Some(id.clone()), Proof { verdict, ..proof });
            }
        }
        Box::pin(self.replay_archives(set, (&repository, &archives), &mut tested, occasion))
            .await?;
        Ok(tested)
    }

    fn check_testable(&self, set: &BackupSet) -> Result<(), JobError> {
        self.check_node(&set.node)?;
        if set.is_held {
            return Err(JobError::new(FailureKind::Other, "its data is being moved or restored"));
        }
        Ok(())
    }

    fn verify_request(
        &self,
        set: &BackupSet,
        indexes: &[usize],
        found: &TaggedSnapshot,
        occasion: &Occasion,
    ) -> VerifyRequest {
        let cache = self.volumes.view.read();
        let members = || indexes.iter().map(|index| &set.volumes[*index]);
        let bytes = match indexes.len() == found.tags.volumes.len() {
            true => found.snapshot.bytes,
            false => members().filter_map(|(volume, _)| volume.record.bytes).sum(),
        };
        let volumes = members().map(|(volume, files)| (volume.saved.claim.clone(), files.clone()));
        let mut scopes = members().map(|(volume, _)| scope_of(&cache, volume));

        VerifyRequest {
            snapshot: found.snapshot.id.clone(),
            bytes,
            is_dump: found.tags.is_dump,
            recovery: None,
            volumes: volumes.collect(),
            is_files_only: scopes.any(|scope| scope == VerifyScope::Files),
            is_awaited: occasion.is_awaited,
        }
    }
}
