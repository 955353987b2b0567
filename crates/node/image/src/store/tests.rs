//! The public API of the store: loading, importing, fetching, removing, and crash recovery.

use std::collections::HashMap;
use std::fs;
use std::io::{self, Cursor};
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;

use super::*;
use crate::samples::{Sample, gzip, not_mounted, tar_of};

mod archives;
mod layouts;
mod naming;
mod platforms;
mod repairs;

struct ImageStoreFixture {
    temp: tempfile::TempDir,
    store: ImageStore,
}

/// `None` without root, which is needed to set owners.
fn fixture() -> Option<ImageStoreFixture> {
    if !pontoon_test_support::is_root() {
        return None;
    }
    let temp = tempfile::tempdir().unwrap();
    let store = ImageStore::open(temp.path().join("store")).unwrap();
    Some(ImageStoreFixture { temp, store })
}

impl ImageStoreFixture {
    fn reopen(self) -> Self {
        drop(self.store);
        let store = ImageStore::open(self.temp.path().join("store")).unwrap();
        Self { temp: self.temp, store }
    }

    fn path(&self, sub: &str) -> PathBuf {
        self.temp.path().join("store").join(sub)
    }

    fn count(&self, sub: &str) -> usize {
        fs::read_dir(self.path(sub)).unwrap().count()
    }

    async fn load(&self, archive: Vec<u8>) -> Result<Vec<ImageReference>> {
        self.store.load(Cursor::new(archive), Progress::none()).await
    }
}

fn name(text: &str) -> ImageReference {
    text.parse().unwrap()
}

/// The content of a file in an unpacked layer.
fn read(image: &Image, layer: usize, file: &str) -> String {
    fs::read_to_string(image.layers[layer].join(file)).unwrap()
}

#[tokio::test]
async fn docker_archives_of_any_compression_are_loaded_and_survive_a_restart() {
    let Some(mut fixture) = fixture() else { return };
    let shared = tar_of(&[("base", b"b")]);
    let sample = Sample::new(vec![shared.clone(), tar_of(&[("top", b"t")]), shared]);
    let plain = sample.docker_archive("team/app:1");
    let zstd = zstd::encode_all(&plain[..], 1).unwrap();
    let forms = [gzip(&plain), zstd, plain];
    for form in forms {
        assert_eq!(fixture.load(form).await.unwrap(), [name("team/app:1")]);
    }
    fixture = fixture.reopen();
    let image = fixture.store.get(&name("team/app:1")).unwrap();
    assert_eq!((read(&image, 0, "base"), read(&image, 1, "top")), ("b".into(), "t".into()));
    assert_eq!((image.layers.len(), image.size), (3, 3));
    let list = fixture.store.list();
    assert_eq!(list.len(), 1);
    assert_eq!(list[0].created.as_deref(), Some("2026-01-02T03:04:05Z"));
    // Two different layer blobs, a configuration and a manifest. The archive's own index files are
    // deleted.
    assert_eq!(fixture.count("blobs/sha256"), 4);
    assert_eq!(fixture.count("tmp"), 0);
}

#[tokio::test]
async fn an_oci_archive_is_loaded_for_this_platform() {
    let Some(fixture) = fixture() else { return };
    const REF_NAME: &str = "org.opencontainers.image.ref.name";
    let archive = Sample::small("one").oci_archive(&[(REF_NAME, "reg.example:5000/x:2")]);
    assert_eq!(fixture.load(archive).await.unwrap(), [name("reg.example:5000/x:2")]);
    // Without an annotation, or with one that is not a valid name, the image gets a unique one.
    let none: &[(&str, &str)] = &[];
    for (content, annotations) in [("two", none), ("three", &[(REF_NAME, "V1")])] {
        let loaded = fixture.load(Sample::small(content).oci_archive(annotations)).await.unwrap();
        assert!(loaded[0].to_string().starts_with("loaded:"), "{loaded:?}");
        assert_eq!(read(&fixture.store.get(&loaded[0]).unwrap(), 0, "f"), content);
    }
}

