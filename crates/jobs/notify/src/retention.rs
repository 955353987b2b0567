//! Which records leave the history. Pure.

use std::collections::BTreeMap;

/// Chooses among records, each with its namespace and time: those from before `oldest`, and beyond
/// `most` the oldest of the namespace that has the most. So no namespace pushes out another's.
pub(crate) fn expired<'r, K>(
    records: impl Iterator<Item = (K, &'r str, i64)>,
    oldest: i64,
    most: usize,
) -> Vec<K> {
    let (mut victims, mut namespaces) = (Vec::new(), BTreeMap::<&str, Vec<(i64, K)>>::new());
    for (key, namespace, time) in records {
        match time < oldest {
            true => victims.push(key),
            false => namespaces.entry(namespace).or_default().push((time, key)),
        }
    }

    namespaces.values_mut().for_each(|all| all.sort_by_key(|(time, _)| std::cmp::Reverse(*time)));
    for _ in most..namespaces.values().map(Vec::len).sum() {
        let largest = namespaces.values_mut().max_by_key(|all| all.len());
        victims.extend(largest.and_then(Vec::pop).map(|(_, key)| key));
    }
    victims
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_old_go_and_then_those_of_the_largest_namespace() {
        let records = [("a", 1), ("a", 2), ("b", 5), ("b", 3), ("b", 4)];
        let expired = |most| super::expired(records.iter().map(|it| (it.1, it.0, it.1)), 2, most);
        assert_eq!(expired(4), [1]);
        assert_eq!(expired(2), [1, 3, 4]);
    }
}
