//! Which files of this computer a cluster may read.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use pontoon_dockerfile::clean_path;

use crate::platform;

const GIT: &str = ".git";
const PATH_BYTES_MAX: usize = 4095;
/// The directories that hold those of all users. With `sudo`, the home is not the user's own.
const HOMES: [&str; 2] = ["/home", "/Users"];

/// A path as the cluster gets it: with `/`, and on Windows in the form `/C:/Users`.
#[must_use]
pub fn wire_path(path: &Path) -> String {
    String::from_utf8_lossy(&platform::spell(path)).into_owned()
}

/// The files and directories that a cluster may read. The default has none.
#[derive(Clone, Debug, Default)]
pub struct ProjectScope {
    roots: Vec<Root>,
    pub(crate) is_unconfined: bool,
    /// The project's directory.
    pub(crate) directory: Option<PathBuf>,
    /// Paths that are open only in this spelling. A directory's files are not included.
    pub(crate) exact_paths: BTreeSet<String>,
    /// The user whose settings are the reason for this scope, if it is root's.
    pub(crate) other_user: Option<String>,
}

#[derive(Clone, Debug)]
struct Root {
    /// As the cluster names it, without the first slash.
    name: String,
    /// Without symlinks.
    place: PathBuf,
}

impl ProjectScope {
    /// Everything, for the daemon of this computer.
    #[must_use]
    pub fn unconfined() -> Self {
        Self { is_unconfined: true, ..Self::default() }
    }

    /// Adds a directory, or the whole repository that it is in. Returns the directory's
    /// [`wire_path`].
    ///
    /// # Errors
    /// If the directory is missing, or has all of a user's files and was not allowed before.
    pub fn allow_project(&mut self, directory: &Path) -> io::Result<String> {
        let directory = fs::canonicalize(directory)?;
        let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
        let is_named = self.roots.iter().any(|root| directory.starts_with(&root.place));
        if has_home(&directory, home.as_deref()) && !is_named {
            return Err(io::Error::other(
                "the cluster could read your whole home directory; run this in a project's own \
                 directory, or allow that with --allow-path",
            ));
        }

        self.allow(project_root(&directory, home.as_deref()))?;
        Ok(wire_path(self.directory.insert(directory)))
    }

    /// Adds a file or a directory that the user has named. Returns its absolute [`wire_path`].
    ///
    /// # Errors
    /// If the path is empty, or the working directory is gone.
    pub fn allow(&mut self, path: &Path) -> io::Result<String> {
        let absolute = std::path::absolute(path)?;
        let name = clean_path(&wire_path(&absolute));
        // The pipe of a shell's `<(…)` has no other path.
        let place = fs::canonicalize(&absolute).unwrap_or(absolute);

        self.roots.push(Root { name: clean_path(&wire_path(&place)), place: place.clone() });
        self.roots.push(Root { name: name.clone(), place });
        Ok(format!("/{name}"))
    }

    /// Whether the user has allowed this very place.
    pub(crate) fn is_named(&self, place: &Path) -> bool {
        self.is_unconfined || self.roots.iter().any(|root| root.place == place)
    }

    /// The place of a path that the cluster has named. A name that differs from the file's own
    /// spelling is an [`ErrorKind::InvalidFilename`].
    pub(crate) fn locate(&self, path: &str) -> io::Result<PathBuf> {
        if self.is_unconfined || self.exact_paths.contains(path) {
            return Ok(path.into());
        }
        if !path.starts_with('/') || path.len() > PATH_BYTES_MAX {
            return Err(io::Error::other("a path must be absolute, and have at most 4,095 bytes"));
        }

        let path = clean_path(path);
        let roots = self.roots.iter().filter_map(|root| Some((root, below(&root.name, &path)?)));
        let Some((root, rest)) = roots.min_by_key(|(_, rest)| rest.len()) else {
            return Err(match self.is_missing_env_file(&path) {
                true => ErrorKind::NotFound.into(),
                false => self.outside(&path),
            });
        };

        // Each step is checked, so that no error tells what is behind a symlink.
        let mut place = root.place.clone();
        for name in rest.split_terminator('/') {
            place = fs::canonicalize(child(&place, name)?)?;
            self.check(&place, &path)?;
        }
        Ok(place)
    }