#[tokio::test]
async fn an_image_whose_name_is_needed_is_kept_under_a_unique_one() {
    let Some(fixture) = fixture() else { return };
    fixture.load(Sample::small("one").docker_archive("a:1")).await.unwrap();
    let image = fixture.store.get(&name("a:1")).unwrap();
    let renamed = fixture.store.rename_to_unique(&image).await.unwrap();
    assert!(fixture.store.get(&name("a:1")).is_none());
    assert_eq!(fixture.store.get(&renamed).unwrap().digest, image.digest);
}

#[tokio::test]
async fn invalid_archives_are_rejected_and_leave_no_files() {
    let Some(fixture) = fixture() else { return };
    let good = Sample::small("x").docker_archive("a:1");
    let mut mixed_up = Sample::small("x");
    mixed_up.config = Sample::small("y").config;
    let mut flipped = Sample::small("some content").oci_archive(&[]);
    let at = flipped.windows(4).position(|window| window == b"Cmd\"").unwrap();
    flipped[at] ^= 1;
    let text = b"hello, this is not a tar";
    let zip = b"PK\x03\x04\x14\0\0\0\x08\0".repeat(60);
    let cases = [
        ("empty", Vec::new(), "it is empty"),
        ("empty gzip", gzip(b""), "it is empty"),
        ("a few bytes", text.to_vec(), "not a tar archive"),
        ("text", text.repeat(100), "not a tar archive"),
        ("zip", zip, "not a tar archive"),
        ("gzip of text", gzip(text), "not a tar archive"),
        ("cut off", good[..good.len() / 2].to_vec(), "cut off"),
        ("a root filesystem", tar_of(&[("bin/sh", b"#")]), "use import"),
        ("layers of another image", mixed_up.docker_archive("a:1"), "damaged"),
        ("a flipped bit", flipped, "damaged"),
        ("bad tag", Sample::small("x").docker_archive("../../etc"), "image name"),
        ("cut gzip", gzip(&good)[..200].to_vec(), "cut off"),
        ("no gzip", b"\x1f\x8bhello".to_vec(), "gzip data is damaged"),
        ("no xz", b"\xfd7zXZ\0hello".to_vec(), "xz data is damaged"),
    ];
    for (what, archive, message) in cases {
        let error = fixture.load(archive).await.unwrap_err().to_string();
        assert!(error.contains(message), "{what}: {error}");
        assert_eq!(fixture.store.list(), [], "{what}");
        for sub in ["blobs/sha256", "layers", "tmp"] {
            assert_eq!(fixture.count(sub), 0, "{what}: {sub}");
        }
    }
}

#[tokio::test]
async fn import_creates_an_image_with_the_given_configuration() {
    let Some(fixture) = fixture() else { return };
    let rootfs = tar_of(&[("bin/", b""), ("bin/app", b"#!")]);
    let changes = ImportChanges {
        entrypoint: vec!["/bin/app".into()],
        cmd: vec!["serve".into()],
        env: vec!["A=b=c".into()],
        working_dir: Some("/srv".into()),
        exposed_ports: vec!["80/tcp".into()],
        volumes: vec!["/data".into()],
        stop_signal: Some("SIGINT".into()),
        ..ImportChanges::default()
    };
    let reference = name("local/app");
    for form in [rootfs.clone(), gzip(&rootfs)] {
        let reader = Cursor::new(form);
        let image = fixture
            .store
            .import(reader, &reference, changes.clone(), Progress::none())
            .await
            .unwrap();
        let config = &image.config.config;
        assert_eq!(config.entrypoint, ["/bin/app"]);
        assert_eq!(config.cmd, ["serve"]);
        assert_eq!(config.env, ["A=b=c"]);
        assert_eq!(config.working_dir, "/srv");
        assert_eq!(config.exposed_ports, ["80/tcp"]);
        assert_eq!((&*config.volumes[0], config.stop_signal.as_deref()), ("/data", Some("SIGINT")));
        assert_eq!(image.layer_sizes, [image.size]);
        assert_eq!(read(&image, 0, "bin/app"), "#!");
    }
    // A tar without its end mark.
    let cut = rootfs[..rootfs.len() - 1024].to_vec();
    let refused = fixture
        .store
        .import(Cursor::new(cut), &reference, ImportChanges::default(), Progress::none())
        .await;
    assert!(matches!(refused, Err(ImageError::Archive(_))), "{refused:?}");
    // An image archive is not a root filesystem.
    for (archive, kind) in [
        (Sample::small("x").docker_archive("a:1"), "a docker-archive"),
        (tar_of(&[("oci-layout", b"{}"), ("blobs/sha256/x", b"")]), "an oci-archive"),
    ] {
        let none = ImportChanges::default();
        let import = fixture.store.import(Cursor::new(archive), &reference, none, Progress::none());
        let message = import.await.unwrap_err().to_string();
        assert!(message.contains(kind) && message.contains("pontoon image load"), "{message}");
    }
    // The error for another file does not quote its content.
    let passwords = [b"root:x:0:0:root:/root:/bin/sh\n".repeat(40)].concat();
    let message = fixture.load(passwords).await.unwrap_err().to_string();
    assert!(message.contains("not a tar archive") && !message.contains("root"), "{message}");
    // A variable without a name.
    let wrong = ImportChanges { env: vec!["=x".into()], ..ImportChanges::default() };
    let import = fixture.store.import(Cursor::new(rootfs), &reference, wrong, Progress::none());
    assert!(import.await.is_err());
}

