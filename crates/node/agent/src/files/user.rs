//! The file permissions that a command would have in a container, for a thread of this process.

use std::io;

use rustix::process::{Gid, Uid};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

const NO_GROUP: u32 = 65_534;
/// The capabilities that matter when files are read and written.
const FILE_CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::DAC_READ_SEARCH)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::SETFCAP);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ContainerUser {
    pub(super) uid: u32,
    pub(super) gid: u32,
    groups: Vec<u32>,
    capabilities: CapabilitySet,
}

impl ContainerUser {
    /// `status` is `/proc/PID/status` of the container's first process, which started as `uid`.
    pub(super) fn new(uid: u32, status: &str) -> Self {
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            line.unwrap_or_default().trim()
        };
        let numbers = |name: &str| -> Vec<u32> {
            field(name).split_whitespace().filter_map(|number| number.parse().ok()).collect()
        };

        // An entrypoint may have switched to another user, whose groups a command wouldn't get.
        let (gid, groups) = match numbers("Gid").first() {
            Some(gid) if numbers("Uid").first() == Some(&uid) => (*gid, numbers("Groups")),
            _ => (if uid == 0 { 0 } else { NO_GROUP }, Vec::new()),
        };
        let bounding = u64::from_str_radix(field("CapBnd"), 16).ok().filter(|_| uid == 0);
        let capabilities = CapabilitySet::from_bits_truncate(bounding.unwrap_or(0));
        Self { uid, gid, groups, capabilities: capabilities.intersection(FILE_CAPABILITIES) }
    }

    /// Limits this thread for good, so it must not belong to a pool. The real IDs stay root's, or
    /// the user's processes on the host could signal the daemon.
    pub(super) fn limit_thread(&self) -> io::Result<()> {
        let groups = Vec::from_iter(self.groups.iter().copied().map(Gid::from_raw));
        thread::set_thread_groups(&groups)?;
        thread::set_thread_res_gid(Gid::ROOT, Gid::from_raw(self.gid), Gid::ROOT)?;
        thread::set_thread_res_uid(Uid::ROOT, Uid::from_raw(self.uid), Uid::ROOT)?;

        let kept = self.capabilities.intersection(thread::capabilities(None)?.permitted);
        let sets = CapabilitySets {
            effective: kept,
            permitted: kept,
            inheritable: CapabilitySet::empty(),
        };
        Ok(thread::set_capabilities(None, sets)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_has_capabilities_and_only_the_same_user_has_the_groups() {
        let status = "Uid:\t70\t70\t70\t70\nGid:\t71\t71\t71\t71\nGroups:\t5 71 \n\
                      CapBnd:\t0000000000200001\n";
        let none = CapabilitySet::empty();
        let user = ContainerUser { uid: 70, gid: 71, groups: vec![5, 71], capabilities: none };
        assert_eq!(ContainerUser::new(70, status), user);

        let capabilities = CapabilitySet::CHOWN;
        let root = ContainerUser { uid: 0, gid: 0, groups: Vec::new(), capabilities };
        assert_eq!(ContainerUser::new(0, status), root);
    }
}
