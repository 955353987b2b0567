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
/// The most timelines that can begin between two uploads.
const TIMELINES_MAX: usize = 256;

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
    /// The timeline of `archived`, if it is known. A server on another one keeps its slot in place.
    #[serde(default)]
    pub timeline: Option<u32>,
    /// Whether the server is meant to be a pair's standby. It then only keeps the slot.
    #[serde(default)]
    pub is_standby: bool,
    /// The places from which a new chain could continue, the best first.
    #[serde(default)]
    pub marks: Vec<WalMark>,
}

impl Inspection {
    /// One that only reads the position.
    #[must_use]
    pub fn of(server: ArchivedServer) -> Self {
        Self {
            server,
            keeps_slot: false,
            archived: None,
            timeline: None,
            is_standby: false,
            marks: Vec::new(),
        }
    }
}

/// The end of a WAL snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalMark {
    pub timeline: u32,
    pub lsn: Lsn,
    /// See [`ServerState::digest`].
    pub digest: String,
}

/// A server has the same WAL up to a mark, and all that follows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Continuation {
    /// The index in [`Inspection::marks`].
    pub mark: usize,
    pub history: History,
}

/// A timeline's history file. The default stands for none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub bytes: u64,
    /// The latest ancestors, each with the position at which it ends. The parent comes first.
    pub ancestors: Vec<(u32, Lsn)>,
}

impl History {
    #[must_use]
    pub fn parse(file: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(file);
        let lines = text.lines().rev().map(str::trim);
        let entries = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let ancestors = entries.take(TIMELINES_MAX).map(|line| -> Option<(u32, Lsn)> {
            let mut fields = line.split_whitespace();
            Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
        });
        Some(Self { bytes: file.len() as u64, ancestors: ancestors.collect::<Option<_>>()? })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServerState {
    /// By the server's clock, all commits up to this time are before `flushed`.
    pub until: Timestamp,
    /// Whether `until` is the time of the inspection. It is earlier if some WAL was still waiting
    /// to be flushed.
    #[serde(default)]
    pub is_current: bool,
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
    /// The first of [`Inspection::marks`] that the server continues.
    #[serde(default)]
    pub continuation: Option<Continuation>,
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

    #[must_use]
    pub fn on_timeline(&self, timeline: u32) -> Self {
        Self { timeline, ..self.clone() }
    }

    #[must_use]
    pub fn history_name(&self) -> String {
        format!("{:08X}.history", self.timeline)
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
    /// Set if the span may begin on an earlier timeline.
    #[serde(default)]
    pub history: History,
}

impl WalSpan {
    /// The files from the last byte before `from`, so there is always one. The last file ends at
    /// `to`, because a recycled segment has old records behind that. The history file follows them.
    /// `None` for an impossible span.
    #[must_use]
    pub fn files(&self) -> Option<Vec<GrowingFile>> {
        let first = self.segments.number_before(self.from)?;
        let last = self.segments.number_before(self.to)?;
        if self.from > self.to || last - first > SEGMENTS_MAX {
            return None;
        }
        let segments = (first..=last).map(|number| {
            self.segments.on_timeline(self.timeline_of(number)).file(number, self.to)
        });
        let length = self.history.bytes;
        let history =
            (length > 0).then(|| GrowingFile { name: self.segments.history_name(), length });
        Some(segments.chain(history).collect())
    }

    /// As in a replay, a segment comes from the last timeline that begins in it or before it.
    fn timeline_of(&self, segment: u64) -> u32 {
        let ancestors = self.history.ancestors.iter();
        let ending_later = ancestors.take_while(|(_, end)| end.0 / self.segments.bytes > segment);
        ending_later.last().map_or(self.segments.timeline, |(timeline, _)| *timeline)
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
        let [from, to] = [from, to].map(|text| text.parse().unwrap());
        let span = WalSpan { segments, from, to, history: History::default() };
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
    fn a_span_takes_each_segment_from_the_last_timeline_that_has_it() {
        let file = b"1\t0/200000\tone\n\n2\t0/300100\ttwo\n\n4\t0/300200\tthree\n";
        let segments = Segments { directory: String::new(), timeline: 5, bytes: MIB };
        let history = History::parse(file).unwrap();
        let span = WalSpan { segments, from: Lsn(MIB + 8), to: Lsn(4 * MIB + 8), history };

        let files = span.files().unwrap();
        let expected = [
            "000000010000000000000001",
            "000000020000000000000002",
            "000000050000000000000003",
            "000000050000000000000004",
            "00000005.history",
        ];
        assert_eq!(Vec::from_iter(files.iter().map(|file| file.name.as_str())), expected);
        assert_eq!(files[4].length, file.len() as u64);
        assert_eq!(History::parse(b"1\tnowhere\n"), None);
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
