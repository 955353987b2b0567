//! Reads the variables and the labels of a service's containers, which can also be in files.

use std::collections::BTreeMap;
use std::path::Path;

use super::ServiceContext;
use crate::dotenv::{VariableFile, VariableFormat};
use crate::error::{ComposeError, ComposeResult};
use crate::fields::{ComposeField, FieldReader};
use crate::variables::unset_notice;

/// Reads `env_file` and `environment`, which has precedence. A variable without a value gets that
/// of the shell. If the shell does not have it either, the variable is removed from those of the
/// image.
pub(super) fn read_environment(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Vec<String>> {
    let variables = &context.scope.loader.variables;
    let mut all = fields.read("environment", ComposeField::pairs)?.unwrap_or_default();
    for (name, value) in all.iter_mut().filter(|(_, value)| value.is_none()) {
        *value = variables.get(name).map(str::to_owned);
        let spent = context.scope.loader.budget.spend(value.as_ref().map_or(0, String::len));
        spent.map_err(|why| ComposeError::new(format!("the variable {name}: {why}")))?;
    }
    for (name, value) in read_files(fields.take("env_file"), &all, context)? {
        all.entry(name).or_insert(Some(value));
    }
    let mut lines: Vec<String> = all
        .into_iter()
        .map(|(name, value)| match value {
            Some(value) => format!("{name}={}", literal(&value)),
            None => name,
        })
        .collect();
    // As Docker's client does: the order is part of the specification.
    lines.sort();
    Ok(lines)
}

/// A value in which only Swarm's placeholders are replaced. Compose replaces none, so other braces
/// are meant for the program, such as those of a template for its messages.
fn literal(value: &str) -> String {
    let mut parts = value.split("{{");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_of = |object: &&str| part.trim_start().starts_with(*object);
        let is_placeholder = [".Service.", ".Node.", ".Task."].iter().any(is_of);
        text.push_str(if is_placeholder { "{{" } else { "{{\"{{\"}}" });
        text.push_str(part);
    }
    text
}

/// Reads `label_file` and `labels`, which has precedence.
pub(super) fn read_labels(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<BTreeMap<String, String>> {
    let mut labels = read_files(fields.take("label_file"), &BTreeMap::new(), context)?;
    labels.extend(fields.read("labels", ComposeField::labels)?.unwrap_or_default());
    Ok(labels)
}

/// Reads one file or a list of them. Their values can use the service's `own` variables.
fn read_files(
    field: Option<ComposeField<'_>>,
    own: &BTreeMap<String, Option<String>>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<BTreeMap<String, String>> {
    let Some(field) = field else { return Ok(BTreeMap::new()) };
    let (loader, mut read) = (context.scope.loader, VariableFile::default());
    for file in if field.node.text().is_some() { vec![field] } else { field.items()? } {
        let (path, is_required, format) = read_entry(&file)?;
        let path = loader.host_path(file.node.place.directory(), &path);
        if is_required || loader.exists(Path::new(&path)) {
            let result = loader.variable_file(Path::new(&path), format, own, &mut read);
            result.map_err(|error| file.error(error))?;
        }
        let unset = std::mem::take(&mut read.unset);
        context.notices.extend(unset.iter().map(|name| file.message(unset_notice(name))));
    }
    Ok(read.variables)
}

/// The path of a file, whether it must exist, and its format.
fn read_entry(file: &ComposeField<'_>) -> ComposeResult<(String, bool, VariableFormat)> {
    if let Some(path) = file.node.text() {
        return Ok((path.to_owned(), true, VariableFormat::Usual));
    }
    let mut fields = file.reader()?;
    let path = fields.read("path", ComposeField::text)?;
    let is_required = fields.read("required", ComposeField::flag)?.unwrap_or(true);
    let format = fields.read("format", |format| match format.text()?.as_str() {
        "raw" => Ok(VariableFormat::Raw),
        "" | ".env" => Ok(VariableFormat::Usual),
        _ => Err(format.error("must be raw, or be left out")),
    })?;
    fields.finish(&[], &mut Vec::new())?;
    let path = path.ok_or_else(|| file.error("needs the field `path`"))?;
    Ok((path, is_required, format.unwrap_or(VariableFormat::Usual)))
}
