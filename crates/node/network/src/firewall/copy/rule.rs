//! Copies one rule of nftables. The copy decides as the original would for a packet to a program on
//! the host, but leaves the packet as it is.

use pontoon_ip_family::IpFamily;

use super::legacy::write_condition;
use super::{References, SetUse};
use crate::firewall::expression::{self, Expression, FirewallVerdict, PacketField};
use crate::firewall::input_rules::CopiedRule;
use crate::firewall::opening_rules::OpenedDevices;
use crate::firewall::table::find;
use crate::netlink::{NetlinkMessage, attributes, be_u16, be_u32, be_u64, nfta, text};

/// The targets of iptables that are kept: they log, or later rules may depend on them.
const KEPT_TARGETS: [&str; 5] = ["LOG", "NFLOG", "MARK", "CONNMARK", "SET"];
/// The named objects that are conditions (`NFT_OBJECT_…`), and the expressions that do the same.
const CONDITIONS: [(u32, &str); 3] = [(2, "quota"), (4, "limit"), (5, "connlimit")];
/// `NFT_QUEUE_FLAG_BYPASS`: without a program that listens, the packet is accepted.
const QUEUE_BYPASS: u16 = 1;
const RTN_LOCAL: u32 = libc::RTN_LOCAL as u32;
/// `fib daddr type`
const DESTINATION_TYPE: PacketField = PacketField::Fib { result: 3, flags: 2 };
const FAMILY: PacketField = PacketField::Meta(libc::NFT_META_NFPROTO as u32);

/// A rule leaves the decision to another program.
pub(super) struct UnknownVerdict;

/// Copies the rules of one table.
pub(super) struct RuleCopier<'a> {
    pub(super) family: IpFamily,
    pub(super) devices: &'a OpenedDevices,
    /// The attributes of the table's named objects.
    pub(super) objects: &'a [Vec<u8>],
}

impl RuleCopier<'_> {
    /// `None` if the rule can't affect a decision.
    pub(super) fn copy(
        &self,
        original: &[u8],
        table: &str,
        references: &mut References,
    ) -> Result<Option<CopiedRule>, UnknownVerdict> {
        let parsed = expression::parse(original);
        let items = Vec::from_iter(attributes(original).map(|item| {
            let name = find(item.value, nfta::EXPR_NAME).map(text).unwrap_or_default();
            (name, find(item.value, nfta::EXPR_DATA).unwrap_or_default())
        }));
        let has_effect = items.iter().zip(&parsed).any(|((name, data), parsed)| {
            matches!(parsed, Expression::Verdict(_) | Expression::Lookup { to: Some(_), .. })
                || is_kept_statement(name, data)
        });
        if !has_effect || self.devices.is_opened_by(table, &parsed) {
            return Ok(None);
        }
        let Some(open) = open_expressions(&parsed, self.family) else { return Ok(None) };

        let mut list = NetlinkMessage::attributes_only();
        for exclusion in self.devices.exclusions(&parsed) {
            write_condition(&mut list, &exclusion);
        }
        for index in open {
            let (name, data) = &items[index];
            self.write(&mut list, name, data, references)?;
        }
        Ok(Some(CopiedRule { expressions: list.into_attributes(), protocol: protocol(&parsed) }))
    }

    fn write(
        &self,
        list: &mut NetlinkMessage,
        name: &str,
        data: &[u8],
        references: &mut References,
    ) -> Result<(), UnknownVerdict> {
        let target = (name == "target").then(|| find(data, nfta::TARGET_NAME).map(text)).flatten();
        let verdict = match (name, target.as_deref()) {
            // Older kernels can't reject before routing.
            ("reject", _) | (_, Some("REJECT")) => Some(FirewallVerdict::Drop),
            ("synproxy", _) | (_, Some("SYNPROXY")) => Some(FirewallVerdict::Accept),
            ("queue", _) | (_, Some("NFQUEUE")) if is_bypassed(name, data) => {
                Some(FirewallVerdict::Accept)
            }
            ("queue", _) | (_, Some("NFQUEUE")) => return Err(UnknownVerdict),
            ("immediate", _) => find(data, nfta::IMMEDIATE_DATA)
                .and_then(|operand| find(operand, nfta::DATA_VERDICT))
                .map(expression::verdict),
            _ => None,
        };
        if let Some(verdict) = verdict {
            return write_verdict(list, &verdict, references);
        }

        match name {
            "lookup" | "dynset" => write_with_set(list, name, data, references),
            "objref" => self.write_object(list, data)?,
            _ if is_statement(name, data) && !is_kept_statement(name, data) => {}
            _ => write_expression(list, name, |copy| {
                copy.put_raw(data);
            }),
        }
        Ok(())
    }

    /// Replaces a named limit with one of the rule's own.
    fn write_object(&self, list: &mut NetlinkMessage, data: &[u8]) -> Result<(), UnknownVerdict> {
        let kind = find(data, nfta::OBJREF_IMM_TYPE).ok_or(UnknownVerdict)?;
        let condition = CONDITIONS.iter().find(|(number, _)| *number == be_u32(kind));
        let Some((_, name)) = condition else { return Ok(()) };
        let object = self.objects.iter().find(|object| {
            find(object, nfta::OBJ_TYPE) == Some(kind)
                && find(object, nfta::OBJ_NAME) == find(data, nfta::OBJREF_IMM_NAME)
        });
        let settings = object.and_then(|object| find(object, nfta::OBJ_DATA));
        let settings = settings.ok_or(UnknownVerdict)?;
        write_expression(list, name, |copy| {
            copy.put_raw(settings);
        });
        Ok(())
    }
}

