//! A service without an image in a stack's files, which changes the added database with its name.
//!
//! Only resources and server settings can change. The image, the volume and the passwords belong to
//! the data, so a rollback of the files must not touch them.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_stack_types::{DatabaseConfig, StackVersion};
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::error::{ComposeError, ComposeResult};
use crate::fields::{ComposeField, FieldReader};
use crate::yaml::{YamlMap, YamlNode, YamlValue};

const OTHER_FIELD: &str = "can't be set for a database from `pontoon db add`; you can set \
    mem_limit, mem_reservation, cpus, shm_size and deploy.resources, and server settings in x-settings";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DatabaseOverride {
    /// Its file, line and path.
    pub place: String,
    pub config: DatabaseConfig,
    /// The other fields of the generated service, with valid values.
    pub fields: BTreeMap<String, String>,
}

/// The names of a version's added databases.
pub(crate) fn added_names(version: &StackVersion) -> BTreeSet<String> {
    let records = version.controls.databases.iter();
    records.filter(|(_, record)| record.added.is_some()).map(|(name, _)| name.clone()).collect()
}

/// Takes these services out of the merged files. That doesn't depend on the `added` databases, so a
/// stored version stays valid after `db rm`. They only decide which error a mistake gets.
pub(crate) fn take_overrides(
    root: &mut YamlNode,
    added: &BTreeSet<String>,
) -> ComposeResult<BTreeMap<String, DatabaseOverride>> {
    let mut overrides = BTreeMap::new();
    let Some(services) = fields_mut(root).and_then(|it| fields_mut(it.get_mut("services")?)) else {
        return Ok(overrides);
    };
    for (name, node) in &*services {
        let field = ComposeField::new(format!("services.{name}"), node);
        if field.child("image").is_some() || field.child("build").is_some() {
            continue;
        }
        match read(&field) {
            Ok(found) => drop(overrides.insert(name.clone(), found)),
            Err(error) if added.contains(name) => return Err(error),
            Err(_) => {}
        }
    }

    services.retain(|name, _| !overrides.contains_key(name));
    if let Some(only) = overrides.values().next().filter(|_| services.is_empty()) {
        return Err(ComposeError::new(format!(
            "{}: has no image, and neither has any other service; to only change a database, use \
             `pontoon db set`",
            only.place
        )));
    }
    Ok(overrides)
}

pub(super) fn fields_mut(node: &mut YamlNode) -> Option<&mut YamlMap> {
    match &mut node.value {
        YamlValue::Map(map) => Some(map),
        _ => None,
    }
}

fn read(service: &ComposeField<'_>) -> ComposeResult<DatabaseOverride> {
    let mut fields = service.reader()?;
    let mut deploy: FieldReader<'_> = fields.value("deploy", ComposeField::reader)?;
    let mut resources: FieldReader<'_> = deploy.value("resources", ComposeField::reader)?;
    let mut limits: FieldReader<'_> = resources.value("limits", ComposeField::reader)?;
    let mut reserved: FieldReader<'_> = resources.value("reservations", ComposeField::reader)?;

    let mut found = DatabaseOverride::default();
    found.config.settings = fields.value("x-settings", ComposeField::labels)?;
    if let Some(field) = limits.take("memory").or(fields.take("mem_limit")) {
        found.config.memory_bytes = u64::try_from(field.bytes()?).ok().filter(|bytes| *bytes > 0);
    }
    if let Some(field) = reserved.take("memory").or(fields.take("mem_reservation")) {
        found.fields.insert("mem_reservation".to_owned(), field.bytes()?.to_string());
    }
    if let Some(field) = fields.take("shm_size") {
        found.fields.insert("shm_size".to_owned(), field.bytes()?.to_string());
    }
    if let Some(field) = limits.take("cpus").or(fields.take("cpus")) {
        field.cpus()?;
        found.fields.insert("cpus".to_owned(), field.text()?);
    }
    // Other extensions are ignored, which would hide a misspelling.
    let is_misspelled = |name: &str| name.starts_with("x-s") && name != "x-settings";
    if let Some((_, field)) = service.entries()?.iter().find(|(name, _)| is_misspelled(name)) {
        return Err(field.error(OTHER_FIELD));
    }
    for rest in [fields, deploy, resources, limits, reserved] {
        rest.refuse_others(OTHER_FIELD)?;
    }

    if found == DatabaseOverride::default() {
        return Err(service.error("sets nothing; add mem_limit or x-settings, or remove it"));
    }
    found.place = service.place();
    Ok(found)
}

impl App {
    /// A message for each override whose database this version lacks.
    pub(super) fn unused_overrides(&self, version: &StackVersion) -> Vec<String> {
        let added = added_names(version);
        let unused = self.database_overrides.iter().filter(|(name, _)| !added.contains(*name));
        let message = |(name, unused): (&String, &DatabaseOverride)| {
            format!(
                "{}: needs the field `image`, or a database from `pontoon db add ENGINE --name \
                 {name}`",
                unused.place
            )
        };
        unused.map(message).collect()
    }

    /// In new files, an unused override is a mistake. A preview may get its database later.
    pub(crate) fn check_overrides(&self, version: &StackVersion) -> ComposeResult<()> {
        let unused = self.unused_overrides(version).pop().filter(|_| version.preview.is_none());
        unused.map_or(Ok(()), |message| Err(ComposeError::new(message)))
    }
}
