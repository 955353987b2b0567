//! Decides what the relative paths of a project become. A path that some service can write to is
//! data, and becomes a volume. A path that is only read is copied into each task, so its services
//! can run on any node, unless it is missing or too large for that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pontoon_model::docker::{CopiedEntries, CopiedKind, ExactCopy, FileOwner};
use pontoon_stack_types::FileAccess;

use super::volumes::{ProjectPath, ProjectVolumes};
use crate::error::{ComposeError, ComposeResult};
use crate::listing::DetailedListing;
use crate::objects::ProjectScope;
use crate::service::{CopiedDirectory, CopiedFile, DeclaredObjects, StackService};

/// The copies are stored with the version, which has a limit.
const COPIED_BYTES_MAX: u64 = 384 << 10;
const FILE_OVERHEAD_BYTES: u64 = 384;
/// Their entries are also in an annotation of each task, which has a lower limit.
const ENTRY_BYTES_MAX: usize = 128 << 10;
const ENTRY_OVERHEAD_BYTES: usize = 64;
const OTHERS_READ: u32 = 0o004;
/// What the Secret's volume has of a file's mode. The entries have the rest.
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
    /// By the names of the services.
    entry_bytes: BTreeMap<String, usize>,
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
        let failed = |why: ComposeError| ComposeError::new(format!("{}: {why}", bind.place));
        let is_copied = !is_data && placed.copy(bind, &listing, service, scope).map_err(failed)?;
        if !is_copied {
            volumes.mount(bind, service);
            continue;
        }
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

/// Whether the entries are those of these files. They are missing in a version from an older client,
/// and outdated if a version's files were edited through the API.
fn describes(entries: &CopiedEntries, listing: &DetailedListing) -> bool {
    let files = entries.iter().filter(|(_, entry)| entry.kind != CopiedKind::Directory);
    files.map(|(path, _)| path).eq(listing.keys())
}

fn size_of_entries(entries: &CopiedEntries) -> usize {
    let sizes = entries.iter().map(|(path, entry)| match &entry.kind {
        CopiedKind::Symlink(target) => path.len() + target.len(),
        CopiedKind::File | CopiedKind::Directory => path.len(),
    });
    sizes.map(|size| size + ENTRY_OVERHEAD_BYTES).sum()
}

impl PlacedBinds {
    /// The size of all copies with these files; `None` if they cannot be copied.
    fn bytes_with(&self, path: &Path, listing: &DetailedListing) -> Option<u64> {
        let new = listing.iter().filter(|(file, _)| !self.copies.contains_key(&join(path, file)));
        let sizes = new.map(|(_, details)| details.size.saturating_add(FILE_OVERHEAD_BYTES));
        let total = sizes.fold(self.copied_bytes, u64::saturating_add);
        // A secret cannot be empty.
        let is_empty = listing.is_empty() || listing.get("").is_some_and(|file| file.size == 0);
        (!is_empty && total <= COPIED_BYTES_MAX).then_some(total)
    }

    /// Gives a service a copy of the files, and returns whether that was possible.
    fn copy(
        &mut self,
        bind: &RelativeBind,
        listing: &DetailedListing,
        service: &mut StackService,
        scope: &ProjectScope<'_>,
    ) -> ComposeResult<bool> {
        let Some(total) = self.bytes_with(&bind.path, listing) else { return Ok(false) };
        let entries = scope.loader.entries(&bind.path, &bind.covered)?;
        let size = size_of_entries(&entries);
        scope.loader.budget.spend(size).map_err(ComposeError::new)?;
        let entry_bytes = self.entry_bytes.entry(service.name.clone()).or_default();
        if *entry_bytes + size > ENTRY_BYTES_MAX {
            return Ok(false);
        }
        *entry_bytes += size;
        self.copied_bytes = total;

        if describes(&entries, listing) {
            let compose = service.spec.container.compose.get_or_insert_default();
            let copy = ExactCopy { entries, is_secret: false };
            compose.exact_copies.insert(bind.target.clone(), copy);
        }
        self.copy_contents(bind, listing, service, scope).map(|()| true)
    }

    fn copy_contents(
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
