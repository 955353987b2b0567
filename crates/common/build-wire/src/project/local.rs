//! A project on this computer: the answers to a manager's questions.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::PathBuf;

use pontoon_dockerfile::MAIN_CONTEXT;
use pontoon_uploads::Manifest;

use super::BuildFiles;
use crate::build::BuildOrder;
use crate::build::client::LocalBuild;
use crate::checkout::{Checkout, crlf_warning};
use crate::listing::{FileDetails, describe_files, list_entries, list_files, list_names};
use crate::logins::{DockerLogins, UserLogin};
use crate::mentions::{COMPOSE_VARIABLES, HOME, Mentions, referred_variables};
use crate::scope::{ProjectScope, wire_path};

/// A byte more than a manager accepts, so that its error names the limit.
const FILE_BYTES_MAX: u64 = (4 << 20) + 1;
/// Files in these directories name tokens and registries that no deployment needs.
const OF_OTHER_TOOLS: [&str; 3] = ["node_modules", "site-packages", ".github"];

/// Fails if a project with this `x-context` is meant for another cluster.
type ContextCheck = Box<dyn FnMut(&str) -> io::Result<()> + Send + Sync>;

/// The files, variables and logins that a client has for a project, and what it has sent of them.
#[derive(Default)]
pub struct LocalProject {
    scope: ProjectScope,
    checkout: Checkout,
    /// The paths that the manager has asked for while the scope was unconfined.
    requested: BTreeSet<String>,
    /// Those of them that services mount.
    mounted: BTreeSet<String>,
    /// Where the mounted paths with a symlink in them really are.
    symlinks: BTreeMap<String, String>,
    /// A pipe can be read only once, but each order needs its content.
    pipes: BTreeMap<PathBuf, Vec<u8>>,
    context_check: Option<ContextCheck>,
    pub(super) environment: BTreeMap<String, String>,
    pub(super) logins: DockerLogins,
    pub(super) mentions: Mentions,
    /// The variables of the shell that the files sent so far refer to.
    referred: BTreeSet<String>,
    /// The variables of the shell that the manager has asked for, and got.
    sent: BTreeSet<String>,
    /// Those that it has asked for in vain. A later file may still refer to them.
    withheld: BTreeSet<String>,
    warnings: BTreeSet<String>,
    /// Messages for the user that have not been printed yet.
    pub(super) notes: Vec<String>,
}

/// Spells the paths in Compose's variables for the manager. Windows separates files with `;`.
fn spell_path_lists(environment: &mut BTreeMap<String, String>) {
    const SEPARATOR: &str = "COMPOSE_PATH_SEPARATOR";
    let of_files = environment.get(SEPARATOR).map_or(";", String::as_str).to_owned();
    if environment.contains_key("COMPOSE_FILE") {
        environment.insert(SEPARATOR.to_owned(), of_files.clone());
    }

    for (name, separator) in [("COMPOSE_FILE", of_files.as_str()), ("COMPOSE_ENV_FILES", ",")] {
        if let Some(list) = environment.get_mut(name) {
            let paths = list.split(separator).map(|path| wire_path(path.as_ref()));
            *list = Vec::from_iter(paths).join(separator);
        }
    }
}

fn ignore_list(context: &str) -> String {
    format!("{context}/.dockerignore")
}

impl LocalProject {
    /// A project with the variables of this process, and the user's logins.
    #[must_use]
    pub fn new(scope: ProjectScope) -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let mut environment = BTreeMap::from_iter(variables);
        if cfg!(windows) {
            environment
                .extend(std::env::home_dir().map(|home| (HOME.to_owned(), wire_path(&home))));
            // Without it, `${PWD}/data` would be the server's `/data`.
            let directory = std::env::current_dir().ok();
            environment.extend(directory.map(|path| ("PWD".to_owned(), wire_path(&path))));
            spell_path_lists(&mut environment);
        }

