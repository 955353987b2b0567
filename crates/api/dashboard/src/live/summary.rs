//! The sums of the cluster, of what a user may list.

use pontoon_diagnosis::Sight;
use pontoon_diagnosis::words::cut;
use pontoon_index::backups::BackupSummary;
use pontoon_index::fields::{Amount, Fields};
use pontoon_index::row::{List, seen};
use pontoon_model::resource::{NAMESPACES, NODES, PODS, STACKS};
use serde::Serialize;

use super::source::Manager;
use super::window::Scene;

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Cluster {
    managers: Vec<Manager>,
    #[serde(skip_serializing_if = "Option::is_none")]
    no_quorum: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rehearsal: Option<String>,
    namespaces: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stack_namespaces: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Readiness>,
    pods: Readiness,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu: Option<Amount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<Amount>,
    problems: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    backups: Option<BackupSummary>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
struct Readiness {
    ready: i64,
    total: i64,
}

pub(super) fn cluster(scene: Scene<'_>) -> Cluster {
    let Scene { tables, access, managers, .. } = scene;
    let pods = Sight::of(PODS);
    let (mut readiness, mut requested) = (Readiness::default(), (0, 0));
    for (_, load) in
        tables.loads.iter().filter(|(namespace, _)| access.within(namespace).covers(pods))
    {
        readiness.ready += load.ready;
        readiness.total += load.pods;
        requested = (requested.0 + load.cpu_millis, requested.1 + load.memory_bytes);
    }
    let sees_all = access.everywhere.has(NAMESPACES);
    let is_known = |namespace: &&String| {
        sees_all
            || access.by_namespace.contains_key(*namespace)
            || (access.everywhere.covers(pods) && tables.loads.contains_key(*namespace))
    };
    let known = || tables.namespaces.iter().filter(is_known).cloned();
    let problems = tables.rows(List::Problems, "");
    let problems = problems.filter_map(|row| seen(row, access.within(&row.namespace)));
    let nodes = access.everywhere.has(NODES).then(|| of_nodes(scene));
    Cluster {
        managers: managers.all.clone(),
        no_quorum: managers.no_quorum.as_deref().map(cut),
        rehearsal: managers.rehearsal.clone(),
        namespaces: known().collect(),
        stack_namespaces: known().filter(|name| access.within(name).has(STACKS)).collect(),
        nodes: nodes.map(|(readiness, ..)| readiness),
        pods: readiness,
        cpu: nodes
            .map(|(_, cpu, _)| Amount { requested: Amount::cpu(0, requested.0).requested, ..cpu }),
        memory: nodes.map(|(.., memory)| Amount { requested: requested.1 as f64, ..memory }),
        problems: problems.filter(|row| row.is_problem()).count(),
        backups: BackupSummary::of(tables, access.everywhere),
    }
}

/// Only ready nodes have capacity.
fn of_nodes(scene: Scene<'_>) -> (Readiness, Amount, Amount) {
    let (mut readiness, mut cpu, mut memory) = <(Readiness, Amount, Amount)>::default();
    for row in scene.tables.rows(List::Nodes, "") {
        let Fields::Node(node) = &row.fields else { continue };
        readiness.ready += i64::from(node.is_ready);
        readiness.total += 1;
        if node.is_ready {
            let amounts = scene.samples.amounts(&row.name, node);
            cpu.add(amounts.0);
            memory.add(amounts.1);
        }
    }
    (readiness, cpu, memory)
}
