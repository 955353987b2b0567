//! Reads the `filter` table of `iptables-legacy` or `ip6tables-legacy`, which have their own
//! kernel interface (`getsockopt`).
#![expect(unsafe_code, reason = "two socket options that no safe crate offers")]

use super::evaluate::{LookupResult, RuleExpressions, Ruleset};
use super::expression::{Expression, FirewallVerdict, PacketField, target};
use crate::netlink::{ne_u32, text};
use crate::{NetworkError, Result};
use pontoon_ip_family::IpFamily;
use rustix::net::AddressFamily;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

/// `IPT_SO_GET_INFO` and `IPT_SO_GET_ENTRIES`
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
/// Size of `ipt_getinfo`, and the offsets of two of its fields: for each hook the offset of its
/// chain in the table, and the table's size.
const INFO_SIZE: usize = 84;
const INFO_HOOK_ENTRY: usize = 36;
const INFO_TABLE_SIZE: usize = 80;
/// Size of `ipt_get_entries` without its entries: the table's name, and its size from byte 32.
const ENTRIES_SIZE: usize = 40;
/// The largest table that is read, in bytes; a rule takes about 200.
const MAX_TABLE_SIZE: usize = 64 << 20;
const INTERFACE_NAME: usize = 16;
/// `IPT_INV_…`: these conditions are inverted (`!`).
const INVERTED_INPUT: u8 = 0x01;
const INVERTED_OUTPUT: u8 = 0x02;
const INVERTED_SOURCE: u8 = 0x08;
const INVERTED_DESTINATION: u8 = 0x10;
const INVERTED_PROTOCOL: u8 = 0x40;
/// Size of a match or target without its data.
const EXTENSION_SIZE: usize = 32;

/// What differs between the IP versions.
struct Layout {
    table_names: &'static str,
    family: AddressFamily,
    /// The level of the socket options.
    level: i32,
    /// The offset of the source address in a packet, and its length.
    source: usize,
    address_length: usize,
    /// Size of `ipt_entry` without its matches, and the offsets of some of its fields. The
    /// inversions follow the flags, and the entry's length follows the offset of its target.
    entry_size: usize,
    protocol: usize,
    flags: usize,
    target_offset: usize,
    /// `IPT_F_FRAG` and `IPT_F_GOTO`
    fragment_flag: u8,
    goto_flag: u8,
}

const IPV4: Layout = Layout {
    table_names: "/proc/thread-self/net/ip_tables_names",
    family: AddressFamily::INET,
    level: libc::IPPROTO_IP,
    source: 12,
    address_length: 4,
    entry_size: 112,
    protocol: 80,
    flags: 82,
    target_offset: 88,
    fragment_flag: 1,
    goto_flag: 2,
};
const IPV6: Layout = Layout {
    table_names: "/proc/thread-self/net/ip6_tables_names",
    family: AddressFamily::INET6,
    level: libc::IPPROTO_IPV6,
    source: 8,
    address_length: 16,
    entry_size: 168,
    protocol: 128,
    flags: 131,
    target_offset: 140,
    fragment_flag: 0,
    goto_flag: 4,
};

/// The chains of the table.
#[derive(Debug, Default)]
pub(super) struct LegacyTable(HashMap<String, Arc<[RuleExpressions]>>);

impl LegacyTable {
    /// Reads the table of the calling thread's namespace; `None` if `iptables-legacy` is not in use
    /// there. That is checked first, since querying a table creates it.
    pub(super) fn read() -> Result<Option<Self>> {
        Self::read_family(IpFamily::V4)
    }

    /// The same for either IP version.
    pub(super) fn read_family(family: IpFamily) -> Result<Option<Self>> {
        let layout = if family == IpFamily::V4 { &IPV4 } else { &IPV6 };
        let names = std::fs::read_to_string(layout.table_names).unwrap_or_default();
        if !names.lines().any(|name| name == "filter") {
            return Ok(None);
        }
        let failed = |source| NetworkError::Response {
            what: "read iptables-legacy's filter".into(),
            source,
        };
        let (info, entries) = read_table(layout).map_err(failed)?;
        Ok(Some(Self(chains(layout, &info, &entries))))
    }

    pub(super) fn has(&self, chain: &str) -> bool {
        self.0.contains_key(chain)
    }
}

impl Ruleset for LegacyTable {
    fn rules(&mut self, chain: &str) -> Result<Arc<[RuleExpressions]>> {
        Ok(self.0.get(chain).cloned().unwrap_or_else(|| Arc::from([])))
    }

