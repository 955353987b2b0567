//! Sums up the paths of one problem: which packets are lost, and where a user has to look.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::pair::{self, Pair};
use crate::cause::{Loss, LossKind, PathCause, Remedy};

/// `node` is the node whose problem it is, if there is one.
pub(super) fn cause(node: Option<&str>, pairs: &[Pair<'_>]) -> PathCause {
    let peers = pair::peers(pairs);

    // Paths without a direction are turned alike, so that two groups make one loss.
    let receivers = match node {
        Some(node) => BTreeSet::from([node]),
        None => peers.values().next().cloned().unwrap_or_default(),
    };
    let turned =
        Vec::from_iter(
            pairs.iter().map(|pair| {
                if receivers.contains(pair.ends[0].node) { pair.turned() } else { *pair }
            }),
        );

    let reporting = pairs.iter().flat_map(|pair| pair.ends).filter(|end| end.path.is_some());
    let reporters = BTreeSet::from_iter(reporting.map(|end| end.node));
    let only_reporter = reporters.first().copied().filter(|_| reporters.len() == 1);

    let fault = pairs.first().map(|pair| pair.worst.fault.clone());
    let total = if node.is_none() { total_loss(pairs) } else { None };
    PathCause {
        nodes: peers.into_keys().map(str::to_owned).collect(),
        losses: total.map_or_else(|| losses(&turned), |loss| vec![loss]),
        fault: fault.filter(|fault| pairs.iter().all(|pair| pair.worst.fault == *fault)),
        remedy: remedy(node, pairs),
        only_reporter: only_reporter.map(str::to_owned),
        is_tainted: false,
    }
}

/// One loss for all paths, if no node gets a packet of any other.
fn total_loss(pairs: &[Pair<'_>]) -> Option<Loss> {
    let port = pairs.first()?.worst.port;
    let is_lost = |pair: &Pair<'_>| {
        matches!(pair.loss(), LossKind::BothWays | LossKind::AtLeastOneWay)
            && pair.worst.port == port
    };

    (pair::are_all_isolated(pairs) && pairs.iter().all(is_lost)).then(|| Loss {
        kind: LossKind::BothWays,
        senders: BTreeSet::new(),
        receivers: addresses(pairs),
        port,
    })
}

/// Receivers share a loss if they miss the same senders in the same way.
fn losses(pairs: &[Pair<'_>]) -> Vec<Loss> {
    let mut by_receiver = BTreeMap::<_, BTreeSet<String>>::new();
    for pair in pairs {
        let [sender, receiver] = pair.sender_and_receiver();
        let port = sender.path.unwrap_or(pair.worst).port;
        let senders = by_receiver.entry((pair.loss(), port, receiver.node)).or_default();
        senders.insert(sender.node.to_owned());
    }

    let addresses = addresses(pairs);
    let mut by_senders = BTreeMap::<_, BTreeMap<_, _>>::new();
    for ((kind, port, receiver), senders) in by_receiver {
        let receivers = by_senders.entry((kind, port, senders)).or_default();
        receivers.insert(receiver.to_owned(), addresses[receiver]);
    }

    let loss = |((kind, port, senders), receivers)| Loss { kind, senders, receivers, port };
    by_senders.into_iter().map(loss).collect()
}

/// Each end, with the address to which another end sends.
fn addresses(pairs: &[Pair<'_>]) -> BTreeMap<String, Option<IpAddr>> {
    let mut addresses = BTreeMap::<String, Option<IpAddr>>::new();
    for [sender, receiver] in pairs.iter().flat_map(|pair| [pair.ends, pair.turned().ends]) {
        let known = addresses.entry(receiver.node.to_owned()).or_default();
        *known = known.or(sender.path.and_then(|path| path.address));
    }
    addresses
}

fn remedy(node: Option<&str>, pairs: &[Pair<'_>]) -> Remedy {
    let ends = pairs.iter().flat_map(|pair| pair.ends);
    let mut own = ends.filter(|end| node.is_none_or(|node| node == end.node));
    if let Some(fault) = own.find_map(pair::End::own_fault) {
        return fault;
    }

    let (mut admitting, mut unknown) = (BTreeSet::new(), BTreeSet::new());
    for end in pairs.iter().flat_map(Pair::closed_ends) {
        let nodes = if end.admits_peer() { &mut admitting } else { &mut unknown };
        nodes.insert(end.node.to_owned());
    }

    if !unknown.is_empty() {
        Remedy::ProviderOrFirewalls(unknown)
    } else if !admitting.is_empty() {
        Remedy::Provider(admitting)
    } else if pairs.iter().any(|pair| pair.loss() == LossKind::TooNarrow) {
        Remedy::Links
    } else {
        Remedy::Forwarding
    }
}
