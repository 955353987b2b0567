//! Unpacks valid, unusual and malicious archives.
//!
//! An entry `.wh.NAME` is a whiteout: it removes `NAME` of the layers below. `.wh..wh..opq` makes
//! its directory opaque, which removes everything that the layers below have in it.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};

use pontoon_test_support::is_root;
use tar::{Builder, EntryType, Header};

use super::*;

/// A layer's tar under construction.
struct Layer(Builder<Vec<u8>>);

impl Layer {
    fn new() -> Self {
        Self(Builder::new(Vec::new()))
    }

    fn add(mut self, kind: EntryType, path: &str, link: &str, data: &[u8]) -> Self {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        // The name is written directly, since the builder rejects malicious ones.
        let name = path.as_bytes();
        header.as_mut_bytes()[..name.len()].copy_from_slice(name);
        const LINK_NAME: usize = 157;
        header.as_mut_bytes()[LINK_NAME..LINK_NAME + link.len()].copy_from_slice(link.as_bytes());
        header.set_mode(if kind == EntryType::Directory { 0o755 } else { 0o644 });
        header.set_size(data.len() as u64);
        header.set_mtime(1_000_000);
        header.set_cksum();
        self.0.append(&header, data).unwrap();
        self
    }

    fn file(self, path: &str, data: &str) -> Self {
        self.add(EntryType::Regular, path, "", data.as_bytes())
    }

    fn dir(self, path: &str) -> Self {
        self.add(EntryType::Directory, path, "", b"")
    }

    fn symlink(self, path: &str, target: &str) -> Self {
        self.add(EntryType::Symlink, path, target, b"")
    }

    fn hard_link(self, path: &str, target: &str) -> Self {
        self.add(EntryType::Link, path, target, b"")
    }

    fn device(mut self, kind: EntryType, path: &str, (major, minor): (u32, u32)) -> Self {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o666);
        header.set_size(0);
        header.set_device_major(major).unwrap();
        header.set_device_minor(minor).unwrap();
        self.0.append_data(&mut header, path, &b""[..]).unwrap();
        self
    }

    fn unpack(self, root: &Path, lower: &[PathBuf]) -> Result<u64, UnpackError> {
        self.unpack_with(DeviceNodes::Created, root, lower)
    }

    fn unpack_with(
        self,
        devices: DeviceNodes,
        root: &Path,
        lower: &[PathBuf],
    ) -> Result<u64, UnpackError> {
        fs::create_dir(root).unwrap();
        let bytes = self.0.into_inner().unwrap();
        unpack_layer(&mut TarReader::new(&bytes[..], 1000), root, lower, devices)
    }
}

#[test]
fn attributes_links_and_fifos_are_unpacked() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("fs");
    let mut layer = Layer::new().dir("./").dir("bin").file("bin/a", "hello");
    let mut header = Header::new_ustar();
    header.set_mode(0o4751);
    header.set_uid(12);
    header.set_gid(34);
    header.set_size(3);
    header.set_mtime(77);
    layer
        .0
        .append_pax_extensions([
            ("SCHILY.xattr.user.k", &b"v"[..]),
            ("SCHILY.xattr.trusted.overlay.opaque", b"y"),
        ])
        .unwrap();
    layer.0.append_data(&mut header, "bin/suid", &b"abc"[..]).unwrap();
    let layer = layer
        .add(EntryType::Link, "bin/b", "bin/a", b"")
        .add(EntryType::Symlink, "link", "/etc/passwd", b"")
        .add(EntryType::Fifo, "pipe", "", b"");
    assert_eq!(layer.unpack(&root, &[]).unwrap(), 8);

    let suid_file = fs::metadata(root.join("bin/suid")).unwrap();
    assert_eq!(
        (suid_file.uid(), suid_file.gid(), suid_file.mode() & 0o7777, suid_file.mtime()),
        (12, 34, 0o4751, 77)
    );
    let mut value = [0; 8];
    let size = rustix::fs::getxattr(root.join("bin/suid"), "user.k", &mut value).unwrap();
    assert_eq!(&value[..size], b"v");
    assert!(
        rustix::fs::getxattr(root.join("bin/suid"), "trusted.overlay.opaque", &mut value).is_err()
    );
    let (a, b) =
        (fs::metadata(root.join("bin/a")).unwrap(), fs::metadata(root.join("bin/b")).unwrap());
    assert_eq!((a.ino(), a.nlink()), (b.ino(), 2));
    assert_eq!(fs::read_link(root.join("link")).unwrap(), Path::new("/etc/passwd"));
    assert!(fs::metadata(root.join("pipe")).unwrap().file_type().is_fifo());
    assert_eq!(fs::metadata(root.join("bin")).unwrap().mtime(), 1_000_000);
}

