//! Removes what a schema does not declare, and the nulls that it does not allow.

use pontoon_model::validate::FieldPath;
use serde_json::{Map, Number, Value};

use crate::causes::{MAX_CAUSES, shorten};
use crate::metadata::{self, BadMetadata, Verdict};
use crate::schema::{RESOURCE_FIELDS, Schema};

/// What pruning has found.
#[derive(Debug, Default)]
pub(crate) struct Pruned {
    /// The paths of the first unknown fields.
    pub(crate) unknown: Vec<String>,
    /// The first malformed field of a resource. It was dropped, like all others.
    pub(crate) malformed: Option<BadMetadata>,
    pub(crate) has_changed: bool,
}

pub(crate) fn prune(schema: &Schema, value: &mut Value, at: &FieldPath<'_>) -> Pruned {
    let mut pruned = Pruned::default();
    pruned.value(Some(schema), false, value, at);
    pruned
}

/// Go writes `1.0` as `1`, and its clients read nothing else as an integer. Returns whether the
/// number has changed.
fn make_integer(number: &mut Number) -> bool {
    let is_whole = |float: &f64| float.fract() == 0.0 && float.abs() < 2_f64.powi(63);
    let whole = number.as_f64().filter(|float| number.is_f64() && is_whole(float));
    whole.map(|whole| *number = (whole as i64).into()).is_some()
}

/// Writes all whole numbers in a value as pruning does, so that equal values compare as equal.
pub(crate) fn make_integers(value: &mut Value) {
    match value {
        Value::Object(members) => members.values_mut().for_each(make_integers),
        Value::Array(items) => items.iter_mut().for_each(make_integers),
        Value::Number(number) => _ = make_integer(number),
        _ => {}
    }
}

impl Pruned {
    /// `preserves` is whether a schema above keeps the unknown fields of this value.
    fn value(
        &mut self,
        schema: Option<&Schema>,
        preserves: bool,
        value: &mut Value,
        at: &FieldPath<'_>,
    ) {
        let preserves = preserves || schema.is_some_and(|schema| schema.preserves_unknown);
        match value {
            Value::Object(members) => members.retain(|name, value| {
                let is_kept = self.member(schema, preserves, name, value, &at.child(name));
                self.has_changed |= !is_kept;
                is_kept
            }),
            Value::Array(items) => {
                let schema = schema.and_then(|schema| schema.items.as_deref());
                for (index, item) in items.iter_mut().enumerate() {
                    self.value(schema, preserves, item, &at.index(index));
                }
            }
            Value::Number(number) => self.has_changed |= make_integer(number),
            _ => {}
        }
    }

    /// Prunes a member of an object, and returns whether it stays.
    fn member(
        &mut self,
        parent: Option<&Schema>,
        preserves: bool,
        name: &str,
        value: &mut Value,
        at: &FieldPath<'_>,
    ) -> bool {
        if parent.is_some_and(|parent| parent.is_resource) && RESOURCE_FIELDS.contains(&name) {
            return self.resource_field(name, value, at);
        }
        match parent.and_then(|parent| parent.member(name)) {
            Some(schema) if value.is_null() => {
                return schema.is_nullable || schema.default.is_some();
            }
            Some(schema) => self.value(Some(schema), false, value, at),
            None if parent.is_some_and(|parent| parent.allows_others.is_some()) => {
                self.value(None, false, value, at);
            }
            None if preserves => self.value(None, true, value, at),
            None => return self.drop_unknown(at),
        }
        true
    }

    fn drop_unknown(&mut self, at: &FieldPath<'_>) -> bool {
        if self.unknown.len() < MAX_CAUSES {
            self.unknown.push(shorten(at));
        }
        self.has_changed = true;
        false
    }

    fn drop_malformed(&mut self, at: &FieldPath<'_>, value: &Value, why: &'static str) -> bool {
        self.malformed.get_or_insert_with(|| BadMetadata::new(at, value, why));
        false
    }

    fn resource_field(&mut self, name: &str, value: &mut Value, at: &FieldPath<'_>) -> bool {
        match (name, value) {
            ("metadata", Value::Object(fields)) => {
                self.metadata(fields, at);
                true
            }
            ("metadata", Value::Null) => false,
            ("metadata", value) => self.drop_malformed(at, value, "must be an object"),
            (_, value) => value.is_string() || self.drop_malformed(at, value, "must be a string"),
        }
    }

    fn metadata(&mut self, fields: &mut Map<String, Value>, at: &FieldPath<'_>) {
        fields.retain(|name, value| {
            let at = at.child(name);
            let is_kept = match metadata::judge(name, value) {
                Verdict::Keep => true,
                Verdict::Empty => false,
                Verdict::Unknown => self.drop_unknown(&at),
                Verdict::Malformed(why) => self.drop_malformed(&at, value, why),
            };
            match value {
                _ if !is_kept => self.has_changed = true,
                // Labels and annotations.
                Value::Object(entries) => {
                    for entry in entries.values_mut().filter(|entry| entry.is_null()) {
                        *entry = Value::from("");
                        self.has_changed = true;
                    }
                }
                Value::Array(owners) if name == "ownerReferences" => self.owners(owners, &at),
                _ => {}
            }
            is_kept
        });
    }

    fn owners(&mut self, owners: &mut [Value], at: &FieldPath<'_>) {
        for (index, owner) in owners.iter_mut().filter_map(Value::as_object_mut).enumerate() {
            let at = at.index(index);
            owner.retain(|name, value| {
                self.has_changed |= value.is_null();
                (metadata::is_owner_field(name) || self.drop_unknown(&at.child(name)))
                    && !value.is_null()
            });
        }
    }
}
