//! Reads from the kernel what a container does. All functions block.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use pontoon_network::{Listener, Netns, tcp_listeners};

use super::recipe::Listening;

/// From here on, the kernel chooses ports, which differ in each run.
const FIRST_RANDOM_PORT: u16 = 32_768;

const WRAPPERS: [&str; 6] = ["bash", "busybox", "dash", "dumb-init", "sh", "tini"];

/// The listeners in a network namespace. With `owners`, only those of these processes.
pub(super) fn listeners(netns: &Path, owners: Option<&[u32]>) -> BTreeSet<Listening> {
    let mut all = Netns::open(netns).and_then(|netns| tcp_listeners(&netns)).unwrap_or_default();
    all.retain(|listener| listener.port < FIRST_RANDOM_PORT);

    if let Some(owners) = owners {
        let descriptors = owners.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")));
        let open: HashSet<PathBuf> =
            descriptors.flatten().flatten().flat_map(|entry| fs::read_link(entry.path())).collect();
        all.retain(|listener| open.contains(Path::new(&format!("socket:[{}]", listener.inode))));
    }
    let describe = |listener: &Listener| Listening {
        port: listener.port,
        is_private: listener.address == Some(Ipv4Addr::LOCALHOST),
    };
    all.iter().map(describe).collect()
}

fn read(pid: u32, file: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

pub(super) fn process_name(pid: u32) -> String {
    read(pid, "comm").trim_end().to_owned()
}

/// Whether anything in the network namespace of a process has lacked a route.
pub(super) fn has_lacked_route(pid: u32) -> bool {
    missing_routes(&read(pid, "net/snmp")).is_some_and(|count| count > 0)
}

fn missing_routes(counters: &str) -> Option<u64> {
    let mut lines = counters.lines().map(str::split_whitespace);
    let (names, values) = (lines.next()?, lines.next()?);
    names.zip(values).find(|(name, _)| *name == "OutNoRoutes")?.1.parse().ok()
}

/// The topmost of these processes that catch a signal, or may wait for it. Shells and inits are
/// passed over: they may end without waiting for the server that they have started.
pub(super) fn servers(processes: &[u32], signal: i32) -> Vec<u32> {
    let is_server = |(pid, status): &(u32, String)| {
        let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        // While a process waits for a signal, the kernel shows that as not blocked.
        let expects = has_signal(status, signal) || read(*pid, "wchan").contains("sigtimedwait");
        expects && !WRAPPERS.iter().any(|name| program.ends_with(name))
    };

    // Each status is read once: a child that exits meanwhile would seem to have no parent.
    let statuses = processes.iter().map(|pid| (*pid, read(*pid, "status")));
    topmost(&Vec::from_iter(statuses.filter(is_server)))
}

/// The processes whose status names none of the others as the parent.
fn topmost(processes: &[(u32, String)]) -> Vec<u32> {
    let has_parent = |status: &str| {
        processes.iter().any(|(parent, _)| status.contains(&format!("\nPPid:\t{parent}\n")))
    };
    processes.iter().filter(|(_, status)| !has_parent(status)).map(|(pid, _)| *pid).collect()
}

pub(super) fn catches(pid: u32, signal: i32) -> bool {
    has_signal(&read(pid, "status"), signal)
}

fn has_signal(status: &str, signal: i32) -> bool {
    let fields = status.lines().filter_map(|line| line.split_once(':'));
    let masks = fields.filter(|(name, _)| ["SigBlk", "SigCgt"].contains(name));
    let mut masks = masks.flat_map(|(_, mask)| u64::from_str_radix(mask.trim(), 16));
    (1..=64).contains(&signal) && masks.any(|mask| mask & (1 << (signal - 1)) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_child_of_a_server_is_not_signalled() {
        let process = |pid: u32, parent: u32| (pid, format!("Pid:\t{pid}\nPPid:\t{parent}\n"));
        assert_eq!(topmost(&[process(7, 1), process(8, 7), process(9, 77)]), [7, 9]);
    }

    #[test]
    fn the_files_of_the_kernel_are_read() {
        assert_eq!(missing_routes("Ip: OutDiscards OutNoRoutes\nIp: 1 4\nIcmp: In\n"), Some(4));

        let status = "SigBlk:\t0002\nSigIgn:\t0001\nSigCgt:\t4000\n";
        assert_eq!(
            [0, 1, 2, 15].map(|signal| has_signal(status, signal)),
            [false, false, true, true]
        );
    }
}
