//! The changes of a record. The caller commits each one only if the stored record is still the one
//! that it was computed from.

use crate::record::{Member, Phase, Point, Record};
use crate::report::{Candidate, Report, Status};

/// How far the epoch leaps when the store may have forgotten some. Nodes that were away then take
/// the new record for the newer one.
pub const EPOCH_LEAP: u64 = 1_000_000;

/// Whether a node seems to work. That may be wrong, and only decides who is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    Up,
    /// The managers can't reach the machine. Its server may still serve clients.
    Unreachable,
    /// The server has made no progress for a long time.
    Stalled,
}

/// What the authority knows about a member.
#[derive(Clone, Copy, Debug)]
pub struct Observed {
    pub report: Option<Report>,
    pub liveness: Liveness,
}

impl Observed {
    /// The status of a member that is up, if it knows the record.
    fn status(self, epoch: u64) -> Option<Status> {
        let report = self.report.filter(|report| report.epoch == epoch)?;
        (self.liveness == Liveness::Up).then_some(report.status)
    }

    /// Whether there is no point in waiting for this member to report a copy that fits.
    fn is_out(self, epoch: u64, fits: impl Fn(Point) -> bool) -> bool {
        match self.status(epoch) {
            Some(Status::Unavailable) => true,
            Some(Status::Disconnected(candidate)) => !fits(candidate.copy),
            _ => self.liveness != Liveness::Up,
        }
    }
}

/// The record that follows from the reports, if any.
pub fn decide<N: Clone>(
    record: &Record<N>,
    primary: Observed,
    standby: Observed,
) -> Option<Record<N>> {
    match record.phase {
        Phase::Syncing | Phase::Resuming => while_syncing(record, primary, standby),
        Phase::Promotable => while_promotable(record, primary, standby),
        Phase::Comparing { is_switchover } => compare(record, primary, standby, is_switchover),
    }
}

fn while_syncing<N: Clone>(
    record: &Record<N>,
    primary: Observed,
    standby: Observed,
) -> Option<Record<N>> {
    let standby_run = record.standby.as_ref().and_then(|standby| standby.run);
    match (primary.status(record.epoch), standby.status(record.epoch)) {
        (Some(Status::Disconnected(restarted)), _) if record.fits_primary(restarted.copy) => {
            Some(new_term(record, restarted))
        }
        (_, Some(Status::Disconnected(started))) if standby_run != Some(started.run) => {
            Some(with_standby_run(new_link(record), started.run))
        }
        (Some(Status::Blocked { position }), _) => {
            Some(Record { floor: position, ..new_link(record) })
        }
        (Some(Status::Confirmed { position }), _) => {
            Some(Record { floor: position, ..next(record, Phase::Promotable) })
        }
        (Some(Status::Unconfirmed { position }), _) => raise_floor(record, position),
        _ => None,
    }
}

fn while_promotable<N: Clone>(
    record: &Record<N>,
    primary: Observed,
    standby: Observed,
) -> Option<Record<N>> {
    match (primary.status(record.epoch), standby.status(record.epoch)) {
        (Some(Status::Confirmed { position }), _) => raise_floor(record, position),
        // Only the primary's own report drops the standby: its disk may be the one that has failed.
        (Some(Status::Blocked { position }), _) => {
            Some(Record { floor: position, ..new_link(record) })
        }
        (Some(Status::Disconnected(_)), _) => {
            Some(next(record, Phase::Comparing { is_switchover: false }))
        }
        (_, Some(Status::Disconnected(candidate))) if primary.is_out(record.epoch, |_| true) => {
            promote(record, candidate)
        }
        // A pair that has only lost the managers keeps its roles.
        (_, Some(Status::Streaming(candidate))) if primary.liveness == Liveness::Stalled => {
            promote(record, candidate)
        }
        _ => None,
    }
}

fn compare<N: Clone>(
    record: &Record<N>,
    primary: Observed,
    standby: Observed,
    is_switchover: bool,
) -> Option<Record<N>> {
    let stopped = |member: Observed| match member.status(record.epoch)? {
        Status::Disconnected(candidate) => Some(candidate),
        _ => None,
    };
    // A primary that never gets this record keeps its standby connected.
    if let Some(Status::Streaming(new)) = standby.status(record.epoch)
        && primary.liveness != Liveness::Up
    {
        return promote(record, new);
    }

    let old = stopped(primary).filter(|candidate| record.fits_primary(candidate.copy));
    let new = stopped(standby).filter(|candidate| record.fits_standby(candidate.copy));

    match (old, new) {
        (Some(old), Some(new)) => {
            // A standby is only ahead of a primary whose disk has gone back in time.
            let (ahead, behind) = (new.copy.position, old.copy.position);
            // A primary that has failed once may fail again, and the standby would then be of no use.
            let is_preferred = match is_switchover {
                true => ahead == behind,
                false => record.standby.as_ref().is_some_and(|it| it.run == Some(new.run)),
            };
            if ahead > behind || is_preferred {
                return promote(record, new);
            }
            let resuming = Record { phase: Phase::Resuming, ..new_term(record, old) };
            Some(with_standby_run(resuming, new.run))
        }
        (Some(old), None) if standby.is_out(record.epoch, |copy| record.fits_standby(copy)) => {
            Some(new_term(record, old))
        }
        (None, Some(new)) if primary.is_out(record.epoch, |copy| record.fits_primary(copy)) => {
            promote(record, new)
        }
        _ => None,
    }
}

