//! Routing rules (`ip rule`), by which the kernel chooses the routing table of a packet.

use super::{DUMP, NEW, family_number};
use crate::Result;
use crate::netlink::{NetlinkMessage, NetlinkSocket, attributes, ip, ipv4, ne_u32};
use ipnet::IpNet;
use libc::{RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE};
use pontoon_ip_family::IpFamily;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

/// The priorities of our rules on the host: return paths, direct routes, and the cluster's ranges.
pub(crate) const OWN_PRIORITIES: RangeInclusive<u32> = 2376..=2390;
/// Bytes of `fib_rule_hdr`.
const INFO: usize = 12;
/// The attributes `FRA_…` of the kernel's `fib_rules.h`.
const DESTINATION: u16 = 1;
const SOURCE: u16 = 2;
const TARGET: u16 = 4;
const PRIORITY: u16 = 6;
const MARK: u16 = 10;
const SUPPRESS_PREFIX: u16 = 14;
const TABLE: u16 = 15;
const MARK_MASK: u16 = 16;
/// The actions `FR_ACT_TO_TBL`, `FR_ACT_GOTO` and `FR_ACT_NOP`.
const TO_TABLE: u8 = 1;
const GO_TO: u8 = 2;
const NO_ACTION: u8 = 3;
/// `FIB_RULE_INVERT`: the rule is for the packets that do not match.
const INVERTED: u32 = 2;
const ADDRESS_BITS: u8 = 32;

/// A routing rule. Those with lower priorities are evaluated first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoutingRule {
    pub(crate) priority: u32,
    pub(crate) packets: RoutedPackets,
    pub(crate) action: RoutingAction,
}

/// The packets that a rule is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RoutedPackets {
    All,
    From(Ipv4Addr),
    To(IpNet),
    /// Packets with `mark` in the bits of `mask`.
    Marked {
        mark: u32,
        mask: u32,
    },
    /// Packets without it.
    NotMarked {
        mark: u32,
        mask: u32,
    },
}

impl RoutedPackets {
    fn destination(self) -> Option<IpNet> {
        match self {
            Self::To(to) => Some(to),
            _ => None,
        }
    }

