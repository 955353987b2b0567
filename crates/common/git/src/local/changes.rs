//! Finds uncommitted changes, as `git status` does. gix's own status would add several crates to
//! the binary, and would run the repository's filter programs.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use gix::index::entry::{Flags, Mode, Stat};
use gix::index::{Entry, State};
use gix::objs::{Kind, compute_hash, compute_stream_hash};
use gix::worktree::stack::state::ignore::Source;
use gix::{ObjectId, Repository};

/// The search for untracked files gives up after this many directory entries.
const ENTRIES_MAX: usize = 500_000;

/// Whether the files in a directory differ from the checked-out commit. Untracked env files don't
/// count, because they aren't meant to be committed.
pub(super) fn find(repository: &Repository, directory: &Path) -> Option<bool> {
    let root = repository.workdir()?;
    let inside = directory.strip_prefix(root).ok()?;
    let index = repository.index_or_empty().ok()?;
    let committed = repository.index_from_tree(&repository.head_tree_id().ok()?).ok()?;

    // A sparse index has whole directories as entries, so it can't be compared file by file.
    let is_staged = !index.is_sparse() && contents(&index, inside) != contents(&committed, inside);
    let is_edited = |(path, entry): (&Path, &Entry)| {
        !entry.flags.intersects(Flags::SKIP_WORKTREE | Flags::ASSUME_VALID)
            && entry.mode != Mode::COMMIT
            && is_unchanged(repository, &index, &root.join(path), entry) != Some(true)
    };
    Some(
        is_staged
            || entries(&index, inside).any(is_edited)
            || has_untracked_file(repository, &index, inside)?,
    )
}

fn entries<'i>(index: &'i State, inside: &'i Path) -> impl Iterator<Item = (&'i Path, &'i Entry)> {
    let all = index.entries().iter();
    let all = all.map(move |entry| (Path::new(OsStr::from_bytes(entry.path(index))), entry));
    all.filter(move |(path, _)| path.starts_with(inside))
}

fn contents<'i>(index: &'i State, inside: &'i Path) -> Vec<(&'i Path, ObjectId)> {
    entries(index, inside).map(|(path, entry)| (path, entry.id)).collect()
}

/// `None` if the file can't be read.
fn is_unchanged(
    repository: &Repository,
    index: &State,
    path: &Path,
    entry: &Entry,
) -> Option<bool> {
    let options = repository.stat_options().ok()?;
    let metadata = gix::index::fs::Metadata::from_path_no_follow(path).ok()?;
    let is_untouched = entry.stat.matches(&Stat::from_fs(&metadata).ok()?, options);
    if is_untouched && !entry.stat.is_racy(index.timestamp(), options) {
        return Some(true);
    }

    let hash = repository.object_hash();
    let id = if entry.mode == Mode::SYMLINK {
        compute_hash(hash, Kind::Blob, fs::read_link(path).ok()?.as_os_str().as_bytes())
    } else {
        // Opening a pipe would block.
        let length = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file)?.len();
        let mut file = File::open(path).ok()?;
        let progress = &mut gix::progress::Discard;
        compute_stream_hash(hash, Kind::Blob, &mut file, length, progress, || false)
    };
    if id.ok()? == entry.id {
        return Some(true);
    }

    // With Git LFS or converted line endings, a file never has the hash of its blob. Its size is
    // different too, which tells it from a file that was edited in the second of its checkout.
    let blob_size = repository.find_header(entry.id).ok()?.size();
    Some(is_untouched && blob_size != u64::from(entry.stat.size))
}

fn has_untracked_file(repository: &Repository, index: &State, inside: &Path) -> Option<bool> {
    let root = repository.workdir()?;
    let mut excludes = repository.excludes(index, None, Source::default()).ok()?;
    let mut directories = vec![inside.to_owned()];
    let mut remaining = ENTRIES_MAX;
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory)).into_iter().flatten().flatten() {
            remaining = remaining.checked_sub(1)?;
            let name = entry.file_name();
            let path = directory.join(&name);
            let is_directory = entry.file_type().ok()?.is_dir();
            let mode = if is_directory { Mode::DIR } else { Mode::FILE };

            // A submodule is in the index too.
            let is_tracked = index.entry_by_path(path.as_os_str().as_bytes().into()).is_some();
            if name == ".git"
                || name.as_bytes().starts_with(b".env")
                || is_tracked
                || excludes.at_path(&path, Some(mode)).ok()?.is_excluded()
            {
                continue;
            }
            if !is_directory {
                return Some(true);
            }
            directories.push(path);
        }
    }
    Some(false)
}
