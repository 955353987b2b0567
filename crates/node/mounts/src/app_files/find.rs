//! Finds an app's data in the writable layer of its container, which may be running.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pontoon_tree::{Confinement, TreeEntry, describe_handle, open_handle, open_in, path_of};
use rustix::fs::{OFlags, fstat};
use rustix::io::Errno;

use super::places::{self, BROWSER_FILES, is_within};
use super::{AppFiles, AppFramework, SQLITE_SUFFIXES};

const SQLITE_HEADER: &[u8; 16] = b"SQLite format 3\0";
/// The most paths that a service's label may list, and the most that a search collects.
const PATHS_MAX: usize = 100;
const FOUND_MAX: usize = 10_000;
/// Limits the memory for the directories that are still to be searched.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Less than a manager waits.
const SEARCH_TIME: Duration = Duration::from_secs(15);
/// How many entries of a directory are searched for `manage.py`, or for code.
const ENTRIES_MAX: usize = 1000;
const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY);
const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW);

/// A container to search.
pub struct AppContainer {
    /// The writable layer.
    pub upper: PathBuf,
    /// Those of the image.
    pub layers: Vec<PathBuf>,
    /// Has all layers.
    pub root: PathBuf,
    pub working_directory: String,
    /// The paths of its mounts and its image's volumes, which are kept or dropped in other ways.
    pub volumes: Vec<String>,
    /// The free space on the node's disk.
    pub free_bytes: u64,
}

struct Search<'s> {
    container: &'s AppContainer,
    upper: OwnedFd,
    found: AppFiles,
    queue: Vec<String>,
    queue_bytes: usize,
    deadline: Instant,
}

impl AppFiles {
    /// Blocking.
    ///
    /// # Errors
    /// If the layer can't be read. The kind is [`ErrorKind::QuotaExceeded`] if it's too large.
    pub fn find(container: &AppContainer) -> io::Result<Self> {
        let root = OwnedFd::from(File::open(&container.root)?);
        let app = resolve(&root, &container.working_directory).unwrap_or_else(|| "/".to_owned());
        let found = Self { framework: framework(&root, &app), app, ..Self::default() };
        let mut search = Search {
            container,
            upper: File::open(&container.upper)?.into(),
            found,
            queue: Vec::new(),
            queue_bytes: 0,
            deadline: Instant::now() + SEARCH_TIME,
        };

        search.visit("/")?;
        while let Some(directory) = search.queue.pop() {
            search.queue_bytes -= directory.len() + size_of::<String>();
            search.visit(&directory)?;
        }
        if search.found.count() > PATHS_MAX {
            search.group_databases();
        }

        let mut found = search.found;
        found.lacks_space = found.bytes > container.free_bytes;
        found.has_too_many = found.count() > PATHS_MAX;
        for paths in [&mut found.databases, &mut found.uploads] {
            *paths = std::mem::take(paths).into_iter().take(PATHS_MAX).collect();
        }
        Ok(found)
    }

    fn count(&self) -> usize {
        self.databases.len() + self.uploads.len()
    }
}

