//! Loads a project: finds its files, its name, its variables and its active services, by the rules
//! of Compose.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::app::{App, translate};
use crate::databases::{drop_dependencies, take_overrides};
use crate::error::{ComposeError, ComposeResult};
use crate::fields::ComposeField;
use crate::files::{ENV_FILE, FileLoader, ProjectFiles, STDIN, normal};
use crate::include;
use crate::variables::{ComposeVariables, Expander, unset_notice};
use crate::yaml::{YamlNode, YamlValue};

/// The default file names in order of precedence, and those of the override files.
pub(crate) const DEFAULT_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
pub(crate) const VARIABLE_FILES: &str = "COMPOSE_FILE";
const VARIABLE_SEPARATOR: &str = "COMPOSE_PATH_SEPARATOR";
const VARIABLE_ENV_FILES: &str = "COMPOSE_ENV_FILES";
pub(crate) const VARIABLE_NAME: &str = "COMPOSE_PROJECT_NAME";
const VARIABLE_PROFILES: &str = "COMPOSE_PROFILES";
/// The profile that activates all profiles.
const ALL_PROFILES: &str = "*";

/// What to load.
#[derive(Clone, Debug, Default)]
pub struct ProjectOptions {
    /// The files; later ones change earlier ones. `-` is the standard input. Without any, the
    /// working directory and those above it are searched.
    pub files: Vec<PathBuf>,
    /// The working directory.
    pub directory: PathBuf,
    /// The project's name; by default, that in the files or that of their directory.
    pub name: Option<String>,
    /// The active profiles. Services with profiles are part of the project if one of them is
    /// active.
    pub profiles: Vec<String>,
    /// Files with variables, instead of `.env`.
    pub env_files: Vec<PathBuf>,
    /// The variables of the shell.
    pub environment: BTreeMap<String, String>,
    /// Whether a variable with neither a value nor a default gets a placeholder.
    pub fills_unset_variables: bool,
}

/// The files of a project before they are combined.
struct ProjectSource {
    roots: Vec<YamlNode>,
    name: String,
}

/// Loads a project, and translates it to requests to Docker's API.
///
/// # Errors
/// If a file is invalid, or has options that the cluster does not support and must not ignore.
pub fn load(options: &ProjectOptions, files: &dyn ProjectFiles) -> Result<App, ComposeError> {
    let mut loader = FileLoader::new(files, ComposeVariables::new(options.environment.clone()));
    load_by(options, &mut loader)
}

pub(crate) fn load_by(options: &ProjectOptions, loader: &mut FileLoader<'_>) -> ComposeResult<App> {
    loader.fills_unset_variables = options.fills_unset_variables;
    let ProjectSource { roots, name } = open(options, loader)?;
    loader.variables.set(VARIABLE_NAME, &name);
    let mut root = include::combine(roots, loader)?;
    let overrides = loader.kept.as_ref().map(|it| take_overrides(&mut root, &it.added_databases));
    let overrides = overrides.transpose()?.unwrap_or_default();
    drop_dependencies(&mut root, &overrides, loader)?;
    let profiles = profiles(options, loader);
    let mut stack = translate(&root, &name, loader, &profiles)?;
    stack.database_overrides = overrides;
    let unset = loader.unset.iter().map(|name| unset_notice(name));
    let notices = loader.notices.iter().cloned().chain(unset);
    stack.notices = notices.chain(std::mem::take(&mut stack.notices)).collect();
    Ok(stack)
}

/// The name of a project. Its files are read if it depends on them.
pub(crate) fn project_name(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
) -> Result<String, ComposeError> {
    if let Some(name) = &options.name {
        return checked(name);
    }
    let mut loader = FileLoader::new(files, ComposeVariables::new(options.environment.clone()));
    Ok(open(options, &mut loader)?.name)
}

/// The project's Compose files, before they are merged and interpolated.
pub(crate) fn parsed_files(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
) -> ComposeResult<Vec<YamlNode>> {
    let mut loader = FileLoader::new(files, ComposeVariables::new(options.environment.clone()));
    Ok(open(options, &mut loader)?.roots)
}

/// The top-level `x-context` of the last Compose file that has one.
pub(crate) fn pinned_context(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
) -> ComposeResult<Option<String>> {
    let roots = parsed_files(options, files)?;
    Ok(roots.iter().rev().find_map(|root| match &root.map()?.get("x-context")?.value {
        YamlValue::Text(name) => Some(name.clone()),
        // Some projects keep an anchor under this name.
        _ => None,
    }))
}

/// Those of these variables that neither the shell nor a file of the project sets.
pub(crate) fn unset_among(
    candidates: &BTreeMap<String, String>,
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
) -> BTreeMap<String, String> {
    let mut loader = FileLoader::new(files, ComposeVariables::new(options.environment.clone()));
    let mut unset = candidates.clone();
    if unset.keys().any(|name| !options.environment.contains_key(name)) {
        // An error may be for the lack of these variables. Any other comes again with the load.
        drop(open(options, &mut loader));
    }

    // The load asks the shell for those that the files still use.
    loader.variables.lookups = None;
    unset.retain(|name, _| loader.variables.get(name).is_none());
    unset
}

