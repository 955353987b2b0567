//! Copies a set or map of nftables, with its elements.

use super::rule::{UnknownVerdict, verdict_data};
use super::{References, SetUse};
use crate::firewall::expression;
use crate::firewall::input_rules::CopiedSet;
use crate::firewall::table::{BaseChain, dump_elements, element_key, find};
use crate::netlink::{NetlinkMessage, NetlinkSocket, attributes, be_u32, nfta, text};
use crate::{NetworkError, Result};

/// What every set keeps, besides its flags.
const LAYOUT: [u16; 7] = [
    nfta::SET_KEY_TYPE,
    nfta::SET_KEY_LEN,
    nfta::SET_DATA_TYPE,
    nfta::SET_DATA_LEN,
    nfta::SET_POLICY,
    nfta::SET_DESC,
    nfta::SET_USERDATA,
];
/// What only a set keeps that rules update. The elements of others stay until the next copy.
const STATE: [u16; 3] = [nfta::SET_TIMEOUT, nfta::SET_EXPR, nfta::SET_EXPRESSIONS];
/// The same for flags: `NFT_SET_TIMEOUT`, `NFT_SET_EVAL` and `NFT_SET_EXPR`.
const STATE_FLAGS: u32 = 0x10 | 0x20 | 0x100;
/// `NFT_SET_ELEM_INTERVAL_END`
const INTERVAL_END: u32 = 1;

/// `sets` has the attributes of all sets of the table that `chain` is in.
pub(super) fn copy(
    socket: &mut NetlinkSocket,
    chain: &BaseChain,
    sets: &[Vec<u8>],
    (name, usage): (&str, SetUse),
    references: &mut References,
) -> Result<CopiedSet> {
    let has_name = |set: &&Vec<u8>| find(set, nfta::SET_NAME).is_some_and(|own| text(own) == name);
    let original = sets.iter().find(has_name).ok_or_else(|| NetworkError::Response {
        what: format!("read the set {name}"),
        source: std::io::Error::other("it was deleted meanwhile"),
    })?;

    let keeps_state = usage != SetUse::Read;
    let flags = find(original, nfta::SET_FLAGS).map_or(0, be_u32);
    let mut copy = NetlinkMessage::attributes_only();
    copy.put_be32(nfta::SET_FLAGS, if keeps_state { flags } else { flags & !STATE_FLAGS });
    for attribute in attributes(original) {
        if LAYOUT.contains(&attribute.kind) || (keeps_state && STATE.contains(&attribute.kind)) {
            copy.put(attribute.kind, attribute.value);
        }
    }

    let mut elements: Vec<Vec<u8>> = Vec::new();
    if usage != SetUse::Metered {
        let mut originals = dump_elements(socket, (chain.family, &chain.table), name)?;
        // Where intervals touch, one ends before the next starts.
        originals.sort_by_cached_key(|element| (element_key(element).to_vec(), !is_end(element)));
        for original in originals {
            let place = |UnknownVerdict| NetworkError::UnknownVerdict(format!("the map {name}"));
            let element = copy_element(&original, references).map_err(place)?;
            match elements.last_mut().filter(|_| is_end(&original)) {
                Some(start) => start.extend(element),
                None => elements.push(element),
            }
        }
    }
    Ok(CopiedSet { attributes: copy.into_attributes(), elements })
}

fn is_end(element: &[u8]) -> bool {
    find(element, nfta::SET_ELEM_FLAGS).is_some_and(|flags| be_u32(flags) & INTERVAL_END != 0)
}

/// Leaves out timeouts and counters, which change all the time.
fn copy_element(original: &[u8], references: &mut References) -> Result<Vec<u8>, UnknownVerdict> {
    let data = find(original, nfta::SET_ELEM_DATA);
    let data = match data.and_then(|data| find(data, nfta::DATA_VERDICT)) {
        Some(verdict) => Some(verdict_data(&expression::verdict(verdict), references)?),
        None => data.map(<[u8]>::to_vec),
    };
    let mut item = NetlinkMessage::attributes_only();
    item.nest(nfta::LIST_ELEM, |copy| {
        for kind in [nfta::SET_ELEM_KEY, nfta::SET_ELEM_KEY_END, nfta::SET_ELEM_FLAGS] {
            if let Some(value) = find(original, kind) {
                copy.put(kind, value);
            }
        }
        if let Some(data) = data {
            copy.put(nfta::SET_ELEM_DATA, &data);
        }
    });
    Ok(item.into_attributes())
}
