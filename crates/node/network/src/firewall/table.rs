//! Reads other programs' nftables tables: lists the filter chains, and reads rules and set elements
//! when the evaluation of a packet needs them.

use super::evaluate::{LookupResult, RuleExpressions, Ruleset, known_prefix};
use super::expression::{parse, verdict};
use crate::Result;
use crate::netlink::{NetlinkMessage, NetlinkSocket, attributes, be_u32, nfta, text};
use pontoon_ip_family::IpFamily;
use std::collections::HashMap;
use std::sync::Arc;

const SUBSYSTEM: u16 = libc::NFNL_SUBSYS_NFTABLES as u16;
const DUMP: u16 = libc::NLM_F_DUMP as u16;
/// `NFPROTO_INET`: IPv4 and IPv6.
const INET: u8 = 1;
const IPV4: u8 = libc::NFPROTO_IPV4 as u8;
const IPV6: u8 = libc::NFPROTO_IPV6 as u8;
const NETDEV: u8 = 5;
const ALL_FAMILIES: u8 = libc::NFPROTO_UNSPEC as u8;
/// Size of `nfgenmsg`, which precedes the attributes.
const HEADER: usize = 4;
/// `NFT_TABLE_F_DORMANT`: the table is turned off.
const DORMANT: u32 = 1;

/// A base chain: one that is attached to a netfilter hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BaseChain {
    pub(super) family: u8,
    pub(super) table: String,
    pub(super) name: String,
    /// Such as `NF_INET_LOCAL_IN`.
    pub(super) hook: i32,
    priority: i32,
    /// Whether a packet is dropped that no rule accepts or drops.
    pub(super) drops_by_policy: bool,
}

impl BaseChain {
    /// Whether it is at the hook for input, for forwarding or for output.
    pub(super) fn is_after_routing(&self) -> bool {
        let hooks = [libc::NF_INET_LOCAL_IN, libc::NF_INET_FORWARD, libc::NF_INET_LOCAL_OUT];
        self.family != NETDEV && hooks.contains(&self.hook)
    }

    /// The family as `nft` writes it.
    pub(super) fn family_name(&self) -> &'static str {
        match self.family {
            INET => "inet",
            IPV6 => "ip6",
            _ => "ip",
        }
    }
}

/// The value of the attribute with this number (`NFTA_…`).
pub(super) fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|a| a.kind == kind).map(|a| a.value)
}

/// An nftables request; `what` says in error messages what it does.
fn message(kind: i32, flags: u16, family: u8, what: String) -> NetlinkMessage {
    NetlinkMessage::new(SUBSYSTEM << 8 | kind as u16, flags, &[family, 0, 0, 0], what)
}

/// The filter chains for incoming and forwarded IPv4 packets.
pub(super) fn filter_chains(socket: &mut NetlinkSocket) -> Result<Vec<BaseChain>> {
    let mut chains = base_chains(socket)?;
    chains.retain(|chain| chain.is_after_routing() && chain.hook != libc::NF_INET_LOCAL_OUT);
    Ok(chains)
}

/// The chains of other programs that filter packets for this host, in the order of their priority.
pub(super) fn input_chains(
    socket: &mut NetlinkSocket,
    family: IpFamily,
    own_prefix: &str,
) -> Result<Vec<BaseChain>> {
    let mut chains = chains_for(socket, if family == IpFamily::V4 { IPV4 } else { IPV6 })?;
    chains.retain(|chain| {
        let is_input = chain.is_after_routing() && chain.hook == libc::NF_INET_LOCAL_IN;
        is_input && !chain.table.starts_with(own_prefix)
    });
    if chains.is_empty() {
        return Ok(chains);
    }
    let list = message(libc::NFT_MSG_GETTABLE, DUMP, ALL_FAMILIES, "list the tables".to_owned());
    let dormant = socket.dump(list, |response| {
        let rest = response.payload.get(HEADER..)?;
        let name = text(find(rest, nfta::TABLE_NAME)?);
        (be_u32(find(rest, nfta::TABLE_FLAGS)?) & DORMANT != 0).then(|| (response.payload[0], name))
    })?;
    chains.retain(|chain| !dormant.contains(&(chain.family, chain.table.clone())));
    chains.sort_by_key(|chain| chain.priority);
    Ok(chains)
}

