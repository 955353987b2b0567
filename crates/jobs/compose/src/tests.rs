//! Tests of whole projects: against recorded requests of Docker's client, against engines in
//! memory, and with files as they are found in public.

mod compose_fields;
mod deployment;
mod fields;
mod fuzz;
mod importing;
mod mock_engine;
mod projects;
mod public_files;
mod released_objects;

use std::path::{Path, PathBuf};

use pontoon_docker_types::CreateRequests;
use serde_json::{Value, json};

use crate::service::StackService;
use crate::{App, LocalFiles, ProjectOptions, load, sidecars};

/// A file of `testdata`.
fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

fn json_file(name: &str) -> Value {
    serde_json::from_slice(&std::fs::read(testdata(name)).unwrap()).unwrap()
}

/// A project whose files are copied to a directory, and changed there.
fn stack_in(directory: &Path, name: &str) -> App {
    let files = vec![PathBuf::from(format!("{name}.yaml"))];
    let (directory, name) = (directory.to_owned(), Some(name.to_owned()));
    let options = ProjectOptions { files, directory, name, ..ProjectOptions::default() };
    load(&options, &LocalFiles).unwrap()
}

/// A value without the members that say nothing, which clients leave out or not.
fn without_empty(value: &Value) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
    };
    match value {
        Value::Array(items) => items.iter().map(without_empty).collect(),
        Value::Object(members) => {
            let members = members.iter().map(|(name, value)| (name.clone(), without_empty(value)));
            members.filter(|(_, value)| !is_empty(value)).collect()
        }
        other => other.clone(),
    }
}

impl StackService {
    /// Its specification in Docker's API.
    pub(crate) fn request(&self) -> Value {
        json!(self.spec.to_docker())
    }
}

impl App {
    /// The requests that `pontoon compose up` sends.
    pub(crate) fn requests(&self) -> CreateRequests {
        let services = self.services.iter().map(|it| sidecars::spec_with(it, &self.sidecars));
        CreateRequests {
            networks: self.sized_networks().map(|network| json!(network)).collect(),
            secrets: self.secrets.iter().map(|secret| json!(secret.request())).collect(),
            configs: self.configs.iter().map(|config| json!(config.request())).collect(),
            services: services.map(|spec| json!(spec.to_docker())).collect(),
        }
    }
}
