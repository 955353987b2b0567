//! The fields of a custom resource that its subresource `/scale` reads and writes.

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::causes::Causes;

/// Where an object has the fields of a Scale. Each path is like `.spec.replicas`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ScalePaths {
    #[serde(rename = "specReplicasPath")]
    pub spec_replicas: String,
    #[serde(rename = "statusReplicasPath")]
    pub status_replicas: String,
    #[serde(rename = "labelSelectorPath")]
    pub label_selector: Option<String>,
}

/// The fields of a Scale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScaleValues {
    /// `None` if the object does not have the field.
    pub replicas: Option<i64>,
    pub status_replicas: i64,
    pub selector: String,
}

impl ScalePaths {
    /// # Errors
    /// When a field has the wrong type.
    pub fn read(&self, object: &Value) -> Result<ScaleValues, String> {
        Ok(ScaleValues {
            replicas: integer(object, &self.spec_replicas)?,
            status_replicas: integer(object, &self.status_replicas)?.unwrap_or_default(),
            selector: self.selector(object)?.unwrap_or_default().to_owned(),
        })
    }

    /// Sets the number of replicas, and adds the objects that lead to it.
    ///
    /// # Errors
    /// When one of those is something else.
    pub fn set_replicas(&self, object: &mut Value, replicas: i64) -> Result<(), String> {
        let path = &self.spec_replicas;
        let mut value = object;
        for name in steps(path).take(MAX_STEPS) {
            if value.is_null() {
                *value = Value::Object(Map::new());
            }
            let members = value.as_object_mut();
            let members = members.ok_or_else(|| format!("{path} is not inside of objects"))?;
            value = members.entry(name).or_insert(Value::Null);
        }
        *value = replicas.into();
        Ok(())
    }

    pub(crate) fn check_spec(&self, object: &Value, causes: &mut Causes) {
        check_replicas(object, &self.spec_replicas, causes);
    }

    pub(crate) fn check_status(&self, object: &Value, causes: &mut Causes) {
        check_replicas(object, &self.status_replicas, causes);
        if let (Some(path), Err(why)) = (&self.label_selector, self.selector(object)) {
            causes.invalid(path, "", &why);
        }
    }

    fn selector<'v>(&self, object: &'v Value) -> Result<Option<&'v str>, String> {
        let Some(path) = self.label_selector.as_deref().filter(|path| !path.is_empty()) else {
            return Ok(None);
        };
        let text = |value: &'v Value| value.as_str().ok_or_else(|| mismatch(path, value, "string"));
        find(object, path)?.map(text).transpose()
    }
}

/// The most fields in a path. Writing the replicas nests objects that deep.
pub(crate) const MAX_STEPS: usize = 64;

pub(crate) fn steps(path: &str) -> impl Iterator<Item = &str> {
    path.strip_prefix('.').unwrap_or(path).split('.')
}

fn find<'v>(object: &'v Value, path: &str) -> Result<Option<&'v Value>, String> {
    let (mut value, mut end) = (object, 0);
    for name in steps(path) {
        end += 1 + name.len();
        match value {
            Value::Object(members) if members.contains_key(name) => value = &members[name],
            Value::Object(_) | Value::Null => return Ok(None),
            _ => return Err(mismatch(path.get(..end).unwrap_or(path), value, GO_MAP)),
        }
    }
    Ok(Some(value))
}

fn integer(object: &Value, path: &str) -> Result<Option<i64>, String> {
    let integer = |value: &Value| value.as_i64().ok_or_else(|| mismatch(path, value, "int64"));
    find(object, path)?.map(integer).transpose()
}

const GO_MAP: &str = "map[string]interface{}";

fn mismatch(path: &str, value: &Value, expected: &str) -> String {
    let (text, found) = match value {
        Value::Null => ("<nil>".to_owned(), "<nil>"),
        Value::Bool(_) => (value.to_string(), "bool"),
        Value::Number(_) => (value.to_string(), if value.is_i64() { "int64" } else { "float64" }),
        Value::String(text) => (text.clone(), "string"),
        Value::Array(_) => ("[...]".to_owned(), "[]interface {}"),
        Value::Object(_) => ("map[...]".to_owned(), "map[string]interface {}"),
    };
    format!("{path} accessor error: {text} is of the type {found}, expected {expected}")
}

fn check_replicas(object: &Value, path: &str, causes: &mut Causes) {
    match integer(object, path) {
        Err(why) => causes.invalid(path, 0_i64, &why),
        Ok(Some(count @ ..0)) => causes.invalid(path, count, "should be a non-negative integer"),
        Ok(Some(count)) if i32::try_from(count).is_err() => {
            causes.invalid(path, count, &format!("should be less than or equal to {}", i32::MAX));
        }
        Ok(_) => {}
    }
}
