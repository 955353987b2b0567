//! Tests the WAL archive of a database's volume, by recovering it to the latest time.

use pontoon_backup_types::VerifyScope;
use pontoon_data_wire::backup::requests::{JobError, NodeRequest};
use pontoon_data_wire::verify::{Proof, Verdict, VerifyRequest};
use pontoon_data_wire::wal_archive::{ArchiveSnapshot, WalArchive};
use pontoon_restic::Repository;
use pontoon_volumes::backup_sets::BackupSet;

use super::Tested;
use super::rules::scope_of;
use crate::offsite::coordinator::BackupCoordinator;
use crate::offsite::jobs::Occasion;

impl BackupCoordinator {
    /// Adds a replay to the result of each volume that has an archive.
    pub(super) async fn replay_archives(
        &self,
        set: &BackupSet,
        (repository, archives): (&Repository, &[ArchiveSnapshot]),
        tested: &mut [Tested],
        occasion: &Occasion,
    ) -> Result<(), JobError> {
        for ((volume, files), tested) in set.volumes.iter().zip(tested) {
            let archive = WalArchive::of_volume(archives, &volume.saved.uid);
            let Ok(point) = archive.point_at(None) else { continue };
            let (base, time) = (point.base.clone(), point.time);
            (occasion.report)(format!("replaying the WAL archive up to {time:.0}"));

            let scope = scope_of(&self.volumes.view.read(), volume);
            let request = VerifyRequest {
                snapshot: base.clone(),
                bytes: point.bytes,
                is_dump: false,
                recovery: Some(Box::new(point)),
                volumes: vec![(volume.saved.claim.clone(), files.clone())],
                is_files_only: scope == VerifyScope::Files,
                is_awaited: occasion.is_awaited,
            };
            let request = NodeRequest::Verify { repository: repository.clone(), request };
            let outcome = self.run_on(&set.node, &request, &*occasion.report).await?;
            if let Some(proof) = outcome.proofs.into_iter().next() {
                combine(tested, base, proof, &format!("{time:.0}"));
            }
        }
        Ok(())
    }
}

/// Both tests must pass, so the worse result counts. A volume without a backup has only the replay.
fn combine(tested: &mut Tested, base: String, replay: Proof, time: &str) {
    let (snapshot, Proof { verdict: earlier, .. }) = &*tested;
    let is_untried = snapshot.is_none() && matches!(earlier, Verdict::Skipped(_));
    let is_worse = replay.verdict.rank().0 > earlier.rank().0;
    let has_passed = matches!(replay.verdict, Verdict::Restored { .. });

    if is_untried || is_worse {
        let of_archive = |why| format!("the WAL archive: {why}");
        let verdict = match replay.verdict {
            Verdict::Skipped(why) => Verdict::Skipped(of_archive(why)),
            Verdict::Failed(why) => Verdict::Failed(of_archive(why)),
            Verdict::Damaged(why) => Verdict::Damaged(of_archive(why)),
            restored @ Verdict::Restored { .. } => restored,
        };
        *tested = (Some(base), Proof { verdict, ..replay });
    }
    if let Verdict::Restored { remark, .. } = &mut tested.1.verdict
        && has_passed
    {
        let before = remark.take().map(|text| format!("{text}; ")).unwrap_or_default();
        *remark = Some(format!("{before}WAL replayed up to {time}"));
    }
}

#[cfg(test)]
mod tests {
    use pontoon_backup_types::ProofDepth;

    use super::*;

    #[test]
    fn a_volume_passes_only_if_its_backup_and_its_archive_do() {
        let restored = |remark: Option<&str>| Verdict::Restored {
            depth: ProofDepth::Query,
            remark: remark.map(str::to_owned),
            complete: true,
        };
        let combined = |snapshot: Option<&str>, verdict, replay| {
            let mut tested = (snapshot.map(str::to_owned), Proof { verdict, seconds: 1 });
            combine(&mut tested, "base".to_owned(), Proof { verdict: replay, seconds: 2 }, "noon");
            (tested.0.unwrap(), tested.1.verdict)
        };
        let failed = |why: &str| Verdict::Failed(why.to_owned());
        let both = restored(Some("WAL replayed up to noon"));

        let results = [
            combined(Some("dump"), restored(None), restored(None)),
            combined(Some("dump"), restored(None), failed("hole")),
            combined(Some("dump"), failed("no table"), restored(None)),
            combined(None, Verdict::Skipped("no backup".to_owned()), restored(None)),
        ];
        let expected = [
            ("dump", both.clone()),
            ("base", failed("the WAL archive: hole")),
            ("dump", failed("no table")),
            ("base", both),
        ];
        assert_eq!(results, expected.map(|(id, verdict)| (id.to_owned(), verdict)));
    }
}
