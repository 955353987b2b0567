//! What the store holds about a database that has a standby.

use serde::{Deserialize, Serialize};

/// Whether the standby has every acknowledged commit, and what the primary may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The standby may lack commits. The primary commits alone until the standby has caught up.
    Syncing,
    /// Like `Syncing`, but after a restart of the primary, whose commits still wait for the standby.
    Resuming,
    /// The standby has every acknowledged commit.
    Promotable,
    /// The standby has every acknowledged commit, and both servers stop to compare their positions.
    Comparing {
        /// Whether the standby takes over if both positions are equal.
        is_switchover: bool,
    },
}

/// How far a copy of the database has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Point {
    /// Of two copies with the same term, one is a prefix of the other.
    pub term: u64,
    /// The end of a WAL record that is flushed, and that a read-only server has replayed. A flush
    /// position can be inside a record, and is then lower after a restart.
    pub position: u64,
}

/// A node with a role.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member<N> {
    pub node: N,
    /// The [run](crate::Server::run) of its server that may act in this role.
    pub run: Option<u64>,
}

/// The roles of a database's servers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record<N> {
    /// Rises with every change, except for those of the floor.
    pub epoch: u64,
    pub phase: Phase,
    pub primary: Member<N>,
    pub standby: Option<Member<N>>,
    /// The epoch in which the primary's run was chosen.
    pub term: u64,
    /// Where that run's copy was then. A copy that ends there or earlier can follow it.
    pub fork: Point,
    /// The epoch that names the standby's connection. Only this name can acknowledge a commit.
    pub link: u64,
    /// A position that the primary has reached, and a promotable standby too. A copy that ends
    /// earlier has gone back in time.
    pub floor: u64,
}

impl<N: PartialEq> Record<N> {
    /// The record of a running database that gets its first standby. Before it is stored, the
    /// primary's data must have `epoch` as its term, and must be set to start read-only. The epoch
    /// must be above all those of an earlier standby, whose notes and copies may still exist.
    pub fn new(epoch: u64, primary: N, run: u64, standby: N) -> Self {
        Self {
            epoch,
            phase: Phase::Syncing,
            primary: Member { node: primary, run: Some(run) },
            standby: Some(Member { node: standby, run: None }),
            term: epoch,
            fork: Point { term: epoch, position: 0 },
            link: epoch,
            floor: 0,
        }
    }

    /// The nodes that should have a copy, the primary first.
    pub fn nodes(&self) -> impl Iterator<Item = &N> {
        [&self.primary].into_iter().chain(&self.standby).map(|member| &member.node)
    }
}

impl<N> Record<N> {
    /// Whether the standby has every acknowledged commit, unless its disk has gone back in time.
    pub fn is_promotable(&self) -> bool {
        matches!(self.phase, Phase::Promotable | Phase::Comparing { .. })
    }

    /// Whether this can be the primary's copy. It may not have got the new term before a restart.
    pub fn fits_primary(&self, copy: Point) -> bool {
        (copy.term == self.term || copy.term == self.fork.term) && copy.position >= self.floor
    }

    /// Whether this can be the copy of a promotable standby.
    pub fn fits_standby(&self, copy: Point) -> bool {
        copy.term == self.term && copy.position >= self.floor
    }
}
