//! Reads the variables and the labels of a service's containers, which can also be in files.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::Path;

use super::ServiceContext;
use crate::dotenv::{VariableFile, VariableFormat};
use crate::error::{ComposeError, ComposeResult};
use crate::fields::{ComposeField, FieldReader};
use crate::files::KeptProject;
use crate::short::pair;
use crate::variables::unset_notice;

/// Reads `env_file` and `environment`, which has precedence. A variable without a value gets that
/// of the shell. If the shell does not have it either, the variable is removed from those of the
/// image.
pub(super) fn read_environment(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Vec<String>> {
    let loader = context.scope.loader;
    let field = fields.take("environment");
    let mut all = field.as_ref().map(ComposeField::pairs).transpose()?.unwrap_or_default();
    // The text in the Compose file of each value that comes from a variable, wholly or in part.
    let mut templates = field.as_ref().map(templates).unwrap_or_default();
    if loader.kept.as_ref().is_some_and(|kept| kept.is_app) {
        templates = all.keys().map(|name| (name.clone(), "")).collect();
    }

    for (name, value) in all.iter_mut().filter(|(_, value)| value.is_none()) {
        let fallback = || loader.variables.fallbacks.get(name).cloned();
        *value = loader.variables.get(name).map(str::to_owned).or_else(fallback);
        let spent = loader.budget.spend(value.as_ref().map_or(0, String::len));
        spent.map_err(|why| ComposeError::new(format!("the variable {name}: {why}")))?;
        templates.insert(name.clone(), "");
    }

    let kept = loader.kept.as_ref();
    for (name, value) in read_files(fields.take("env_file"), &all, kept, context)? {
        if let Entry::Vacant(entry) = all.entry(name) {
            templates.insert(entry.key().clone(), "");
            entry.insert(Some(value));
        }
    }

    let hidden = &mut context.hidden;
    let line = |(name, value): (String, Option<String>)| match (value, templates.get(&name)) {
        (Some(value), Some(template)) if hidden.is_on => hidden.variable(&name, &value, template),
        (Some(value), _) => Some(format!("{name}={}", literal(&value))),
        (None, _) => Some(name),
    };
    let mut lines: Vec<String> = all.into_iter().filter_map(line).collect();
    // As Docker's client does: the order is part of the specification.
    lines.sort();
    Ok(lines)
}

/// The entries of `environment` that have got the value of a variable, with their texts in the file.
fn templates<'n>(field: &ComposeField<'n>) -> BTreeMap<String, &'n str> {
    let items = field.items().unwrap_or_default().into_iter();
    let items = items.filter_map(|item| Some((pair(item.node.text()?).0, item.node)));
    let entries = field.entries().unwrap_or_default().into_iter();
    let all = items.chain(entries.map(|(name, entry)| (name, entry.node)));
    all.filter_map(|(name, node)| Some((name.to_owned(), node.place.template()?))).collect()
}

/// Whether the text after two braces is one of Swarm's placeholders.
pub(super) fn is_placeholder(text: &str) -> bool {
    [".Service.", ".Node.", ".Task."].iter().any(|object| text.trim_start().starts_with(object))
}

/// A value in which only Swarm's placeholders are replaced. Compose replaces none, so other braces
/// are meant for the program, such as those of a template for its messages.
pub(super) fn literal(value: &str) -> String {
    let mut parts = value.split("{{");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text.push_str(if is_placeholder(part) { "{{" } else { "{{\"{{\"}}" });
        text.push_str(part);
    }
    text
}

/// Reads `label_file` and `labels`, which has precedence.
pub(super) fn read_labels(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<BTreeMap<String, String>> {
    let mut labels = read_files(fields.take("label_file"), &BTreeMap::new(), None, context)?;
    labels.extend(fields.read("labels", ComposeField::labels)?.unwrap_or_default());
    Ok(labels)
}

/// Reads one file or a list of them. Their values can use the service's `own` variables. Those of
/// a `kept` stack are added to its `.env`, and replace a required file that is missing.
fn read_files(
    field: Option<ComposeField<'_>>,
    own: &BTreeMap<String, Option<String>>,
    kept: Option<&KeptProject>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<BTreeMap<String, String>> {
    let Some(field) = field else { return Ok(BTreeMap::new()) };
    let (loader, mut read) = (context.scope.loader, VariableFile::default());
    for file in if field.node.text().is_some() { vec![field] } else { field.items()? } {
        let (written, is_required, format) = read_entry(&file)?;
        let path = loader.host_path(file.node.place.directory(), &written);
        let path = Path::new(&path);
        let is_missing = !loader.exists(path);
        if let Some(kept) = kept.filter(|_| !is_missing || !is_required) {
            kept.record_listed(path, format, own);
        }

        // An app without a Compose file has the stack's variables in `environment`.
        let kept = kept.filter(|kept| !kept.is_app);
        let parse = |read: &mut VariableFile| match is_missing && !is_required {
            true => Ok(()),
            false => loader.variable_file(path, format, own, read),
        };
        match kept {
            Some(kept) if is_missing && is_required => {
                read.variables.extend(kept.stand_in(&file, &written, loader, context.notices)?);
            }
            Some(kept) if kept.is_shared(path) => {
                kept.read_shared(&mut read, loader, parse).map_err(|error| file.error(error))?;
            }
            _ => parse(&mut read).map_err(|error| file.error(error))?,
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
