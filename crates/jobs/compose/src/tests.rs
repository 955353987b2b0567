//! Tests of whole projects: against recorded requests of Docker's client, against engines in
//! memory, and with files as they are found in public.

mod compose_fields;
mod fields;
mod fuzz;
mod importing;
mod mock_engine;
mod projects;
mod public_files;
mod released_objects;
mod requests;

use std::path::{Path, PathBuf};

use pontoon_docker_types::CreateRequests;
use serde_json::{Value, json};

use crate::service::StackService;
use crate::{App, sidecars};

/// A file of `testdata`.
fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

fn json_file(name: &str) -> Value {
    serde_json::from_slice(&std::fs::read(testdata(name)).unwrap()).unwrap()
}

impl StackService {
    /// Its specification in Docker's API.
    pub(crate) fn request(&self) -> Value {
        json!(self.spec.to_docker())
    }
}

impl App {
    /// The requests that create the app through Docker's API.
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
