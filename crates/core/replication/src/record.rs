//! What the store holds about a volume, and what nodes report to it.

use serde::{Deserialize, Serialize};

/// Which copies are current, and what they may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The volume has no data yet. Only now may the writer format its copy.
    New,
    /// Only the writer is current. It writes alone, and brings the mirror up to date.
    Syncing,
    /// Both copies are current. No write is acknowledged without the mirror.
    Mirrored,
    /// Both copies are current, and disconnect, so that one of them can be chosen as the writer.
    Sealing,
    /// The volume needs no copies any more.
    Off,
}

/// The authority's word on a volume.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record<N> {
    /// Rises with every change. Links are named by the epoch in which they were ordered.
    pub epoch: u64,
    pub phase: Phase,
    pub writer: N,
    pub mirror: Option<N>,
    /// The connection that the copies are to have. Each copy begins it at most once.
    pub link: u64,
    /// The link of two copies that were both created empty; 0 before there is one.
    pub first_link: u64,
    /// The last link over which the copies were found to be equal.
    pub confirmed: u64,
    /// The last epoch in which an administrator has chosen the writer.
    pub forced: u64,
}

impl<N: PartialEq> Record<N> {
    /// The record of a volume that is replicated for the first time.
    pub fn new(writer: N, mirror: N) -> Self {
        let (phase, mirror) = (Phase::New, Some(mirror));
        Self { epoch: 1, phase, writer, mirror, link: 0, first_link: 0, confirmed: 0, forced: 0 }
    }

    /// The nodes that are to have a copy, the writer first.
    pub fn members(&self) -> impl Iterator<Item = &N> {
        [&self.writer].into_iter().chain(&self.mirror).filter(|_| self.phase != Phase::Off)
    }

    pub fn has_member(&self, node: &N) -> bool {
        self.members().any(|member| member == node)
    }

    /// Whether applications may have used the volume. They get it once it was mirrored.
    pub fn was_mirrored(&self) -> bool {
        self.first_link != 0 && self.confirmed >= self.first_link
    }
}

/// What a node says about its copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Status {
    /// It needs no decision.
    #[default]
    Working,
    /// The copy of a new volume is created.
    Ready,
    /// The copies are equal. A writer that says so acknowledges nothing alone until a later epoch.
    InSync,
    /// The link has ended.
    Lost,
    /// The writer has let go of the volume, or has restarted.
    Stopped,
    /// The writer is disconnected, and its applications still wait to go on.
    Frozen,
    /// The copy is disconnected, and durably has every acknowledged write.
    Sealed,
    /// The copy may lack acknowledged writes, or is gone.
    Unfit,
    /// The node has no copy any more.
    Retired,
}

/// A status counts only in the epoch that the node knew.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    pub epoch: u64,
    pub status: Status,
}
