//! The layout and tags of a PostgreSQL database's archive for point-in-time recovery. Pure.
//!
//! A *chain* is one continuous history of one volume: base backups, and the write-ahead log (WAL)
//! that follows them. Each is a snapshot in the database's own repository:
//!
//! ```text
//! /base/base.tar              a base backup: the output of `pg_basebackup -Ft -X none -D -`
//! /images                     with it, the server's image as an OCI layout
//! /recipes/NAMESPACE/CLAIM    with it, how to start the server's container
//! /wal/SEGMENT                WAL segment files, each from its first byte; the last may be partial
//! /wal/TIMELINE.history       in the first WAL snapshots of a chain that has a parent
//! ```
//!
//! The host of every snapshot is the ID of the cluster. A manager sets the tags:
//!
//! ```text
//! pontoon=base|wal
//! database=NAMESPACE/STACK/SERVICE
//! writer=ID, node=NAME, volume=…      as for other backups
//! chain=ID
//! lsn=0/3000028                       base: the backup starts at this position or later
//! image=postgres:17, mount=PATH       base: the image, and where it mounts the volume
//! from=0/3000000, to=0/5A01F8         wal: the positions that it covers
//! until=2026-01-31T03:00:20Z          wal: all commits up to this time are before `to`
//! generation=3                        wal: a later chain has a higher number
//! base-end=TIME@LSN@UNTIL             wal: the base backup of that time had ended by this position
//! other-files                         wal: the volume also has files outside the data directory
//! timeline=3                          wal: the server had a standby, and was on this timeline
//! parent=CHAIN@LSN@UNTIL              wal: the chain continues that one, from this position
//! ```
//!
//! Positions and generations decide what can be replayed, and what is the newest. Times are labels.
//!
//! Repositories outlive versions of Pontoon, so none of this may change. Tags can be added.

mod chains;
mod lineage;
mod order;
mod other_files;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use pontoon_restic::Snapshot;
use serde::{Deserialize, Serialize};

pub use self::chains::{OutsideWindows, RecoveryPoint, WalArchive, Window, wal_between};
pub use self::lineage::{Fork, Lineage, timeline_tag};
pub use self::order::{BaseEnd, ChainRank, base_end, chain_ranks, order_tags};
pub use self::other_files::OtherFiles;
use crate::backup_layout::SavedVolume;

pub const BASE_PATH: &str = "/base/base.tar";
pub const WAL_PATH: &str = "/wal";
pub const OTHER_FILES_TAG: &str = "other-files";

/// A position in the WAL (log sequence number), written as PostgreSQL does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

impl FromStr for Lsn {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (high, low) = text.split_once('/').unwrap_or((text, ""));
        let half = |digits| u32::from_str_radix(digits, 16).map(u64::from);
        Ok(Self((half(high)? << 32) | half(low)?))
    }
}

/// A database service. It keeps its archive when it switches to another volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DatabaseName {
    pub namespace: String,
    pub stack: String,
    pub service: String,
}

impl DatabaseName {
    /// The name of its nested repository. Only the service can contain a dot.
    #[must_use]
    pub fn repository(&self, cluster: &str) -> String {
        format!("database.{}.{}.{}.{cluster:.8}", self.namespace, self.stack, self.service)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '/').map(str::to_owned);
        Some(Self { namespace: parts.next()?, stack: parts.next()?, service: parts.next()? })
    }
}

impl fmt::Display for DatabaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.namespace, self.stack, self.service)
    }
}

/// A base backup. It can be recovered to [its end](BaseEnd), or later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseBackup {
    /// The WAL position before `pg_basebackup` was started.
    pub lsn: Lsn,
    pub image: String,
    /// Where the container mounts the volume.
    pub mount: String,
}

/// The WAL in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalRange {
    pub from: Lsn,
    pub to: Lsn,
    /// The database's clock, read just before `to`.
    pub until: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ArchiveContent {
    Base(BaseBackup),
    Wal(WalRange),
}

