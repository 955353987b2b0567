//! Keeps the variables of a directory and of a shell from a preview, unless they are named. The
//! preview's parent is often deployed from the same place, with its passwords in those.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pontoon_model::docker::{CopiedEntries, CopiedKind};
use pontoon_stack_types::StackVersion;

use super::env_files::SAMPLE_ENDINGS;
use crate::error::{ComposeError, ComposeResult};
use crate::files::{ENV_FILE, ProjectFiles, normal};
use crate::listing::DetailedListing;
use crate::project::ProjectOptions;
use crate::variables::VariableLookups;

/// False for an ordinary stack, and for a branch, whose pushers can read all of its files.
fn is_preview_of_directory(version: &StackVersion) -> bool {
    version.preview.as_ref().is_some_and(|preview| !preview.is_of_branch)
}

pub(super) fn check_shell(version: &StackVersion) -> ComposeResult<()> {
    let is_plain = |name: &str| ["HOME", "PWD"].contains(&name) || name.starts_with("COMPOSE_");
    let names = version.environment.keys().map(String::as_str).filter(|name| !is_plain(name));
    let names = Vec::from_iter(names).join(", ");
    if names.is_empty() || !is_preview_of_directory(version) {
        return Ok(());
    }
    Err(ComposeError::new(format!(
        "previews don't inherit environment variables from your shell: {names}; pass each with \
         --env NAME or --env NAME=VALUE"
    )))
}

/// The directory of the first Compose file, which is the same from any working directory.
pub(super) fn anchor(directory: &Path, compose_files: &[impl AsRef<Path>]) -> PathBuf {
    let first = compose_files.first().and_then(|file| file.as_ref().parent());
    directory.join(first.unwrap_or(Path::new("")))
}

/// The paths that a preview must not get, besides those with the usual names. `None` if the version
/// may read all files.
#[must_use]
pub fn hidden_from_preview(
    options: &ProjectOptions,
    version: &StackVersion,
) -> Option<Vec<PathBuf>> {
    let preview = version.preview.as_ref().filter(|_| is_preview_of_directory(version))?;
    let directory = anchor(&options.directory, &options.files);
    Some(preview.parent_files.iter().map(|path| normal(&directory.join(path))).collect())
}

/// Returns a function that says whether a preview must not get the file at a path.
pub fn preview_filter(
    options: &ProjectOptions,
    version: &StackVersion,
) -> impl Fn(&Path) -> bool + use<> {
    let files = PreviewFiles::of(&crate::files::LocalFiles, options, version);
    move |path| files.is_hidden(path)
}

pub(super) struct PreviewFiles<'p> {
    files: &'p dyn ProjectFiles,
    /// See [`hidden_from_preview`].
    hidden: Option<Vec<PathBuf>>,
    /// The files that the user has named for the preview.
    allowed: Vec<PathBuf>,
}

impl<'p> PreviewFiles<'p> {
    pub(super) fn of(
        files: &'p dyn ProjectFiles,
        options: &ProjectOptions,
        version: &StackVersion,
    ) -> Self {
        let named = options.env_files.iter().map(|path| normal(&options.directory.join(path)));
        Self { files, hidden: hidden_from_preview(options, version), allowed: named.collect() }
    }

    fn is_hidden(&self, path: &Path) -> bool {
        let Some(hidden) = &self.hidden else { return false };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let has_usual_name = path.iter().any(|part| part == ".envs")
            || name.starts_with(ENV_FILE)
            || name.ends_with(ENV_FILE);

        (has_usual_name || hidden.contains(&normal(path)))
            && !SAMPLE_ENDINGS.iter().any(|ending| name.ends_with(ending))
            && !self.allowed.contains(&normal(path))
    }
}

impl ProjectFiles for PreviewFiles<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if self.is_hidden(path) {
            let why = "a preview does not get its parent's variables and secrets; pass an env \
                       file with --env-file, or override the secret in a second Compose file";
            return Err(io::Error::new(ErrorKind::NotFound, why));
        }
        self.files.read(path)
    }

    fn describe(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<DetailedListing> {
        let mut listing = self.files.describe(path, skipped)?;
        // Reading a single hidden file fails, with advice.
        listing.retain(|file, _| file.is_empty() || !self.is_hidden(&path.join(file)));
        Ok(listing)
    }

    fn entries(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<CopiedEntries> {
        let mut entries = self.files.entries(path, skipped)?;
        entries.retain(|file, entry| {
            entry.kind == CopiedKind::Directory || !self.is_hidden(&path.join(file))
        });
        Ok(entries)
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.files.names(directory)
    }

    fn lookups(&self) -> Option<VariableLookups> {
        self.files.lookups()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::StackName;
    use pontoon_stack_types::previews::Preview;

    use super::*;

    #[test]
    fn the_private_files_of_the_parent_are_hidden_whatever_their_names() {
        let file = "services: {web: {image: a, env_file: ../live.cfg, secrets: [key]}}\n\
                    secrets: {key: {file: key.txt}}";
        let files =
            ["live.cfg", "app/key.txt", "app/vars", "app/.envs/a"].map(|path| (path, "A=1"));
        let files = files.into_iter().chain([("app/compose.yaml", file)]);
        let parent = StackVersion {
            files: files.map(|(path, text)| (path.to_owned(), text.to_owned())).collect(),
            directory: "app".into(),
            env_files: vec!["vars".into()],
            ..StackVersion::default()
        };

        let parent_files = crate::private_files(&StackName::new("default", "a"), &parent).unwrap();
        let preview = Some(Preview { parent_files, ..Preview::default() });
        let version = StackVersion { preview, ..StackVersion::default() };
        let files = vec!["app/compose.yaml".into()];
        let options = ProjectOptions { directory: "/".into(), files, ..ProjectOptions::default() };
        let seen = PreviewFiles::of(&parent, &options, &version);

        let is_readable = |path: &&String| seen.read(&Path::new("/").join(path)).is_ok();
        assert_eq!(Vec::from_iter(parent.files.keys().filter(is_readable)), ["app/compose.yaml"]);
    }

    #[test]
    fn a_preview_gets_only_the_files_and_variables_that_are_named() {
        let file = "services: {web: {image: a, environment: [A=$A]}}";
        let files = [("compose.yaml", file), (".env", "A=live")];
        let files = files.map(|(path, text)| (path.to_owned(), text.to_owned())).into();
        let project = StackVersion { files, ..StackVersion::default() };
        let earlier = StackVersion { preview: Some(Preview::default()), ..StackVersion::default() };
        let has_env_file = |options: &ProjectOptions| {
            let made =
                crate::snapshot(&StackName::new("default", "a"), options, &project, &earlier);
            made.map(|(_, version)| version.files.contains_key(".env"))
        };

        let mut options = ProjectOptions { directory: "/".into(), ..ProjectOptions::default() };
        assert!(!has_env_file(&options).unwrap());
        options.env_files.push(".env".into());
        assert!(has_env_file(&options).unwrap());
        options.environment.insert("A".to_owned(), "live".to_owned());
        assert!(has_env_file(&options).unwrap_err().to_string().contains("shell: A;"));
    }
}
