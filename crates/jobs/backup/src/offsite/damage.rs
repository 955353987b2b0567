//! Checks the repositories, repairs them, and has the damaged backups taken again.
//!
//! A repair takes bad data out of the index, so the next backup uploads it again. That also heals
//! the earlier snapshots with the same data. Any others stay until the retention removes them,
//! because the rest of their files can be restored.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pontoon_admin_types::data::backups::Checked;
use pontoon_backup_types::{FailureKind, JOB_IMAGES, JobRecord};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::backup::requests::{JobError, client};
use pontoon_data_wire::backup_layout::{BackupKind, SavedVolume, TaggedSnapshot};
use pontoon_data_wire::wal_archive::ArchiveSnapshot;
use pontoon_diagnosis::backup::jobs;
use pontoon_restic::{Client, DamagedSnapshot, Error, Subset, split_snapshot_id};
use pontoon_volumes::backup_access::{DAMAGE_NAME, read_repository};

use super::coordinator::BackupCoordinator;
use super::jobs::Occasion;
use super::plan::{Job, Plan, RecordPlace};
use super::vanished::{Listing, describe_missing};
use crate::restore_cluster::is_rehearsal;

/// A regular check reads one of so many parts of the data, and the next check another one.
const CHECK_PARTS: u32 = 12;
/// The ConfigMap with the time at which each part was last read.
const PARTS_NAME: &str = "pontoon-backup-checked";
/// The most snapshots that fit into the ConfigMap with [`KnownDamage`].
const DAMAGED_MAX: usize = 8_000;
/// The ConfigMap with the repositories that a check has not found sound.
const SUSPECTS_NAME: &str = "pontoon-backup-suspects";
/// For how long a loss that no backup heals stays a problem, unless a person runs a check.
const NOTICE: SignedDuration = SignedDuration::from_hours(20);

/// When a check first found each incomplete snapshot.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct KnownDamage(BTreeMap<String, Timestamp>);

impl KnownDamage {
    pub(super) fn has(&self, snapshot: &str) -> bool {
        self.0.contains_key(split_snapshot_id(snapshot).0)
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// The snapshots that `expired` chooses, but for those that a damaged one would displace.
    pub(super) fn spare_intact(
        &self,
        all: &[TaggedSnapshot],
        expired: impl Fn(&[TaggedSnapshot]) -> Vec<String>,
    ) -> Vec<String> {
        let intact = all.iter().filter(|saved| !self.has(&saved.snapshot.id)).cloned();
        let replaced = BTreeSet::from_iter(expired(&Vec::from_iter(intact)));
        expired(all).into_iter().filter(|id| self.has(id) || replaced.contains(id)).collect()
    }

    /// What is known after a check. One that has missed a repository clears nothing.
    fn after(&self, findings: &Findings, now: Timestamp) -> Self {
        let found = findings.damaged.iter().map(|snapshot| &snapshot.id);
        let unchecked = self.0.keys().filter(|_| findings.failure.is_some());
        let with_time = |id: &String| (id.clone(), self.0.get(id).copied().unwrap_or(now));
        Self(found.chain(unchecked).take(DAMAGED_MAX).map(with_time).collect())
    }

    /// Whether all of these snapshots were found by `time`.
    fn had_found(&self, damaged: &[DamagedSnapshot], time: Timestamp) -> bool {
        damaged.iter().all(|snapshot| self.0.get(&snapshot.id).is_some_and(|since| *since <= time))
    }
}

/// What the checks of all repositories have found.
#[derive(Default)]
struct Findings {
    totals: Checked,
    faults: Vec<String>,
    damaged: Vec<DamagedSnapshot>,
    /// Why a repository could not be checked or repaired.
    failure: Option<JobError>,
}

impl Findings {
    /// Returns whether the repository was sound.
    async fn add(&mut self, client: &Client, data: Subset, repairs: bool) -> Result<bool, Error> {
        let mut checked = client.check(Some(data)).await?;
        if !checked.faults.is_empty() && data != Subset::ALL {
            checked = client.check(Some(Subset::ALL)).await?;
        }
        self.totals.snapshots += checked.snapshots;
        self.totals.size += checked.size;
        self.totals.read += checked.read;

        let (is_faulty, others) = (!checked.faults.is_empty(), self.damaged.len());
        self.faults.extend(checked.faults);
        self.damaged.extend(checked.damaged);
        if is_faulty && repairs {
            client.repair(&checked.bad_packs).await?;
            // A backup since the check can share the damage.
            let damaged = client.check(None).await?.damaged;
            self.damaged.truncate(others);
            self.damaged.extend(damaged);
        }
        Ok(!is_faulty && self.damaged.len() == others)
    }

