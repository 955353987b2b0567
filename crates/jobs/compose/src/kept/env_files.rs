//! How the variables of a stack reach the services that have an `env_file`.
//!
//! They override and extend the project's `.env`, whether or not that file exists. Any other file
//! is meant for some services. If it is missing, they get the variables that its sample names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pontoon_stack_types::StackVersion;
use pontoon_text::INVALID;
use serde_json::Value;

use crate::app::App;
use crate::budget::Budget;
use crate::dotenv::{VariableFile, VariableFormat};
use crate::error::{ComposeError, ComposeResult};
use crate::fields::ComposeField;
use crate::files::{ENV_FILE, FileLoader, KeptProject, decoded, normal, relative};
use crate::variables::ComposeVariables;

pub(super) const SAMPLE_ENDINGS: [&str; 4] = [".example", ".sample", "-example", "-sample"];

fn names_in(path: &Path, loader: &FileLoader<'_>) -> ComposeResult<Vec<String>> {
    let mut file = VariableFile::default();
    loader.variable_file(path, VariableFormat::Usual, &BTreeMap::new(), &mut file)?;
    Ok(file.variables.into_keys().collect())
}

/// The variables of an env file by itself, or of a JSON object, for `pontoon env import`.
///
/// # Errors
/// If a line is malformed, or refers to a variable that the file doesn't set.
pub fn read_env_file(content: &[u8]) -> Result<BTreeMap<String, String>, ComposeError> {
    let text = decoded(content);
    if text.trim_start().starts_with('{') {
        return read_json(&text);
    }
    let mut file = VariableFile::strict();
    file.parse(&text, VariableFormat::Usual, &|_| None, &Budget::default())
        .map_err(|(line, why)| ComposeError::new(format!("line {line}: {why}")))?;
    // Compose would silently shorten a password such as pa$sword. The name may be a part of it.
    if !file.unset.is_empty() {
        return Err(ComposeError::new(
            "a value uses a variable that this file doesn't define; if you meant a literal $, put \
             the value in single quotes",
        ));
    }
    Ok(file.variables)
}

/// Reads an object such as `heroku config --json` prints. Its values are literal.
fn read_json(text: &str) -> ComposeResult<BTreeMap<String, String>> {
    // Parsing straight into strings would put a value, which may be a secret, into the error.
    let object: BTreeMap<String, Value> = serde_json::from_str(text)
        .map_err(|why| ComposeError::new(format!("invalid JSON: {why}")))?;

    let is_forbidden = |c: char| c == '=' || c.is_whitespace() || c.is_control();
    let variable = |(name, value): (String, Value)| {
        if name.is_empty() || name.contains(is_forbidden) {
            let why = format!("{name:?} is not a valid environment variable name");
            return Err(ComposeError::new(why));
        }
        match value {
            Value::String(value) if !value.contains(INVALID) => Ok((name, value)),
            _ => Err(ComposeError::new(format!(
                "the value of {name} must be a string in double quotes, without NUL characters"
            ))),
        }
    };
    object.into_iter().map(variable).collect()
}

impl KeptProject {
    /// Whether this is the project's `.env`. In another file, a name may mean something else than
    /// it does to the stack.
    pub(crate) fn is_shared(&self, path: &Path) -> bool {
        path == normal(&self.directory.join(ENV_FILE))
    }

    /// Adds the project's `.env` to the variables that are `read`, with those of the stack.
    pub(crate) fn read_shared(
        &self,
        read: &mut VariableFile,
        loader: &FileLoader<'_>,
        parse: impl FnOnce(&mut VariableFile) -> ComposeResult<()>,
    ) -> ComposeResult<()> {
        self.override_file(read, loader, parse)?;
        for (name, value) in &self.variables {
            if !read.variables.contains_key(name) {
                loader.budget.spend(name.len() + value.len()).map_err(ComposeError::new)?;
                read.variables.insert(name.clone(), value.clone());
            }
        }
        Ok(())
    }

