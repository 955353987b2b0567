//! Finds an app's data in the writable layer of its container, which may be running.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use pontoon_tree::{
    Confinement, EntryKind, TreeEntry, describe_handle, open_handle, open_in, path_of, walk_files,
};
use rustix::fs::{OFlags, fstat};
use rustix::io::Errno;

use super::{APP_DIRECTORY, AppFiles, AppFramework, SQLITE_SUFFIXES};

const SQLITE_HEADER: &[u8; 16] = b"SQLite format 3\0";
const UPLOAD_DIRECTORIES: [&str; 4] = ["media", "mediafiles", "upload", "uploads"];
/// These make a file an upload, too, if the app has created its directory.
const UPLOAD_EXTENSIONS: [&str; 12] =
    ["docx", "gif", "heic", "jpeg", "jpg", "mp3", "mp4", "pdf", "png", "webp", "xlsx", "zip"];
/// What an app writes below these directories can be made again.
const SCRATCH_DIRECTORIES: [&str; 9] = [
    ".cache",
    ".next",
    ".venv",
    "cache",
    "framework",
    "node_modules",
    "staticfiles",
    "tmp",
    "vendor",
];
/// A start command may build images into these.
const OUTPUT_DIRECTORIES: [&str; 5] = ["assets", "build", "dist", "out", "static_root"];
/// The most paths that a service's label may list.
const PATHS_MAX: usize = 100;
/// How many entries of the app's directory are searched for `manage.py`.
const SUBDIRECTORIES_MAX: usize = 1000;

impl AppFiles {
    /// `upper` is the writable layer, `layers` are those of the image, and `root` has them all.
    /// Blocking.
    ///
    /// # Errors
    /// If the layer can't be read, or has too many databases.
    pub fn find(upper: &Path, layers: &[PathBuf], root: &Path, free: u64) -> io::Result<Self> {
        let upper = OwnedFd::from(File::open(upper)?);
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let app = match open_in(&upper, APP_DIRECTORY, flags, Confinement::NoSymlinks) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(Self::default()),
            app => app?,
        };
        let framework = framework(&OwnedFd::from(File::open(root)?));

        let mut found = Self { framework, ..Self::default() };
        for file in walk_files(app) {
            let (entry, handle) = file?;
            // An empty file may be only a mount point.
            if !matches!(entry.kind, EntryKind::File { size: 1.. }) {
                continue;
            }
            found.bytes = found.bytes.saturating_add(entry.allocated);
            let path = format!("{APP_DIRECTORY}/{}", String::from_utf8_lossy(&entry.path));

            if is_database(&path, &handle)? {
                // Opening a database is enough to copy it to the writable layer.
                if !is_shipped(&path, &entry, layers) || has_log(&upper, &path) {
                    found.databases.insert(path);
                }
            } else if let Some(directory) = upload_directory(framework, &path, layers)
                && !found.uploads.contains(directory)
                && !is_shipped(&path, &entry, layers)
            {
                found.uploads.insert(directory.to_owned());
            }
            if found.databases.len() + found.uploads.len() > PATHS_MAX {
                return Err(io::Error::other(format!(
                    "it has data at more than {PATHS_MAX} paths"
                )));
            }
        }
        found.lacks_space = found.bytes > free;
        Ok(found)
    }
}

fn framework(root: &OwnedFd) -> Option<AppFramework> {
    let open = |path: &str| {
        let path = format!("{APP_DIRECTORY}/{path}");
        open_in(root, path.as_str(), OFlags::PATH, Confinement::InRoot).ok()
    };
    if open("artisan").is_some() {
        return Some(AppFramework::Laravel);
    }
    if open("config/application.rb").is_some() {
        return Some(AppFramework::Rails);
    }

    let app = open(".")?;
    let entries = fs::read_dir(path_of(&app)).ok()?.flatten().take(SUBDIRECTORIES_MAX);
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut directories = std::iter::once(".".to_owned()).chain(names);
    directories
        .any(|directory| open(&format!("{directory}/manage.py")).is_some())
        .then_some(AppFramework::Django)
}

fn is_scratch(path: &str) -> bool {
    path.split('/').any(|name| SCRATCH_DIRECTORIES.contains(&name))
}

fn is_output(path: &str) -> bool {
    path.split('/').any(|name| OUTPUT_DIRECTORIES.contains(&name))
}

fn is_database(path: &str, handle: &OwnedFd) -> io::Result<bool> {
    let (directory, name) = path.rsplit_once('/').unwrap_or_default();
    let extension = name.rsplit_once('.').unwrap_or_default().1;
    if !(name.contains("sqlite") || ["db", "db3"].contains(&extension)) || is_scratch(directory) {
        return Ok(false);
    }
    let Some(mut file) = open_handle(handle, OFlags::RDONLY)? else { return Ok(false) };
    let mut header = [0_u8; 16];
    Ok(file.read(&mut header)? == header.len() && header == *SQLITE_HEADER)
}

/// Whether a database has changes that aren't in its own file yet.
fn has_log(upper: &OwnedFd, path: &str) -> bool {
    let log = open_in(upper, format!("{path}-wal").as_str(), OFlags::PATH, Confinement::NoSymlinks);
    log.and_then(fstat).is_ok_and(|stat| stat.st_size > 0)
}

/// The directory that makes this file an upload.
fn upload_directory<'p>(
    framework: Option<AppFramework>,
    path: &'p str,
    layers: &[PathBuf],
) -> Option<&'p str> {
    if path.contains("/__pycache__/") || SQLITE_SUFFIXES.iter().any(|it| path.ends_with(it)) {
        return None;
    }
    let own = framework.map(AppFramework::directory);
    if own.is_some_and(|directory| Path::new(path).starts_with(directory)) {
        return own;
    }
    let parents = || path.match_indices('/').skip(1).map(|(end, _)| &path[..end]);
    let is_for_uploads = |parent: &&str| {
        parent.rsplit('/').next().is_some_and(|name| UPLOAD_DIRECTORIES.contains(&name))
    };
    if let Some(directory) = parents().find(is_for_uploads) {
        let is_built = directory.ends_with("/media") && is_output(directory);
        return (!is_scratch(directory) && !is_built).then_some(directory);
    }

    let extension = path.rsplit_once('.')?.1.to_ascii_lowercase();
    if !UPLOAD_EXTENSIONS.contains(&extension.as_str())
        || is_scratch(path)
        || is_output(path)
        || path.contains("/static/")
    {
        return None;
    }
    parents().find(|parent| layers.iter().all(|layer| in_layer(layer, parent).is_none()))
}

fn in_layer(layer: &Path, path: &str) -> Option<TreeEntry> {
    let layer = File::open(layer).ok()?;
    let handle = open_in(&layer, path, OFlags::PATH, Confinement::NoSymlinks).ok()?;
    describe_handle(handle.as_fd(), path.as_bytes()).ok()?
}

/// Whether the image has this file with the same size and time.
fn is_shipped(path: &str, entry: &TreeEntry, layers: &[PathBuf]) -> bool {
    let mut shipped = layers.iter().filter_map(|layer| in_layer(layer, path));
    shipped.any(|shipped| shipped.kind == entry.kind && shipped.mtime == entry.mtime)
}
