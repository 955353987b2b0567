//! The state of the model, its events, and what must always hold.

use std::rc::Rc;

use pontoon_replication::authority::{self, Member, Recovery};
use pontoon_replication::replica::{Device, Disk, Link};
use pontoon_replication::{Note, Phase, Record, Report, Status};

pub(crate) type Node = usize;
pub(crate) const NODES: usize = 3;
/// A set of writes. Each goes to a block of its own.
pub(crate) type Blocks = u32;

/// What the protocol and its runtime rely on. The model can do without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Rule {
    LostMirrorFreezesWrites,
    RecordChangesByCompareAndSwap,
    ReportsCountInTheirEpoch,
    OlderRecordsAreIgnored,
    PromiseIsDurable,
    SealDisconnects,
    SealFlushes,
    RestartedMirrorIsUnfit,
    FailedDiskIsNoted,
    EvictionKillsWriters,
    InterruptedResyncStartsOver,
    PristineOnlyOnTheFirstLink,
    UnconfirmedMirrorStartsOver,
    WipedDiskIsRecognised,
    SecretDependsOnBothKeys,
    RestoredRecordIsRecovered,
}

impl Rule {
    pub(crate) const ALL: [Self; 16] = [
        Self::LostMirrorFreezesWrites,
        Self::RecordChangesByCompareAndSwap,
        Self::ReportsCountInTheirEpoch,
        Self::OlderRecordsAreIgnored,
        Self::PromiseIsDurable,
        Self::SealDisconnects,
        Self::SealFlushes,
        Self::RestartedMirrorIsUnfit,
        Self::FailedDiskIsNoted,
        Self::EvictionKillsWriters,
        Self::InterruptedResyncStartsOver,
        Self::PristineOnlyOnTheFirstLink,
        Self::UnconfirmedMirrorStartsOver,
        Self::WipedDiskIsRecognised,
        Self::SecretDependsOnBothKeys,
        Self::RestoredRecordIsRecovered,
    ];
}

/// A copy on a disk, with the engine's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Image {
    /// What a read returns, and what is left after a power cut.
    pub cached: Blocks,
    pub durable: Blocks,
    /// Where the copy may differ from the other one.
    pub marked: Blocks,
    pub is_whole: bool,
    /// The disk refuses requests until the node has noted that.
    pub is_broken: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Machine {
    pub note: Option<Note<Node>>,
    pub retired: u64,
    pub image: Image,
    pub device: Device,
    /// The secret that the engine has: of a link, and of the keys in its two offers.
    pub secret: (u64, [u8; 2]),
    /// Writes that wait in a frozen device.
    pub waiting: Blocks,
    /// In the daemon's memory: the link that it has offered, and whether the machine shuts down.
    pub offered: u64,
    pub is_leaving: bool,
    /// Differs between two offers of one link.
    pub key: u8,
    /// In the store: the last report, the last offer, and the note of a recovery.
    pub report: Option<Report>,
    pub last_offer: (u64, u8),
    /// A report of an earlier failover, which is still on its way.
    pub late: Option<Report>,
    pub recalled: Option<Note<Node>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub dropped: Option<Rule>,
    pub machines: [Machine; NODES],
    /// All records that were committed. A manager that lags may send any.
    pub history: Rc<Vec<Record<Node>>>,
    pub is_recovering: bool,
    pub was_wiped: bool,
    /// Whether the mirror is to take over.
    pub wants_move: bool,
    /// The node whose last step no other one can observe.
    pub midway: Option<Node>,
    pub writes: u64,
    pub acknowledged: Blocks,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// The node takes a step or reports, with the record at this place in the history.
    Run(Node, usize),
    /// The authority decides, and believes these of the writer and the mirror to be down.
    Decide(bool, bool),
    /// A leader that lags decides on the record before.
    DecideLate,
    LateReport(Node),
    Write(Node),
    Handshake(Node),
    Resync(Node),
    FinishResync(Node),
    /// The mirror flushes what it has confirmed.
    Barrier(Node),
    Fault(Fault),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    CutLink(Node),
    CutPower(Node),
    RestartDaemon(Node),
    ShutDown(Node),
    BreakDisk(Node),
    WipeDisk(Node),
    /// The authority takes the writer of a mirrored volume for dead.
    Suspect,
    Move,
    ReplaceMirror,
    /// The store goes back to this place in the history.
    Restore(usize),
}

