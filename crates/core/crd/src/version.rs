//! A version of a custom kind, and what it does with objects.

use std::convert::identity;
use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use jiff::Timestamp;
use pontoon_cel::OBJECT_COST;
use pontoon_model::managed_fields::MergeRules;
use pontoon_model::resource::Resource;
use pontoon_model::validate::FieldPath;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::causes::Findings;
use crate::columns::Columns;
use crate::defaults;
use crate::metadata::BadMetadata;
use crate::openapi::{self, OpenApi};
use crate::prune::{Pruned, make_integers, prune};
use crate::scale::ScalePaths;
use crate::schema::{PRESERVE_UNKNOWN, Schema};
use crate::validate::Write;

/// A version of a custom kind. Until they are used, its schema and its columns are only slices of
/// the stored CRD.
pub struct Version {
    pub name: String,
    pub served: bool,
    /// Whether objects are written in this version.
    pub storage: bool,
    pub deprecated: bool,
    /// Whether it has the subresource `status`.
    pub has_status: bool,
    pub scale: Option<ScalePaths>,
    /// What field selectors support besides the name and the namespace, such as `spec.color`.
    pub selectable_fields: Vec<String>,
    pub(crate) deprecation_warning: Option<String>,
    has_defaults: bool,
    schema_json: Bytes,
    columns_json: Bytes,
    schema: OnceLock<Box<Schema>>,
    columns: OnceLock<Columns>,
}

/// An item of `spec.versions`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct StoredVersion<'j> {
    name: String,
    served: bool,
    storage: bool,
    deprecated: bool,
    deprecation_warning: Option<String>,
    #[serde(borrow)]
    schema: StoredSchema<'j>,
    subresources: Subresources,
    #[serde(borrow)]
    additional_printer_columns: Option<&'j RawValue>,
    selectable_fields: Vec<SelectableField>,
}

#[derive(Default, Deserialize)]
struct StoredSchema<'j> {
    #[serde(borrow, default, rename = "openAPIV3Schema")]
    json: Option<&'j RawValue>,
}

#[derive(Default, Deserialize)]
struct Subresources {
    status: Option<IgnoredAny>,
    scale: Option<ScalePaths>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SelectableField {
    json_path: String,
}

impl Version {
    /// `stored` was read from `crd`.
    pub(crate) fn new(stored: StoredVersion<'_>, crd: &Bytes) -> Self {
        let schema = stored.schema.json.map_or("", RawValue::get);
        let columns = stored.additional_printer_columns.map_or("", RawValue::get);
        let name = |field: SelectableField| field.json_path.trim_start_matches('.').to_owned();
        Self {
            name: stored.name,
            served: stored.served,
            storage: stored.storage,
            deprecated: stored.deprecated,
            has_status: stored.subresources.status.is_some(),
            scale: stored.subresources.scale,
            selectable_fields: stored.selectable_fields.into_iter().map(name).collect(),
            deprecation_warning: stored.deprecation_warning,
            has_defaults: schema.contains("\"default\""),
            schema_json: crd.slice_ref(schema.as_bytes()),
            columns_json: crd.slice_ref(columns.as_bytes()),
            schema: OnceLock::new(),
            columns: OnceLock::new(),
        }
    }

    /// Validation requires a schema. Should there be none, no field may get lost.
    fn schema_value(&self) -> Value {
        serde_json::from_slice(&self.schema_json)
            .unwrap_or_else(|_| json!({"type": "object", PRESERVE_UNKNOWN: true}))
    }

    fn schema(&self) -> &Schema {
        self.schema.get_or_init(|| Box::new(Schema::of_root(&self.schema_value())))
    }

    fn columns(&self) -> &Columns {
        let read =
            || Columns::read(&serde_json::from_slice(&self.columns_json).unwrap_or_default());
        self.columns.get_or_init(read)
    }

    /// False only if the schema has no defaults. This does not read the schema.
    pub fn has_defaults(&self) -> bool {
        self.has_defaults
    }

    fn pruned(&self, object: &mut Value) -> Pruned {
        prune(self.schema(), object, &FieldPath::WHOLE)
    }

