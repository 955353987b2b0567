//! [`Kind`]: how the objects of a resource are decoded, defaulted, merged and validated. A request
//! takes it once, so a definition that changes meanwhile does not mix two schemas.

use pontoon_crd::Findings;
use pontoon_model::managed_fields::MergeRules;
use pontoon_model::object::TypedSlot;
use pontoon_model::resource::Resource;
use pontoon_model::status::{Status, StatusCause};
use pontoon_model::validate::{FieldError, WrongType};
use serde_json::{Map, Value, json};

use crate::error::type_error;
use crate::options::{FieldValidation, Patch, WrittenPart};

/// The metadata that a Scale has of its object.
const METADATA: [&str; 5] = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];

/// What is particular to a kind in a write. The steps are in the order of a write.
pub(crate) trait Kind: Send + Sync {
    fn resource(&self) -> &'static Resource;

    /// 415 for a type of patch that the kind does not take.
    fn check_patch(&self, _patch: &Patch) -> Result<(), Status> {
        Ok(())
    }

    /// Whether an update must name the resourceVersion that it replaces.
    fn needs_resource_version(&self) -> bool {
        false
    }

    /// Whether a new status is stored as it is, so that the rest need not be decoded.
    fn has_plain_status(&self) -> bool {
        false
    }

    /// How lists and maps are merged and owned.
    fn merge_rules(&self) -> MergeRules<'_> {
        self.resource().into()
    }

    /// Checks the configuration of a server-side apply, and gives it the notation of `live`.
    fn check_applied(&self, _configuration: &mut Value, _live: &Value) -> Result<(), Status> {
        Ok(())
    }

    /// Brings what was sent into the form in which it is stored. Returns the paths of the unknown
    /// fields to report. `stored` is the object that a patch was applied to.
    fn decode(
        &self,
        object: &mut Value,
        stored: Option<&Value>,
        validation: FieldValidation,
    ) -> Result<Vec<String>, Status>;

    fn set_defaults(&self, _object: &mut Value) {}

    /// The version to write: `old` with the part of `new` that the write changes, and with
    /// defaults. `owners` are the `managedFields` as JSON.
    fn merge(
        &self,
        sub: WrittenPart,
        new: Value,
        old: &Value,
        owners: Option<&str>,
    ) -> Result<Value, Status>;

    /// Sets the fields of a new object that clients cannot choose.
    fn prepare_for_create(&self, _object: &mut Value) {}

    /// Whether an update is a new generation.
    fn is_new_generation(&self, _sub: WrittenPart, _new: &Value, _old: &Value) -> bool {
        false
    }

    /// Validates a new object, or a write to this part of `old`.
    fn validate(
        &self,
        sub: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Findings, Status>;

    /// [`Kind::validate`]; `None` if that would take more than a few milliseconds.
    fn validate_quickly(
        &self,
        sub: WrittenPart,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Option<Findings>, Status> {
        self.validate(sub, new, old).map(Some)
    }

    /// [`Kind::validate_quickly`] of a new object, with its typed value if that is worth keeping.
    fn validate_new(&self, new: &Value) -> Result<(Option<Findings>, TypedSlot), Status> {
        Ok((self.validate_quickly(WrittenPart::None, new, None)?, TypedSlot::default()))
    }

    /// What the object's Scale shows.
    fn replicas(&self, _object: &Value) -> Result<Replicas, Status> {
        Err(Status::no_such_path())
    }

    /// Sets the wanted number of replicas.
    fn set_replicas(&self, _object: &mut Value, _replicas: i64) -> Result<(), Status> {
        Err(Status::no_such_path())
    }
}

/// The content of a Scale.
pub(crate) struct Replicas {
    /// `None` for a custom object that lacks the field.
    pub(crate) wanted: Option<i64>,
    pub(crate) observed: i64,
    pub(crate) selector: String,
}

/// The result of a validation in `pontoon_model`.
pub(crate) fn findings(errors: Result<Vec<FieldError>, WrongType>) -> Result<Findings, Status> {
    let causes = errors.map_err(|e| type_error(&e))?.into_iter().map(StatusCause::from).collect();
    Ok(Findings { causes, warnings: Vec::new() })
}

/// The findings of two validations of one object.
pub(crate) fn both(mut first: Findings, second: Findings) -> Findings {
    first.causes.extend(second.causes);
    first.warnings.extend(second.warnings);
    first
}

/// The Scale of an object.
pub(crate) fn scale_of(kind: &dyn Kind, object: &Value) -> Result<Value, Status> {
    let Replicas { wanted, observed, selector } = kind.replicas(object)?;
    let member = |field: &str| Some((field.to_owned(), object["metadata"].get(field)?.clone()));
    let metadata: Map<String, Value> = METADATA.into_iter().filter_map(member).collect();
    let mut scale = json!({
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": metadata,
        "spec": wanted.map_or_else(|| json!({}), |replicas| json!({"replicas": replicas})),
        "status": {"replicas": observed},
    });
    if !selector.is_empty() {
        scale["status"]["selector"] = Value::String(selector);
    }
    Ok(scale)
}
