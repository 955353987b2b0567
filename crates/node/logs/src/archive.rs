//! The logs that a node keeps beyond those of its pods: hard links to their files, at
//! `log-archive/NAMESPACE/APP/POD/FIRST.CONTAINER`. `FIRST` is the time of the first entry, in
//! nanoseconds. A file has that name however often it is rotated, so to keep it twice does nothing.

mod eviction;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use crate::origin::{LogOrigin, is_meant};
use crate::query::LogQuery;
use crate::search::{LogFile, files_of};

const DIRECTORY: &str = "log-archive";

/// What a node may keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveLimits {
    pub bytes: u64,
    pub age: SignedDuration,
}

/// The archive of a node. All methods block. Clones share it.
#[derive(Clone, Debug)]
pub struct LogArchive {
    root: PathBuf,
    /// Held while directories are created or removed.
    changing: Arc<Mutex<()>>,
    has_grown: Arc<AtomicBool>,
}

impl LogArchive {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        let (changing, has_grown) = (Arc::default(), Arc::default());
        Self { root: data_dir.join(DIRECTORY), changing, has_grown }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.root
    }

    /// Keeps all files of a log that has ended. `newest` is its newest file, or a link to that.
    ///
    /// # Errors
    /// If a file cannot be kept, as on a full disk.
    pub fn keep(&self, origin: &LogOrigin, newest: &Path) -> io::Result<()> {
        files_of(newest).iter().try_for_each(|path| self.keep_file(origin, path))
    }

    /// Keeps the files that a running container has filled since a time.
    ///
    /// # Errors
    /// If a file cannot be kept, as on a full disk.
    pub fn keep_rotated(
        &self,
        origin: &LogOrigin,
        newest: &Path,
        since: Timestamp,
    ) -> io::Result<()> {
        let modified = fs::metadata(newest).and_then(|meta| meta.modified());
        if modified.is_ok_and(|time| time < std::time::SystemTime::from(since)) {
            return Ok(());
        }

        // A full file is rotated by the next entry, which may come much later than its last.
        let began_since = |path| LogFile::open(origin, path).is_none_or(|it| it.first >= since);
        let files = files_of(newest);
        let mut rotated = files.windows(2).take_while(|pair| began_since(&pair[0]));
        rotated.try_for_each(|pair| self.keep_file(origin, &pair[1]))
    }

    fn keep_file(&self, origin: &LogOrigin, path: &Path) -> io::Result<()> {
        let Some(file) = LogFile::open(origin, path) else { return Ok(()) };
        let directory = self.root.join(&origin.namespace).join(&origin.app).join(&origin.pod);
        let target = directory.join(format!("{}.{}", file.first.as_nanosecond(), origin.container));

        let _guard = self.changing.lock();
        fs::create_dir_all(&directory)?;
        match fs::hard_link(path, &target) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                fs::copy(path, &target)?;
                File::open(&target)?.set_modified(file.last.into())?;
            }
            linked => linked?,
        }
        self.has_grown.store(true, Ordering::Relaxed);

        // A rotation may have given the path to another file meanwhile.
        match LogFile::open(origin, &target) {
            Some(linked) if linked.first == file.first => Ok(()),
            _ => fs::remove_file(&target),
        }
    }

    /// Whether a file was added since the last call.
    pub fn take_growth(&self) -> bool {
        self.has_grown.swap(false, Ordering::Relaxed)
    }

    /// Removes what is beyond the limits.
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub fn trim(&self, limits: ArchiveLimits, now: Timestamp) -> io::Result<()> {
        for file in eviction::choose(&self.all_files(), limits, now) {
            let _guard = self.changing.lock();
            match fs::remove_file(&file.path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let mut parents = file.path.ancestors().skip(1).take_while(|path| *path != self.root);
            let _first_in_use = parents.try_for_each(fs::remove_dir);
        }
        Ok(())
    }

    fn all_files(&self) -> Vec<LogFile> {
        names(&self.root).flat_map(|namespace| self.files(&namespace, "")).collect()
    }

    /// The files that a query may select.
    pub(crate) fn files_for(&self, query: &LogQuery) -> Vec<LogFile> {
        self.files(&query.namespace, &query.name)
    }

    fn files(&self, namespace: &str, name: &str) -> Vec<LogFile> {
        let (root, mut files) = (self.root.join(namespace), Vec::new());
        for app in names(&root) {
            for pod in names(&root.join(&app)).filter(|pod| is_meant(name, &app, pod)) {
                let directory = root.join(&app).join(&pod);
                files.extend(names(&directory).filter_map(|file| {
                    let (first, container) = file.split_once('.')?;
                    let first = Timestamp::from_nanosecond(first.parse().ok()?).ok()?;
                    let [namespace, app, pod, container] =
                        [namespace, &app, &pod, container].map(str::to_owned);
                    let origin = LogOrigin { namespace, app, pod, container };
                    LogFile::archived(origin, directory.join(&file), first)
                }));
            }
        }
        files
    }
}

/// The names in a directory, which need not exist.
fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}
