//! Kubernetes' `Table`, the response format of `kubectl get`.

use bytes::Bytes;
use jiff::Timestamp;
use pontoon_model::object::Object;
use pontoon_model::printer::Printer;
use pontoon_model::resource::Resource;
use serde_json::{Map, Value, json};

use crate::custom_version::CustomVersion;

/// How much of its object a row includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IncludeObject {
    None,
    Metadata,
    Object,
}

impl IncludeObject {
    /// Parses the parameter `includeObject`, by default `Metadata`; `None` for an unknown value.
    pub(crate) fn parse(text: Option<&str>) -> Option<IncludeObject> {
        match text {
            None | Some("Metadata") => Some(IncludeObject::Metadata),
            Some("None") => Some(IncludeObject::None),
            Some("Object") => Some(IncludeObject::Object),
            Some(_) => None,
        }
    }
}

/// Renders the objects of one resource as tables.
pub(crate) struct TablePrinter {
    printer: &'static Printer,
    /// Its columns replace those of the printer.
    custom: Option<CustomVersion>,
    /// The version of `meta.k8s.io` in which the client wants the table.
    version: &'static str,
    include: IncludeObject,
}

impl TablePrinter {
    pub(crate) fn new(
        resource: &'static Resource,
        custom: Option<CustomVersion>,
        version: &'static str,
        include: IncludeObject,
    ) -> TablePrinter {
        TablePrinter { printer: &resource.printer, custom, version, include }
    }

    /// A table of these objects with the list's metadata. Ages are relative to `now`.
    pub(crate) fn table(&self, objects: &[Object], meta: Value, now: Timestamp) -> Value {
        let mut table = self.table_without_columns(objects, meta, now);
        table["columnDefinitions"] = match &self.custom {
            Some(kind) => kind.version().column_definitions(),
            None => self.printer.definitions(),
        };
        table
    }

    /// A further table of a watch, without column definitions.
    pub(crate) fn table_without_columns(
        &self,
        objects: &[Object],
        meta: Value,
        now: Timestamp,
    ) -> Value {
        let rows: Vec<Value> = objects.iter().map(|object| self.row(object, now)).collect();
        json!({
            "kind": "Table",
            "apiVersion": format!("meta.k8s.io/{}", self.version),
            "metadata": meta,
            "columnDefinitions": null,
            "rows": rows,
        })
    }

    fn row(&self, object: &Object, now: Timestamp) -> Value {
        let value = match self.include {
            IncludeObject::Object => object.value(),
            // Clients of tables do not need `managedFields`, which would double the rows.
            IncludeObject::None | IncludeObject::Metadata => {
                object.value_and_managed_fields().map(|(value, _)| value)
            }
        };
        let value = value.unwrap_or_else(|_| json!({"metadata": {"name": object.meta.name}}));
        let cells = match &self.custom {
            Some(kind) => kind.version().cells(&value, now),
            None => (self.printer.cells)(&value, now),
        };
        let mut row = Map::new();
        row.insert("cells".to_owned(), Value::Array(cells));
        if let Some(conditions) = (self.printer.row_conditions)(&value) {
            row.insert("conditions".to_owned(), conditions);
        }
        match self.include {
            IncludeObject::None => {}
            IncludeObject::Metadata => {
                row.insert("object".to_owned(), partial(value, self.version));
            }
            IncludeObject::Object => {
                row.insert("object".to_owned(), value);
            }
        }
        Value::Object(row)
    }
}

/// An object as `PartialObjectMetadata`, which has only its metadata.
pub(crate) fn partial(mut object: Value, version: &str) -> Value {
    let meta = object.get_mut("metadata").map(Value::take).unwrap_or_default();
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": meta,
    })
}

/// The parts of the JSON of an object's [`partial`]. The object is not decoded, and its watchers
/// share the metadata.
pub(crate) fn partial_json(object: &Object, version: &str) -> [Bytes; 3] {
    let head = match version {
        "v1" => r#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1","metadata":"#,
        _ => r#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1beta1","metadata":"#,
    };
    [Bytes::from_static(head.as_bytes()), object.metadata_json(), Bytes::from_static(b"}")]
}

#[cfg(test)]
mod tests;
