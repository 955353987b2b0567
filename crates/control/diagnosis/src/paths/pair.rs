//! One bad path, with what each of its ends reports.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_model::paths::{BadPath, FirewallFinding, PathFault, PathReport};
use pontoon_model::text::cut_at;

use crate::cause::{LossKind, Remedy};
use crate::words::cut;

/// The most characters of a relay's name.
const NAME_MAX: usize = 63;

#[derive(Clone, Copy)]
pub(super) struct Pair<'r> {
    /// In the order of their names, unless the pair was turned.
    pub ends: [End<'r>; 2],
    /// The report with the worse fault.
    pub worst: &'r BadPath,
}

#[derive(Clone, Copy)]
pub(super) struct End<'r> {
    pub node: &'r str,
    /// `None` if only the other end reports the path.
    pub path: Option<&'r BadPath>,
    pub is_isolated: bool,
}

/// The bad paths between ready nodes.
pub(super) fn all<'r>(
    reports: &'r BTreeMap<String, PathReport>,
    is_ready: impl Fn(&str) -> bool,
) -> Vec<Pair<'r>> {
    let mut names = BTreeSet::new();
    for (node, report) in reports.iter().filter(|(node, _)| is_ready(node)) {
        let peers = report.paths.keys().filter(|peer| *peer != node && is_ready(peer));
        names.extend(peers.map(|peer| (node.min(peer), node.max(peer))));
    }

    let end = |node: &'r str, peer: &str| {
        let report = reports.get(node);
        End {
            node,
            path: report.and_then(|report| report.paths.get(peer)),
            is_isolated: report.is_some_and(|report| report.is_isolated),
        }
    };
    let pairs = names.into_iter().filter_map(|(first, second)| {
        let ends = [end(first, second), end(second, first)];
        let worst = ends.iter().filter_map(|end| end.path).min_by_key(|path| &path.fault)?;
        let hearing = ends.map(|end| end.path.map(|path| path.hears_peer));
        let is_confirmed = !hearing.contains(&None) && hearing.contains(&Some(Some(false)));
        (worst.fault != PathFault::TunnelCut || is_confirmed).then_some(Pair { ends, worst })
    });
    pairs.collect()
}

/// For each end of a path, the other ends.
pub(super) fn peers<'r>(pairs: &[Pair<'r>]) -> BTreeMap<&'r str, BTreeSet<&'r str>> {
    let mut peers = BTreeMap::<&str, BTreeSet<&str>>::new();
    for Pair { ends: [first, second], .. } in pairs {
        peers.entry(first.node).or_default().insert(second.node);
        peers.entry(second.node).or_default().insert(first.node);
    }
    peers
}

pub(super) fn are_all_isolated(pairs: &[Pair<'_>]) -> bool {
    pairs.iter().flat_map(|pair| &pair.ends).all(|end| end.is_isolated)
}

impl<'r> Pair<'r> {
    pub(super) fn has(&self, node: &str) -> bool {
        self.ends.iter().any(|end| end.node == node)
    }

    pub(super) fn is_relayed(&self) -> bool {
        matches!(self.worst.fault, PathFault::Relayed(_))
    }

    pub(super) fn turned(self) -> Self {
        Self { ends: [self.ends[1], self.ends[0]], ..self }
    }

    /// The ends in the direction in which packets are lost; as they are if that is not certain.
    /// An end that hears its peer and yet gets no answer knows that the peer does not hear it.
    pub(super) fn sender_and_receiver(&self) -> [End<'r>; 2] {
        match self.ends.map(End::hears_peer) {
            [Some(false), None] | [Some(false) | None, Some(true)] => self.turned().ends,
            _ => self.ends,
        }
    }

    pub(super) fn loss(&self) -> LossKind {
        match (&self.worst.fault, self.sender_and_receiver().map(End::hears_peer)) {
            (PathFault::Relayed(relay), _) => LossKind::Relayed(cut_at(relay, NAME_MAX)),
            (PathFault::TooNarrow, _) => LossKind::TooNarrow,
            (PathFault::CutInsideTunnel, _) | (_, [_, Some(true)]) => LossKind::OnHost,
            (_, [Some(true), _]) => LossKind::OneWay,
            (_, [Some(false), _]) => LossKind::BothWays,
            (_, [None, Some(false)]) => LossKind::AtLeastOneWay,
            (_, [None, None]) => LossKind::Unanswered,
        }
    }

    /// The ends at which the port may be closed.
    pub(super) fn closed_ends(&self) -> Vec<End<'r>> {
        let [sender, receiver] = self.sender_and_receiver();
        match self.loss() {
            LossKind::OnHost | LossKind::TooNarrow => Vec::new(),
            _ if sender.hears_peer() == receiver.hears_peer() => vec![sender, receiver],
            _ => vec![receiver],
        }
    }
}

impl End<'_> {
    fn hears_peer(self) -> Option<bool> {
        self.path?.hears_peer
    }

    pub(super) fn admits_peer(self) -> bool {
        self.path.is_some_and(|path| path.firewall == FirewallFinding::Admits)
    }

    /// What the node finds wrong with its own host.
    pub(super) fn own_fault(self) -> Option<Remedy> {
        let path = self.path?;
        let fault = match &path.firewall {
            FirewallFinding::Drops(rule) => rule,
            FirewallFinding::Admits | FirewallFinding::Unknown => path.routing.as_ref()?,
        };

        let fault = cut(fault).replace(char::is_control, " ");
        Some(Remedy::Host { node: self.node.to_owned(), fault })
    }
}
