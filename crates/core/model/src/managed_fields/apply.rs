//! Server-side apply: merges a configuration into the live object. The applier owns the fields of
//! its configuration, alone or with others that want the same values.

use serde_json::{Value, json};

use super::changes::{FieldChanges, fields_of};
use super::entry::{self, ManagerEntry, ManagerOperation};
use super::field_set::FieldSet;
use super::last_applied;
use super::merge::{merge, without};
use super::path;
use super::schema::{MergeRules, Schema};
use super::update::{FieldManager, can_set, created_fields, drop_other_versions, without_unowned};
use crate::status::StatusCause;

/// The owner of all fields that were set when nobody kept `managedFields`.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// Further conflicts are only counted. One long key can be in the paths of all.
const MAX_CONFLICT_BYTES: usize = 1 << 20;

/// The live object.
#[derive(Clone, Copy, Debug)]
pub struct LiveObject<'l> {
    /// The object without `managedFields`; empty if it does not exist.
    pub object: &'l Value,
    /// Its `managedFields` as JSON.
    pub managed_fields: Option<&'l str>,
}

/// The result of an apply.
#[derive(Clone, Debug, PartialEq)]
pub struct AppliedObject {
    /// The merged object, without `managedFields`, defaults and validation.
    pub object: Value,
    /// Its `managedFields` as JSON.
    pub managed_fields: Option<String>,
}

/// Why a configuration cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The items of a list cannot be told apart.
    #[error("{0}")]
    Malformed(String),
    /// Others own fields to which the configuration gives other values.
    #[error("{message}")]
    Conflict { message: String, causes: Vec<StatusCause> },
}

/// The fields of another manager that an apply would change.
struct ManagerConflict {
    /// The manager as in messages.
    manager: String,
    fields: FieldSet,
}

/// Applies a configuration. With `force` it takes the fields of others that conflict.
///
/// # Errors
/// When the configuration is malformed, or conflicts with others and `force` is false.
pub fn apply<'r>(
    rules: impl Into<MergeRules<'r>>,
    writer: FieldManager<'_>,
    live: LiveObject<'_>,
    configuration: &Value,
    force: bool,
) -> Result<AppliedObject, ApplyError> {
    let rules = rules.into();
    let schema = rules.schema();
    schema.check_lists(configuration, &mut Vec::new()).map_err(ApplyError::Malformed)?;
    let mut entries = live.managed_fields.and_then(entry::parse).unwrap_or_default();
    drop_other_versions(rules, &mut entries);
    if entries.is_empty() {
        entries = unmanaged_entries(rules, writer, live.object);
    }
    let applied = fields_of(schema, configuration);
    let live = live.object;
    let application = Application { rules, schema, writer, live, configuration, applied };
    let mut object = application.merge(&entries);
    let changes = application.changes(&object);
    let mut conflicts = application.conflicts(&entries, &changes.set);
    if !force && !conflicts.is_empty() && last_applied::is_synchronized(writer.manager) {
        // What client-side apply has set belongs to the same configuration.
        let own = last_applied::fields(rules, live);
        conflicts.iter_mut().for_each(|conflict| {
            conflict.fields.remove(&own);
        });
        conflicts.retain(|conflict| !conflict.fields.is_empty());
    }
    if !force && !conflicts.is_empty() {
        return Err(conflict_error(&conflicts));
    }
    let managed_fields = entry::encode(application.change_owner(entries, &changes));
    if last_applied::is_synchronized(writer.manager) {
        last_applied::synchronize(&mut object, configuration);
    }
    Ok(AppliedObject { object, managed_fields })
}

/// The owners of an object that nobody has applied to: one of the object itself, and for a write to
/// the status one of that.
fn unmanaged_entries<'a>(
    rules: MergeRules<'_>,
    writer: FieldManager<'a>,
    live: &Value,
) -> Vec<ManagerEntry<'a>> {
    let entry = |subresource: &'a str, fields: FieldSet| {
        let (manager, operation) = (BEFORE_FIRST_APPLY, ManagerOperation::Update);
        let entry = ManagerEntry::new(
            manager,
            operation,
            rules.resource.api_version(),
            subresource,
            fields,
        );
        entry.with_time(Some(writer.now.to_owned()))
    };
    let fields = created_fields(rules, live, |field| can_set(rules, "", field));
    let mut entries = vec![entry("", fields)];
    if writer.subresource == "status" {
        let fields = created_fields(rules, live, |field| field == "status");
        entries.push(entry("status", fields));
    }
    entries
}

/// A configuration, what it is applied to, and by whom.
struct Application<'a> {
    rules: MergeRules<'a>,
    schema: Schema<'a>,
    writer: FieldManager<'a>,
    live: &'a Value,
    configuration: &'a Value,
    /// The fields of the configuration.
    applied: FieldSet,
}

impl<'a> Application<'a> {
    fn is_own(&self, entry: &ManagerEntry<'_>) -> bool {
        entry.is_of(self.writer.manager, ManagerOperation::Apply, self.writer.subresource)
    }

    fn can_set(&self, field: &str) -> bool {
        can_set(self.rules, self.writer.subresource, field)
    }