    /// The family of the destination, or else IPv4.
    fn family(self) -> IpFamily {
        self.destination().map_or(IpFamily::V4, |to| IpFamily::of(to.addr()))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RoutingAction {
    /// Use this routing table, if it has a route.
    Table(u32),
    /// The same, if the route's prefix is longer than `prefix` (`suppress_prefixlength`).
    NarrowRoutes { table: u32, prefix: u8 },
    /// Continue with the rule that has this priority.
    GoTo(u32),
    /// Continue with the next rule.
    Continue,
}

impl RoutingAction {
    pub(crate) fn table(self) -> Option<u32> {
        match self {
            Self::Table(table) | Self::NarrowRoutes { table, .. } => Some(table),
            Self::GoTo(_) | Self::Continue => None,
        }
    }
}

/// The IPv4 rules.
pub(crate) fn list(socket: &mut NetlinkSocket) -> Result<Vec<RoutingRule>> {
    list_of(socket, IpFamily::V4)
}

/// The rules of a family, in the kernel's order.
pub(crate) fn list_of(socket: &mut NetlinkSocket, family: IpFamily) -> Result<Vec<RoutingRule>> {
    let mut header = [0; INFO];
    header[0] = family_number(family);
    let request = NetlinkMessage::new(RTM_GETRULE, DUMP, &header, "list the routing rules");
    socket.dump(request, |response| {
        // A kernel without rules for the family lists those of all others.
        parse(response.payload).filter(|_| response.payload[0] == header[0])
    })
}

/// Adds a rule, unless it exists.
pub(crate) fn add(socket: &mut NetlinkSocket, rule: RoutingRule) -> Result<()> {
    match socket.request(message(RTM_NEWRULE, NEW, rule)) {
        Err(error) if !error.is_exists() => Err(error),
        _ => Ok(()),
    }
}

/// Deletes the rule, if it exists.
pub(crate) fn delete(socket: &mut NetlinkSocket, rule: RoutingRule) -> Result<()> {
    match socket.request(message(RTM_DELRULE, 0, rule)) {
        Err(error) if !error.is_missing() => Err(error),
        _ => Ok(()),
    }
}

/// A request with the header `fib_rule_hdr`: family, prefix lengths of destination and source, TOS,
/// table, two reserved bytes, action and flags.
fn message(kind: u16, flags: u16, rule: RoutingRule) -> NetlinkMessage {
    let RoutingRule { priority, packets, action } = rule;
    let mut header = [0; INFO];
    header[0] = family_number(packets.family());
    header[1] = packets.destination().map_or(0, |to| to.prefix_len());
    if matches!(packets, RoutedPackets::From(_)) {
        header[2] = ADDRESS_BITS;
    }
    header[7] = match action {
        RoutingAction::Table(_) | RoutingAction::NarrowRoutes { .. } => TO_TABLE,
        RoutingAction::GoTo(_) => GO_TO,
        RoutingAction::Continue => NO_ACTION,
    };
    if matches!(packets, RoutedPackets::NotMarked { .. }) {
        header[8..12].copy_from_slice(&INVERTED.to_ne_bytes());
    }
    let verb = if kind == RTM_NEWRULE { "add" } else { "remove" };
    let what = format!("{verb} a routing rule with the priority {priority}");
    let mut message = NetlinkMessage::new(kind, flags, &header, what);
    message.put_u32(PRIORITY, priority);
    match packets {
        RoutedPackets::All => {}
        RoutedPackets::From(address) => {
            message.put_ip(SOURCE, address);
        }
        RoutedPackets::To(to) => {
            message.put_ip(DESTINATION, to.network());
        }
        RoutedPackets::Marked { mark, mask } | RoutedPackets::NotMarked { mark, mask } => {
            message.put_u32(MARK, mark).put_u32(MARK_MASK, mask);
        }
    }
    match action {
        RoutingAction::Table(table) => {
            message.put_u32(TABLE, table);
        }
        RoutingAction::NarrowRoutes { table, prefix } => {
            message.put_u32(TABLE, table).put_u32(SUPPRESS_PREFIX, prefix.into());
        }
        RoutingAction::GoTo(target) => {
            message.put_u32(TARGET, target);
        }
        RoutingAction::Continue => {}
    }
    message
}

/// Parses a rule. Conditions that [`RoutedPackets`] does not have, which other programs use, are
/// left out.
pub(crate) fn parse(payload: &[u8]) -> Option<RoutingRule> {
    let (info, rest) = payload.split_at_checked(INFO)?;
    let value = |kind| attributes(rest).find(|a| a.kind == kind).map(|a| a.value);
    let number = |kind| value(kind).map_or(0, ne_u32);
    let (mark, mask) = (number(MARK), number(MARK_MASK));
    let is_inverted = ne_u32(&info[8..]) & INVERTED != 0;
    let to = value(DESTINATION).and_then(|to| IpNet::new(ip(to)?, info[1]).ok());
    let from = value(SOURCE).filter(|_| info[2] == ADDRESS_BITS).and_then(ipv4);
    let packets = match (from, to) {
        _ if is_inverted && mask != 0 => RoutedPackets::NotMarked { mark, mask },
        _ if is_inverted => RoutedPackets::All,
        (Some(address), _) => RoutedPackets::From(address),
        _ if mask != 0 => RoutedPackets::Marked { mark, mask },
        (_, Some(to)) => RoutedPackets::To(to),
        _ => RoutedPackets::All,
    };

    let table = number(TABLE);
    let action = match info[7] {
        TO_TABLE => match value(SUPPRESS_PREFIX).map(ne_u32).map(u8::try_from) {
            Some(Ok(prefix)) => RoutingAction::NarrowRoutes { table, prefix },
            _ => RoutingAction::Table(table),
        },
        GO_TO => RoutingAction::GoTo(number(TARGET)),
        NO_ACTION => RoutingAction::Continue,
        _ => return None,
    };
    Some(RoutingRule { priority: number(PRIORITY), packets, action })
}

#[cfg(test)]
mod tests {
    use super::{RoutedPackets, RoutingAction, RoutingRule, message, parse};
    use libc::RTM_NEWRULE;

    /// The kernel lists a rule with the attributes by which it was added.
    #[test]
    fn a_listed_rule_equals_the_added_one() {
        let (mark, mask) = (0x0001_2377, u32::MAX);
        let to = "fd00::/64".parse().unwrap();
        let rules = [
            (RoutedPackets::To(to), RoutingAction::NarrowRoutes { table: 254, prefix: 63 }),
            (RoutedPackets::All, RoutingAction::Continue),
            (RoutedPackets::From([10, 244, 1, 2].into()), RoutingAction::Table(2377)),
            (RoutedPackets::Marked { mark, mask }, RoutingAction::Table(0x2377_0001)),
            (RoutedPackets::NotMarked { mark, mask: 0xffff }, RoutingAction::GoTo(2378)),
        ];
        for (packets, action) in rules {
            let rule = RoutingRule { priority: 2377, packets, action };
            let message = message(RTM_NEWRULE, 0, rule);
            assert_eq!(parse(&message.bytes()[16..]), Some(rule));
        }
    }
}
