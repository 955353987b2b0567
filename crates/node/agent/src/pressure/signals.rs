//! When a resource of the node is low, and for how long the node then has pressure. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use pontoon_agent_state::ProblemKind;
use pontoon_units::format_size;

use crate::config::AgentConfig;
use crate::node::facts::Facts;

/// With less available memory than this, it is low.
const LOW_MEMORY: u64 = 100 << 20;

/// A resource for which pods are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Memory,
    /// The bytes and the inodes of the disk with the data directory.
    Space,
    Inodes,
}

impl Resource {
    /// The resources that are low.
    pub(super) fn low(facts: &Facts) -> impl Iterator<Item = Self> {
        let all = [Self::Memory, Self::Space, Self::Inodes].into_iter();
        all.filter(|resource| resource.available(facts) < resource.threshold(facts))
    }

    pub(super) fn available(self, facts: &Facts) -> u64 {
        match self {
            Self::Memory => facts.memory_available_bytes,
            Self::Space => facts.disk_available_bytes,
            Self::Inodes => facts.free_inodes,
        }
    }

    /// With less than this, the resource is low. It is 0 for one that cannot be measured.
    pub(super) fn threshold(self, facts: &Facts) -> u64 {
        match self {
            Self::Memory => LOW_MEMORY.min(facts.memory_bytes / 2),
            Self::Space => pontoon_image::headroom::bytes(facts.disk_bytes),
            Self::Inodes => pontoon_image::headroom::inodes(facts.inodes),
        }
    }

    /// Its name in Kubernetes.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Space => "ephemeral-storage",
            Self::Inodes => "inodes",
        }
    }

    /// An amount with its unit.
    pub(super) fn format(self, amount: u64) -> String {
        match self {
            Self::Memory | Self::Space => format_size(amount),
            Self::Inodes => format!("{amount} inodes"),
        }
    }
}

/// The node's pressure. It ends only after a resource has not been low for the transition period,
/// so that the pod that caused it does not come back at once.
pub(super) struct Conditions {
    transition_period: Duration,
    /// When each resource was last seen low.
    last_low: BTreeMap<Resource, Instant>,
}

impl Conditions {
    pub(super) fn new(transition_period: Duration) -> Self {
        Self { transition_period, last_low: BTreeMap::new() }
    }

    /// Takes new facts in. Returns the problem of each kind of pressure, if the node has it.
    pub(super) fn update(
        &mut self,
        now: Instant,
        facts: &Facts,
        config: &AgentConfig,
    ) -> [(ProblemKind, Option<String>); 2] {
        let period = self.transition_period;
        self.last_low.retain(|_, at| now.duration_since(*at) < period);
        self.last_low.extend(Resource::low(facts).map(|resource| (resource, now)));
        let describe = |resource: Resource, subject: &str| {
            let least = resource.format(resource.threshold(facts));
            Some(match *self.last_low.get(&resource)? == now {
                true => format!(
                    "{subject} has less than {least} free, so this node evicts pods and takes no \
                     new ones; free some"
                ),
                false => format!(
                    "{subject} had less than {least} free; this node takes new pods again when \
                     that has been over for {} s",
                    period.as_secs()
                ),
            })
        };
        let disk = format!("DiskPressure: the disk of {}", config.data_dir.display());
        let on_disk = [Resource::Space, Resource::Inodes].into_iter();
        let latest = on_disk.max_by_key(|resource| self.last_low.get(resource));
        [
            (ProblemKind::MemoryPressure, describe(Resource::Memory, "MemoryPressure: the memory")),
            (ProblemKind::DiskPressure, latest.and_then(|resource| describe(resource, &disk))),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy() -> Facts {
        Facts {
            memory_bytes: 8 << 30,
            memory_available_bytes: 101 << 20,
            disk_bytes: 8 << 30,
            disk_available_bytes: 820 << 20,
            inodes: 1_000,
            free_inodes: 50,
            ..Facts::default()
        }
    }

    #[test]
    fn each_resource_has_its_threshold() {
        let low = |facts: Facts| Resource::low(&facts).collect::<Vec<_>>();
        assert_eq!(low(healthy()), []);
        assert_eq!(low(Facts::default()), [], "nothing can be measured");
        assert_eq!(
            low(Facts { memory_available_bytes: 99 << 20, ..healthy() }),
            [Resource::Memory]
        );
        assert_eq!(low(Facts { disk_available_bytes: 819 << 20, ..healthy() }), [Resource::Space]);
        assert_eq!(low(Facts { free_inodes: 49, ..healthy() }), [Resource::Inodes]);
    }

    #[test]
    fn pressure_outlasts_the_shortage() {
        let config = AgentConfig::new("n", "192.0.2.1".parse().unwrap(), "/d", "/r");
        let (start, mut conditions) = (Instant::now(), Conditions::new(Duration::from_secs(300)));
        let mut on_disk = |seconds: u64, free_inodes: u64| {
            let (now, facts) = (start + Duration::from_secs(seconds), healthy());
            let [_, (_, problem)] =
                conditions.update(now, &Facts { free_inodes, ..facts }, &config);
            problem.unwrap_or_default()
        };
        assert!(on_disk(0, 0).contains("has less than 50 inodes"));
        assert!(on_disk(100, 0).contains("has less"));
        assert!(on_disk(399, 900).contains("had less"));
        assert_eq!(on_disk(400, 900), "");
    }
}