impl Search<'_> {
    /// Looks at the files in a directory, and queues the subdirectories that may have data.
    fn visit(&mut self, path: &str) -> io::Result<()> {
        let directory = match open_in(&self.upper, path, DIRECTORY, Confinement::NoSymlinks) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG) => {
                return Ok(());
            }
            directory => directory?,
        };
        let has = |name: &&str| open_in(&directory, *name, HANDLE, Confinement::Strict).is_ok();
        if BROWSER_FILES.iter().any(has) && !is_within(&self.found.app, path) {
            return Ok(());
        }

        for entry in fs::read_dir(path_of(&directory))? {
            self.check_limits()?;
            let entry = entry?;
            let path = Path::new(path).join(entry.file_name()).to_string_lossy().into_owned();
            let metadata = match entry.metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            if self.container.volumes.contains(&path) {
                continue;
            }
            if metadata.is_dir() && !self.is_scratch(&path) {
                self.queue_bytes += path.len() + size_of::<String>();
                self.queue.push(path);
            } else if metadata.is_file() && metadata.len() > 0 {
                // An empty file may be only a mount point.
                self.add_file(path, metadata.len())?;
            }
        }
        Ok(())
    }

    fn check_limits(&self) -> io::Result<()> {
        if self.found.count() > FOUND_MAX
            || self.queue_bytes > QUEUE_BYTES_MAX
            || Instant::now() > self.deadline
        {
            return Err(io::Error::new(
                ErrorKind::QuotaExceeded,
                "it has too many files to search",
            ));
        }
        Ok(())
    }

    /// A cache among the uploads moves with them, so its size counts.
    fn is_scratch(&self, directory: &str) -> bool {
        let app = &self.found.app;
        places::is_scratch(directory, app)
            && places::named_for_uploads(&places::parents_in(directory, app)).is_none()
    }

    fn add_file(&mut self, path: String, size: u64) -> io::Result<()> {
        let is_in_uploads = self.is_in_uploads(&path);
        let mut bytes = if is_in_uploads { size } else { 0 };
        if places::may_be_database(&path, size) && self.is_database(&path)? {
            // Opening a database is enough to copy it to the writable layer.
            let log = self.log_size(&path);
            if log > 0 || !self.is_shipped(&path) {
                bytes = size.saturating_add(log);
                self.found.databases.insert(path);
            }
        } else if !is_in_uploads
            && let Some(directory) = self.upload_directory(&path)
            && !self.is_shipped(&path)
        {
            bytes = size;
            self.found.uploads.insert(directory);
        }
        self.found.bytes = self.found.bytes.saturating_add(bytes);
        Ok(())
    }

    fn is_in_uploads(&self, path: &str) -> bool {
        path.match_indices('/').any(|(end, _)| self.found.uploads.contains(&path[..end]))
    }

    fn is_database(&self, path: &str) -> io::Result<bool> {
        let handle = match open_in(&self.upper, path, HANDLE, Confinement::NoSymlinks) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG) => {
                return Ok(false);
            }
            handle => handle?,
        };
        let Some(mut file) = open_handle(&handle, OFlags::RDONLY)? else { return Ok(false) };
        let mut header = [0_u8; 16];
        Ok(file.read(&mut header)? == header.len() && header == *SQLITE_HEADER)
    }

    /// The size of a database's changes that aren't in its own file yet.
    fn log_size(&self, path: &str) -> u64 {
        let log = format!("{path}-wal");
        let log = open_in(&self.upper, log.as_str(), OFlags::PATH, Confinement::NoSymlinks);
        log.and_then(fstat).map_or(0, |stat| stat.st_size.unsigned_abs())
    }

    /// The directory that makes this file an upload.
    fn upload_directory(&self, path: &str) -> Option<String> {
        if places::is_program_file(path) || SQLITE_SUFFIXES.iter().any(|it| path.ends_with(it)) {
            return None;
        }
        let AppFiles { framework, app, .. } = &self.found;
        let parents = places::parents_in(path, app);
        let own = framework.filter(|it| *it != AppFramework::Django).map(|it| it.directory(app));
        if let Some(own) = own.filter(|own| parents.contains(&own.as_str())) {
            return Some(own);
        }

        let named = places::named_for_uploads(&parents).filter(|it| !self.has_code(it));
        let created = || {
            let mut parents = parents.iter().filter(|_| places::looks_uploaded(path, &parents));
            parents.find(|parent| self.in_image(parent).next().is_none()).copied()
        };
        named.or_else(created).map(str::to_owned)
    }

    /// Replaces the databases of a directory, such as one for each customer, with that directory.
    /// The first stays in the list, because it shows that replicas must not overlap.
    fn group_databases(&mut self) {
        let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for path in std::mem::take(&mut self.found.databases) {
            let parent = path.rsplit_once('/').unwrap_or_default().0;
            groups.entry(parent.to_owned()).or_default().push(path);
        }
        for (parent, mut paths) in groups {
            if paths.len() > 1 && !is_within(&self.found.app, &parent) && !self.has_code(&parent) {
                paths.truncate(1);
                self.found.uploads.insert(parent);
            }
            self.found.databases.extend(paths);
        }
    }

    /// The handles of a path in the layers of the image.
    fn in_image<'p>(&'p self, path: &'p str) -> impl Iterator<Item = OwnedFd> + 'p {
        self.container.layers.iter().filter_map(move |layer| {
            open_in(File::open(layer).ok()?, path, OFlags::PATH, Confinement::NoSymlinks).ok()
        })
    }

    /// Whether the image has code in a directory. A volume there would hide every later version.
    fn has_code(&self, directory: &str) -> bool {
        self.in_image(directory).any(|it| names(&it).iter().any(|name| places::is_code(name)))
    }

    /// Whether the image has this file with the same size and time.
    fn is_shipped(&self, path: &str) -> bool {
        let describe = |handle: OwnedFd| {
            let TreeEntry { kind, mtime, .. } =
                describe_handle(handle.as_fd(), path.as_bytes()).ok()??;
            Some((kind, mtime))
        };
        let written = open_in(&self.upper, path, HANDLE, Confinement::NoSymlinks).ok();
        let Some(written) = written.and_then(describe) else { return false };
        self.in_image(path).filter_map(describe).any(|shipped| shipped == written)
    }
}

/// The first names in a directory.
fn names(directory: &OwnedFd) -> Vec<String> {
    let entries = fs::read_dir(path_of(directory)).into_iter().flatten().flatten();
    entries.take(ENTRIES_MAX).filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// A directory's path without symlinks, as the writable layer has it.
fn resolve(root: &OwnedFd, path: &str) -> Option<String> {
    let directory = open_in(root, path, OFlags::PATH, Confinement::InRoot).ok()?;
    let top = fs::read_link(path_of(root)).ok()?;
    let whole = fs::read_link(path_of(&directory)).ok()?;
    Some(format!("/{}", whole.strip_prefix(top).ok()?.to_str()?))
}

fn framework(root: &OwnedFd, app: &str) -> Option<AppFramework> {
    let open = |path: &str| {
        let path = format!("{app}/{path}");
        open_in(root, path.as_str(), OFlags::PATH, Confinement::InRoot).ok()
    };
    if open("artisan").is_some() {
        return Some(AppFramework::Laravel);
    }
    if open("config/application.rb").is_some() {
        return Some(AppFramework::Rails);
    }

    let mut directories = std::iter::once(".".to_owned()).chain(names(&open(".")?));
    directories
        .any(|directory| open(&format!("{directory}/manage.py")).is_some())
        .then_some(AppFramework::Django)
}
