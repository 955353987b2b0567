//! Uploads from a project, through a spool, into volumes.

use std::io::Read;
use std::os::unix::fs::MetadataExt;

use bytes::Bytes;
use pontoon_model::docker::VolumeUpload;
use pontoon_mounts::uploads::ProjectDirectory;
use pontoon_uploads::{Manifest, scan, write_files};
use tempfile::TempDir;

use super::parts::LARGE_BYTES;
use super::*;

const FILES: [(&str, u64); 6] =
    [("a", 3), ("b", LARGE_BYTES), ("c", 9 * LARGE_BYTES), ("d", 0), ("e", 5), ("f", 7)];

struct Setup {
    root: TempDir,
    spool: UploadSpool,
    name: UploadName,
    upload: Upload,
    header: Vec<u8>,
    contents: Vec<u8>,
}

impl Setup {
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        let project = root.path().join("project");
        fs::create_dir(&project).unwrap();
        for (name, size) in FILES {
            fs::write(project.join(name), name.repeat(size as usize)).unwrap();
        }
        let manifest = scan(&project, &|_| false).unwrap();
        let upload = Upload::new(&Manifest::default(), manifest, Vec::new());
        let mut header = Vec::new();
        upload.write_header(&mut header).unwrap();
        let mut contents = Vec::new();
        let sizes = upload.sizes().map(|(path, size)| (path.clone(), size)).collect();
        write_files(&project, &sizes, &mut contents).unwrap();

        let name = UploadName { namespace: "n".into(), volume: "v".into(), id: "1".into() };
        Self { spool: UploadSpool::new(root.path()), root, name, upload, header, contents }
    }

    fn begin(&self) -> Option<PartialUpload> {
        self.spool.create(&self.name, &self.upload, self.header.clone()).unwrap()
    }

    fn send(&self, partial: Option<PartialUpload>, contents: &[u8]) -> io::Result<()> {
        let mut chunks = contents.chunks(100_000).map(Bytes::copy_from_slice);
        partial.unwrap().receive(&self.upload, &mut chunks)
    }

    /// Fills a new volume, checks its files, and returns its top.
    fn apply(&self, volume: &str) -> Result<PathBuf, pontoon_mounts::uploads::UploadError> {
        let volume = self.root.path().join(volume);
        fs::create_dir(&volume)?;
        let wanted = VolumeUpload { id: self.name.id.clone(), ..VolumeUpload::default() };
        let mut directory = ProjectDirectory::open(&volume, "data")?;
        directory.update(&wanted, &|| Ok(Box::new(self.spool.open(&self.name)?)))?;
        let top = volume.join("data");
        assert_eq!(scan(&top, &|_| false)?.digest(), self.upload.manifest.digest());
        Ok(top)
    }
}

#[test]
fn a_node_downloads_the_header_and_the_contents() {
    let setup = Setup::new();
    let concurrent = setup.begin();
    setup.send(setup.begin(), &setup.contents).unwrap();
    setup.send(concurrent, &setup.contents).unwrap();
    assert!(setup.begin().is_none());

    let mut download = Vec::new();
    setup.spool.open(&setup.name).unwrap().read_to_end(&mut download).unwrap();
    assert!(download == [&setup.header[..], &setup.contents[..]].concat());
    setup.spool.remove(&setup.name);
    assert!(setup.spool.files("").is_empty());
}

#[test]
fn a_changed_or_incomplete_upload_leaves_nothing() {
    let setup = Setup::new();
    let length = setup.contents.len();
    for (position, name) in [(0, "a"), (3, "b"), (length - 1, "f")] {
        let mut changed = setup.contents.clone();
        changed[position] ^= 1;
        let error = setup.send(setup.begin(), &changed).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{name} changed")), "{error}");

        let error = setup.send(setup.begin(), &setup.contents[..position]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        assert!(setup.spool.files("").is_empty());
    }
}

#[test]
fn only_the_first_volume_gets_large_files_as_links() {
    let setup = Setup::new();
    setup.send(setup.begin(), &setup.contents).unwrap();
    let links = |top: &Path| FILES.map(|(name, _)| fs::metadata(top.join(name)).unwrap().nlink());
    let first = setup.apply("first").unwrap();
    assert_eq!(links(&first), [1, 2, 2, 1, 1, 1]);
    assert_eq!(links(&setup.apply("second").unwrap()), [1; 6]);

    // The spool still has the upload if the node has crashed before releasing it.
    fs::write(first.join("b"), "x".repeat(LARGE_BYTES as usize)).unwrap();
    assert!(setup.apply("third").unwrap_err().to_string().starts_with("data/b changed"));
    setup.send(setup.begin(), &setup.contents).unwrap();
    setup.apply("fourth").unwrap();
    assert_eq!(links(&first), [1; 6]);
}

#[test]
fn an_upload_in_a_single_file_is_still_applied() {
    let setup = Setup::new();
    fs::create_dir(&setup.spool.0).unwrap();
    let whole = [&setup.header[..], &setup.contents[..]].concat();
    fs::write(setup.spool.path(&setup.name), whole).unwrap();
    assert!(setup.begin().is_none());
    setup.apply("volume").unwrap();
    setup.spool.remove(&setup.name);
    assert!(setup.spool.files("").is_empty());
}