#[tokio::test]
async fn remove_keeps_shared_and_mounted_layers() {
    let Some(fixture) = fixture() else { return };
    let base = tar_of(&[("base", b"b")]);
    for (tag, content) in [("a:1", &b"1"[..]), ("b:1", b"2")] {
        let sample = Sample::new(vec![base.clone(), tar_of(&[("own", content)])]);
        fixture.load(sample.docker_archive(tag)).await.unwrap();
    }
    let (a, b) =
        (fixture.store.get(&name("a:1")).unwrap(), fixture.store.get(&name("b:1")).unwrap());
    assert_eq!(a.layers[0], b.layers[0], "the same base is unpacked once");
    fixture.store.tag(&name("a:1"), &name("a:2")).await.unwrap();
    let removed = fixture.store.remove(&name("a:1"), not_mounted).await.unwrap();
    assert_eq!(removed, Removed::default(), "a:2 is the same image");
    let mounted = a.layers[1].clone();
    let removed = fixture.store.remove(&name("a:2"), move |layer| layer == mounted).await.unwrap();
    assert_eq!((removed.blobs, removed.layers), (3, 0));
    assert!(a.layers[1].exists(), "mounted");
    assert_eq!(fixture.store.collect_garbage(not_mounted).await.unwrap().layers, 1);
    assert!(!a.layers[1].exists() && b.layers[0].exists() && b.layers[1].exists());
    let missing = fixture.store.remove(&name("a:2"), not_mounted).await;
    assert!(matches!(missing, Err(ImageError::NotFound(_))));
}

#[tokio::test]
async fn garbage_is_collected_although_a_manifest_is_corrupt() {
    let Some(fixture) = fixture() else { return };
    fixture.load(Sample::small("1").docker_archive("corrupt:1")).await.unwrap();
    let image = fixture.store.get(&name("corrupt:1")).unwrap();
    fs::write(fixture.path("blobs/sha256").join(image.digest.hex()), "{").unwrap();
    fixture.load(Sample::small("2").docker_archive("other:1")).await.unwrap();
    for _ in 0..2 {
        fixture.store.collect_garbage(not_mounted).await.unwrap();
    }
    let removed = fixture.store.remove(&name("other:1"), not_mounted).await.unwrap();
    assert_eq!(removed.layers, 1);
    assert!(image.layers[0].exists(), "containers can still be started");
}

#[tokio::test]
async fn after_a_crash_incomplete_files_and_images_are_removed() {
    let Some(fixture) = fixture() else { return };
    fixture.load(Sample::small("1").docker_archive("whole:1")).await.unwrap();
    fixture.load(Sample::small("2").docker_archive("broken:1")).await.unwrap();
    let broken = fixture.store.get(&name("broken:1")).unwrap();
    // One image lacks a layer and its configuration, and two writes were interrupted.
    fs::remove_file(fixture.path("blobs/sha256").join(broken.id.hex())).unwrap();
    fs::remove_dir_all(broken.layers[0].parent().unwrap()).unwrap();
    fs::create_dir_all(fixture.path("tmp/7/fs/half/a/layer")).unwrap();
    fs::write(fixture.path("tmp/8"), "half a blob").unwrap();
    let fixture = fixture.reopen();
    assert_eq!(fixture.count("tmp"), 0);
    assert!(fixture.store.get(&name("broken:1")).is_none());
    assert!(fixture.store.get(&name("whole:1")).is_some());
    // The archive can be loaded again.
    fixture.load(Sample::small("2").docker_archive("broken:1")).await.unwrap();
    assert!(fixture.store.get(&name("broken:1")).is_some());
}