/// Finds and parses the files, and reads the variables of the project. `.env` can be in the working
/// directory and beside the first file.
fn open(options: &ProjectOptions, loader: &mut FileLoader<'_>) -> ComposeResult<ProjectSource> {
    let env_files = env_files(options, loader);
    match &env_files {
        Some(files) => loader.read_variables(files)?,
        None => read_default_variables(&options.directory, loader)?,
    }
    let paths = find(options, loader)?;
    let first = paths.first().filter(|path| *path != Path::new(STDIN));
    let directory = first.and_then(|path| path.parent()).unwrap_or(&options.directory).to_owned();
    if env_files.is_none() && directory != options.directory {
        read_default_variables(&directory, loader)?;
    }
    let roots = paths.iter().map(|path| loader.raw(path, &directory));
    let roots = roots.collect::<ComposeResult<Vec<_>>>()?.concat();
    let name = find_name(options, &roots, &directory, loader)?;
    Ok(ProjectSource { roots, name })
}

/// The files with variables that replace `.env`.
fn env_files(options: &ProjectOptions, loader: &FileLoader<'_>) -> Option<Vec<PathBuf>> {
    let mut files = options.env_files.clone();
    if files.is_empty() {
        let listed = loader.variables.get(VARIABLE_ENV_FILES).unwrap_or_default();
        files.extend(listed.split(',').filter(|path| !path.is_empty()).map(PathBuf::from));
    }
    let files: Vec<PathBuf> = files.iter().map(|path| options.directory.join(path)).collect();
    (!files.is_empty()).then_some(files)
}

fn read_default_variables(directory: &Path, loader: &mut FileLoader<'_>) -> ComposeResult<()> {
    let path = directory.join(ENV_FILE);
    if loader.exists(&path) { loader.read_variables(&[path]) } else { Ok(()) }
}

/// The paths of the files.
fn find(options: &ProjectOptions, loader: &mut FileLoader<'_>) -> ComposeResult<Vec<PathBuf>> {
    let absolute = |path: &Path| match path == Path::new(STDIN) {
        true => path.to_owned(),
        false => options.directory.join(path),
    };
    if !options.files.is_empty() {
        return Ok(options.files.iter().map(|path| absolute(path)).collect());
    }
    let variable = |name: &str| loader.variables.get(name).filter(|text| !text.is_empty());
    if let Some(listed) = variable(VARIABLE_FILES) {
        let separator = variable(VARIABLE_SEPARATOR).unwrap_or(":");
        return Ok(listed.split(separator).map(|path| absolute(Path::new(path))).collect());
    }
    for directory in options.directory.ancestors() {
        let existing = |names: [&str; 4]| -> Vec<PathBuf> {
            let paths = names.iter().map(|name| directory.join(name));
            paths.filter(|path| loader.exists(path)).collect()
        };
        let candidates = [existing(DEFAULT_FILES), existing(OVERRIDES)];
        if candidates[0].is_empty() {
            continue;
        }
        let mut files = Vec::new();
        for mut paths in candidates.into_iter().filter(|paths| !paths.is_empty()) {
            let first = paths.remove(0);
            let used = loader.shown(&first);
            let notice = |path: &PathBuf| {
                format!("{} is ignored, because {used} takes precedence", loader.shown(path))
            };
            let ignored = Vec::from_iter(paths.iter().map(notice));
            loader.notices.extend(ignored);
            files.push(first);
        }
        return Ok(files);
    }
    Err(ComposeError::new(format!(
        "compose.yaml not found in {} or its parent directories; choose a file with -f",
        options.directory.display()
    )))
}

/// The name from the option, the variable, the last file with a name, or the directory.
fn find_name(
    options: &ProjectOptions,
    roots: &[YamlNode],
    directory: &Path,
    loader: &FileLoader<'_>,
) -> ComposeResult<String> {
    let find = |name: &str| loader.variables.get(name).map(str::to_owned);
    let given = options.name.clone().or_else(|| find(VARIABLE_NAME));
    if let Some(name) = given.filter(|name| !name.is_empty()) {
        return checked(&name);
    }
    let named = roots
        .iter()
        .rev()
        .find_map(|root| root.map()?.get("name").filter(|name| name.value != YamlValue::Null));
    if let Some(node) = named {
        let field = ComposeField::new("name", node);
        let name = Expander::new(&find).expand(&field.text()?).map_err(|why| field.error(why))?;
        if !simplified(&name).is_empty() {
            return Ok(simplified(&name));
        }
    }
    name_of_directory(directory)
}

pub(crate) fn name_of_directory(directory: &Path) -> ComposeResult<String> {
    checked(&simplified(&normal(directory).file_name().unwrap_or_default().to_string_lossy()))
}

/// What is left of a text in the name of a project.
fn simplified(text: &str) -> String {
    let is_allowed = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-".contains(*c);
    let name: String = text.to_lowercase().chars().filter(is_allowed).collect();
    name.trim_start_matches(['_', '-']).to_owned()
}

/// Checks a name.
pub(crate) fn checked(name: &str) -> ComposeResult<String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-".contains(c);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed) {
        return Ok(name.to_owned());
    }
    Err(ComposeError::new(format!(
        "{name:?} is not a valid project name; set --project-name using lowercase letters, \
         digits, `_` and `-`"
    )))
}

/// The active profiles.
fn profiles(options: &ProjectOptions, loader: &FileLoader<'_>) -> BTreeSet<String> {
    if !options.profiles.is_empty() {
        return options.profiles.iter().cloned().collect();
    }
    let listed = loader.variables.get(VARIABLE_PROFILES).unwrap_or_default();
    let names = listed.split(',').map(str::trim).filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

/// Whether a service with these profiles is part of the project.
pub(crate) fn is_active(own: &[String], active: &BTreeSet<String>) -> bool {
    own.is_empty()
        || active.contains(ALL_PROFILES)
        || own.iter().any(|profile| active.contains(profile))
}
