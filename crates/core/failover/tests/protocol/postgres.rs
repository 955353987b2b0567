//! A model of PostgreSQL servers with streaming replication, and of their disks.

use pontoon_failover::node::{Mark, Note};
use pontoon_failover::{Database, Point, Sender, Server};

use crate::rules::Rule;
use crate::world::{NODES, Node, World};

/// A set of WAL records. Their numbers rise along any WAL, so a position is a count.
pub(crate) type Wal = u32;

/// Everything that survives a power cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Disk {
    pub note: Option<Note<Node>>,
    /// 0 if there is no data.
    pub term: u64,
    pub wal: Wal,
    pub configured_link: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WalSender {
    pub link: u64,
    /// From the configuration that this process has last read.
    pub is_synchronous: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Machine {
    pub disk: Disk,
    pub run: u64,
    pub is_stopped: bool,
    pub is_writable: bool,
    /// From the configuration that the checkpointer has last read.
    pub active_link: Option<u64>,
    /// By the node of their standby.
    pub senders: [Option<WalSender>; NODES],
    /// Commits that are flushed, and whose clients wait.
    pub waiting: Wal,
    pub open_link: Option<u64>,
    /// The primary and the link.
    pub upstream: Option<(Node, u64)>,
}

impl Machine {
    pub(crate) fn copy(&self) -> Point {
        Point { term: self.disk.term, position: self.disk.wal.count_ones().into() }
    }
}

/// The commits up to a position.
fn prefix(wal: Wal, position: u64) -> Wal {
    let mut rest = wal;
    for _ in 0..position {
        rest &= rest.wrapping_sub(1);
    }
    wal & !rest
}

impl World {
    /// What a node sees of its server, for a record with this link.
    pub(crate) fn observe(&self, node: Node, link: u64) -> Database {
        let machine = &self.machines[node];
        if machine.disk.term == 0 {
            return Database::Unusable;
        }
        if machine.is_stopped {
            return Database::Stopped;
        }

        let mut senders = machine.senders.iter();
        let standby = senders.position(|sender| sender.is_some_and(|it| it.link == link));
        let replayed = standby.map(|standby| self.machines[standby].copy().position);
        Database::Running(Server {
            run: machine.run,
            copy: machine.copy(),
            is_writable: machine.is_writable,
            configured_link: machine.disk.configured_link,
            open_link: machine.open_link,
            // Commits may begin to wait at any backlog, and a standby may be given up on at once.
            sender: replayed.map(|replayed| Sender { replayed, is_caught_up: true }),
            is_standby_overdue: standby.is_none(),
            upstream_link: machine.upstream.map(|(_, link)| link),
            is_receiving: self.machines.iter().any(|other| other.senders[node].is_some()),
            lacks_wal: self.lacks_wal == Some(node),
        })
    }

    pub(crate) fn commit(&mut self, node: Node) {
        let commit = 1 << self.records;
        self.records += 1;
        self.machines[node].disk.wal |= commit;
        self.machines[node].waiting |= commit;
        self.release(node);
    }

    /// Acknowledges the commits that have nothing left to wait for.
    fn release(&mut self, node: Node) {
        let machine = &self.machines[node];
        let is_synchronous = |at: &Node| machine.senders[*at].is_some_and(|it| it.is_synchronous);
        let flushed = (0..NODES).filter(is_synchronous).map(|at| self.machines[at].copy().position);
        let released = match machine.active_link {
            Some(_) => machine.waiting & prefix(machine.disk.wal, flushed.max().unwrap_or(0)),
            None => machine.waiting,
        };

        self.has_forked |= released != 0 && self.acknowledged & !machine.disk.wal != 0;
        self.acknowledged |= released;
        self.machines[node].waiting &= !released;
    }

    /// The checkpointer reads the configuration.
    pub(crate) fn reload(&mut self, node: Node) {
        self.machines[node].active_link = self.machines[node].disk.configured_link;
        self.release(node);
    }

    pub(crate) fn mark(&mut self, node: Node, link: u64) {
        if !self.lacks(Rule::SettingIsActiveBeforeTheMark) {
            self.reload(node);
        }
        if !self.lacks(Rule::NoOtherSenderIsSynchronous) {
            for sender in &mut self.machines[node].senders {
                sender.take_if(|sender| sender.link != link && sender.is_synchronous);
            }
        }
        let position = self.machines[node].copy().position;
        let note = self.machines[node].disk.note.as_mut().expect("a node notes before it acts");
        note.mark = Some(Mark { link, position });
    }

    /// A clean stop writes a checkpoint, and sends all WAL to the connected standbys.
    pub(crate) fn shut_down(&mut self, node: Node) {
        if self.records < Wal::BITS.into() {
            self.machines[node].disk.wal |= 1 << self.records;
            self.records += 1;
        }
        self.machines[node].waiting = 0;
        for standby in 0..NODES {
            if self.machines[node].senders[standby].is_some() {
                (0..self.records).for_each(|_| self.stream(standby));
            }
        }
        self.restart(node);
    }

    /// A WAL sender reads the configuration, or starts. Nothing happens if the primary refuses.
    pub(crate) fn connect(&mut self, standby: Node) {
        let Some((primary, link)) = self.machines[standby].upstream else { return };
        let machine = &self.machines[primary];
        let has_slot = machine.open_link == Some(link);
        // A connected sender can reload its configuration after its link has been replaced.
        let is_accepted = has_slot || machine.senders[standby].is_some();
        if !is_accepted || self.lacks_wal == Some(standby) {
            return;
        }

        let is_named = |configured| configured == link || self.lacks(Rule::LinksHaveTheirOwnNames);
        let is_synchronous = machine.disk.configured_link.is_some_and(is_named);
        self.machines[primary].senders[standby] = Some(WalSender { link, is_synchronous });
        self.release(primary);
    }

    /// A standby flushes the commit at its next position, even if the earlier ones differ.
    pub(crate) fn stream(&mut self, standby: Node) {
        let has_sender = |machine: &Machine| machine.senders[standby].is_some();
        let Some(primary) = self.machines.iter().position(has_sender) else { return };
        let wal = self.machines[primary].disk.wal;
        let position = self.machines[standby].copy().position;
        self.machines[standby].disk.wal |= prefix(wal, position + 1) & !prefix(wal, position);
        self.release(primary);
    }

    pub(crate) fn cut_link(&mut self, standby: Node) {
        self.machines.iter_mut().for_each(|machine| machine.senders[standby] = None);
    }

    pub(crate) fn disconnect(&mut self, standby: Node) {
        self.cut_link(standby);
        self.machines[standby].upstream = None;
    }

    pub(crate) fn restart(&mut self, node: Node) {
        self.cut_link(node);
        let Machine { disk, run, .. } = std::mem::take(&mut self.machines[node]);
        self.machines[node] =
            Machine { run: run + 1, active_link: disk.configured_link, disk, ..Machine::default() };
    }

    pub(crate) fn cut_power(&mut self, node: Node) {
        let Machine { is_writable, disk, .. } = &self.machines[node];
        if !is_writable && self.lacks(Rule::StandbyFlushesBeforeItReplies) {
            let flushed = self.machines[node].copy().position.saturating_sub(1);
            self.machines[node].disk.wal = prefix(disk.wal, flushed);
        }
        self.restart(node);
    }

    /// Replaces a copy with a base backup.
    pub(crate) fn rebuild(&mut self, node: Node, primary: Node, term: u64) {
        let source = &self.machines[primary];
        if source.is_writable && source.disk.term == term {
            let note = self.machines[node].disk.note.clone();
            self.machines[node].disk = Disk { note, ..source.disk.clone() };
            self.lacks_wal.take_if(|lagging| *lagging == node);
            self.restart(node);
        }
    }
}
