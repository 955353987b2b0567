//! The faults of a database with a standby, on machines that have their own disks.
//!
//! A power cut here disconnects the machine, discards what its file system hasn't flushed, and
//! kills its processes. It doesn't tear or reorder the writes to the disk, the disk has no cache
//! that could lie about a flush, and the kernel and its clock keep running.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::time::Duration;

use pontoon_network::Partitions;
use tokio::runtime::Runtime;

use super::pair::{NODES, Roles};
use super::writers::Writers;
use crate::harness::require;
use crate::world::{World, in_network, run, wait_until};

/// The port of a manager's API.
const PROBED_PORT: u16 = 6443;
/// The kernel answers between machines before `connect` returns, so this needn't be long.
const PROBE_TIMEOUT: Duration = Duration::from_millis(20);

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
    /// Lasts at least until the server has failed to create a WAL segment.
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
    fn node(self, roles: Roles, leader: &str) -> &'static str {
        match self.1 {
            Target::Primary => roles.primary,
            Target::Standby => roles.standby,
            Target::Leader => NODES.into_iter().find(|node| *node == leader).unwrap(),
        }
    }

    /// Whether nothing can be committed under the same link while it lasts. A node with a full disk
    /// may find some space.
    pub(super) fn ends_the_link(self, roles: Roles, leader: &str) -> bool {
        let may_replicate = matches!(
            self.0,
            Kind::FreezeCheckpointer | Kind::FreezeDaemon | Kind::KillDaemon | Kind::FullDisk
        );
        !may_replicate && self.node(roles, leader) != roles.third()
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
    has_missed: bool,
}

impl<'w> Injector<'w> {
    pub(super) fn new(world: &'w World) -> Self {
        let is_connected = |from| NODES.into_iter().all(|to| can_reach(world, from, to));
        assert!(NODES.into_iter().all(is_connected), "the probe fails without a partition");
        Self {
            world,
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(),
            partitions: Partitions::new(&format!("pontoon-it-pair-{}", world.pid("a"))).unwrap(),
            dropped: BTreeSet::new(),
            injected: Vec::new(),
            filler: None,
            has_missed: false,
        }
    }

    /// Panics if the fault has no effect.
    pub(super) fn inject(&mut self, fault: Fault, roles: Roles, leader: &str) {
        let Fault(kind, _) = fault;
        let node = fault.node(roles, leader);
        assert!(!self.is_off(node), "{fault:?} would miss, because {node} is off");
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
            Kind::FullDisk => self.exhaust_wal(node, roles.third()),
        }
        self.injected.push((kind, node));

        for (from, to) in
            self.dropped.iter().filter(|(from, to)| !self.is_off(from) && !self.is_off(to))
        {
            assert!(!can_reach(self.world, from, to), "{from} still reaches {to}");
        }
    }

    /// Whether, since the last call, a full disk has ended a server before its WAL needed space.
    /// A checkpoint can do that.
    pub(super) fn take_miss(&mut self) -> bool {
        std::mem::take(&mut self.has_missed)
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

    /// PostgreSQL has spare WAL segments, which a writer on the node `flooder` has to use up.
    fn exhaust_wal(&mut self, node: &str, flooder: &str) {
        // The logs are on the same disk. With much more space, their pod would be evicted.
        self.for_each_log(node, &["fallocate", "--keep-size", "--length", "2M", "{}", ";"]);
        let earlier = self.space_failures(node);
        self.fill_disk(node);

        let failures = Writers::of(self.world, "shop").flood(flooder, || {
            wait_until(&format!("the server on {node} runs out of space"), || {
                Some(&self.space_failures(node) - &earlier).filter(|new| !new.is_empty())
            })
        });
        let in_wal = failures.iter().find(|line| line.contains("pg_wal/"));
        println!("  {}", in_wal.or(failures.first()).unwrap());
        self.has_missed |= in_wal.is_none();
    }

    /// The log lines of server processes that a lack of space has ended. Each has its time.
    fn space_failures(&self, node: &str) -> BTreeSet<String> {
        let pattern = "(FATAL|PANIC): .*No space left on device";
        let found = self.for_each_log(node, &["grep", "-ahE", pattern, "{}", "+"]);
        found.lines().map(str::to_owned).collect()
    }

    /// Returns the output of this `-exec` action of `find`. A log may vanish meanwhile.
    fn for_each_log(&self, node: &str, action: &[&str]) -> String {
        let pods = self.world.data_dir(node).join("pods").display().to_string();
        let find = ["find", pods.as_str(), "-xdev", "-name", "[0-9]*.log", "-exec"];
        self.world.run_inside(node, &[&find[..], action].concat()).out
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

/// Whether packets pass both ways. A refusal is an answer too.
fn can_reach(world: &World, from: &str, to: &str) -> bool {
    let address = SocketAddr::from((world.address(to), PROBED_PORT));
    let connect = move || TcpStream::connect_timeout(&address, PROBE_TIMEOUT);
    let error = in_network(world.pid(from), connect).err();
    error.is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
}

impl Drop for Injector<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.runtime.block_on(self.partitions.set(BTreeSet::new())) {
            eprintln!("remove the packet filter rules: {error}");
        }
    }
}