/// Swaps the roles without a failure. `None` unless the standby is promotable. If the standby lacks
/// any WAL once the primary has stopped, the primary resumes instead.
pub fn switch_over<N: Clone>(record: &Record<N>) -> Option<Record<N>> {
    let comparing = Phase::Comparing { is_switchover: true };
    (record.phase == Phase::Promotable).then(|| next(record, comparing))
}

/// Replaces or removes the standby. `None` unless the primary reports that it accepts writes,
/// because the standby could otherwise be the only copy that is left.
pub fn set_standby<N: Clone>(
    record: &Record<N>,
    primary: Observed,
    node: Option<N>,
) -> Option<Record<N>> {
    let is_writable = matches!(
        primary.status(record.epoch)?,
        Status::Unconfirmed { .. } | Status::Confirmed { .. } | Status::Blocked { .. }
    );
    let standby = node.map(|node| Member { node, run: None });
    is_writable.then(|| Record { standby, ..new_link(record) })
}

/// Makes a copy the primary, whatever it lacks, and gives it no standby. This is for data that was
/// replaced, and for an administrator's choice when no candidate is safe. The former primary must
/// have stopped, or have been cut off from its clients.
pub fn force<N>(newest_epoch: u64, node: N, candidate: Candidate) -> Record<N> {
    let epoch = newest_epoch + EPOCH_LEAP;
    Record {
        epoch,
        phase: Phase::Syncing,
        primary: Member { node, run: Some(candidate.run) },
        standby: None,
        term: epoch,
        // Replaced data can have the term of any other copy, so no copy counts as its prefix.
        fork: Point { term: epoch, position: 0 },
        link: epoch,
        floor: candidate.copy.position,
    }
}

/// What a node has said about its note, since the store was restored.
#[derive(Debug)]
pub enum Answer<'n, N> {
    Pending,
    NoNote,
    Noted(&'n Record<N>),
}

/// How the record of a restored store continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovery<N> {
    /// A member hasn't answered, or the primary has no note.
    Waiting,
    /// A member knows this newer record, whose members have to be asked next.
    Newer(Record<N>),
    /// No node has acted on a newer record, so this one can be stored.
    Done(Record<N>),
}

/// A restored record may be outdated. The primary of each record is a member of the one before, and
/// notes a record before it acts, so the members' notes lead to the newest one that had an effect.
pub fn recover<'n, N: Clone + PartialEq + 'n>(
    record: &Record<N>,
    answer_of: impl Fn(&N) -> Answer<'n, N>,
) -> Recovery<N> {
    let noted_by = |node| match answer_of(node) {
        Answer::Noted(noted) => Some(noted),
        Answer::Pending | Answer::NoNote => None,
    };
    let newest = record.nodes().filter_map(noted_by).max_by_key(|noted| noted.epoch);
    if let Some(newer) = newest.filter(|noted| noted.epoch > record.epoch) {
        return Recovery::Newer(newer.clone());
    }

    // A new standby may have no note yet. A primary without one has lost its disk.
    let is_pending = record.nodes().any(|node| matches!(answer_of(node), Answer::Pending));
    if is_pending || noted_by(&record.primary.node).is_none() {
        return Recovery::Waiting;
    }
    Recovery::Done(new_link(&Record { epoch: record.epoch + EPOCH_LEAP, ..record.clone() }))
}

fn next<N: Clone>(record: &Record<N>, phase: Phase) -> Record<N> {
    Record { epoch: record.epoch + 1, phase, ..record.clone() }
}

/// The primary commits alone, and the standby connects again.
fn new_link<N: Clone>(record: &Record<N>) -> Record<N> {
    Record { link: record.epoch + 1, ..next(record, Phase::Syncing) }
}

/// Lets this run of the primary's server accept writes.
fn new_term<N: Clone>(record: &Record<N>, candidate: Candidate) -> Record<N> {
    Record {
        primary: Member { node: record.primary.node.clone(), run: Some(candidate.run) },
        term: record.epoch + 1,
        fork: candidate.copy,
        floor: candidate.copy.position,
        ..new_link(record)
    }
}

fn promote<N: Clone>(record: &Record<N>, candidate: Candidate) -> Option<Record<N>> {
    let primary = record.standby.clone().filter(|_| record.fits_standby(candidate.copy))?;
    let standby = Some(Member { node: record.primary.node.clone(), run: None });
    Some(new_term(&Record { primary, standby, ..record.clone() }, candidate))
}

fn with_standby_run<N>(record: Record<N>, run: u64) -> Record<N> {
    let standby = record.standby.map(|standby| Member { run: Some(run), ..standby });
    Record { standby, ..record }
}

/// Nodes don't act on the floor, so their reports stay valid.
fn raise_floor<N: Clone>(record: &Record<N>, floor: u64) -> Option<Record<N>> {
    (floor > record.floor).then(|| Record { floor, ..record.clone() })
}

#[cfg(test)]
mod tests;
