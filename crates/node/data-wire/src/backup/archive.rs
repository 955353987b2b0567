//! The requests with which a manager archives a PostgreSQL database, and the arithmetic of WAL
//! positions. Pure.

use jiff::Timestamp;
use pontoon_restic::{GrowingFile, Repository};
use serde::{Deserialize, Serialize};

use crate::ClaimName;
use crate::volume_files::VolumeFiles;
use crate::wal_archive::Lsn;

const MIB: u64 = 1 << 20;
/// The most segments in one job. The slot holds at most this many of the smallest size.
const SEGMENTS_MAX: u64 = 1 << 16;

/// A container that runs PostgreSQL. It's also the body of `POST release-database`, which drops the
/// replication slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseContainer {
    /// The name that messages use.
    pub title: String,
    pub pod_uid: String,
    pub container: String,
    /// Where it mounts the data volume, and which directory of the volume that is.
    pub mount_path: String,
    pub sub_path: String,
}

/// A PostgreSQL server and its data volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchivedServer {
    pub container: DatabaseContainer,
    pub claim: ClaimName,
    pub files: VolumeFiles,
}

/// `POST inspect-database`. The response is a [`ServerState`], or `null` for a standby.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Inspection {
    pub server: ArchivedServer,
    /// Whether to create the slot, limit its size and advance it. Only the leader does that.
    pub keeps_slot: bool,
    /// The end of the archive. The slot advances to the byte before it, so that the server keeps
    /// the last archived segment for [`ServerState::archived_digest`].
    pub archived: Option<Lsn>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServerState {
    /// By the server's clock, all commits up to this time are before `flushed`.
    pub until: Timestamp,
    pub flushed: Lsn,
    pub segments: Segments,
    /// The position from which the slot holds WAL.
    pub slot: Option<Lsn>,
    /// Identifies the history up to `flushed`: a hash of the last segment's name and content.
    pub digest: Option<String>,
    /// The same up to [`Inspection::archived`], if the server has that segment.
    pub archived_digest: Option<String>,
    /// Whether the volume has files outside the data directory, which the archive lacks.
    #[serde(default)]
    pub has_other_files: bool,
}

/// Where a server keeps its WAL, and how the files are named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Segments {
    /// The path of `pg_wal` in the volume.
    pub directory: String,
    pub timeline: u32,
    pub bytes: u64,
}

impl Segments {
    /// The file with the last byte before a position, and its length up to there. `None` if the
    /// position or the segment size is impossible.
    #[must_use]
    pub fn last_before(&self, end: Lsn) -> Option<GrowingFile> {
        Some(self.file(self.number_before(end)?, end))
    }

    fn number_before(&self, position: Lsn) -> Option<u64> {
        let is_valid = self.bytes.is_power_of_two() && (MIB..=1 << 30).contains(&self.bytes);
        position.0.checked_sub(1).filter(|_| is_valid).map(|last| last / self.bytes)
    }

    fn file(&self, number: u64, end: Lsn) -> GrowingFile {
        let per_log = (1 << 32) / self.bytes;
        GrowingFile {
            name: format!("{:08X}{:08X}{:08X}", self.timeline, number / per_log, number % per_log),
            length: self.bytes.min(end.0 - number * self.bytes),
        }
    }
}

/// The WAL that a job saves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WalSpan {
    pub segments: Segments,
    pub from: Lsn,
    pub to: Lsn,
}

impl WalSpan {
    /// The files from the last byte before `from`, so there is always one. The last file ends at
    /// `to`, because a recycled segment has old records behind that. `None` for an impossible span.
    #[must_use]
    pub fn files(&self) -> Option<Vec<GrowingFile>> {
        let first = self.segments.number_before(self.from)?;
        let last = self.segments.number_before(self.to)?;
        (self.from <= self.to && last - first <= SEGMENTS_MAX)
            .then(|| (first..=last).map(|number| self.segments.file(number, self.to)).collect())
    }
}

/// A snapshot to add to a database's archive.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveJob {
    pub server: ArchivedServer,
    pub repository: Repository,
    /// The cluster's ID.
    pub host: String,
    pub tags: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(bytes: u64, from: &str, to: &str) -> Option<String> {
        let segments = Segments { directory: String::new(), timeline: 2, bytes };
        let span = WalSpan { segments, from: from.parse().unwrap(), to: to.parse().unwrap() };
        let shown = |file: GrowingFile| format!("{}:{:X}", file.name, file.length);
        Some(Vec::from_iter(span.files()?.into_iter().map(shown)).join(" "))
    }

    #[test]
    fn a_span_ends_at_the_flushed_byte() {
        for (from, to, expected) in [
            ("0/1000028", "0/1000028", "000000020000000000000001:28"),
            ("0/2000000", "0/2000000", "000000020000000000000001:1000000"),
            ("0/FF000028", "1/10", "0000000200000000000000FF:1000000 000000020000000100000000:10"),
        ] {
            assert_eq!(files(16 * MIB, from, to).unwrap(), expected);
        }
        assert_eq!(
            files(1 << 30, "5/C0000001", "5/C0000002").unwrap(),
            "000000020000000500000003:2"
        );
    }

    #[test]
    fn a_server_cannot_claim_an_impossible_span() {
        for (bytes, from, to) in
            [(0, "0/1", "0/2"), (MIB, "0/0", "0/2"), (MIB, "1/0", "0/2"), (MIB, "0/1", "FFFF/0")]
        {
            assert_eq!(files(bytes, from, to), None);
        }
    }
}
