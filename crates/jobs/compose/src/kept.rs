//! Projects that the cluster keeps. A [`StackVersion`] has the files and variables that a project
//! has read, so that any manager can load it again.

mod controls;
mod defaults;
mod desired;
mod development;
mod directories;
mod domains;
mod edits;
mod env_changes;
mod env_files;
mod former;
mod limits;
mod location;
mod new_version;
mod notices;
mod outline;
mod prepare;
mod preview_files;
mod processes;
mod project_kind;
mod settings;
mod stored;
mod swarm;
mod version_files;

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;
use serde_json::json;

pub use self::controls::AdjustmentError;
pub use self::desired::{DeploymentInputs, DesiredObject, DesiredService, DesiredStack};
pub use self::development::ignored_compose_file;
pub use self::edits::{ServiceEditError, ServiceEditor, without_emptied_entries};
pub use self::env_changes::{EnvFileChange, env_file_changes, stored_file};
pub use self::env_files::read_env_file;
pub(crate) use self::limits::memory_limit;
pub use self::limits::{LimitError, Limits};
pub use self::location::ProjectLocation;
pub use self::new_version::{pinned_context, scan, snapshot};
pub use self::preview_files::{hidden_from_preview, preview_filter};
pub use self::project_kind::{has_compose_file, kept_name};
pub use self::settings::APP_SERVICE;
use self::settings::AppFiles;
use crate::app::App;
use crate::built::ImageBuild;
use crate::databases;
use crate::error::{ComposeError, ComposeResult};
use crate::files::{FileLoader, KeptProject, ProjectFiles, normal, relative};
use crate::lifetime;
use crate::project::{self, ProjectOptions};
use crate::reading::{Reading, VariableValues};
use crate::semantics;
use crate::variables::ComposeVariables;

/// Removes the secrets that only builds use, and returns those values that nothing else has.
fn take_build_secrets(stack: &mut App) -> Vec<Vec<u8>> {
    let builds = stack.containers().filter_map(|service| service.build.as_ref()?.as_ref().ok());
    let mut values = Vec::from_iter(builds.flat_map(|build| build.secrets.values().cloned()));
    if values.is_empty() {
        return values;
    }
    let containers = stack.services.iter().chain(&stack.sidecars);
    let configs = Vec::from_iter(containers.flat_map(|service| service.spec.configs()));
    stack.secrets.retain(|secret| {
        let mut mounted = configs.iter().flat_map(|config| &config.secrets);
        mounted.any(|used| used.secret_name == secret.name) || !values.contains(&secret.data)
    });
    // A variable can be in any field, such as a command or a label.
    let specs =
        String::from_iter(stack.containers().map(|service| json!(service.spec).to_string()));
    values.retain(|value| {
        let as_variable = json!(format!("={}", String::from_utf8_lossy(value))).to_string();
        stack.contents().all(|(_, content)| content.data != *value)
            && !specs.contains(as_variable.trim_matches('"'))
    });
    values
}

/// Loads a version, with the values of its variables in place.
///
/// # Errors
/// If its files are invalid, or a service lacks its build.
pub fn load_kept(name: &StackName, version: &StackVersion) -> Result<App, ComposeError> {
    let reading = Reading::of_version(version, VariableValues::Revealed);
    App::read(name, version, reading)?.completed(name, version)
}

/// The builds that a deploy of this version's files would run.
///
/// # Errors
/// If its files are invalid.
pub fn kept_builds(
    name: &StackName,
    version: &StackVersion,
) -> Result<Vec<ImageBuild>, ComposeError> {
    let unbuilt = StackVersion { builds: BTreeMap::new(), ..version.clone() };
    load_files(name, &unbuilt)?.all_builds()
}

/// The files from which a version has variables or secrets, from its first Compose file.
///
/// # Errors
/// If its files are invalid.
pub fn private_files(
    name: &StackName,
    version: &StackVersion,
) -> Result<Vec<PathBuf>, ComposeError> {
    let directory = Path::new("/").join(&version.directory);
    let directory = preview_files::anchor(&directory, &version.compose_files);
    let files = load_files(name, version)?.private_files;
    Ok(files.iter().map(|path| relative(path, &directory)).collect())
}

impl App {
    /// Reads the files of a version.
    ///
    /// # Errors
    /// If they are invalid, or a service lacks its build.
    pub fn resolve(name: &StackName, version: &StackVersion) -> Result<Self, ComposeError> {
        Self::read(name, version, Reading::of_version(version, VariableValues::InSecrets))
    }

    /// Reads a version with the same source as this app's, and keeps the form of its services.
    ///
    /// # Errors
    /// As for [`Self::resolve`].
    pub fn resolve_again(
        &self,
        name: &StackName,
        version: &StackVersion,
    ) -> Result<Self, ComposeError> {
        let mut reading = Reading::of_version(version, VariableValues::InSecrets);
        reading.has_swarm_form |= self.has_swarm_form;
        Self::read(name, version, reading)
    }

