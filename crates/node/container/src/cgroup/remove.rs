//! Kills the processes of a cgroup and removes it with all cgroups below.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::detect::Hierarchies;

/// The pauses between attempts, 2 s in all: a killed process stays in its cgroup until it is
/// reaped.
const PAUSES_MS: [u64; 9] = [0, 1, 2, 5, 20, 70, 200, 500, 1200];

impl Hierarchies {
    /// Kills every process in the cgroup and below, in all hierarchies, and removes the
    /// directories.
    pub(crate) fn kill_and_remove(&self, group: &str) -> io::Result<()> {
        let mut result = Ok(());
        for hierarchy in &self.0 {
            let dir = hierarchy.mount.join(group);
            result = result.and(kill_and_remove(&dir));
        }
        result
    }

    /// Whether any hierarchy has this cgroup.
    pub(crate) fn has(&self, group: &str) -> bool {
        self.0.iter().any(|hierarchy| hierarchy.mount.join(group).is_dir())
    }

    /// Removes a cgroup unless it is in use. Returns whether it is gone.
    pub(crate) fn remove_unused(&self, group: &str) -> bool {
        // The first hierarchy has all sandboxes.
        self.0
            .iter()
            .map(|one| one.mount.join(group))
            .all(|dir| fs::remove_dir(&dir).is_ok() || !dir.is_dir())
    }

    /// Removes a cgroup and its parents, up to the first that is not empty.
    pub(crate) fn remove_empty(&self, group: &str) {
        for hierarchy in &self.0 {
            let mut dir = hierarchy.mount.join(group.trim_matches('/'));
            while dir != hierarchy.mount && fs::remove_dir(&dir).is_ok() && dir.pop() {}
        }
    }
}

fn kill_and_remove(dir: &Path) -> io::Result<()> {
    let mut result = Ok(());
    for pause in PAUSES_MS {
        std::thread::sleep(Duration::from_millis(pause));
        result = remove_tree(dir);
        if result.is_ok() {
            return Ok(());
        }
        for pid in processes_below(dir) {
            // It may have exited already.
            let _exited = kill_process(pid, Signal::KILL);
        }
    }
    result
}

/// Removes directories from the bottom up. Their files belong to the kernel and disappear with
/// them.
fn remove_tree(dir: &Path) -> io::Result<()> {
    match fs::remove_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        // A part of the path is one of the kernel's files, such as `cgroup.procs`.
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(()),
        Err(_) => {}
        Ok(()) => return Ok(()),
    }
    for child in children(dir) {
        remove_tree(&child)?;
    }
    match fs::remove_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn children(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

/// All processes in a cgroup and below.
pub(super) fn processes_below(dir: &Path) -> Vec<Pid> {
    let mut pids: Vec<Pid> = fs::read_to_string(dir.join("cgroup.procs"))
        .unwrap_or_default()
        .lines()
        .filter_map(|line| Pid::from_raw(line.parse().ok()?))
        .collect();
    for child in children(dir) {
        pids.extend(processes_below(&child));
    }
    pids
}