impl World {
    pub(crate) fn new(dropped: Option<Rule>) -> Self {
        Self {
            dropped,
            machines: Default::default(),
            history: Rc::new(vec![Record::new(0, 1)]),
            is_recovering: false,
            was_wiped: false,
            wants_move: false,
            midway: None,
            writes: 0,
            acknowledged: 0,
        }
    }

    /// A healthy volume with one write.
    pub(crate) fn mirrored(dropped: Option<Rule>) -> Self {
        let mut world = Self::new(dropped);
        assert_eq!(world.settle(), Ok(true));
        world.apply(Event::Write(0));
        world.apply(Event::Barrier(0));
        world
    }

    pub(crate) fn record(&self) -> &Record<Node> {
        &self.history[self.history.len() - 1]
    }

    pub(crate) fn has(&self, rule: Rule) -> bool {
        self.dropped != Some(rule)
    }

    /// What can happen without a fault, but for writes and lagging managers.
    pub(crate) fn fair_events(&self) -> Vec<Event> {
        let mut events = vec![Event::Decide(false, false)];
        for (node, machine) in self.machines.iter().enumerate() {
            events.push(Event::Run(node, self.history.len() - 1));
            match machine.device.link {
                Link::Waiting => events.push(Event::Handshake(node)),
                _ if !machine.device.is_primary => {}
                Link::Syncing => events.extend([Event::Resync(node), Event::FinishResync(node)]),
                Link::Synced => events.push(Event::Barrier(node)),
                Link::None | Link::Degraded => {}
            }
        }
        events
    }

    /// Everything that can happen without a fault. Some of it has no effect.
    pub(crate) fn events(&self) -> Vec<Event> {
        let mut events = self.fair_events();
        for (node, machine) in self.machines.iter().enumerate() {
            events.extend(machine.late.map(|_| Event::LateReport(node)));
            events.extend(machine.device.is_mounted.then_some(Event::Write(node)));

            // Of the records that a node ignores, one is enough.
            let differs = |place: &usize| match &machine.note {
                Some(_) if !self.has(Rule::OlderRecordsAreIgnored) => true,
                Some(note) => self.history[*place].epoch >= note.record.epoch,
                None => self.history[*place].has_member(&node),
            };
            let older = (0..self.history.len() - 1).filter(differs);
            events.extend(older.map(|place| Event::Run(node, place)));
        }

        if self.record().phase == Phase::Sealing {
            events.extend([Event::Decide(true, false), Event::Decide(false, true)]);
        }
        if !self.has(Rule::RecordChangesByCompareAndSwap) {
            events.push(Event::DecideLate);
        }
        events
    }

    pub(crate) fn faults(&self) -> impl Iterator<Item = Event> {
        let of_node = [
            Fault::CutLink,
            Fault::CutPower,
            Fault::RestartDaemon,
            Fault::ShutDown,
            Fault::BreakDisk,
            Fault::WipeDisk,
        ];
        let with_copy = (0..NODES).filter(|node| self.machines[*node].note.is_some());
        let faults = with_copy.flat_map(move |node| of_node.map(|fault| fault(node)));
        let faults = faults.chain([Fault::Suspect, Fault::Move, Fault::ReplaceMirror]);
        faults.chain((0..self.history.len() - 1).map(Fault::Restore)).map(Event::Fault)
    }

    pub(crate) fn apply(&mut self, event: Event) {
        self.midway = None;
        match event {
            Event::Run(node, place) => self.run(node, place),
            Event::Decide(..) if self.is_recovering => self.recover(),
            Event::Decide(writer, mirror) => self.decide(self.record().clone(), [writer, mirror]),
            Event::DecideLate => {
                if let Some(older) = self.history.iter().rev().nth(1) {
                    self.decide(older.clone(), [false, false]);
                }
            }
            Event::LateReport(node) => {
                let epoch =
                    (!self.has(Rule::ReportsCountInTheirEpoch)).then_some(self.record().epoch);
                let late = self.machines[node].late.take();
                self.machines[node].report =
                    late.map(|it| Report { epoch: epoch.unwrap_or(it.epoch), ..it });
            }
            Event::Write(node) => self.write(node),
            Event::Handshake(node) => self.handshake(node),
            Event::Resync(node) => self.resync(node),
            Event::FinishResync(node) => self.finish_resync(node),
            Event::Barrier(node) => self.barrier(node),
            Event::Fault(fault) => self.inject(fault),
        }
    }

    fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::CutLink(node) => self.cut_link(node),
            Fault::CutPower(node) => self.cut_power(node),
            Fault::RestartDaemon(node) => self.machines[node].offered = 0,
            Fault::ShutDown(node) => self.machines[node].is_leaving = true,
            Fault::BreakDisk(node) => self.break_disk(node),
            // With both disks gone, nothing is promised.
            Fault::WipeDisk(_) if self.was_wiped => {}
            Fault::WipeDisk(node) => {
                self.was_wiped = true;
                self.cut_power(node);
                let machine = &mut self.machines[node];
                (machine.note, machine.retired, machine.image) = Default::default();
            }
            Fault::Suspect if !self.is_recovering => {
                self.decide(self.record().clone(), [true, false]);
            }
            Fault::Move => self.wants_move = true,
            Fault::ReplaceMirror if !self.is_recovering => {
                let other = (0..NODES).find(|node| !self.record().has_member(node));
                let is_retired = other.is_some_and(|node| self.machines[node].note.is_none());
                self.commit(authority::replace_mirror(self.record(), other).filter(|_| is_retired));
            }
            Fault::Suspect | Fault::ReplaceMirror => {}
            Fault::Restore(place) => {
                Rc::make_mut(&mut self.history).truncate(place + 1);
                self.is_recovering = self.has(Rule::RestoredRecordIsRecovered);
                for machine in &mut self.machines {
                    (machine.report, machine.recalled) = (None, None);
                }
            }
        }
    }

    fn decide(&mut self, record: Record<Node>, are_down: [bool; 2]) {
        let member = |node: Option<Node>, is_down| Member {
            report: node.and_then(|node| self.machines[node].report),
            is_down,
        };
        let writer = member(Some(record.writer), are_down[0]);
        let mirror = member(record.mirror, are_down[1]);

        let epoch = self.record().epoch + 1;
        let next = authority::decide(&record, writer, mirror);
        self.commit(next.map(|next| match next.epoch == epoch {
            true => next,
            false => Record { epoch, link: epoch, ..next },
        }));
    }

    fn recover(&mut self) {
        match authority::recover(self.record(), |node| self.machines[*node].recalled.as_ref()) {
            Recovery::Waiting => {}
            Recovery::Newer(record) => self.commit(Some(record)),
            Recovery::Done(record) => {
                self.commit(Some(record));
                self.is_recovering = false;
                self.machines.iter_mut().for_each(|machine| machine.recalled = None);
            }
        }
    }

    fn commit(&mut self, record: Option<Record<Node>>) {
        self.wants_move &= record.as_ref().is_none_or(|record| record.phase != Phase::Syncing);
        let Some(record) = record else { return };
        Rc::make_mut(&mut self.history).push(record);
        for node in 0..NODES {
            self.machines[node].report =
                self.machines[node].report.and_then(|it| self.relevant(it));
        }
    }

    /// The report, unless no decision can depend on it. That saves states.
    pub(crate) fn relevant(&self, report: Report) -> Option<Report> {
        let is_current =
            report.epoch == self.record().epoch || !self.has(Rule::RecordChangesByCompareAndSwap);
        (is_current && ![Status::Working, Status::Retired].contains(&report.status))
            .then_some(report)
    }

    /// Lets everything run without faults. Returns whether the volume is mirrored in the end.
    pub(crate) fn settle(&mut self) -> Result<bool, &'static str> {
        for _ in 0..200 {
            let before = self.clone();
            for event in self.fair_events() {
                self.apply(event);
                self.check()?;
            }
            if *self == before {
                let writer = self.machines[self.record().writer].device;
                return Ok(self.record().phase == Phase::Mirrored && writer.is_mounted);
            }
        }
        Err("the volume does not come to rest")
    }

    pub(crate) fn check(&self) -> Result<(), &'static str> {
        for (node, machine) in self.machines.iter().enumerate() {
            let (device, cached) = (machine.device, machine.image.cached);
            let serves = device.is_mounted && !device.is_frozen && device.disk != Disk::Failed;
            if serves && cached & self.acknowledged != self.acknowledged {
                return Err("a mounted copy lacks an acknowledged write");
            }

            let peer = self.peer_of(node).filter(|_| device.link == Link::Synced);
            if peer.is_some_and(|peer| self.machines[peer].image.cached != cached) {
                return Err("copies that are in sync differ");
            }
        }
        Ok(())
    }
}