/// The attributes of each rule, set or object of a table, or of each part of a set's elements.
/// `kind` is the request for that, such as `NFT_MSG_GETRULE`.
pub(super) fn dump(
    socket: &mut NetlinkSocket,
    kind: i32,
    (family, table): (u8, &str),
    set: Option<&str>,
) -> Result<Vec<Vec<u8>>> {
    let mut request = message(kind, DUMP, family, format!("read the table {table}"));
    request.put_text(nfta::TABLE_NAME, table);
    if let Some(set) = set {
        request.put_text(nfta::SET_ELEM_LIST_SET, set);
    }
    socket.dump(request, |response| {
        let rest = response.payload.get(HEADER..)?;
        // Old kernels do not filter by table.
        (text(find(rest, nfta::TABLE_NAME)?) == table).then(|| rest.to_vec())
    })
}

/// The keys of a set, which is given by its table's family and name, and its own name.
pub(crate) fn element_keys(
    socket: &mut NetlinkSocket,
    table: (u8, &str),
    set: &str,
) -> Result<Vec<Vec<u8>>> {
    Ok(dump_elements(socket, table, set)?
        .iter()
        .map(|element| element_key(element).to_vec())
        .collect())
}

/// The attributes of each element.
pub(super) fn dump_elements(
    socket: &mut NetlinkSocket,
    table: (u8, &str),
    set: &str,
) -> Result<Vec<Vec<u8>>> {
    let messages = dump(socket, libc::NFT_MSG_GETSETELEM, table, Some(set))?;
    let lists = messages.iter().filter_map(|message| find(message, nfta::SET_ELEM_LIST_ELEMENTS));
    Ok(lists.flat_map(attributes).map(|element| element.value.to_vec()).collect())
}

pub(super) fn element_key(element: &[u8]) -> &[u8] {
    let key = find(element, nfta::SET_ELEM_KEY);
    key.and_then(|key| find(key, nfta::DATA_VALUE)).unwrap_or_default()
}

/// All chains that filter IPv4 packets.
pub(super) fn base_chains(socket: &mut NetlinkSocket) -> Result<Vec<BaseChain>> {
    chains_for(socket, IPV4)
}

/// All chains that filter the packets of this `NFPROTO_…`.
fn chains_for(socket: &mut NetlinkSocket, version: u8) -> Result<Vec<BaseChain>> {
    let list =
        message(libc::NFT_MSG_GETCHAIN, DUMP, ALL_FAMILIES, "list the packet filters".to_owned());
    socket.dump(list, |response| {
        let family = *response.payload.first()?;
        let rest = response.payload.get(HEADER..)?;
        // A chain without a hook is not a base chain.
        let hook = find(rest, nfta::CHAIN_HOOK)?;
        let priority = find(hook, nfta::HOOK_PRIORITY).map_or(0, be_u32).cast_signed();
        let hook = be_u32(find(hook, nfta::HOOK_HOOKNUM)?).cast_signed();
        let is_relevant = [INET, NETDEV, version].contains(&family)
            && text(find(rest, nfta::CHAIN_TYPE)?) != "nat";
        if !is_relevant {
            return None;
        }
        Some(BaseChain {
            family,
            table: text(find(rest, nfta::CHAIN_TABLE)?),
            name: text(find(rest, nfta::CHAIN_NAME)?),
            hook,
            priority,
            drops_by_policy: find(rest, nfta::CHAIN_POLICY)
                .is_some_and(|policy| be_u32(policy).cast_signed() == libc::NF_DROP),
        })
    })
}

/// A table of another program. Its chains are cached once they are read.
pub(super) struct ForeignTable<'a> {
    socket: &'a mut NetlinkSocket,
    family: u8,
    name: String,
    chains: HashMap<String, Arc<[RuleExpressions]>>,
    /// The key lengths of sets, in bytes, once they are read.
    key_lengths: HashMap<String, usize>,
}