#[test]
fn whiteouts_and_opaque_directories_are_converted_for_overlayfs() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let (low, top) = (temp.path().join("low"), temp.path().join("top"));
    Layer::new()
        .dir("d")
        .file("d/gone", "x")
        .dir("o")
        .file("o/old", "x")
        .unpack(&low, &[])
        .unwrap();
    Layer::new()
        .file("d/.wh.gone", "")
        .file("o/new", "n")
        .file("o/.wh..wh..opq", "")
        .file(".wh.was-a-file", "")
        .dir("was-a-file")
        .file(".wh..wh.plnk", "")
        .unpack(&top, &[low])
        .unwrap();
    let whiteout = fs::symlink_metadata(top.join("d/gone")).unwrap();
    assert!(whiteout.file_type().is_char_device() && whiteout.rdev() == 0);
    let mut value = [0; 1];
    for opaque in ["o", "was-a-file"] {
        rustix::fs::getxattr(top.join(opaque), "trusted.overlay.opaque", &mut value).unwrap();
        assert_eq!(&value, b"y", "{opaque}");
    }
    assert!(!top.join(".wh..wh.plnk").exists());
    assert!(top.join("o/new").exists());
}

#[test]
fn device_nodes_are_created_or_left_out_but_whiteouts_stay() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let low = temp.path().join("low");
    Layer::new().file("null", "").unpack(&low, &[]).unwrap();
    let unpack = |name: &str, devices: DeviceNodes, lower: &[PathBuf]| {
        let root = temp.path().join(name);
        let layer = Layer::new()
            .device(EntryType::Char, "null", (1, 3))
            .device(EntryType::Block, "dev/sda", (8, 0))
            .device(EntryType::Char, "whiteout", (0, 0));
        layer.unpack_with(devices, &root, lower).unwrap();
        ["null", "dev/sda", "whiteout"]
            .map(|path| fs::symlink_metadata(root.join(path)).ok().map(|file| file.rdev()))
    };
    let [null, disk] = [(1, 3), (8, 0)].map(|(major, minor)| rustix::fs::makedev(major, minor));
    assert_eq!(unpack("all", DeviceNodes::Created, &[]), [Some(null), Some(disk), Some(0)]);
    assert_eq!(unpack("none", DeviceNodes::LeftOut, &[]), [None, None, Some(0)]);
    // What has their names in the layers below stays hidden.
    assert_eq!(unpack("top", DeviceNodes::LeftOut, &[low]), [Some(0); 3]);
}

#[test]
fn missing_parent_directories_get_the_attributes_of_the_layer_below() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let (low, top) = (temp.path().join("low"), temp.path().join("top"));
    Layer::new().dir("tmp").unpack(&low, &[]).unwrap();
    fs::set_permissions(low.join("tmp"), fs::Permissions::from_mode(0o1777)).unwrap();
    std::os::unix::fs::chown(&low, Some(5), Some(6)).unwrap();
    Layer::new().file("tmp/new/f", "").unpack(&top, &[low]).unwrap();
    assert_eq!(fs::metadata(top.join("tmp")).unwrap().mode() & 0o7777, 0o1777);
    assert_eq!(fs::metadata(top.join("tmp/new")).unwrap().mode() & 0o7777, 0o755);
    assert_eq!(fs::metadata(&top).unwrap().uid(), 5);
}

#[test]
fn a_later_entry_replaces_an_earlier_one() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("fs");
    Layer::new()
        .dir("a")
        .file("a/b", "1")
        .file("a", "file now")
        .file("c", "1")
        .dir("c")
        .file("c/d", "2")
        .add(EntryType::Symlink, "e", "c", b"")
        .file("e", "not through the link")
        .unpack(&root, &[])
        .unwrap();
    assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "file now");
    assert_eq!(fs::read_to_string(root.join("c/d")).unwrap(), "2");
    assert!(fs::symlink_metadata(root.join("e")).unwrap().is_file());
}

#[test]
fn directories_of_any_depth_are_replaced() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("fs");
    let mut layer = Layer::new();
    let mut header = Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(0);
    layer.0.append_data(&mut header, "d/".repeat(2000) + "file", &b""[..]).unwrap();
    let layer = layer.file("d", "file now");
    // With this stack a recursive deletion would overflow.
    let thread = std::thread::Builder::new().stack_size(256 << 10);
    let unpacked = thread.spawn(move || layer.unpack(&root, &[]).map(|_| root)).unwrap().join();
    assert_eq!(fs::read_to_string(unpacked.unwrap().unwrap().join("d")).unwrap(), "file now");
}

