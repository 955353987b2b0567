//! Which records leave the history. Pure.

use std::collections::BTreeMap;

/// What decides how long a record is kept.
pub(crate) struct Record<'r, K> {
    pub key: K,
    pub namespace: &'r str,
    /// Who caused it. Empty if nobody did.
    pub user: &'r str,
    pub second: i64,
}

/// The records of one namespace, by user and newest first.
struct Share<'r, K> {
    count: usize,
    by_user: BTreeMap<&'r str, Vec<Record<'r, K>>>,
}

/// Chooses the records from before `oldest`. Beyond `most`, it chooses the oldest records of the
/// busiest user in the busiest namespace, so that no namespace or autoscaler pushes out the others.
pub(crate) fn expired<'r, K>(
    records: impl Iterator<Item = Record<'r, K>>,
    oldest: i64,
    most: usize,
) -> Vec<K> {
    let mut victims = Vec::new();
    let mut shares = BTreeMap::new();
    for record in records {
        if record.second < oldest {
            victims.push(record.key);
            continue;
        }
        let share =
            shares.entry(record.namespace).or_insert(Share { count: 0, by_user: BTreeMap::new() });
        share.count += 1;
        share.by_user.entry(record.user).or_default().push(record);
    }

    for own in shares.values_mut().flat_map(|share| share.by_user.values_mut()) {
        own.sort_by_key(|record| std::cmp::Reverse(record.second));
    }
    for _ in most..shares.values().map(|share| share.count).sum() {
        let Some(share) = shares.values_mut().max_by_key(|share| share.count) else { break };
        share.count -= 1;
        let busiest = share.by_user.values_mut().max_by_key(|own| own.len());
        victims.extend(busiest.and_then(Vec::pop).map(|record| record.key));
    }
    victims
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_go_and_then_those_of_the_busiest_user_in_the_busiest_namespace() {
        let records = [
            ("a", "ann", 1),
            ("a", "ann", 2),
            ("b", "bob", 3),
            ("b", "autoscaler", 6),
            ("b", "autoscaler", 4),
            ("b", "autoscaler", 5),
        ];
        let record = |&(namespace, user, second)| Record { key: second, namespace, user, second };
        let expired = |most| expired(records.iter().map(record), 2, most);
        assert_eq!(expired(5), [1]);
        assert_eq!(expired(3), [1, 4, 5]);
    }
}
