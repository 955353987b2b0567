//! What can go wrong in the model, and what administrators do.

use std::rc::Rc;

use pontoon_failover::Point;
use pontoon_failover::authority::{self, Liveness, Observed};

use crate::postgres::Disk;
use crate::rules::Rule;
use crate::world::{NODES, Node, World};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    CutLink(Node),
    /// The server is down until it is started.
    CutPower(Node),
    /// The primary removes WAL that this standby needs.
    RemoveWal(Node),
    /// The authority decides while it believes this of the primary and the standby, right or wrong.
    Suspect([Liveness; 2]),
    SwitchOver,
    ReplaceStandby,
    WipeDisk(Node),
    TakeSnapshot(Node),
    RestoreDisk(Node),
    /// The store is restored to this index in the history.
    RestoreStore(usize),
}

impl World {
    pub(crate) fn faults(&self) -> Vec<Fault> {
        use Liveness::{Stalled, Unreachable, Up};

        let mut faults = vec![Fault::SwitchOver, Fault::ReplaceStandby];
        faults.extend([[Unreachable, Up], [Stalled, Up], [Up, Unreachable]].map(Fault::Suspect));
        let may_restore = !self.has_restored_disk && !self.has_restored_store;
        for node in (0..NODES).filter(|node| self.machines[*node].disk.term != 0) {
            faults.push(Fault::CutPower(node));
            if self.machines[node].upstream.is_some() {
                faults.extend([Fault::CutLink(node), Fault::RemoveWal(node)]);
            }
            if may_restore {
                faults.push(Fault::WipeDisk(node));
                faults.extend(self.is_recognizably_old(node).then_some(Fault::RestoreDisk(node)));
            }
        }
        if may_restore {
            faults.extend((0..self.history.len() - 1).map(Fault::RestoreStore));
        }
        faults
    }

    /// Whether the record alone shows that a node's snapshot is too old for its role.
    fn is_recognizably_old(&self, node: Node) -> bool {
        let Some(disk) = &self.snapshots[node] else { return false };
        let copy = Point { term: disk.term, position: disk.wal.count_ones().into() };
        let record = self.record();
        match record.primary.node == node {
            true => !record.fits_primary(copy),
            false => !record.fits_standby(copy),
        }
    }

    pub(crate) fn inflict(&mut self, fault: Fault) {
        match fault {
            Fault::CutLink(node) => self.cut_link(node),
            Fault::CutPower(node) => {
                self.cut_power(node);
                self.machines[node].is_stopped = true;
            }
            Fault::RemoveWal(node) => {
                self.cut_link(node);
                self.lacks_wal = Some(node);
            }
            Fault::Suspect(liveness) => self.decide(liveness),
            Fault::SwitchOver => self.store(authority::switch_over(self.record())),
            Fault::ReplaceStandby => {
                let record = self.record();
                let other = (0..NODES).find(|node| !record.nodes().any(|it| it == node));
                let report = self.reports[record.primary.node];
                let primary = Observed { report, liveness: Liveness::Up };
                self.store(authority::set_standby(record, primary, other));
            }
            Fault::WipeDisk(node) => self.replace_disk(node, Disk::default()),
            Fault::TakeSnapshot(node) => {
                Rc::make_mut(&mut self.snapshots)[node] = Some(self.machines[node].disk.clone());
            }
            Fault::RestoreDisk(node) => {
                self.replace_disk(node, self.snapshots[node].clone().unwrap_or_default());
            }
            // Nodes lose their connections to the managers, and with them any newer record.
            Fault::RestoreStore(at) => {
                Rc::make_mut(&mut self.history).truncate(at + 1);
                self.reports = [None; NODES];
                self.has_restored_store = true;
                self.is_recovering = !self.lacks(Rule::RestoredRecordIsRecovered);
            }
        }
    }

    fn replace_disk(&mut self, node: Node, disk: Disk) {
        let was_writable = self.machines[node].is_writable && disk.term != 0;
        self.machines[node].disk = disk;
        self.has_restored_disk = true;
        self.restart(node);
        self.machines[node].is_writable = was_writable && self.lacks(Rule::ServersStartReadOnly);
    }
}