    /// `losses` names the damaged snapshots.
    fn error(&self, losses: &str, next_step: &str) -> JobError {
        let extent = match losses {
            "" => "no data is lost".to_owned(),
            _ => format!("data is missing from {losses}"),
        };
        let count = self.faults.len();
        let cause = self.faults.first().map(|first| format!(" ({first}; findings: {count})"));
        let next_step = match &self.failure {
            Some(failure) => format!("The repair is not finished: {}", failure.message),
            None => next_step.to_owned(),
        };

        let cause = cause.unwrap_or_default();
        let message = format!("the repository is damaged: {extent}{cause}. {next_step}");
        JobError::new(FailureKind::Damaged, message)
    }
}

impl BackupCoordinator {
    pub(super) async fn known_damage(&self) -> Result<KnownDamage, RpcError> {
        self.read_times(DAMAGE_NAME).await.map(KnownDamage)
    }

    /// Checks and repairs each repository. After damage, the schedule reads all data only of the
    /// repositories that had some.
    async fn check_each(
        &self,
        root: &Client,
        reads_all: bool,
        repairs: bool,
        occasion: &Occasion,
    ) -> Result<Findings, JobError> {
        let (before, now) = (self.read_times(SUSPECTS_NAME).await?, Timestamp::now());
        let mut parts = self.read_times(PARTS_NAME).await?;
        let part = next_part(&parts, now);
        let mut is_outage = false;
        let is_follow_up = !occasion.is_awaited && self.has_found_damage() && !before.is_empty();

        let (mut findings, mut suspects) = (Findings::default(), before.clone());
        for repository in root.repositories().await? {
            let name = repository.nested_name().unwrap_or_default().to_owned();
            let is_whole = reads_all && (!is_follow_up || before.contains_key(&name));
            let data = if is_whole { Subset::ALL } else { Subset { part, of: CHECK_PARTS } };
            let result = findings.add(&repository, data, repairs).await;
            if result != Ok(true) {
                suspects.entry(name).or_insert(now);
            } else if is_whole {
                suspects.remove(&name);
            }

            let Err(error) = result else { continue };
            is_outage = error.is_outage();
            findings.failure.get_or_insert(error.into());
            if is_outage {
                break;
            }
        }

        if !is_outage {
            parts.insert(part.to_string(), now);
            self.write_times(PARTS_NAME, &parts).await?;
        }
        if suspects != before {
            self.write_times(SUSPECTS_NAME, &suspects).await?;
        }
        Ok(findings)
    }

    pub(super) async fn check_now(
        &self,
        reads_all: bool,
        occasion: &Occasion,
    ) -> Result<Checked, JobError> {
        let objects = &self.volumes.objects;
        let target = read_repository(objects).await?;
        let root = client(&target, occasion.is_awaited, &occasion.report);
        let repairs = !(self.settings().await?.is_off && is_rehearsal(objects).await?);

        let inventory = self.inventory(&target).await?;
        let Listing { snapshots, archives, mut vanished, .. } =
            Listing::take(&root, &inventory).await?;
        let mut findings = self.check_each(&root, reads_all, repairs, occasion).await?;
        if !vanished.is_empty() {
            // One wrong listing must not confirm a loss.
            let again = Listing::take(&root, &inventory).await?.vanished;
            vanished.retain(|id| again.binary_search(id).is_ok());
        }
        let has_new_loss = self.confirm_losses(&vanished).await?;
        let missing = describe_missing(&vanished);
        let has_other_damage = !findings.faults.is_empty() || !findings.damaged.is_empty();
        let mut vanished = Vec::from_iter(vanished.iter().map(|id| describe_vanished(id)));
        vanished.retain(|lost| findings.damaged.iter().all(|found| found.id != lost.id));

        let (before, now) = (self.known_damage().await?, Timestamp::now());
        if has_new_loss && !vanished.is_empty() {
            findings.faults.insert(0, missing.clone());
        }
        findings.damaged.extend(vanished);

        let known = before.after(&findings, now);
        if known != before {
            self.write_times(DAMAGE_NAME, &known.0).await?;
        }
        if findings.faults.is_empty() && findings.damaged.is_empty() {
            return findings.failure.map_or(Ok(findings.totals), Err);
        }

        name_archives(&mut findings.damaged, &archives);
        let losses = describe_losses(&findings.damaged, &snapshots, &self.cluster);
        let is_newest_hit = self.save_again(&findings.damaged).await?;
        let needs_notice = !occasion.is_awaited && self.has_found_damage();
        let found_by = if needs_notice { now - NOTICE } else { Timestamp::MAX };
        let is_old = findings.faults.is_empty() && before.had_found(&findings.damaged, found_by);
        if !has_other_damage && !is_newest_hit && findings.failure.is_none() {
            if is_old {
                let warning =
                    Some(format!("{missing}; the next prune will delete their leftover data"));
                return Ok(Checked { warning, ..findings.totals });
            }
            let advice = "put the missing files back on the backup target. If they are gone for \
                 good, run `pontoon backup check` again to accept the loss";
            return Err(JobError::new(FailureKind::Damaged, format!("{missing}; {advice}")));
        }
        if is_newest_hit || !is_old {
            return Err(findings.error(&losses, next_step(repairs, is_newest_hit)));
        }

        let warning = Some(format!(
            "data is still missing from {losses}; see `pontoon backup ls`. To skip the damaged \
             files and restore the rest, run `pontoon volume restore --skip-damaged`"
        ));
        findings.failure.map_or(Ok(Checked { warning, ..findings.totals }), Err)
    }

