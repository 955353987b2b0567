//! What a node does with its copy. Each step follows from the record, the note and the kernel's
//! state alone, so a daemon can end between any two.

use crate::note::Note;
use crate::record::{Phase, Record, Status};

/// The engine's view of the copy on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Device {
    pub disk: Disk,
    pub link: Link,
    pub is_primary: bool,
    /// The engine holds all I/O back, because it has lost a mirror that was in sync.
    pub is_frozen: bool,
    pub is_mounted: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Disk {
    /// The engine does not have the copy.
    #[default]
    Absent,
    /// The engine has dropped the disk after an error.
    Failed,
    /// A resync has not finished.
    Partial,
    Whole,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Link {
    #[default]
    None,
    /// The engine tries to connect, for the first time or again.
    Waiting,
    Syncing,
    Synced,
    /// Connected, but a disk has failed, or the copies differ.
    Degraded,
}

/// Everything that the next step depends on.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a, N> {
    pub node: &'a N,
    /// The record that a manager has sent, which may be outdated.
    pub record: &'a Record<N>,
    /// `None` if the node has no copy.
    pub note: Option<&'a Note<N>>,
    /// The epoch in which the node has last given a copy up; 0 if it never has.
    pub retired: u64,
    pub device: Device,
    /// Whether this daemon has made the offer for the record's link, and the other node has, too.
    pub has_offered: bool,
    pub peer_has_offered: bool,
    /// Whether several links in a row have led nowhere.
    pub distrusts_metadata: bool,
    /// Whether the mirror is to take over, and no pod has the volume.
    pub may_release: bool,
    /// Whether the machine shuts down.
    pub is_leaving: bool,
}

/// A change of the copy. A note is saved after the change, unless the step says otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<N> {
    Save(Note<N>),
    /// Allocates an empty copy.
    Create(Note<N>),
    Attach,
    Promote,
    Format(Note<N>),
    /// Lets frozen writes complete without the mirror.
    Thaw,
    /// Saves the note *first*, and begins its link.
    Connect(Note<N>),
    Disconnect,
    /// Forgets what the engine knows about the copy, so that all of it is resynced.
    Wipe(Note<N>),
    /// Flushes the copy.
    Seal(Note<N>),
    Demote,
    /// Takes the copy from the engine. No waiting write may be acknowledged to anyone.
    Evict,
    /// Sets the copy aside, with its note.
    Retire,
}

/// The desired state of the file system. Mounts can block, so they run apart from the steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mount {
    #[default]
    Unchanged,
    Mounted,
    Unmounted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next<N> {
    Step(Step<N>),
    /// `offers` says that the copy is ready to begin the record's link.
    Rest {
        status: Status,
        offers: bool,
        mount: Mount,
    },
}

impl<N> Next<N> {
    fn rest(status: Status) -> Self {
        Self::Rest { status, offers: false, mount: Mount::Unchanged }
    }

    fn offer() -> Self {
        Self::Rest { status: Status::Working, offers: true, mount: Mount::Unchanged }
    }

    fn with_mount(self, mount: Mount) -> Self {
        match self {
            Self::Rest { status, offers, .. } => Self::Rest { status, offers, mount },
            step => step,
        }
    }
}

/// The record that a node acts on.
pub fn newest<'a, N>(received: &'a Record<N>, note: Option<&'a Note<N>>) -> &'a Record<N> {
    note.map(|note| &note.record).filter(|noted| noted.epoch >= received.epoch).unwrap_or(received)
}

pub fn next<N: Clone + PartialEq>(now: &Situation<'_, N>) -> Next<N> {
    let Some(note) = now.note else { return without_copy(now) };
    if now.record.epoch > note.record.epoch {
        // The copy is of a volume that was given up.
        if now.record.phase == Phase::New && note.record.phase != Phase::New {
            return evicted(now, Next::Step(Step::Retire));
        }
        return Next::Step(Step::Save(note.with_record(now.record, now.node)));
    }

    if !note.record.has_member(now.node) {
        evicted(now, Next::Step(Step::Retire))
    } else if now.device.disk == Disk::Failed && !note.is_failed {
        Next::Step(Step::Save(Note { is_failed: true, ..note.clone() }))
    } else if note.record.writer == *now.node {
        as_writer(now, note)
    } else {
        as_mirror(now, note)
    }
}