#[test]
fn symlinks_and_dot_dot_resolve_inside_the_layer() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let outside = temp.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "secret").unwrap();
    let out = outside.to_str().unwrap();
    let link = |target: &str| Layer::new().symlink("l", target);
    let cases = [
        (Layer::new().file("../outside/x", ""), "outside/x".to_owned()),
        (Layer::new().dir("a").file("a/../../outside/x", ""), "outside/x".to_owned()),
        // The `..` of an entry's name is removed before any link is followed.
        (link("a/b").file("l/../x", ""), "x".to_owned()),
        (link("/a/b").dir("a/b").file("l/x", ""), "a/b/x".to_owned()),
        (link("../outside").file("l/x", ""), "outside/x".to_owned()),
        (Layer::new().symlink("a/b/l", "../c").file("a/b/l/d/x", ""), "a/c/d/x".to_owned()),
        (Layer::new().symlink("a/l", "/").file("a/l/x", ""), "x".to_owned()),
        (link("a").file("l/x", "").symlink("l", "b").file("l/y", ""), "b/y".to_owned()),
        (link(out).file("l/x", ""), format!("{out}/x")),
        (link("m").symlink("m", out).dir("l/x"), format!("{out}/x")),
        (link(out).file("l/.wh.secret", ""), format!("{out}/secret")),
        (link(out).file("l/.wh..wh..opq", ""), out.to_owned()),
        (link("/a").file("a/x", "").hard_link("l/h", "/l/x"), "a/h".to_owned()),
        (link("a/b").file("a/x", "").hard_link("h", "../l/../x"), "h".to_owned()),
        (Layer::new().symlink(".", out).file("..", "").file("x", ""), "x".to_owned()),
    ];
    for (index, (layer, expected)) in cases.into_iter().enumerate() {
        let root = temp.path().join(format!("fs{index}"));
        layer.unpack(&root, &[]).unwrap();
        let layer = open_layer(&root, Confinement::NoSymlinks).unwrap();
        assert!(layer.entry(expected.as_bytes()).unwrap().is_some(), "{index}: {expected}");
    }
    assert_eq!(listing(&outside), ["secret"]);
    assert_eq!(fs::read_to_string(outside.join("secret")).unwrap(), "secret");
    assert!(!crate::overlay::is_opaque(&outside));
}

#[test]
fn entries_that_containerd_rejects_are_rejected() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let low = temp.path().join("low");
    Layer::new().file("secret", "").unpack(&low, &[]).unwrap();
    let out = low.to_str().unwrap();
    let cases = [
        (Layer::new().hard_link("h", "secret"), "not in this layer"),
        (Layer::new().hard_link("h", "../low/secret"), "not in this layer"),
        (Layer::new().hard_link("h", &format!("{out}/secret")), "not in this layer"),
        (Layer::new().symlink("l", out).hard_link("h", "l/secret"), "not in this layer"),
        (Layer::new().file(".wh...", ""), "no file name"),
        (Layer::new().file(".wh.", ""), "no file name"),
        (Layer::new().file("f", "").file("f/x", ""), "not a directory"),
        (Layer::new().file("f", "").symlink("l", "/f").file("l/x", ""), "not a directory"),
        (Layer::new().symlink("a", "b").symlink("b", "/a").file("a/x", ""), "too many levels"),
    ];
    for (index, (layer, reason)) in cases.into_iter().enumerate() {
        let root = temp.path().join(format!("fs{index}"));
        let error = layer.unpack(&root, std::slice::from_ref(&low)).unwrap_err().source;
        assert!(error.to_string().contains(reason), "{index}: {error}");
    }
    assert_eq!(fs::metadata(low.join("secret")).unwrap().nlink(), 1);
}

#[test]
fn a_hard_link_to_a_symlink_is_a_symlink() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("fs");
    Layer::new().file("f", "").symlink("l", "/f").hard_link("h", "l").unpack(&root, &[]).unwrap();
    assert_eq!(fs::read_link(root.join("h")).unwrap(), Path::new("/f"));
}

#[test]
fn a_symlink_of_a_lower_layer_is_replaced_by_a_directory() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let low = temp.path().join("low");
    let top = temp.path().join("top");
    Layer::new().dir("var/tmp").symlink("tmp", "/var/tmp").unpack(&low, &[]).unwrap();
    fs::set_permissions(low.join("var/tmp"), fs::Permissions::from_mode(0o1777)).unwrap();

    Layer::new().file("tmp/x", "").unpack(&top, std::slice::from_ref(&low)).unwrap();
    assert_eq!(listing(&top), ["tmp"]);
    assert_eq!(listing(&top.join("tmp")), ["x"]);
    assert_eq!(fs::symlink_metadata(top.join("tmp")).unwrap().mode() & 0o7777, 0o1777);
    assert!(listing(&low.join("var/tmp")).is_empty());
}