    /// Records a failure for each job whose last snapshot is damaged, so that the schedule repeats
    /// the job. Returns whether there is such a job.
    async fn save_again(&self, damaged: &[DamagedSnapshot]) -> Result<bool, RpcError> {
        let is_hit = |record: &JobRecord| {
            let last = record.snapshot.as_deref();
            last.is_some_and(|last| damaged.iter().any(|snapshot| snapshot.id.starts_with(last)))
        };
        let hit: Vec<Job> = {
            let cache = self.volumes.view.read();
            let (records, mut backups) = (jobs(&cache), Plan::of(&cache).into_backups());
            backups.retain(|job| match job.record_place() {
                RecordPlace::Status(entry) => {
                    let images = records.get(JOB_IMAGES).filter(|_| matches!(job, Job::Cluster));
                    records.get(&entry).into_iter().chain(images).any(is_hit)
                }
                RecordPlace::Volumes(set) => {
                    set.volumes.iter().any(|(volume, _)| is_hit(&volume.record))
                }
            });
            backups
        };

        let message = "the last backup is damaged on the backup target, so a new backup is needed";
        for job in &hit {
            self.record(job, &Err(JobError::new(FailureKind::Target, message))).await?;
        }
        Ok(!hit.is_empty())
    }
}

fn describe_vanished(id: &str) -> DamagedSnapshot {
    let (id, repository) = split_snapshot_id(id);
    DamagedSnapshot { id: id.to_owned(), paths: Vec::from_iter(repository.map(str::to_owned)) }
}

fn next_step(repairs: bool, is_newest_hit: bool) -> &'static str {
    match (repairs, is_newest_hit) {
        (false, _) => {
            "Backups can't be repaired during a disaster recovery drill; run `pontoon backup \
             check` on the original cluster"
        }
        (true, true) => {
            "The next backup uploads the data again. If you do not want to wait, run `pontoon backup now` and `pontoon backup check`"
        }
        (true, false) => {
            "Everything else has been repaired. Check the backup target's disks for errors, then \
             run `pontoon backup check` to clear this problem"
        }
    }
}

/// The paths in an archive don't say which database it belongs to.
fn name_archives(damaged: &mut [DamagedSnapshot], archives: &[ArchiveSnapshot]) {
    for DamagedSnapshot { id, paths } in damaged {
        if let Some(saved) =
            archives.iter().find(|saved| saved.snapshot.id.starts_with(id.as_str()))
        {
            *paths = vec![format!("the database {}", saved.tags.database)];
        }
    }
}

/// Such as "2 backups of uploads, 1 backup of the images".
fn describe_losses(damaged: &[DamagedSnapshot], all: &[TaggedSnapshot], cluster: &str) -> String {
    let by_id = all.iter().map(|saved| (split_snapshot_id(&saved.snapshot.id).0, saved));
    let (by_id, mut counts) = (BTreeMap::from_iter(by_id), BTreeMap::<String, usize>::new());
    for DamagedSnapshot { id, paths } in damaged {
        let names = match by_id.get(id.as_str()) {
            Some(saved) if saved.snapshot.host == cluster => subjects(saved, paths),
            Some(_) => vec!["another cluster".to_owned()],
            None if paths.is_empty() => vec![format!("unknown content (snapshot {id:.8})")],
            None => paths.clone(),
        };
        names.into_iter().for_each(|name| *counts.entry(name).or_default() += 1);
    }

    let line = |(name, count): (String, usize)| {
        format!("{count} {} of {name}", if count == 1 { "backup" } else { "backups" })
    };
    Vec::from_iter(counts.into_iter().map(line)).join(", ")
}

