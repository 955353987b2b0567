//! The built-in image `pontoon.local/hello:latest`, which every node creates from its own
//! executable.

mod libraries;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD};
use serde::{Deserialize, Serialize};

use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, Result};
use crate::image::{BlobInfo, Image, ImportChanges, Origin};
use crate::import::config_json;
use crate::manifest::{MAX_CONFIG, Manifest};
use crate::reference::ImageReference;
pub use crate::reference::{HELLO, REGISTRY};
use crate::store::{ExpectedBlob, ImageStore, LayerInfo, NameAssignment, StoreState};

const HASH_CACHE: &str = "builtin.json";
const PASSWD: &str = "root:x:0:0:root:/:/pontoon\nnobody:x:65534:65534:nobody:/:/pontoon\n";
const GROUP: &str = "root:x:0:\nnogroup:x:65534:\n";
/// The mode bits of a file that everybody can read and execute.
const WORLD_EXECUTABLE: u32 = 0o555;

/// Creates the built-in image from the executable, unless the store has it. The same static binary
/// gives the same digest on every node. The executable is hashed only when its size, time or inode
/// has changed.
pub async fn ensure(store: &ImageStore, exe: &Path) -> Result<Arc<Image>> {
    let exe = exe.to_owned();
    let existing = store.get(&HELLO.parse()?);
    store.blocking(move |store| build(store, &exe, existing)).await
}

/// Finds an image below [`REGISTRY`]. The built-in one is created again if it was removed.
///
/// # Errors
/// If it is neither the built-in image nor one that was loaded under such a name.
pub async fn find(
    store: &ImageStore,
    exe: &Path,
    reference: &ImageReference,
) -> Result<Arc<Image>> {
    ensure(store, exe).await?;
    store.get(reference).ok_or_else(|| ImageError::NotBuiltIn(reference.clone()))
}

/// Host files by their path in the image.
type Libraries = BTreeMap<PathBuf, PathBuf>;

/// The content of `builtin.json`: the hashed files, the binary first, and the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct HashCache {
    files: Vec<FileIdentity>,
    /// Digest and size of the layer's tar with these files.
    layer: BlobInfo,
    /// The version of the binary, which tells the next daemon what has run here last.
    #[serde(default)]
    version: String,
}

/// Identifies a version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct FileIdentity {
    device: u64,
    inode: u64,
    size: u64,
    modified_s: i64,
    modified_ns: i64,
}

fn build(store: &StoreState, exe: &Path, existing: Option<Arc<Image>>) -> Result<Arc<Image>> {
    let mut binary = File::open(exe).map_err(ImageError::io("open", exe))?;
    let libraries =
        libraries::find(&binary, exe).map_err(ImageError::io("find the libraries of", exe))?;
    let layer = hashed_layer(store, &mut binary, exe, &libraries)?;
    // The layer is the only one and not compressed, so its blob, diff ID and chain ID are the same.
    let chain = layer.digest;
    if let Some(existing) = existing
        && existing.layers == [store.files.layer_fs(&chain)]
        && store.files.layer_info(&chain)?.is_some()
    {
        return Ok(existing);
    }
    let reference: ImageReference = HELLO.parse()?;
    let mut session = store.pins.session();
    session.pin(chain);
    let lock = store.pins.lock_of(&chain);
    let _guard = lock.blocking_lock();
    if store.files.layer_info(&chain)?.is_none() {
        create_layer(store, &binary, exe, &layer, &libraries)?;
    }
    let changes = ImportChanges {
        entrypoint: vec!["/pontoon".to_owned(), "hello".to_owned()],
        exposed_ports: vec!["8080/tcp".to_owned()],
        working_dir: Some("/".to_owned()),
        ..ImportChanges::default()
    };
    let config = config_json(&changes, &layer.digest)?;
    let config =
        store.files.add_blob(&config[..], ExpectedBlob::AtMost(MAX_CONFIG), &mut session)?;
    let manifest = Manifest::build(&config, &[(layer, "application/vnd.oci.image.layer.v1.tar")]);
    store.assign_name(&NameAssignment::new(&reference, Origin::Pulled), &manifest, &mut session)
}

/// The digest and size of the layer's tar, which is only hashed and never written. They are cached
/// in `builtin.json`.
fn hashed_layer(
    store: &StoreState,
    binary: &mut File,
    exe: &Path,
    libraries: &Libraries,
) -> Result<BlobInfo> {
    let failed = ImageError::io("read", exe);
    let metadata = std::iter::once(binary.metadata()).chain(libraries.values().map(fs::metadata));
    let files = match metadata.map(|file| file.map(|file| identity(&file))).collect() {
        Ok(files) => files,
        Err(error) => return Err(failed(error)),
    };
    let cached = fs::read(store.files.file(HASH_CACHE)).ok();
    if let Some(cache) = cached.and_then(|bytes| serde_json::from_slice::<HashCache>(&bytes).ok())
        && cache.files == files
    {
        return Ok(cache.layer);
    }
    let layer = hash_tar(binary, libraries).map_err(failed)?;
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let bytes = serde_json::to_vec(&HashCache { files, layer, version })
        .map_err(|e| ImageError::malformed("builtin.json", e))?;
    store.files.write_file(HASH_CACHE, &bytes)?;
    Ok(layer)
}

