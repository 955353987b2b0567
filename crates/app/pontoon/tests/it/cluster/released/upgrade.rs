//! Managers of an older binary and of this one in one cluster. `PONTOON_PREVIOUS` is the path of
//! the older binary. Without it there are no such tests.
//!
//! The managers a, b and c are upgraded in the order c, b, a.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{LOCAL_ETCD, etcdctl, restore_command, run};
use crate::harness::{require, scenario};
use crate::world::{World, binary, machines_with_variables, wait_until};

const MANAGERS: [&str; 3] = ["a", "b", "c"];

scenario!(three_managers: old_cluster_with_one_new_manager => [
    an_old_manager_leads,
    an_old_leader_sends_a_snapshot_to_a_new_manager,
    a_new_manager_leads,
    a_new_leader_sends_a_snapshot_to_an_old_manager,
    an_old_and_a_new_manager_elect_a_leader,
    the_others_are_upgraded,
], if previous_binary().is_some());

struct MixedCluster {
    world: World,
    /// The older binary.
    previous: PathBuf,
    /// The ConfigMaps whose creation was acknowledged.
    written: BTreeSet<String>,
    /// The number of writes that were tried.
    attempts: usize,
}

pub(super) fn previous_binary() -> Option<OsString> {
    std::env::var_os("PONTOON_PREVIOUS").filter(|path| !path.is_empty())
}

fn old_cluster_with_one_new_manager() -> Option<MixedCluster> {
    let previous =
        fs::canonicalize(previous_binary()?).expect("PONTOON_PREVIOUS is the path of a binary");
    require("etcdctl");
    let world = machines_with_variables(&MANAGERS, &LOCAL_ETCD)?;
    let mut cluster = MixedCluster { world, previous, written: BTreeSet::new(), attempts: 0 };
    for name in MANAGERS {
        cluster.world.kill(name);
        cluster.start_empty(name, |_| {});
    }
    cluster.init_with_purged_log();
    for name in ["b", "c"] {
        cluster.world.join(name, "a", "manager").expect_ok();
    }
    cluster.wait_for_voters();
    cluster.write_and_read(&MANAGERS);
    cluster.upgrade("c");
    Some(cluster)
}

fn an_old_manager_leads(cluster: &mut MixedCluster) {
    cluster.work_under("a");
}

fn an_old_leader_sends_a_snapshot_to_a_new_manager(cluster: &mut MixedCluster) {
    cluster.send_snapshot("a", "c");
}

fn a_new_manager_leads(cluster: &mut MixedCluster) {
    cluster.work_under("c");
}

fn a_new_leader_sends_a_snapshot_to_an_old_manager(cluster: &mut MixedCluster) {
    cluster.send_snapshot("c", "b");
}

/// Each of the two needs the other's vote, and every write needs both.
fn an_old_and_a_new_manager_elect_a_leader(cluster: &mut MixedCluster) {
    cluster.make_leader("a");
    cluster.world.kill("a");
    cluster.write_and_read(&["b", "c"]);
    cluster.start("a", &cluster.previous);
    cluster.wait_for_voters();
    cluster.write_and_read(&MANAGERS);
    cluster.assert_agreement();
}

fn the_others_are_upgraded(cluster: &mut MixedCluster) {
    cluster.upgrade("b");
    cluster.work_under("b");
    cluster.work_under("a");
    cluster.upgrade("a");
    cluster.work_under("a");
    for name in MANAGERS {
        cluster.world.kill(name);
        let data_dir = cluster.world.data_dir(name);
        run(Command::new(binary())
            .args(["store", "verify", "--offline", "--data-dir"])
            .arg(data_dir));
    }
}

impl MixedCluster {
    /// Starts a machine whose daemon is this binary.
    fn start(&self, name: &str, binary: &Path) {
        let start = self.world.pontoon_on_host_command(&["machine", "start", name]);
        run(Command::new(binary).args(start.get_args()).envs(LOCAL_ETCD));
        // A machine's init starts its own binary as the daemon.
        let running = fs::read_link(format!("/proc/{}/exe", self.world.pid(name))).unwrap();
        let running = running.to_str().unwrap().trim_end_matches(" (deleted)");
        assert_eq!(Path::new(running), fs::canonicalize(binary).unwrap());
    }

    /// Starts the older binary on a new data directory, which `fill` can write first.
    fn start_empty(&self, name: &str, fill: impl FnOnce(&Path)) {
        let data_dir = self.world.data_dir(name);
        fs::remove_dir_all(&data_dir).unwrap();
        fs::create_dir(&data_dir).unwrap();
        fill(&data_dir);
        self.start(name, &self.previous);
    }

