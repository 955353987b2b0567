//! Tells a project with a Compose file from an app, whose settings stand for that file.

use std::io::ErrorKind;
use std::path::Path;

use pontoon_stack_types::{AppSettings, StackVersion};

use crate::error::{ComposeError, ComposeResult};
use crate::files::{FileLoader, ProjectFiles};
use crate::project::{self, DEFAULT_FILES, ProjectOptions, VARIABLE_FILES};
use crate::variables::ComposeVariables;

pub(super) const DOCKERFILES: [&str; 2] = ["Dockerfile", "dockerfile"];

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

/// Whether settings stand for the project's Compose file.
pub(super) fn is_app(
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

pub(super) fn names_compose_file(options: &ProjectOptions) -> bool {
    !options.files.is_empty() || options.environment.contains_key(VARIABLE_FILES)
}

pub(super) fn had_compose_file(version: &StackVersion) -> bool {
    let is_default =
        |path: &String| DEFAULT_FILES.iter().any(|name| Path::new(path).ends_with(name));
    !version.compose_files.is_empty() || version.files.keys().any(is_default)
}
