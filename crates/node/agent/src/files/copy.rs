//! The node's side of `pontoon cp`. Unlike `docker cp`, it has only the permissions of the
//! container's user, and changes nothing until the whole archive has arrived.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pontoon_files::remove_tree;
use pontoon_image::decompress;
use pontoon_streaming::copy::{ChunkedReader, CopyCommand, CopySource, Existing, UPLOAD_BYTES_MAX};
use pontoon_tree::{
    Confinement, ExtractOptions, open_in, pack_container_files, path_of, unpack_into_container,
};
use rustix::fs::{Access, AtFlags, FileType, Mode, OFlags, accessat, fstat, mkdirat, renameat};
use rustix::io::Errno;

use super::look_up::{ContainerPath, clean, open_process_root, real_path};
use super::user::ContainerUser;

/// Each level of directories that are merged keeps two descriptors open.
const DEPTH_MAX: usize = 256;
const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW);

/// The files of a running container, as its user sees them.
pub(crate) struct UserFiles {
    root: OwnedFd,
    user: ContainerUser,
}

impl UserFiles {
    /// The caller checks afterwards that the process was still the container's.
    pub(crate) fn open(pid: u32, uid: u32) -> io::Result<Self> {
        // The name of the process may be any bytes.
        let status = fs::read(format!("/proc/{pid}/status"))?;
        let user = ContainerUser::new(uid, &String::from_utf8_lossy(&status));
        Ok(Self { root: open_process_root(pid)?, user })
    }

    /// Runs a command. This drops the privileges of the thread, which must end afterwards.
    pub(crate) fn run(
        self,
        command: &CopyCommand,
        input: impl Read,
        output: &mut dyn Write,
    ) -> io::Result<()> {
        let Self { root, user } = self;
        user.limit_thread()?;
        let result = match command {
            CopyCommand::Pack { path, follows_link } => {
                pack(root.as_fd(), path, *follows_link, output)
            }
            CopyCommand::Unpack { path, source } => {
                let input = ChunkedReader::new(input);
                unpack(root.as_fd(), path, source, Some((user.uid, user.gid)), input)
                    .and_then(|target| write!(output, "{}", target.display()))
            }
        };
        result.and_then(|()| output.flush()).map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => io::Error::other(format!(
                "{error}; like `exec`, a copy runs as the container's user, which has the ID {}",
                user.uid
            )),
            _ => error,
        })
    }
}

fn pack(
    root: BorrowedFd<'_>,
    path: &str,
    follows_link: bool,
    output: &mut dyn Write,
) -> io::Result<()> {
    let mut found = ContainerPath::find(root, path)?;
    if follows_link {
        found.file = open_in(root, &clean(Path::new(path)), OFlags::PATH, Confinement::InRoot)?;
    }
    pack_container_files(found.file.as_fd(), found.archive_name(), true, output)
}

fn is_directory(file: &OwnedFd) -> io::Result<bool> {
    Ok(FileType::from_raw_mode(fstat(file)?.st_mode).is_dir())
}

/// Where a copy ends up, without symlinks.
fn target_path(root: BorrowedFd<'_>, path: &str, source: &CopySource) -> io::Result<PathBuf> {
    let given = clean(Path::new(path));
    let (destination, existing) = match open_in(root, &given, OFlags::PATH, Confinement::InRoot) {
        Ok(file) if is_directory(&file)? => (real_path(root, &file)?, Existing::Directory),
        Ok(file) => (real_path(root, &file)?, Existing::File),
        Err(Errno::NOENT) => {
            let parent = given.parent().unwrap_or(&given);
            let opened =
                open_in(root, parent, OFlags::PATH, Confinement::InRoot).map_err(|_| {
                    io::Error::other(format!("the directory {} doesn't exist", parent.display()))
                })?;
            let name = given.file_name().unwrap_or_default();
            (real_path(root, &opened)?.join(name), Existing::Nothing)
        }
        Err(error) => return Err(error.into()),
    };
    let has_slash = path.ends_with('/') || path.ends_with("/.");
    let name = source.name_inside(existing, has_slash).map_err(io::Error::other)?;
    Ok(name.map_or_else(|| destination.clone(), |name| destination.join(name)))
}

/// Copies an archive to a path, and returns where it has ended up.
fn unpack(
    root: BorrowedFd<'_>,
    path: &str,
    source: &CopySource,
    owner: Option<(u32, u32)>,
    mut input: impl Read,
) -> io::Result<PathBuf> {
    let target = target_path(root, path, source)?;
    let open = |path: &Path| open_in(root, path, HANDLE | OFlags::DIRECTORY, Confinement::InRoot);
    // An existing directory may be a volume, and files can't be renamed into another mount.
    let existing = open(&target).ok().filter(|_| !matches!(source, CopySource::File(_)));
    let is_merge = existing.is_some();
    let directory = existing.map_or_else(|| open(target.parent().unwrap_or(&target)), Ok)?;

    let staging = Staging::new(directory.as_fd())?;
    let options = ExtractOptions { owner, ..ExtractOptions::default() };
    let archive = decompress(&mut input, UPLOAD_BYTES_MAX)?;
    unpack_into_container(archive, staging.directory.as_fd(), "", options)?;
    // Fails unless the client has marked the end.
    io::copy(&mut input, &mut io::sink())?;

    let top = OsStr::new(source.entry_name());
    for pass in [Pass::Check, Pass::Move] {
        if is_merge {
            let from = open_in(&staging.directory, top, HANDLE, Confinement::Strict)?;
            pass.merge(&from, &directory, &target)?;
        } else {
            pass.place(&staging.directory, top, &directory, &target)?;
        }
    }
    Ok(target)
}

