//! A model of PostgreSQL: the files in its volume, the server in a pod, and the app that uses it.
//!
//! Every commit is durable, and the WAL is never recycled.

pub(crate) mod tools;

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pontoon_data_wire::wal_archive::Lsn;
use pontoon_database_engines::images::major_version;
use pontoon_model::docker::ComposeSettings;
use pontoon_stack_types::COPY_SUFFIX;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::disk::{Content, NodeDisk};
use crate::ledger::{Ledger, Rows};
use crate::system::random;

/// Images of this registry are never pulled.
pub(crate) const IMAGE: &str = "pontoon.local/postgres";
/// The superuser's password in every story.
pub(crate) const PASSWORD: &str = "secret";
const FIRST_POSITION: u64 = 1 << 24;
const RECORD_BYTES: u64 = 64;
const START_MILLISECONDS_MAX: u64 = 1000;

/// What a volume has besides its rows, once a server has started on it.
#[derive(Clone, Debug)]
pub(crate) struct DataDirectory {
    pub major: u32,
    pub timeline: u32,
    pub wal: Vec<WalRecord>,
    /// The position from which the archive's replication slot holds WAL.
    pub slot: Option<Lsn>,
    /// The password of each user.
    pub logins: BTreeMap<String, String>,
    pub files: ReadOnlyFiles,
    /// The base backup that an upgrade keeps beside this directory.
    pub seed: Option<Dump>,
    /// What replaces the data at the next start.
    pub upgraded: Option<Dump>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ReadOnlyFiles {
    /// The operation that the file `pontoon-read-only` names.
    pub owner: Option<String>,
    /// The file `standby.signal`, which a server only reads when it starts.
    pub has_standby_signal: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalRecord {
    /// Unique, so that two histories differ at the same position.
    pub checksum: u64,
    /// The checksum of the record before it.
    pub previous: u64,
    pub commit: Option<Commit>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Commit {
    pub row: u64,
    /// By the wall clock.
    pub time: Timestamp,
}

/// The output of `pg_dumpall`, or a base backup with its WAL.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Dump {
    pub rows: Vec<u64>,
    pub logins: BTreeMap<String, String>,
    /// The end of the WAL.
    pub position: String,
}

/// A server process.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub pod: String,
    /// The name in the Compose file.
    pub service: String,
    pub started: Timestamp,
    pub is_standby: bool,
    ready_at: Instant,
}

impl DataDirectory {
    /// What `initdb` creates.
    pub(crate) fn new(major: u32) -> Self {
        let mut directory = Self {
            major,
            timeline: 1,
            wal: Vec::new(),
            slot: None,
            logins: [("postgres".to_owned(), PASSWORD.to_owned())].into(),
            files: ReadOnlyFiles::default(),
            seed: None,
            upgraded: None,
        };
        directory.log(None);
        directory
    }

    /// The end of the WAL.
    pub(crate) fn position(&self) -> Lsn {
        Lsn(FIRST_POSITION + self.wal.len() as u64 * RECORD_BYTES)
    }

    /// Each record with the position at which it starts.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Lsn, WalRecord)> {
        let positions = (0..).map(|index| Lsn(FIRST_POSITION + index * RECORD_BYTES));
        positions.zip(self.wal.iter().copied())
    }

    pub(crate) fn log(&mut self, commit: Option<Commit>) {
        let previous = self.wal.last().map_or(0, |record| record.checksum);
        self.wal.push(WalRecord { checksum: random(), previous, commit });
    }

    /// Ends a recovery, which starts a new timeline.
    pub(crate) fn promote(&mut self) {
        self.files.has_standby_signal = false;
        self.timeline += 1;
        self.log(None);
    }
}

impl Dump {
    pub(crate) fn of(rows: &Rows, directory: &DataDirectory) -> Self {
        let position = directory.position().to_string();
        Self { rows: rows.0.clone(), logins: directory.logins.clone(), position }
    }
}