/// The tags of a snapshot in an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveTags {
    pub database: DatabaseName,
    pub writer: String,
    pub node: String,
    pub volume: SavedVolume,
    /// Unique. A chain has one writer, volume and major version. It has one timeline, except for
    /// the WAL since its [fork](Fork) that it starts with.
    pub chain: String,
    pub content: ArchiveContent,
}

impl ArchiveTags {
    #[must_use]
    pub fn to_strings(&self) -> Vec<String> {
        let mut tags = match &self.content {
            ArchiveContent::Base(BaseBackup { lsn, image, mount }) => vec![
                "pontoon=base".to_owned(),
                format!("lsn={lsn}"),
                format!("image={image}"),
                format!("mount={mount}"),
            ],
            ArchiveContent::Wal(WalRange { from, to, until }) => vec![
                "pontoon=wal".to_owned(),
                format!("from={from}"),
                format!("to={to}"),
                format!("until={until}"),
            ],
        };
        tags.extend([
            format!("database={}", self.database),
            format!("writer={}", self.writer),
            format!("node={}", self.node),
            self.volume.tag(),
            format!("chain={}", self.chain),
        ]);
        tags
    }

    /// `None` for the tags of any other snapshot.
    #[must_use]
    pub fn parse(tags: &[String]) -> Option<Self> {
        let value = |name: &str| tag_value(tags, name);
        let content = match value("pontoon")? {
            "base" => ArchiveContent::Base(BaseBackup {
                lsn: value("lsn")?.parse().ok()?,
                image: value("image")?.to_owned(),
                mount: value("mount")?.to_owned(),
            }),
            "wal" => ArchiveContent::Wal(WalRange {
                from: value("from")?.parse().ok()?,
                to: value("to")?.parse().ok()?,
                until: value("until")?.parse().ok()?,
            }),
            _ => return None,
        };
        Some(Self {
            database: DatabaseName::parse(value("database")?)?,
            writer: value("writer")?.to_owned(),
            node: value("node")?.to_owned(),
            volume: SavedVolume::parse(value("volume")?)?,
            chain: value("chain")?.to_owned(),
            content,
        })
    }
}

fn tag_value<'a>(tags: &'a [String], name: &str) -> Option<&'a str> {
    tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
}

/// A base backup, or a snapshot of WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSnapshot {
    pub snapshot: Snapshot,
    pub tags: ArchiveTags,
}

impl ArchiveSnapshot {
    /// The snapshots of all archives among these, in the same order.
    #[must_use]
    pub fn among(snapshots: &[Snapshot]) -> Vec<Self> {
        let tagged = |snapshot: &Snapshot| {
            let tags = ArchiveTags::parse(&snapshot.tags)?;
            Some(Self { snapshot: snapshot.clone(), tags })
        };
        snapshots.iter().filter_map(tagged).collect()
    }

    /// Those that are the past of one cluster: its own, and those from before it was restored.
    #[must_use]
    pub fn history(snapshots: &[Snapshot], host: &str, writer: &str) -> Vec<Self> {
        let own = snapshots.iter().filter(|snapshot| {
            snapshot.host == host && tag_value(&snapshot.tags, "writer") == Some(writer)
        });
        let first = own.map(|snapshot| snapshot.time).min().unwrap_or(Timestamp::MAX);

        let mut found = Self::among(snapshots);
        found.retain(|Self { snapshot, tags }| {
            snapshot.host == host && (tags.writer == writer || snapshot.time < first)
        });
        found
    }

    #[must_use]
    pub fn base(&self) -> Option<&BaseBackup> {
        match &self.tags.content {
            ArchiveContent::Base(base) => Some(base),
            ArchiveContent::Wal(_) => None,
        }
    }

    #[must_use]
    pub fn wal(&self) -> Option<WalRange> {
        match self.tags.content {
            ArchiveContent::Wal(range) => Some(range),
            ArchiveContent::Base(_) => None,
        }
    }

    /// Whether this snapshot extends `other`, which is then no longer needed.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        self.wal().zip(other.wal()).is_some_and(|(new, old)| {
            new.from == old.from
                && self.extent() > other.extent()
                && self.tags.chain == other.tags.chain
        })
    }
}
