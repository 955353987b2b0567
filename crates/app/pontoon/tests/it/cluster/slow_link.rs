//! Links between machines that are cut, or slow and lossy, and managers at the limit of that.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use pontoon_network::Partitions;
use tokio::runtime::Runtime;

use super::disaster::{MANAGERS, wait_for_write};
use super::failure::leader_seen_by;
use crate::harness::{require, tests};
use crate::world::{World, cluster_of_managers, wait_until};

const ROUND_TRIP_MS: u32 = 150;
/// In each direction.
const LOSS_PERCENT: u32 = 1;

/// No packets pass between some machines and the others until this is dropped.
pub(super) struct CutLinks {
    runtime: Runtime,
    partitions: Partitions,
}

impl CutLinks {
    pub(super) fn between(world: &World, some: &[&str], others: &[&str]) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let partitions =
            Partitions::new(&format!("pontoon-it-cut-{}", world.pid(some[0]))).unwrap();
        let mut pairs = BTreeSet::new();
        for one in some.iter().map(|name| world.address(name)) {
            let others =
                others.iter().map(|name| world.address(name)).filter(|other| *other != one);
            pairs.extend(others.flat_map(|other| [(one, other), (other, one)]));
        }
        runtime.block_on(partitions.set(pairs)).unwrap();
        Self { runtime, partitions }
    }
}

impl Drop for CutLinks {
    fn drop(&mut self) {
        if let Err(error) = self.runtime.block_on(self.partitions.set(BTreeSet::new())) {
            eprintln!("remove the packet filter rules: {error}");
        }
    }
}

/// All packets between machines take a slow way until this is dropped.
pub(super) struct SlowLinks {
    relay: Child,
    _direct: CutLinks,
}

impl SlowLinks {
    pub(super) fn between(world: &World, machines: &[&str]) -> Self {
        Self::with_round_trip(world, machines, ROUND_TRIP_MS)
    }

    pub(super) fn with_round_trip(world: &World, machines: &[&str], ms: u32) -> Self {
        let mut relay = Command::new(require("python3"));
        relay.args(["-c", include_str!("slow_link.py")]);
        relay.args([ms / 2, LOSS_PERCENT].map(|number| number.to_string()));
        for name in machines {
            let link = world.run_inside(name, &["ip", "-json", "link", "show", "eth0"]).expect_ok();
            let link: serde_json::Value = serde_json::from_str(&link.out).unwrap();
            relay.arg(format!("{}={}", world.address(name), link[0]["link_index"]));
        }
        let mut relay = relay.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let first_line = BufReader::new(relay.stdout.take().unwrap()).lines().next();
        assert_eq!(first_line.unwrap().unwrap(), "ready");
        Self { relay, _direct: CutLinks::between(world, machines, machines) }
    }
}

impl Drop for SlowLinks {
    fn drop(&mut self) {
        // This closes its standard input.
        drop(self.relay.wait());
    }
}

tests![managers_far_apart_elect_leaders];

fn managers_far_apart_elect_leaders() {
    let Some(world) = cluster_of_managers(&MANAGERS) else { return };
    let _slow = SlowLinks::between(&world, &MANAGERS);
    for round in 0..3 {
        let leader = wait_until("there is a leader", || leader_seen_by(&world, "a"));
        let other = MANAGERS.into_iter().find(|name| *name != leader).unwrap();
        world.keep_daemon_down(&leader);
        wait_for_write(&world, other, &format!("without-{round}"));
        world.let_daemon_restart(&leader);
        wait_for_write(&world, &leader, &format!("with-{round}"));
    }
    // No connection is open after this.
    for name in MANAGERS {
        world.kill_daemon(name);
    }
    wait_for_write(&world, "a", "after-all");
    world.wait_for_nodes("a", MANAGERS.len());
}
