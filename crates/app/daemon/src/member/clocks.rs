//! Finds nodes whose clocks differ from this node's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use jiff::SignedDuration;
use pontoon_cluster::clock;
use pontoon_cluster::dialer::{AddressSource, NodeDialer};
use pontoon_diagnosis::cause::ConditionKind;
use pontoon_diagnosis::node::Conditions;

use super::ClusterMember;

/// Timeout per node, while a user waits.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The most nodes that are asked, all at the same time.
const NODES_MAX: usize = 64;
/// The smallest difference that is reported.
const DIFFERENCE_MIN: SignedDuration = SignedDuration::from_secs(10);
/// How many nodes are asked without a suspicion.
const TURN: usize = 8;

/// Which nodes a manager asks next.
#[derive(Default)]
pub(super) struct Rota {
    position: usize,
    /// The nodes whose clocks have differed in their last answers. A timeout keeps the entry.
    differing: BTreeMap<String, SignedDuration>,
}

impl ClusterMember {
    /// Compares this node's clock with those of the managers. A manager also asks the nodes that
    /// are lost, since a wrong clock may be the cause, and a few others in turn.
    pub(super) async fn compare_clocks(&self) -> Conditions {
        let membership = self.membership();
        let managers = super::other_managers(&membership).into_iter();
        let managers: Vec<_> = managers.map(|manager| (manager.name, manager.address)).collect();
        let mut nodes: Vec<String> = managers.iter().map(|(name, _)| name.clone()).collect();
        let manager_count = nodes.len();
        let mut dialer = NodeDialer::new(&self.inner.tls, AddressSource::Managers(managers.into()));
        if let Ok(manager) = self.manager() {
            let records = manager.assignment_source.node_records.borrow().clone();
            let lost = self.dead_nodes(manager);
            let rota = self.inner.problems.clocks.borrow();
            let turn = records.iter().cycle().skip(rota.position % records.len().max(1)).take(TURN);
            let suspects =
                records.iter().filter(|record| rota.differing.contains_key(&record.name));
            let others = suspects.chain(turn).map(|record| &record.name).chain(&lost);

            let mut asked =
                BTreeSet::from_iter(membership.managers.iter().map(|other| &other.name));
            asked.insert(&membership.node);
            nodes.extend(others.filter(|name| asked.insert(*name)).cloned());
            dialer = dialer.or(AddressSource::Records(manager.records.clone()));
        }

        let ask = async |name: String| {
            let ahead = tokio::time::timeout(TIMEOUT, dialer.clock_ahead_of(&name)).await;
            Some((name, ahead.ok()??))
        };
        let answers = join_all(nodes.clone().into_iter().take(NODES_MAX).map(ask)).await;
        let of_managers: Vec<_> = answers.iter().take(manager_count).flatten().collect();
        let is_far_off =
            |(_, ahead): &&(String, SignedDuration)| ahead.abs() >= clock::DIFFERENCE_MAX;
        let is_locked_out = !of_managers.is_empty() && of_managers.iter().all(is_far_off);

        self.inner.problems.clocks.send_modify(|rota| {
            rota.differing.extend(answers.iter().flatten().cloned());
            rota.differing
                .retain(|name, ahead| ahead.abs() >= DIFFERENCE_MIN && nodes.contains(name));
            rota.position = rota.position.wrapping_add(TURN);
        });
        let differing = self.inner.problems.clocks.borrow().differing.clone();

        let kind =
            if is_locked_out { ConditionKind::ClockFarOff } else { ConditionKind::ClocksDiffer };
        let mut conditions = Conditions::default();
        conditions.add(kind, describe(&membership.node, differing.into_iter()));
        conditions
    }
}

/// Names the nodes whose clocks differ from this node's.
fn describe(own: &str, answers: impl Iterator<Item = (String, SignedDuration)>) -> Option<String> {
    let mut by_difference: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, ahead) in answers.filter(|(_, ahead)| ahead.abs() >= DIFFERENCE_MIN) {
        by_difference.entry(clock::describe(ahead)).or_default().push(name);
    }

    let part = |(difference, names): (String, Vec<String>)| {
        format!("{difference} that of {}", names.join(", "))
    };
    let parts: Vec<String> = by_difference.into_iter().map(part).collect();
    (!parts.is_empty()).then(|| {
        format!(
            "the clock of {own} is {}: run `timedatectl set-ntp true` on the node whose clock is wrong",
            parts.join(", and ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_difference_are_named_together() {
        let year = 365 * 24 * 3600;
        let message = |answers: &[(&str, i64)]| {
            let answer = |(name, ahead): &(&str, i64)| {
                ((*name).to_owned(), SignedDuration::from_secs(*ahead))
            };
            describe("z", answers.iter().map(answer))
        };
        assert_eq!(message(&[("a", 0), ("b", -9)]), None);
        let message = message(&[("a", year), ("b", year - 1), ("c", -60), ("d", 1)]).unwrap();
        let expected =
            "the clock of z is 365 days ahead of that of a, b, and 60 s behind that of c:";
        assert!(message.starts_with(expected), "{message}");
    }
}
