//! Recognizes the rules that open the host's firewall for a whole device of ours. Pods need them for
//! DNS and the API, but they say nothing about the owner's wishes for other ports. They are
//! recognized by their form, because ufw and firewalld keep no comments in the kernel.

use std::sync::Arc;

use super::evaluate::{LookupResult, RuleExpressions, Ruleset};
use super::expression::{Expression, FirewallVerdict, PacketField};
use crate::Result;

const INPUT_DEVICE: PacketField = PacketField::Meta(libc::NFT_META_IIFNAME as u32);

/// The devices for which Pontoon opens the firewall.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenedDevices {
    /// Those of the cluster: the pods' bridge, the overlay and the tunnel.
    pub cluster: Vec<String>,
    /// The bridges of containers, which are only opened in firewalld.
    pub bridges: Vec<String>,
}

impl OpenedDevices {
    /// Whether all that this rule of this table does is to accept one of the devices.
    pub(super) fn is_opened_by(&self, table: &str, rule: &[Expression]) -> bool {
        let [
            Expression::Load { field: INPUT_DEVICE, .. },
            Expression::Compare { operator: libc::NFT_CMP_EQ, value, .. },
            Expression::Verdict(verdict),
        ] = essentials(rule)[..]
        else {
            return false;
        };
        // Without its NUL, the name is a prefix.
        let is_named = |device: &String| {
            value.strip_prefix(device.as_bytes()).is_some_and(|rest| rest.first() == Some(&0))
        };
        let is_of_cluster = self.cluster.iter().any(is_named);
        let is_bridge = self.bridges.iter().any(is_named);
        match verdict {
            FirewallVerdict::Accept => is_of_cluster || (is_bridge && table == "firewalld"),
            FirewallVerdict::Jump(chain) | FirewallVerdict::Goto(chain) => {
                chain.ends_with("IN_trusted") && (is_of_cluster || is_bridge)
            }
            _ => false,
        }
    }

    /// For a rule that accepts a list of devices, the conditions that leave ours out.
    pub(super) fn exclusions(&self, rule: &[Expression]) -> Vec<Expression> {
        let [
            Expression::Load { field: INPUT_DEVICE, .. },
            Expression::Lookup { to: None, inverted: false, .. },
            Expression::Verdict(FirewallVerdict::Accept),
        ] = essentials(rule)[..]
        else {
            return Vec::new();
        };
        let exclusion = |device: &String| {
            let value = [device.as_bytes(), &[0]].concat();
            [
                Expression::Load { field: INPUT_DEVICE, to: 0 },
                Expression::Compare { from: 0, operator: libc::NFT_CMP_NEQ, value },
            ]
        };
        self.cluster.iter().flat_map(exclusion).collect()
    }
}

/// A rule without its counters and comments.
fn essentials(rule: &[Expression]) -> Vec<&Expression> {
    let is_essential = |expression: &&Expression| match expression {
        Expression::Match { name, .. } => name != "comment",
        other => !matches!(other, Expression::NoEffect),
    };
    rule.iter().filter(is_essential).collect()
}

/// A table without those rules.
pub(super) struct OwnersRules<'a, R> {
    pub(super) rules: R,
    pub(super) table: &'a str,
    pub(super) devices: &'a OpenedDevices,
}

impl<R: Ruleset> Ruleset for OwnersRules<'_, R> {
    fn rules(&mut self, chain: &str) -> Result<Arc<[RuleExpressions]>> {
        let all = self.rules.rules(chain)?;
        let kept = all.iter().filter(|rule| !self.devices.is_opened_by(self.table, rule));
        Ok(kept.map(|rule| [self.devices.exclusions(rule), rule.clone()].concat()).collect())
    }

    fn look_up(&mut self, set: &str, registers: &[Option<u8>]) -> Result<LookupResult> {
        self.rules.look_up(set, registers)
    }
}
