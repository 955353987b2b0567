//! Makes a stack's version from a project, by loading the project and keeping what that reads.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::ByteString;
use pontoon_model::docker::CopiedEntries;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{StackControls, StackVersion, VERSION_BYTES_MAX};

use super::preview_files::{self, PreviewFiles};
use super::project_kind::is_app;
use super::{domains, env_files, load_files, load_with, options_of, swarm, take_build_secrets};
use crate::app::App;
use crate::built::ImageBuild;
use crate::databases;
use crate::error::ComposeError;
use crate::files::{ProjectFiles, STDIN, normal};
use crate::listing::DetailedListing;
use crate::project::{self, ProjectOptions};
use crate::reading::{KeptCopy, Reading, VariableValues};
use crate::semantics::ProjectPath;
use crate::variables::VariableLookups;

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
        if !is_whole(&kept) {
            return Err(ComposeError::new(
                "a service uses the same file or variable as a build secret; give the service its \
                 own secret",
            ));
        }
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
