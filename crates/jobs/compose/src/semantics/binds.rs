//! Decides what the relative paths of a project become. A path that some service can write to is
//! data, and becomes a volume. A path that is only read is copied into each task, so its services
//! can run on any node, unless it is missing or too large for that.
//!
//! A [`KeptCopy`] is the exception. Stacks used to get copies of all paths, and a deploy must not
//! turn those into volumes by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use pontoon_model::docker::{CopiedEntries, CopiedKind, ExactCopy, FileOwner};
use pontoon_stack_types::{FileAccess, VERSION_BYTES_MAX};

use super::volumes::{ProjectPath, ProjectVolumes};
use crate::error::{ComposeError, ComposeResult};
use crate::files::{KeptProject, normal, relative};
use crate::listing::DetailedListing;
use crate::objects::ProjectScope;
use crate::reading::{KeptCopies, KeptCopy};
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
    pub has_rw: bool,
    /// The paths below it at which the service mounts something else.
    pub covered: Vec<PathBuf>,
    pub place: String,
}

impl RelativeBind {
    fn as_kept(&self, kept: &KeptProject) -> KeptCopy {
        KeptCopy { path: relative(&self.path, &kept.anchor), has_rw: self.has_rw }
    }

    fn stays_copy(&self, listing: &DetailedListing, kept: &KeptProject) -> bool {
        match &kept.reading.copies {
            KeptCopies::Inherited(copies) => copies.contains(&self.as_kept(kept)),
            KeptCopies::Stored => {
                let mut volumes = kept.volumes.keys().map(|key| normal(&kept.anchor.join(key)));
                !listing.is_empty()
                    && !volumes.any(|it| it.starts_with(&self.path) || self.path.starts_with(&it))
            }
        }
    }

    fn how_to_get_volume(&self) -> String {
        let change = if self.has_rw { "remove" } else { "add" };
        format!("to make it a volume, {change} the option `rw` (`read_only: false`)")
    }
}

/// A bind with its files.
struct ListedBind {
    bind: RelativeBind,
    /// The position of its service.
    service: usize,
    listing: DetailedListing,
    stays_copy: bool,
}

#[derive(Default)]
pub(crate) struct PlacedBinds {
    pub volumes: Vec<ProjectPath>,
    pub copies: BTreeMap<String, FileAccess>,
    /// The copies that would otherwise be volumes.
    pub kept_copies: BTreeSet<KeptCopy>,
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
    if kept.reading.has_swarm_form {
        // These services have their copies already.
        let binds = services.iter_mut().flat_map(|service| service.binds.drain(..));
        placed.kept_copies = binds.map(|bind| bind.as_kept(kept)).collect();
        return Ok(placed);
    }
    let mut binds = Vec::new();
    for (position, service) in services.iter_mut().enumerate() {
        for bind in service.binds.drain(..) {
            // Asking about data, too, tells root's client that its files name the path.
            let listing =
                scope.loader.files.describe(&bind.path, &bind.covered).unwrap_or_default();
            let stays_copy = bind.stays_copy(&listing, kept);
            binds.push(ListedBind { bind, service: position, listing, stays_copy });
        }
    }
    // Parents come first.
    binds.sort_by(|left, right| left.bind.path.cmp(&right.bind.path));
    // A service on several nodes cannot have one set of data. With a copy, its writes fail at once.
    let is_written = |bind: &RelativeBind, service: &StackService| {
        !bind.is_read_only && service.spec.fits_one_node()
    };
    let written =
        binds.iter().filter(|it| !it.stays_copy && is_written(&it.bind, &services[it.service]));
    let data = Vec::from_iter(written.map(|it| it.bind.path.clone()));

    let mut volumes = ProjectVolumes::new(scope, kept, objects);
    for ListedBind { bind, service, listing, stays_copy } in &binds {
        let service = &mut services[*service];
        let RelativeBind { place, written, .. } = bind;
        let is_data =
            volumes.has(&bind.path) || data.iter().any(|path| path.starts_with(&bind.path));
        let failed = |why: ComposeError| ComposeError::new(format!("{place}: {why}"));
        let is_copied = !is_data && placed.copy(bind, listing, service, scope).map_err(failed)?;
        let is_kept = *stays_copy && !is_data && (!is_copied || is_written(bind, service));
        if is_kept {
            placed.kept_copies.insert(bind.as_kept(kept));
        }
        if is_kept && !is_copied {
            placed.copy_anyway(bind, listing, service, scope).map_err(failed)?;
        } else if !is_copied {
            volumes.mount(bind, service);
            continue;
        }

        if is_written(bind, service) {
            let advice = bind.how_to_get_volume();
            notices.push(format!("{place}: {written} stays a read-only copy; {advice}"));
        } else if !bind.is_read_only {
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

/// A secret cannot be empty.
fn is_empty(listing: &DetailedListing) -> bool {
    listing.is_empty() || listing.get("").is_some_and(|file| file.size == 0)
}

impl PlacedBinds {
    /// The size of all copies with these files; `None` if they cannot be copied.
    fn bytes_with(&self, path: &Path, listing: &DetailedListing) -> Option<u64> {
        let new = listing.iter().filter(|(file, _)| !self.copies.contains_key(&join(path, file)));
        let sizes = new.map(|(_, details)| details.size.saturating_add(FILE_OVERHEAD_BYTES));
        let total = sizes.fold(self.copied_bytes, u64::saturating_add);
        (!is_empty(listing) && total <= COPIED_BYTES_MAX).then_some(total)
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

    /// Copies files that exceed the limits of [`Self::copy`]. The version's own limit still applies.
    fn copy_anyway(
        &mut self,
        bind: &RelativeBind,
        listing: &DetailedListing,
        service: &mut StackService,
        scope: &ProjectScope<'_>,
    ) -> ComposeResult<()> {
        let bytes = listing.values().fold(0_u64, |sum, file| sum.saturating_add(file.size));
        if is_empty(listing) || bytes > VERSION_BYTES_MAX as u64 {
            return Err(ComposeError::new(format!(
                "{} has been a read-only copy, but is now missing, empty or too large to copy; {}",
                bind.written,
                bind.how_to_get_volume()
            )));
        }
        self.copy_contents(bind, listing, service, scope)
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