/// Whether the expression does something, instead of loading or comparing.
fn is_statement(name: &str, data: &[u8]) -> bool {
    match name {
        "counter" | "last" | "notrack" | "flow_offload" | "dup" | "target" => true,
        // All four have the same number for their destination register.
        "meta" | "ct" | "payload" | "exthdr" => find(data, nfta::META_DREG).is_none(),
        _ => false,
    }
}

/// Whether the expression logs, or changes something on which later rules may depend.
fn is_kept_statement(name: &str, data: &[u8]) -> bool {
    let sets = |key: i32| {
        is_statement(name, data) && find(data, nfta::META_KEY).map(be_u32) == Some(key as u32)
    };
    match name {
        "log" | "dynset" => true,
        // `ufw limit` counts connections in a rule without a verdict.
        "match" => find(data, nfta::MATCH_NAME).is_some_and(|name| text(name) == "recent"),
        "meta" => sets(libc::NFT_META_MARK),
        "ct" => sets(libc::NFT_CT_MARK),
        "target" => find(data, nfta::TARGET_NAME)
            .is_some_and(|target| KEPT_TARGETS.contains(&text(target).as_str())),
        _ => false,
    }
}

/// Whether packets may pass without the program of a queue, as with intrusion detection.
fn is_bypassed(name: &str, data: &[u8]) -> bool {
    let flags = if name == "queue" {
        find(data, nfta::QUEUE_FLAGS).map(be_u16)
    } else {
        // `xt_NFQ_info_v3`: the first queue, the number of queues, and the flags.
        let flags = find(data, nfta::TARGET_INFO).and_then(|info| info.get(4..)?.first_chunk());
        flags.map(|bytes| u16::from_ne_bytes(*bytes))
    };
    flags.is_some_and(|flags| flags & QUEUE_BYPASS != 0)
}

/// The positions of the expressions whose result isn't known in advance; `None` if the rule never
/// matches. The IP version is known. So is that the destination counts as an address of the host,
/// which that of a load balancer may not be.
pub(super) fn open_expressions(rule: &[Expression], family: IpFamily) -> Option<Vec<usize>> {
    let version = if family == IpFamily::V4 { libc::NFPROTO_IPV4 } else { libc::NFPROTO_IPV6 };
    let mut open = Vec::new();
    let mut index = 0;
    while index < rule.len() {
        let known = match &rule[index..] {
            [Expression::Load { field, .. }, Expression::Compare { operator, value, .. }, ..]
                if [FAMILY, DESTINATION_TYPE].contains(field) =>
            {
                let is_equal = match *field == FAMILY {
                    true => value[..] == [version as u8],
                    false => value[..] == RTN_LOCAL.to_ne_bytes(),
                };
                Some((2, is_equal == (*operator == libc::NFT_CMP_EQ)))
            }
            [Expression::Match { name, revision: 1, info }, ..] if name == "addrtype" => {
                matches_local_destination(info).map(|is_match| (1, is_match))
            }
            [Expression::Match { name, .. }, ..] if name == "comment" => Some((1, true)),
            _ => None,
        };
        match known {
            Some((_, false)) => return None,
            Some((length, true)) => index += length,
            None => {
                open.push(index);
                index += 1;
            }
        }
    }
    Some(open)
}

