//! Which fields a value has, and which ones differ between two versions of an object.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::field_set::FieldSet;
use super::path;
use super::schema::{Schema, ValueParts};

/// The fields below a value.
pub(super) fn fields_of(schema: Schema<'_>, value: &Value) -> FieldSet {
    let (_, below) = owned(schema, value);
    below
}

/// Whether a value has anything that can be owned: not if there are only lists without items.
pub(super) fn can_be_owned(schema: Schema<'_>, value: &Value) -> bool {
    let (is_member, below) = owned(schema, value);
    is_member || !below.is_empty()
}

/// What belongs to the owner of a field with this value: whether the field itself, and the fields
/// below it.
fn owned(schema: Schema<'_>, value: &Value) -> (bool, FieldSet) {
    let mut below = FieldSet::default();
    let is_member = match schema.parts(Some(value)) {
        ValueParts::Whole => true,
        // A list of items that have owners has none itself.
        ValueParts::Empty => !value.is_array(),
        ValueParts::Fields(map) => {
            for (name, value) in map {
                let (is_member, fields) = owned(schema.field(name), value);
                below.insert(path::field(name), is_member || schema.is_entry(name), fields);
            }
            false
        }
        ValueParts::Items(items) => {
            for (element, value) in items {
                below.insert_item(element, fields_of(schema.item(), value));
            }
            false
        }
    };
    (is_member, below)
}

/// The fields that differ between two versions of an object.
#[derive(Default)]
pub(super) struct FieldChanges {
    /// The fields that the new version adds or changes.
    pub(super) set: FieldSet,
    pub(super) removed: FieldSet,
}

/// The changes of one field.
#[derive(Default)]
struct ValueChanges {
    is_set: bool,
    is_removed: bool,
    below: FieldChanges,
}

impl FieldChanges {
    /// The changes between two objects in the top-level fields for which `counts` is true.
    pub(super) fn between(
        schema: Schema<'_>,
        old: &Value,
        new: &Value,
        counts: impl Fn(&str) -> bool,
    ) -> Self {
        let empty = Map::new();
        let (old, new) = (old.as_object().unwrap_or(&empty), new.as_object().unwrap_or(&empty));
        let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        // Most writes change only one of them.
        let differs = |name: &&String| counts(name) && old.get(*name) != new.get(*name);
        let mut changes = Self::default();
        for name in names.into_iter().filter(differs) {
            let found = compare(schema.field(name), old.get(name), new.get(name));
            changes.add(|| path::field(name), found);
        }
        changes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.set.is_empty() && self.removed.is_empty()
    }

    fn add(&mut self, element: impl Fn() -> String, found: ValueChanges) {
        let ValueChanges { is_set, is_removed, below } = found;
        if is_set || !below.set.is_empty() {
            self.set.insert(element(), is_set, below.set);
        }
        if is_removed || !below.removed.is_empty() {
            self.removed.insert(element(), is_removed, below.removed);
        }
    }

    fn compare_fields(
        &mut self,
        schema: Schema<'_>,
        old: &Map<String, Value>,
        new: &Map<String, Value>,
    ) {
        for (name, value) in new {
            let found = compare(schema.field(name), old.get(name), Some(value));
            self.add(|| path::field(name), found);
        }
        for (name, value) in old.iter().filter(|(name, _)| !new.contains_key(*name)) {
            let found = compare(schema.field(name), Some(value), None);
            self.add(|| path::field(name), found);
        }
    }

    fn compare_items(
        &mut self,
        schema: Schema<'_>,
        old: Vec<(String, &Value)>,
        new: Vec<(String, &Value)>,
    ) {
        let mut items: BTreeMap<String, (Vec<&Value>, Vec<&Value>)> = BTreeMap::new();
        for (element, value) in old {
            items.entry(element).or_default().0.push(value);
        }
        for (element, value) in new {
            items.entry(element).or_default().1.push(value);
        }
        for (element, (old, new)) in &items {
            let found = compare_item(schema.item(), old, new);
            self.add(|| element.clone(), found);
        }
    }
}

/// Compares the items that have the same keys in two versions of a list. Usually these are one in
/// each; several have one owner.
fn compare_item(schema: Schema<'_>, old: &[&Value], new: &[&Value]) -> ValueChanges {
    if old == new {
        return ValueChanges::default();
    }
    if old.len() <= 1 && new.len() <= 1 {
        return compare(schema, old.first().copied(), new.first().copied());
    }
    let mut below = FieldChanges::default();
    if let [only] = old {
        below.removed = compare(schema, Some(*only), None).below.removed;
    }
    if let [only] = new {
        below.set = compare(schema, None, Some(*only)).below.set;
    }
    ValueChanges { is_set: !new.is_empty(), is_removed: new.is_empty(), below }
}

/// Compares two versions of a value, of which at least one exists.
fn compare(schema: Schema<'_>, old: Option<&Value>, new: Option<&Value>) -> ValueChanges {
    let mut changes = ValueChanges {
        is_set: old.is_none(),
        is_removed: new.is_none(),
        below: FieldChanges::default(),
    };
    if let (Some(Value::Array(old)), Some(Value::Array(new))) = (old, new)
        && old == new
    {
        // Saves finding the keys of all items.
        return changes;
    }
    let below = &mut changes.below;
    let no_fields = Map::new();
    match (schema.parts(old), schema.parts(new)) {
        (ValueParts::Fields(old), ValueParts::Fields(new)) => {
            below.compare_fields(schema, old, new)
        }
        (ValueParts::Fields(old), ValueParts::Empty) => {
            below.compare_fields(schema, old, &no_fields)
        }
        (ValueParts::Empty, ValueParts::Fields(new)) => {
            below.compare_fields(schema, &no_fields, new)
        }
        (ValueParts::Items(old), ValueParts::Items(new)) => below.compare_items(schema, old, new),
        (ValueParts::Items(old), ValueParts::Empty) => below.compare_items(schema, old, Vec::new()),
        (ValueParts::Empty, ValueParts::Items(new)) => below.compare_items(schema, Vec::new(), new),
        // One of them has one owner.
        _ => {
            if let (Some(old), Some(new)) = (old, new)
                && old != new
            {
                changes.is_set = true;
                below.removed = fields_of(schema, old);
                below.set = fields_of(schema, new);
            }
        }
    }
    changes
}
