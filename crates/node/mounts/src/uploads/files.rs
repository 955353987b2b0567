//! The files of a volume that gets uploads. Containers control all of them, so no symlink is
//! followed, and only regular files are opened.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use pontoon_model::docker::FileOwner;
use pontoon_tree::{Confinement, open_in, path_of};
use pontoon_uploads::{Content, Found, LiveFiles, Manifest, buffered, copy_with_digest};
use rustix::fs::OFlags;
use rustix::io::Errno;

pub(super) struct VolumeFiles {
    /// It is locked while it is open.
    root: File,
    top: String,
}

/// A name in an open directory. Use it only with calls that don't follow a final symlink.
pub(super) struct Place {
    _parent: OwnedFd,
    path: PathBuf,
}

impl AsRef<Path> for Place {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

/// `None` for an error that says that the file doesn't exist.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidFilename) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl VolumeFiles {
    pub(super) fn open(volume: &Path, top: &str) -> io::Result<Self> {
        if matches!(top, "" | "." | "..") || top.contains('/') {
            return Err(io::Error::other(format!("{top:?} is not the name of a file")));
        }
        let root = File::open(volume.join("."))?;
        root.lock()?;
        Ok(Self { root, top: top.to_owned() })
    }

    /// The path in the volume of a path in a manifest.
    pub(super) fn in_top(&self, path: &str) -> String {
        if path.is_empty() { self.top.clone() } else { format!("{}/{path}", self.top) }
    }

    pub(super) fn has_top(&self) -> io::Result<bool> {
        Ok(self.metadata(&self.top)?.is_some())
    }

    fn resolve(&self, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
        open_in(&self.root, path, flags, Confinement::Strict).map_err(|error| match error {
            Errno::LOOP | Errno::NOTDIR => ErrorKind::NotFound.into(),
            error => error.into(),
        })
    }

    pub(super) fn place(&self, path: &str) -> io::Result<Place> {
        let (parent, name) = path.rsplit_once('/').unwrap_or((".", path));
        if matches!(name, "" | "." | "..") {
            return Err(ErrorKind::InvalidFilename.into());
        }
        let parent = self.resolve(parent, OFlags::PATH | OFlags::DIRECTORY)?;
        Ok(Place { path: path_of(&parent).join(name), _parent: parent })
    }

    pub(super) fn metadata(&self, path: &str) -> io::Result<Option<Metadata>> {
        if_found(self.place(path).and_then(fs::symlink_metadata))
    }

    pub(super) fn open_directory(&self, path: &str) -> io::Result<File> {
        Ok(self.resolve(path, OFlags::RDONLY | OFlags::DIRECTORY)?.into())
    }

    pub(super) fn open_file(&self, path: &str) -> io::Result<File> {
        let handle = File::from(self.resolve(path, OFlags::PATH)?);
        match handle.metadata()?.is_file() {
            true => File::open(path_of(&handle)),
            false => Err(ErrorKind::NotFound.into()),
        }
    }

    /// The names in a directory; none if it is missing.
    pub(super) fn names(&self, path: &str) -> io::Result<Vec<String>> {
        let Some(directory) = if_found(self.open_directory(path))? else { return Ok(Vec::new()) };
        let entries = fs::read_dir(path_of(&directory))?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// Creates the missing directories above a path, and returns its place.
    pub(super) fn make_place(&self, path: &str) -> io::Result<Place> {
        if let Some(place) = if_found(self.place(path))? {
            return Ok(place);
        }
        for (end, _) in path.match_indices('/') {
            match fs::create_dir(self.place(&path[..end])?) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        self.place(path)
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.place(from)?, self.make_place(to)?)
    }

    pub(super) fn remove_all(&self, path: &str) -> io::Result<()> {
        match self.metadata(path)? {
            Some(metadata) if metadata.is_dir() => {
                pontoon_files::remove_tree(self.place(path)?.as_ref())
            }
            Some(_) => fs::remove_file(self.place(path)?),
            None => Ok(()),
        }
    }

    /// Changes the owner of a path in a manifest, if that is root.
    pub(super) fn take_from_root(&self, path: &str, user: FileOwner) -> io::Result<()> {
        let path = self.in_top(path);
        match self.metadata(&path)?.is_some_and(|metadata| metadata.uid() == 0) {
            true => lchown(self.place(&path)?, Some(user.uid), Some(user.gid)),
            false => Ok(()),
        }
    }

    pub(super) fn check_space(&self, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(&self.root)?;
        if bytes > disk.f_bavail.saturating_mul(disk.f_frsize) {
            return Err(io::Error::new(
                ErrorKind::StorageFull,
                "the upload doesn't fit on the disk",
            ));
        }
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.root)?)
    }
}

impl LiveFiles for VolumeFiles {
    fn find(&self, path: &str) -> io::Result<Found> {
        let path = self.in_top(path);
        let Some(metadata) = self.metadata(&path)? else { return Ok(Found::Nothing) };
        Ok(if metadata.is_dir() {
            Found::Content(Content::Directory)
        } else if metadata.is_symlink() {
            let target = fs::read_link(self.place(&path)?)?.to_string_lossy().into_owned();
            Found::Content(Content::Symlink { target })
        } else if let Some(file) = if_found(self.open_file(&path))? {
            let (size, digest) = copy_with_digest(&mut buffered(file), &mut io::sink())?;
            Found::Content(Content::File { size, digest })
        } else {
            Found::Other
        })
    }

    fn find_unknown(&self, path: &str, known: &Manifest) -> io::Result<Option<String>> {
        let mut pending = vec![path.to_owned()];
        while let Some(path) = pending.pop() {
            // A name that isn't UTF-8 has no metadata here, and is never from an upload.
            let metadata = self.metadata(&self.in_top(&path))?;
            if metadata.as_ref().is_some_and(Metadata::is_dir) {
                let child = |name| if path.is_empty() { name } else { format!("{path}/{name}") };
                pending.extend(self.names(&self.in_top(&path))?.into_iter().map(child));
            } else if !known.0.contains_key(&path) && metadata.is_none_or(|it| it.len() > 0) {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }
}