    /// The live object with the configuration, and without the fields that the applier has given
    /// up: those that it applied last time, but not now, and that nobody else owns.
    fn merge(&self, entries: &[ManagerEntry<'_>]) -> Value {
        let merged = merge(self.schema, self.live, self.configuration);
        let last = entries.iter().find(|entry| self.is_own(entry));
        let last = last.map(|entry| entry.fields().into_owned()).unwrap_or_default();
        if last.clone().without(&self.applied).is_empty() {
            return merged;
        }
        let mut owned = self.applied.clone();
        for entry in entries.iter().filter(|entry| !self.is_own(entry)) {
            owned.add(entry.fields().into_owned());
        }
        // Metadata stays, even if nobody owns any of it.
        let is_member = true;
        owned.insert(path::field("metadata"), is_member, FieldSet::default());
        prune(self.schema, &merged, last, owned)
    }

    /// The changes that the apply makes to the live object.
    fn changes(&self, merged: &Value) -> FieldChanges {
        let counts = |field: &str| self.can_set(field);
        let mut changes = FieldChanges::between(self.schema, self.live, merged, counts);
        // An applied null removes a field. To its other owners that is a change like any other.
        changes.set.add(changes.removed.common(&self.applied));
        changes
    }

    fn conflicts(&self, entries: &[ManagerEntry<'_>], changed: &FieldSet) -> Vec<ManagerConflict> {
        let others = entries.iter().filter(|entry| !self.is_own(entry));
        let conflicts = others.filter(|entry| entry.may_have_any(changed)).map(|entry| {
            ManagerConflict { manager: describe(entry), fields: entry.fields().common(changed) }
        });
        conflicts.filter(|conflict| !conflict.fields.is_empty()).collect()
    }

    /// Takes the changed fields from the others, and gives the applier those of its configuration.
    fn change_owner(
        &self,
        mut entries: Vec<ManagerEntry<'a>>,
        changes: &FieldChanges,
    ) -> Vec<ManagerEntry<'a>> {
        let last = entries.iter().position(|entry| self.is_own(entry));
        let last_time = last.and_then(|index| entries.swap_remove(index).time);
        for entry in &mut entries {
            entry.remove(&changes.set);
            entry.remove(&changes.removed);
        }
        let mut fields = self.applied.clone();
        fields.retain(|field| self.can_set(field));
        let FieldManager { manager, subresource, now } = self.writer;
        let (version, fields) = (self.rules.resource.api_version(), without_unowned(fields));
        let own = ManagerEntry::new(manager, ManagerOperation::Apply, version, subresource, fields);
        // An apply that changes nothing leaves the time of the last one that did.
        let time = last_time.filter(|_| changes.is_empty()).unwrap_or_else(|| now.to_owned());
        entries.push(own.with_time(Some(time)));
        entries
    }
}

/// Removes the fields in `last` with everything below them from an object, unless they are `owned`,
/// or contain such a field. A list item only stays if it is `owned` itself.
fn prune(schema: Schema<'_>, merged: &Value, last: FieldSet, owned: FieldSet) -> Value {
    let (last, owned) = (last.with_parents(), owned.with_parents());
    let fields = |value: &Value| fields_of(schema, value).with_parents();
    let all = fields(merged);
    // What would go with the fields in `last`, and belongs to nobody.
    let remaining = fields(&without(schema, merged, &last));
    let unowned = all.clone().without(&remaining).without(&owned);
    // Of that, only what was in `last` goes.
    let remaining = fields(&without(schema, merged, &unowned));
    let given_up = all.without(&remaining).common(&last);
    without(schema, merged, &given_up)
}

/// A manager as in Kubernetes' messages: `"hpa" with subresource "scale" using apps/v1`.
fn describe(entry: &ManagerEntry<'_>) -> String {
    let mut text = json!(entry.manager).to_string();
    if !entry.subresource.is_empty() {
        text.push_str(&format!(" with subresource {}", json!(entry.subresource)));
    }
    if entry.operation == ManagerOperation::Update {
        text.push_str(&format!(" using {}", entry.api_version));
    }
    text
}

fn conflict_error(conflicts: &[ManagerConflict]) -> ApplyError {
    let (mut causes, mut lines) = (Vec::new(), Vec::new());
    let (mut count, mut bytes) = (0, 0);
    for ManagerConflict { manager, fields } in conflicts {
        lines.push(format!("conflicts with {manager}:"));
        fields.each_path(&mut |elements| {
            count += 1;
            if bytes < MAX_CONFLICT_BYTES {
                let (field, message) =
                    (path::display(elements), format!("conflict with {manager}"));
                bytes += field.len() + message.len();
                lines.push(format!("- {field}"));
                causes.push(StatusCause {
                    reason: "FieldManagerConflict".to_owned(),
                    message,
                    field,
                });
            }
        });
    }
    let message = match causes.as_slice() {
        [only] if count == 1 => {
            format!("Apply failed with 1 conflict: {}: {}", only.message, only.field)
        }
        _ => format!("Apply failed with {count} conflicts: {}", lines.join("\n")),
    };
    ApplyError::Conflict { message, causes }
}
