//! Takes the added databases out of `depends_on`, because every service waits for them anyway.

use std::collections::{BTreeMap, BTreeSet};

use super::overrides::{DatabaseOverride, fields_mut};
use crate::error::ComposeResult;
use crate::fields::ComposeField;
use crate::files::FileLoader;
use crate::reading::KeptCopies;
use crate::yaml::{YamlNode, YamlValue};

/// Call this once the `overrides` are taken out of the merged files.
///
/// In new files, any other undeclared name stays, and is an error later. Elsewhere it only gets a
/// notice: a stored version outlasts `db rm`, a preview may get its database later, and a client's
/// first look at the files doesn't know the databases.
pub(crate) fn drop_dependencies(
    root: &mut YamlNode,
    overrides: &BTreeMap<String, DatabaseOverride>,
    loader: &mut FileLoader<'_>,
) -> ComposeResult<()> {
    let Some(kept) = &loader.kept else { return Ok(()) };
    let Some(services) = fields_mut(root).and_then(|it| fields_mut(it.get_mut("services")?)) else {
        return Ok(());
    };
    let may_be_missing = matches!(kept.reading.copies, KeptCopies::Stored)
        || kept.is_preview
        || loader.fills_unset_variables;
    let declared = BTreeSet::from_iter(services.keys().cloned());

    for (service, node) in services {
        let Some(needed) = fields_mut(node).and_then(|it| it.get_mut("depends_on")) else {
            continue;
        };
        let field = ComposeField::new(format!("services.{service}.depends_on"), needed);
        let mut dropped = BTreeSet::new();
        for name in names(needed).into_iter().filter(|name| !declared.contains(name)) {
            let option = |key: &str| field.child(&name)?.child(key);
            if overrides.contains_key(&name) || kept.added_databases.contains(&name) {
                if let Some(restart) = option("restart")
                    && restart.flag()?
                {
                    return Err(
                        restart.error("is not supported for a database from `pontoon db add`")
                    );
                }
            } else if may_be_missing && option("required").map_or(Ok(true), |it| it.flag())? {
                loader.notices.push(format!(
                    "{}: {name} is ignored, because the stack has no such service or database",
                    field.place()
                ));
            } else {
                continue;
            }
            dropped.insert(name);
        }
        remove(needed, &dropped);
    }
    Ok(())
}

fn names(needed: &YamlNode) -> Vec<String> {
    match &needed.value {
        YamlValue::Map(map) => map.keys().cloned().collect(),
        YamlValue::List(items) => items.iter().filter_map(YamlNode::text).map(Into::into).collect(),
        YamlValue::Null | YamlValue::Text(_) => Vec::new(),
    }
}

fn remove(needed: &mut YamlNode, names: &BTreeSet<String>) {
    match &mut needed.value {
        YamlValue::Map(map) => map.retain(|name, _| !names.contains(name)),
        YamlValue::List(items) => items.retain(|it| it.text().is_none_or(|it| !names.contains(it))),
        YamlValue::Null | YamlValue::Text(_) => {}
    }
}
