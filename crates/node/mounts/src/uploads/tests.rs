//! Deploys between a project's directory and a volume, while a service writes to the volume.

use std::fs;
use std::io::Cursor;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;

use pontoon_uploads::{scan, write_files};
use tempfile::TempDir;

use super::*;

struct Setup {
    project: TempDir,
    volume: TempDir,
    serial: u32,
}

/// Carries out `PATH=CONTENT` to write a file, and `-PATH` to delete one.
fn edit(root: &Path, edits: &str) {
    for edit in edits.split_whitespace() {
        let Some((path, content)) = edit.split_once('=') else {
            let path = root.join(&edit[1..]);
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
            continue;
        };
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), content).unwrap();
    }
}

impl Setup {
    fn seeded(files: &str) -> Self {
        let mut setup =
            Self { project: TempDir::new().unwrap(), volume: TempDir::new().unwrap(), serial: 0 };
        setup.deploy(files, &[]);
        setup
    }

    fn top(&self) -> PathBuf {
        self.volume.path().join("data")
    }

    fn open(&self) -> ProjectDirectory {
        ProjectDirectory::open(self.volume.path(), "data").unwrap()
    }

    /// Edits the project, and returns its upload and the conflicts.
    fn upload(&self, edits: &str, overwrite: &[&str]) -> (Vec<u8>, Vec<String>) {
        edit(self.project.path(), edits);
        let overwrite = Vec::from_iter(overwrite.iter().map(|path| path.to_string()));
        let manifest = scan(self.project.path(), &|_| false).unwrap();
        let (baseline, comparison) = self.open().compare(&manifest, &overwrite, true).unwrap();
        let upload = Upload::new(&baseline, comparison.target, overwrite);
        let mut bytes = Vec::new();
        upload.write_header(&mut bytes).unwrap();
        let files = upload.sizes().map(|(path, size)| (path.clone(), size)).collect();
        write_files(self.project.path(), &files, &mut bytes).unwrap();
        (bytes, comparison.conflicts)
    }

    fn start(&self, id: u32, serial: u32, upload: &[u8]) -> Result<UploadOutcome, UploadError> {
        let wanted = VolumeUpload { id: id.to_string(), serial, ..VolumeUpload::default() };
        self.open().update(&wanted, &|| Ok(Box::new(buffered(Cursor::new(upload.to_vec())))))
    }

    fn deploy(&mut self, edits: &str, overwrite: &[&str]) -> String {
        let (upload, conflicts) = self.upload(edits, overwrite);
        self.serial += 1;
        let outcome = self.start(self.serial, self.serial, &upload).unwrap();
        assert!(matches!(outcome, UploadOutcome::Applied), "{outcome:?}");
        conflicts.join(" ")
    }

    fn files(&self) -> String {
        let paths = scan(&self.top(), &|_| false).unwrap().0.into_keys();
        let show =
            |path| Some(format!("{path}={}", fs::read_to_string(self.top().join(&path)).ok()?));
        Vec::from_iter(paths.filter_map(show)).join(" ")
    }
}

#[test]
fn only_changes_of_the_project_are_uploaded_and_never_over_those_of_the_service() {
    for (seed, service, project, conflicts, result) in [
        ("conf=1 db=1", "db=live", "conf=2", "", "conf=2 db=live"),
        ("conf=1 db=1", "db=live", "conf=2 db=laptop", "db", "conf=1 db=live"),
        ("conf=1 db=1", "-db", "conf=2 db=laptop", "db", "conf=1"),
        ("conf=1", "db=live", "db=laptop", "db", "conf=1 db=live"),
        ("conf=1", "conf=2", "conf=2", "", "conf=2"),
        ("db=1", "db-wal=rows", "db=laptop", "db", "db=1 db-wal=rows"),
        ("db=1", "db=live", "db-wal=laptop", "db-wal", "db=live"),
        (".gitkeep=", "block1=live", "block2=laptop", "block1", ".gitkeep= block1=live"),
        ("d/a=1", "-d", "d/b=1", "d/b", ""),
        ("d/a=1", "d/b=live", "-d d=file", "d", "d/a=1 d/b=live"),
        ("d/a=1 f=1", "", "-d d=file -f f/a=2", "", "d=file f/a=2"),
        // Deletions reach only a volume that has nothing but configuration.
        ("a=1 b=1", "", "-b", "", "a=1"),
        ("conf=1 photo=1", "new=live", "conf=2 -photo", "", "conf=2 new=live photo=1"),
        (".gitkeep= photo=1", "", "-photo", "", ".gitkeep= photo=1"),
    ] {
        let mut setup = Setup::seeded(seed);
        edit(&setup.top(), service);
        let case = format!("{seed}; {service}; {project}");
        assert_eq!(setup.deploy(project, &[]), conflicts, "{case}");
        assert_eq!(setup.files(), result, "{case}");
    }
}

