//! Projects that the cluster keeps. A [`StackVersion`] has the files and variables that a project
//! has read, so that any manager can load it again.

mod controls;
mod defaults;
mod desired;
mod development;
mod directories;
mod domains;
mod env_changes;
mod env_files;
mod former;
mod location;
mod notices;
mod outline;
mod prepare;
mod preview_files;
mod processes;
mod settings;
mod stored;
mod swarm;

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use k8s_openapi::ByteString;
use pontoon_model::docker::CopiedEntries;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{
    AppSettings, FileAccess, StackControls, StackVersion, VERSION_BYTES_MAX,
};
use serde_json::json;

pub use self::controls::AdjustmentError;
pub use self::desired::{DeploymentInputs, DesiredObject, DesiredService, DesiredStack};
pub use self::development::ignored_compose_file;
pub use self::env_changes::{EnvFileChange, env_file_changes, stored_file};
pub use self::env_files::read_env_file;
pub use self::location::ProjectLocation;
use self::preview_files::PreviewFiles;
pub use self::preview_files::{hidden_from_preview, preview_filter};
pub use self::settings::APP_SERVICE;
use self::settings::AppFiles;
use crate::app::App;
use crate::built::ImageBuild;
use crate::databases;
use crate::error::{ComposeError, ComposeResult};
use crate::files::{FileLoader, KeptProject, ProjectFiles, STDIN, normal, relative};
use crate::lifetime;
use crate::listing::{DetailedListing, FileDetails};
use crate::project::{self, DEFAULT_FILES, ProjectOptions, VARIABLE_FILES};
use crate::reading::{KeptCopy, Reading, VariableValues};
use crate::semantics::{self, ProjectPath};
use crate::service::BOUND_FILE_MODE;
use crate::variables::{ComposeVariables, VariableLookups};

const DOCKERFILES: [&str; 2] = ["Dockerfile", "dockerfile"];

/// Whether a project has a Compose file. Unlike Compose, this does not look above its directory.
///
/// # Errors
/// If it has neither a Dockerfile, nor files for which one could be generated.
pub fn has_compose_file(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
) -> Result<bool, ComposeError> {
    let loader = FileLoader::new(files, ComposeVariables::default());
    let has_any = |names: &[&str]| names.iter().any(|n| loader.exists(&options.directory.join(n)));
    if names_compose_file(options) || has_any(&DEFAULT_FILES) {
        return Ok(true);
    }

    let is_project = || match files.names(&options.directory) {
        Ok(names) => pontoon_recipe::is_project(&names),
        // The build reports why the directory cannot be listed.
        Err(error) => ![ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()),
    };
    (has_any(&DOCKERFILES) || is_project()).then_some(false).ok_or_else(|| {
        let directory = match options.directory.parent() {
            Some(_) => options.directory.display().to_string(),
            None => "the top directory".to_owned(),
        };
        ComposeError::new(format!(
            "{directory} has no compose.yaml or Dockerfile, and isn't a Node, Python, Ruby, PHP, \
             Go or static project; choose a file with --file or --dockerfile, or an image with \
             --image. To get a Dockerfile to start from, run `pontoon dockerfile --starter --write`"
        ))
    })
}

/// The name of a project, which may have only a Dockerfile.
///
/// # Errors
/// If it has none, or an invalid one.
pub fn kept_name(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
) -> Result<String, ComposeError> {
    match (&options.name, has_compose_file(options, files)) {
        (None, Ok(false) | Err(_)) => project::name_of_directory(&options.directory),
        _ => project::project_name(options, files),
    }
}

