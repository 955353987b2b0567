//! The files and directories of its project that a kept stack binds. The nodes do not have them, so
//! the tasks get copies.
//!
//! With Swarm semantics, a copy is read-only also without `ro`, and a directory that is evidently
//! meant for writing is refused. With Compose semantics, [`crate::semantics`] decides.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use pontoon_docker_types::spec::{FileTarget, SecretUse};
use pontoon_stack_types::VERSION_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::mounts::clean;
use super::{ServiceContext, StackService};
use crate::contents::AppContent;
use crate::error::ComposeResult;
use crate::fields::ComposeField;
use crate::files::{FileLoader, normal};
use crate::limits;
use crate::listing::FileListing;
use crate::names::content_name;
use crate::objects::ProjectScope;
use crate::semantics::RelativeBind;
use crate::short::ShortMount;

/// A bound file may be a script.
const BOUND_FILE_MODE: u32 = 0o555;
/// What a file of a directory takes from the project's budget, besides its content.
const FILE_OVERHEAD_BYTES: usize = 4 << 10;
/// Where programs write: below these paths, and in directories with these names.
const DATA_PATHS: [&str; 5] = ["/bitnami", "/data", "/var/lib", "/var/log", "/var/opt"];
const DATA_NAMES: [&str; 8] =
    ["backup", "backups", "data", "letsencrypt", "logs", "media", "storage", "uploads"];
const DATABASE_ENDINGS: [&str; 5] = [".db", ".rdb", ".sqlite", ".sqlite3", "PG_VERSION"];
/// Files that only keep an empty directory in Git.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];

/// The files of a directory, by their paths in it.
pub(crate) type CopiedDirectory = BTreeMap<String, CopiedFile>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedFile {
    pub mode: u32,
    #[serde(skip)]
    pub content: Vec<u8>,
}

/// A bind mount whose source is not an absolute path.
struct ProjectBind<'n> {
    /// As it is written.
    source: &'n str,
    path: PathBuf,
    target: String,
    is_read_only: bool,
}

/// Copies what an item of `volumes` binds of the project. Returns whether it is such a bind.
pub(super) fn read(
    item: &ComposeField<'_>,
    all_items: &[ComposeField<'_>],
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<bool> {
    let loader = context.scope.loader;
    let Some(bind) = ProjectBind::of(item, loader) else { return Ok(false) };

    if loader.has_compose_semantics() {
        // The home directory is a path of the host, except for a file that is only read.
        let is_of_host = bind.source.starts_with('~')
            && !(bind.is_read_only && loader.files.read(&bind.path).is_ok());
        if !is_of_host {
            draft.binds.push(bind.relative(item, all_items)?);
        }
        return Ok(!is_of_host);
    }
    if loader.exists(&bind.path) {
        bind.copy_file(context, draft).map_err(|why| item.error(why))?;
    } else if bind.source.starts_with('~') {
        return Ok(false);
    } else {
        let copy = bind.copy_directory(all_items, loader).map_err(|why| item.error(why))?;
        draft.copies.insert(normal(Path::new(&bind.target)).display().to_string(), copy);
        limits::COPIES.check(loader, item, draft.copies.values().map(BTreeMap::len).sum())?;
    }

    if !bind.is_read_only {
        let notice = format!("the tasks get a read-only copy of {}", bind.source);
        context.notices.push(item.message(notice));
    }
    Ok(true)
}

impl StackService {
    /// Mounts a read-only copy of a file.
    pub(crate) fn add_file(&mut self, scope: &ProjectScope<'_>, target: &str, copy: CopiedFile) {
        let name = content_name(&scope.scoped(&format!("{}{target}", self.name)));
        let file = FileTarget {
            name: target.to_owned(),
            uid: "0".to_owned(),
            gid: "0".to_owned(),
            mode: copy.mode,
        };
        let used = SecretUse { file, secret_id: String::new(), secret_name: name.clone() };
        self.spec.container.config.secrets.push(used);
        let labels = scope.labels([].into());
        self.bound_files.push(AppContent { name, labels, templating: None, data: copy.content });
    }
}

fn member<'n>(item: &ComposeField<'n>, name: &str) -> Option<&'n str> {
    item.node.map()?.get(name)?.text()
}

pub(super) fn target_of<'n>(item: &ComposeField<'n>) -> Option<&'n str> {
    member(item, "target").or_else(|| Some(ShortMount::parse(item.node.text()?)?.target))
}

impl<'n> ProjectBind<'n> {
    fn of(item: &ComposeField<'n>, loader: &FileLoader<'_>) -> Option<Self> {
        let (source, is_read_only) = match item.node.text().and_then(ShortMount::parse) {
            Some(mount) if mount.is_path() => (mount.source, mount.options.contains(&"ro")),
            _ if member(item, "type") == Some("bind") => {
                (member(item, "source")?, member(item, "read_only") == Some("true"))
            }
            _ => return None,
        };
        if source.is_empty() || source.starts_with('/') {
            return None;
        }

        let path = loader.host_path(item.node.place.directory(), source).into();
        Some(Self { source, path, target: clean(target_of(item)?), is_read_only })
    }

