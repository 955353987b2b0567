//! The problems that `pontoon doctor` shows beside the paths, which it measures itself.

use pontoon_diagnosis::cause::{Reach, Topic};
use pontoon_diagnosis::node::{Conditions, of_condition};
use pontoon_index::problem::{Problem, Subject};

/// The most problems in a status.
const LISTED_MAX: usize = 32;

/// Closed ports, faults of the nodes' networks, and nodes that do not work; failures first. A worker
/// has only its own `conditions`, and no problems `of_cluster`.
pub(crate) fn select(node: &str, conditions: &Conditions, of_cluster: &[Problem]) -> Vec<Problem> {
    let known_conditions =
        conditions.iter().filter(|(condition_kind, _)| condition_kind.reach() != Reach::Advice);
    let own = Vec::from_iter(known_conditions.map(|(condition_kind, message)| {
        let node = (condition_kind.reach() != Reach::Cluster).then_some(node);
        Problem::of(Subject::node_or_cluster(node), &of_condition(condition_kind, message))
    }));
    let others = of_cluster.iter().filter(|problem| {
        !own.iter().any(|said| said.subject == problem.subject && said.verdict == problem.verdict)
    });

    let mut selected = Vec::from_iter(own.iter().chain(others));
    selected.retain(|problem| match problem.topic {
        Topic::Health | Topic::Network => problem.subject.is_node(),
        Topic::Ports => problem.subject.is_cluster(),
        _ => false,
    });
    selected.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    selected.into_iter().take(LISTED_MAX).cloned().collect()
}

#[cfg(test)]
mod tests {
    use pontoon_diagnosis::cause::ConditionKind;

    use super::*;

    #[test]
    fn each_problem_of_the_network_is_listed_once() {
        let mut conditions = Conditions::default();
        for condition_kind in
            [ConditionKind::PortsClosed, ConditionKind::HostLimited, ConditionKind::DiskPressure]
        {
            conditions.add(condition_kind, ["why".to_owned()]);
        }
        let of_cluster = [
            (Subject::cluster(), ConditionKind::PortsClosed),
            (Subject::node("b"), ConditionKind::RouteConflict),
            (Subject::node("b"), ConditionKind::PublishedPortsInUse),
            (Subject::node("c"), ConditionKind::NotReady),
            (Subject { kind: "Pod".to_owned(), ..Subject::default() }, ConditionKind::NotReady),
        ]
        .map(|(subject, condition_kind)| {
            Problem::of(subject, &of_condition(condition_kind, "why"))
        });

        let selected = select("a", &conditions, &of_cluster);
        let verdicts = Vec::from_iter(selected.iter().map(|problem| problem.verdict.as_str()));
        assert_eq!(verdicts, ["Not ready", "Port closed", "Routes conflict"]);
    }
}
