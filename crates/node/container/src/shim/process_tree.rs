//! Finds and kills the descendants of a process.

use std::collections::HashSet;
use std::fs;

use rustix::process::Pid;

use crate::kernel;

/// Ends the search in a tree that keeps growing, because the caller may not stop its processes.
const PASSES_MAX: usize = 16;

/// Kills those of the `candidates` that descend from `root`. All are stopped first. Otherwise a
/// shell could run its next command, or a program could take its producer's death for the end of
/// its input.
pub(super) fn kill_descendants(root: Pid, candidates: impl Fn() -> Vec<Pid>) {
    let mut tree = HashSet::from([root]);
    for _ in 0..PASSES_MAX {
        let known = tree.len();
        for pid in candidates() {
            if !tree.contains(&pid) && parent_of(pid).is_some_and(|parent| tree.contains(&parent)) {
                let _not_permitted = kernel::kill(pid, libc::SIGSTOP);
                tree.insert(pid);
            }
        }
        if tree.len() == known {
            break;
        }
    }

    tree.remove(&root);
    for pid in tree {
        let _not_permitted = kernel::kill(pid, libc::SIGKILL);
    }
}

/// The processes in this process's `/proc`.
pub(super) fn visible_processes() -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| parse_pid(entry.file_name().to_str()?.as_bytes())).collect()
}

/// Reads `status`, because `stat` blocks while the process is in `execve` on a stalled disk.
fn parent_of(pid: Pid) -> Option<Pid> {
    let status = fs::read(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()?;
    parent_in(&status)
}

/// The process's name is in the same file, and need not be UTF-8. The kernel escapes its newlines.
fn parent_in(status: &[u8]) -> Option<Pid> {
    let mut lines = status.split(|byte| *byte == b'\n');
    parse_pid(lines.find_map(|line| line.strip_prefix(b"PPid:\t"))?)
}

fn parse_pid(digits: &[u8]) -> Option<Pid> {
    let number: u32 = str::from_utf8(digits).ok()?.parse().ok()?;
    Pid::from_raw(number.try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_hide_the_parent() {
        let status = b"Name:\t\xffPPid:\t1\\n\nPid:\t9\nPPid:\t7\nTracerPid:\t0\n";
        assert_eq!(parent_in(status), Pid::from_raw(7));
        assert_eq!(parent_in(b"PPid:\t0\n"), None);
        assert_eq!(parent_in(b"PPid:\t-1\n"), None);
    }
}