    fn read(name: &StackName, version: &StackVersion, reading: Reading) -> ComposeResult<Self> {
        if version.has_only_databases() {
            let has_swarm_form = reading.has_swarm_form;
            return Ok(Self { name: name.name.clone(), has_swarm_form, ..Self::default() });
        }
        let mut version = Cow::Borrowed(version);
        if reading.has_swarm_form && !version.copied_files.is_empty() {
            swarm::use_plain_modes(version.to_mut());
        }
        let version = &*version;
        let mut app = load_as(name, version, reading)?;
        for path in
            app.project_paths.iter().filter(|it| !version.project_volumes.contains_key(&it.key))
        {
            let mut files = version.files.keys().chain(version.binary_files.keys());
            if !path.is_written
                || files.any(|file| Path::new("/").join(file).starts_with(&path.source))
            {
                let why =
                    "would be an empty volume; run `pontoon deploy` in the project to upload it";
                return Err(ComposeError::new(format!("{} {why}", path.shown())));
            }
            app.notices.push(format!(
                "{} is mounted as a volume, but the project's files were not uploaded to it",
                path.shown()
            ));
        }
        take_build_secrets(&mut app);
        app.use_builds(version)?;
        Ok(app)
    }

    /// Adds the stack's domains and databases, which a rollback keeps, and the defaults that depend
    /// on them.
    ///
    /// # Errors
    /// If a domain leads to no service, or a database's record is invalid.
    pub fn completed(
        mut self,
        name: &StackName,
        version: &StackVersion,
    ) -> Result<Self, ComposeError> {
        if !version.has_only_databases() {
            domains::add(&mut self, &version.domains)?;
            domains::close_picked_port(&mut self, version);
        }
        self.add_databases(name, version)?;
        for service in &mut self.services {
            defaults::leave_no_gap(service, &self.sidecars);
            if let Some(compose) = &mut service.spec.container.compose {
                // The deployment fills in the digests once it knows the images.
                let followed = service.dependencies.iter().filter(|needed| needed.restarts);
                compose
                    .restarts_with
                    .extend(followed.map(|it| (it.service.clone(), String::new())));
            }
        }
        defaults::expect_ports(&mut self.services, &version.builds);
        if version.app.is_none() {
            semantics::allow_one_shots(&mut self.services, &self.sidecars);
        }
        for service in &mut self.services {
            lifetime::allow_end(service, &["none", "on-failure"]);
        }
        Ok(self)
    }
}

/// Only reads the files, with the values of variables in place.
fn load_files(name: &StackName, version: &StackVersion) -> ComposeResult<App> {
    load_as(name, version, Reading::of_version(version, VariableValues::Revealed))
}

pub(crate) fn load_as(
    name: &StackName,
    version: &StackVersion,
    reading: Reading,
) -> ComposeResult<App> {
    load_with(name, options_of(version), version, version, reading).map(|(stack, _)| stack)
}

fn options_of(version: &StackVersion) -> ProjectOptions {
    let paths = |all: &[String]| all.iter().map(PathBuf::from).collect();
    ProjectOptions {
        files: paths(&version.compose_files),
        directory: Path::new("/").join(&version.directory),
        name: None,
        profiles: version.profiles.clone(),
        env_files: paths(&version.env_files),
        environment: version.environment.clone(),
        fills_unset_variables: false,
    }
}

fn load_with(
    name: &StackName,
    mut options: ProjectOptions,
    files: &dyn ProjectFiles,
    version: &StackVersion,
    reading: Reading,
) -> ComposeResult<(App, ComposeVariables)> {
    options.name = Some(name.name.clone());
    let variables = databases::variables_with_urls(name, version);
    options.environment.extend(variables.clone());
    let app = AppFiles::of(version, &variables, &mut options, files)?;

    let files = app.as_ref().map_or(files, |app| app as &dyn ProjectFiles);
    let mut loader = FileLoader::new(files, ComposeVariables::new(options.environment.clone()));
    loader.variables.fallbacks = databases::url_parts(name, version);
    loader.kept = Some(KeptProject {
        name: name.clone(),
        reading,
        is_app: app.is_some(),
        is_preview: version.preview.is_some(),
        anchor: normal(&preview_files::anchor(&options.directory, &options.files)),
        volumes: version.project_volumes.clone(),
        added_databases: databases::added_names(version),
        directory: options.directory.clone(),
        variables,
        replaced_files: RefCell::default(),
        env_files: RefCell::default(),
    });
    let mut stack = project::load_by(&options, &mut loader)?;
    stack.private_files = loader.private_files.take();
    if let Some(kept) = loader.kept {
        stack.replaced_files = kept.replaced_files.take();
        stack.env_files = kept.env_files.take();
        stack.has_swarm_form = kept.reading.has_swarm_form;
    }

    Ok((stack, loader.variables))
}

#[cfg(test)]
mod tests;
