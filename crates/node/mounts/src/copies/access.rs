//! Decides the owner and mode of a copied file. They are those in the project, unless that would
//! lock the container's user out: the user who deploys rarely has the same ID. Pure.

use std::collections::BTreeSet;
use std::ops::Range;

use pontoon_model::docker::CopiedEntry;
use rustix::thread::CapabilitySet;

/// Distributions give these IDs to services, and higher ones to people.
const SYSTEM_USERS: Range<u32> = 1..1000;

/// Who a container's program runs as.
#[derive(Clone, Debug)]
pub struct ContainerUser {
    uid: u32,
    groups: BTreeSet<u32>,
    capabilities: CapabilitySet,
    /// The other users in the image's `/etc/passwd`.
    accounts: BTreeSet<u32>,
    has_entrypoint: bool,
}

impl ContainerUser {
    /// `status` is the text of `/proc/PID/status` for the container's first process.
    #[must_use]
    pub fn parse(status: &str, passwd: &str, has_entrypoint: bool) -> Option<Self> {
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        let uid: u32 = field("Uid:")?.split_whitespace().next()?.parse().ok()?;
        let groups = field("Groups:")?.split_whitespace().filter_map(|gid| gid.parse().ok());
        // Other users lose their capabilities when the program starts.
        let bits = match uid {
            0 => u64::from_str_radix(field("CapEff:")?.trim(), 16).ok()?,
            _ => 0,
        };
        let accounts = passwd.lines().filter_map(|line| line.split(':').nth(2)?.parse().ok());
        Some(Self {
            uid,
            groups: groups.collect(),
            capabilities: CapabilitySet::from_bits_retain(bits),
            accounts: accounts.filter(|other| *other != uid).collect(),
            has_entrypoint,
        })
    }

    /// The entry as the container gets it.
    pub(super) fn adapt(&self, entry: CopiedEntry, is_secret: bool) -> CopiedEntry {
        if entry.is_public() {
            return entry;
        }
        if !self.may_switch() {
            let uid = if self.can_read(&entry) { entry.uid } else { self.uid };
            return CopiedEntry { uid, ..entry };
        }
        // Nothing says which user the program will switch to, unless somebody has given the file
        // to one of the image's service accounts.
        let is_prepared = SYSTEM_USERS.contains(&entry.uid) && self.accounts.contains(&entry.uid);
        if !is_secret || (is_prepared && self.can_read(&entry)) {
            return entry;
        }
        let mode = if entry.is_executable() { 0o555 } else { 0o444 };
        CopiedEntry { mode, uid: 0, gid: 0, ..entry }
    }

    /// Entrypoints drop to another user, and so do servers such as nginx for their workers.
    fn may_switch(&self) -> bool {
        self.capabilities.contains(CapabilitySet::SETUID)
            && (self.has_entrypoint || !self.accounts.is_empty())
    }

    fn can_read(&self, entry: &CopiedEntry) -> bool {
        let bits = if entry.uid == self.uid {
            entry.mode >> 6
        } else if self.groups.contains(&entry.gid) {
            entry.mode >> 3
        } else {
            entry.mode
        };
        let overrides = CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH;
        bits & entry.needed_bits() == entry.needed_bits() || self.capabilities.intersects(overrides)
    }
}