/// Loads a project with the variables, domains and application's settings of an earlier version.
/// A variable of that version's shell keeps its value, unless something else sets it now.
/// Returns the stack, whose builds have the paths of `files`, and the new version without builds.
///
/// # Errors
/// As those of [`crate::load`], and if the project is too large to keep.
pub fn snapshot(
    name: &StackName,
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
    earlier: &StackVersion,
) -> Result<(App, StackVersion), ComposeError> {
    if options.files.iter().any(|path| path == Path::new(STDIN)) {
        return Err(ComposeError::new("a stack cannot be deployed from standard input"));
    }
    let files: &dyn ProjectFiles = &PreviewFiles::of(files, options, earlier);
    let options = &with_earlier_shell(options, files, earlier);
    let is_app = is_app(options, files, earlier)?;
    let mut version = StackVersion {
        profiles: options.profiles.clone(),
        build_args: earlier.build_args.clone(),
        variables: earlier.variables.clone(),
        domains: earlier.domains.clone(),
        preview: earlier.preview.clone(),
        project_volumes: earlier.project_volumes.clone(),
        app: is_app.then(|| earlier.app.clone().unwrap_or_default()),
        controls: database_controls(earlier),
        ..StackVersion::default()
    };

    let recorder = Recorder::new(files);
    let reading = Reading::of_project(kept_copies(name, earlier));
    let (mut stack, variables) = load_with(name, options.clone(), &recorder, &version, reading)?;
    env_files::check_none_is_lost(&stack, earlier)?;
    stack.check_overrides(&version)?;
    let record = |path: &ProjectPath| {
        (path.key.clone(), earlier.project_volumes.get(&path.key).cloned().unwrap_or_default())
    };
    version.project_volumes = stack.project_paths.iter().map(record).collect();
    version.copied_files.clone_from(&stack.copied_files);
    version.copied_entries = recorder.entries.take();
    version.environment.clone_from(&options.environment);
    let stored = databases::variables_with_urls(name, earlier);
    version.environment.retain(|name, _| variables.was_read(name) && !stored.contains_key(name));
    preview_files::check_shell(&version)?;

    let mut read = recorder.read.into_inner();
    for secret in take_build_secrets(&mut stack) {
        read.retain(|_, content| *content != secret);
        version.environment.retain(|_, value| value.as_bytes() != secret);
    }

    // The files keep their whole paths only if one of them is named by that.
    let mut roots = options.directory.ancestors();
    let root = roots.find(|root| read.keys().all(|path| path.starts_with(root)));
    let mut kept = below(root.unwrap_or(Path::new("/")), options, &read, version.clone());
    let is_whole = |kept: &StackVersion| {
        load_files(name, kept).is_ok_and(|mut same| {
            take_build_secrets(&mut same);
            let mut pairs = same.containers().zip(stack.containers());
            same.networks == stack.networks
                && same.contents().eq(stack.contents())
                && same.containers().count() == stack.containers().count()
                && pairs.all(|(left, right)| left.spec == right.spec && left.copies == right.copies)
        })
    };
    if !is_whole(&kept) {
        kept = below(Path::new("/"), options, &read, version);
    }
    if !is_whole(&kept) {
        return Err(ComposeError::new(
            "a service uses the same file or variable as a build secret; give the service its own \
             secret",
        ));
    }

    swarm::keep_format(&mut kept, earlier)?;
    if kept.bytes() > VERSION_BYTES_MAX {
        return Err(ComposeError::new(format!(
            "the Compose files and everything they reference (variables, secrets, configs and \
             bind mounts) have more than {} KiB in total; copy large files into the image instead",
            VERSION_BYTES_MAX >> 10
        )));
    }
    domains::add(&mut stack, &kept.domains)?;
    Ok((stack, kept))
}

/// The paths that a version has as copies, although they would become volumes today.
fn kept_copies(name: &StackName, version: &StackVersion) -> BTreeSet<KeptCopy> {
    if version.files.is_empty() && version.binary_files.is_empty() {
        return BTreeSet::new();
    }
    let read = |has_swarm_form: bool| {
        let options = ProjectOptions { fills_unset_variables: true, ..options_of(version) };
        let reading =
            Reading { has_swarm_form, ..Reading::of_version(version, VariableValues::Revealed) };
        load_with(name, options, version, version, reading).ok().map(|(app, _)| app.kept_copies)
    };
    // A migrated version can have values that only Swarm ignores. If neither can read it, the plan
    // still notices a copy that becomes a volume.
    let may_be_migrated = version.copied_files.is_empty() && version.project_volumes.is_empty();
    read(false).or_else(|| may_be_migrated.then(|| read(true))?).unwrap_or_default()
}