fn without_copy<N: Clone + PartialEq>(now: &Situation<'_, N>) -> Next<N> {
    let record = now.record;
    let then = match record.phase {
        _ if !record.has_member(now.node) || record.epoch < now.retired => {
            Next::rest(Status::Retired)
        }
        Phase::New => Next::Step(Step::Create(Note::new(record, true))),
        Phase::Syncing if record.writer != *now.node => {
            Next::Step(Step::Create(Note::new(record, false)))
        }
        // An empty copy in its place would hide the loss.
        _ => Next::rest(Status::Unfit),
    };
    evicted(now, then)
}

fn as_writer<N: Clone + PartialEq>(now: &Situation<'_, N>, note: &Note<N>) -> Next<N> {
    let (device, phase) = (now.device, note.record.phase);
    if !note.is_intact() {
        return evicted(now, Next::rest(Status::Unfit));
    }
    match device.disk {
        Disk::Absent if now.is_leaving => return Next::rest(Status::Stopped),
        Disk::Absent => return attach(note),
        Disk::Partial | Disk::Failed => return Next::rest(Status::Unfit),
        Disk::Whole => {}
    }

    let lets_go = now.is_leaving || (now.may_release && phase == Phase::Mirrored);
    if lets_go && device.is_primary && !device.is_mounted && !device.is_frozen {
        return Next::Step(Step::Demote);
    }
    // A wiped node can be told by a lagging manager to format. That copy is never mirrored.
    let serves = !lets_go && note.record.was_mirrored();
    let mount = if serves { Mount::Mounted } else { Mount::Unmounted };
    match phase {
        Phase::New if note.is_formatted => Next::rest(Status::Ready),
        Phase::New if now.is_leaving => Next::rest(Status::Working),
        Phase::New if !device.is_primary => Next::Step(Step::Promote),
        Phase::New => Next::Step(Step::Format(Note { is_formatted: true, ..note.clone() })),

        Phase::Syncing if note.synced != note.record.link => alone(now, note, mount),
        Phase::Syncing if !device.is_primary => Next::rest(Status::Lost),
        Phase::Mirrored if !device.is_primary => Next::rest(Status::Stopped),
        Phase::Syncing | Phase::Mirrored if device.link == Link::Synced => {
            Next::rest(Status::InSync).with_mount(mount)
        }
        Phase::Syncing | Phase::Mirrored => Next::rest(Status::Lost),

        Phase::Sealing | Phase::Off if device.link != Link::None => Next::Step(Step::Disconnect),
        Phase::Sealing | Phase::Off if device.is_primary => Next::rest(Status::Frozen),
        Phase::Sealing | Phase::Off => Next::rest(Status::Sealed),
    }
}

/// The writer has the only current copy, and has promised nothing. Only here does it begin to write
/// without a mirror.
fn alone<N: Clone + PartialEq>(now: &Situation<'_, N>, note: &Note<N>, mount: Mount) -> Next<N> {
    let (device, record) = (now.device, &note.record);
    let is_linked = note.linked == record.link;
    if device.link != Link::None && (!is_linked || device.is_frozen || !device.is_primary) {
        return Next::Step(Step::Disconnect);
    }
    if device.is_frozen {
        return Next::Step(Step::Thaw);
    }
    if !device.is_primary {
        return if now.is_leaving {
            Next::rest(Status::Stopped)
        } else {
            Next::Step(Step::Promote)
        };
    }

    let then = if is_linked {
        follow_link(now, note)
    } else if record.mirror.is_none() || now.is_leaving {
        Next::rest(Status::Working)
    } else if now.has_offered && now.peer_has_offered {
        connect(note)
    } else {
        Next::offer()
    };
    then.with_mount(mount)
}