/// For `xt_addrtype_info_v1`; `None` if it also asks about the source.
fn matches_local_destination(info: &[u8]) -> Option<bool> {
    const INVERTED_DESTINATION: u32 = 2;
    let [0, 0, low, high] = *info.first_chunk()? else { return None };
    let flags = u32::from_ne_bytes(*info.get(4..)?.first_chunk()?);
    let has_local = u16::from_ne_bytes([low, high]) & 1 << RTN_LOCAL != 0;
    Some(has_local != (flags & INVERTED_DESTINATION != 0))
}

/// The protocol that a rule with an extension of iptables is for.
pub(super) fn protocol(rule: &[Expression]) -> Option<u8> {
    const FIELDS: [PacketField; 2] = [
        PacketField::Meta(libc::NFT_META_L4PROTO as u32),
        PacketField::Header { base: libc::NFT_PAYLOAD_NETWORK_HEADER as u32, offset: 9, length: 1 },
    ];
    rule.iter().find(|expression| matches!(expression, Expression::Match { .. }))?;
    rule.windows(2).find_map(|pair| match pair {
        [
            Expression::Load { field, .. },
            Expression::Compare { operator: libc::NFT_CMP_EQ, value, .. },
        ] if FIELDS.contains(field) => value.first().copied(),
        _ => None,
    })
}

pub(super) fn write_expression(
    list: &mut NetlinkMessage,
    name: &str,
    write: impl FnOnce(&mut NetlinkMessage),
) {
    list.nest(nfta::LIST_ELEM, |item| {
        item.put_text(nfta::EXPR_NAME, name).nest(nfta::EXPR_DATA, write);
    });
}

/// Writes a `lookup` or a `dynset`, which have the same number for the name of their set.
fn write_with_set(list: &mut NetlinkMessage, name: &str, data: &[u8], references: &mut References) {
    let set = find(data, nfta::LOOKUP_SET).map(text).unwrap_or_default();
    let has_state = [nfta::DYNSET_EXPR, nfta::DYNSET_EXPRESSIONS].map(|kind| find(data, kind));
    let usage = match name {
        "lookup" => SetUse::Read,
        _ if has_state == [None, None] => SetUse::Updated,
        _ => SetUse::Metered,
    };
    write_expression(list, name, |copy| {
        copy.put_text(nfta::LOOKUP_SET, &format!("{}{set}", references.prefix));
        for attribute in attributes(data).filter(|one| one.kind != nfta::LOOKUP_SET) {
            // The kernel lists this timeout, but refuses it for a set without timeouts.
            let is_no_timeout = usage != SetUse::Read
                && attribute.kind == nfta::DYNSET_TIMEOUT
                && be_u64(attribute.value) == 0;
            if !is_no_timeout {
                copy.put(attribute.kind, attribute.value);
            }
        }
    });
    let known = references.sets.entry(set).or_insert(usage);
    *known = usage.max(*known);
}

pub(super) fn write_verdict(
    list: &mut NetlinkMessage,
    verdict: &FirewallVerdict,
    references: &mut References,
) -> Result<(), UnknownVerdict> {
    let data = verdict_data(verdict, references)?;
    write_expression(list, "immediate", |copy| {
        copy.put_be32(nfta::IMMEDIATE_DREG, libc::NFT_REG_VERDICT as u32);
        copy.nest(nfta::IMMEDIATE_DATA, |operand| {
            operand.put_raw(&data);
        });
    });
    Ok(())
}

/// A verdict as the data of an expression or of a map's element.
pub(super) fn verdict_data(
    verdict: &FirewallVerdict,
    references: &mut References,
) -> Result<Vec<u8>, UnknownVerdict> {
    let (code, chain) = match verdict {
        FirewallVerdict::Accept => (libc::NF_ACCEPT, None),
        FirewallVerdict::Drop => (libc::NF_DROP, None),
        FirewallVerdict::Jump(chain) => (libc::NFT_JUMP, Some(chain)),
        FirewallVerdict::Goto(chain) => (libc::NFT_GOTO, Some(chain)),
        FirewallVerdict::Return => (libc::NFT_RETURN, None),
        FirewallVerdict::Continue => (libc::NFT_CONTINUE, None),
        FirewallVerdict::Unknown => return Err(UnknownVerdict),
    };
    references.drops |= code == libc::NF_DROP;
    references.chains.extend(chain.cloned());
    let mut data = NetlinkMessage::attributes_only();
    data.nest(nfta::DATA_VERDICT, |copy| {
        copy.put(nfta::VERDICT_CODE, &code.to_be_bytes());
        if let Some(chain) = chain {
            copy.put_text(nfta::VERDICT_CHAIN, &format!("{}{chain}", references.prefix));
        }
    });
    Ok(data.into_attributes())
}
