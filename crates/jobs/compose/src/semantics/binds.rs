//! Decides what the relative paths of a project become. A path that some service can write to is
//! data, and becomes a volume. A path that is only read is copied into each task, so its services
//! can run on any node, unless it is missing or too large for that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pontoon_model::docker::FileOwner;
use pontoon_model::stack::FileAccess;

use super::volumes::{ProjectPath, ProjectVolumes};
use crate::error::{ComposeError, ComposeResult};
use crate::listing::DetailedListing;
use crate::objects::ProjectScope;
use crate::service::{CopiedDirectory, CopiedFile, DeclaredObjects, StackService};

/// The copies are stored with the version, which has a limit.
const COPIED_BYTES_MAX: u64 = 384 << 10;
const FILE_OVERHEAD_BYTES: u64 = 384;
const OTHERS_READ: u32 = 0o004;
/// A copy is read-only, so a colleague's other umask need not replace the tasks.
const KEPT_MODE: u32 = 0o755;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelativeBind {
    /// As in the file.
    pub written: String,
    pub path: PathBuf,
    pub target: String,
    pub is_read_only: bool,
    /// The paths below it at which the service mounts something else.
    pub covered: Vec<PathBuf>,
    pub place: String,
}

#[derive(Default)]
pub(crate) struct PlacedBinds {
    pub volumes: Vec<ProjectPath>,
    pub copies: BTreeMap<String, FileAccess>,
    copied_bytes: u64,
}

pub(crate) fn place_binds(
    services: &mut [StackService],
    scope: &ProjectScope<'_>,
    objects: &DeclaredObjects,
    notices: &mut Vec<String>,
) -> ComposeResult<PlacedBinds> {
    let mut placed = PlacedBinds::default();
    let Some(kept) = &scope.loader.kept else { return Ok(placed) };
    let mut binds = Vec::new();
    for (position, service) in services.iter_mut().enumerate() {
        binds.extend(service.binds.drain(..).map(|bind| (bind, position)));
    }
    // Parents come first.
    binds.sort_by(|left, right| left.0.path.cmp(&right.0.path));
    // A service on several nodes cannot have one set of data. With a copy, its writes fail at once.
    let written = binds
        .iter()
        .filter(|(bind, position)| !bind.is_read_only && services[*position].spec.fits_one_node());
    let data = Vec::from_iter(written.map(|(bind, _)| bind.path.clone()));

    let mut volumes = ProjectVolumes::new(scope, kept, objects);
    for (bind, position) in &binds {
        let service = &mut services[*position];
        let is_data =
            volumes.has(&bind.path) || data.iter().any(|path| path.starts_with(&bind.path));
        // Asking about data, too, tells root's client that its files name the path.
        let listing = scope.loader.files.describe(&bind.path, &bind.covered).unwrap_or_default();
        if is_data || !placed.make_room(&bind.path, &listing) {
            volumes.mount(bind, service);
            continue;
        }
        placed
            .copy(bind, &listing, service, scope)
            .map_err(|why| ComposeError::new(format!("{}: {why}", bind.place)))?;
        if !bind.is_read_only {
            let RelativeBind { place, written, .. } = bind;
            notices.push(format!(
                "{place}: it runs on several nodes, so the tasks get a read-only copy of {written}"
            ));
        }
    }
    placed.volumes = volumes.into_paths();
    Ok(placed)
}

fn join(directory: &Path, file: &str) -> String {
    directory.iter().chain(Path::new(file)).collect::<PathBuf>().display().to_string()
}

impl PlacedBinds {
    /// Returns whether these files can be copied.
    fn make_room(&mut self, path: &Path, listing: &DetailedListing) -> bool {
        let new = listing.iter().filter(|(file, _)| !self.copies.contains_key(&join(path, file)));
        let sizes = new.map(|(_, details)| details.size.saturating_add(FILE_OVERHEAD_BYTES));
        let total = sizes.fold(self.copied_bytes, u64::saturating_add);
        // A secret cannot be empty.
        let is_empty = listing.is_empty() || listing.get("").is_some_and(|file| file.size == 0);
        if is_empty || total > COPIED_BYTES_MAX {
            return false;
        }
        self.copied_bytes = total;
        true
    }

    fn copy(
        &mut self,
        bind: &RelativeBind,
        listing: &DetailedListing,
        service: &mut StackService,
        scope: &ProjectScope<'_>,
    ) -> ComposeResult<()> {
        let mut directory = CopiedDirectory::new();
        for (file, details) in listing {
            scope.loader.budget.spend(4 << 10).map_err(ComposeError::new)?;
            let mut access = FileAccess { mode: details.mode & KEPT_MODE, ..FileAccess::default() };
            if access.mode & OTHERS_READ == 0 {
                access.owner = FileOwner { uid: details.uid, gid: details.gid };
                let compose = service.spec.container.compose.get_or_insert_default();
                compose.private_files.insert(join(Path::new(&bind.target), file), access.owner);
            }
            let path = join(&bind.path, file);
            let content = scope.loader.bytes(Path::new(&path))?;
            directory.insert(file.clone(), CopiedFile { mode: access.mode, content });
            self.copies.insert(path, access);
        }
        match directory.remove("") {
            Some(file) => service.add_file(scope, &bind.target, file),
            None => drop(service.copies.insert(bind.target.clone(), directory)),
        }
        Ok(())
    }
}
