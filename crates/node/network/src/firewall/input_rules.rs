//! A [copy](super::copy) of the host's input rules, in the form that the kernel takes.

use std::collections::BTreeMap;

use pontoon_ip_family::IpFamily;
use serde::{Deserialize, Serialize};

/// The input rules of all firewalls of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputRules {
    pub(super) ipv4: FamilyRules,
    pub(super) ipv6: FamilyRules,
}

/// The rules for one IP version. Names begin with that of their table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FamilyRules {
    /// In the order in which a packet passes them. Each of them must accept it.
    pub(crate) entries: Vec<EntryChain>,
    pub(crate) chains: BTreeMap<String, Vec<CopiedRule>>,
    pub(crate) sets: BTreeMap<String, CopiedSet>,
}

/// The copy of a base chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryChain {
    pub(crate) name: String,
    pub(crate) drops_by_policy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedRule {
    /// The content of `NFTA_RULE_EXPRESSIONS`.
    pub(crate) expressions: Vec<u8>,
    /// The protocol that the rule is for, which extensions of iptables ask about.
    pub(crate) protocol: Option<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedSet {
    /// Its attributes, without table and name.
    pub(crate) attributes: Vec<u8>,
    /// Items of a list of elements. The end of an interval is together with its start.
    pub(crate) elements: Vec<Vec<u8>>,
}

impl FamilyRules {
    fn only_policy(drops_by_policy: bool) -> Self {
        let name = "unknown".to_owned();
        Self {
            entries: vec![EntryChain { name: name.clone(), drops_by_policy }],
            chains: BTreeMap::from([(name, Vec::new())]),
            sets: BTreeMap::new(),
        }
    }
}

impl InputRules {
    /// Rules that admit nothing.
    #[must_use]
    pub fn closed() -> Self {
        Self { ipv4: FamilyRules::only_policy(true), ipv6: FamilyRules::only_policy(true) }
    }

    /// Adds a chain that accepts everything for an IP version without any, so that it gets a table.
    #[must_use]
    pub fn in_both_families(mut self) -> Self {
        for rules in [&mut self.ipv4, &mut self.ipv6] {
            if rules.entries.is_empty() {
                *rules = FamilyRules::only_policy(false);
            }
        }
        self
    }

    /// Whether any rule can drop a packet.
    #[must_use]
    pub fn is_filtering(&self) -> bool {
        *self != Self::default()
    }

    pub(crate) fn of(&self, family: IpFamily) -> &FamilyRules {
        if family == IpFamily::V4 { &self.ipv4 } else { &self.ipv6 }
    }
}