fn identity(metadata: &fs::Metadata) -> FileIdentity {
    FileIdentity {
        device: metadata.dev(),
        inode: metadata.ino(),
        size: metadata.len(),
        modified_s: metadata.mtime(),
        modified_ns: metadata.mtime_nsec(),
    }
}

/// Hashes the tar of the layer while it is built.
fn hash_tar(binary: &mut File, libraries: &Libraries) -> io::Result<BlobInfo> {
    binary.rewind()?;
    let size = binary.metadata()?.len();
    let mut builder = tar::Builder::new(HashingStream::new(io::sink()));
    let mut add = |path: &str, mode: u32, data: &mut dyn Read, size: u64| {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(if path.ends_with('/') {
            tar::EntryType::Directory
        } else {
            tar::EntryType::Regular
        });
        header.set_mode(mode);
        header.set_size(size);
        builder.append_data(&mut header, path, data)
    };
    add("etc/", 0o755, &mut io::empty(), 0)?;
    add("etc/group", 0o644, &mut GROUP.as_bytes(), GROUP.len() as u64)?;
    add("etc/passwd", 0o644, &mut PASSWD.as_bytes(), PASSWD.len() as u64)?;
    add("pontoon", 0o755, &mut binary.take(size), size)?;
    add("tmp/", 0o1777, &mut io::empty(), 0)?;
    for (path, file) in libraries {
        let mut file = File::open(file)?;
        let size = file.metadata()?.len();
        add(tar_path(path), 0o755, &mut (&mut file).take(size), size)?;
    }
    let (_, digest, size): (_, Digest, u64) = builder.into_inner()?.finish();
    Ok(BlobInfo { digest, size })
}

/// A path in the form of the layer's tar, without the leading `/`.
fn tar_path(path: &Path) -> &str {
    path.to_str().unwrap_or_default().trim_start_matches('/')
}

/// Creates the unpacked layer directly from the files.
fn create_layer(
    store: &StoreState,
    binary: &File,
    exe: &Path,
    layer: &BlobInfo,
    libraries: &Libraries,
) -> Result<()> {
    let staging = store.files.temporary();
    let root = staging.path.join("fs");
    let write_files = || -> io::Result<u64> {
        for (dir, mode) in [("", 0o755), ("etc", 0o755), ("tmp", 0o1777)] {
            fs::create_dir_all(root.join(dir))?;
            fs::set_permissions(root.join(dir), fs::Permissions::from_mode(mode))?;
        }
        for (name, text) in [("etc/group", GROUP), ("etc/passwd", PASSWD)] {
            fs::write(root.join(name), text)?;
            fs::set_permissions(root.join(name), fs::Permissions::from_mode(0o644))?;
        }
        link_or_copy(binary, &root.join("pontoon"))?;
        let mut size = binary.metadata()?.len() + (PASSWD.len() + GROUP.len()) as u64;
        for (path, file) in libraries {
            let target = root.join(tar_path(path));
            fs::create_dir_all(target.parent().unwrap_or(&root))?;
            // Copied, not linked: a system upgrade may overwrite its libraries in place.
            size += fs::copy(file, &target)?;
            fs::set_permissions(&target, fs::Permissions::from_mode(0o755))?;
        }
        Ok(size)
    };
    let size = write_files().map_err(ImageError::io("create the built-in image from", exe))?;
    store.files.persist_layer(staging, &layer.digest, LayerInfo { diff: layer.digest, size })
}