#[tokio::test]
async fn a_layer_that_cannot_be_read_is_not_replaced() {
    let Some(fixture) = fixture() else { return };
    let archive = || Sample::small("1").docker_archive("a:1");
    fixture.load(archive()).await.unwrap();
    let layer = fixture.store.get(&name("a:1")).unwrap().layers[0].clone();
    let info = layer.with_file_name("layer.json");
    fs::remove_file(&info).unwrap();
    fs::create_dir(&info).unwrap();
    let loaded = fixture.load(archive()).await;
    assert!(matches!(loaded, Err(ImageError::Io { .. })), "{loaded:?}");
    assert!(info.is_dir());
}

#[tokio::test]
async fn a_newer_index_and_a_second_process_are_errors() {
    let Some(fixture) = fixture() else { return };
    let dir = fixture.path("");
    assert!(matches!(ImageStore::open(&dir), Err(ImageError::Locked(_))));
    drop(fixture.store);
    fs::write(dir.join("images.json"), "{\"version\":9,\"images\":{}}").unwrap();
    assert!(matches!(ImageStore::open(&dir), Err(ImageError::UnsupportedIndex { .. })));
}

#[tokio::test]
async fn a_corrupt_blob_is_detected_and_replaced() {
    let Some(fixture) = fixture() else { return };
    let sample = Sample::small(&"content ".repeat(500));
    let (manifest, blobs) = sample.registry_form();
    let source = ImagePeer::new(manifest, &blobs);
    let reference = name("reg.example/x:1");
    let image =
        fixture.store.fetch(&reference, Origin::Pulled, &source, Progress::none()).await.unwrap();
    let blob = fixture.path("blobs/sha256").join(Digest::of(&blobs[0]).hex());
    let mut bytes = fs::read(&blob).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(&blob, bytes).unwrap();
    // Without the unpacked layer, opening the store reads the blob.
    fs::remove_dir_all(image.layers[0].parent().unwrap()).unwrap();
    let fixture = fixture.reopen();
    assert!(!blob.exists() && fixture.store.get(&reference).is_none());
    // The corrupt blob was deleted, and is fetched again.
    fixture.store.fetch(&reference, Origin::Pulled, &source, Progress::none()).await.unwrap();
}

#[tokio::test]
async fn size_limits_apply_to_unpacked_layers() {
    let Some(fixture) = fixture() else { return };
    let dir = fixture.temp.path().join("bounded");
    let limits = ContentLimits { bytes: 100_000, entries: 5 };
    let store = ImageStore::open_with(dir, DefaultRegistry::default(), limits).unwrap();
    let bomb = Sample::new(vec![tar_of(&[("zeros", &vec![0; 1 << 20])])]);
    let names: Vec<String> = (0..9).map(|n| n.to_string()).collect();
    let files: Vec<(&str, &[u8])> = names.iter().map(|n| (n.as_str(), &b""[..])).collect();
    let many_files = Sample::new(vec![tar_of(&files)]);
    for sample in [bomb, many_files] {
        let (manifest, blobs) = sample.registry_form();
        let source = ImagePeer::new(manifest, &blobs);
        let fetched = store.fetch(&name("x"), Origin::Pulled, &source, Progress::none()).await;
        assert!(matches!(fetched, Err(ImageError::Unpack { .. })), "{fetched:?}");
    }
    let claim = BlobInfo { digest: Digest::of(b"huge"), size: u64::MAX };
    let added = store.add_blob(&claim, tokio::io::repeat(0)).await;
    assert!(matches!(added, Err(ImageError::TooLarge { .. })), "{added:?}");
}

/// Another node with one image.
struct ImagePeer {
    manifest: Vec<u8>,
    blobs: HashMap<Digest, Vec<u8>>,
    blobs_served: AtomicUsize,
}

impl ImagePeer {
    fn new(manifest: Vec<u8>, blobs: &[Vec<u8>]) -> Self {
        let blobs = blobs.iter().map(|blob| (Digest::of(blob), blob.clone())).collect();
        Self { manifest, blobs, blobs_served: AtomicUsize::new(0) }
    }
}