    fn check(&self, place: &Path, path: &str) -> io::Result<()> {
        let inside = self.roots.iter().filter_map(|root| place.strip_prefix(&root.place).ok());
        match inside.min_by_key(|rest| rest.as_os_str().len()) {
            None => Err(self.outside(path)),
            Some(rest) if rest.iter().any(is_git) => Err(io::Error::new(
                ErrorKind::PermissionDenied,
                "a cluster may not read .git, which can hold passwords; --allow-path allows a file",
            )),
            Some(_) => Ok(()),
        }
    }

    fn outside(&self, path: &str) -> io::Error {
        let has_drive = matches!(Path::new(path).components().next(), Some(Component::Prefix(_)));
        let slash = if has_drive { "" } else { "/" };
        // A build needs the whole directory.
        let path = path.strip_suffix("/Dockerfile").filter(|it| !it.is_empty()).unwrap_or(path);
        let option = format!("`--allow-path {slash}{path}`");
        let why = match &self.other_user {
            None => format!("the path leads out of the project; to send it, add {option}"),
            Some(user) => format!(
                "the path is outside the project, and may come from a variable or option that \
                 {user} stored in the stack; pass your own --env, --env-file or --file again, or \
                 add {option} if {user} may read it"
            ),
        };
        io::Error::new(ErrorKind::PermissionDenied, why)
    }

    /// Compose looks for `.env` beside a file that the user has named.
    fn is_missing_env_file(&self, path: &str) -> bool {
        // The cluster is then on this computer, and learns nothing new.
        if self.other_user.is_some() && path.ends_with("/.env") {
            return !Path::new("/").join(path).exists();
        }
        self.roots.iter().any(|root| {
            clean_path(&format!("{}/../.env", root.name)) == path
                && !root.place.with_file_name(".env").exists()
        })
    }
}

/// The top of a directory's repository, unless that has all of a user's files.
fn project_root<'d>(directory: &'d Path, home: Option<&Path>) -> &'d Path {
    let top = directory.ancestors().find(|ancestor| ancestor.join(GIT).exists());
    top.filter(|top| !has_home(top, home)).unwrap_or(directory)
}

/// Whether a directory is a user's home, or above it.
fn has_home(directory: &Path, home: Option<&Path>) -> bool {
    home.is_some_and(|home| home.starts_with(directory))
        || directory.parent().is_none()
        || directory.ancestors().take(2).any(|path| HOMES.map(Path::new).contains(&path))
}

/// The rest of a clean path that is at or below another one.
fn below<'p>(root: &str, path: &'p str) -> Option<&'p str> {
    let rest = path.strip_prefix(root)?;
    if root.is_empty() || rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

/// The entry of a directory with exactly this name. Only a listed name is ever opened, so a drive,
/// a backslash, a device or a short name of Windows means nothing.
fn child(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let (lower_case, mut similar) = (name.to_lowercase(), None);
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let listed = wire_path(entry.file_name().as_ref());
        if listed == name {
            return Ok(entry.path());
        }
        if listed.to_lowercase() == lower_case {
            similar = Some(listed);
        }
    }

    Err(match similar {
        Some(listed) => io::Error::new(
            ErrorKind::InvalidFilename,
            format!("{name} is spelled {listed} on the disk, and the case matters on Linux"),
        ),
        None => io::Error::new(ErrorKind::NotFound, "No such file or directory"),
    })
}

fn is_git(name: &OsStr) -> bool {
    name.eq_ignore_ascii_case(GIT)
}

/// Whether a file has settings of a repository or its submodules, such as a URL with a token.
pub(crate) fn is_git_config(place: &Path) -> bool {
    let is_config =
        place.file_prefix().is_some_and(|name| name == "config" || name == "credentials");
    is_config && place.iter().any(is_git)
}

#[cfg(test)]
mod tests;
