//! What a node observes of its PostgreSQL server.

use crate::record::Point;

/// A node's copy of the database.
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
    /// Differs between any two starts, even from the same disk image.
    pub run: u64,
    /// The term is a file in the data directory, so a base backup has its source's term.
    pub copy: Point,
    pub is_writable: bool,

    /// The link in `synchronous_standby_names`, as the configuration file has it.
    pub configured_link: Option<u64>,
    /// The link that commits wait for. PostgreSQL's processes each reload the file in their own
    /// time, so this is only read after the checkpointer has done so.
    pub active_link: Option<u64>,
    /// The WAL sender of the record's link.
    pub sender: Option<Sender>,
    /// Whether another WAL sender still has a `sync_priority`, and so can release commits.
    pub has_other_synchronous_sender: bool,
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
    /// The position that the standby has flushed.
    pub flushed: u64,
    /// Whether commits that wait for the standby wouldn't be delayed by a backlog.
    pub is_caught_up: bool,
}