impl<'a> ForeignTable<'a> {
    pub(super) fn new(socket: &'a mut NetlinkSocket, family: u8, name: &str) -> Self {
        let (chains, key_lengths) = (HashMap::new(), HashMap::new());
        Self { socket, family, name: name.to_owned(), chains, key_lengths }
    }

    /// The key length of a set, in bytes; 0 if the kernel does not tell it.
    fn key_length(&mut self, set: &str) -> Result<usize> {
        if let Some(length) = self.key_lengths.get(set) {
            return Ok(*length);
        }
        let what = format!("read the set {set}");
        let mut request = message(libc::NFT_MSG_GETSET, 0, self.family, what);
        request.put_text(nfta::SET_TABLE, &self.name).put_text(nfta::SET_NAME, set);
        let mut length = 0;
        self.socket.query(request, |response| {
            let rest = response.payload.get(HEADER..).unwrap_or_default();
            length = find(rest, nfta::SET_KEY_LEN).map_or(0, |length| be_u32(length) as usize);
        })?;
        self.key_lengths.insert(set.to_owned(), length);
        Ok(length)
    }
}

impl Ruleset for ForeignTable<'_> {
    fn rules(&mut self, chain: &str) -> Result<Arc<[RuleExpressions]>> {
        if let Some(rules) = self.chains.get(chain) {
            return Ok(Arc::clone(rules));
        }
        let what = format!("list the rules of the chain {chain}");
        let mut request = message(libc::NFT_MSG_GETRULE, DUMP, self.family, what);
        request.put_text(nfta::RULE_TABLE, &self.name).put_text(nfta::RULE_CHAIN, chain);
        let rules: Arc<[RuleExpressions]> = self
            .socket
            .dump(request, |response| {
                let rest = response.payload.get(HEADER..)?;
                // Old kernels do not filter by chain.
                let is_in_chain = text(find(rest, nfta::RULE_TABLE)?) == self.name
                    && text(find(rest, nfta::RULE_CHAIN)?) == chain;
                let expressions = find(rest, nfta::RULE_EXPRESSIONS);
                is_in_chain.then(|| expressions.map(parse).unwrap_or_default())
            })?
            .into();
        self.chains.insert(chain.to_owned(), Arc::clone(&rules));
        Ok(rules)
    }

    fn look_up(&mut self, set: &str, registers: &[Option<u8>]) -> Result<LookupResult> {
        let length = self.key_length(set)?;
        // Bytes of the simulated packet can be unknown. The kernel needs the whole key.
        let key = known_prefix(registers, length);
        if length == 0 || key.len() < length {
            return Ok(LookupResult::Unknown);
        }
        let what = format!("look up a key in the set {set}");
        let mut request = message(libc::NFT_MSG_GETSETELEM, 0, self.family, what);
        request
            .put_text(nfta::SET_ELEM_LIST_TABLE, &self.name)
            .put_text(nfta::SET_ELEM_LIST_SET, set)
            .nest(nfta::SET_ELEM_LIST_ELEMENTS, |list| {
                list.nest(nfta::LIST_ELEM, |element| {
                    element.nest(nfta::SET_ELEM_KEY, |data| {
                        data.put(nfta::DATA_VALUE, &key);
                    });
                });
            });
        let mut found = LookupResult::Member;
        let result = self.socket.query(request, |response| {
            if let Some(value) = map_value(response.payload) {
                found = value;
            }
        });
        match result {
            Ok(()) => Ok(found),
            Err(error) if error.is_missing() => Ok(LookupResult::NotFound),
            Err(error) => {
                tracing::debug!(%error, set, "cannot read a set of the host's firewall");
                Ok(LookupResult::Unknown)
            }
        }
    }
}

/// The value of a map's element; `None` for an element of a set.
fn map_value(payload: &[u8]) -> Option<LookupResult> {
    let list = find(payload.get(HEADER..)?, nfta::SET_ELEM_LIST_ELEMENTS)?;
    let data = find(find(list, nfta::LIST_ELEM)?, nfta::SET_ELEM_DATA)?;
    match find(data, nfta::DATA_VERDICT) {
        Some(data) => Some(LookupResult::Verdict(verdict(data))),
        None => Some(LookupResult::Value(find(data, nfta::DATA_VALUE)?.to_vec())),
    }
}
