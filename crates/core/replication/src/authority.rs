//! The changes of a record. The caller commits each one only if the record is still the one that it
//! was computed from.

use crate::note::Note;
use crate::record::{Phase, Record, Report, Status};

/// How far the epoch leaps when the store may have forgotten some. Nodes that were away then take
/// the new record for the newer one.
pub const EPOCH_LEAP: u64 = 1_000_000;

/// What the authority knows about a node with a copy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Member {
    pub report: Option<Report>,
    /// Whether the node seems to be down. That may be wrong, and only decides who is waited for.
    pub is_down: bool,
}

impl Member {
    fn status(self, epoch: u64) -> Status {
        self.report.filter(|report| report.epoch == epoch).unwrap_or_default().status
    }
}

/// The record that follows from the reports, if any.
pub fn decide<N: Clone>(record: &Record<N>, writer: Member, mirror: Member) -> Option<Record<N>> {
    use Status::{Frozen, InSync, Lost, Ready, Sealed, Stopped, Unfit};

    let statuses = (writer.status(record.epoch), mirror.status(record.epoch));
    let is_waited_for = !mirror.is_down && statuses.1 != Unfit;
    match (record.phase, statuses) {
        (Phase::New, (Ready, Ready)) => {
            Some(Record { first_link: record.epoch + 1, ..syncing(record) })
        }
        (Phase::Syncing, (InSync, InSync)) => {
            Some(Record { confirmed: record.link, ..next(record, Phase::Mirrored) })
        }
        (Phase::Syncing, (Lost, _) | (_, Lost)) => Some(syncing(record)),

        (Phase::Mirrored, _) if writer.is_down && is_waited_for => {
            Some(next(record, Phase::Sealing))
        }
        // Only the writer's word drops the mirror: its own disk may be the one that has failed.
        (Phase::Mirrored, (Lost, _)) => Some(syncing(record)),
        (Phase::Mirrored, (Stopped | Unfit, _)) => Some(next(record, Phase::Sealing)),

        (Phase::Sealing, (Frozen, _)) if !writer.is_down => Some(syncing(record)),
        (Phase::Sealing, (_, Sealed)) if !mirror.is_down => {
            let (writer, mirror) = (record.mirror.clone()?, Some(record.writer.clone()));
            Some(Record { writer, mirror, ..syncing(record) })
        }
        (Phase::Sealing, (Sealed, _)) if !writer.is_down && !is_waited_for => Some(syncing(record)),
        _ => None,
    }
}

/// Gives the volume another mirror. `None` while its mirror is current.
pub fn replace_mirror<N: Clone>(record: &Record<N>, mirror: Option<N>) -> Option<Record<N>> {
    match record.phase {
        Phase::New => Some(Record { mirror, ..next(record, Phase::New) }),
        Phase::Syncing => Some(Record { mirror, ..syncing(record) }),
        Phase::Mirrored | Phase::Sealing | Phase::Off => None,
    }
}

/// Gives both copies up.
pub fn turn_off<N: Clone>(record: &Record<N>) -> Record<N> {
    next(record, Phase::Off)
}

/// Begins again with empty copies. `None` unless the volume is off.
pub fn start_over<N: Clone>(record: &Record<N>, writer: N, mirror: N) -> Option<Record<N>> {
    let new = Record { writer, mirror: Some(mirror), first_link: 0, ..next(record, Phase::New) };
    (record.phase == Phase::Off).then_some(new)
}

/// How the record of a restored store goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovery<N> {
    /// A member has not shown its note.
    Waiting,
    /// A member knows this newer record, whose members have to be asked next.
    Newer(Record<N>),
    /// No node has acted on a newer record, so this one can follow.
    Done(Record<N>),
}

/// A restored record may be outdated. The writer of each record is a member of the one before, and
/// notes a record before it acts, so the members' notes lead to the newest one that had an effect.
pub fn recover<'n, N: Clone + PartialEq + 'n>(
    record: &Record<N>,
    note_of: impl Fn(&N) -> Option<&'n Note<N>>,
) -> Recovery<N> {
    let noted = record.members().filter_map(&note_of).map(|note| &note.record);
    if let Some(newer) = noted.max_by_key(|it| it.epoch).filter(|it| it.epoch > record.epoch) {
        return Recovery::Newer(newer.clone());
    }
    // A wiped disk has forgotten what its node knew.
    let remembers = |member| note_of(member).is_some_and(|note| note.synced >= record.confirmed);
    if !record.members().all(remembers) {
        return Recovery::Waiting;
    }

    // The store may have confirmed a link that no member has heard of.
    let synced = record.members().filter_map(&note_of).map(|note| note.synced);
    let confirmed = synced.fold(record.confirmed, u64::max);
    let leapt = Record { epoch: record.epoch + EPOCH_LEAP, confirmed, ..record.clone() };
    Recovery::Done(if record.phase == Phase::Syncing { syncing(&leapt) } else { leapt })
}

/// Makes the copy with this note the only one, whatever it lacks. Only an administrator may ask for
/// that.
pub fn force<N: Clone>(record: &Record<N>, writer: N, note: &Note<N>) -> Record<N> {
    let epoch = record.epoch.max(note.record.epoch) + EPOCH_LEAP;
    Record {
        epoch,
        phase: Phase::Syncing,
        writer,
        mirror: None,
        link: epoch,
        first_link: note.record.first_link,
        confirmed: note.synced,
        forced: epoch,
    }
}

fn next<N: Clone>(record: &Record<N>, phase: Phase) -> Record<N> {
    Record { epoch: record.epoch + 1, phase, ..record.clone() }
}

/// The writer goes on alone, and connects to the mirror anew.
fn syncing<N: Clone>(record: &Record<N>) -> Record<N> {
    Record { link: record.epoch + 1, ..next(record, Phase::Syncing) }
}
