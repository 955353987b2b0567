//! Builds a transaction on one table, which the kernel applies atomically.

use super::element::{Data, ElementField, type_length, type_number};
use super::rule::{ANONYMOUS, RuleWriter, write_data};
use crate::firewall::FamilyRules;
use crate::netlink::{NetlinkMessage, nfta};
use pontoon_ip_family::IpFamily;

const SUBSYSTEM: u16 = libc::NFNL_SUBSYS_NFTABLES as u16;
const CREATE: u16 = libc::NLM_F_CREATE as u16;
const APPEND: u16 = libc::NLM_F_APPEND as u16;

/// In every message the table's name has the number of `NFTA_TABLE_NAME`.
const TABLE: u16 = nfta::TABLE_NAME;
/// The most element bytes per message; an attribute holds 64 KiB.
const ELEMENTS_BYTES: usize = 32 << 10;
/// Upper bound for the size of an element's attribute headers.
const ELEMENT_OVERHEAD: usize = 64;

const SET_ANONYMOUS: u32 = 1;
const SET_CONSTANT: u32 = 2;
const SET_MAP: u32 = 8;
const SET_TIMEOUT: u32 = 0x10;
const SET_DYNAMIC: u32 = 0x20;
/// `NFT_DATA_VERDICT`, the type of a verdict map's values.
const VERDICT_TYPE: u32 = 0xffff_ff00;
/// User data of a set that tells `nft list` that keys are in host byte order: `numgen`'s numbers
/// and interface indexes.
const HOST_ENDIAN_KEYS: [u8; 6] = [0, 4, 1, 0, 0, 0];
/// User data of a map that tells `nft list` that values are in host byte order.
const HOST_ENDIAN_VALUES: [u8; 6] = [1, 4, 1, 0, 0, 0];

/// The address family of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TableFamily {
    Ipv4,
    Ipv6,
    Bridge,
    /// Also `bridge`, for a table whose addresses are those of IPv6.
    BridgeIpv6,
}

impl TableFamily {
    /// That of a table for routed packets.
    pub(super) fn packets(family: IpFamily) -> Self {
        if family == IpFamily::V4 { Self::Ipv4 } else { Self::Ipv6 }
    }

    pub(super) fn number(self) -> u8 {
        let number = match self {
            Self::Ipv4 => libc::NFPROTO_IPV4,
            Self::Ipv6 => libc::NFPROTO_IPV6,
            Self::Bridge | Self::BridgeIpv6 => libc::NFPROTO_BRIDGE,
        };
        number as u8
    }

    /// The family of the addresses in rules and sets.
    fn ip(self) -> IpFamily {
        match self {
            Self::Ipv4 | Self::Bridge => IpFamily::V4,
            Self::Ipv6 | Self::BridgeIpv6 => IpFamily::V6,
        }
    }
}

/// A base chain: one that is attached to a netfilter hook.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hook {
    pub(super) chain: &'static str,
    /// The chain type, `nat` or `filter`.
    pub(super) kind: &'static str,
    /// The netfilter hook, such as `NF_INET_FORWARD`.
    pub(super) number: i32,
    /// Lower priorities run earlier.
    pub(super) priority: i32,
}

/// The values of a map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MapValues {
    /// No values: the object is a set, not a map.
    None,
    Verdicts,
    /// address . port
    Targets,
    Addresses,
    /// Marks of connections.
    Marks,
}

/// A set or map to create.
#[derive(Debug, Clone, Copy)]
pub(super) struct SetSpec<'a> {
    pub(super) name: &'a str,
    pub(super) key: &'a [ElementField],
    pub(super) values: MapValues,
    /// For a set that rules update: the timeout of its elements in seconds. `None` for all other
    /// sets.
    pub(super) timeout: Option<u32>,
}

/// The messages of a transaction, in order.
#[derive(Debug)]
pub(super) struct NftBatch {
    family: TableFamily,
    table: String,
    messages: Vec<NetlinkMessage>,
    /// The number of sets created, which is the id of the last one.
    sets: u32,
}

