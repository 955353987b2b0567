//! A model of the backup repository. Managers use it through their restic clients, and
//! [nodes](node) add to it and restore from it.

pub(crate) mod node;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use pontoon_data_wire::ClaimName;
use pontoon_data_wire::backup_layout::volume_path;
use pontoon_data_wire::download::BackupFiles;
use pontoon_data_wire::wal_archive::{ArchiveSnapshot, Lsn, RecoveryPoint, wal_between};
use pontoon_restic::{Checked, Error, Opened, Pruned, Reason, Saved, Snapshot, Task};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster::SimulatedCluster;
use crate::disk::Content;
use crate::ledger::Rows;
use crate::postgres::{DataDirectory, Dump, ReadOnlyFiles, WalRecord};
use crate::system::random;

const TASK_MILLISECONDS_MAX: u64 = 200;

/// What a snapshot has.
pub(crate) enum SavedData {
    /// The cluster state, which no story restores.
    Other,
    Files(Vec<(ClaimName, Content)>),
    /// A dump also has the volume's small files.
    Dump {
        dump: Dump,
        major: u32,
        files: ReadOnlyFiles,
    },
    /// The volume at the start of a base backup. It is only consistent with the WAL up to `end`.
    Base {
        rows: Rows,
        directory: DataDirectory,
        end: Lsn,
    },
    /// Each record by its start.
    Wal(BTreeMap<Lsn, WalRecord>),
}

#[derive(Default)]
pub(crate) struct Repository {
    is_created: bool,
    snapshots: Vec<(Snapshot, SavedData)>,
}

/// Answers the tasks of the managers' restic clients from now on.
pub(crate) fn serve_managers(cluster: &Arc<SimulatedCluster>) {
    let cluster = Arc::clone(cluster);
    pontoon_restic::simulate_tasks(move |task| {
        let cluster = Arc::clone(&cluster);
        async move {
            sleep(Duration::from_millis(random() % TASK_MILLISECONDS_MAX)).await;
            cluster.repository.lock().run(task)
        }
        .boxed()
    });
}

impl Repository {
    fn run(&mut self, task: Task) -> Result<Value, Error> {
        Ok(match task {
            Task::Open if !self.is_created => {
                return Err(Error::new(Reason::NoRepository, "the target is empty"));
            }
            Task::Open | Task::Init => {
                let created = !std::mem::replace(&mut self.is_created, true);
                let id = "repository".to_owned();
                json!(Opened { id, created, is_root: false, expiration: None })
            }
            Task::Snapshots => json!(self.list()),
            Task::Backup { backup, .. } => {
                let snapshot = self.add(backup.host, backup.tags, SavedData::Other);
                json!(Saved { snapshot, source_bytes: Vec::new(), read: 0, paused: Duration::ZERO })
            }
            Task::CountExtensions { snapshots, .. } => {
                let all = snapshots.iter().map(|id| self.wal(id)).collect::<Result<Vec<_>, _>>()?;
                let extensions = all.windows(2).take_while(|pair| {
                    pair[0].iter().all(|(start, record)| pair[1].get(start) == Some(record))
                });
                json!(all.len().min(1 + extensions.count()))
            }
            Task::Forget(ids) => {
                self.snapshots.retain(|(snapshot, _)| !ids.contains(&snapshot.id));
                Value::Null
            }
            Task::Prune => json!(Pruned::default()),
            Task::Check(_) => json!(Checked::default()),
            task => panic!("{task:?} is not simulated"),
        })
    }

    /// As restic lists them: by the wall clock, not in the order in which they were added.
    fn list(&self) -> Vec<Snapshot> {
        let mut all = Vec::from_iter(self.snapshots.iter().map(|(snapshot, _)| snapshot.clone()));
        all.sort_by_key(|snapshot| snapshot.time);
        all
    }

    fn add(&mut self, host: String, mut tags: Vec<String>, data: SavedData) -> Snapshot {
        tags.sort();
        let snapshot = Snapshot {
            id: format!("{:016x}", random()).repeat(4),
            time: Timestamp::now(),
            host,
            tags,
            paths: Vec::new(),
            files: 1,
            bytes: 1 << 20,
            added: 0,
        };
        tracing::info!(id = &snapshot.id[..8], tags = snapshot.tags.join(" "), "saved a backup");
        self.snapshots.push((snapshot.clone(), data));
        snapshot
    }

    fn find(&self, id: &str) -> Result<&SavedData, Error> {
        let found = self.snapshots.iter().find(|(snapshot, _)| snapshot.id.starts_with(id));
        let missing = || Error::new(Reason::NotFound, format!("there is no snapshot {id}"));
        found.map(|(_, data)| data).ok_or_else(missing)
    }

    fn wal(&self, id: &str) -> Result<&BTreeMap<Lsn, WalRecord>, Error> {
        let SavedData::Wal(records) = self.find(id)? else { panic!("{id} has no WAL") };
        Ok(records)
    }

    /// Whether the scheduled backup of a database has finished.
    pub(crate) fn has_dump(&self) -> bool {
        self.snapshots.iter().any(|(_, data)| matches!(data, SavedData::Dump { .. }))
    }

    /// The volume that a node makes of a backup.
    fn restore(&self, files: &BackupFiles) -> Result<Content, Error> {
        match files {
            BackupFiles::Empty { .. } => Ok(Content::default()),
            BackupFiles::Recovered { point, .. } | BackupFiles::RecoveredInPlace { point, .. } => {
                self.replay(point)
            }
            BackupFiles::Saved { snapshot, path, .. } => {
                let SavedData::Files(all) = self.find(snapshot)? else { panic!("it has no files") };
                let found = all.iter().find(|(claim, _)| volume_path(claim) == *path);
                Ok(found.expect("the snapshot has the volume").1.clone())
            }
            BackupFiles::Dump { snapshot, .. } => {
                let SavedData::Dump { dump, major, files } = self.find(snapshot)? else {
                    panic!("it has no dump")
                };
                let logins = dump.logins.clone();
                let directory =
                    DataDirectory { logins, files: files.clone(), ..DataDirectory::new(*major) };
                let rows = Rows(dump.rows.clone());
                Ok(Content { rows, postgres: Some(directory), ..Content::default() })
            }
        }
    }

    /// Like PostgreSQL, it stops before the first commit after the target time, or at a record of
    /// another history.
    fn replay(&self, point: &RecoveryPoint) -> Result<Content, Error> {
        let failed = |why: &str| Error::new(Reason::Damaged, why);
        let SavedData::Base { rows, directory, end } = self.find(&point.base)? else {
            panic!("{} is no base backup", point.base)
        };
        let mut rows = rows.clone();
        let mut directory = directory.clone();
        let all = ArchiveSnapshot::among(&self.list());
        let mut wal = BTreeMap::new();
        for saved in wal_between(&all, point).ok_or_else(|| failed("the WAL is missing"))? {
            wal.extend(self.wal(&saved.snapshot.id)?.clone());
        }

        while directory.position() < point.to {
            let last = directory.wal.last().unwrap().checksum;
            let record = wal.get(&directory.position()).filter(|record| record.previous == last);
            let record = *record.ok_or_else(|| failed("the replay has ended early"))?;
            if !point.is_latest && record.commit.is_some_and(|commit| commit.time > point.time) {
                break;
            }
            rows.0.extend(record.commit.map(|commit| commit.row));
            directory.wal.push(record);
        }
        if directory.position() < *end {
            return Err(failed("the recovery has ended before the end of the base backup"));
        }
        directory.promote();
        Ok(Content { rows, postgres: Some(directory), ..Content::default() })
    }
}
