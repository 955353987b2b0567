//! What a node does with its server. It observes the server again after each step, so it can be
//! interrupted anywhere, and keeps nothing in memory.

use serde::{Deserialize, Serialize};

use crate::record::{Phase, Record};
use crate::report::{Candidate, Report, Status};
use crate::server::{Database, Server};

/// What a node keeps beside its copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Note<N> {
    /// The newest record that the node has seen. It ignores older ones.
    pub record: Record<N>,
    pub mark: Option<Mark>,
}

/// The primary's position after commits began to wait for a link. Earlier commits end before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mark {
    pub link: u64,
    pub position: u64,
}

/// One action. Each is durable when it returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<N> {
    SaveNote(Note<N>),
    /// Writes the term to the data directory.
    SetTerm(u64),
    /// Writes `synchronous_standby_names`, and requests a reload.
    WaitFor(Option<u64>),
    /// Replaces the replication slot with one for this link. A standby can't connect without it.
    OpenLink(u64),
    /// Makes commits wait for this link alone, and then saves the flush position as the [`Mark`].
    ///
    /// PostgreSQL's processes each reload the setting in their own time, and no view shows the
    /// checkpointer's copy, which decides whether commits wait. So this waits until a new session
    /// has the setting, runs `CHECKPOINT` twice, and ends all other synchronous WAL senders.
    Mark(u64),
    /// Ends the connection to the primary, replays all received WAL, and accepts writes.
    Promote,
    /// Stops the server, which ends all connections, and starts it read-only.
    Restart,
    /// Connects to the record's primary under the name of this link.
    Follow(u64),
    /// Ends the connection to the primary, and replays all received WAL.
    Disconnect,
    /// Takes a base backup from the record's primary, which must be writable and have the record's
    /// term. Once that is complete, and a quorum confirms that the record's epoch is the current one,
    /// it replaces the copy. The old data is kept.
    Rebuild,
    /// Nothing is left to do until the record or the server changes.
    Report(Report),
}

/// The next step of a node that has received this record.
pub fn next<N: Clone + PartialEq>(
    node: &N,
    received: &Record<N>,
    note: Option<&Note<N>>,
    database: Database,
) -> Step<N> {
    let Some(note) = note.filter(|note| note.record.epoch >= received.epoch) else {
        let mark = note.and_then(|note| note.mark);
        return Step::SaveNote(Note { record: received.clone(), mark });
    };

    let record = &note.record;
    let is_standby = record.standby.as_ref().is_some_and(|standby| standby.node == *node);
    match database {
        Database::Unusable if is_standby && !record.is_promotable() => Step::Rebuild,
        Database::Unusable | Database::Stopped => report(record, Status::Unavailable),
        Database::Running(server) if record.primary.node == *node => primary(note, &server),
        Database::Running(server) if is_standby && !server.is_writable => standby(record, &server),
        Database::Running(server) => stand_still(record, &server),
    }
}

/// Whether clients may reach this node's server. Otherwise their commits would only hang, while
/// other sessions could already read them.
pub fn accepts_clients<N: PartialEq>(node: &N, record: &Record<N>, server: &Server) -> bool {
    let is_blocked = server.configured_link.is_some() && server.is_standby_overdue;
    record.primary.node == *node && server.is_writable && !is_blocked
}

fn primary<N>(note: &Note<N>, server: &Server) -> Step<N> {
    let record = &note.record;
    if record.primary.run != Some(server.run) || matches!(record.phase, Phase::Comparing { .. }) {
        return stand_still(record, server);
    }
    if server.copy.term != record.term {
        return Step::SetTerm(record.term);
    }

    // If someone has changed the setting, the mark no longer proves anything.
    let position = server.copy.position;
    let mark = note.mark.filter(|mark| mark.link == record.link);
    if mark.is_some() && server.configured_link != Some(record.link) {
        return report(record, Status::Blocked { position });
    }

    // Once commits wait for a link, only a record with a newer link ends that.
    let waits = record.phase != Phase::Syncing
        || server.configured_link == Some(record.link)
        || server.sender.is_some_and(|sender| sender.is_caught_up);
    let link = waits.then_some(record.link);
    if server.configured_link != link {
        return Step::WaitFor(link);
    }
    if !server.is_writable {
        return Step::Promote;
    }
    if record.standby.is_some() && server.open_link != Some(record.link) {
        return Step::OpenLink(record.link);
    }

    match (mark, server.sender) {
        _ if waits && server.is_standby_overdue => report(record, Status::Blocked { position }),
        (None, _) if waits => Step::Mark(record.link),
        (Some(mark), Some(sender)) if sender.replayed >= mark.position => {
            report(record, Status::Confirmed { position: sender.replayed })
        }
        _ => report(record, Status::Unconfirmed { position }),
    }
}

fn standby<N>(record: &Record<N>, server: &Server) -> Step<N> {
    let is_following = server.upstream_link == Some(record.link);
    // A primary that stops for a comparison still writes a checkpoint, which the standby needs.
    let may_receive = record.phase == Phase::Promotable || server.is_receiving;
    if record.is_promotable() && is_following && may_receive {
        return report(record, read_only_status(server));
    }
    if record.is_promotable() || (server.upstream_link.is_some() && !is_following) {
        return stand_still(record, server);
    }

    let (copy, fork) = (server.copy, record.fork);
    if copy.term != record.term {
        let is_prefix = copy.term == fork.term && copy.position <= fork.position;
        return if is_prefix { Step::SetTerm(record.term) } else { Step::Rebuild };
    }
    if server.lacks_wal {
        return Step::Rebuild;
    }

    // A later run may be on an older disk image. Catching up under the same link would hide that.
    let run = record.standby.as_ref().and_then(|standby| standby.run);
    if !is_following && run == Some(server.run) {
        return Step::Follow(record.link);
    }
    report(record, read_only_status(server))
}

/// Stops the copy from changing, and reports where it ends.
fn stand_still<N>(record: &Record<N>, server: &Server) -> Step<N> {
    if server.is_writable {
        return Step::Restart;
    }
    if server.upstream_link.is_some() {
        return Step::Disconnect;
    }
    report(record, read_only_status(server))
}

fn read_only_status(server: &Server) -> Status {
    let candidate = Candidate { run: server.run, copy: server.copy };
    if server.is_receiving { Status::Streaming(candidate) } else { Status::Disconnected(candidate) }
}

fn report<N>(record: &Record<N>, status: Status) -> Step<N> {
    Step::Report(Report { epoch: record.epoch, status })
}