    fn relative(
        self,
        item: &ComposeField<'_>,
        all_items: &[ComposeField<'_>],
    ) -> ComposeResult<RelativeBind> {
        self.check_absolute().map_err(|why| item.error(why))?;
        Ok(RelativeBind {
            covered: self.covered(all_items),
            written: self.source.to_owned(),
            path: self.path,
            target: normal(Path::new(&self.target)).display().to_string(),
            is_read_only: self.is_read_only,
            place: item.place(),
        })
    }

    /// What other mounts cover, such as `node_modules`.
    fn covered(&self, all_items: &[ComposeField<'_>]) -> Vec<PathBuf> {
        let targets = all_items.iter().filter_map(target_of);
        let covered = targets.filter_map(|other| Path::new(other).strip_prefix(&self.target).ok());
        covered.filter(|path| !path.as_os_str().is_empty()).map(Path::to_owned).collect()
    }

    /// Makes a secret of the file.
    fn copy_file(
        &self,
        context: &ServiceContext<'_>,
        draft: &mut StackService,
    ) -> Result<(), String> {
        let (scope, target) = (context.scope, &self.target);
        let content = scope.loader.bytes(&self.path).map_err(|error| error.to_string())?;
        if content.is_empty() {
            return Err(format!("{} is empty; use a volume for data", self.source));
        }

        draft.add_file(scope, target, CopiedFile { mode: BOUND_FILE_MODE, content });
        Ok(())
    }

    fn copy_directory(
        &self,
        all_items: &[ComposeField<'_>],
        loader: &FileLoader<'_>,
    ) -> Result<CopiedDirectory, String> {
        self.check_absolute()?;
        self.check_target()?;
        let listing = match loader.files.list(&self.path, &self.covered(all_items)) {
            Err(error) if error.kind() == ErrorKind::NotFound => FileListing::new(),
            result => result.map_err(|error| self.not_copied(&error.to_string()))?,
        };
        self.check_files(&listing)?;

        let (mut copy, mut bytes) = (CopiedDirectory::new(), 0);
        for (path, mode) in listing {
            loader.budget.spend(FILE_OVERHEAD_BYTES)?;
            let name = path
                .to_str()
                .ok_or_else(|| self.not_copied("it contains a name that is not UTF-8"))?;
            let content = loader.bytes(&self.path.join(name));
            let content = content.map_err(|error| self.not_copied(&error.to_string()))?;

            bytes += content.len();
            if bytes > VERSION_BYTES_MAX {
                let most = VERSION_BYTES_MAX >> 10;
                return Err(self.not_copied(&format!("it has more than {most} KiB")));
            }
            copy.insert(name.to_owned(), CopiedFile { mode, content });
        }
        Ok(copy)
    }

    fn check_absolute(&self) -> Result<(), String> {
        let target = Path::new(&self.target);
        if !target.is_absolute() || target.parent().is_none() {
            return Err(format!("the target {:?} must be an absolute path below /", self.target));
        }

        Ok(())
    }

    fn check_target(&self) -> Result<(), String> {
        let target = Path::new(&self.target);
        let is_for_data = DATA_PATHS.iter().any(|path| target.starts_with(path))
            || DATA_NAMES.iter().any(|name| target.ends_with(name));
        match is_for_data && !self.is_read_only {
            true => Err(self.meant_for_writing(&format!("programs write to {}", self.target))),
            false => Ok(()),
        }
    }

    fn check_files(&self, listing: &FileListing) -> Result<(), String> {
        let Self { source, target, .. } = self;
        let is_placeholder = |path: &PathBuf| {
            !self.is_read_only && PLACEHOLDERS.iter().any(|name| path.ends_with(name))
        };
        if listing.keys().all(is_placeholder) {
            return Err(format!(
                "{source} is missing or empty; to store data there, use a named volume such as \
                 `NAME:{target}`, or deploy with --compose-semantics"
            ));
        }

        let mut names = listing.keys().filter_map(|path| path.to_str());
        let database = names.find(|name| DATABASE_ENDINGS.iter().any(|end| name.ends_with(end)));
        match database.filter(|_| !self.is_read_only) {
            Some(name) => Err(self.meant_for_writing(&format!("{name} seems to be a database"))),
            None => Ok(()),
        }
    }

    fn meant_for_writing(&self, evidence: &str) -> String {
        format!(
            "the tasks would get a read-only copy of {}, but {evidence}. If the service writes \
             there, use a named volume or deploy with --compose-semantics. If the service only \
             reads the files, add `:ro`",
            self.source
        )
    }

    fn not_copied(&self, why: &str) -> String {
        let advice = "copy it into the image, and remove the mount";
        format!("the stack cannot keep {}: {why}; {advice}", self.source)
    }
}