impl NftBatch {
    pub(super) fn new(family: TableFamily, table: &str) -> Self {
        Self { family, table: table.to_owned(), messages: Vec::new(), sets: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn into_messages(self) -> Vec<NetlinkMessage> {
        self.messages
    }

    fn push(
        &mut self,
        kind: i32,
        flags: u16,
        what: String,
        write: impl FnOnce(&mut NetlinkMessage),
    ) {
        let kind = SUBSYSTEM << 8 | kind as u16;
        let mut message = NetlinkMessage::new(kind, flags, &[self.family.number(), 0, 0, 0], what);
        message.put_text(TABLE, &self.table);
        write(&mut message);
        self.messages.push(message);
    }

    /// Appends a message that has only the name of an object, in this attribute.
    fn push_named(&mut self, kind: i32, flags: u16, what: String, attribute: u16, name: &str) {
        self.push(kind, flags, what, |m| {
            m.put_text(attribute, name);
        });
    }

    /// Creates the table. An existing one is deleted first.
    pub(super) fn replace_table(&mut self) {
        self.add_table();
        self.delete_table();
        self.add_table();
    }

    pub(super) fn add_table(&mut self) {
        let what = format!("add the nftables table {}", self.table);
        self.push(libc::NFT_MSG_NEWTABLE, CREATE, what, |_| ());
    }

    /// Adds a table that other programs can neither change nor remove. The kernel removes it when
    /// the socket is closed that commits this.
    pub(super) fn add_owned_table(&mut self) {
        const OWNER: u32 = 2;
        let what = format!("add the nftables table {} of this process", self.table);
        self.push(libc::NFT_MSG_NEWTABLE, CREATE, what, |m| {
            m.put_be32(nfta::TABLE_FLAGS, OWNER);
        });
    }

    pub(super) fn delete_table(&mut self) {
        let what = format!("remove the nftables table {}", self.table);
        self.push(libc::NFT_MSG_DELTABLE, 0, what, |_| ());
    }

    /// Adds a base chain.
    pub(super) fn add_hook(&mut self, hook: Hook) {
        self.add_named_hook(hook.chain, hook);
    }

    /// Adds a base chain under another name.
    pub(super) fn add_named_hook(&mut self, chain: &str, hook: Hook) {
        let what = format!("add the {} chain {chain}", hook.kind);
        self.push(libc::NFT_MSG_NEWCHAIN, CREATE, what, |m| {
            m.put_text(nfta::CHAIN_NAME, chain).nest(nfta::CHAIN_HOOK, |h| {
                h.put_be32(nfta::HOOK_HOOKNUM, hook.number as u32);
                h.put(nfta::HOOK_PRIORITY, &hook.priority.to_be_bytes());
            });
            m.put_text(nfta::CHAIN_TYPE, hook.kind);
        });
    }

    pub(super) fn add_chain(&mut self, chain: &str) {
        self.push_named(
            libc::NFT_MSG_NEWCHAIN,
            CREATE,
            format!("add the chain {chain}"),
            nfta::CHAIN_NAME,
            chain,
        );
    }

    pub(super) fn delete_chain(&mut self, chain: &str) {
        self.push_named(
            libc::NFT_MSG_DELCHAIN,
            0,
            format!("remove the chain {chain}"),
            nfta::CHAIN_NAME,
            chain,
        );
    }

    /// Deletes all rules of a chain.
    pub(super) fn flush_chain(&mut self, chain: &str) {
        self.push_named(
            libc::NFT_MSG_DELRULE,
            0,
            format!("empty the chain {chain}"),
            nfta::RULE_CHAIN,
            chain,
        );
    }

    /// Appends a rule.
    pub(super) fn add_rule(&mut self, chain: &str, write: impl FnOnce(&mut RuleWriter<'_>)) {
        let (what, family) = (format!("add a rule to the chain {chain}"), self.family.ip());
        self.push(libc::NFT_MSG_NEWRULE, CREATE | APPEND, what, |m| {
            m.put_text(nfta::RULE_CHAIN, chain)
                .nest(nfta::RULE_EXPRESSIONS, |m| write(&mut RuleWriter::new(m, family)));
        });
    }

    /// Inserts a rule before the one with the handle `before`, or appends it. The comment
    /// identifies the new rule.
    pub(super) fn insert_rule(
        &mut self,
        chain: &str,
        before: Option<u64>,
        comment: &str,
        write: impl FnOnce(&mut RuleWriter<'_>),
    ) {
        let (what, family) = (format!("add a rule to the chain {chain}"), self.family.ip());
        let flags = if before.is_some() { CREATE } else { CREATE | APPEND };
        self.push(libc::NFT_MSG_NEWRULE, flags, what, |m| {
            m.put_text(nfta::RULE_CHAIN, chain)
                .nest(nfta::RULE_EXPRESSIONS, |m| write(&mut RuleWriter::new(m, family)));
            if let Some(before) = before {
                m.put_be64(nfta::RULE_POSITION, before);
            }
            m.put(nfta::RULE_USERDATA, &comment_data(comment));
        });
    }

    pub(super) fn delete_rule(&mut self, chain: &str, handle: u64) {
        let what = format!("remove a rule from the chain {chain}");
        self.push(libc::NFT_MSG_DELRULE, 0, what, |m| {
            m.put_text(nfta::RULE_CHAIN, chain).put_be64(nfta::RULE_HANDLE, handle);
        });
    }

    pub(super) fn add_set(&mut self, spec: SetSpec<'_>) {
        let what = format!("add the set {}", spec.name);
        self.sets += 1;
        let (id, family) = (self.sets, self.family.ip());
        self.push(libc::NFT_MSG_NEWSET, CREATE, what, |m| {
            let mut flags = 0;
            if spec.values != MapValues::None {
                flags |= SET_MAP;
            }
            if spec.timeout.is_some() {
                flags |= SET_TIMEOUT | SET_DYNAMIC;
            }
            write_set(m, family, spec, flags, id);
            if let Some(seconds) = spec.timeout {
                m.put_be64(nfta::SET_TIMEOUT, u64::from(seconds) * 1000);
            }
        });
    }

    /// Adds the chains, sets and rules of a firewall's copy. Nothing leads to them yet.
    pub(super) fn add_copy(&mut self, copy: &FamilyRules) {
        copy.chains.keys().for_each(|chain| self.add_chain(chain));
        for (name, set) in &copy.sets {
            self.sets += 1;
            let id = self.sets;
            self.push(libc::NFT_MSG_NEWSET, CREATE, format!("copy the set {name}"), |m| {
                m.put_text(nfta::SET_NAME, name)
                    .put_be32(nfta::SET_ID, id)
                    .put_raw(&set.attributes);
            });
            let largest = set.elements.iter().map(Vec::len).max().unwrap_or(1);
            for chunk in set.elements.chunks((ELEMENTS_BYTES / largest).max(1)) {
                let what = format!("copy the elements of the set {name}");
                self.push(libc::NFT_MSG_NEWSETELEM, CREATE, what, |m| {
                    m.put_text(nfta::SET_ELEM_LIST_SET, name);
                    m.nest(nfta::SET_ELEM_LIST_ELEMENTS, |list| {
                        list.put_raw(&chunk.concat());
                    });
                });
            }
        }
        for (chain, rules) in &copy.chains {
            for rule in rules {
                let what = format!("copy a rule of the chain {chain}");
                self.push(libc::NFT_MSG_NEWRULE, CREATE | APPEND, what, |m| {
                    m.put_text(nfta::RULE_CHAIN, chain).nest(nfta::RULE_EXPRESSIONS, |list| {
                        list.put_raw(&rule.expressions);
                    });
                    if let Some(protocol) = rule.protocol {
                        m.nest(nfta::RULE_COMPAT, |compat| {
                            compat.put_be32(nfta::RULE_COMPAT_PROTO, protocol.into());
                            compat.put_be32(nfta::RULE_COMPAT_FLAGS, 0);
                        });
                    }
                });
            }
        }
    }

    pub(super) fn delete_set(&mut self, name: &str) {
        self.push_named(
            libc::NFT_MSG_DELSET,
            0,
            format!("remove the set {name}"),
            nfta::SET_NAME,
            name,
        );
    }

    /// Adds an anonymous set for a later rule of this transaction; returns its id.
    pub(super) fn add_anonymous(
        &mut self,
        key: &[ElementField],
        values: MapValues,
        elements: &[(Vec<u8>, Data)],
    ) -> u32 {
        self.sets += 1;
        let (id, family) = (self.sets, self.family.ip());
        let what = format!("add a set of {} backends", elements.len());
        self.push(libc::NFT_MSG_NEWSET, CREATE, what, |m| {
            let map = if values == MapValues::None { 0 } else { SET_MAP };
            let spec = SetSpec { name: ANONYMOUS, key, values, timeout: None };
            write_set(m, family, spec, SET_ANONYMOUS | SET_CONSTANT | map, id);
            m.nest(nfta::SET_DESC, |description| {
                description.put_be32(nfta::SET_DESC_SIZE, elements.len() as u32);
            });
        });
        self.elements(libc::NFT_MSG_NEWSETELEM, ANONYMOUS, Some(id), elements);
        id
    }

    pub(super) fn add_elements(&mut self, set: &str, elements: &[(Vec<u8>, Data)]) {
        let no_id = None;
        self.elements(libc::NFT_MSG_NEWSETELEM, set, no_id, elements);
    }

    /// Deletes elements by their keys.
    pub(super) fn delete_elements(&mut self, set: &str, keys: &[Vec<u8>]) {
        let elements: Vec<_> = keys.iter().map(|key| (key.clone(), Data::Member)).collect();
        let no_id = None;
        self.elements(libc::NFT_MSG_DELSETELEM, set, no_id, &elements);
    }

    /// Adds or deletes elements, in as many messages as necessary. An anonymous set, which the same
    /// transaction creates, is identified by its id; other sets have only a name.
    fn elements(&mut self, kind: i32, set: &str, id: Option<u32>, elements: &[(Vec<u8>, Data)]) {
        let (verb, flags) =
            if kind == libc::NFT_MSG_NEWSETELEM { ("add", CREATE) } else { ("remove", 0) };
        let mut rest = elements;
        while !rest.is_empty() {
            let (chunk, remaining) = rest.split_at(count_fitting(rest));
            rest = remaining;
            let what = format!("{verb} {} elements of the set {set}", chunk.len());
            self.push(kind, flags, what, |m| {
                m.put_text(nfta::SET_ELEM_LIST_SET, set);
                if let Some(id) = id {
                    m.put_be32(nfta::SET_ELEM_LIST_SET_ID, id);
                }
                m.nest(nfta::SET_ELEM_LIST_ELEMENTS, |list| {
                    chunk.iter().for_each(|element| write_element(list, element));
                });
            });
        }
    }
}

/// A rule's comment as `nft` and `iptables` store it in the user data: type, length with the NUL,
/// text.
pub(super) fn comment_data(comment: &str) -> Vec<u8> {
    let length = u8::try_from(comment.len() + 1).expect("a table's name is at most 60 bytes");
    [&[0, length], comment.as_bytes(), &[0]].concat()
}

/// How many of the elements fit in a message; at least one.
fn count_fitting(elements: &[(Vec<u8>, Data)]) -> usize {
    let mut bytes = 0;
    let full = elements.iter().position(|(key, data)| {
        let data = match data {
            Data::Member => 0,
            Data::Value(value) => value.len(),
            Data::Goto(chain) => chain.len(),
        };
        bytes += ELEMENT_OVERHEAD + key.len() + data;
        bytes > ELEMENTS_BYTES
    });
    full.unwrap_or(elements.len()).max(1)
}

fn write_element(list: &mut NetlinkMessage, (key, data): &(Vec<u8>, Data)) {
    list.nest(nfta::LIST_ELEM, |element| {
        element.nest(nfta::SET_ELEM_KEY, |m| {
            m.put(nfta::DATA_VALUE, key);
        });
        write_data(element, data);
    });
}

fn write_set(
    message: &mut NetlinkMessage,
    family: IpFamily,
    spec: SetSpec<'_>,
    flags: u32,
    id: u32,
) {
    let key = ElementField::in_family(spec.key, family);
    message.put_text(nfta::SET_NAME, spec.name).put_be32(nfta::SET_FLAGS, flags);
    message.put_be32(nfta::SET_KEY_TYPE, type_number(&key));
    message.put_be32(nfta::SET_KEY_LEN, type_length(&key));
    match spec.values {
        MapValues::None => {}
        MapValues::Verdicts => {
            message.put_be32(nfta::SET_DATA_TYPE, VERDICT_TYPE);
        }
        MapValues::Targets => {
            write_value_type(message, family, &[ElementField::Address, ElementField::Port])
        }
        MapValues::Addresses => write_value_type(message, family, &[ElementField::Address]),
        MapValues::Marks => write_value_type(message, family, &[ElementField::Mark]),
    }
    message.put_be32(nfta::SET_ID, id);
    if matches!(spec.key, [ElementField::Integer | ElementField::Interface]) {
        message.put(nfta::SET_USERDATA, &HOST_ENDIAN_KEYS);
    }
    if spec.values == MapValues::Marks {
        message.put(nfta::SET_USERDATA, &HOST_ENDIAN_VALUES);
    }
}

fn write_value_type(message: &mut NetlinkMessage, family: IpFamily, fields: &[ElementField]) {
    let fields = &ElementField::in_family(fields, family);
    message.put_be32(nfta::SET_DATA_TYPE, type_number(fields));
    message.put_be32(nfta::SET_DATA_LEN, type_length(fields));
}
