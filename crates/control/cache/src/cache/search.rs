//! Searches that rely on the order of the cache's maps.

use std::collections::BTreeMap;
use std::ops::Bound;

use ipnet::Ipv4Net;
use pontoon_model::resource::NODES;

use super::{Cache, CacheChange};
use crate::key::Key;
use crate::relations::Relation;

impl Cache {
    /// The next objects after a key, as if they were just added.
    pub fn changes_after(&self, last: Option<&Key>, limit: usize) -> Vec<CacheChange> {
        let rest = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let entries = self.entries.values().flat_map(|objects| objects.range::<Key, _>(rest));
        entries.take(limit).map(CacheChange::added).collect()
    }

    /// The keys of the objects with this relation.
    pub fn related_keys<'c>(
        &'c self,
        relation: &Relation,
    ) -> impl Iterator<Item = &'c Key> + use<'c> {
        self.indexes.related.get(relation).into_iter().flatten()
    }

    /// The Services whose selectors match these labels. The sorted selectors are searched like a
    /// trie, so that a label that all of them share makes the search no longer.
    pub fn services_selecting(
        &self,
        namespace: &str,
        labels: &BTreeMap<String, String>,
    ) -> Vec<&Key> {
        let mut services = Vec::new();
        // Beginnings of selectors that match, each with the labels that may follow.
        let mut matched = vec![(&[][..], labels.iter())];
        while let Some((start, mut rest)) = matched.pop() {
            while let Some((name, value)) = rest.next() {
                let longer = [start, &[(name.clone(), value.clone())]].concat();
                let least = Relation::Selects(namespace.to_owned(), longer.clone());
                let first = self.indexes.related.range(least..).next();
                let Some((Relation::Selects(found_in, selector), keys)) = first else { continue };
                if found_in != namespace || !selector.starts_with(&longer) {
                    continue;
                }

                if selector.len() == longer.len() {
                    services.extend(keys);
                }
                matched.push((&selector[..longer.len()], rest.clone()));
            }
        }
        services
    }

    /// The nodes' ranges of pods, sorted.
    pub fn pod_ranges(&self) -> impl Iterator<Item = Ipv4Net> {
        let assigned = (Bound::Excluded(Relation::PodRange(None)), Bound::Unbounded);
        self.indexes.related.range(assigned).map_while(|(relation, _)| match relation {
            Relation::PodRange(range) => *range,
            _ => None,
        })
    }

    /// The nodes that have pods, but do not exist.
    pub fn missing_nodes(&self) -> impl Iterator<Item = &str> {
        let mut existing = self.entries(NODES, None).map(|(key, _)| key.name.as_str()).peekable();
        self.nodes_with_pods().filter(move |node| {
            while existing.next_if(|name| name < node).is_some() {}
            existing.peek() != Some(node)
        })
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use pontoon_model::resource::{PODS, Resource, SERVICES};
    use serde_json::{Value, json};

    use super::*;

    fn put(cache: &mut Cache, resource: &'static Resource, path: &str, spec: &Value) {
        let (namespace, name) = path.split_once('/').unwrap();
        let namespace = Some(namespace).filter(|namespace| !namespace.is_empty());
        let mut body = json!({"metadata": {"name": name, "uid": path}, "spec": spec});
        if let Some(namespace) = namespace {
            body["metadata"]["namespace"] = json!(namespace);
        }
        let object = Object::from_value(resource, body, 1).unwrap();
        cache.apply(resource, namespace, name, Some(object)).unwrap();
    }

    /// One of the 27 sets in which each of three labels is absent, or has one of two values.
    fn labels(number: u32) -> BTreeMap<String, String> {
        let digits = [("a", number % 3), ("b", number / 3 % 3), ("c", number / 9)];
        let present = digits.into_iter().filter(|(_, digit)| *digit > 0);
        present.map(|(name, digit)| (name.to_owned(), digit.to_string())).collect()
    }

    #[test]
    fn services_are_found_by_the_labels_of_a_pod() {
        for step in 1..6 {
            let (mut cache, selectors) = (Cache::default(), (1..27).step_by(step));
            for number in selectors.clone() {
                let spec = json!({"selector": labels(number)});
                put(&mut cache, SERVICES, &format!("own/{number}"), &spec);
                put(&mut cache, SERVICES, &format!("second/{number}"), &spec);
            }

            for of_pod in (0..27).map(labels) {
                let found = cache.services_selecting("own", &of_pod);
                let mut found: Vec<u32> =
                    found.iter().map(|key| key.name.parse().unwrap()).collect();
                found.sort_unstable();
                let expected = selectors.clone().filter(|number| {
                    labels(*number).iter().all(|(name, value)| of_pod.get(name) == Some(value))
                });
                assert_eq!(found, Vec::from_iter(expected), "{of_pod:?}");
                assert!(cache.services_selecting("empty", &of_pod).is_empty());
            }
        }
    }

    #[test]
    fn nodes_are_missing_if_only_pods_name_them() {
        let mut cache = Cache::default();
        for node in ["/b", "/c", "/e"] {
            put(&mut cache, NODES, node, &json!({}));
        }
        for node in ["a", "c", "d", "e", "f"] {
            let spec = json!({"containers": [], "nodeName": node});
            put(&mut cache, PODS, &format!("own/{node}"), &spec);
        }
        assert_eq!(Vec::from_iter(cache.missing_nodes()), ["a", "d", "f"]);
    }
}
