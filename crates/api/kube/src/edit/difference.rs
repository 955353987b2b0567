//! The differences between two versions of an object, by field and by list key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_model::managed_fields::ValueRules;
use pontoon_model::resource::{Resource, SECRETS};
use serde::Serialize;
use serde_json::{Value, json};

use super::merge::{KeyedList, field_names};

/// The last step in the path of a change that moves the items of a list.
const ORDER: &str = " (order)";

/// A value that differs. It's `None` in a version that doesn't have it.
#[derive(Debug, Hash)]
pub(super) struct Difference {
    /// Steps such as `.env` and `[name="PORT"]`.
    path: Vec<String>,
    before: Option<Value>,
    after: Option<Value>,
}

/// A [`Difference`] for the user to read.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FieldChange {
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<String>,
    /// Whether this replaces a change by somebody else.
    is_conflict: bool,
}

pub(super) fn differences(rules: ValueRules<'_>, before: &Value, after: &Value) -> Vec<Difference> {
    let mut comparison = Comparison::default();
    comparison.compare(rules, Some(before), Some(after));
    comparison.found
}

#[derive(Default)]
struct Comparison {
    path: Vec<String>,
    found: Vec<Difference>,
}

impl Comparison {
    fn compare(&mut self, rules: ValueRules<'_>, before: Option<&Value>, after: Option<&Value>) {
        if before == after {
            return;
        }
        if let Some(names) = field_names(rules, &[before, after]) {
            for name in names {
                let old = before.and_then(|map| map.get(name));
                let new = after.and_then(|map| map.get(name));
                self.path.push(format!(".{name}"));
                self.compare(rules.field(name), old, new);
                self.path.pop();
            }
            return;
        }
        match (KeyedList::of(rules, before), KeyedList::of(rules, after)) {
            (Some(old), Some(new)) if old.keys.len() + new.keys.len() > 0 => {
                self.compare_items(rules.item(), &old, &new);
            }
            _ => self.record(before, after),
        }
    }

    fn compare_items(
        &mut self,
        rules: ValueRules<'_>,
        before: &KeyedList<'_>,
        after: &KeyedList<'_>,
    ) {
        let added = after.keys.iter().filter(|key| before.get(key).is_none());
        for key in before.keys.iter().chain(added) {
            self.path.push(key.clone());
            match (before.get(key), after.get(key)) {
                (old @ Some(_), new @ Some(_)) => self.compare(rules, old, new),
                (old, new) => self.record(old, new),
            }
            self.path.pop();
        }

        let old_order = before.shared_keys(after);
        let new_order = after.shared_keys(before);
        if old_order != new_order {
            self.path.push(ORDER.to_owned());
            self.record(Some(&json!(old_order.join("\n"))), Some(&json!(new_order.join("\n"))));
            self.path.pop();
        }
    }

    fn record(&mut self, before: Option<&Value>, after: Option<&Value>) {
        let path = self.path.clone();
        self.found.push(Difference { path, before: before.cloned(), after: after.cloned() });
    }
}

impl Difference {
    /// Whether both are about the same value, or one is about a part of the other.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.path.iter().zip(&other.path).all(|(own, other)| own == other)
    }

    pub(super) fn is_metadata(&self, field: &str) -> bool {
        matches!(&self.path[..], [first, second, ..]
            if first == ".metadata" && second.strip_prefix('.') == Some(field))
    }

    pub(super) fn describe(&self, resource: &Resource, is_conflict: bool) -> FieldChange {
        let is_encoded = resource == SECRETS && self.path.first().is_some_and(|it| it == ".data");
        // `1` and `"1"` would look the same without quotes.
        let is_text = [&self.before, &self.after].into_iter().flatten().all(Value::is_string);
        let show = |value: &Value| match value.as_str() {
            Some(text) if is_encoded => decoded(text).unwrap_or_else(|| format!("base64: {text}")),
            Some(text) if is_text && !text.is_empty() => text.to_owned(),
            _ => serde_saphyr::to_string(value)
                .map_or_else(|_| value.to_string(), |yaml| yaml.trim_end().to_owned()),
        };
        FieldChange {
            path: self.path.concat().trim_start_matches('.').to_owned(),
            before: self.before.as_ref().map(show),
            after: self.after.as_ref().map(show),
            is_conflict,
        }
    }
}

fn decoded(base64: &str) -> Option<String> {
    String::from_utf8(STANDARD.decode(base64).ok()?).ok()
}
