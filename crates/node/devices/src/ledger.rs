//! Which containers hold which devices. Pure.
//!
//! A device belongs to one pod at most. Within a pod, an init container passes its devices on to
//! the containers that start after its end, so the pod holds as many as the scheduler has counted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::api::Answer;

/// A container that wants devices.
#[derive(Clone, Copy, Debug)]
pub struct Holder<'a> {
    /// The uid of its pod.
    pub pod: &'a str,
    pub container: &'a str,
    /// Whether it is an init container, and no sidecar.
    pub is_init: bool,
}

/// The devices of one resource that a container holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Holding {
    pub ids: BTreeSet<String>,
    pub is_init: bool,
    /// What the plugin has said to these. Paths change with a reboot, so it is not stored.
    #[serde(skip)]
    pub answer: Option<Arc<Answer>>,
}

/// The holdings of a pod, by resource and container.
pub(crate) type PodHoldings = BTreeMap<String, BTreeMap<String, Holding>>;

/// The devices among which a container's are chosen.
#[derive(Debug, PartialEq)]
pub(crate) struct Candidates {
    pub count: usize,
    /// Those that its pod has for it already; at most `count`.
    pub required: BTreeSet<String>,
    pub free: BTreeSet<String>,
}

impl Candidates {
    /// Whether the devices can be chosen in more than one way.
    pub(crate) fn leave_a_choice(&self) -> bool {
        (1..self.free.len()).contains(&(self.count - self.required.len()))
    }

    /// Chooses the devices, with those of `preferred` that are free. The error is how many there
    /// are, if those are too few.
    pub(crate) fn choose(&self, preferred: &[String]) -> Result<BTreeSet<String>, usize> {
        let mut chosen = self.required.clone();
        for id in preferred.iter().filter(|id| self.free.contains(*id)).chain(&self.free) {
            if chosen.len() == self.count {
                break;
            }
            chosen.insert(id.clone());
        }
        if chosen.len() == self.count { Ok(chosen) } else { Err(chosen.len()) }
    }
}

/// The holdings of all pods, by their uids.
#[derive(Debug, Default)]
pub(crate) struct Ledger(BTreeMap<String, PodHoldings>);

impl Ledger {
    /// The ledger with these records. A power failure can bring back the record of a pod that has
    /// ended; no container runs then, and the first pod keeps a device that two have.
    pub(crate) fn restore(records: BTreeMap<String, PodHoldings>) -> Self {
        let mut ledger = Self::default();
        for (uid, mut holdings) in records {
            for (resource, containers) in &mut holdings {
                let taken = ledger.held(resource);
                for holding in containers.values_mut() {
                    holding.ids.retain(|id| !taken.contains(id));
                }
            }
            ledger.0.insert(uid, holdings);
        }
        ledger
    }

