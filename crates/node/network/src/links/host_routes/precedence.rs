//! Decides, from the host's rules and routes, what is in the way of a range of the cluster.

use std::collections::BTreeSet;

use crate::ClusterRange;
use crate::links::return_paths::RETURN_PATHS;
use crate::nft::{MARK, MARK_MASK};
use crate::rtnl::route::{self, LOCAL, MAIN, RouteEntry, RouteKind};
use crate::rtnl::rule::{OWN_PRIORITIES, RoutedPackets, RoutingAction, RoutingRule};

const FIRST: u32 = *OWN_PRIORITIES.start();
/// The priority of the rules that lead to the main table. They follow those of direct routes.
const LAST: u32 = *OWN_PRIORITIES.end();
const AFTER_RETURN_PATHS: u32 = RETURN_PATHS + 2;
/// The priority of the kernel's rule for the main table.
const MAIN_PRIORITY: u32 = 32_766;
const REPLIES: RoutedPackets = RoutedPackets::Marked { mark: MARK, mask: MARK_MASK };

/// The rules that keep foreign tables from taking the range; none on most hosts.
pub(super) fn rules_for(
    range: &ClusterRange,
    rules: &[RoutingRule],
    routes: &[RouteEntry],
) -> Vec<RoutingRule> {
    // Ahead of the local table, which hosts with VRFs move, they would hide the node's addresses.
    let local = rules.iter().find(|rule| rule.action == RoutingAction::Table(LOCAL));
    let Some(local) = local.filter(|local| local.priority < FIRST) else { return Vec::new() };

    let covers = |route: &RouteEntry| range.parts_in(route.destination).next().is_some();
    let takes_range = |rule: &&RoutingRule| routes.iter().any(|r| leads_to(rule, r) && covers(r));
    let rivals =
        foreign(rules, range).filter(|rule| rule.priority > local.priority).filter(takes_range);
    let rivals: Vec<u32> = rivals.map(|rule| rule.priority).collect();
    let Some(&first) = rivals.first() else { return Vec::new() };

    let rule = |priority, packets, action| RoutingRule { priority, packets, action };
    let packets = RoutedPackets::To(range.whole.trunc());
    // What we have no route for must not get past a VPN by the default route.
    let prefix = range.whole.prefix_len().saturating_sub(1);
    let mut wanted = vec![rule(LAST, packets, RoutingAction::NarrowRoutes { table: MAIN, prefix })];

    // A rule that is added without a priority, as by wg-quick, gets one below all others.
    if let Some(last) = rivals.iter().rfind(|priority| **priority < LAST) {
        let (ahead, target) = (first.min(FIRST) - 1, AFTER_RETURN_PATHS.max(last + 1));
        wanted.push(rule(ahead, packets, RoutingAction::GoTo(target)));
        wanted.push(rule(target, packets, RoutingAction::Continue));
        if range.whole.addr().is_ipv4() && first <= RETURN_PATHS {
            wanted.push(rule(ahead, REPLIES, RoutingAction::GoTo(RETURN_PATHS)));
        }
    }
    wanted
}

/// Whether [`rules_for`] has made the rule.
pub(super) fn is_ours(rule: &RoutingRule) -> bool {
    use RoutingAction::{Continue, GoTo, NarrowRoutes};
    match (rule.packets, rule.action) {
        (RoutedPackets::To(_), NarrowRoutes { table: MAIN, .. }) => rule.priority == LAST,
        (RoutedPackets::To(_), Continue) => OWN_PRIORITIES.contains(&rule.priority),
        (RoutedPackets::To(_) | REPLIES, GoTo(target)) => OWN_PRIORITIES.contains(&target),
        _ => false,
    }
}

/// The foreign routes in the range that take addresses from the cluster, or lose a network to it.
pub(super) fn conflicts(
    range: &ClusterRange,
    rules: &[RoutingRule],
    routes: &[RouteEntry],
    own_links: &BTreeSet<u32>,
) -> Vec<RouteEntry> {
    let is_conflict = |route: &&RouteEntry| {
        let part = range.part_around(route.destination);
        let hides_part = range.parts_in(route.destination).next().is_some();
        if route.table != MAIN {
            return (part.is_some() || hides_part)
                && foreign(rules, range).any(|rule| leads_to(rule, route));
        }

        let is_rival = |r: &&RouteEntry| r.table == MAIN && r.destination == route.destination;
        let wins = part.is_some() && routes.iter().find(is_rival) == Some(*route);
        wins || (route.is_on_link() && hides_part)
    };
    let inside = routes.iter().filter(|route| range.whole.contains(&route.destination));
    inside.filter(|route| !own_links.contains(&route.link)).filter(is_conflict).copied().collect()
}

/// Other programs' rules that may come before our routes. Those for marked packets are meant to.
fn foreign<'a>(
    rules: &'a [RoutingRule],
    range: &ClusterRange,
) -> impl Iterator<Item = &'a RoutingRule> {
    let reaches_main = |rule: &RoutingRule| {
        // wg-quick puts this rule ahead of its table.
        let is_for_all_but_default = rule.packets == RoutedPackets::All
            && rule.action == RoutingAction::NarrowRoutes { table: MAIN, prefix: 0 };
        rule.priority >= MAIN_PRIORITY || (rule.priority > LAST && is_for_all_but_default)
    };
    let applies = |rule: &&RoutingRule| match rule.packets {
        RoutedPackets::Marked { .. } => false,
        RoutedPackets::To(to) => to.contains(&range.whole) || range.whole.contains(&to),
        _ => true,
    };
    let is_foreign = |rule: &&RoutingRule| match rule.action.table() {
        // It would bypass direct routes.
        Some(MAIN) => rule.priority < LAST,
        table => table.is_some_and(|table| table != LOCAL && !route::is_own_table(table)),
    };
    rules.iter().take_while(move |rule| !reaches_main(rule)).filter(applies).filter(is_foreign)
}

fn leads_to(rule: &RoutingRule, route: &RouteEntry) -> bool {
    rule.action.table() == Some(route.table) && route.kind != RouteKind::Throw
}
