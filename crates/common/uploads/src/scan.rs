//! Reads a directory of this computer.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use pontoon_units::format_size;

use crate::digest::{buffered, copy_with_digest};
use crate::manifest::{Content, ENTRIES_MAX, Entry, Manifest, Owner};

/// The total size of the files in one path. Each deploy reads all of them.
const BYTES_MAX: u64 = 64 << 30;
/// A scan uses another thread for this many bytes, and for this many files.
const BYTES_PER_THREAD: u64 = 8 << 20;
const FILES_PER_THREAD: usize = 1_000;
const THREADS_MAX: usize = 8;

#[cfg(unix)]
#[must_use]
pub fn mode_and_owner(metadata: &Metadata) -> (u32, Option<Owner>) {
    use std::os::unix::fs::MetadataExt;

    let owner = Owner { uid: metadata.uid(), gid: metadata.gid() };
    (metadata.mode() & 0o7777, cfg!(target_os = "linux").then_some(owner))
}

/// Windows has no modes, and any file may be a script.
#[cfg(not(unix))]
#[must_use]
pub fn mode_and_owner(_: &Metadata) -> (u32, Option<Owner>) {
    (0o755, None)
}

fn place(root: &Path, path: &str) -> PathBuf {
    if path.is_empty() { root.to_owned() } else { root.join(path) }
}

fn with_path(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::other(format!("read {}: {error}", path.display()))
}

/// Lists a directory or a file, with the digests of the files. Symlinks below it are not followed,
/// and sockets, pipes and devices are left out.
///
/// # Errors
/// [`io::ErrorKind::NotFound`] only if `root` itself is missing.
pub fn scan(root: &Path, is_skipped: &dyn Fn(&str) -> bool) -> io::Result<Manifest> {
    scan_with_progress(root, is_skipped, &mut |_, _| {})
}

/// Like [`scan`], and reports how many bytes it has hashed, and of how many.
///
/// # Errors
/// As for [`scan`].
pub fn scan_with_progress(
    root: &Path,
    is_skipped: &dyn Fn(&str) -> bool,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> io::Result<Manifest> {
    let root = fs::canonicalize(root)?;
    let mut manifest = list(&root, is_skipped)?;
    let total = check_size(&root, &manifest)?;

    let wanted = 1 + (total / BYTES_PER_THREAD) as usize + manifest.0.len() / FILES_PER_THREAD;
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let counter = Counter { total, progress: Mutex::new((0, progress)) };
    let queue = Mutex::new(manifest.0.iter_mut());
    let hash_files = || loop {
        let Some((path, entry)) = queue.lock().next() else { return Ok(()) };
        if let Err(error) = hash_file(&place(&root, path), entry, &counter) {
            // This stops the other threads.
            queue.lock().by_ref().for_each(drop);
            return Err(error);
        }
    };
    thread::scope(|scope| {
        let others = 1..wanted.min(cores).min(THREADS_MAX);
        let others = Vec::from_iter(others.map(|_| scope.spawn(hash_files)));
        hash_files()?;
        others.into_iter().try_for_each(|other| other.join().expect("hashing doesn't panic"))
    })?;
    Ok(manifest)
}

fn hash_file(place: &Path, entry: &mut Entry, mut counter: &Counter<'_>) -> io::Result<()> {
    let Content::File { size, digest } = &mut entry.content else { return Ok(()) };
    let file = File::open(place).map_err(with_path(place))?;
    // The file may grow while it is read.
    let hashed = copy_with_digest(&mut buffered(file.take(BYTES_MAX)), &mut counter);
    (*size, *digest) = hashed.map_err(with_path(place))?;
    Ok(())
}

type Report<'p> = &'p mut (dyn FnMut(u64, u64) + Send);

/// Reports the bytes that all threads write to it.
struct Counter<'p> {
    total: u64,
    progress: Mutex<(u64, Report<'p>)>,
}

impl Write for &Counter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut progress = self.progress.lock();
        let (done, report) = &mut *progress;
        *done += bytes.len() as u64;
        report(*done, self.total);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the total size of the files. The error names the largest.
fn check_size(root: &Path, manifest: &Manifest) -> io::Result<u64> {
    let sizes = || manifest.0.iter().map(|(path, entry)| (entry.size(), path));
    let total = sizes().fold(0, |sum: u64, (size, _)| sum.saturating_add(size));
    let Some((size, path)) = sizes().max().filter(|_| total > BYTES_MAX) else { return Ok(total) };
    Err(io::Error::other(format!(
        "it has {}, but the limit is {}; the largest file is {} ({})",
        format_size(total),
        format_size(BYTES_MAX),
        place(root, path).display(),
        format_size(size)
    )))
}

/// The manifest without its digests. No file is opened.
fn list(root: &Path, is_skipped: &dyn Fn(&str) -> bool) -> io::Result<Manifest> {
    let mut manifest = Manifest::default();
    let mut pending = vec![String::new()];
    while let Some(path) = pending.pop() {
        let place = place(root, &path);
        let Some(entry) = read_entry(&place).map_err(with_path(&place))? else { continue };
        if entry.is_directory() {
            for child in fs::read_dir(&place).map_err(with_path(&place))? {
                let name = text(child?.file_name().as_ref()).map_err(with_path(&place))?;
                let child = if path.is_empty() { name } else { format!("{path}/{name}") };
                pending.extend(Some(child).filter(|child| !is_skipped(child)));
                if manifest.0.len() + pending.len() >= ENTRIES_MAX {
                    return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} files")));
                }
            }
        }
        manifest.0.insert(path, entry);
    }
    Ok(manifest)
}

