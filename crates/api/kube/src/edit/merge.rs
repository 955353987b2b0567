//! The three-way merge of objects: maps by field, and lists by their keys. Lists without keys are
//! single values.

use std::collections::{BTreeSet, HashMap};

use pontoon_model::managed_fields::ValueRules;
use serde_json::{Map, Value};

/// The maps that disappear with their last entry. Removing one says nothing about entries that
/// somebody else adds, unlike removing a probe or a volume source.
const COLLECTIONS: [&str; 4] = ["annotations", "binaryData", "data", "labels"];

/// Applies the changes from `base` to `mine` to `current`. Where both have changed a value, the
/// result has mine.
pub(super) fn three_way(
    rules: ValueRules<'_>,
    base: &Value,
    mine: &Value,
    current: &Value,
) -> Value {
    let versions = Versions { base: Some(base), mine: Some(mine), current: Some(current) };
    merge(rules, "", versions).unwrap_or_default()
}

/// One value in each version. `None` if the version doesn't have it.
#[derive(Clone, Copy)]
struct Versions<'v> {
    base: Option<&'v Value>,
    mine: Option<&'v Value>,
    current: Option<&'v Value>,
}

/// The items of a list with keys.
#[derive(Default)]
pub(super) struct KeyedList<'v> {
    pub keys: Vec<String>,
    items: HashMap<String, &'v Value>,
}

impl<'v> KeyedList<'v> {
    /// An absent list is empty. `None` if the value isn't a list with keys.
    pub(super) fn of(rules: ValueRules<'_>, value: Option<&'v Value>) -> Option<Self> {
        let Some(value) = value else { return Some(Self::default()) };
        let items = rules.keyed_items(value.as_array()?)?;
        let keys = items.iter().map(|(key, _)| key.clone()).collect();
        Some(Self { keys, items: items.into_iter().collect() })
    }

    pub(super) fn get(&self, key: &str) -> Option<&'v Value> {
        self.items.get(key).copied()
    }

    /// The keys that both lists have, in the order of this list.
    pub(super) fn shared_keys(&self, other: &KeyedList<'_>) -> Vec<&str> {
        self.keys.iter().map(String::as_str).filter(|key| other.get(key).is_some()).collect()
    }
}

/// The names in any of the values. `None` unless each value is absent or a map that has fields.
pub(super) fn field_names<'v>(
    rules: ValueRules<'_>,
    values: &[Option<&'v Value>],
) -> Option<BTreeSet<&'v str>> {
    let mut names = BTreeSet::new();
    for value in values.iter().copied().flatten() {
        names.extend(value.as_object()?.keys().map(String::as_str));
    }
    (!names.is_empty() && !rules.is_atomic_map()).then_some(names)
}

fn merge(rules: ValueRules<'_>, name: &str, versions: Versions<'_>) -> Option<Value> {
    let Versions { base, mine, current } = versions;
    if mine == base {
        return current.cloned();
    }
    if current == base || current == mine {
        return mine.cloned();
    }

    let is_removed = mine.is_none() || current.is_none();
    if let [Some(base), Some(mine), Some(current)] =
        [base, mine, current].map(|list| KeyedList::of(rules, list))
    {
        let items = merge_items(rules.item(), &base, &mine, &current);
        return (!is_removed || !items.is_empty()).then_some(Value::Array(items));
    }
    match field_names(rules, &[base, mine, current]) {
        Some(names) if !is_removed || COLLECTIONS.contains(&name) => {
            let fields = merge_fields(rules, &names, versions);
            (!is_removed || !fields.is_empty()).then_some(Value::Object(fields))
        }
        _ => mine.cloned(),
    }
}

fn merge_fields(
    rules: ValueRules<'_>,
    names: &BTreeSet<&str>,
    versions: Versions<'_>,
) -> Map<String, Value> {
    let merged = names.iter().filter_map(|&name| {
        let field = Versions {
            base: versions.base.and_then(|map| map.get(name)),
            mine: versions.mine.and_then(|map| map.get(name)),
            current: versions.current.and_then(|map| map.get(name)),
        };
        Some((name.to_owned(), merge(rules.field(name), name, field)?))
    });
    merged.collect()
}

/// The order matters: init containers run in it, and a variable can only refer to earlier ones.
fn merge_items(
    rules: ValueRules<'_>,
    base: &KeyedList<'_>,
    mine: &KeyedList<'_>,
    current: &KeyedList<'_>,
) -> Vec<Value> {
    let is_reordered = mine.shared_keys(base) != base.shared_keys(mine);
    let (leading, other) = if is_reordered { (mine, current) } else { (current, mine) };

    // An item that only the other list has stays behind the item that it follows there.
    let mut followers: HashMap<Option<&str>, Vec<&str>> = HashMap::new();
    let mut previous = None;
    for key in &other.keys {
        match leading.get(key) {
            Some(_) => previous = Some(key.as_str()),
            None => followers.entry(previous).or_default().push(key),
        }
    }
    let mut keys = followers.remove(&None).unwrap_or_default();
    for key in &leading.keys {
        keys.push(key);
        keys.extend(followers.remove(&Some(key.as_str())).unwrap_or_default());
    }

    let merged = keys.into_iter().filter_map(|key| {
        let item = Versions { base: base.get(key), mine: mine.get(key), current: current.get(key) };
        merge(rules, "", item)
    });
    merged.collect()
}
