//! The columns that `kubectl get` prints for a kind. As in Kubernetes, the server sends the table
//! with its cells.

mod age;
pub(crate) mod binding;
pub(crate) mod value;
pub(crate) mod workload;

use jiff::Timestamp;
use serde_json::{Value, json};

use value::text;

pub use age::since;
pub(crate) use age::span;

/// A column of the table.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    pub name: &'static str,
    /// `string`, `integer` or `boolean`.
    pub kind: &'static str,
    /// 0 for a column that is always printed, 1 for one that is printed with `-o wide`.
    pub priority: u8,
    pub description: &'static str,
}

/// A string column.
pub const fn string(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "string", priority: 0, description }
}

/// A string column for `-o wide`.
pub const fn wide(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "string", priority: 1, description }
}

/// An integer column.
pub const fn number(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "integer", priority: 0, description }
}

/// A boolean column.
pub const fn boolean(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "boolean", priority: 0, description }
}

/// The first column of every table.
pub const NAME: Column = string("Name", "Name, unique within its namespace.");

/// The age of the object, formatted by the server.
pub const AGE: Column = string("Age", "Time since the object was created.");

/// The columns of a kind, and how its cells are filled in.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    pub columns: &'static [Column],
    /// The cells of an object, one for each column. The timestamp is the current time, for ages.
    pub cells: fn(&Value, Timestamp) -> Vec<Value>,
    /// The `conditions` of the object's row in the `Table`. Only pods have any: clients can grey
    /// out completed ones.
    pub row_conditions: fn(&Value) -> Option<Value>,
}

impl Printer {
    /// The definitions of the columns, as in a `Table`.
    pub fn definitions(&self) -> Value {
        self.columns
            .iter()
            .map(|column| {
                json!({
                    "name": column.name,
                    "type": column.kind,
                    "format": if column.name == NAME.name { "name" } else { "" },
                    "description": column.description,
                    "priority": column.priority,
                })
            })
            .collect()
    }
}

/// The printer of kinds that define none.
pub const PLAIN: Printer = Printer {
    columns: &[NAME, string("Created At", "When the object was created.")],
    cells: |object, _| vec![name(object), text(object, "/metadata/creationTimestamp").into()],
    row_conditions: |_| None,
};

/// The cell of [`NAME`].
pub fn name(object: &Value) -> Value {
    text(object, "/metadata/name").into()
}

/// The cell of [`AGE`].
pub fn age(object: &Value, now: Timestamp) -> Value {
    since(text(object, "/metadata/creationTimestamp"), now).into()
}