fn text(path: &Path) -> io::Result<String> {
    let text = path.to_str().map(|text| text.replace(std::path::MAIN_SEPARATOR, "/"));
    text.ok_or_else(|| io::Error::other(format!("the name {} is not UTF-8", path.display())))
}

fn read_entry(place: &Path) -> io::Result<Option<Entry>> {
    let metadata = fs::symlink_metadata(place)?;
    let content = if metadata.is_dir() {
        Content::Directory
    } else if metadata.is_symlink() {
        Content::Symlink { target: text(&fs::read_link(place)?)? }
    } else if metadata.is_file() {
        Content::File { size: metadata.len(), digest: String::new() }
    } else {
        return Ok(None);
    };
    let (mode, owner) = mode_and_owner(&metadata);
    let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Ok(Some(Entry { content, mode, owner, modified }))
}

/// Writes the contents of files that [`scan`] has listed, given their paths and sizes.
///
/// # Errors
/// If a file has another size now. The receiver finds other changes by the digest.
pub fn write_files(
    root: &Path,
    files: &BTreeMap<String, u64>,
    writer: &mut dyn Write,
) -> io::Result<()> {
    for (path, size) in files {
        let place = place(root, path);
        let file = File::open(&place).map_err(with_path(&place))?;
        let copied = io::copy(&mut buffered((&file).take(*size)), writer)?;
        if copied != *size || file.metadata()?.len() != *size {
            let why = "it changed during the upload; stop the program that writes to it";
            return Err(with_path(&place)(io::Error::other(why)));
        }
    }
    Ok(())
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn a_scan_follows_no_symlink_and_leaves_out_sockets() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("a/skipped")).unwrap();
        fs::write(root.path().join("a/file"), "text").unwrap();
        std::os::unix::fs::symlink("a", root.path().join("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(root.path().join("socket")).unwrap();

        let manifest = scan(root.path(), &|path| path == "a/skipped").unwrap();
        assert_eq!(Vec::from_iter(manifest.0.keys()), ["", "a", "a/file", "link"]);
        manifest.validate().unwrap();
        for path in ["link/file", "a/..", "/a", "missing/file"] {
            let mut invalid = manifest.clone();
            invalid.0.insert(path.to_owned(), manifest.0["a/file"].clone());
            assert!(invalid.validate().is_err(), "{path}");
        }
    }

    #[test]
    fn each_file_of_a_large_directory_gets_its_own_digest() {
        let root = tempfile::tempdir().unwrap();
        let names = Vec::from_iter((0..FILES_PER_THREAD).map(|number| number.to_string()));
        names.iter().for_each(|name| fs::write(root.path().join(name), name).unwrap());

        let manifest = scan(root.path(), &|_| false).unwrap();
        for name in names {
            let digest = crate::digest_of(name.as_bytes());
            assert_eq!(
                manifest.0[&name].content,
                Content::File { size: name.len() as u64, digest }
            );
        }
    }

    #[test]
    fn sizes_are_checked_before_anything_is_hashed() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("a"), "text").unwrap();
        File::create(root.path().join("huge")).unwrap().set_len(1 << 40).unwrap();

        let mut reports = Vec::new();
        let mut report = |done, total| reports.push((done, total));
        let error = scan_with_progress(root.path(), &|_| false, &mut report).unwrap_err();
        let error = error.to_string();
        assert!(error.contains("limit is 64 GiB") && error.ends_with("huge (1 TiB)"), "{error}");

        scan_with_progress(root.path(), &|path| path == "huge", &mut report).unwrap();
        assert_eq!(reports, [(4, 4)]);
    }
}