    /// Creates the cluster on a, and restores it from its backup. The log then lacks its first
    /// entries, so every new manager needs a snapshot. Otherwise that takes thousands of writes.
    fn init_with_purged_log(&mut self) {
        self.world.pontoon("a", &["init"]).expect_ok();
        self.write_and_read(&["a"]);
        let backup = self.world.machine_dir("a").join("backup.snap");
        let save = ["store", "snapshot", "save", backup.to_str().unwrap()];
        self.world.pontoon("a", &save).expect_ok();
        self.world.kill("a");
        self.start_empty("a", |dir| run(&mut restore_command(&self.previous, &backup, "a", dir)));
        self.world.wait_for_nodes("a", 1);
    }

    fn upgrade(&mut self, name: &str) {
        self.world.pontoon_on_host(&["machine", "stop", name]).expect_ok();
        let others: Vec<&str> = MANAGERS.into_iter().filter(|other| *other != name).collect();
        self.write_and_read(&others);
        self.start(name, binary());
        self.wait_for_voters();
    }

    /// Waits until each manager sees three that vote.
    fn wait_for_voters(&self) {
        for at in MANAGERS {
            wait_until(&format!("{at} sees three voters"), || {
                let nodes = self.world.json_or_null(at, &["node", "ls"]);
                let statuses =
                    nodes["nodes"].as_array()?.iter().map(|n| n["managerStatus"].as_str());
                let voters = statuses.filter(|s| matches!(s, Some("Leader" | "Reachable")));
                (voters.count() == MANAGERS.len()).then_some(())
            });
        }
    }

    fn leader_seen_by(&self, at: &str) -> Option<String> {
        let status = self.world.json_or_null(at, &["status"]);
        status["leader"].as_str().filter(|name| MANAGERS.contains(name)).map(str::to_owned)
    }

    fn leads(&self, name: &str) -> bool {
        MANAGERS.iter().all(|at| self.leader_seen_by(at).as_deref() == Some(name))
    }

    fn make_leader(&self, name: &str) {
        wait_until(&format!("{name} leads"), || {
            let leader = self.leader_seen_by(name)?;
            if leader != name {
                // Each line begins with `ID, STATUS, NAME`.
                let members = etcdctl(&self.world, &leader, &["member", "list"])?;
                let line = members.lines().find(|line| line.split(", ").nth(2) == Some(name))?;
                etcdctl(&self.world, &leader, &["move-leader", line.split(", ").next()?])?;
            }
            self.leads(name).then_some(())
        });
    }

    /// Writes through each of these managers. All of them must then have every write.
    fn write_and_read(&mut self, managers: &[&str]) {
        for writer in managers {
            let name = wait_until(&format!("{writer} acknowledges a write"), || {
                self.attempts += 1;
                let name = format!("by-{writer}-{}", self.attempts);
                self.world.create_config_map(writer, &name).ok().map(|()| name)
            });
            self.written.insert(name);
            for reader in managers {
                let names = wait_until(&format!("{reader} responds"), || {
                    self.world.config_map_names(reader)
                });
                let lost: Vec<_> = self.written.difference(&names).collect();
                assert!(lost.is_empty(), "{reader} lacks {lost:?}");
            }
        }
    }

    /// Writes and reads through all managers while this one leads. A busy machine can cause an
    /// election, so that may take several tries.
    fn work_under(&mut self, leader: &str) {
        wait_until(&format!("{leader} leads throughout the writes"), || {
            self.make_leader(leader);
            self.write_and_read(&MANAGERS);
            self.leads(leader).then_some(())
        });
        self.assert_agreement();
    }

    /// Demotes and promotes a manager, which loses its store and gets the leader's snapshot.
    fn send_snapshot(&mut self, leader: &str, receiver: &str) {
        wait_until(&format!("{leader} sends a snapshot to {receiver}"), || {
            self.make_leader(leader);
            let counts = || {
                let sent = self.count_in_log(leader, "sending a snapshot");
                (sent, self.count_in_log(receiver, "receiving a snapshot"))
            };
            let before = counts();
            self.world.pontoon(leader, &["node", "demote", receiver]).expect_ok();
            wait_until(&format!("{receiver} is a worker"), || {
                (self.world.json_or_null(receiver, &["status"])["role"] == "worker").then_some(())
            });
            self.world.pontoon(leader, &["node", "promote", receiver]).expect_ok();
            self.wait_for_voters();
            let after = counts();
            (after.0 > before.0 && after.1 > before.1).then_some(())
        });
        assert_eq!(self.count_in_log(receiver, "a snapshot was not installed"), 0);
        self.write_and_read(&MANAGERS);
        self.assert_agreement();
    }

    fn count_in_log(&self, name: &str, message: &str) -> usize {
        let log = fs::read_to_string(self.world.machine_dir(name).join("machine.log")).unwrap();
        log.matches(message).count()
    }

    /// The managers a and c, which are upgraded last and first, find the same state on all three.
    fn assert_agreement(&self) {
        for at in ["a", "c"] {
            let report = self.world.json(at, &["store", "verify"]);
            assert!(report["good"] == true && report["copiesAgree"] == true, "{report}");
            assert_eq!(report["managers"].as_array().unwrap().len(), MANAGERS.len(), "{report}");
        }
    }
}