/// A temporary directory in the container, which is deleted with what is left in it.
struct Staging<'p> {
    parent: BorrowedFd<'p>,
    name: String,
    directory: OwnedFd,
}

impl<'p> Staging<'p> {
    fn new(parent: BorrowedFd<'p>) -> io::Result<Self> {
        let name = format!(".pontoon-cp-{}", Timestamp::now().as_nanosecond());
        mkdirat(parent, &name, Mode::RWXU)?;
        let directory = open_in(parent, &name, HANDLE | OFlags::DIRECTORY, Confinement::Strict)?;
        Ok(Self { parent, name, directory })
    }
}

impl Drop for Staging<'_> {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&path_of(&self.parent).join(&self.name)) {
            tracing::debug!(%error, "cannot delete the temporary files of a copy");
        }
    }
}

/// The files are walked twice, so that a conflict is found before the first one is moved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Check,
    Move,
}

impl Pass {
    /// Moves the entries of `from` into `to`, which is at `path`.
    fn merge(self, from: &OwnedFd, to: &OwnedFd, path: &Path) -> io::Result<()> {
        if path.components().count() > DEPTH_MAX {
            return Err(io::Error::other(format!("it has more than {DEPTH_MAX} levels")));
        }
        let entries = fs::read_dir(path_of(from))?.map(|entry| Ok(entry?.file_name()));
        for name in entries.collect::<io::Result<Vec<OsString>>>()? {
            self.place(from, &name, to, &path.join(&name))?;
        }
        Ok(())
    }

    /// Moves the entry `name` of `from` to `path`, whose parent is `to`. No symlink is followed.
    fn place(self, from: &OwnedFd, name: &OsStr, to: &OwnedFd, path: &Path) -> io::Result<()> {
        let refuse = |why: &str| Err(io::Error::other(format!("{} {why}", path.display())));
        let failed = |error: Errno| {
            io::Error::new(io::Error::from(error).kind(), format!("{}: {error}", path.display()))
        };
        let new_name = path.file_name().unwrap_or_default();
        let new = open_in(from, name, HANDLE, Confinement::Strict).map_err(failed)?;
        match open_in(to, new_name, HANDLE, Confinement::Strict) {
            Ok(old) => match (is_directory(&new)?, is_directory(&old)?) {
                (true, true) => return self.merge(&new, &old, path),
                (true, false) => return refuse("exists, and is not a directory"),
                (false, true) => return refuse("is a directory, so a file can't replace it"),
                (false, false) => {}
            },
            Err(Errno::NOENT) => {}
            Err(Errno::XDEV) => return refuse("is a mount point, so it can't be replaced"),
            Err(error) => return Err(failed(error)),
        }

        if self == Self::Move {
            return renameat(from, name, to, new_name).map_err(failed);
        }
        match accessat(to, ".", Access::WRITE_OK, AtFlags::EACCESS) {
            Err(error @ (Errno::ACCESS | Errno::ROFS)) => Err(failed(error)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_streaming::copy::ChunkedWriter;

    use super::*;

    /// Uploads a directory `site` with these files, whose content is `new`.
    fn upload(root: &Path, to: &str, files: &[&str], is_finished: bool) -> io::Result<PathBuf> {
        let mut sent = Vec::new();
        let mut archive = tar::Builder::new(ChunkedWriter(&mut sent));
        for file in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(3);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(0);
            archive.append_data(&mut header, format!("site/{file}"), &b"new"[..]).unwrap();
        }
        let chunks = archive.into_inner().unwrap();
        if is_finished {
            chunks.finish().unwrap();
        }

        let root = fs::File::open(root).unwrap();
        let source = CopySource::Directory("site".to_owned());
        let unchanged = Some((u32::MAX, u32::MAX));
        unpack(root.as_fd(), to, &source, unchanged, ChunkedReader::new(&sent[..]))
    }

    #[test]
    fn a_copy_is_merged_as_a_whole_or_not_at_all() {
        let root = tempfile::tempdir().unwrap();
        let site = root.path().join("srv/site");
        fs::create_dir_all(site.join("z")).unwrap();
        fs::write(site.join("a"), "old").unwrap();
        std::os::unix::fs::symlink("/srv", root.path().join("link")).unwrap();
        let state =
            || (fs::read_dir(&site).unwrap().count(), fs::read_to_string(site.join("a")).unwrap());

        let error = upload(root.path(), "/srv", &["a", "b"], false).unwrap_err();
        assert!(error.to_string().contains("cut off"), "{error}");
        let error = upload(root.path(), "/srv", &["a", "b", "z"], true).unwrap_err();
        assert!(error.to_string().starts_with("/srv/site/z is a directory"), "{error}");
        assert_eq!(state(), (2, "old".to_owned()));

        let target = upload(root.path(), "link", &["a", "z/b"], true).unwrap();
        assert_eq!(target, Path::new("/srv/site"));
        assert_eq!(state(), (2, "new".to_owned()));
        assert!(site.join("z/b").is_file());

        assert_eq!(upload(root.path(), "/copy", &["a"], true).unwrap(), Path::new("/copy"));
        assert!(root.path().join("copy/a").is_file());
        assert!(upload(root.path(), "/missing/copy", &["a"], true).is_err());
    }
}
