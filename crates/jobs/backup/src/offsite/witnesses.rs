//! Notices snapshots that have vanished from the target. To a prune they look forgotten, so it
//! would remove their data.
//!
//! Each prune notes the newest snapshot that it keeps in each repository: a *witness*. Only the
//! next prune may remove that.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pontoon_restic::{DamagedSnapshot, split_snapshot_id};
use pontoon_volumes::backup_layout::TaggedSnapshot;

use super::coordinator::BackupCoordinator;
use super::requests::JobError;

/// The ConfigMap that says when each `WRITER/SNAPSHOT` was noted, and the most that fit into it.
const WITNESSES_NAME: &str = "pontoon-backup-kept";
const WITNESSES_MAX: usize = 3_000;

impl BackupCoordinator {
    /// Call this before the snapshots are forgotten. `all` has the oldest first.
    pub(super) async fn note_witnesses(
        &self,
        all: &[TaggedSnapshot],
        forgotten: &[String],
    ) -> Result<(), JobError> {
        let (writer, forgotten) = (self.writer().await?, BTreeSet::from_iter(forgotten));
        let mut newest = BTreeMap::new();
        for TaggedSnapshot { snapshot, tags } in all {
            let is_own = snapshot.host == self.cluster && tags.writer == writer;
            if is_own && !forgotten.contains(&snapshot.id) {
                let repository = split_snapshot_id(&snapshot.id).1;
                newest.insert(repository, format!("{writer}/{}", snapshot.id));
            }
        }

        let now = Timestamp::now();
        let witnesses = newest.into_values().take(WITNESSES_MAX).map(|key| (key, now)).collect();
        Ok(self.write_times(WITNESSES_NAME, &witnesses).await?)
    }

    /// The witnesses that are not in a listing which began at `listed_at`.
    pub(super) async fn vanished(
        &self,
        all: &[TaggedSnapshot],
        listed_at: Timestamp,
    ) -> Result<Vec<DamagedSnapshot>, JobError> {
        let (writer, mut witnesses) =
            (self.writer().await?, self.read_times(WITNESSES_NAME).await?);
        // Earlier settings may have had another target.
        let since = self.settings().await?.since;
        witnesses.retain(|_, noted| (since..listed_at).contains(&*noted));

        let listed = BTreeSet::from_iter(all.iter().map(|saved| saved.snapshot.id.as_str()));
        let own = witnesses.keys().filter_map(|key| key.strip_prefix(&writer)?.strip_prefix('/'));
        let describe = |(id, repository): (&str, Option<&str>)| DamagedSnapshot {
            id: id.to_owned(),
            paths: Vec::from_iter(repository.map(str::to_owned)),
        };
        Ok(own.filter(|id| !listed.contains(id)).map(split_snapshot_id).map(describe).collect())
    }
}
