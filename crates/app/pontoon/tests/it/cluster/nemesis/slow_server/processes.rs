//! Compares the machine's processes with those from before the first stall. The kernel is the
//! source, because the status of a pod is late while the disk is frozen or the daemon is down.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use super::NODE;
use super::databases::DATABASES;
use crate::world::{WAIT_TIMEOUT, World, text, wait_until};

/// A process in the machine's PID namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Process {
    pid: u32,
    /// In clock ticks. It tells the process from a later one with the same ID.
    start_time: u64,
}

/// A pod with one container.
pub(super) struct Pod {
    name: String,
    pub uid: String,
    /// The container's process 1.
    init: Process,
}

pub(super) struct Baseline {
    pods: Vec<Pod>,
    processes: BTreeSet<Process>,
}

impl Baseline {
    pub(super) fn record(world: &World) -> Self {
        wait_until("each database and each writer has one pod", || {
            let processes = list(world);
            let listed = world.api_get(NODE, "/api/v1/namespaces/default/pods")?;
            let mut pods = Vec::new();
            for pod in listed["items"].as_array()? {
                let uid = text(&pod["metadata"]["uid"]);
                let init = processes.iter().find(|process| process.is_init_of(world, &uid));
                let name = text(&pod["metadata"]["name"]);
                pods.extend(init.map(|init| Pod { name, uid, init: *init }));
            }
            (pods.len() == 2 * DATABASES.len()).then_some(Self { pods, processes })
        })
    }

    pub(super) fn database_pods(&self) -> impl Iterator<Item = &Pod> {
        self.pods.iter().filter(|pod| !pod.name.contains("writer"))
    }

    /// The names of the pods whose process 1 has exited.
    pub(super) fn restarted_pods(&self, world: &World) -> Vec<&str> {
        let processes = list(world);
        let restarted = self.pods.iter().filter(|pod| !processes.contains(&pod.init));
        restarted.map(|pod| pod.name.as_str()).collect()
    }

    /// Checks and backups start processes all the time, but each must end and be reaped.
    pub(super) fn assert_no_leak(&self, world: &World) {
        let mut new = &list(world) - &self.processes;
        new.retain(|process| !process.is_daemon(world));
        let started = Instant::now();
        wait_until("the new processes have ended", || {
            new = &new & &list(world);
            (new.is_empty() || started.elapsed() >= WAIT_TIMEOUT).then_some(())
        });
        let leaked: Vec<String> = new.iter().map(|process| process.describe(world)).collect();
        assert!(leaked.is_empty(), "these processes have leaked: {leaked:#?}");
    }
}

impl Pod {
    /// The contents of `/proc/PID/cgroup` for its process 1.
    pub(super) fn cgroups(&self, world: &World) -> String {
        self.init.read(world, "cgroup")
    }
}

impl Process {
    fn at(directory: &Path) -> Option<Self> {
        let pid = directory.file_name()?.to_str()?.parse().ok()?;
        let stat = fs::read_to_string(directory.join("stat")).ok()?;
        // The start time is field 22. Field 2 is the name, which can contain spaces.
        let start_time = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
        Some(Self { pid, start_time })
    }

    /// Empty if the process has ended.
    fn read(self, world: &World, file: &str) -> String {
        let path = proc_dir(world).join(self.pid.to_string()).join(file);
        String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
    }

    fn is_init_of(self, world: &World, pod_uid: &str) -> bool {
        let is_init = |line: &str| line.starts_with("NSpid:") && line.ends_with("\t1");
        self.read(world, "status").lines().any(is_init)
            && self.read(world, "cgroup").contains(pod_uid)
    }

    fn is_daemon(self, world: &World) -> bool {
        self.read(world, "cmdline").split('\0').nth(1) == Some("daemon")
    }

    /// The ID, name, state and parent, and the start of the command line.
    fn describe(self, world: &World) -> String {
        let stat = self.read(world, "stat");
        let fields: Vec<&str> = stat.split(' ').take(4).collect();
        let command = self.read(world, "cmdline").replace('\0', " ");
        format!("{}: {command:.120}", fields.join(" "))
    }
}

fn proc_dir(world: &World) -> PathBuf {
    PathBuf::from(format!("/proc/{}/root/proc", world.pid(NODE)))
}

/// Includes zombies.
fn list(world: &World) -> BTreeSet<Process> {
    let entries = fs::read_dir(proc_dir(world)).unwrap().flatten();
    entries.filter_map(|entry| Process::at(&entry.path())).collect()
}