impl BlobSource for ImagePeer {
    fn manifest<'a>(&'a self, _: &'a ImageReference) -> BoxFuture<'a, io::Result<Option<Bytes>>> {
        Box::pin(async move { Ok(Some(self.manifest.clone().into())) })
    }

    fn blob<'a>(
        &'a self,
        digest: &'a Digest,
    ) -> BoxFuture<'a, io::Result<Box<dyn AsyncRead + Send + Unpin>>> {
        Box::pin(async move {
            self.blobs_served.fetch_add(1, Ordering::Relaxed);
            let blob = self.blobs.get(digest).ok_or(io::ErrorKind::NotFound)?;
            Ok(Box::new(Cursor::new(blob.clone())) as Box<dyn AsyncRead + Send + Unpin>)
        })
    }
}

#[tokio::test]
async fn concurrent_fetches_download_each_blob_once() {
    let Some(fixture) = fixture() else { return };
    let sample = Sample::new((0..4u8).map(|n| tar_of(&[("f", &[n; 5000])])).collect());
    let (manifest, blobs) = sample.registry_form();
    let source = ImagePeer::new(manifest, &blobs);
    let reference = name("reg.example/x:1");
    let fetches =
        (0..8).map(|_| fixture.store.fetch(&reference, Origin::Pulled, &source, Progress::none()));
    for image in futures::future::join_all(fetches).await {
        assert_eq!(image.unwrap().layers.len(), 4);
    }
    assert_eq!(
        source.blobs_served.load(Ordering::Relaxed),
        blobs.len(),
        "each blob is downloaded once"
    );
}

#[tokio::test]
async fn corrupt_blobs_from_a_peer_are_rejected() {
    let Some(fixture) = fixture() else { return };
    let (manifest, blobs) = Sample::small("truth").registry_form();
    let corrupt_peer = |change: fn(&mut Vec<u8>)| {
        let mut peer = ImagePeer::new(manifest.clone(), &blobs);
        change(peer.blobs.get_mut(&Digest::of(&blobs[0])).unwrap());
        peer
    };
    let corrupt_peers = [
        corrupt_peer(|blob| blob[20] ^= 1),
        corrupt_peer(|blob| blob.truncate(30)),
        corrupt_peer(|blob| blob.extend([0; 100])),
        corrupt_peer(Vec::clear),
    ];
    for peer in corrupt_peers {
        let fetched =
            fixture.store.fetch(&name("x:1"), Origin::Pulled, &peer, Progress::none()).await;
        assert!(fetched.is_err());
        assert!(!fixture.store.state().files.has_blob(&Digest::of(&blobs[0])));
    }
    let pinned = format!("x@{}", Digest::of(b"another manifest"));
    let valid_peer = ImagePeer::new(manifest, &blobs);
    let fetched =
        fixture.store.fetch(&name(&pinned), Origin::Pulled, &valid_peer, Progress::none()).await;
    assert!(matches!(fetched, Err(ImageError::DigestMismatch { .. })));
    assert_eq!(fixture.store.list(), []);
}

#[tokio::test]
async fn an_image_can_be_copied_to_another_node_blob_by_blob() {
    let Some(from) = fixture() else { return };
    let Some(to) = fixture() else { return };
    from.load(Sample::small("x").docker_archive("a:1")).await.unwrap();
    let manifest = from.store.export_manifest(&name("a:1")).await.unwrap();
    let missing = to.store.missing_blobs(&manifest).unwrap();
    assert_eq!(missing.len(), 2);
    for blob in missing {
        let (file, size) = from.store.open_blob(&blob.digest).await.unwrap();
        assert_eq!(size, blob.size);
        to.store.add_blob(&blob, file).await.unwrap();
    }
    to.store.collect_garbage(not_mounted).await.unwrap();
    assert_eq!(to.store.missing_blobs(&manifest).unwrap(), [], "pinned until `finish`");
    let image = to.store.finish(&name("a:1"), &manifest).await.unwrap();
    let pinned = name(&format!("a@{}", image.digest));
    assert_eq!(to.store.get(&pinned).unwrap().digest, image.digest);
    assert_eq!(image.digest, from.store.get(&name("a:1")).unwrap().digest);
}
