//! Expressions that look keys up in sets and maps or add them, and the data of their elements.

use super::{KEY, Register, RuleVerdict, RuleWriter, VERDICT_REGISTER, write_verdict};
use crate::netlink::{NetlinkMessage, nfta};
use crate::nft::element::Data;

/// A set or map in a lookup.
#[derive(Debug, Clone, Copy)]
pub(in crate::nft) enum SetRef<'a> {
    Named(&'a str),
    /// An anonymous set, deleted with its rule. The id is unique in the transaction.
    Anonymous(u32),
}

/// The kernel replaces `%d` by a number.
pub(in crate::nft) const ANONYMOUS: &str = "__set%d";

impl RuleWriter<'_> {
    /// Looks the key up in a set, or in a map, whose value goes to the register `to`.
    fn lookup_to(
        &mut self,
        set: SetRef<'_>,
        key: Register,
        to: Option<u32>,
        flags: u32,
    ) -> &mut Self {
        self.expression("lookup", |m| {
            match set {
                SetRef::Named(name) => m.put_text(nfta::LOOKUP_SET, name),
                SetRef::Anonymous(id) => {
                    m.put_text(nfta::LOOKUP_SET, ANONYMOUS).put_be32(nfta::LOOKUP_SET_ID, id)
                }
            };
            m.put_be32(nfta::LOOKUP_SREG, key.0);
            if let Some(to) = to {
                m.put_be32(nfta::LOOKUP_DREG, to);
            }
            if flags != 0 {
                m.put_be32(nfta::LOOKUP_FLAGS, flags);
            }
        })
    }

    /// Matches if the key is not in the set.
    pub(in crate::nft) fn if_not_member(&mut self, set: SetRef<'_>, key: Register) -> &mut Self {
        const INVERTED: u32 = 1;
        self.lookup_to(set, key, None, INVERTED)
    }

    /// Matches if the key is in the set.
    pub(in crate::nft) fn if_member(&mut self, set: SetRef<'_>, key: Register) -> &mut Self {
        self.lookup_to(set, key, None, 0)
    }

    /// Loads the map's value for the key. If the map does not have the key, the rule does not
    /// match.
    pub(in crate::nft) fn lookup(
        &mut self,
        set: SetRef<'_>,
        key: Register,
        to: Register,
    ) -> &mut Self {
        self.lookup_to(set, key, Some(to.0), 0)
    }

    /// Applies the verdict map (`vmap`).
    pub(in crate::nft) fn vmap(&mut self, set: SetRef<'_>, key: Register) -> &mut Self {
        self.lookup_to(set, key, Some(VERDICT_REGISTER), 0)
    }

    /// Adds the key in [`KEY`] to a set, or resets its timeout.
    pub(in crate::nft) fn add_to_set(&mut self, set: &str, seconds: u32) -> &mut Self {
        const UPDATE: u32 = 1;
        self.expression("dynset", |m| {
            m.put_text(nfta::DYNSET_SET_NAME, set).put_be32(nfta::DYNSET_OP, UPDATE);
            m.put_be32(nfta::DYNSET_SREG_KEY, KEY.0);
            m.put_be64(nfta::DYNSET_TIMEOUT, u64::from(seconds) * 1000);
        })
    }
}

/// Writes the data of a set's or map's element.
pub(in crate::nft) fn write_data(element: &mut NetlinkMessage, data: &Data) {
    match data {
        Data::Member => {}
        Data::Value(value) => {
            element.nest(nfta::SET_ELEM_DATA, |m| {
                m.put(nfta::DATA_VALUE, value);
            });
        }
        Data::Goto(chain) => {
            element.nest(nfta::SET_ELEM_DATA, |m| write_verdict(m, RuleVerdict::Goto(chain)));
        }
    }
}
