//! The table that `kubectl get` prints for a custom resource.

use jiff::Timestamp;
use pontoon_model::printer::{self, AGE, NAME};
use serde_json::{Value, json};

use crate::causes::{Shown, go_json};
use crate::json::{list, text};
use crate::json_path::JsonPath;

/// The columns after the name.
#[derive(Debug)]
pub(crate) struct Columns(Vec<Column>);

#[derive(Debug)]
struct Column {
    /// As in a `Table`.
    definition: Value,
    /// `None` if it is malformed. The cells are empty then.
    path: Option<JsonPath>,
}

impl Columns {
    /// Reads `additionalPrinterColumns`. Without any, the table has the age.
    pub(crate) fn read(columns: &Value) -> Self {
        let age = [json!({
            "name": AGE.name,
            "type": "date",
            "description": AGE.description,
            "jsonPath": ".metadata.creationTimestamp",
        })];
        let columns = Some(list(columns)).filter(|all| !all.is_empty()).unwrap_or(&age);
        Self(columns.iter().map(Column::read).collect())
    }

    pub(crate) fn definitions(&self) -> Value {
        let name = json!({
            "name": NAME.name,
            "type": NAME.kind,
            "format": "name",
            "description": NAME.description,
            "priority": 0,
        });
        [name].into_iter().chain(self.0.iter().map(|column| column.definition.clone())).collect()
    }

    pub(crate) fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let cells = self.0.iter().map(|column| column.cell(object, now).unwrap_or_default());
        [printer::name(object)].into_iter().chain(cells).collect()
    }

    pub(crate) fn value<'v>(&self, position: usize, object: &'v Value) -> Option<&'v Value> {
        self.0.get(position.checked_sub(1)?)?.path.as_ref()?.first(object)
    }
}

impl Column {
    fn read(column: &Value) -> Self {
        let path = text(&column["jsonPath"]);
        let description = match text(&column["description"]) {
            "" => format!("Custom resource definition column (in JSONPath format): {path}"),
            description => description.to_owned(),
        };
        let definition = json!({
            "name": text(&column["name"]),
            "type": text(&column["type"]),
            "format": text(&column["format"]),
            "description": description,
            "priority": column["priority"].as_i64().unwrap_or_default(),
        });
        Self { definition, path: JsonPath::parse(path) }
    }

    fn cell(&self, object: &Value, now: Timestamp) -> Option<Value> {
        let value = self.path.as_ref()?.first(object)?;
        Some(match (text(&self.definition["type"]), value) {
            ("string", Value::Null) => "<no value>".into(),
            ("string", Value::Array(_) | Value::Object(_)) => go_json(value.to_string()).into(),
            ("string", Value::Number(_) | Value::Bool(_)) => value.show().into(),
            ("string", _) | ("boolean", Value::Bool(_)) | ("number", Value::Number(_)) => {
                value.clone()
            }
            ("integer", _) => value.as_i64().or_else(|| Some(value.as_f64()? as i64))?.into(),
            ("date", Value::String(time))
                if time.is_empty() || time.parse::<Timestamp>().is_ok() =>
            {
                printer::since(time, now).into()
            }
            ("date", Value::String(_)) => "<invalid>".into(),
            _ => return None,
        })
    }
}
