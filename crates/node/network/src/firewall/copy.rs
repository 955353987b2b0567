//! Copies the input rules of the host's firewall, so that the kernel can apply them to packets that
//! never reach them ([`crate::AdmissionGuard`]). Expressions are copied as they are, so the copy
//! matches whatever the original does: addresses, devices, sets, rate limits and extensions.

// A published port is forwarded, so it never passes the input rules that `ufw allow` writes.
// Simulating packets can only approximate those rules, and a relay would hide clients' addresses
// and stop at each restart. So the kernel runs a copy. If the rules can't be copied, nothing is
// guessed: the last copy stays, and new ports stay closed. The copy lags behind, counts rate limits
// separately, turns `reject` into `drop`, and treats a queue with bypass as accepting. Exceptions
// live in the node's data directory, so they need no manager.

mod legacy;
mod rule;
mod set;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_ip_family::IpFamily;

use super::input_rules::{EntryChain, FamilyRules, InputRules};
use super::legacy::LegacyTable;
use super::opening_rules::OpenedDevices;
use super::table::{self, BaseChain};
use super::{Firewall, HostFirewallInner};
use crate::netlink::{NetlinkSocket, nfta, text};
use crate::{NetworkError, Result, network};
use rule::RuleCopier;

impl Firewall {
    /// Copies the input rules, except for those that only open one of the `devices`.
    ///
    /// # Errors
    /// [`NetworkError::UnknownVerdict`] if a rule leaves the decision to another program.
    pub async fn input_rules(&self, devices: OpenedDevices) -> Result<InputRules> {
        let inner = Arc::clone(&self.0);
        network::blocking("read the host's firewall", move || {
            let ipv4 = inner.copy(IpFamily::V4, &devices)?;
            let ipv6 = inner.copy(IpFamily::V6, &devices)?;
            Ok(InputRules { ipv4, ipv6 })
        })
        .await
    }
}

impl HostFirewallInner {
    fn copy(&self, family: IpFamily, devices: &OpenedDevices) -> Result<FamilyRules> {
        let mut copy = FamilyCopy { family, devices, rules: FamilyRules::default(), drops: false };
        let mut socket = self.socket.lock();
        let chains = table::input_chains(&mut socket, family, &self.own_prefix)?;
        for chain in &chains {
            let name = prefix(chain) + &chain.name;
            copy.rules.entries.push(EntryChain { name, drops_by_policy: chain.drops_by_policy });
            copy.drops |= chain.drops_by_policy;
        }
        for table in BTreeSet::from_iter(chains.iter().map(prefix)) {
            let of_table = Vec::from_iter(chains.iter().filter(|chain| prefix(chain) == table));
            copy.add_table(&mut socket, &of_table)?;
        }
        drop(socket);

        if let Some(table) = self.netns.run_inside(|| LegacyTable::read_family(family))?? {
            legacy::add_table(&mut copy, table)?;
        }
        Ok(if copy.drops { copy.rules } else { FamilyRules::default() })
    }
}

/// What the names of a table's chains and sets begin with in the copy.
fn prefix(chain: &BaseChain) -> String {
    format!("{}-{}-", chain.family_name(), chain.table)
}

/// A copy in progress.
struct FamilyCopy<'a> {
    family: IpFamily,
    devices: &'a OpenedDevices,
    rules: FamilyRules,
    /// Whether anything in it drops packets.
    drops: bool,
}

/// What the copied rules of a table refer to.
#[derive(Default)]
struct References {
    prefix: String,
    /// The chains that are still to be copied.
    chains: Vec<String>,
    /// The same for sets, each with whether a rule keeps state in its elements.
    sets: BTreeMap<String, SetUse>,
    drops: bool,
}

/// How rules use a set. The greatest use counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SetUse {
    Read,
    /// A rule adds elements.
    Updated,
    /// A rule adds elements that have a state, such as a rate limit.
    Metered,
}

impl FamilyCopy<'_> {
    /// Copies these base chains of one table, and all that they lead to.
    fn add_table(&mut self, socket: &mut NetlinkSocket, entries: &[&BaseChain]) -> Result<()> {
        let Some(&first) = entries.first() else { return Ok(()) };
        let mut originals: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
        for rule in table::dump(socket, libc::NFT_MSG_GETRULE, (first.family, &first.table), None)?
        {
            let chain = table::find(&rule, nfta::RULE_CHAIN).map(text).unwrap_or_default();
            let expressions = table::find(&rule, nfta::RULE_EXPRESSIONS).unwrap_or_default();
            originals.entry(chain).or_default().push(expressions.to_vec());
        }
        let objects =
            table::dump(socket, libc::NFT_MSG_GETOBJ, (first.family, &first.table), None)?;
        let sets = table::dump(socket, libc::NFT_MSG_GETSET, (first.family, &first.table), None)?;

        let chains = entries.iter().map(|chain| chain.name.clone()).collect();
        let mut references = References { prefix: prefix(first), chains, ..References::default() };
        let copier = RuleCopier { family: self.family, devices: self.devices, objects: &objects };
        let mut copied_sets = BTreeMap::new();
        while let Some(chain) = references.chains.pop() {
            // Each chain is taken once, so a chain that is reached again has no rules left.
            let mut rules = Vec::new();
            for original in originals.remove(&chain).unwrap_or_default() {
                let place =
                    || format!("table {} {}, chain {chain}", first.family_name(), first.table);
                let copied = copier.copy(&original, &first.table, &mut references);
                rules.extend(
                    copied.map_err(|rule::UnknownVerdict| NetworkError::UnknownVerdict(place()))?,
                );
            }
            self.rules.chains.entry(format!("{}{chain}", references.prefix)).or_insert(rules);

            // A verdict map can lead to further chains.
            for (name, usage) in std::mem::take(&mut references.sets) {
                if copied_sets.get(&name).is_none_or(|copied| *copied < usage) {
                    let set = set::copy(socket, first, &sets, (&name, usage), &mut references)?;
                    self.rules.sets.insert(format!("{}{name}", references.prefix), set);
                    copied_sets.insert(name, usage);
                }
            }
        }
        self.drops |= references.drops;
        Ok(())
    }
}