    /// There are no sets, only matches of `ipset`, which are unknown.
    fn look_up(&mut self, _: &str, _: &[Option<u8>]) -> Result<LookupResult> {
        Ok(LookupResult::Unknown)
    }
}

fn read_table(layout: &Layout) -> io::Result<(Vec<u8>, Vec<u8>)> {
    use rustix::net::{SocketFlags, SocketType, ipproto, socket_with};
    let socket =
        socket_with(layout.family, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::RAW))?;
    let mut info = vec![0; INFO_SIZE];
    info[..6].copy_from_slice(b"filter");
    get_option(&socket, layout.level, GET_INFO, &mut info)?;
    let size = ne_u32(&info[INFO_TABLE_SIZE..]);
    let mut entries = vec![0; ENTRIES_SIZE + (size as usize).min(MAX_TABLE_SIZE)];
    entries[..6].copy_from_slice(b"filter");
    entries[32..36].copy_from_slice(&size.to_ne_bytes());
    get_option(&socket, layout.level, GET_ENTRIES, &mut entries)?;
    Ok((info, entries.split_off(ENTRIES_SIZE)))
}

fn get_option(socket: &OwnedFd, level: i32, option: i32, buffer: &mut [u8]) -> io::Result<()> {
    let mut length = libc::socklen_t::try_from(buffer.len()).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes, the buffer's
    // size.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            level,
            option,
            buffer.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The chains by name, built-in and user-defined.
fn chains(layout: &Layout, info: &[u8], bytes: &[u8]) -> HashMap<String, Arc<[RuleExpressions]>> {
    // By the offset of their first rule.
    let mut chain_starts = BTreeMap::new();
    for (hook, name) in [(1, "INPUT"), (2, "FORWARD"), (3, "OUTPUT")] {
        let start = info.get(INFO_HOOK_ENTRY + 4 * hook..).map_or(0, ne_u32);
        chain_starts.insert(start as usize, name.to_owned());
    }
    // A user-defined chain begins with an `ERROR` target, which holds its name.
    for entry in entries(layout, bytes) {
        if let Some(name) = entry.chain_name() {
            chain_starts.insert(entry.end, name);
        }
    }
    let mut rules: HashMap<String, Vec<RuleExpressions>> = HashMap::new();
    let mut chain = String::new();
    for entry in entries(layout, bytes) {
        if let Some(name) = chain_starts.get(&entry.start) {
            chain.clone_from(name);
        }
        let chain_rules = rules.entry(chain.clone()).or_default();
        if entry.chain_name().is_none() {
            chain_rules.push(entry.rule(&chain_starts));
        }
    }
    rules.into_iter().map(|(name, rules)| (name, rules.into())).collect()
}

/// One `ipt_entry`.
struct IptEntry<'a> {
    layout: &'a Layout,
    /// Offsets in the table.
    start: usize,
    end: usize,
    bytes: &'a [u8],
    /// Offset of the target in `bytes`.
    target: usize,
}

fn ne_u16(bytes: &[u8]) -> usize {
    bytes.first_chunk().map_or(0, |bytes| u16::from_ne_bytes(*bytes)).into()
}

fn entries<'a>(layout: &'a Layout, bytes: &'a [u8]) -> impl Iterator<Item = IptEntry<'a>> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let head = bytes.get(start..start + layout.entry_size)?;
        let target = ne_u16(&head[layout.target_offset..]);
        let length = ne_u16(&head[layout.target_offset + 2..]);
        let entry = IptEntry {
            layout,
            start,
            end: start + length,
            bytes: bytes.get(start..start + length)?,
            target,
        };
        // A valid entry has a target.
        entry.bytes.get(target..target + EXTENSION_SIZE)?;
        start = entry.end;
        (target >= layout.entry_size).then_some(entry)
    })
}

/// The name of a match or target; a NUL ends it.
fn name(bytes: &[u8]) -> String {
    let name = bytes.get(2..31).unwrap_or_default();
    text(name.split(|byte| *byte == 0).next().unwrap_or_default())
}

