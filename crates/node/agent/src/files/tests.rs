//! Tests of archives of a container's files. The container is a directory.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use pontoon_tree::{ChangeKind, TarEntryKind, TarReader};
use rustix::fs::Mode;
use tempfile::TempDir;

use super::*;

/// A root directory, beside which is a file that nobody may reach.
struct TestRoot {
    dir: TempDir,
    fd: OwnedFd,
}

impl TestRoot {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("root")).unwrap();
        fs::write(dir.path().join("secret"), "outside").unwrap();
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        let fd = rustix::fs::open(dir.path().join("root"), flags, Mode::empty()).unwrap();
        Self { dir, fd }
    }

    fn path(&self, path: &str) -> std::path::PathBuf {
        self.dir.path().join("root").join(path)
    }

    fn stat(&self, path: &str) -> io::Result<FileStat> {
        ContainerPath::find(self.fd.as_fd(), path)?.stat(self.fd.as_fd())
    }

    fn pack(&self, path: &str) -> Vec<u8> {
        let found = ContainerPath::find(self.fd.as_fd(), path).unwrap();
        let mut archive = Vec::new();
        pack_container_files(found.file.as_fd(), found.archive_name(), true, &mut archive).unwrap();
        archive
    }

    fn extract(&self, path: &str, archive: &[u8], options: ExtractOptions) -> io::Result<()> {
        unpack_into_container(archive, self.fd.as_fd(), path, options)
    }
}

/// The owner of what tests create.
fn own() -> ExtractOptions {
    let owner = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    ExtractOptions { owner: Some(owner), ..ExtractOptions::default() }
}

/// The paths in an archive, separated by spaces.
fn paths(archive: &[u8]) -> String {
    let mut tar = TarReader::new(archive, 100);
    let mut paths = Vec::new();
    while let Some(entry) = tar.next_entry().unwrap() {
        paths.push(String::from_utf8(entry.path).unwrap());
    }
    assert!(tar.has_end_mark());
    paths.join(" ")
}

/// An archive with one entry.
fn archive(path: &str, kind: tar::EntryType, link: &str) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode(0o644);
    let gnu = header.as_gnu_mut().unwrap();
    gnu.name[..path.len()].copy_from_slice(path.as_bytes());
    gnu.linkname[..link.len()].copy_from_slice(link.as_bytes());
    header.set_cksum();
    [&header.as_bytes()[..], &[0; 1024]].concat()
}

#[test]
fn archives_have_the_names_that_clients_expect() {
    let root = TestRoot::new();
    fs::create_dir_all(root.path("d/e")).unwrap();
    fs::write(root.path("d/e/f"), "x").unwrap();
    symlink("d", root.path("link")).unwrap();
    for (path, expected) in [
        ("/d", "d/ d/e/ d/e/f"),
        ("d/e/../", "d/ d/e/ d/e/f"),
        ("/d/.", "./ ./e/ ./e/f"),
        ("/", "/ /d/ /link /d/e/ /d/e/f"),
        ("/link", "link"),
        ("/link/", "link/ link/e/ link/e/f"),
        ("/d/e/f", "f"),
    ] {
        assert_eq!(paths(&root.pack(path)), expected, "{path}");
    }
    let mut whole = Vec::new();
    pack_container_files(root.fd.as_fd(), b"", true, &mut whole).unwrap();
    assert_eq!(paths(&whole), "d/ link d/e/ d/e/f");
}

#[test]
fn symlinks_lead_to_the_files_of_the_container() {
    let root = TestRoot::new();
    fs::create_dir(root.path("etc")).unwrap();
    fs::write(root.path("etc/users"), "web").unwrap();
    symlink("users", root.path("etc/passwd")).unwrap();
    symlink("/etc/passwd", root.path("link")).unwrap();
    for path in ["/etc/passwd", "/link"] {
        assert_eq!(root.stat(path).unwrap().link_target, "/etc/users", "{path}");
        assert_eq!(read_text(root.fd.as_fd(), path), "web", "{path}");
    }
}

