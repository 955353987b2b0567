//! Spreads the tasks of a Docker service over the values of nodes' labels, as Swarm's placement
//! preferences say.

use crate::fnv::FnvMap;
use crate::pod_info::PodInfo;
use crate::snapshot::ClusterSnapshot;

/// Counts a service's tasks by the label values of their nodes. A key is a prefix of the values,
/// such as `[zone]` and `[zone, rack]`: preferences are hierarchical.
#[derive(Debug, Default)]
pub(crate) struct TaskSpread(FnvMap<Vec<String>, u32>);

impl TaskSpread {
    pub(crate) fn of(snapshot: &ClusterSnapshot, pod: &PodInfo) -> Self {
        let mut spread = Self::default();
        if pod.task_rules.as_ref().is_none_or(|rules| rules.spread.is_empty()) {
            return spread;
        }
        let outgoing = snapshot.outgoing_tasks_of(pod);
        for (index, tasks) in snapshot.workload(pod).into_iter().flat_map(|w| &w.pods_by_node) {
            let staying = tasks.saturating_sub(outgoing.get(index).copied().unwrap_or(0));
            spread.add(&pod.spread_values(&snapshot.nodes[*index]), staying);
        }
        spread
    }

    /// Adds tasks on a node with these values.
    pub(crate) fn add(&mut self, values: &[String], tasks: u32) {
        for length in 1..=values.len() {
            *self.0.entry(values[..length].to_vec()).or_default() += tasks;
        }
    }

    /// The counts for each prefix of these values. The node with the lexicographically smallest
    /// counts gets the next task.
    pub(crate) fn counts_at(&self, values: &[String]) -> Vec<u32> {
        (1..=values.len()).map(|n| self.0.get(&values[..n]).copied().unwrap_or(0)).collect()
    }
}
