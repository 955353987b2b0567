//! A node's runtime: asks the real core for the next step, and carries it out on the model.

use pontoon_replication::replica::{self, Device, Disk, Link, Mount, Next, Situation, Step};
use pontoon_replication::{Note, Phase, Record, Report};

use crate::world::{Blocks, Image, Node, Rule, World};

/// The block of an empty file system.
const FORMAT: Blocks = 1 << (Blocks::BITS - 1);

impl World {
    pub(crate) fn run(&mut self, node: Node, place: usize) {
        if self.is_recovering {
            self.machines[node].recalled = self.machines[node].note.clone();
        }
        let Some(received) = self.received(node, place) else { return };
        let note = self.believed_note(node, &received);
        let record = replica::newest(&received, note.as_ref());

        let machine = &self.machines[node];
        let offers =
            |peer: &Node| *peer != node && self.machines[*peer].last_offer.0 >= record.link;
        let mut device = machine.device;
        if !self.has(Rule::SealDisconnects) && record.phase == Phase::Sealing {
            device.link = Link::None;
        }
        let situation = Situation {
            node: &node,
            record: &received,
            note: note.as_ref(),
            retired: machine.retired,
            device,
            has_offered: machine.offered == record.link,
            peer_has_offered: record.members().any(offers),
            distrusts_metadata: false,
            may_release: self.wants_move,
            is_leaving: machine.is_leaving,
        };

        match replica::next(&situation) {
            Next::Step(step) => self.take(node, step),
            Next::Rest { status, offers, mount } => {
                let report = self.relevant(Report { epoch: record.epoch, status });
                let machine = &mut self.machines[node];
                machine.report = report;
                if offers && machine.offered != record.link {
                    machine.key += u8::from(machine.last_offer.0 >= record.link);
                    (machine.offered, machine.last_offer) =
                        (record.link, (record.link, machine.key));
                }
                if mount != Mount::Unchanged && !device.is_frozen {
                    machine.device.is_mounted = mount == Mount::Mounted;
                }
            }
        }
    }

    /// During a recovery, a node goes on with the record that it has.
    fn received(&self, node: Node, place: usize) -> Option<Record<Node>> {
        match self.is_recovering {
            true => self.machines[node].note.as_ref().map(|note| note.record.clone()),
            false => Some(self.history[place].clone()),
        }
    }

    /// The note, without what a dropped rule would have put in it.
    fn believed_note(&self, node: Node, received: &Record<Node>) -> Option<Note<Node>> {
        let machine = &self.machines[node];
        let mut note = machine.note.clone()?;
        let (phase, disk) = (note.record.phase, machine.device.disk);
        let is_promised = phase == Phase::Syncing && note.synced == note.record.link;
        match self.dropped {
            Some(Rule::OlderRecordsAreIgnored) if received.epoch < note.record.epoch => {
                note.record = received.clone();
            }
            Some(Rule::PromiseIsDurable) if machine.offered == 0 && is_promised => {
                note.synced = note.record.confirmed;
            }
            Some(Rule::RestartedMirrorIsUnfit) if phase == Phase::Sealing => {
                note.is_sealed |= disk == Disk::Absent;
            }
            Some(Rule::FailedDiskIsNoted) if disk != Disk::Failed => note.is_failed = false,
            Some(Rule::InterruptedResyncStartsOver) if disk == Disk::Partial => {
                note.is_restarted = false;
            }
            Some(Rule::PristineOnlyOnTheFirstLink) => note.record.first_link = note.record.link,
            Some(Rule::UnconfirmedMirrorStartsOver) if note.linked != note.record.link => {
                note.linked = 0;
            }
            Some(Rule::WipedDiskIsRecognised) => {
                note.synced = note.synced.max(note.record.confirmed);
            }
            _ => {}
        }
        Some(note)
    }

    fn take(&mut self, node: Node, step: Step<Node>) {
        let flushes = self.has(Rule::SealFlushes);
        let machine = &mut self.machines[node];
        let is_observable = match &step {
            Step::Save(new) => machine.note.as_ref().is_some_and(|old| old.synced != new.synced),
            Step::Thaw | Step::Connect(_) | Step::Disconnect | Step::Evict | Step::Demote => true,
            _ => false,
        };
        self.midway = (!is_observable).then_some(node);

        match step {
            Step::Format(note) => {
                let image = &mut machine.image;
                (image.cached, image.durable, image.marked) = (FORMAT, FORMAT, FORMAT);
                machine.note = Some(note);
            }
            Step::Save(note) => {
                machine.image.is_broken &= !note.is_failed;
                machine.note = Some(note);
            }
            Step::Create(note) => {
                let is_whole = note.record.writer == node;
                let marked = if note.is_pristine { 0 } else { Blocks::MAX };
                machine.image = Image { is_whole, marked, ..Image::default() };
                machine.note = Some(note);
            }
            Step::Attach => {
                machine.device.disk = match machine.image {
                    Image { is_broken: true, .. } => Disk::Failed,
                    Image { is_whole: true, .. } => Disk::Whole,
                    _ => Disk::Partial,
                };
            }
            Step::Promote => machine.device.is_primary = true,
            Step::Demote => machine.device.is_primary = false,
            Step::Thaw => self.thaw(node),
            Step::Connect(note) => self.connect(node, note),
            Step::Disconnect => self.disconnect(node),
            Step::Wipe(note) => {
                (machine.image.marked, machine.image.is_whole) = (Blocks::MAX, false);
                (machine.image.is_broken, machine.device.disk) = (false, Disk::Partial);
                machine.note = Some(note);
            }
            Step::Seal(note) => {
                machine.image.durable =
                    if flushes { machine.image.cached } else { machine.image.durable };
                machine.note = Some(note);
            }
            Step::Evict => self.evict(node),
            Step::Retire => {
                machine.retired = machine.note.take().map_or(0, |note| note.record.epoch);
                (machine.image, machine.offered) = Default::default();
            }
        }
    }

    fn connect(&mut self, node: Node, note: Note<Node>) {
        let key = |member: Option<Node>| {
            let member = member.filter(|_| self.has(Rule::SecretDependsOnBothKeys));
            member.map_or(0, |member| self.machines[member].last_offer.1)
        };
        let secret = (note.linked, [Some(note.record.writer), note.record.mirror].map(key));

        let machine = &mut self.machines[node];
        (machine.device.link, machine.secret, machine.note) = (Link::Waiting, secret, Some(note));
    }

    /// The engine completes the waiting writes that the local disk has taken.
    fn evict(&mut self, node: Node) {
        self.disconnect(node);
        if self.has(Rule::EvictionKillsWriters) {
            self.machines[node].waiting = 0;
        }
        self.thaw(node);
        self.machines[node].device = Device::default();
    }
}
