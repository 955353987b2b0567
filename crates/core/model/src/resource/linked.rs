//! The built-in kinds whose Rust types are in a higher crate, so that changing them doesn't rebuild
//! everything that uses the model. The model has their [`Resource`]. Their crate supplies the
//! validation, with `inventory::submit!(LinkedType::of::<Stack>())`.

use serde_json::Value;

use super::{Resource, Strategy, Typed, typed};
use crate::object::TypedSlot;
use crate::validate::{BadValue, ErrorList};

/// The Rust type of such a kind. Only its validation is used: it can't set defaults.
pub struct LinkedType {
    kind: &'static str,
    strategy: &'static dyn Strategy,
}

impl LinkedType {
    #[must_use]
    pub const fn of<K: Typed>() -> Self {
        Self { kind: K::KIND, strategy: typed::<K>() }
    }
}

inventory::collect!(LinkedType);

/// The strategy of such a kind. A program without the kind's crate rejects all its objects.
pub(crate) struct LinkedStrategy {
    pub(crate) kind: &'static str,
}

impl LinkedStrategy {
    fn find(&self) -> Result<&'static dyn Strategy, BadValue> {
        let found = inventory::iter::<LinkedType>.into_iter().find(|one| one.kind == self.kind);
        let missing = || BadValue(format!("this program can't validate a {}", self.kind));
        found.map(|linked| linked.strategy).ok_or_else(missing)
    }
}

impl Strategy for LinkedStrategy {
    fn validate(
        &self,
        resource: &Resource,
        object: &Value,
        errors: &mut ErrorList,
    ) -> Result<TypedSlot, BadValue> {
        self.find()?.validate(resource, object, errors)
    }

    fn validate_update(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue> {
        self.find()?.validate_update(resource, new, old, errors)
    }

    fn validate_metadata(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue> {
        self.find()?.validate_metadata(resource, new, old, errors)
    }

    fn validate_types(&self, object: &Value) -> Result<(), BadValue> {
        self.find()?.validate_types(object)
    }

    fn unknown_fields(&self, object: &Value) -> Result<Vec<String>, BadValue> {
        self.find()?.unknown_fields(object)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::resource::STACKS;
    use crate::validate;

    #[test]
    fn a_kind_without_its_type_is_rejected() {
        let stack = json!({"metadata": {"name": "shop", "namespace": "default"}});
        let error = validate::create(STACKS, &stack).unwrap_err();
        assert!(error.to_string().contains("can't validate a Stack"), "{error}");
    }
}