/// Hard-links the binary into the image. A link must not change the file's mode, so a binary that
/// not everybody can execute is copied.
fn link_or_copy(binary: &File, target: &Path) -> io::Result<()> {
    if binary.metadata()?.mode() & WORLD_EXECUTABLE == WORLD_EXECUTABLE {
        let source = format!("/proc/self/fd/{}", binary.as_raw_fd());
        if rustix::fs::linkat(CWD, source, CWD, target, AtFlags::SYMLINK_FOLLOW).is_ok() {
            return Ok(());
        }
    }
    let mut from = binary;
    from.rewind()?;
    let mut to = File::create_new(target)?;
    io::copy(&mut from, &mut to)?;
    to.set_permissions(fs::Permissions::from_mode(0o755))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::samples::not_mounted;

    async fn open(dir: &Path) -> ImageStore {
        ImageStore::open(dir.join("store")).unwrap()
    }

    #[tokio::test]
    async fn a_linked_and_a_copied_binary_give_the_same_image() {
        let temp = tempfile::tempdir().unwrap();
        let (linked, unreadable) = (temp.path().join("a"), temp.path().join("b"));
        for (path, mode) in [(&linked, 0o755), (&unreadable, 0o700)] {
            fs::write(path, "the program").unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let store = open(temp.path()).await;
        let first = ensure(&store, &linked).await.unwrap();
        let in_image = fs::metadata(first.layers[0].join("pontoon")).unwrap();
        assert_eq!(
            in_image.ino(),
            fs::metadata(&linked).unwrap().ino(),
            "on the same filesystem it is a hard link"
        );
        assert_eq!(fs::read_to_string(first.layers[0].join("etc/passwd")).unwrap(), PASSWD);
        let settings = &first.config.config;
        assert_eq!(settings.entrypoint, ["/pontoon", "hello"]);
        assert_eq!(settings.exposed_ports, ["8080/tcp"]);

        drop(store);
        fs::remove_dir_all(temp.path().join("store")).unwrap();
        let store = open(temp.path()).await;
        let second = ensure(&store, &unreadable).await.unwrap();
        assert_eq!((second.digest, second.id), (first.digest, first.id));
        let in_image = fs::metadata(second.layers[0].join("pontoon")).unwrap();
        assert_eq!(in_image.mode() & 0o777, 0o755);
        assert_eq!(fs::metadata(&unreadable).unwrap().mode() & 0o777, 0o700);
    }

    #[tokio::test]
    async fn a_new_binary_gives_a_new_image_and_the_old_layer_is_collected() {
        let temp = tempfile::tempdir().unwrap();
        let exe = temp.path().join("exe");
        fs::write(&exe, "one").unwrap();
        let store = open(temp.path()).await;
        let first = ensure(&store, &exe).await.unwrap();
        assert_eq!(ensure(&store, &exe).await.unwrap().digest, first.digest);
        fs::remove_file(&exe).unwrap();
        fs::write(&exe, "another").unwrap();
        let second = ensure(&store, &exe).await.unwrap();
        assert_ne!(second.digest, first.digest);
        assert_eq!(fs::read_to_string(second.layers[0].join("pontoon")).unwrap(), "another");
        let mounted = first.layers[0].clone();
        let removed = store.collect_garbage(move |layer| layer == mounted).await.unwrap();
        assert_eq!((removed.layers, first.layers[0].exists()), (0, true), "in use");
        assert_eq!(store.collect_garbage(not_mounted).await.unwrap().layers, 1);
        assert!(!first.layers[0].exists() && second.layers[0].exists());
        assert!(store.export_manifest(&HELLO.parse().unwrap()).await.is_err());
    }

    /// `cargo install` builds such a binary: the image needs its loader and its libraries.
    #[tokio::test]
    async fn a_dynamically_linked_binary_runs_in_its_image() {
        // Only root may change the root directory.
        if !pontoon_test_support::is_root() {
            return;
        }
        let Some(chroot) = pontoon_test_support::find_program("chroot") else { return };
        let mut cat =
            Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // Once it responds, all its libraries are mapped.
        cat.stdin.as_mut().unwrap().write_all(b"x").unwrap();
        cat.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let temp = tempfile::tempdir().unwrap();
        let store = open(temp.path()).await;
        let exe = format!("/proc/{}/exe", cat.id());
        let image = ensure(&store, Path::new(&exe)).await.unwrap();
        assert_eq!(ensure(&store, Path::new(&exe)).await.unwrap().digest, image.digest);
        drop(cat.stdin.take());
        cat.wait().unwrap();
        let output =
            Command::new(chroot).arg(&image.layers[0]).args(["/pontoon", "/etc/passwd"]).output();
        assert_eq!(String::from_utf8(output.unwrap().stdout).unwrap(), PASSWD);
    }

    #[tokio::test]
    async fn a_removed_builtin_image_is_created_again() {
        let temp = tempfile::tempdir().unwrap();
        let exe = temp.path().join("exe");
        fs::write(&exe, "one").unwrap();
        let store = open(temp.path()).await;
        let hello = HELLO.parse().unwrap();
        let image = ensure(&store, &exe).await.unwrap();
        store.remove(&hello, not_mounted).await.unwrap();
        assert!(!image.layers[0].exists() && store.get(&hello).is_none());
        assert_eq!(find(&store, &exe, &hello).await.unwrap().digest, image.digest);
        assert!(image.layers[0].join("pontoon").exists());
        let other = find(&store, &exe, &"pontoon.local/other".parse().unwrap()).await.unwrap_err();
        assert!(other.to_string().contains("only pontoon.local/hello:latest"), "{other}");
    }
}
