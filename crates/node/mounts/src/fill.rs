//! Copies the files that the image has at the mount point into new volumes, as Docker does.
//!
//! The files are copied into a directory of the volume, and moved up when the copy is complete. So
//! the next container continues an interrupted copy. Other containers may use the volume meanwhile:
//! no symlink in it is followed.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_container::StoppedContainer;
use pontoon_files::remove_tree;
use pontoon_tree::{
    Confinement, CopyJob, FileTree, LocalSource, SourceUser, copy_tree, open_in, path_of,
};
use rustix::fs::{
    AtFlags, CWD, Dir, DirEntry, Gid, Mode, OFlags, RenameFlags, Uid, fchmod, fchown, fstat,
    mkdirat, openat, renameat, renameat_with, statat,
};
use rustix::io::Errno;
use rustix::path::Arg;
use tokio_util::sync::CancellationToken;

/// The directory for the copy. While it exists, the volume is new.
const FILLING: &str = ".pontoon-filling";
/// In there: the incomplete copy, its temporary links, and the complete copy.
const COPY: &str = "copy";
const LINKS: &str = "links";
const COMPLETE: &str = "complete";
/// How deep mount points in a new volume can be.
const MAX_DEPTH: usize = 64;
/// How often a container checks whether another one has filled the volume.
const TURN_INTERVAL: Duration = Duration::from_millis(100);
/// The volumes that are being filled, by device and inode.
static BUSY: Mutex<BTreeSet<(u64, u64)>> = Mutex::new(BTreeSet::new());

/// A volume without files.
#[derive(Debug)]
pub struct NewVolume {
    root: OwnedFd,
    /// Where the container mounts it.
    target: String,
}

impl NewVolume {
    /// The volume at the path `root`; `None` if it has files. It must be looked at before the
    /// container is created, whose other mounts can need directories in it. Blocking.
    pub fn find(root: &Path, target: &str) -> io::Result<Option<Self>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = match rustix::fs::open(root, flags, Mode::empty()) {
            // A single file of the node.
            Err(Errno::NOTDIR) => return Ok(None),
            root => root?,
        };
        Ok(open_filling(&root)?.map(|_| Self { root, target: target.to_owned() }))
    }

    /// Copies the files. `proceed` is called from time to time; its error ends the copy.
    fn fill(
        &self,
        image: &OwnedFd,
        proceed: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let _turn = FillLock::wait(&self.root, proceed)?;
        // Another container may have filled the volume meanwhile, or have had nothing for it.
        let Some(filling) = open_filling(&self.root)? else { return Ok(()) };
        let complete = match open_below(&filling, COMPLETE)? {
            Some(complete) => Some(complete),
            None => self.copy(image, &filling, proceed)?,
        };
        if let Some(complete) = complete {
            move_files(&complete, &self.root, 0)?;
        }
        remove_tree(&path_of(&self.root).join(FILLING))
    }

    /// Returns the complete copy; `None` if the image has no directory at this place.
    fn copy(
        &self,
        image: &OwnedFd,
        filling: &OwnedFd,
        proceed: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<Option<OwnedFd>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let source = match open_in(image, self.target.as_str(), flags, Confinement::InRoot) {
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
            source => source?,
        };
        // An empty directory of root may be only the mount point that the runtime has made. It must
        // not take the volume from the user of another container.
        let is_bare = fstat(&source)?.st_uid == 0 && names(&source)?.next().is_none();
        if is_bare && fstat(&self.root)?.st_uid != 0 {
            return Ok(None);
        }

        match mkdirat(filling, COPY, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let tree = FileTree::new(source, Confinement::Strict);
        let directory = path_of(filling);
        let (copy, links) = (directory.join(COPY), directory.join(LINKS));
        let job = CopyJob { tree: &copy, scratch: &links, basis: None, is_quiesced: true };
        copy_tree(&mut LocalSource { tree, user: SourceUser::Stopped }, &job, proceed)?;
        renameat(filling, COPY, filling, COMPLETE)?;
        open_below(filling, COMPLETE)
    }
}