/// What users call the content at these paths of a snapshot.
fn subjects(saved: &TaggedSnapshot, paths: &[String]) -> Vec<String> {
    let tags = &saved.tags;
    match tags.kind {
        BackupKind::Cluster => vec!["the cluster's state".to_owned()],
        BackupKind::Images => vec!["the images".to_owned()],
        BackupKind::Node => vec![format!("the containers of {}", tags.node)],
        BackupKind::Volumes => {
            let is_hit = |volume: &SavedVolume| {
                paths.iter().any(|path| format!("{path}/").contains(&format!("/{}/", volume.claim)))
            };
            let is_unclear = !tags.volumes.iter().any(is_hit);
            let hit = tags.volumes.iter().filter(|volume| is_unclear || is_hit(volume));
            hit.map(SavedVolume::title).collect()
        }
    }
}

/// The part that has gone unread the longest. A time in the future is from a wrong clock.
fn next_part(read: &BTreeMap<String, Timestamp>, now: Timestamp) -> u32 {
    let last_read = |part: &u32| read.get(&part.to_string()).copied().filter(|at| *at <= now);
    (0..CHECK_PARTS).min_by_key(last_read).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use pontoon_restic::Snapshot;

    use super::*;

    fn saved(id: &str) -> TaggedSnapshot {
        let tags = "pontoon=volumes round=2026-01-01T00:00:00Z writer=0 node=a \
                    volume=shop/db/u1 volume=shop/db-wal/u2/wal";
        let snapshot = Snapshot {
            id: format!("{id}@set"),
            time: Timestamp::UNIX_EPOCH,
            host: "c".to_owned(),
            tags: tags.split(' ').map(String::from).collect(),
            paths: Vec::new(),
            files: 0,
            bytes: 0,
            added: 0,
        };
        TaggedSnapshot::among(vec![snapshot]).remove(0)
    }

    fn damaged(id: &str) -> DamagedSnapshot {
        DamagedSnapshot { id: id.to_owned(), paths: vec!["/volumes/shop/db-wal".to_owned()] }
    }

    #[test]
    fn checks_read_every_part_in_turn_at_any_interval() {
        let mut read = BTreeMap::from([("3".to_owned(), Timestamp::MAX)]);
        let mut now = Timestamp::UNIX_EPOCH;
        for check in 0..2 * CHECK_PARTS {
            let part = next_part(&read, now);
            assert_eq!(part, check % CHECK_PARTS);
            read.insert(part.to_string(), now);
            now += SignedDuration::from_hours(14 * 24);
        }
    }

    #[test]
    fn only_the_damaged_volumes_of_a_set_are_named() {
        let losses = describe_losses(&["1", "2", "9"].map(damaged), &["1", "2"].map(saved), "c");
        assert_eq!(losses, "1 backup of /volumes/shop/db-wal, 2 backups of wal");
    }

    #[test]
    fn a_damaged_snapshot_expires_but_displaces_no_intact_one() {
        let known = KnownDamage(["2", "4"].map(|id| (id.to_owned(), Timestamp::MIN)).into());
        let all_but_the_last = |all: &[TaggedSnapshot]| {
            all[..all.len() - 1].iter().map(|saved| saved.snapshot.id.clone()).collect()
        };
        let forgotten = known.spare_intact(&["1", "2", "3", "4"].map(saved), all_but_the_last);
        assert_eq!(forgotten, ["1@set", "2@set"]);
    }

    #[test]
    fn damage_keeps_its_first_time_until_a_whole_check_misses_it() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let found = Findings { damaged: vec![damaged("1")], ..Findings::default() };
        let known = KnownDamage::default().after(&found, at(1)).after(&found, at(9));
        assert!(known.had_found(&found.damaged, at(1)) && !known.had_found(&found.damaged, at(0)));

        let failure = Some(JobError::new(FailureKind::Target, "down"));
        assert!(known.after(&Findings { failure, ..Findings::default() }, at(9)).has("1"));
        assert!(!known.after(&Findings::default(), at(9)).has("1"));
    }
}
