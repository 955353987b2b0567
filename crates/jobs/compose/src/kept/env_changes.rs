//! Finds the variables that a new version's env files would change in a stack. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;

use super::{load_with, options_of};
use crate::databases::variables_with_urls;
use crate::dotenv::{VariableFile, VariableFormat};
use crate::env_usage::EnvFileUse;
use crate::error::ComposeError;
use crate::files::{ENV_FILE, FileLoader, KeptProject, ProjectFiles, normal, relative};
use crate::reading::{Reading, VariableValues};
use crate::variables::ComposeVariables;

impl KeptProject {
    pub(crate) fn record_interpolated(&self, path: &Path) {
        let path = relative(&normal(path), &self.directory);
        self.env_files.borrow_mut().entry(path).or_default().is_interpolated = true;
    }

    /// Records an entry of `env_file`, of a service that has its `own` variables.
    pub(crate) fn record_listed(
        &self,
        path: &Path,
        format: VariableFormat,
        own: &BTreeMap<String, Option<String>>,
    ) {
        let mut files = self.env_files.borrow_mut();
        let file = files.entry(relative(&normal(path), &self.directory)).or_default();
        file.is_raw = format == VariableFormat::Raw;
        let shadowed = file.shadowed.get_or_insert_with(|| own.keys().cloned().collect());
        shadowed.retain(|name| own.contains_key(name));
    }
}

/// An env file whose new content would make a difference.
#[derive(Debug, PartialEq, Eq)]
pub struct EnvFileChange {
    /// Relative to the working directory.
    pub file: String,
    /// The variables that it would add, change or remove.
    pub names: Vec<String>,
    /// Whether the stack's variables take precedence over it, so that importing it replaces it.
    pub is_importable: bool,
}

fn path_in(version: &StackVersion, file: &Path) -> PathBuf {
    Path::new("/").join(&version.directory).join(file)
}

/// The content of a file that a version has read, by its path from the working directory.
#[must_use]
pub fn stored_file(version: &StackVersion, file: &str) -> Option<Vec<u8>> {
    version.read(&path_in(version, Path::new(file))).ok()
}

/// Leaves out the variables that nothing uses, and those that another value overrides.
///
/// # Errors
/// If the files of the new version are invalid.
pub fn env_file_changes(
    name: &StackName,
    old: &StackVersion,
    new: &StackVersion,
) -> Result<Vec<EnvFileChange>, ComposeError> {
    // Most deployments have the same files, and a load takes time for each service.
    if (&old.directory, &old.files, &old.binary_files)
        == (&new.directory, &new.files, &new.binary_files)
    {
        return Ok(Vec::new());
    }

    let reading = Reading::of_version(new, VariableValues::Revealed);
    let (app, variables) = load_with(name, options_of(new), new, new, reading)?;
    let mut files = app.env_files;
    if new.app.is_none() && new.env_files.is_empty() {
        // If it is gone, `${NAME}` loses its values.
        files.entry(ENV_FILE.into()).or_default().is_interpolated = true;
    }

    // With the same values for `${NAME}` in both files, only their own lines can differ.
    let known = [&old.environment, &old.variables, &new.environment, &new.variables];
    let known = BTreeMap::from_iter(known.into_iter().flat_map(BTreeMap::clone));

    let stored = variables_with_urls(name, new);
    let mut changes = Vec::new();
    for (file, usage) in files {
        let [before, after] = [old, new].map(|version| values(version, &file, &usage, &known));
        let is_importable =
            new.app.is_some() || usage.shadowed.is_none() || file == Path::new(ENV_FILE);
        let is_interpolated = |name: &String| {
            let has_same_value =
                old.environment.get(name).is_some_and(|value| after.get(name) == Some(value));
            usage.is_interpolated
                && variables.was_looked_up(name)
                && !(stored.contains_key(name) || new.environment.contains_key(name))
                && !has_same_value
        };
        let reaches_service = |name: &String| {
            let is_overridden = is_importable && stored.contains_key(name);
            !is_overridden && usage.shadowed.as_ref().is_some_and(|names| !names.contains(name))
        };

        let mut names = BTreeSet::from_iter(before.keys().chain(after.keys()).cloned());
        names.retain(|name| before.get(name) != after.get(name));
        names.retain(|name| is_interpolated(name) || reaches_service(name));
        if !names.is_empty() {
            let file = file.display().to_string();
            changes.push(EnvFileChange { file, names: Vec::from_iter(names), is_importable });
        }
    }
    Ok(changes)
}

/// A missing file has none.
fn values(
    version: &StackVersion,
    file: &Path,
    usage: &EnvFileUse,
    known: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let loader = FileLoader::new(version, ComposeVariables::new(known.clone()));
    let format = if usage.is_raw { VariableFormat::Raw } else { VariableFormat::Usual };
    let mut read = VariableFile::default();
    // After an error, the lines before it still count.
    drop(loader.variable_file(&path_in(version, file), format, &BTreeMap::new(), &mut read));
    read.variables
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kept::tests::{project, shop};

    /// The stack sets `OWN`. An empty text stands for a missing file.
    fn changed(service: &str, file: &str, texts: [&str; 2]) -> String {
        let variables = [("OWN".to_owned(), "stack".to_owned())].into();
        let settings = StackVersion { variables, ..StackVersion::default() };
        let compose = format!("services: {{web: {{image: a, {service}}}}}");
        let [old, new] = texts.map(|text| {
            let files = Vec::from_iter([(file, text)].into_iter().filter(|_| !text.is_empty()));
            project(&compose, &files, &settings).unwrap()
        });

        let changes = env_file_changes(&shop(), &old, &new).unwrap();
        assert!(changes.iter().all(|change| change.file == file));
        Vec::from_iter(changes.into_iter().flat_map(|change| change.names)).join(" ")
    }

    #[test]
    fn only_variables_that_take_effect_count() {
        let listed = "env_file: .env";
        let interpolated = "environment: ['X=${A:-} ${OWN}']";
        for (service, file, texts, expected) in [
            (listed, ".env", ["A=1\nB=1\nC=1", "A=2\nC=1\nD=1"], "A B D"),
            (listed, ".env", ["", "A=1"], "A"),
            (listed, ".env", ["A=1\nB=2", "# Reordered\nB='2'\nA=1"], ""),
            (listed, ".env", ["OWN=1", "OWN=2"], ""),
            ("env_file: .env, environment: [A=0]", ".env", ["A=1", "A=2"], ""),
            ("env_file: web.env", "web.env", ["OWN=1", "OWN=2"], "OWN"),
            (interpolated, ".env", ["A=1\nB=1\nOWN=1", "A=2\nB=2\nOWN=2"], "A"),
            (interpolated, ".env", ["A=1\nB=1", ""], "A"),
            ("user: a", ".env", ["", "DEBUG=1"], ""),
        ] {
            assert_eq!(changed(service, file, texts), expected, "{service} {texts:?}");
        }
    }
}