/// Opens the directory for the copy, which an empty volume gets; `None` if the volume is not new.
fn open_filling(root: &OwnedFd) -> io::Result<Option<OwnedFd>> {
    if names(root)?.next().transpose()?.is_none() {
        match mkdirat(root, FILLING, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {}
            // The server of a network file system may deny this node access.
            Err(Errno::ROFS | Errno::ACCESS | Errno::PERM) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }
    open_below(root, FILLING)
}

/// Moves the files of a directory in the complete copy to their place, which gets the owner and the
/// permissions that the directory has in the image.
fn move_files(from: &OwnedFd, to: &OwnedFd, depth: usize) -> io::Result<()> {
    for name in names(from)?.collect::<io::Result<Vec<CString>>>()? {
        let moved = match renameat_with(from, &name, to, &name, RenameFlags::NOREPLACE) {
            // Network file systems cannot check this themselves.
            Err(Errno::INVAL) => match statat(to, &name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(_) => Err(Errno::EXIST),
                Err(_) => renameat(from, &name, to, &name),
            },
            moved => moved,
        };
        // Something is mounted there or further down, or another container was faster.
        if moved != Err(Errno::EXIST) {
            moved?;
        } else if depth < MAX_DEPTH
            && let (Some(from), Some(to)) = (open_below(from, &name)?, open_below(to, &name)?)
            && names(&to)?.next().is_some()
        {
            move_files(&from, &to, depth + 1)?;
        }
    }
    let stat = fstat(from)?;
    fchown(to, Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid)))?;
    Ok(fchmod(to, Mode::from_raw_mode(stat.st_mode & 0o7777))?)
}

/// Returns the volumes that have no files. Each volume is given by its path on the node and its
/// path in the container.
pub async fn find_new(volumes: Vec<(PathBuf, String)>) -> io::Result<Vec<NewVolume>> {
    if volumes.is_empty() {
        return Ok(Vec::new());
    }
    let find = move || -> io::Result<Vec<NewVolume>> {
        let found = volumes.iter().map(|(root, target)| NewVolume::find(root, target));
        found.filter_map(Result::transpose).collect()
    };
    pontoon_blocking::spawn(find).await.map_err(io::Error::other)?
}

/// Fills volumes from the root filesystem of a container that was created, but not started. The
/// copy ends when this is dropped.
pub async fn fill(volumes: Vec<NewVolume>, image: PathBuf) -> io::Result<()> {
    if volumes.is_empty() {
        return Ok(());
    }
    let stop = CancellationToken::new();
    let _stop_at_drop = stop.clone().drop_guard();
    let work = move || -> io::Result<()> {
        let mut proceed = |_: u64| match stop.is_cancelled() {
            true => Err(io::Error::other("the container is not needed any more")),
            false => Ok(()),
        };
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let image = openat(CWD, &image, flags, Mode::empty())?;
        volumes.iter().try_for_each(|volume| volume.fill(&image, &mut proceed))
    };
    pontoon_blocking::spawn(work).await.map_err(io::Error::other)?
}

/// Fills the new ones among the volumes of a container that does not run, each given by its path on
/// the node and in the container. `image` must not have them mounted.
///
/// # Errors
/// If the container's files cannot be mounted, or a volume cannot be written.
pub async fn fill_volumes(
    image: StoppedContainer,
    volumes: Vec<(PathBuf, String)>,
) -> io::Result<()> {
    let volumes = find_new(volumes).await?;
    if volumes.is_empty() {
        return Ok(());
    }
    let work = move || {
        let filled = image.with_root(|root| {
            let root = root.try_clone_to_owned()?;
            volumes.iter().try_for_each(|volume| volume.fill(&root, &mut |_| Ok(())))
        });
        filled.map_err(io::Error::other)?
    };
    pontoon_blocking::spawn(work).await.map_err(io::Error::other)?
}

/// The right to fill a volume, which one container has at a time.
struct FillLock((u64, u64));

impl FillLock {
    fn wait(root: &OwnedFd, proceed: &mut dyn FnMut(u64) -> io::Result<()>) -> io::Result<Self> {
        let stat = fstat(root)?;
        let id = (stat.st_dev, stat.st_ino);
        loop {
            if BUSY.lock().insert(id) {
                return Ok(Self(id));
            }
            proceed(0)?;
            std::thread::sleep(TURN_INTERVAL);
        }
    }
}

impl Drop for FillLock {
    fn drop(&mut self) {
        BUSY.lock().remove(&self.0);
    }
}

/// Opens a directory; `None` if nothing or something else has this name.
pub(crate) fn open_below(directory: impl AsFd, name: impl Arg) -> io::Result<Option<OwnedFd>> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat(directory, name, flags, Mode::empty()) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        opened => Ok(Some(opened?)),
    }
}

