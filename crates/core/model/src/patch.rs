//! Patches: JSON patch (RFC 6902), merge patch (RFC 7386) and Kubernetes' strategic merge patch.

mod json;
mod merge_keys;
mod strategic;

use serde_json::{Map, Value};

use crate::resource::Resource;

pub use merge_keys::{
    Atomic, CONDITIONS, KEY_DEFAULTS, ListType, MergeField, MergeStrategy, MergeType, OBJECT,
    OBJECT_META, PERSISTENT_VOLUME_CLAIM_SPEC, POD_SPEC, POD_STATUS, POD_TEMPLATE_SPEC,
};

/// Why a patch cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch is malformed.
    #[error("{0}")]
    Syntax(String),
    /// The patch does not fit the object: a test failed or a path does not exist.
    #[error("the server rejected our request due to an error in our request: {0}")]
    Apply(String),
    /// The result or the work would exceed a limit.
    #[error("{what} is limited to {limit}, the patch has {found}")]
    TooLarge { what: &'static str, limit: usize, found: usize },
}

/// Applies a JSON patch: all operations or none.
pub fn json(object: &mut Value, patch: &Value) -> Result<(), PatchError> {
    json::apply(object, patch)
}

/// Applies a merge patch.
pub fn merge(object: &mut Value, patch: &Value) -> Result<(), PatchError> {
    if !patch.is_object() {
        return Err(PatchError::Syntax("a merge patch must be a JSON object".to_owned()));
    }
    merge_value(object, patch);
    Ok(())
}

/// Unlike RFC 7386, Kubernetes also drops the null members of objects in lists.
fn merge_value(value: &mut Value, patch: &Value) {
    match (value, patch) {
        (Value::Object(members), Value::Object(changes)) => {
            for (name, change) in changes {
                match change {
                    Value::Null => drop(members.remove(name)),
                    _ => merge_value(members.entry(name).or_insert(Value::Null), change),
                }
            }
        }
        (value, patch) => *value = without_null_members(patch),
    }
}

fn without_null_members(value: &Value) -> Value {
    match value {
        Value::Object(members) => {
            let kept = members.iter().filter(|(_, member)| !member.is_null());
            Map::from_iter(kept.map(|(name, member)| (name.clone(), without_null_members(member))))
                .into()
        }
        Value::Array(items) => items.iter().map(without_null_members).collect(),
        scalar => scalar.clone(),
    }
}

/// Applies a strategic merge patch: lists are merged by the kind's merge keys, and `$patch`,
/// `$retainKeys`, `$setElementOrder/…` and `$deleteFromPrimitiveList/…` are supported.
pub fn strategic(resource: &Resource, object: &mut Value, patch: &Value) -> Result<(), PatchError> {
    strategic::apply(resource, object, patch)
}

#[cfg(test)]
mod tests;