impl Server {
    pub(crate) fn accepts_connections(&self) -> bool {
        Instant::now() >= self.ready_at
    }
}

/// The major version, if the pod runs PostgreSQL.
pub(crate) fn version_in(pod: &Pod) -> Option<u32> {
    let image = pod.spec.as_ref()?.containers[0].image.as_deref()?;
    major_version(image).filter(|_| image.starts_with(IMAGE))
}

/// A running server with its volume.
pub(crate) struct Instance<'i> {
    pub server: &'i mut Server,
    pub rows: &'i mut Rows,
    pub directory: &'i mut DataDirectory,
}

impl NodeDisk {
    /// The server in the pod with this UID.
    pub(crate) fn instance(&mut self, uid: &str) -> Option<Instance<'_>> {
        let content = self.volumes.get_mut(self.memory.mounts.get(uid)?)?;
        Some(Instance {
            server: self.memory.servers.get_mut(uid)?,
            rows: &mut content.rows,
            directory: content.postgres.as_mut()?,
        })
    }

    /// The running servers, by the UIDs of their pods.
    pub(crate) fn servers(&self) -> impl Iterator<Item = (&String, &Server)> {
        self.memory.servers.iter().filter(|(uid, _)| self.memory.mounts.contains_key(*uid))
    }

    /// The UID of the pod with this name, if its server runs.
    pub(crate) fn server_in(&self, pod: &str) -> Option<String> {
        self.servers().find(|(_, server)| server.pod == pod).map(|(uid, _)| uid.clone())
    }

    /// Runs the server of a pod that has mounted its volume, and lets the app add a row. Returns
    /// whether the server accepts connections.
    pub(crate) fn run_server(&mut self, pod: &Pod, major: u32, ledger: &mut Ledger) -> bool {
        let uid = pod.metadata.uid.as_ref().unwrap();
        if !self.memory.servers.contains_key(uid) {
            self.start_server(pod, uid, major);
        }
        let Instance { server, rows, directory } = self.instance(uid).expect("it has its data");
        if !server.accepts_connections() {
            return false;
        }
        // The app never uses a database's copy.
        if server.service.ends_with(COPY_SUFFIX) {
            return true;
        }
        if server.is_standby {
            ledger.check(&server.service, rows);
        } else {
            ledger.write(&server.service, rows);
            directory.log(Some(Commit { row: *rows.0.last().unwrap(), time: Timestamp::now() }));
        }
        true
    }

    /// Whether the pod is a database, rather than a copy, with this row.
    pub(crate) fn serves_row(&mut self, uid: &str, row: u64) -> bool {
        self.instance(uid).is_some_and(|Instance { server, rows, .. }| {
            !server.service.ends_with(COPY_SUFFIX) && rows.0.contains(&row)
        })
    }

    fn start_server(&mut self, pod: &Pod, uid: &str, major: u32) {
        let path = &self.memory.mounts[uid];
        let rival = self.servers().find(|(other, _)| self.memory.mounts[*other] == *path);
        assert!(rival.is_none(), "two servers run on {path}: {rival:?}");

        let Content { postgres, rows, .. } = self.volumes.get_mut(path).unwrap();
        let directory = postgres.get_or_insert_with(|| DataDirectory::new(major));
        assert_eq!(directory.major, major, "a server can't open the data of another version");
        if let Some(upgraded) = directory.upgraded.take() {
            rows.0 = upgraded.rows;
            directory.logins = upgraded.logins;
        }
        let server = Server {
            pod: pod.metadata.name.clone().unwrap(),
            service: ComposeSettings::of(&pod.metadata).unwrap().service,
            started: Timestamp::now(),
            is_standby: directory.files.has_standby_signal,
            ready_at: Instant::now() + Duration::from_millis(random() % START_MILLISECONDS_MAX),
        };
        tracing::info!(?server, path, major, "starting PostgreSQL");
        self.memory.servers.insert(uid.to_owned(), server);
    }
}