#[test]
fn attributes_that_linux_cannot_set_are_left_out() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("fs");
    let mut layer = Layer::new();
    let records = [("SCHILY.xattr.user.k", &b"v"[..]), ("uid", b"4294967295"), ("gid", b"7")];
    layer.0.append_pax_extensions(records).unwrap();
    layer.symlink("python", "python3").unpack(&root, &[]).unwrap();

    let link = fs::symlink_metadata(root.join("python")).unwrap();
    assert_eq!((link.is_symlink(), link.uid(), link.gid()), (true, 0, 7));
}

#[test]
fn replacing_a_link_does_not_write_through_it() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let victim = temp.path().join("victim");
    fs::write(&victim, "untouched").unwrap();
    let target = victim.to_str().unwrap();
    Layer::new()
        .add(EntryType::Symlink, "f", target, b"")
        .file("f", "mine")
        .unpack(&temp.path().join("fs"), &[])
        .unwrap();
    assert_eq!(fs::read_to_string(victim).unwrap(), "untouched");
}

/// Unmounts this directory when it is dropped.
struct UnmountOnDrop<'a>(&'a Path);

impl Drop for UnmountOnDrop<'_> {
    fn drop(&mut self) {
        rustix::mount::unmount(self.0, rustix::mount::UnmountFlags::DETACH).unwrap();
    }
}

fn listing(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// Mounts the result with the kernel's overlayfs.
#[test]
fn overlayfs_merges_the_unpacked_layers_correctly() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let path = |name: &str| temp.path().join(name);
    let (low, middle, top, merged) = (path("low"), path("middle"), path("top"), path("merged"));
    let files = ["d/gone", "d/kept", "o/old", "whole/old", "f", "later/old"];
    let base = files.iter().fold(Layer::new(), |layer, file| layer.file(file, "low"));
    base.unpack(&low, &[]).unwrap();
    Layer::new()
        .file("d/.wh.gone", "")
        .file("o/.wh..wh..opq", "")
        .file("o/new", "middle")
        .file(".wh.whole", "")
        .file("whole/new", "middle")
        .add(EntryType::Symlink, "f", "d", b"")
        .unpack(&middle, std::slice::from_ref(&low))
        .unwrap();
    Layer::new().file("top/only", "").unpack(&top, &[low.clone(), middle.clone()]).unwrap();
    fs::create_dir(&merged).unwrap();
    let layers = format!("lowerdir={}:{}:{}", top.display(), middle.display(), low.display());
    let layers = std::ffi::CString::new(layers).unwrap();
    let flags = rustix::mount::MountFlags::RDONLY;
    if let Err(error) = rustix::mount::mount("overlay", &merged, "overlay", flags, &*layers) {
        return pontoon_test_support::skip_or_fail(&format!(
            "overlayfs cannot be mounted: {error}"
        ));
    }
    let _mounted = UnmountOnDrop(&merged);
    assert_eq!(listing(&merged), ["d", "f", "later", "o", "top", "whole"]);
    assert_eq!(listing(&merged.join("d")), ["kept"]);
    assert_eq!(listing(&merged.join("o")), ["new"]);
    assert_eq!(listing(&merged.join("whole")), ["new"]);
    assert_eq!(fs::read_link(merged.join("f")).unwrap(), Path::new("d"));
}

#[test]
fn an_opaque_root_hides_the_layers_below() {
    if !is_root() {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let (low, top) = (temp.path().join("low"), temp.path().join("top"));
    Layer::new().file("a", "").dir("b").file("b/old", "").unpack(&low, &[]).unwrap();
    Layer::new().file(".wh..wh..opq", "").file("b/new", "").unpack(&top, &[low]).unwrap();
    assert!(fs::symlink_metadata(top.join("a")).unwrap().file_type().is_char_device());
    let mut value = [0; 1];
    rustix::fs::getxattr(top.join("b"), "trusted.overlay.opaque", &mut value).unwrap();
    assert_eq!(listing(&top.join("b")), ["new"]);
}

#[test]
fn a_directory_is_made_opaque_in_a_user_namespace() {
    if !pontoon_test_support::in_user_namespace(
        "unpack::layer::tests::a_directory_is_made_opaque_in_a_user_namespace",
    ) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    set_opaque(fs::File::open(dir.path()).unwrap()).unwrap();
    let mut value = [0; 1];
    rustix::fs::getxattr(dir.path(), "user.overlay.opaque", &mut value).unwrap();
    assert_eq!(&value, b"y");
}