    fn variable_bytes(&self) -> usize {
        self.variables.iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    /// Gives the stack's values to the variables that `parse` adds to those which are `read`.
    fn override_file(
        &self,
        read: &mut VariableFile,
        loader: &FileLoader<'_>,
        parse: impl FnOnce(&mut VariableFile) -> ComposeResult<()>,
    ) -> ComposeResult<()> {
        let of_other_files =
            read.variables.extract_if(.., |name, _| self.variables.contains_key(name));
        let of_other_files = Vec::from_iter(of_other_files);
        parse(read)?;

        for (name, value) in &mut read.variables {
            if let Some(own) = self.variables.get(name) {
                loader.budget.spend(own.len()).map_err(ComposeError::new)?;
                value.clone_from(own);
            }
        }
        for (name, value) in of_other_files {
            read.variables.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// The variables for a missing file, whose path an `entry` of `env_file` has as `shown`.
    pub(crate) fn stand_in(
        &self,
        entry: &ComposeField<'_>,
        shown: &str,
        loader: &FileLoader<'_>,
        notices: &mut Vec<String>,
    ) -> ComposeResult<BTreeMap<String, String>> {
        let path = PathBuf::from(loader.host_path(entry.node.place.directory(), shown));
        let mut variables = self.variables.clone();
        loader.budget.spend(self.variable_bytes()).map_err(|why| entry.error(why))?;

        if !self.is_shared(&path) {
            let samples =
                SAMPLE_ENDINGS.map(|end| PathBuf::from(format!("{}{end}", path.display())));
            let sample = samples.iter().find(|sample| loader.exists(sample)).ok_or_else(|| {
                entry.error(format!(
                    "{shown} is missing; add the file. To fill it from the stack's environment \
                     variables instead, add {shown}.example with a `NAME=` line for each variable"
                ))
            })?;

            let mut names = names_in(sample, loader)?;
            variables.retain(|name, _| names.binary_search(name).is_ok());
            names.retain(|name| !variables.contains_key(name));
            if !names.is_empty() {
                let (names, sample) = (names.join(", "), loader.shown(sample));
                notices.push(entry.message(format!("the stack lacks {names} of {sample}")));
            }
        }

        if variables.is_empty() && !loader.fills_unset_variables {
            return Err(entry.error(format!(
                "{shown} is missing; add it, or set its environment variables with --env or \
                 `pontoon env set`"
            )));
        }
        self.replaced_files.borrow_mut().insert(relative(&path, &self.directory));
        Ok(variables)
    }
}

/// Refuses to drop the variables of a file that the earlier version has, and this source lacks, as
/// when a colleague deploys from a fresh clone.
pub(super) fn check_none_is_lost(stack: &App, earlier: &StackVersion) -> ComposeResult<()> {
    let mut known = ComposeVariables::new(earlier.variables.clone());
    known.extend(earlier.environment.clone());
    let loader = FileLoader::new(earlier, known);

    for file in &stack.replaced_files {
        let path = Path::new("/").join(&earlier.directory).join(file);
        let mut lost = names_in(&path, &loader).unwrap_or_default();
        lost.retain(|name| !earlier.variables.contains_key(name));
        if !lost.is_empty() {
            return Err(ComposeError::new(format!(
                "{} is missing, but it provided {} in the last deployment; add the file, or set \
                 those variables with --env",
                file.display(),
                lost.join(", ")
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kept::tests::{load_ready, project, shop};

    fn with_variables() -> StackVersion {
        let variables = ["A", "B"].map(|name| (name.to_owned(), "stack".to_owned()));
        StackVersion { variables: variables.into(), ..StackVersion::default() }
    }

    fn file(entry: &str) -> String {
        format!("services: {{db: {{image: a}}, web: {{image: a, env_file: [{entry}]}}}}")
    }

    #[test]
    fn a_service_gets_only_the_variables_that_it_asks_for() {
        for (entry, files, expected) in [
            (".env", &[][..], "A=stack B=stack"),
            (".env", &[(".env", "A=file\nC=file")], "A=stack B=stack C=file"),
            ("web.env", &[("web.env-sample", "B=sample\nC=sample")], "B=stack"),
            ("web.env, .env", &[("web.env", "A=web\nB=web"), (".env", "B=file")], "A=web B=stack"),
            ("web.env, .env", &[("web.env", "A=web")], "A=stack B=stack"),
            ("web.env, {path: .env, required: false}", &[("web.env", "A=web")], "A=web B=stack"),
            (".env, web.env", &[("web.env", "A=web"), (".env", "A=file")], "A=web B=stack"),
            ("web.env", &[("web.env", "A=web"), (".env", "B=file")], "A=web"),
            ("{path: .env, required: false}", &[], "A=stack B=stack"),
            ("{path: web.env, required: false}", &[], ""),
        ] {
            let version = project(&file(entry), files, &with_variables()).unwrap();
            let services = load_ready(&shop(), &version).unwrap().services;

            let hidden =
                services[1].variables.iter().map(|(name, value)| format!("{name}={value}"));
            assert_eq!(Vec::from_iter(hidden).join(" "), expected);
            assert!(services[1].request()["TaskTemplate"]["ContainerSpec"]["Env"].is_null());
            assert!(services[0].variables.is_empty());
        }
    }

    #[test]
    fn a_missing_file_is_refused_if_nothing_stands_in() {
        let had_file = project(&file(".env"), &[(".env", "A=1\nC=1")], &with_variables()).unwrap();
        for (entry, earlier, why) in [
            (".env", StackVersion::default(), ": .env is missing"),
            ("../web/.env", with_variables(), "add ../web/.env.example"),
            (".env", had_file, "provided C in the last deployment;"),
        ] {
            let error = project(&file(entry), &[], &earlier).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