#[test]
fn unchanged_files_are_not_sent_again() {
    let (upload, _) = Setup::seeded("a=old b=old").upload("b=new", &[]);
    assert!(upload.ends_with(b"}\nnew"));
}

#[test]
fn the_baseline_has_the_projects_digest_only_if_there_is_nothing_to_upload() {
    let mut setup = Setup::seeded("conf=1 db=1");
    let is_current = |setup: &Setup| {
        let project = scan(setup.project.path(), &|_| false).unwrap();
        setup.open().baseline_digest().unwrap() == Some(project.digest())
    };
    edit(&setup.top(), "db=live");
    assert!(is_current(&setup));
    setup.deploy("db=laptop", &[]);
    assert!(!is_current(&setup));
    setup.deploy("", &["db"]);
    assert!(is_current(&setup));
    fs::remove_dir_all(setup.top()).unwrap();
    assert!(!is_current(&setup));
}

#[test]
fn overwriting_replaces_only_the_chosen_path_and_keeps_what_it_had() {
    let mut setup = Setup::seeded("conf=1 db/a=1");
    edit(&setup.top(), "conf=live db/a=live db/b=live");
    assert_eq!(setup.deploy("conf=2 db/a=laptop", &["conf"]), "db/a");
    assert_eq!(setup.files(), "conf=2 db/a=live db/b=live");
    assert_eq!(setup.deploy("", &[""]), "");
    assert_eq!(setup.files(), "conf=2 db/a=laptop");
    let kept = setup.volume.path().join(ledger::replaced("3", "data/db/b"));
    assert_eq!(fs::read_to_string(kept).unwrap(), "live");

    let outcome = setup.start(1, 4, b"").unwrap();
    assert!(matches!(outcome, UploadOutcome::Skipped(UploadError::Replaced(_))), "{outcome:?}");
}

#[test]
fn a_rollback_reverts_an_upload_but_the_restart_of_an_old_task_does_not() {
    let mut setup = Setup::seeded("conf=1 gone=1");
    setup.deploy("conf=2 -gone new=2", &[]);
    edit(&setup.top(), "db=live");
    setup.start(1, 1, b"").unwrap();
    assert_eq!(setup.files(), "conf=2 db=live new=2");
    setup.start(1, 3, b"").unwrap();
    assert_eq!(setup.files(), "conf=1 db=live gone=1");
    setup.start(2, 4, b"").unwrap();
    assert_eq!(setup.files(), "conf=2 db=live new=2");
}

#[test]
fn a_write_after_the_plan_skips_the_upload() {
    let setup = Setup::seeded("a=1 b=1");
    let (upload, _) = setup.upload("a=2 b=2", &[]);
    edit(&setup.top(), "b=at-exit");
    setup.start(2, 2, &upload).unwrap();
    assert_eq!(setup.files(), "a=1 b=at-exit");
    assert_eq!(setup.open().status().skipped.unwrap().1, "the service has changed data/b");
}

#[test]
fn a_truncated_upload_changes_nothing_and_starts_no_empty_service() {
    let setup = Setup::seeded("a=1 b=1");
    let (upload, _) = setup.upload("a=22 b=22", &[]);
    for length in [0, 20, upload.len() - 3, upload.len() - 1] {
        assert!(matches!(setup.start(2, 2, &upload[..length]), Ok(UploadOutcome::Skipped(_))));
        assert_eq!(setup.files(), "a=1 b=1");
    }
    fs::remove_dir_all(setup.top()).unwrap();
    assert!(setup.start(2, 2, &upload[..upload.len() - 1]).is_err());
    assert!(!setup.top().exists());
}

