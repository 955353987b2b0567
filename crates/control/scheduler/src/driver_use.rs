//! Which CSI drivers each node runs, and how many more volumes they can have there.

use std::collections::{BTreeMap, BTreeSet};

use crate::fnv::FnvMap;
use crate::snapshot::CountChange;
use crate::volume_needs::VolumeNeeds;

/// The drivers of each node, by their names.
pub type NodeDrivers = FnvMap<String, BTreeMap<String, DriverSlots>>;

/// A driver on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DriverSlots {
    /// How many volumes it can have; `None` if there is no limit.
    pub limit: Option<usize>,
    /// Those that it has, named as in [`VolumeNeeds::drivers`].
    pub used: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct DriverUse {
    /// The caller knows the volumes of bound pods, and sets this before each round.
    pub(crate) nodes: NodeDrivers,
    /// How many assumed pods have each volume, by node and driver.
    assumed: BTreeMap<(String, String), BTreeMap<String, u32>>,
}

impl DriverUse {
    /// Adds the volumes of an assumed pod, or removes them.
    pub(crate) fn count(&mut self, needs: &VolumeNeeds, node: &str, change: CountChange) {
        for (driver, volumes) in &needs.drivers {
            let key = (node.to_owned(), driver.clone());
            let counts = self.assumed.entry(key.clone()).or_default();
            for volume in volumes {
                let count = counts.entry(volume.clone()).or_default();
                *count =
                    if change == CountChange::Add { *count + 1 } else { count.saturating_sub(1) };
            }
            counts.retain(|_, count| *count > 0);
            if counts.is_empty() {
                self.assumed.remove(&key);
            }
        }
    }

    /// Why the node's drivers cannot provide the volumes.
    pub(crate) fn conflict(&self, needs: &VolumeNeeds, node: &str) -> Option<&'static str> {
        needs.drivers.iter().find_map(|(driver, volumes)| {
            let Some(slots) = self.nodes.get(node).and_then(|all| all.get(driver)) else {
                return Some("node(s) did not run the CSI driver of a volume");
            };
            let limit = slots.limit?;

            let assumed = self.assumed.get(&(node.to_owned(), driver.clone()));
            let assumed = assumed.into_iter().flat_map(BTreeMap::keys);
            let used: BTreeSet<&String> = slots.used.iter().chain(assumed).collect();
            let new = volumes.iter().filter(|volume| !used.contains(volume)).count();
            (new > 0 && used.len() + new > limit).then_some("node(s) exceed max volume count")
        })
    }
}
