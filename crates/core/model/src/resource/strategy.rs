//! The behaviour of a kind in the API server: defaulting, validation, graceful deletion. It
//! corresponds to kube-apiserver's registry strategies.

use std::marker::PhantomData;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;
use serde_json::Value;

use super::{Resource, Typed};
use crate::object::TypedSlot;
use crate::validate::{BadValue, ErrorList, FieldPath, meta, read, read_with, unknown_members};

/// The behaviour of a kind. Kinds with a Rust type implement [`Typed`] instead.
///
/// Validation adds the fields with invalid values to `errors`. It fails with a [`BadValue`] if a
/// field has the wrong type: the object cannot be decoded, so nothing else can be validated.
pub trait Strategy: Sync {
    /// Sets the defaults of an object. Values of the wrong type are left to validation.
    fn set_defaults(&self, _object: &mut Value) {}

    /// Sets the fields of a new object that clients cannot choose, such as its first status.
    fn prepare_for_create(&self, _object: &mut Value) {}

    /// Restores the fields that clients cannot change: `new` gets their values from `old`.
    fn prepare_for_update(&self, _new: &mut Value, _old: &Value) {}

    /// Restores the parts of the status that the cluster has written, and of which a component that
    /// writes the status may not know yet.
    fn prepare_for_status_update(&self, _new: &mut Value, _old: &Value) {}

    /// Whether the object has ended for good, as a pod does: it needs no resources any more.
    fn has_ended(&self, _object: &Value) -> bool {
        false
    }

    /// The grace period of a deletion in seconds: the time that a node gets to stop the pod. With 0
    /// the object is removed at once. `requested` is the client's `gracePeriodSeconds`.
    fn grace_period(&self, _object: &Value, _requested: Option<i64>) -> i64 {
        0
    }

    /// Validates a new object after defaulting. Returns the typed value of a pod or a workload.
    fn validate(
        &self,
        resource: &Resource,
        object: &Value,
        errors: &mut ErrorList,
    ) -> Result<TypedSlot, BadValue>;

    /// Validates the updated object, and that the update changes nothing immutable.
    fn validate_update(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue>;

    /// Validates only the types and the metadata of an updated object.
    fn validate_metadata(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue>;

    /// Validates only that the object can be decoded.
    fn validate_types(&self, object: &Value) -> Result<(), BadValue>;

    /// The paths of unknown fields in an object.
    fn unknown_fields(&self, object: &Value) -> Result<Vec<String>, BadValue>;
}

/// The strategy of kinds without a Rust type: only metadata is validated.
pub struct Untyped;

impl Untyped {
    fn metadata(object: &Value) -> Result<ObjectMeta, BadValue> {
        #[derive(Deserialize)]
        struct WithMetadata {
            #[serde(default)]
            metadata: ObjectMeta,
        }
        read_with(object, |object| WithMetadata::deserialize(object)).map(|object| object.metadata)
    }
}

impl Strategy for Untyped {
    fn validate(
        &self,
        resource: &Resource,
        object: &Value,
        errors: &mut ErrorList,
    ) -> Result<TypedSlot, BadValue> {
        meta::check(resource, &Self::metadata(object)?, errors);
        Ok(TypedSlot::default())
    }

    fn validate_update(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue> {
        self.validate_metadata(resource, new, old, errors)
    }

    fn validate_metadata(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue> {
        let (new, old) = (Self::metadata(new)?, Self::metadata(old)?);
        meta::check_update(resource, &new, &old, errors);
        Ok(())
    }

    fn validate_types(&self, object: &Value) -> Result<(), BadValue> {
        Self::metadata(object).map(drop)
    }

    fn unknown_fields(&self, object: &Value) -> Result<Vec<String>, BadValue> {
        let Some(given) = object.get("metadata") else { return Ok(Vec::new()) };
        let known = serde_json::to_vec(&Self::metadata(object)?).unwrap_or_default();
        Ok(unknown_members(given, &known, &FieldPath::root("metadata")))
    }
}

/// The strategy of a kind with a Rust type, which calls the functions of [`Typed`].
struct TypedStrategy<K>(PhantomData<fn() -> K>);

/// The strategy of the kind with this Rust type.
pub(crate) const fn typed<K: Typed>() -> &'static dyn Strategy {
    const { &TypedStrategy::<K>(PhantomData) }
}

impl<K: Typed> Strategy for TypedStrategy<K> {
    fn set_defaults(&self, object: &mut Value) {
        K::set_defaults(object);
    }

    fn prepare_for_create(&self, object: &mut Value) {
        K::prepare_for_create(object);
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value) {
        K::prepare_for_update(new, old);
        if K::RESOURCE.pod_spec.is_some()
            && let (Some(new), Some(old)) = (new.get_mut("spec"), old.get("spec"))
        {
            crate::defaults::keep_zero_values(new, old);
        }
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value) {
        K::prepare_for_status_update(new, old);
    }

    fn has_ended(&self, object: &Value) -> bool {
        K::has_ended(object)
    }

    fn grace_period(&self, object: &Value, requested: Option<i64>) -> i64 {
        K::grace_period(object, requested)
    }

    fn validate(
        &self,
        resource: &Resource,
        object: &Value,
        errors: &mut ErrorList,
    ) -> Result<TypedSlot, BadValue> {
        let object: K = read(object)?;
        meta::check(resource, object.metadata(), errors);
        object.validate(errors);
        object.validate_new(errors);
        // Caches decode little or nothing of most other kinds.
        Ok(if K::RESOURCE.pod_spec.is_some() {
            TypedSlot::new(object)
        } else {
            TypedSlot::default()
        })
    }

    fn validate_update(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue> {
        let (new, old): (K, K) = (read(new)?, read(old)?);
        meta::check_update(resource, new.metadata(), old.metadata(), errors);
        new.validate(errors);
        new.validate_update(&old, errors);
        Ok(())
    }

    fn validate_metadata(
        &self,
        resource: &Resource,
        new: &Value,
        old: &Value,
        errors: &mut ErrorList,
    ) -> Result<(), BadValue> {
        let new: K = read(new)?;
        meta::check_update(resource, new.metadata(), &Untyped::metadata(old)?, errors);
        Ok(())
    }

    fn validate_types(&self, object: &Value) -> Result<(), BadValue> {
        read::<K>(object).map(drop)
    }

    fn unknown_fields(&self, object: &Value) -> Result<Vec<String>, BadValue> {
        let known = read::<K>(object)?.to_json_text();
        Ok(unknown_members(object, known.get().as_bytes(), &FieldPath::WHOLE))
    }
}
