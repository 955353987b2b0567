//! The rows of the lists `kinds` and `custom`. Objects are read as they are stored, so that no
//! conversion webhook is needed.

use std::sync::{Arc, OnceLock};

use pontoon_cache::{CachedObject, Key};
use pontoon_crd::{Definition, Version};
use pontoon_diagnosis::custom::{self, Condition};
use pontoon_diagnosis::words::cut;
use pontoon_diagnosis::{Cause, Finding, Show, Sight, State};
use pontoon_model::object::Meta;
use pontoon_model::resource::{self, CUSTOM_RESOURCE_DEFINITIONS, compare_versions};
use pontoon_model::text::cut_at;
use serde_json::Value;

use crate::fields::{Column, CustomFields, Fields, KindFields, Owner};
use crate::row::{List, Row};
use crate::words::{ITEMS_MAX, items};

/// The most bytes of the conditions in a row.
const SHOWN_BYTES_MAX: usize = 8 << 10;
/// The kind of the rows of `kinds`.
pub const KIND: &str = "Kind";
const COLUMNS_MAX: usize = 24;
/// The most characters of a cell, and of its title.
const CELL_MAX: usize = 300;

/// A definition that is established, and serves a version.
#[derive(Debug)]
pub struct ServedKind {
    /// With its group, as in `Certificate.cert-manager.io`. No built-in kind has a dot.
    pub name: String,
    pub definition: Arc<Definition>,
    /// The position of the version that the dashboard uses.
    version: usize,
    columns: OnceLock<Vec<(usize, Column)>>,
}

impl ServedKind {
    pub fn of(entry: &CachedObject) -> Option<Self> {
        let definition = Arc::clone(entry.definition().filter(|one| one.is_established())?);
        let served = definition.versions.iter().enumerate().filter(|(_, one)| one.served);
        // Without a webhook, all versions have the same fields.
        let needs_webhook = |one: &Version| definition.conversion.is_some() && !one.storage;
        let (version, _) = served.min_by(|(_, a), (_, b)| {
            needs_webhook(a).cmp(&needs_webhook(b)).then(compare_versions(&a.name, &b.name))
        })?;
        let name = format!("{}.{}", definition.accepted_names.kind, definition.group);
        Some(Self { name, definition, version, columns: OnceLock::new() })
    }

    pub fn plural(&self) -> &str {
        &self.definition.accepted_names.plural
    }

    fn version(&self) -> &Version {
        &self.definition.versions[self.version]
    }

    /// With their positions among those of `kubectl get`. Every row has a name and an age anyway.
    fn columns(&self) -> &[(usize, Column)] {
        self.columns.get_or_init(|| self.read_columns())
    }

    fn read_columns(&self) -> Vec<(usize, Column)> {
        let all = self.version().column_definitions();
        let all = all.as_array().into_iter().flatten().map(|column| {
            let text = |field: &str| cut_at(column[field].as_str().unwrap_or_default(), CELL_MAX);
            Column { name: text("name"), kind: text("type"), wide: column["priority"] != 0 }
        });
        let is_age = |one: &Column| one.kind == "date" && one.name.eq_ignore_ascii_case("age");
        all.enumerate().skip(1).filter(|(_, one)| !is_age(one)).take(COLUMNS_MAX).collect()
    }

    /// Its own row.
    pub fn row(&self, objects: usize, has_columns: bool) -> Arc<Row> {
        let (definition, names) = (&self.definition, &self.definition.accepted_names);
        let columns = has_columns.then(|| self.columns()).into_iter().flatten();
        let fields = Fields::Kind(Box::new(KindFields {
            definition: definition.name.clone(),
            group: definition.group.clone(),
            version: self.version().name.clone(),
            short_names: items(&names.short_names),
            namespaced: definition.namespaced,
            objects,
            columns: columns.map(|(_, column)| column.clone()).collect(),
        }));
        let key = Key::new(CUSTOM_RESOURCE_DEFINITIONS, None, &self.name);
        let status = if definition.is_terminating { "Terminating" } else { "" };
        let mut row = Row::new(List::Kinds, &key, status, fields).titled(Some(names.kind.clone()));
        (row.kind, row.needs) = (KIND.into(), Sight::NONE);
        let waits = || Finding::new(State::Pending, Show::Yaml, Cause::KindInUse);
        row.finish(Vec::from_iter(definition.is_terminating.then(waits)))
    }

    /// The row of one of its objects. Whoever asks for it has checked the user's permissions.
    pub fn row_of(&self, entry: &CachedObject) -> Option<Arc<Row>> {
        let (version, meta) = (self.version(), entry.meta());
        let (mut object, _) = entry.object.value_and_managed_fields().ok()?;
        version.prepare_stored(&mut object);
        let cells = self.columns().iter();
        let cells = cells.map(|(at, _)| version.column_value(*at, &object).map(cell));
        let conditions = custom::read(&object["status"]);
        let (status, finding) =
            custom::verdict(meta, &object["status"], &conditions, version.has_status);
        let fields = Fields::Custom(Box::new(CustomFields {
            version: version.name.clone(),
            plural: self.plural().to_owned(),
            cells: cells.map(Option::unwrap_or_default).collect(),
            conditions: shown(conditions),
            owner: owner(meta),
        }));
        let mut row = Row::new(List::Custom, &Key::of(&entry.object), &status, fields);
        (row.kind, row.needs) = (self.name.clone().into(), Sight::NONE);
        Some(row.part(&self.definition.group).created(meta).finish(Vec::from_iter(finding)))
    }
}

/// The conditions that a row has room for.
fn shown(conditions: Vec<Condition>) -> Vec<Condition> {
    let mut bytes = 0;
    let fits = |one: &Condition| {
        bytes += serde_json::to_vec(one).map_or(0, |json| json.len());
        bytes <= SHOWN_BYTES_MAX
    };
    conditions.into_iter().take(ITEMS_MAX).take_while(fits).collect()
}

fn cell(value: &Value) -> Value {
    match value {
        Value::Null | Value::Number(_) => value.clone(),
        Value::String(text) => cut_at(text, CELL_MAX).into(),
        _ => {
            // Printing fails when the buffer is full, which is after more characters than a cell's.
            let mut printed = std::io::Cursor::new([0; 4 * (CELL_MAX + 1)]);
            serde_json::to_writer(&mut printed, value).ok();
            let start = &printed.get_ref()[..printed.position() as usize];
            cut_at(&String::from_utf8_lossy(start), CELL_MAX).into()
        }
    }
}

/// An object's controller, or else its first owner.
pub fn owner(meta: &Meta) -> Option<Owner> {
    let owner = meta.controller().or(meta.owner_references.first())?;
    let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
    let is_built_in = resource::ALL.iter().any(|one| one.kind == owner.kind && one.group == group);
    let kind = if is_built_in { owner.kind.clone() } else { format!("{}.{group}", owner.kind) };
    Some(Owner { kind: cut(&kind), name: cut(&owner.name) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{CELL_MAX, cell, cut_at};

    #[test]
    fn a_cell_has_the_start_of_its_value() {
        for value in
            [json!(true), json!({"a": [1]}), json!(vec![0; 9999]), json!(["🦀".repeat(999)])]
        {
            assert_eq!(cell(&value), cut_at(&value.to_string(), CELL_MAX));
        }
    }
}
