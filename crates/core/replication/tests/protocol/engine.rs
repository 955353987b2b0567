//! DRBD 8.4 with protocol C, as far as the protocol depends on it.
//!
//! A write completes when the writer's disk has it durably, and the mirror's disk has it in its
//! cache. Until the mirror has flushed, the block is marked. A resync copies the marked blocks.

use pontoon_replication::replica::{Device, Disk, Link};

use crate::world::{Blocks, NODES, Node, Rule, World};

impl World {
    /// The node that this one is connected to.
    pub(crate) fn peer_of(&self, node: Node) -> Option<Node> {
        self.with_secret_of(node, |link| link != Link::None && link != Link::Waiting)
    }

    fn with_secret_of(&self, node: Node, is_wanted: impl Fn(Link) -> bool) -> Option<Node> {
        let matches = |other: &Node| {
            let (own, theirs) = (&self.machines[node], &self.machines[*other]);
            *other != node
                && own.secret == theirs.secret
                && is_wanted(own.device.link)
                && is_wanted(theirs.device.link)
        };
        (0..NODES).find(matches)
    }

    /// The mirror of a primary whose link is in this state.
    fn mirror_of(&self, node: Node, link: Link) -> Option<Node> {
        let device = self.machines[node].device;
        self.peer_of(node).filter(|_| device.is_primary && device.link == link)
    }

    fn set_link(&mut self, nodes: [Node; 2], link: Link) {
        nodes.into_iter().for_each(|node| self.machines[node].device.link = link);
    }

    /// An application writes and syncs. Applications get a volume once it was mirrored.
    pub(crate) fn write(&mut self, node: Node) {
        let is_bound = self.history.iter().any(|record| record.was_mirrored());
        let (peer, machine) = (self.peer_of(node), &mut self.machines[node]);
        let (device, block) = (machine.device, 1 << self.writes);
        if !is_bound || !device.is_mounted || machine.waiting != 0 {
            return;
        }

        let is_stored = device.disk != Disk::Failed;
        if is_stored {
            machine.image.cached |= block;
            machine.image.durable = machine.image.cached;
            machine.image.marked |= block;
        }
        self.writes += 1;
        if device.is_frozen {
            machine.waiting = if is_stored { block } else { 0 };
            return;
        }

        let peer = peer.map(|peer| &mut self.machines[peer]);
        let peer = peer.filter(|peer| peer.device.disk != Disk::Failed);
        let is_mirrored = peer.is_some_and(|peer| {
            peer.image.cached |= block;
            peer.image.marked |= if is_stored { 0 } else { block };
            peer.device.disk == Disk::Whole
        });
        self.acknowledged |= if is_stored || is_mirrored { block } else { 0 };
    }

    pub(crate) fn barrier(&mut self, node: Node) {
        if let Some(mirror) = self.mirror_of(node, Link::Synced) {
            self.machines[mirror].image.durable = self.machines[mirror].image.cached;
            self.machines[node].image.marked = 0;
        }
    }

    /// The engine connects by itself, also after a cut.
    pub(crate) fn handshake(&mut self, node: Node) {
        let peer = self.with_secret_of(node, |link| link == Link::Waiting);
        let Some(peer) = peer else { return self.refuse(node) };
        if !self.machines[node].device.is_primary {
            return;
        }
        let disks = [node, peer].map(|one| self.machines[one].device.disk);

        // It sends the waiting writes again.
        if disks[1] != Disk::Failed {
            self.machines[peer].image.cached |= self.machines[node].waiting;
        }
        let link = if disks.contains(&Disk::Failed) {
            Link::Degraded
        } else if self.machines[node].device.is_frozen {
            Link::Synced
        } else {
            let mirror = &mut self.machines[peer];
            (mirror.device.disk, mirror.image.is_whole) = (Disk::Partial, false);
            Link::Syncing
        };
        self.set_link([node, peer], link);
        self.thaw(node);
    }

    /// A node gives up on a peer that has another secret for their link.
    fn refuse(&mut self, node: Node) {
        let link = self.machines[node].secret.0;
        let waits = |one: &Node| {
            self.machines[*one].device.link == Link::Waiting && self.machines[*one].secret.0 == link
        };
        if waits(&node) && (0..NODES).filter(waits).count() > 1 {
            self.disconnect(node);
        }
    }

    pub(crate) fn thaw(&mut self, node: Node) {
        self.machines[node].device.is_frozen = false;
        self.acknowledged |= std::mem::take(&mut self.machines[node].waiting);
    }

    /// Copies the marked blocks into the mirror's cache, and clears the marks.
    pub(crate) fn resync(&mut self, node: Node) {
        let Some(mirror) = self.mirror_of(node, Link::Syncing) else { return };
        let marks = [node, mirror].map(|one| std::mem::take(&mut self.machines[one].image.marked));
        let (marked, source): (Blocks, _) = (marks[0] | marks[1], self.machines[node].image.cached);

        let target = &mut self.machines[mirror].image;
        target.cached = (target.cached & !marked) | (source & marked);
    }

    pub(crate) fn finish_resync(&mut self, node: Node) {
        let Some(mirror) = self.mirror_of(node, Link::Syncing) else { return };
        self.resync(node);

        let target = &mut self.machines[mirror];
        (target.image.durable, target.image.is_whole) = (target.image.cached, true);
        target.device.disk = Disk::Whole;
        self.set_link([node, mirror], Link::Synced);
    }

    pub(crate) fn cut_link(&mut self, node: Node) {
        let Some(peer) = self.peer_of(node) else { return };
        for (one, other) in [(node, peer), (peer, node)] {
            let freezes = self.has(Rule::LostMirrorFreezesWrites)
                && self.machines[other].device.disk == Disk::Whole;
            let device = &mut self.machines[one].device;
            device.is_frozen |= freezes && device.is_primary;
        }
        self.set_link([node, peer], Link::Waiting);
    }

    pub(crate) fn disconnect(&mut self, node: Node) {
        self.cut_link(node);
        let machine = &mut self.machines[node];
        (machine.device.link, machine.secret) = (Link::None, Default::default());

        // Without a role, a disk and a link, nothing is left of the device.
        if machine.device.disk == Disk::Failed && !machine.device.is_primary {
            machine.device = Device::default();
        }
    }

    pub(crate) fn cut_power(&mut self, node: Node) {
        self.disconnect(node);
        let machine = &mut self.machines[node];
        machine.image.cached = machine.image.durable;
        machine.device = Device::default();
        (machine.waiting, machine.offered, machine.is_leaving) = (0, 0, false);
    }

    /// The engine goes on with the other disk alone, and freezes nothing.
    pub(crate) fn break_disk(&mut self, node: Node) {
        if self.machines[node].device.disk == Disk::Absent {
            return;
        }
        if let Some(peer) = self.peer_of(node) {
            self.set_link([node, peer], Link::Degraded);
        }

        let machine = &mut self.machines[node];
        machine.device.disk = Disk::Failed;
        machine.image.cached = machine.image.durable;
        // The README names the case that this leaves out.
        machine.image.is_broken = machine.device.is_primary;
    }
}
