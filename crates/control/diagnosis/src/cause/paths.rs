//! The cause of bad paths between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pontoon_model::paths::MTU_MIN;
use pontoon_model::paths::PathFault;
use pontoon_model::settings::SKIP_UNREACHABLE_NODES;
use pontoon_model::text::cut_at;

use crate::words::{TEXT_MAX, clause, names};

/// How many losses a sentence spells out, and how many characters a long remedy leaves to them.
const LOSSES_MAX: usize = 3;
const LOSSES_TEXT_MIN: usize = 200;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathCause {
    /// The ends of all paths.
    pub nodes: BTreeSet<String>,
    pub losses: Vec<Loss>,
    /// The fault of all paths, if they have the same.
    pub fault: Option<PathFault>,
    pub remedy: Remedy,
    /// The node whose report no other confirms.
    pub only_reporter: Option<String>,
    pub is_tainted: bool,
}

/// What happens to the packets from each of some nodes to each of some others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub kind: LossKind,
    /// Empty if the packets are those among the receivers.
    pub senders: BTreeSet<String>,
    pub receivers: BTreeMap<String, Option<IpAddr>>,
    pub port: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossKind {
    OneWay,
    BothWays,
    /// Nothing is known of the other direction.
    AtLeastOneWay,
    /// Nothing is known of either direction.
    Unanswered,
    OnHost,
    TooNarrow,
    Relayed(String),
}

/// Where a user has to look. A text is that node's own sentence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Remedy {
    /// The firewall or the routes of this node.
    Host {
        node: String,
        fault: String,
    },
    /// The firewalls of these nodes, which are all that miss packets, admit them.
    Provider(BTreeSet<String>),
    /// The firewalls of these nodes could not be evaluated.
    ProviderOrFirewalls(BTreeSet<String>),
    Links,
    #[default]
    Forwarding,
}

impl PathCause {
    /// Whether the paths work, but only through a third node.
    pub fn is_relayed(&self) -> bool {
        self.losses.first().is_some_and(|loss| matches!(loss.kind, LossKind::Relayed(_)))
    }

    pub(super) fn verdict(&self) -> &'static str {
        match (self.is_relayed(), &self.fault) {
            (true, _) => "Traffic relayed",
            (false, Some(PathFault::OverlayCut)) => "Overlay cut off",
            (false, Some(PathFault::TunnelCut)) => "Tunnel cut off",
            (false, _) => "Pods cut off",
        }
    }

    pub(super) fn sentence(&self) -> String {
        let mut facts = Vec::from_iter(self.losses.iter().take(LOSSES_MAX).map(Loss::sentence));
        if self.losses.len() > LOSSES_MAX {
            facts.push(
                "Run `pontoon doctor` to see which other connections are affected".to_owned(),
            );
        }
        if self.fault == Some(PathFault::TunnelCut) {
            facts.push("Encrypted networks fail between these nodes".to_owned());
        }
        if self.fault == Some(PathFault::OverlayCut) {
            let effect = "Your sites, node ports and overlay networks don't work between these \
                 nodes. Direct pod-to-pod traffic is not affected";
            facts.push(effect.to_owned());
        }

        let advice = self.advice();
        let room = TEXT_MAX.saturating_sub(advice.len() + ". ".len()).max(LOSSES_TEXT_MIN);
        format!("{}. {advice}", cut_at(&facts.join(". "), room))
    }

    fn advice(&self) -> String {
        let mut advice = vec![self.remedy.sentence()];
        if self.is_tainted {
            let setting = SKIP_UNREACHABLE_NODES.name;
            advice.push(format!(
                "New pods are not scheduled on this node. To allow them anyway, run `pontoon \
                 settings set {setting}=false`"
            ));
        }
        if let Some(node) = &self.only_reporter {
            advice.push(format!("Only node {node} has reported this problem"));
        }
        advice.join(". ")
    }
}

impl Loss {
    fn sentence(&self) -> String {
        let receivers = names(self.receivers.iter().map(|(node, address)| match address {
            Some(address) => format!("{node} ({address})"),
            None => node.clone(),
        }));
        let ends = match self.senders.is_empty() {
            true => format!("among {receivers}"),
            false => format!("from {} to {receivers}", names(self.senders.iter())),
        };
        let way = format!("{ends} on {}/udp", self.port);

        match &self.kind {
            LossKind::OneWay => {
                format!("Packets {way} do not arrive. Traffic in the other direction works")
            }
            LossKind::BothWays if self.senders.is_empty() => {
                format!("Packets {way} are lost in both directions")
            }
            LossKind::BothWays => {
                format!("Packets {way} do not arrive. Traffic in the other direction is lost too")
            }
            LossKind::AtLeastOneWay => format!("Packets {way} do not arrive"),
            LossKind::Unanswered => format!("Probes {way} get no answer"),
            LossKind::OnHost => {
                format!(
                    "Packets {way} arrive, but a node then drops the pod traffic that they carry"
                )
            }
            LossKind::TooNarrow => format!(
                "The path MTU is too low: packets {way} are lost if they are {MTU_MIN} bytes or \
                 larger"
            ),
            LossKind::Relayed(relay) => format!("Packets {way} are relayed through {relay}"),
        }
    }
}

impl Remedy {
    fn sentence(&self) -> String {
        let firewalls = |nodes: &BTreeSet<String>| {
            let noun = if nodes.len() == 1 { "firewall" } else { "firewalls" };
            format!("{noun} of {}", names(nodes.iter()))
        };

        match self {
            Self::Host { node, fault } => format!("Node {node} reports: {}", clause(fault)),
            Self::Provider(nodes) => {
                let verb = if nodes.len() == 1 { "allows" } else { "allow" };
                format!(
                    "The {} already {verb} this traffic. Open the port at your hosting provider",
                    firewalls(nodes)
                )
            }
            Self::ProviderOrFirewalls(nodes) => {
                format!("Open the port at your hosting provider and in the {}", firewalls(nodes))
            }
            Self::Links => "Check the MTU of the links between these nodes".to_owned(),
            Self::Forwarding => {
                "Check that the nodes' firewalls allow forwarding on `pontoon0`".to_owned()
            }
        }
    }
}