/// A new version needs these before it inherits its controls, because its files can use the URLs.
fn database_controls(earlier: &StackVersion) -> StackControls {
    StackControls {
        databases: earlier.controls.databases.clone(),
        attached: earlier.controls.attached.clone(),
        ..StackControls::default()
    }
}

/// The `x-context` of the Compose files that [`snapshot`] loads with the same arguments. It is empty
/// if they have no pin, and were not named by `--file`. `None` leaves nothing to check; if the files
/// cannot be parsed, the snapshot reports that.
#[must_use]
pub fn pinned_context(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
    earlier: &StackVersion,
) -> Option<String> {
    let files: &dyn ProjectFiles = &PreviewFiles::of(files, options, earlier);
    let mut options = with_earlier_shell(options, files, earlier);
    if is_app(&options, files, earlier).ok()? {
        return None;
    }
    options.environment.extend(earlier.variables.clone());
    let pin = project::pinned_context(&options, files).ok()?;
    pin.or_else(|| options.files.is_empty().then(String::new))
}

/// Reads the files that a project uses without the variables that its stack has stored, and returns
/// its builds. An unset variable gets a placeholder, so that it rarely ends the load early.
///
/// # Errors
/// As those of [`crate::load`].
pub fn scan(
    name: &StackName,
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
    settings: &StackVersion,
) -> Result<Vec<ImageBuild>, ComposeError> {
    let files: &dyn ProjectFiles = &PreviewFiles::of(files, options, settings);
    let app = is_app(options, files, settings)?.then(|| settings.app.clone().unwrap_or_default());
    let version = StackVersion { app, ..settings.clone() };
    let options = ProjectOptions { fills_unset_variables: true, ..options.clone() };
    let (stack, _) = load_with(name, options, files, &version, Reading::of_project([].into()))?;
    stack.all_builds()
}

/// Whether settings stand for the project's Compose file.
fn is_app(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
    earlier: &StackVersion,
) -> ComposeResult<bool> {
    let skips_file = |app: &AppSettings| {
        app.names_source() || (app.ignores_compose_file && !names_compose_file(options))
    };
    if earlier.app.as_ref().is_some_and(skips_file) {
        return Ok(true);
    }
    if has_compose_file(options, files)? {
        return Ok(false);
    }

    // A file that was moved must not cost the stack its other services.
    if had_compose_file(earlier)
        && DOCKERFILES.iter().all(|name| files.read(&options.directory.join(name)).is_err())
    {
        return Err(ComposeError::new(
            "the Compose file from the last deployment is missing; pass it with --file. To deploy \
             a single service instead, run `pontoon dockerfile --write`",
        ));
    }
    Ok(true)
}

fn names_compose_file(options: &ProjectOptions) -> bool {
    !options.files.is_empty() || options.environment.contains_key(VARIABLE_FILES)
}

fn had_compose_file(version: &StackVersion) -> bool {
    let is_default =
        |path: &String| DEFAULT_FILES.iter().any(|name| Path::new(path).ends_with(name));
    !version.compose_files.is_empty() || version.files.keys().any(is_default)
}

fn with_earlier_shell(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
    earlier: &StackVersion,
) -> ProjectOptions {
    let mut kept = project::unset_among(&earlier.environment, options, files);
    // These name files of the client, which whoever has written the stack must not choose.
    kept.retain(|name, _| !name.starts_with("COMPOSE_") || name == "COMPOSE_PROFILES");

    let mut options = options.clone();
    options.environment.extend(kept);
    options
}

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