    pub(crate) fn pods(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(crate) fn of_pod(&self, uid: &str) -> Option<&PodHoldings> {
        self.0.get(uid)
    }

    pub(crate) fn holding(&mut self, holder: Holder<'_>, resource: &str) -> Option<&mut Holding> {
        self.0.get_mut(holder.pod)?.get_mut(resource)?.get_mut(holder.container)
    }

    /// The candidates for `count` devices of a container.
    pub(crate) fn candidates(
        &self,
        holder: Holder<'_>,
        resource: &str,
        count: usize,
        healthy: &BTreeSet<String>,
    ) -> Candidates {
        let of_pod = self.0.get(holder.pod).and_then(|holdings| holdings.get(resource));
        let of_pod = || of_pod.into_iter().flatten();
        let own = of_pod().filter(|(name, _)| *name == holder.container);
        let others = |is_init: bool| {
            of_pod().filter(move |(name, it)| *name != holder.container && it.is_init == is_init)
        };
        let in_use: BTreeSet<&String> = others(false).flat_map(|(_, it)| &it.ids).collect();
        let passed_on = others(true).flat_map(|(_, it)| &it.ids).filter(|id| !in_use.contains(id));

        let mut required = BTreeSet::new();
        for id in own.flat_map(|(_, it)| &it.ids).chain(passed_on) {
            if required.len() < count && healthy.contains(id) {
                required.insert(id.clone());
            }
        }
        let held = self.held(resource);
        let free = healthy.iter().filter(|id| !held.contains(id)).cloned().collect();
        Candidates { count, required, free }
    }

    /// Gives a container these devices, in the place of its earlier ones.
    pub(crate) fn assign(
        &mut self,
        holder: Holder<'_>,
        resource: &str,
        ids: BTreeSet<String>,
        healthy: &BTreeSet<String>,
    ) -> &mut Holding {
        let holdings = self.0.entry(holder.pod.to_owned()).or_default();
        let containers = holdings.entry(resource.to_owned()).or_default();
        // They have ended, and cannot pass these on. The pod would have too many once they recover.
        for init in containers.values_mut().filter(|holding| holding.is_init) {
            if !init.ids.is_subset(healthy) {
                init.ids.retain(|id| healthy.contains(id));
                init.answer = None;
            }
        }

        let holding = containers.entry(holder.container.to_owned()).or_default();
        if holding.ids != ids {
            *holding = Holding { ids, is_init: holder.is_init, answer: None };
        }
        holding
    }

    /// Forgets what an earlier plugin of this resource has said.
    pub(crate) fn forget_answers(&mut self, resource: &str) {
        let containers = self.0.values_mut().filter_map(|holdings| holdings.get_mut(resource));
        containers.flat_map(BTreeMap::values_mut).for_each(|holding| holding.answer = None);
    }

    /// Returns whether the pod has held something.
    pub(crate) fn release(&mut self, uid: &str) -> bool {
        self.0.remove(uid).is_some()
    }

    fn held(&self, resource: &str) -> BTreeSet<&String> {
        let containers = self.0.values().filter_map(|holdings| holdings.get(resource));
        containers.flat_map(BTreeMap::values).flat_map(|holding| &holding.ids).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPU: &str = "example.com/gpu";

    /// Each device is a letter.
    fn ids(letters: &str) -> BTreeSet<String> {
        letters.chars().map(String::from).collect()
    }

    /// Takes devices for `POD/CONTAINER`, which is an init container if its name says so.
    fn take(ledger: &mut Ledger, name: &str, count: usize, healthy: &str) -> Result<String, usize> {
        let (pod, container) = name.split_once('/').unwrap();
        let holder = Holder { pod, container, is_init: container.starts_with("init") };
        let chosen = ledger.candidates(holder, GPU, count, &ids(healthy)).choose(&[])?;
        Ok(ledger.assign(holder, GPU, chosen, &ids(healthy)).ids.iter().cloned().collect())
    }

    #[test]
    fn a_device_has_one_pod_until_that_is_released() {
        let ledger = &mut Ledger::default();
        assert_eq!(take(ledger, "one/main", 2, "abc").unwrap(), "ab");
        assert_eq!(take(ledger, "two/main", 2, "abc"), Err(1));
        assert_eq!(take(ledger, "one/other", 1, "abc").unwrap(), "c");
        assert_eq!(take(ledger, "one/main", 2, "abc").unwrap(), "ab", "after a restart");

        assert!(ledger.release("one"));
        assert_eq!(take(ledger, "two/main", 2, "abc").unwrap(), "ab");
    }

    #[test]
    fn init_containers_pass_their_devices_on_but_sidecars_do_not() {
        let ledger = &mut Ledger::default();
        for (name, count, expected) in [
            ("one/sidecar", 1, "a"),
            ("one/init-1", 1, "b"),
            ("one/init-2", 2, "bc"),
            ("one/main", 1, "b"),
            ("two/main", 1, "d"),
            ("one/other", 2, "ce"),
            ("one/init-2", 2, "bc"),
        ] {
            assert_eq!(take(ledger, name, count, "abcde").unwrap(), expected, "{name}");
        }
    }

    #[test]
    fn a_failed_device_is_replaced_and_given_up() {
        let ledger = &mut Ledger::default();
        take(ledger, "one/init", 1, "ab").unwrap();
        assert_eq!(take(ledger, "one/main", 1, "ab").unwrap(), "a");
        assert_eq!(take(ledger, "one/main", 1, ""), Err(0));
        assert_eq!(take(ledger, "two/main", 1, "a"), Err(0), "the first pod waits for it");

        assert_eq!(take(ledger, "one/main", 1, "b").unwrap(), "b");
        assert_eq!(take(ledger, "two/main", 1, "ab").unwrap(), "a");
    }

    #[test]
    fn a_plugin_can_prefer_only_free_devices() {
        let among = Candidates { count: 3, required: ids("a"), free: ids("cdef") };
        let preferred = ["b", "f", "f", "nonsense", "a"].map(String::from);
        assert!(among.leave_a_choice());
        assert_eq!(among.choose(&preferred), Ok(ids("acf")));
    }

    #[test]
    fn two_records_never_restore_one_device() {
        let mut ledger = Ledger::default();
        take(&mut ledger, "one/main", 1, "a").unwrap();
        let records = ["one", "two"].map(|uid| (uid.to_owned(), ledger.0["one"].clone()));

        let ledger = &mut Ledger::restore(records.into());
        assert_eq!(take(ledger, "two/main", 1, "a"), Err(0));
        assert_eq!(take(ledger, "one/main", 1, "a").unwrap(), "a");
    }
}