        let mut project = Self { environment, logins: DockerLogins::of_user(), ..Self::default() };
        project.set_scope(scope);
        project
    }

    /// Ends an order before any build if `check` refuses the `x-context` that the manager finds.
    pub fn set_context_check(
        &mut self,
        check: impl FnMut(&str) -> io::Result<()> + Send + Sync + 'static,
    ) {
        self.context_check = Some(Box::new(check));
    }

    pub(super) fn check_context(&mut self, name: &str) -> io::Result<()> {
        self.context_check.as_mut().map_or(Ok(()), |check| check(name))
    }

    /// Changes what the next orders may read.
    pub fn set_scope(&mut self, scope: ProjectScope) {
        self.checkout = scope.directory.as_deref().map(Checkout::of).unwrap_or_default();
        self.scope = scope;
    }

    /// Keeps the paths of the orders so far out of [`Self::confine`].
    pub fn forget_requested_paths(&mut self) {
        self.requested.clear();
        self.mounted.clear();
    }

    /// Ends an unconfined scope before an order that has input from `other_user`. Beyond `scope`,
    /// that order gets only the paths that earlier orders have used, and these build contexts.
    pub fn confine(&mut self, scope: ProjectScope, build_contexts: &[String], other_user: &str) {
        self.set_scope(scope);
        self.scope.other_user = Some(other_user.to_owned());
        self.scope.exact_paths = std::mem::take(&mut self.requested);
        for context in build_contexts {
            self.scope.exact_paths.extend([context.clone(), ignore_list(context)]);
        }
    }

    /// Allows the logins to the registries that the user has named in an option. An order does not
    /// count, because it repeats what the cluster has stored.
    pub fn mention(&mut self, text: &str) {
        self.mentions.add(text.as_bytes());
    }

    /// The user's login to a registry, if the project names that registry.
    #[must_use]
    pub fn login(&self, registry: &str) -> Option<UserLogin> {
        let is_allowed = self.scope.is_unconfined || self.mentions.has_registry(registry);
        is_allowed.then(|| self.logins.login(registry))?
    }

    fn warn(&mut self, text: &str) {
        if self.warnings.insert(text.to_owned()) {
            self.notes.push(format!("warning: {text}"));
        }
    }

    /// A name in the wrong case is missing, as in a checkout on Linux. The file may be optional,
    /// so the user is also warned.
    pub(super) fn locate(&mut self, path: &str) -> io::Result<PathBuf> {
        if self.scope.is_unconfined {
            self.requested.insert(path.to_owned());
        }
        match self.scope.locate(path) {
            Err(error) if error.kind() == ErrorKind::InvalidFilename => {
                // A manager tries both spellings of this name.
                if !path.to_lowercase().ends_with("/dockerfile") {
                    self.warn(&error.to_string());
                }
                Err(io::Error::new(ErrorKind::NotFound, error))
            }
            place => place,
        }
    }

    fn directory(&mut self, path: &str) -> io::Result<PathBuf> {
        let place = self.locate(path)?;
        if fs::metadata(&place)?.is_dir() {
            Ok(place)
        } else {
            Err(ErrorKind::NotADirectory.into())
        }
    }

    pub(crate) fn read(&mut self, path: &str) -> io::Result<Vec<u8>> {
        let place = self.locate(path)?;
        if let Some(content) = self.pipes.get(&place) {
            return Ok(content.clone());
        }
        let metadata = fs::metadata(&place)?;
        if metadata.is_dir() {
            return Err(ErrorKind::IsADirectory.into());
        }
        // A pipe or a device can block its reader forever.
        if !metadata.is_file() && !self.scope.is_named(&place) {
            return Err(io::Error::other(
                "not a regular file; to read it, name it with --allow-path",
            ));
        }

        self.checkout.check_symlinks(&place)?;
        let mut content = Vec::new();
        self.checkout.open(&place)?.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
        if !metadata.is_file() {
            self.pipes.insert(place.clone(), content.clone());
        }
        if let Some(warning) = crlf_warning(&place, &content) {
            self.warn(&warning);
        }

        let is_foreign = place.iter().any(|name| OF_OTHER_TOOLS.map(OsStr::new).contains(&name));
        if is_foreign && !self.scope.is_named(&place) {
            return Ok(content);
        }

        let referred = referred_variables(&content).into_iter();
        self.referred.extend(referred.filter(|name| self.environment.contains_key(name)));
        self.mentions.add(&content);
        Ok(content)
    }

    pub(super) fn list(
        &mut self,
        path: &str,
        skipped: &[String],
    ) -> io::Result<BTreeMap<String, u32>> {
        let skipped = Vec::from_iter(skipped.iter().map(PathBuf::from));
        let listing = list_files(&self.directory(path)?, &skipped)?;
        if listing.keys().any(|file| file.to_str().is_none()) {
            return Err(io::Error::other("a name in it is not UTF-8"));
        }
        Ok(listing.into_iter().map(|(file, mode)| (wire_path(&file), mode)).collect())
    }

    pub(super) fn describe(
        &mut self,
        path: &str,
        skipped: &[String],
    ) -> io::Result<BTreeMap<String, FileDetails>> {
        if self.scope.is_unconfined {
            self.mounted.insert(path.to_owned());
        }
        let place = self.locate(path)?;
        let real = wire_path(&fs::canonicalize(&place).unwrap_or_else(|_| place.clone()));
        if real != path {
            self.symlinks.insert(path.to_owned(), real);
        }
        describe_files(&place, &Vec::from_iter(skipped.iter().map(PathBuf::from)))
    }

    /// Where the mounted paths with a symlink in them really are, by their absolute paths.
    #[must_use]
    pub fn symlinks(&self) -> &BTreeMap<String, String> {
        &self.symlinks
    }

    pub(super) fn entries(&mut self, path: &str, skipped: &[String]) -> io::Result<Manifest> {
        let mut place = self.locate(path)?;
        // The digests in a manifest can give away the contents of short files.
        if place.is_dir() {
            place = self.locate_upload(path)?;
        }
        list_entries(&place, &Vec::from_iter(skipped.iter().map(PathBuf::from)))
    }

    /// The place of a path that is uploaded with all its files. Having been a build context, or a
    /// file that was read, doesn't allow that.
    pub(crate) fn locate_upload(&mut self, path: &str) -> io::Result<PathBuf> {
        if self.is_confined()
            && !self.mounted.contains(path)
            && self.scope.exact_paths.contains(path)
        {
            let mut scope = self.scope.clone();
            scope.exact_paths.clear();
            return scope.locate(path);
        }
        let place = self.locate(path)?;
        self.checkout.check_symlinks(&place)?;
        Ok(place)
    }

    pub(super) fn is_confined(&self) -> bool {
        !self.scope.is_unconfined
    }

    pub(super) fn names(&mut self, path: &str) -> io::Result<BTreeSet<String>> {
        list_names(&self.directory(path)?)
    }

    /// To the manager, a variable that it may not have looks like one that is not set.
    pub(super) fn variables(&mut self, names: BTreeSet<String>) -> BTreeMap<String, String> {
        let (mut values, mut new) = (BTreeMap::new(), Vec::new());
        for name in names {
            let Some(value) = self.environment.get(&name).cloned() else { continue };
            let is_referred = self.referred.contains(&name) || COMPOSE_VARIABLES.contains(&&*name);
            if !is_referred && !self.scope.is_unconfined {
                self.withheld.insert(name);
                continue;
            }

            if self.sent.insert(name.clone()) {
                new.push(name.clone());
            }
            self.mentions.add(value.as_bytes());
            values.insert(name, value);
        }

        if !new.is_empty() && !self.scope.is_unconfined {
            self.notes.push(format!("sending variables of this shell: {}", new.join(", ")));
        }
        values
    }

    pub(super) fn warn_of_withheld_variables(&mut self) {
        for name in &self.withheld - &self.sent {
            self.warn(&format!("the variable {name} is not sent, because no file refers to it"));
        }
    }

    pub(super) fn build(&mut self, files: BuildFiles) -> io::Result<LocalBuild> {
        let BuildFiles { directories: paths, ignored, hidden, repository } = files;
        let failed = |path: &str, error: io::Error| {
            io::Error::new(error.kind(), format!("open {path}: {error}"))
        };

        let mut directories = BTreeMap::new();
        for (name, path) in paths {
            let place = self.directory(&path).map_err(|error| failed(&path, error))?;
            let reads_list = name != MAIN_CONTEXT || ignored.is_none();
            if reads_list && place.join(".dockerignore").exists() {
                let list = ignore_list(&path);
                self.locate(&list).map_err(|error| failed(&list, error))?;
            }
            directories.insert(name, place);
        }

        Ok(LocalBuild {
            order: BuildOrder { repository, ..BuildOrder::default() },
            directories,
            ignored,
            hidden,
            logins: self.logins.clone(),
            confinement: (!self.scope.is_unconfined).then(|| self.mentions.clone()),
            ..LocalBuild::default()
        })
    }
}
