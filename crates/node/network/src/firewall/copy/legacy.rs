//! Copies the rules of `iptables-legacy`, as `iptables-nft` would write them.

use super::rule::{UnknownVerdict, open_expressions, protocol, write_expression, write_verdict};
use super::{FamilyCopy, References};
use crate::firewall::evaluate::Ruleset;
use crate::firewall::expression::{Expression, FirewallVerdict, PacketField};
use crate::firewall::input_rules::{CopiedRule, EntryChain};
use crate::firewall::legacy::LegacyTable;
use crate::netlink::{NetlinkMessage, nfta};
use crate::{NetworkError, Result};

const PREFIX: &str = "legacy-";
const INPUT: &str = "INPUT";
/// These rules use only one register.
const REGISTER: u32 = libc::NFT_REG_1 as u32;

pub(super) fn add_table(copy: &mut FamilyCopy<'_>, mut table: LegacyTable) -> Result<()> {
    // The policy is the chain's last rule, which `RETURN` leads to as well.
    let policy = table.rules(INPUT)?.last().and_then(|rule| rule.last().cloned());
    let drops_by_policy = policy == Some(Expression::Verdict(FirewallVerdict::Drop));
    copy.rules.entries.push(EntryChain { name: format!("{PREFIX}{INPUT}"), drops_by_policy });

    let chains = vec![INPUT.to_owned()];
    let mut references = References { prefix: PREFIX.to_owned(), chains, ..References::default() };
    while let Some(chain) = references.chains.pop() {
        let name = format!("{PREFIX}{chain}");
        if copy.rules.chains.contains_key(&name) {
            continue;
        }
        let mut rules = Vec::new();
        for rule in table.rules(&chain)?.iter() {
            let place = |UnknownVerdict| {
                NetworkError::UnknownVerdict(format!("iptables-legacy, chain {chain}"))
            };
            rules.extend(copy_rule(copy, rule, &mut references).map_err(place)?);
        }
        copy.rules.chains.insert(name, rules);
    }
    copy.drops |= references.drops;
    Ok(())
}

fn copy_rule(
    copy: &FamilyCopy<'_>,
    rule: &[Expression],
    references: &mut References,
) -> Result<Option<CopiedRule>, UnknownVerdict> {
    // The only unknown condition is that for fragments, which are reassembled before.
    let is_needed =
        !rule.contains(&Expression::Unknown) && !copy.devices.is_opened_by("filter", rule);
    let Some(open) = open_expressions(rule, copy.family).filter(|_| is_needed) else {
        return Ok(None);
    };
    let mut list = NetlinkMessage::attributes_only();
    for index in open {
        match &rule[index] {
            Expression::Verdict(verdict) => write_verdict(&mut list, verdict, references)?,
            condition => write_condition(&mut list, condition),
        }
    }
    let expressions = list.into_attributes();
    Ok((!expressions.is_empty()).then(|| CopiedRule { expressions, protocol: protocol(rule) }))
}

/// Writes the expressions that [`LegacyTable`] has.
pub(super) fn write_condition(list: &mut NetlinkMessage, condition: &Expression) {
    let put_value = |message: &mut NetlinkMessage, kind: u16, value: &[u8]| {
        message.nest(kind, |data| {
            data.put(nfta::DATA_VALUE, value);
        });
    };
    match condition {
        Expression::Load { field: PacketField::Meta(key), .. } => {
            write_expression(list, "meta", |m| {
                m.put_be32(nfta::META_DREG, REGISTER).put_be32(nfta::META_KEY, *key);
            });
        }
        Expression::Load { field: PacketField::Header { base, offset, length }, .. } => {
            write_expression(list, "payload", |m| {
                m.put_be32(nfta::PAYLOAD_DREG, REGISTER).put_be32(nfta::PAYLOAD_BASE, *base);
                m.put_be32(nfta::PAYLOAD_OFFSET, *offset as u32);
                m.put_be32(nfta::PAYLOAD_LEN, *length as u32);
            });
        }
        Expression::Bitwise { mask, toggle, .. } => write_expression(list, "bitwise", |m| {
            m.put_be32(nfta::BITWISE_SREG, REGISTER).put_be32(nfta::BITWISE_DREG, REGISTER);
            m.put_be32(nfta::BITWISE_LEN, mask.len() as u32);
            put_value(m, nfta::BITWISE_MASK, mask);
            put_value(m, nfta::BITWISE_XOR, toggle);
        }),
        Expression::Compare { operator, value, .. } => write_expression(list, "cmp", |m| {
            m.put_be32(nfta::CMP_SREG, REGISTER).put_be32(nfta::CMP_OP, *operator as u32);
            put_value(m, nfta::CMP_DATA, value);
        }),
        Expression::Match { name, revision, info } => write_expression(list, "match", |m| {
            m.put_text(nfta::MATCH_NAME, name).put_be32(nfta::MATCH_REV, *revision);
            m.put(nfta::MATCH_INFO, info);
        }),
        _ => {}
    }
}
