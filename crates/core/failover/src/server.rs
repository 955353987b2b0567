//! What a node observes of its PostgreSQL server.

use crate::record::Point;

/// A node's copy of the database. While an observation is slow or fails, the node takes no step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Database {
    /// There is no data, or the server can't start on it.
    Unusable,
    /// The server isn't running, or hasn't replayed all of its WAL since it started.
    Stopped,
    Running(Server),
}

/// A running server. It always starts read-only, and without a connection to a primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Server {
    /// Differs between any two starts, even from the same disk image. PostgreSQL must not restart by
    /// itself after a crash (`restart_after_crash`), because it would stay writable.
    pub run: u64,
    /// The term is a file in the data directory, so a base backup has its source's term.
    pub copy: Point,
    pub is_writable: bool,

    /// The link in `synchronous_standby_names`, as the configuration file has it.
    pub configured_link: Option<u64>,
    /// The link that has a replication slot. No slot of a link survives a start.
    pub open_link: Option<u64>,
    /// The WAL sender of the record's link.
    pub sender: Option<Sender>,
    /// Whether the link has had no sender for long enough. That only decides who is waited for.
    pub is_standby_overdue: bool,

    /// The link in `primary_conninfo`.
    pub upstream_link: Option<u64>,
    pub is_receiving: bool,
    /// Whether the primary has removed WAL that this copy needs.
    pub lacks_wal: bool,
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The position that the standby has replayed, and so has flushed.
    pub replayed: u64,
    /// Whether commits that wait for the standby wouldn't be delayed by a backlog.
    pub is_caught_up: bool,
}
