//! The files and directories of its project that a stack binds. The nodes don't have them, so
//! [`crate::semantics`] turns each into a read-only copy or a volume.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pontoon_docker_types::spec::{FileTarget, SecretUse};
use serde::{Deserialize, Serialize};

use super::mounts::clean;
use super::{ServiceContext, StackService};
use crate::contents::AppContent;
use crate::error::{ComposeError, ComposeResult};
use crate::fields::ComposeField;
use crate::files::{FileLoader, normal};
use crate::names::content_name;
use crate::objects::ProjectScope;
use crate::semantics::RelativeBind;
use crate::short::ShortMount;

/// The mode of a bound file for which a version has none. It may be a script.
pub(crate) const BOUND_FILE_MODE: u32 = 0o555;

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
    has_rw: bool,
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

    // The home directory is a path of the host, except for a file that is only read.
    let is_swarm = !loader.has_compose_semantics();
    if bind.source.starts_with('~')
        && !((bind.is_read_only || is_swarm) && loader.files.read(&bind.path).is_ok())
    {
        return Ok(false);
    }
    if is_swarm {
        bind.copy(all_items, context.scope, draft).map_err(|why| item.error(why))?;
        // Swarm also accepts a relative target for a file.
        draft.binds.extend(bind.relative(item, all_items).ok());
    } else {
        draft.binds.push(bind.relative(item, all_items)?);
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
        let (source, is_read_only, has_rw) = match item.node.text().and_then(ShortMount::parse) {
            Some(mount) if mount.is_path() => {
                (mount.source, mount.options.contains(&"ro"), mount.options.contains(&"rw"))
            }
            _ if member(item, "type") == Some("bind") => {
                let read_only = member(item, "read_only");
                (member(item, "source")?, read_only == Some("true"), read_only == Some("false"))
            }
            _ => return None,
        };
        if source.is_empty() || source.starts_with('/') {
            return None;
        }

        let path = loader.host_path(item.node.place.directory(), source).into();
        Some(Self { source, path, target: clean(target_of(item)?), is_read_only, has_rw })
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
            has_rw: self.has_rw,
            place: item.place(),
        })
    }

    /// What other mounts cover, such as `node_modules`.
    fn covered(&self, all_items: &[ComposeField<'_>]) -> Vec<PathBuf> {
        let targets = all_items.iter().filter_map(target_of);
        let covered = targets.filter_map(|other| Path::new(other).strip_prefix(&self.target).ok());
        covered.filter(|path| !path.as_os_str().is_empty()).map(Path::to_owned).collect()
    }

    /// Gives a service in the [Swarm form](crate::App::has_swarm_form) its copy.
    fn copy(
        &self,
        all_items: &[ComposeField<'_>],
        scope: &ProjectScope<'_>,
        draft: &mut StackService,
    ) -> ComposeResult<()> {
        let loader = scope.loader;
        if loader.exists(&self.path) {
            let content = loader.bytes(&self.path)?;
            draft.add_file(scope, &self.target, CopiedFile { mode: BOUND_FILE_MODE, content });
            return Ok(());
        }

        let listing = loader.files.describe(&self.path, &self.covered(all_items));
        let mut copy = CopiedDirectory::new();
        for (name, details) in listing.unwrap_or_default() {
            let content = loader.bytes(&self.path.join(&name))?;
            copy.insert(name, CopiedFile { mode: details.mode, content });
        }
        if copy.is_empty() {
            return Err(ComposeError::new(format!("{} is missing or empty", self.source)));
        }
        draft.copies.insert(normal(Path::new(&self.target)).display().to_string(), copy);
        Ok(())
    }

    fn check_absolute(&self) -> Result<(), String> {
        let target = Path::new(&self.target);
        if !target.is_absolute() || target.parent().is_none() {
            return Err(format!("the target {:?} must be an absolute path below /", self.target));
        }

        Ok(())
    }
}
