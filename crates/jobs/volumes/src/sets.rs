//! Sets of volumes. The claims that a pod uses are copied in one pause and restored together: a
//! database whose data is older than its log does not start.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_cache::Cache;
use pontoon_controllers::volumes::{claims_used_by, pods_using_claim};
use pontoon_data_wire::{ClaimName, VolumeCopy};
use pontoon_model::volumes::volume_name;

use crate::coordinator::location;

/// The other claims of the pods that use a claim, if their volumes are on a node.
pub(crate) fn other_claims(cache: &Cache, claim: &ClaimName) -> BTreeSet<String> {
    nodes_of_other_claims(cache, claim).into_keys().collect()
}

/// The same claims, each with that node.
pub(crate) fn nodes_of_other_claims(cache: &Cache, claim: &ClaimName) -> BTreeMap<String, String> {
    let with_node = |name: String| {
        let other = cache.get::<PersistentVolumeClaim>(Some(&claim.namespace), &name)?;
        let (node, _) = location(cache.get::<PersistentVolume>(None, volume_name(other)?)?)?;
        Some((name, node.to_owned()))
    };
    let pods = pods_using_claim(cache, &claim.namespace, &claim.name);
    let names = pods.iter().flat_map(|pod| claims_used_by(cache, pod));
    names.filter(|name| *name != claim.name).filter_map(with_node).collect()
}

/// Whether a node with these copies has all of the set of one.
pub(crate) fn is_whole(copy: &VolumeCopy, beside: &[VolumeCopy]) -> bool {
    let same = || beside.iter().filter(|it| it.name == copy.name && it.namespace == copy.namespace);
    copy.set.iter().all(|claim| same().any(|it| it.claim == *claim))
}

/// Groups items into sets. `linked` has the keys of those that belong to the same set as an item;
/// it must be symmetric.
pub(crate) fn group<K: Ord, T>(
    mut items: BTreeMap<K, T>,
    linked: impl Fn(&T) -> Vec<K>,
) -> Vec<Vec<T>> {
    let mut sets = Vec::new();
    while let Some((_, first)) = items.pop_first() {
        let mut set = vec![first];
        let mut visited = 0;
        while let Some(keys) = set.get(visited).map(&linked) {
            set.extend(keys.iter().filter_map(|key| items.remove(key)));
            visited += 1;
        }
        sets.push(set);
    }
    sets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_that_pods_link_are_one_set() {
        let pods = [vec!["data", "wal"], vec!["wal", "archive"], vec!["cache", "unscheduled"]];
        let claims = ["archive", "cache", "data", "idle", "wal"].map(|name| (name, name));
        let linked = |claim: &&str| {
            pods.iter().filter(|pod| pod.contains(claim)).flatten().copied().collect()
        };
        let sets = group(claims.into(), linked);
        assert_eq!(sets, [vec!["archive", "wal", "data"], vec!["cache"], vec!["idle"]]);
    }
}
