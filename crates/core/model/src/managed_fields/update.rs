//! The `managedFields` after a write that is not an apply: who changes a field owns it, alone.

use std::sync::LazyLock;

use serde_json::{Value, json};

use super::changes::FieldChanges;
use super::entry::{self, ManagerEntry, ManagerOperation};
use super::field_set::FieldSet;
use super::schema::MergeRules;

/// The most entries for updates. Above it the oldest ones are merged.
const MAX_UPDATERS: usize = 10;
/// The manager of merged entries.
const MERGED_MANAGER: &str = "ancient-changes";

/// The fields that nobody owns: they identify the object, or the server sets them.
static UNOWNED: LazyLock<FieldSet> = LazyLock::new(|| {
    let unowned = json!({
        "f:apiVersion": {},
        "f:kind": {},
        "f:metadata": {
            ".": {}, "f:name": {}, "f:namespace": {}, "f:uid": {}, "f:resourceVersion": {},
            "f:generation": {}, "f:creationTimestamp": {}, "f:selfLink": {}, "f:managedFields": {},
        },
    });
    serde_json::from_value(unowned).expect("the set is well formed")
});

/// What a new object is compared with. Kubernetes' types always have these fields, if only empty,
/// so that they do not belong to the creator.
static EMPTY_OBJECT: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "metadata": {},
        "spec": {
            "containers": [],
            "strategy": {},
            "updateStrategy": {},
            "template": {"metadata": {}, "spec": {"containers": []}},
        },
        "status": {},
    })
});

/// Who writes an object, and when.
#[derive(Clone, Copy, Debug)]
pub struct FieldManager<'w> {
    /// The client's `fieldManager`, or the name of its program.
    pub manager: &'w str,
    /// Empty for the object itself.
    pub subresource: &'w str,
    /// As [`crate::object::timestamp`] formats it.
    pub now: &'w str,
}

/// Whether a write to the object or a subresource can set a top-level field. All others are
/// ignored, as they are not written.
pub(super) fn can_set(rules: MergeRules<'_>, subresource: &str, field: &str) -> bool {
    match subresource {
        "" => field != "status" || !rules.resource.has_status(),
        "status" | "approval" => field == "status" || (field == "metadata" && !rules.is_custom()),
        _ => field == "spec",
    }
}

/// Built-in objects are converted with their entries, so that those of other versions mean nothing.
pub(super) fn drop_other_versions(rules: MergeRules<'_>, entries: &mut Vec<ManagerEntry<'_>>) {
    if !rules.is_custom() {
        let api_version = rules.resource.api_version();
        entries.retain(|entry| entry.api_version == api_version);
    }
}

/// The set without the fields that nobody owns.
pub(super) fn without_unowned(fields: FieldSet) -> FieldSet {
    fields.without(&UNOWNED)
}

/// The fields that belong to the creator of an object, of the top-level ones for which `counts` is
/// true.
pub(super) fn created_fields(
    rules: MergeRules<'_>,
    object: &Value,
    counts: impl Fn(&str) -> bool,
) -> FieldSet {
    let empty = if rules.is_custom() { &Value::Null } else { &*EMPTY_OBJECT };
    without_unowned(FieldChanges::between(rules.schema(), empty, object, counts).set)
}

/// The `managedFields` of a new object, as JSON; `None` if it has no fields that can be owned.
/// `sent` are those that the client has given to it.
#[must_use]
pub fn after_create<'r>(
    rules: impl Into<MergeRules<'r>>,
    writer: FieldManager<'_>,
    sent: Option<&str>,
    object: &Value,
) -> Option<String> {
    let rules = rules.into();
    let entries = sent.and_then(entry::parse).unwrap_or_default();
    let set = created_fields(rules, object, |field| can_set(rules, "", field));
    let changes = FieldChanges { set, removed: FieldSet::default() };
    entry::encode(change_owner(rules, writer, entries, changes))
}

/// The `managedFields` after an update, as JSON. `managed_fields` are those before it. `old` and
/// `new` are the object without them.
#[must_use]
pub fn after_update<'r>(
    rules: impl Into<MergeRules<'r>>,
    writer: FieldManager<'_>,
    managed_fields: &str,
    old: &Value,
    new: &Value,
) -> Option<String> {
    let rules = rules.into();
    let counts = |field: &str| can_set(rules, writer.subresource, field);
    let mut changes = FieldChanges::between(rules.schema(), old, new, counts);
    changes.set = without_unowned(changes.set);
    changes.removed = without_unowned(changes.removed);
    if changes.is_empty() {
        return Some(managed_fields.to_owned());
    }
    entry::encode(change_owner(rules, writer, entry::parse(managed_fields)?, changes))
}

/// Gives the changed fields to the writer, and takes them from all others.
fn change_owner<'e>(
    rules: MergeRules<'_>,
    writer: FieldManager<'e>,
    mut entries: Vec<ManagerEntry<'e>>,
    changes: FieldChanges,
) -> Vec<ManagerEntry<'e>> {
    let FieldChanges { set, removed } = changes;
    let api_version = rules.resource.api_version();
    drop_other_versions(rules, &mut entries);
    let is_own = |entry: &ManagerEntry<'_>| {
        entry.is_of(writer.manager, ManagerOperation::Update, writer.subresource)
            && entry.api_version == api_version
    };
    for entry in &mut entries {
        entry.remove(&removed);
        if !is_own(entry) {
            entry.remove(&set);
        }
    }
    if !set.is_empty() {
        let mut own = match entries.iter().position(is_own) {
            Some(index) => entries.swap_remove(index),
            None => {
                let FieldManager { manager, subresource, .. } = writer;
                let fields = FieldSet::default();
                ManagerEntry::new(
                    manager,
                    ManagerOperation::Update,
                    api_version,
                    subresource,
                    fields,
                )
            }
        };
        own.add(set);
        own.time = Some(writer.now.to_owned());
        entries.push(own);
    }
    entries.retain(ManagerEntry::has_fields);
    merge_oldest(entries)
}

/// Merges the oldest entries for updates if there are too many.
fn merge_oldest(entries: Vec<ManagerEntry<'_>>) -> Vec<ManagerEntry<'_>> {
    let (mut updates, mut others): (Vec<ManagerEntry<'_>>, Vec<ManagerEntry<'_>>) =
        entries.into_iter().partition(|entry| entry.operation == ManagerOperation::Update);
    if updates.len() > MAX_UPDATERS {
        updates.sort_by(|a, b| a.time.cmp(&b.time).then_with(|| a.manager.cmp(&b.manager)));
        let newest = updates.split_off(updates.len() - (MAX_UPDATERS - 1));
        let mut fields = FieldSet::default();
        for entry in &updates {
            fields.add(entry.fields().into_owned());
        }
        if let Some(last) = updates.pop() {
            let version = last.api_version.into_owned();
            let merged =
                ManagerEntry::new(MERGED_MANAGER, ManagerOperation::Update, version, "", fields);
            others.push(merged.with_time(last.time));
        }
        updates = newest;
    }
    others.extend(updates);
    others
}