#[test]
fn files_come_back_as_they_were() {
    let [from, to] = [(); 2].map(|()| TestRoot::new());
    let long = "long-".repeat(40);
    fs::create_dir_all(from.path("d").join(&long)).unwrap();
    fs::write(from.path("d/file"), "content").unwrap();
    fs::set_permissions(from.path("d/file"), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(from.path("d/file"), from.path("d").join(&long).join("same")).unwrap();
    symlink(format!("/{long}"), from.path("d/link")).unwrap();
    to.extract("/", &from.pack("/d"), own()).unwrap();
    let meta = fs::metadata(to.path("d/file")).unwrap();
    assert_eq!(fs::read_to_string(to.path("d/file")).unwrap(), "content");
    assert_eq!((meta.mode() & 0o7777, meta.nlink()), (0o4750, 2));
    assert_eq!(meta.mtime(), fs::metadata(from.path("d/file")).unwrap().mtime());
    assert_eq!(fs::read_link(to.path("d/link")).unwrap(), Path::new(&format!("/{long}")));
    assert_eq!(fs::metadata(to.path("d").join(&long).join("same")).unwrap().ino(), meta.ino());
}

#[test]
fn nothing_is_read_or_written_outside_of_the_container() {
    let root = TestRoot::new();
    symlink("../secret", root.path("up")).unwrap();
    symlink("..", root.path("parent")).unwrap();
    symlink("/etc", root.path("etc-link")).unwrap();
    assert_eq!(root.stat("/up").unwrap().link_target, "/secret");
    assert!(root.stat("/up/").is_err() && root.stat("../secret").is_err());
    assert!(root.stat("/etc-link/passwd").is_err());
    let file = |path| archive(path, tar::EntryType::Regular, "");
    root.extract("/", &file("parent/secret"), own()).unwrap();
    assert!(root.path("secret").exists(), "the parent of the root is the root");
    assert_eq!(fs::read_to_string(root.dir.path().join("secret")).unwrap(), "outside");
    let error = root.extract("/", &file("../secret"), own()).unwrap_err();
    assert!(error.to_string().contains(".."), "{error}");
    // The link itself is replaced, not what it leads to.
    root.extract("/", &file("up"), own()).unwrap();
    assert!(fs::symlink_metadata(root.path("up")).unwrap().is_file());
}

#[test]
fn devices_and_other_kinds_are_refused() {
    let root = TestRoot::new();
    fs::create_dir(root.path("d")).unwrap();
    fs::write(root.path("f"), "").unwrap();
    let device = archive("sda", tar::EntryType::Block, "");
    let error = root.extract("/", &device, own()).unwrap_err();
    assert!(error.to_string().contains("sda: devices cannot be copied"), "{error}");
    let keeping = ExtractOptions { keeps_kinds: true, ..own() };
    for (path, kind, message) in [
        ("d", tar::EntryType::Regular, "cannot overwrite directory with non-directory"),
        ("f", tar::EntryType::Directory, "cannot overwrite non-directory with directory"),
    ] {
        let replaced = archive(path, kind, "");
        let error = root.extract("/", &replaced, keeping).unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
        root.extract("/", &replaced, own()).unwrap();
    }
    assert!(root.path("d").is_file() && root.path("f").is_dir());
    let error = root.extract("/nosuch", &device, own()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    assert_eq!(TarReader::new(&device[..], 1).next_entry().unwrap().unwrap().path, b"sda");
    assert!(matches!(
        TarReader::new(&device[..], 1).next_entry().unwrap().unwrap().kind,
        TarEntryKind::Block { .. }
    ));
}

#[tokio::test]
async fn errors_come_before_the_archive() {
    let files = ContainerFiles::of_process(std::process::id()).unwrap();
    let error = files.clone().pack("/no/such/file".to_owned()).await.err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    let text = files.read_text("/proc/self/no-file").await.unwrap();
    assert_eq!(text, "");
}

#[test]
fn changes_are_those_of_the_writable_layer() {
    let dir = tempfile::tempdir().unwrap();
    let layers = ["1", "2"].map(|name| dir.path().join(name));
    let layer = dir.path().join("layer");
    for path in ["1/d/old", "2/d", "layer/upper/d/new", "layer/upper/etc"] {
        fs::create_dir_all(dir.path().join(path)).unwrap();
    }
    for path in ["1/file", "layer/upper/file", "layer/upper/d/new/x", "layer/upper/etc/hosts"] {
        fs::write(dir.path().join(path), "").unwrap();
    }
    let found = file_changes(&layer, &layers).unwrap();
    let found = found.iter().map(|change| (change.path.to_str().unwrap(), change.kind));
    let found: Vec<_> = found.filter(|(path, _)| *path != "/d").collect();
    let expected = [
        ("/d/new", ChangeKind::Added),
        ("/d/new/x", ChangeKind::Added),
        ("/file", ChangeKind::Modified),
    ];
    assert_eq!(found, expected);
    assert!(file_changes(&dir.path().join("none"), &layers).unwrap().is_empty());
}