    /// Removes unknown fields, and returns the paths of the first hundred. Also removes the nulls
    /// that are neither allowed nor replaced by a default, and cuts metadata to `ObjectMeta`.
    ///
    /// # Errors
    /// When the `apiVersion`, `kind` or `metadata` of the object, or of a resource embedded in it,
    /// has a value of the wrong type.
    pub fn prune(&self, object: &mut Value) -> Result<Vec<String>, BadMetadata> {
        let Pruned { unknown, malformed, .. } = self.pruned(object);
        malformed.map_or(Ok(unknown), Err)
    }

    /// The paths that [`Version::prune`] would return.
    pub fn unknown_fields(&self, object: &Value) -> Vec<String> {
        self.pruned(&mut object.clone()).unknown
    }

    /// Checks a configuration for server-side apply, in which nothing is pruned, and writes its
    /// numbers as stored objects have them.
    ///
    /// # Errors
    /// When it has an unknown field.
    pub fn check_applied(&self, configuration: &mut Value) -> Result<(), String> {
        make_integers(configuration);
        let unknown = self.unknown_fields(configuration);
        let errors: Vec<String> =
            unknown.iter().map(|path| format!(".{path}: field not declared in schema")).collect();
        match errors.as_slice() {
            [] => Ok(()),
            [only] => Err(only.clone()),
            _ => Err(format!("errors:\n  {}", errors.join("\n  "))),
        }
    }

    /// Sets the defaults of a pruned object. Returns whether there were any to set.
    pub fn set_defaults(&self, object: &mut Value) -> bool {
        self.has_defaults && defaults::set_defaults(self.schema(), object)
    }

    /// Prunes and defaults an object that was stored, perhaps under an older schema. Malformed
    /// metadata is dropped. Returns whether the object has changed.
    pub fn prepare_stored(&self, object: &mut Value) -> bool {
        let was_pruned = self.pruned(object).has_changed;
        self.set_defaults(object) || was_pruned
    }

    /// Validates a new object or an update, after pruning and defaults. The object's own metadata
    /// is checked only against the schema.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Findings {
        self.write(new, old, false).check(OBJECT_COST).unwrap_or_else(identity)
    }

    /// Validates a write to `/status`. `new` is the old object with the new status.
    pub fn validate_status(&self, new: &Value, old: &Value) -> Findings {
        self.write(new, Some(old), true).check(OBJECT_COST).unwrap_or_else(identity)
    }

    /// Validates a write to the object or to its status if that costs less than `cost`, in the
    /// units of CEL, and needs no pattern or rule that is not compiled yet. The caller can then
    /// move only the expensive ones to another thread.
    pub fn validate_within(
        &self,
        new: &Value,
        old: Option<&Value>,
        is_status: bool,
        cost: u64,
    ) -> Option<Findings> {
        let write = Write { may_compile: false, ..self.write(new, old, is_status) };
        write.check(cost.min(OBJECT_COST)).ok()
    }

    fn write<'w>(&'w self, new: &'w Value, old: Option<&'w Value>, is_status: bool) -> Write<'w> {
        Write {
            schema: self.schema(),
            scale: self.scale.as_ref(),
            new,
            old,
            is_status,
            may_compile: true,
        }
    }

    /// The value of a selectable field; empty if the object does not have it.
    pub fn field(&self, object: &Value, name: &str) -> String {
        match name.split('.').fold(object, |value, name| &value[name]) {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        }
    }

    /// The `columnDefinitions` of a `Table`.
    pub fn column_definitions(&self) -> Value {
        self.columns().definitions()
    }

    /// The cells of an object, one for each column.
    pub fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        self.columns().cells(object, now)
    }

    /// What an object has at the path of a column, whatever its type. The name, at 0, has no path.
    pub fn column_value<'v>(&self, position: usize, object: &'v Value) -> Option<&'v Value> {
        self.columns().value(position, object)
    }

    /// How server-side apply merges the objects. `resource` has the names of this version.
    pub fn merge_rules<'r>(&'r self, resource: &'r Resource) -> MergeRules<'r> {
        MergeRules::custom(resource, self.schema())
    }

    /// The published schema of the kind, without its group, version and kind. It refers to that of
    /// `ObjectMeta`. Nothing of it is kept.
    pub fn openapi(&self, form: OpenApi) -> Value {
        let mut schema = openapi::publish(self.schema_value(), form);
        if !self.selectable_fields.is_empty() {
            let fields = self.selectable_fields.iter().map(|name| json!({"fieldPath": name}));
            schema["x-kubernetes-selectable-fields"] = fields.collect();
        }
        schema
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