/// The names in a directory, which can have any number of them.
pub(crate) fn names(
    directory: &OwnedFd,
) -> io::Result<impl Iterator<Item = io::Result<CString>> + use<>> {
    let name = |entry: rustix::io::Result<DirEntry>| -> io::Result<CString> {
        Ok(entry?.file_name().to_owned())
    };
    let is_other = |name: &io::Result<CString>| {
        !name.as_ref().is_ok_and(|name| [c".", c".."].contains(&name.as_c_str()))
    };
    Ok(Dir::read_from(directory)?.map(name).filter(is_other))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

    use super::*;

    /// An image with the file `data/a/b`, and an empty volume.
    fn image_and_volume(dir: &tempfile::TempDir) -> (PathBuf, PathBuf) {
        let (image, volume) = (dir.path().join("image"), dir.path().join("volume"));
        fs::create_dir_all(image.join("data/a")).unwrap();
        fs::write(image.join("data/a/b"), "from the image").unwrap();
        fs::set_permissions(image.join("data"), fs::Permissions::from_mode(0o750)).unwrap();
        fs::create_dir(&volume).unwrap();
        (image, volume)
    }

    fn entries(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[tokio::test]
    async fn new_volumes_get_what_the_image_has() {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = image_and_volume(&dir);
        // The image has a symlink on the way, which must not lead out of it.
        symlink("/data", image.join("link")).unwrap();
        let new = NewVolume::find(&volume, "/link").unwrap().unwrap();
        fill(vec![new], image.clone()).await.unwrap();
        assert_eq!(fs::read_to_string(volume.join("a/b")).unwrap(), "from the image");
        assert_eq!(fs::metadata(&volume).unwrap().permissions().mode() & 0o7777, 0o750);
        assert_eq!(entries(&volume), ["a"]);
        assert!(NewVolume::find(&volume, "/data").unwrap().is_none(), "it has files now");
    }

    #[tokio::test]
    async fn directories_above_a_mount_point_get_their_files() {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = image_and_volume(&dir);
        fs::set_permissions(image.join("data/a"), fs::Permissions::from_mode(0o770)).unwrap();
        let new = NewVolume::find(&volume, "/data").unwrap().unwrap();
        fs::create_dir_all(volume.join("a/mounted")).unwrap();
        fill(vec![new], image).await.unwrap();
        assert_eq!(fs::read_to_string(volume.join("a/b")).unwrap(), "from the image");
        assert_eq!(fs::metadata(volume.join("a")).unwrap().permissions().mode() & 0o777, 0o770);
    }

    #[tokio::test]
    async fn volumes_stay_empty_if_the_image_has_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = image_and_volume(&dir);
        for target in ["/missing", "/data/a/b"] {
            let new = NewVolume::find(&volume, target).unwrap().unwrap();
            fill(vec![new], image.clone()).await.unwrap();
            assert_eq!(entries(&volume), [""; 0], "{target}");
        }
        assert!(NewVolume::find(&image.join("data/a/b"), "/data").unwrap().is_none(), "a file");
    }

    #[tokio::test]
    async fn a_shared_volume_gets_its_owner_whichever_container_is_first() {
        if !pontoon_test_support::is_root() {
            return;
        }
        for targets in [["/owned", "/bare"], ["/bare", "/owned"]] {
            let dir = tempfile::tempdir().unwrap();
            let (image, volume) = image_and_volume(&dir);
            fs::create_dir(image.join("bare")).unwrap();
            fs::create_dir(image.join("owned")).unwrap();
            chown(image.join("owned"), Some(70), None).unwrap();

            let both = targets.map(|target| NewVolume::find(&volume, target).unwrap().unwrap());
            fill(both.into(), image).await.unwrap();
            assert_eq!(fs::metadata(&volume).unwrap().uid(), 70, "{targets:?}");
        }
    }

    #[tokio::test]
    async fn an_interrupted_copy_is_continued() {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = image_and_volume(&dir);
        let new = NewVolume::find(&volume, "/data").unwrap().unwrap();
        let opened = openat(CWD, &image, OFlags::PATH, Mode::empty()).unwrap();
        let stopped = new.fill(&opened, &mut |_| Err(io::Error::other("stopped")));
        assert!(stopped.is_err());
        assert_eq!(entries(&volume), [FILLING]);
        // The next container finds a new volume, in which something was mounted meanwhile.
        let new = NewVolume::find(&volume, "/data").unwrap().unwrap();
        fs::create_dir(volume.join("a")).unwrap();
        fill(vec![new], image).await.unwrap();
        assert_eq!(entries(&volume), ["a"]);
        assert_eq!(entries(&volume.join("a")), [""; 0], "it was there already");
    }
}
