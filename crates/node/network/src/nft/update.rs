//! Builds the transaction that changes the services' table in the kernel. No I/O.

use super::balance::{write_backend, write_balance};
use super::batch::{MapValues, NftBatch, SetSpec, TableFamily};
use super::element::ElementField;
use super::part::ChainBody;
use super::program::Difference;
use super::rule::{PacketEnd, RuleVerdict};
use super::schema;
use super::table::ServiceTable;
use ipnet::IpNet;
use pontoon_ip_family::IpFamily;

/// A transaction, and the number of its changes.
pub(super) struct TableUpdate {
    pub(super) batch: NftBatch,
    pub(super) changes: usize,
}

/// Replaces the whole table; `content` is the difference to a table without services and ports.
pub(super) fn rebuild(name: &str, table: &ServiceTable, content: &Difference) -> TableUpdate {
    let mut batch = NftBatch::new(TableFamily::packets(table.family()), name);
    batch.replace_table();
    schema::add(&mut batch, table);
    let changes = write(&mut batch, table.cluster_cidr, content);
    TableUpdate { batch, changes: changes.max(1) }
}

/// Writes only the difference.
pub(super) fn change(name: &str, cluster: IpNet, difference: &Difference) -> TableUpdate {
    let mut batch = NftBatch::new(TableFamily::packets(IpFamily::of(cluster.addr())), name);
    let changes = write(&mut batch, cluster, difference);
    TableUpdate { batch, changes }
}

/// Writes the changes and returns their number. The order is: new sets and chains, rules that refer
/// to them, map elements that lead to the chains, and finally deletions.
fn write(batch: &mut NftBatch, cluster: IpNet, difference: &Difference) -> usize {
    if difference.starts_sharing {
        schema::add_sharing(batch, cluster);
    }
    for (name, seconds) in &difference.added_clients {
        let key = &[ElementField::Address];
        batch.add_set(SetSpec { name, key, values: MapValues::None, timeout: Some(*seconds) });
    }
    for name in difference.added_chains.keys() {
        batch.add_chain(name);
    }
    for name in difference.changed_chains.keys().chain(&difference.removed_chains) {
        batch.flush_chain(name);
    }
    let chains = || difference.added_chains.iter().chain(&difference.changed_chains);
    for (name, body) in chains() {
        write_chain(batch, cluster, name, body);
    }
    for (set, keys) in &difference.removed_elements {
        batch.delete_elements(set, keys);
    }
    for (set, elements) in &difference.added_elements {
        batch.add_elements(set, elements);
    }
    for name in &difference.removed_chains {
        batch.delete_chain(name);
    }
    for (name, _) in &difference.removed_clients {
        batch.delete_set(name);
    }
    let removed: usize = difference.removed_elements.values().map(Vec::len).sum();
    let added: usize = difference.added_elements.values().map(Vec::len).sum();
    chains().count() + difference.removed_chains.len() + removed + added
}

fn write_chain(batch: &mut NftBatch, cluster: IpNet, name: &str, body: &ChainBody) {
    match body {
        ChainBody::Backend { backend, affinity } => write_backend(batch, name, *backend, affinity),
        ChainBody::Balance { backends, affinity, keep_client_address } => {
            if *keep_client_address
                && backends.iter().all(|backend| cluster.contains(&backend.ip()))
            {
                // Replies to external clients have a return path. A node's own connections do not
                // need one, and pods look like a node to those that refuse other pods.
                batch.add_rule(name, |rule| {
                    rule.if_local_address(PacketEnd::Source).mark_for_masquerade();
                });
                batch.add_rule(name, |rule| {
                    rule.if_in(PacketEnd::Source, cluster)
                        .if_local_address(PacketEnd::Destination)
                        .mark_for_masquerade();
                });
            } else {
                // Masqueraded, so that replies to external clients return through this node.
                batch.add_rule(name, |rule| {
                    rule.if_not_in(PacketEnd::Source, cluster).mark_for_masquerade();
                });
            }
            write_balance(batch, name, backends, affinity.as_ref());
        }
        ChainBody::Drop => {
            batch.add_rule(name, |rule| {
                rule.verdict(RuleVerdict::Drop);
            });
        }
        ChainBody::Admit { sources, next } => {
            let admit = next.as_deref().map_or(RuleVerdict::Accept, RuleVerdict::Goto);
            for source in sources {
                batch.add_rule(name, |rule| {
                    rule.if_in(PacketEnd::Source, *source).verdict(admit);
                });
            }
            batch.add_rule(name, |rule| {
                rule.verdict(RuleVerdict::Drop);
            });
        }
        ChainBody::External { chain_of_all, local_backends, affinity } => {
            // Clients in pods and on this node are not external.
            batch.add_rule(name, |rule| {
                rule.if_in(PacketEnd::Source, cluster).verdict(RuleVerdict::Goto(chain_of_all));
            });
            batch.add_rule(name, |rule| {
                rule.if_local_address(PacketEnd::Source).verdict(RuleVerdict::Goto(chain_of_all));
            });
            write_balance(batch, name, local_backends, affinity.as_ref());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ServiceTable, change, rebuild};
    use crate::nft::program::TableProgram;
    use crate::nft::table::tests::{service, table};

    #[test]
    fn without_a_change_the_transaction_is_empty() {
        let desired = table([("a", service("10.96.0.1:80", &["10.244.1.2:80"]))]);
        let mut program = TableProgram::default();
        program.update(&table([]), &desired);
        let update = change("t", desired.cluster_cidr, &program.update(&desired, &desired));
        assert_eq!(update.changes, 0);
        assert!(update.batch.into_messages().is_empty());
    }

    #[test]
    fn a_shared_service_changes_only_elements() {
        let sharing = |table| ServiceTable { round_robin_max: 0, ..table };
        let first = ("a", service("10.96.0.1:80", &["10.244.1.2:80"]));
        let second = ("b", service("10.96.0.2:80", &["10.244.1.3:80", "10.244.2.3:80"]));
        let (old, new) = (sharing(table([first.clone()])), sharing(table([first, second])));
        let mut program = TableProgram::default();
        assert!(program.update(&table([]), &old).starts_sharing);

        for (before, after) in [(&old, &new), (&new, &old)] {
            let update = change("t", new.cluster_cidr, &program.update(before, after));
            assert_eq!(update.changes, 5, "the service, two backends and two hairpins");
            let messages = update.batch.into_messages();
            assert!(messages.iter().all(|message| message.what().contains(" elements of ")));
        }
    }

    #[test]
    fn a_change_touches_only_its_own_service() {
        let old = table([
            ("a", service("10.96.0.1:80", &["10.244.1.2:80", "10.244.2.2:80"])),
            ("b", service("10.96.0.2:80", &["10.244.1.3:80", "10.244.2.3:80"])),
        ]);
        let new = table([
            ("a", service("10.96.0.1:80", &["10.244.1.2:80", "10.244.2.2:80"])),
            ("b", service("10.96.0.2:80", &["10.244.1.3:80", "10.244.2.9:80"])),
        ]);
        let mut program = TableProgram::default();
        program.update(&table([]), &old);
        let update = change("t", new.cluster_cidr, &program.update(&old, &new));
        // The service's chain, a removed hairpin entry, and an added one.
        assert_eq!(update.changes, 3);
        let messages = update.batch.into_messages();
        assert!(messages.iter().all(|m| !m.what().contains("default/a")), "{messages:?}");
        assert!(messages.len() < 10, "{}", messages.len());
        let all = TableProgram::default().update(&table([]), &new);
        assert!(rebuild("t", &new, &all).batch.into_messages().len() > 30);
    }
}
