//! Filter tables with fixed rules, and sets whose elements change.

use super::batch::{NftBatch, TableFamily};
use super::element::Data;
use super::kernel::{NetfilterSocket, check_name};
use crate::Result;
use crate::firewall::element_keys;
use imbl::OrdSet;
use imbl::ordset::DiffItem;
use pontoon_ip_family::{IpFamily, Stack, octets};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The elements of each set, as keys.
pub(super) type SetMembers = BTreeMap<&'static str, OrdSet<Vec<u8>>>;

/// The keys of a large set of addresses, of which an update converts only those that differ.
#[derive(Debug, Default)]
pub(super) struct AddressKeys {
    addresses: OrdSet<Ipv4Addr>,
    keys: OrdSet<Vec<u8>>,
}

impl AddressKeys {
    /// `stack` must be the same in every call.
    pub(super) fn update(&mut self, stack: Stack, addresses: &OrdSet<Ipv4Addr>) -> OrdSet<Vec<u8>> {
        for item in self.addresses.diff(addresses) {
            match item {
                DiffItem::Add(address) => self.keys.insert(octets(stack.address(*address))),
                DiffItem::Remove(address) => self.keys.remove(&octets(stack.address(*address))),
            };
        }
        self.addresses = addresses.clone();
        self.keys.clone()
    }
}

/// A filter table in the kernel.
#[derive(Debug)]
pub(super) struct FilterTable {
    kernel: NetfilterSocket,
    family: TableFamily,
    name: String,
    /// A chain that always has rules. If it is empty, another program has flushed the table.
    chain: &'static str,
    /// The elements last written, and the table's handle, which changes if another program replaces
    /// the table.
    applied: Option<(SetMembers, u64)>,
}

impl FilterTable {
    /// Opens the calling thread's namespace. The name has 1 to 60 letters, digits, `-` or `_`.
    pub(super) fn new(family: TableFamily, name: &str, chain: &'static str) -> Result<Self> {
        check_name(name)?;
        let kernel = NetfilterSocket::open()?;
        Ok(Self { kernel, family, name: name.to_owned(), chain, applied: None })
    }

    /// A table for the frames of one IP version. That for IPv6 has a suffix, which needs room.
    pub(super) fn for_frames(family: IpFamily, name: &str, chain: &'static str) -> Result<Self> {
        match family {
            IpFamily::V4 => Self::new(TableFamily::Bridge, name, chain),
            IpFamily::V6 => Self::new(TableFamily::BridgeIpv6, &format!("{name}-ipv6"), chain),
        }
    }

    /// Sets the elements of the table's sets, atomically. A correct table is not touched. The first
    /// call replaces the table, and so does one after another program has changed it: then
    /// `add_rules` writes sets and rules to an empty table.
    pub(super) fn sync(
        &mut self,
        members: SetMembers,
        add_rules: impl FnOnce(&mut NftBatch),
    ) -> Result<()> {
        let current = self.kernel.handle_if_intact(self.family, &self.name, self.chain)?;
        // `applied` is set again only after a successful transaction: after an error the next call
        // replaces the table.
        let intact = self.applied.take().filter(|(_, handle)| Some(*handle) == current);
        if let Some((before, handle)) = intact {
            match self.change(&before, &members) {
                Ok(()) => {
                    self.applied = Some((members, handle));
                    return Ok(());
                }
                Err(error) => {
                    tracing::warn!(%error, table = self.name, "updating an nftables table failed; replacing it");
                }
            }
        }
        let mut batch = NftBatch::new(self.family, &self.name);
        batch.replace_table();
        add_rules(&mut batch);
        for (set, keys) in &members {
            batch.add_elements(set, &elements(keys.iter()));
        }
        self.kernel.commit(batch)?;
        let handle = self.kernel.handle_if_intact(self.family, &self.name, self.chain)?;
        self.applied = handle.map(|handle| (members, handle));
        Ok(())
    }

    /// Writes only the difference between the elements.
    fn change(&mut self, before: &SetMembers, after: &SetMembers) -> Result<()> {
        if before == after {
            return Ok(());
        }
        let (none, mut batch) = (OrdSet::new(), NftBatch::new(self.family, &self.name));
        for (set, keys_after) in after {
            let (mut removed, mut added) = (Vec::new(), Vec::new());
            for item in before.get(set).unwrap_or(&none).diff(keys_after) {
                match item {
                    DiffItem::Add(key) => added.push(key),
                    DiffItem::Remove(key) => removed.push(key.clone()),
                }
            }
            batch.delete_elements(set, &removed);
            batch.add_elements(set, &elements(added.into_iter()));
        }
        self.kernel.commit(batch)
    }

    /// The elements that a set has in the kernel; none if it's missing.
    pub(super) fn keys(&mut self, set: &str) -> Result<OrdSet<Vec<u8>>> {
        match element_keys(self.kernel.socket(), (self.family.number(), &self.name), set) {
            Err(error) if error.is_missing() => Ok(OrdSet::new()),
            keys => Ok(keys?.into_iter().collect()),
        }
    }

    /// Makes the next call of [`FilterTable::sync`] replace the table, because its rules will
    /// change.
    pub(super) fn force_replace(&mut self) {
        self.applied = None;
    }

    /// Deletes the table; false if there was none.
    pub(super) fn remove(&mut self) -> Result<bool> {
        self.applied = None;
        self.kernel.remove(self.family, &self.name)
    }
}

fn elements<'a>(keys: impl Iterator<Item = &'a Vec<u8>>) -> Vec<(Vec<u8>, Data)> {
    keys.map(|key| (key.clone(), Data::Member)).collect()
}
