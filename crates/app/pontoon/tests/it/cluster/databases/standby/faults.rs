//! The faults of a database with a standby, on machines that have their own disks.
//!
//! A power cut here disconnects the machine, discards what its file system hasn't flushed, and
//! kills its processes. It doesn't tear or reorder the writes to the disk, the disk has no cache
//! that could lie about a flush, and the kernel and its clock keep running.

use std::collections::BTreeSet;
use std::process::{Child, Command};

use pontoon_network::Partitions;
use tokio::runtime::Runtime;

use super::pair::{NODES, Roles};
use crate::harness::require;
use crate::world::{World, run, wait_until};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    PowerCut,
    /// No packets pass between the node and the others.
    Isolate,
    DropOutgoing,
    DropIncoming,
    /// No packets pass between the two servers' nodes. Both can reach the third.
    Split,
    /// SIGSTOP for all of PostgreSQL's processes.
    FreezeServer,
    FreezeCheckpointer,
    FreezeDaemon,
    /// SIGKILL for one process that serves a client, which ends the whole server.
    KillBackend,
    KillDaemon,
    FullDisk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Primary,
    Standby,
    /// The leader of the managers, whichever server it has.
    Leader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fault(pub Kind, pub Target);

impl Fault {
    /// Whether writes must resume while it lasts. With a full disk, a primary may still write its
    /// WAL, and refuse only the statements that need more space.
    pub(super) fn is_survivable(self) -> bool {
        self != Self(Kind::FullDisk, Target::Primary)
    }
}

/// Injects faults, and ends them all at once.
pub(super) struct Injector<'w> {
    world: &'w World,
    runtime: Runtime,
    partitions: Partitions,
    /// Packets from the first to the second node are dropped.
    dropped: BTreeSet<(&'static str, &'static str)>,
    injected: Vec<(Kind, &'static str)>,
    /// Keeps a disk full until its file is removed.
    filler: Option<Child>,
}

impl<'w> Injector<'w> {
    pub(super) fn new(world: &'w World) -> Self {
        Self {
            world,
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(),
            partitions: Partitions::new(&format!("pontoon-it-pair-{}", world.pid("a"))).unwrap(),
            dropped: BTreeSet::new(),
            injected: Vec::new(),
            filler: None,
        }
    }

    /// Does nothing to a node that is off.
    pub(super) fn inject(&mut self, fault: Fault, roles: Roles, leader: &str) {
        let Fault(kind, target) = fault;
        let node = match target {
            Target::Primary => roles.primary,
            Target::Standby => roles.standby,
            Target::Leader => NODES.into_iter().find(|node| *node == leader).unwrap(),
        };
        if self.is_off(node) {
            return;
        }
        let others = NODES.into_iter().filter(move |other| *other != node);
        let outgoing = others.clone().map(move |other| (node, other));
        let incoming = others.map(move |other| (other, node));
        match kind {
            Kind::PowerCut => {
                self.drop_packets(outgoing.chain(incoming));
                self.cut_power(node);
            }
            Kind::Isolate => self.drop_packets(outgoing.chain(incoming)),
            Kind::DropOutgoing => self.drop_packets(outgoing),
            Kind::DropIncoming => self.drop_packets(incoming),
            Kind::Split => {
                self.drop_packets([(roles.primary, roles.standby), (roles.standby, roles.primary)]);
            }
            Kind::FreezeServer => self.signal(node, &["-STOP", "-x", "postgres"]),
            Kind::FreezeCheckpointer => self.signal(node, &["-STOP", "-f", "^postgres: checkp"]),
            Kind::FreezeDaemon => self.signal(node, &["-STOP", "-f", "^[^ ]*pontoon daemon"]),
            Kind::KillBackend => self.signal(node, &["-KILL", "-o", "-f", "^postgres: app"]),
            Kind::KillDaemon => self.signal(node, &["-KILL", "-f", "^[^ ]*pontoon daemon"]),
            Kind::FullDisk => self.fill_disk(node),
        }
        self.injected.push((kind, node));
    }

    pub(super) fn end_all(&mut self) {
        self.dropped.clear();
        self.drop_packets([]);
        for (kind, node) in std::mem::take(&mut self.injected) {
            match kind {
                Kind::PowerCut => self.world.start(node),
                Kind::FreezeServer | Kind::FreezeCheckpointer => {
                    // The server may have been replaced meanwhile.
                    self.world.run_inside(node, &["pkill", "-CONT", "-x", "postgres"]);
                }
                Kind::FreezeDaemon => self.signal(node, &["-CONT", "-f", "^[^ ]*pontoon daemon"]),
                Kind::FullDisk => {
                    self.world.run_inside(node, &["rm", &self.ballast(node)]).expect_ok();
                    self.filler.take().unwrap().wait().unwrap();
                }
                _ => {}
            }
        }
    }

    fn is_off(&self, node: &'static str) -> bool {
        self.injected.contains(&(Kind::PowerCut, node))
    }

    fn drop_packets(&mut self, links: impl IntoIterator<Item = (&'static str, &'static str)>) {
        self.dropped.extend(links);
        let address = |node: &str| self.world.address(node);
        let pairs = self.dropped.iter().map(|(from, to)| (address(from), address(to))).collect();
        self.runtime.block_on(self.partitions.set(pairs)).unwrap();
    }

    fn cut_power(&self, node: &str) {
        let mut command = Command::new(require("python3"));
        command.args(["-c", include_str!("power_cut.py"), &self.world.pid(node).to_string()]);
        command.arg(self.world.data_dir(node));
        run(command).expect_ok();
        self.world.kill(node);
    }

    /// Runs `pkill` in the machine, which only sees its own processes.
    fn signal(&self, node: &str, arguments: &[&str]) {
        wait_until(&format!("{arguments:?} finds a process on {node}"), || {
            self.world.run_inside(node, &[&["pkill"], arguments].concat()).ok.then_some(())
        });
    }

    fn ballast(&self, node: &str) -> String {
        self.world.data_dir(node).join("ballast").display().to_string()
    }

    fn fill_disk(&mut self, node: &str) {
        // A failed `fallocate` keeps the blocks that it has got.
        let script = r#"fallocate -l 1T "$0"; cat /dev/zero >> "$0""#;
        let result = self.world.run_inside(node, &["sh", "-c", script, &self.ballast(node)]);
        let error = result.expect_error();
        assert!(error.contains("No space"), "{error}");

        // The node makes room, as by erasing the data that earlier failovers have replaced.
        let script = r#"while [ -e "$0" ]; do cat /dev/zero; sleep 0.2; done >> "$0""#;
        self.filler =
            Some(self.world.spawn_inside(node, &["sh", "-c", script, &self.ballast(node)]));
    }
}

impl Drop for Injector<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.runtime.block_on(self.partitions.set(BTreeSet::new())) {
            eprintln!("remove the packet filter rules: {error}");
        }
    }
}