/// Adds files to a version, with their paths below `root`.
fn below(
    root: &Path,
    options: &ProjectOptions,
    read: &BTreeMap<PathBuf, Vec<u8>>,
    mut version: StackVersion,
) -> StackVersion {
    let inside =
        |path: &Path| path.strip_prefix(root).unwrap_or(path).to_string_lossy().into_owned();
    for (path, content) in read {
        match String::from_utf8(content.clone()) {
            Ok(text) => drop(version.files.insert(inside(path), text)),
            Err(_) => drop(version.binary_files.insert(inside(path), ByteString(content.clone()))),
        }
    }

    let option = |path: &PathBuf| match path.is_absolute() {
        true => format!("/{}", inside(&normal(path))),
        false => inside(path),
    };
    version.copied_files = version
        .copied_files
        .into_iter()
        .map(|(path, access)| (inside(Path::new(&path)), access))
        .collect();
    let entries = std::mem::take(&mut version.copied_entries).into_iter();
    version.copied_entries = entries.map(|(path, all)| (inside(Path::new(&path)), all)).collect();
    version.directory = inside(&options.directory);
    version.compose_files = options.files.iter().map(option).collect();
    version.env_files = options.env_files.iter().map(option).collect();
    version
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

/// The files of which a version that was not made from a project can give copies.
fn listed_by_hand(version: &StackVersion, path: &Path) -> BTreeMap<String, FileAccess> {
    let access = |mode| FileAccess { mode, ..FileAccess::default() };
    if version.read(path).is_ok() {
        return [(path.display().to_string(), access(BOUND_FILE_MODE))].into();
    }
    version.file_modes.iter().map(|(file, mode)| (file.clone(), access(*mode))).collect()
}

impl ProjectFiles for StackVersion {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let path = normal(path);
        let name = path.strip_prefix("/").unwrap_or(&path).to_string_lossy();
        let text = self.files.get(&*name).map(|text| text.clone().into_bytes());
        let content = text.or_else(|| self.binary_files.get(&*name).map(|bytes| bytes.0.clone()));
        content.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "the stack has no such file"))
    }

    fn describe(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<DetailedListing> {
        let is_by_hand = self.copied_files.is_empty() && self.project_volumes.is_empty();
        let by_hand = is_by_hand.then(|| listed_by_hand(self, path));
        let mut listing = DetailedListing::new();
        for (file, access) in by_hand.as_ref().unwrap_or(&self.copied_files) {
            let file = Path::new("/").join(file);
            let Ok(inside) = file.strip_prefix(path) else { continue };
            if !skipped.iter().any(|other| inside.starts_with(other)) {
                let size = self.read(&file)?.len() as u64;
                let details = FileDetails {
                    size,
                    mode: access.mode,
                    uid: access.owner.uid,
                    gid: access.owner.gid,
                };
                listing.insert(inside.to_string_lossy().into_owned(), details);
            }
        }
        Ok(listing)
    }

    fn entries(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<CopiedEntries> {
        let name = path.strip_prefix("/").unwrap_or(path).to_string_lossy();
        let mut entries = self.copied_entries.get(&*name).ok_or(ErrorKind::NotFound)?.clone();
        entries.retain(|entry, _| !skipped.iter().any(|other| Path::new(entry).starts_with(other)));
        Ok(entries)
    }
}

/// Keeps what is read.
struct Recorder<'r> {
    files: &'r dyn ProjectFiles,
    read: RefCell<BTreeMap<PathBuf, Vec<u8>>>,
    entries: RefCell<BTreeMap<String, CopiedEntries>>,
}

impl<'r> Recorder<'r> {
    fn new(files: &'r dyn ProjectFiles) -> Self {
        Self { files, read: RefCell::default(), entries: RefCell::default() }
    }
}

impl ProjectFiles for Recorder<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content = self.files.read(path)?;
        self.read.borrow_mut().insert(normal(path), content.clone());
        Ok(content)
    }

    fn describe(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<DetailedListing> {
        self.files.describe(path, skipped)
    }

    fn entries(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<CopiedEntries> {
        let entries = self.files.entries(path, skipped)?;
        // Each service may cover other parts of the path with its mounts.
        let mut all = self.entries.borrow_mut();
        all.entry(path.display().to_string()).or_default().extend(entries.clone());
        Ok(entries)
    }

    fn lookups(&self) -> Option<VariableLookups> {
        self.files.lookups()
    }
}

#[cfg(test)]
mod tests;
