//! What a borrower may do; pure.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustic_core::Id;
use rustic_core::repofile::SnapshotFile;

use super::Action;
use crate::layout::{CONFIG, Kind};

/// Key files are left out: they would let a borrower guess the user's password at leisure.
const READABLE: [Kind; 4] = [Kind::Lock, Kind::Snapshot, Kind::Index, Kind::Pack];
const PAGE_BYTES_MAX: usize = 4096;
const MD5_LENGTH: usize = 24;

/// What a repository is lent for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Purpose {
    Restore,
    /// One snapshot, which gets this host and these tags.
    Backup {
        host: String,
        tags: Vec<String>,
    },
}

/// The file that a path names, if a borrower may know of such files.
pub(crate) fn file_at(path: &str) -> Option<(Kind, Id)> {
    READABLE.into_iter().find_map(|kind| Some((kind, kind.id_in(path)?)))
}

impl Purpose {
    pub(crate) fn allows(&self, action: &Action) -> bool {
        let is_backup = matches!(self, Self::Backup { .. });
        match action {
            Action::List { directory, page } | Action::ListFiles { directory, after: page } => {
                READABLE.iter().any(|kind| kind.directory() == directory)
                    && page.as_ref().is_none_or(|page| page.len() <= PAGE_BYTES_MAX)
            }
            Action::Read { path } | Action::Download { path, .. } => {
                path == CONFIG || file_at(path).is_some()
            }
            Action::Write { md5, .. } if md5.trim().len() != MD5_LENGTH => false,
            Action::Write { path, .. } | Action::Upload { path, .. } => match file_at(path) {
                Some((Kind::Lock, _)) => true,
                Some((Kind::Index | Kind::Pack, _)) => is_backup,
                _ => false,
            },
            Action::Remove { path } => matches!(file_at(path), Some((Kind::Lock, _))),
            Action::Publish { .. } => is_backup,
        }
    }

    /// The snapshot that the lender writes for the borrower's. All that a retention or the choice
    /// of a snapshot looks at is the lender's own, or lies within the time of the access.
    pub(crate) fn endorse(
        &self,
        offered: SnapshotFile,
        began: Timestamp,
        now: Timestamp,
    ) -> Option<SnapshotFile> {
        let Self::Backup { host, tags } = self else { return None };
        // The two clocks may differ, so only the age of a pause counts. Without one, the time of
        // a backup is its end.
        let mut summary = offered.summary;
        let paused = summary.as_ref().filter(|summary| summary.backup_start != offered.time);
        let age = paused.map(|summary| summary.backup_end.duration_since(&offered.time));
        let time = now.checked_sub(age.unwrap_or_default()).unwrap_or(now);
        let time = time.max(began).min(now).to_zoned(TimeZone::UTC);
        if let Some(summary) = &mut summary {
            summary.backup_end = now.to_zoned(TimeZone::UTC);
        }

        let mut snapshot = SnapshotFile {
            time,
            hostname: host.clone(),
            tree: offered.tree,
            parent: offered.parent,
            paths: offered.paths,
            summary,
            username: offered.username,
            program_version: offered.program_version,
            ..SnapshotFile::default()
        };
        tags.iter().for_each(|tag| snapshot.tags.add(tag.clone()));
        Some(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup() -> Purpose {
        Purpose::Backup { host: "cluster".to_owned(), tags: vec!["pontoon=volumes".to_owned()] }
    }

    #[test]
    fn a_borrower_adds_data_and_removes_only_locks() {
        // What a backup and a restore may do: read, write and delete.
        for (path, expected) in [
            ("config", ["r", "r"]),
            ("data/ab/ID", ["rw", "r"]),
            ("index/ID", ["rw", "r"]),
            ("snapshots/ID", ["r", "r"]),
            ("locks/ID", ["rwd", "rwd"]),
            ("keys/ID", ["", ""]),
            ("data/cd/ID", ["", ""]),
            ("locks/../index/ID", ["", ""]),
            ("../../locks/ID", ["", ""]),
            ("locks/ID?versionId=1", ["", ""]),
        ] {
            let path = path.replace("ID", &"ab".repeat(32));
            let actions = [
                ('r', Action::Read { path: path.clone() }),
                ('w', Action::Write { path: path.clone(), md5: "A".repeat(MD5_LENGTH) }),
                ('d', Action::Remove { path: path.clone() }),
            ];
            let rights = |purpose: Purpose| -> String {
                let allowed = actions.iter().filter(|(_, action)| purpose.allows(action));
                allowed.map(|(letter, _)| letter).collect()
            };
            assert_eq!([backup(), Purpose::Restore].map(rights), expected, "{path}");

            let content = String::new();
            let upload = Action::Upload { path: path.clone(), offset: 0, content, is_last: true };
            let download = Action::Download { path: path.clone(), offset: 0, length: 1 };
            for (purpose, rights) in [backup(), Purpose::Restore].iter().zip(expected) {
                let allowed = [purpose.allows(&download), purpose.allows(&upload)];
                assert_eq!(allowed, [rights.contains('r'), rights.contains('w')], "{path}");
            }
        }
    }

    #[test]
    fn a_forged_snapshot_gets_the_facts_of_the_lender() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let mut summary = rustic_core::repofile::SnapshotSummary::default();
        summary.backup_start = at(1_100).to_zoned(TimeZone::UTC);
        summary.backup_end = at(1_200).to_zoned(TimeZone::UTC);

        // The borrower's clock is 1,000 s ahead.
        for (claimed, expected) in [(0, 100), (1_100, 200), (1_150, 150), (9_999, 200)] {
            let (time, summary) = (at(claimed).to_zoned(TimeZone::UTC), Some(summary.clone()));
            let mut forged = SnapshotFile { time, summary, ..SnapshotFile::default() };
            forged.tags.add("pontoon=cluster".to_owned());
            assert!(Purpose::Restore.endorse(forged.clone(), at(100), at(200)).is_none());

            let snapshot = backup().endorse(forged, at(100), at(200)).unwrap();
            assert_eq!((snapshot.time.timestamp(), &*snapshot.hostname), (at(expected), "cluster"));
            assert_eq!(Vec::from_iter(snapshot.tags.iter().cloned()), ["pontoon=volumes"]);
        }
    }
}