#[test]
fn the_next_start_completes_an_interrupted_upload() {
    let setup = Setup::seeded("a=1 b=1");
    let (upload, _) = setup.upload("a=2 b=2", &[]);
    let wanted = VolumeUpload { id: "2".to_owned(), serial: 2, ..VolumeUpload::default() };
    setup
        .open()
        .prepare(&wanted, false, &|| Ok(Box::new(buffered(Cursor::new(upload.clone())))))
        .unwrap();
    setup.open().files.rename(&ledger::staged("a"), "data/a").unwrap();
    edit(&setup.top(), "b=late");
    setup.start(1, 1, b"").unwrap();
    assert_eq!(setup.files(), "a=2 b=2");
    let kept = setup.volume.path().join(ledger::replaced("2", "data/b"));
    assert_eq!(fs::read_to_string(kept).unwrap(), "late");
}

#[test]
fn no_symlink_of_the_service_is_followed() {
    let outside = TempDir::new().unwrap();
    edit(outside.path(), "a=1");
    let setup = Setup::seeded("d/a=1");
    let (upload, _) = setup.upload("d/a=2", &["d/a"]);
    edit(&setup.top(), "-d");
    symlink(outside.path(), setup.top().join("d")).unwrap();
    assert!(matches!(setup.start(2, 2, &upload), Ok(UploadOutcome::Skipped(_))));
    assert_eq!(fs::read_to_string(outside.path().join("a")).unwrap(), "1");
}

#[test]
fn modes_are_kept_and_the_history_is_bounded() {
    let mut setup = Setup::seeded("key=0");
    fs::set_permissions(setup.project.path().join("key"), fs::Permissions::from_mode(0o600))
        .unwrap();
    for number in 1..16 {
        setup.deploy(&format!("key={number}"), &[]);
    }
    assert_eq!(fs::metadata(setup.top().join("key")).unwrap().mode() & 0o777, 0o600);
    let versions = setup.volume.path().join(LEDGER_DIRECTORY).join("versions");
    assert_eq!(fs::read_dir(versions).unwrap().count(), 12);
}

#[test]
fn a_preview_gets_its_own_code_and_its_parents_data_but_no_env_file() {
    let setup = Setup::seeded(".env=production code=1 db=1 photo=1");
    edit(&setup.top(), "db=live");
    edit(setup.project.path(), "-.env -db -photo code=2");
    let branch = scan(setup.project.path(), &|_| false).unwrap();
    let upload = Upload { is_for_copy: true, ..Upload::new(&Manifest::default(), branch, vec![]) };
    let mut bytes = Vec::new();
    upload.write_header(&mut bytes).unwrap();
    bytes.push(b'2');

    setup.start(2, 0, &bytes).unwrap();
    assert_eq!(setup.files(), "code=2 db=live photo=1");
}

#[test]
fn small_deletions_reach_a_large_directory_only_if_it_is_read_only() {
    let setup = Setup::seeded(&format!("page=1 video={}", "x".repeat(2 << 20)));
    edit(setup.project.path(), "-page");
    let project = scan(setup.project.path(), &|_| false).unwrap();
    let kept = |is_written| setup.open().compare(&project, &[], is_written).unwrap().1.kept_files;
    assert_eq!((kept(true), kept(false)), (1, 0));

    edit(setup.project.path(), "page=1 -video");
    let partial = scan(setup.project.path(), &|_| false).unwrap();
    assert_eq!(setup.open().compare(&partial, &[], false).unwrap().1.kept_files, 1);
}

#[test]
fn the_files_of_a_plain_archive_become_those_of_the_service() {
    let interrupted = format!("{}/db=1 data/a=1", ledger::adopted());
    for (restored, expected) in [
        ("db=1", "db=1"),
        ("db=1 data/a=1", "data/a=1 db=1"),
        (&interrupted, "data/a=1 db=1"),
        ("data/a=1", "a=1"),
        ("data/a=1 ._data=1", "a=1"),
    ] {
        let setup = Setup::seeded("old=1");
        edit(setup.volume.path(), &format!("-data -{LEDGER_DIRECTORY} {restored}"));
        setup.start(1, 1, b"").unwrap();
        assert_eq!(setup.files(), expected);
    }
}

#[test]
fn a_volume_that_is_rebuilt_with_its_record_needs_no_upload() {
    let setup = Setup::seeded("db=1");
    let record = setup.open().record().unwrap();
    edit(setup.volume.path(), &format!("-{LEDGER_DIRECTORY} data/db=loaded"));
    setup.open().restore_record(record).unwrap();

    assert!(matches!(setup.start(1, 1, b""), Ok(UploadOutcome::Unchanged)));
    assert!(setup.upload("", &[]).1.is_empty());
}