impl IptEntry<'_> {
    /// The name of the user-defined chain that this entry begins, if any.
    fn chain_name(&self) -> Option<String> {
        let target = &self.bytes[self.target..];
        (name(target) == "ERROR").then(|| {
            text(target[EXTENSION_SIZE..].split(|byte| *byte == 0).next().unwrap_or_default())
        })
    }

    /// The rule as nftables' expressions.
    fn rule(&self, chain_starts: &BTreeMap<usize, String>) -> RuleExpressions {
        let (entry, layout) = (self.bytes, self.layout);
        let mut rule = Vec::new();
        let mut add_comparison = |field, value: &[u8], mask: &[u8], inversion: u8| {
            if mask.iter().all(|byte| *byte == 0) {
                return;
            }
            let is_inverted = entry[layout.flags + 1] & inversion != 0;
            let operator = if is_inverted { libc::NFT_CMP_NEQ } else { libc::NFT_CMP_EQ };
            rule.push(Expression::Load { field, to: 0 });
            if mask.iter().any(|byte| *byte != 0xff) {
                let (mask, toggle) = (mask.to_vec(), vec![0; mask.len()]);
                rule.push(Expression::Bitwise { from: 0, to: 0, mask, toggle });
            }
            rule.push(Expression::Compare { from: 0, operator, value: value.to_vec() });
        };
        // An entry begins with source and destination, their masks, the names of input and output
        // device, and the masks of these.
        let length = layout.address_length;
        let address = |index: usize| &entry[index * length..][..length];
        for (index, inversion) in [INVERTED_SOURCE, INVERTED_DESTINATION].into_iter().enumerate() {
            let offset = layout.source + index * length;
            let field = PacketField::Header { base: 1, offset, length };
            add_comparison(field, address(index), address(index + 2), inversion);
        }
        let name = |index: usize| &entry[4 * length + index * INTERFACE_NAME..][..INTERFACE_NAME];
        let devices =
            [(libc::NFT_META_IIFNAME, INVERTED_INPUT), (libc::NFT_META_OIFNAME, INVERTED_OUTPUT)];
        for (index, (key, inversion)) in devices.into_iter().enumerate() {
            // The mask covers the beginning of the name, or all of it with its NUL.
            let used = name(index + 2).iter().take_while(|byte| **byte != 0).count();
            let field = PacketField::Meta(key as u32);
            add_comparison(field, &name(index)[..used], &name(index + 2)[..used], inversion);
        }
        let protocol = entry[layout.protocol];
        let mask = if protocol == 0 { 0 } else { 0xff };
        let field = PacketField::Meta(libc::NFT_META_L4PROTO as u32);
        add_comparison(field, &[protocol], &[mask], INVERTED_PROTOCOL);
        if entry[layout.flags] & layout.fragment_flag != 0 {
            // `-f`: matches only later fragments.
            rule.push(Expression::Unknown);
        }
        rule.extend(self.matches());
        rule.push(self.verdict(chain_starts));
        rule
    }

    /// The rule's match extensions.
    fn matches(&self) -> impl Iterator<Item = Expression> {
        let mut rest = self.bytes.get(self.layout.entry_size..self.target).unwrap_or_default();
        std::iter::from_fn(move || {
            let length = ne_u16(rest);
            let extension = rest.get(..length).filter(|bytes| bytes.len() >= EXTENSION_SIZE)?;
            rest = &rest[length..];
            let (revision, info) = (u32::from(extension[31]), extension[EXTENSION_SIZE..].to_vec());
            Some(Expression::Match { name: name(extension), revision, info })
        })
    }

    /// The verdict of the rule's target.
    fn verdict(&self, chain_starts: &BTreeMap<usize, String>) -> Expression {
        let bytes = &self.bytes[self.target..];
        let name = name(bytes);
        if !name.is_empty() {
            return target(&name);
        }
        // The standard target, which has no name: a negative number is a verdict, others are the
        // offset of the next rule to evaluate, in another chain or in this one.
        let code = bytes.get(EXTENSION_SIZE..).map_or(0, ne_u32).cast_signed();
        let is_goto = self.bytes[self.layout.flags] & self.layout.goto_flag != 0;
        Expression::Verdict(match code {
            -1 => FirewallVerdict::Drop,
            -2 => FirewallVerdict::Accept,
            -5 => FirewallVerdict::Return,
            ..0 => FirewallVerdict::Unknown,
            _ => match chain_starts.get(&(code.cast_unsigned() as usize)) {
                Some(chain) if is_goto => FirewallVerdict::Goto(chain.clone()),
                Some(chain) => FirewallVerdict::Jump(chain.clone()),
                // The rule after this one, which only counts packets.
                None => FirewallVerdict::Continue,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{IPV4, IPV6, chains};
    use proptest::prelude::proptest;

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(info: Vec<u8>, bytes: Vec<u8>) {
            for layout in [IPV4, IPV6] {
                assert!(chains(&layout, &info, &bytes).len() <= bytes.len());
            }
        }
    }
}