fn as_mirror<N: Clone + PartialEq>(now: &Situation<'_, N>, note: &Note<N>) -> Next<N> {
    let device = now.device;
    if device.is_primary || device.disk == Disk::Failed {
        return Next::Step(Step::Evict);
    }

    let is_attached = device.disk != Disk::Absent && !note.is_restarted;
    match note.record.phase {
        Phase::New => Next::rest(Status::Ready),
        Phase::Syncing => catch_up(now, note),
        _ if !note.is_intact() => Next::rest(Status::Unfit),
        _ if note.is_sealed => Next::rest(Status::Sealed),
        _ if !is_attached || device.disk != Disk::Whole => Next::rest(Status::Unfit),
        Phase::Mirrored if !now.is_leaving => {
            Next::rest(if device.link == Link::Synced { Status::InSync } else { Status::Lost })
        }
        _ if device.link != Link::None => Next::Step(Step::Disconnect),
        _ => Next::Step(Step::Seal(Note { is_sealed: true, ..note.clone() })),
    }
}

/// The mirror is stale, and gets the writer's data.
fn catch_up<N: Clone + PartialEq>(now: &Situation<'_, N>, note: &Note<N>) -> Next<N> {
    let (device, record) = (now.device, &note.record);
    let is_linked = note.linked == record.link;
    if device.link != Link::None && (!is_linked || now.is_leaving) {
        return Next::Step(Step::Disconnect);
    }
    if now.is_leaving {
        return Next::rest(Status::Working);
    }
    if is_linked {
        return follow_link(now, note);
    }

    let is_doubtful = !note.is_intact() || now.distrusts_metadata;
    if device.disk == Disk::Absent && !is_doubtful {
        return attach(note);
    }
    // A stale copy stays as it is until the writer is there to replace it.
    if !(now.has_offered && now.peer_has_offered) {
        return Next::offer();
    }

    let needs_everything = match note.is_pristine {
        // The writer forgets what is still empty with its first resync.
        true => record.link != record.first_link,
        // Until the volume is confirmed, the writer may be another copy than at the last link.
        false if note.linked != 0 && !record.was_mirrored() => true,
        // The engine can record a block as resynced before the disk has it.
        false => note.is_restarted && device.disk == Disk::Partial,
    };
    match is_doubtful || needs_everything {
        true => Next::Step(Step::Wipe(Note::new(record, false))),
        false => connect(note),
    }
}

/// The status of a link that the copy has begun.
fn follow_link<N: Clone>(now: &Situation<'_, N>, note: &Note<N>) -> Next<N> {
    match now.device.link {
        Link::Synced if note.synced == note.linked => Next::rest(Status::InSync),
        Link::Synced => Next::Step(Step::Save(Note { synced: note.linked, ..note.clone() })),
        Link::Syncing => Next::rest(Status::Working),
        // The other node may still need the offer, which only the daemon that made it has.
        Link::Waiting if now.has_offered => Next::offer(),
        Link::Waiting | Link::None | Link::Degraded => Next::rest(Status::Lost),
    }
}

fn connect<N: Clone>(note: &Note<N>) -> Next<N> {
    Next::Step(Step::Connect(Note {
        linked: note.record.link,
        is_pristine: false,
        is_restarted: false,
        is_sealed: false,
        ..note.clone()
    }))
}

fn attach<N: Clone>(note: &Note<N>) -> Next<N> {
    Next::Step(match note.is_restarted {
        true => Step::Attach,
        false => Step::Save(Note { is_restarted: true, ..note.clone() }),
    })
}

/// `then`, once the engine has let go of the copy.
fn evicted<N>(now: &Situation<'_, N>, then: Next<N>) -> Next<N> {
    if now.device.disk == Disk::Absent { then } else { Next::Step(Step::Evict) }
}
