//! Tests of whole jobs, which run in threads on a repository in a directory.

mod buckets;
mod downloads;
mod false_responses;
mod faults;
mod forgeries;
mod growing;
mod lent_directories;
mod locks;
mod moments;
mod nests;
mod repairs;
mod restores;
mod round_trips;
mod samples;
mod streams;
mod wrong_indexes;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pontoon_test_support::find_program;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use self::samples::{Picture, picture};
use crate::error::{Error, Result};
use crate::meter::{Caller, Meter};
use crate::protocol::Task;
use crate::session::Session;
use crate::settings::Settings;
use crate::storage::{self, Listed, Storage};
use crate::store::Store;
use crate::{
    Backup, Checked, Opened, Progress, Repository, Restore, Restored, Saved, Snapshot, Source,
    Subset, Target, job, keys,
};

const PASSWORD: &str = "correct horse";
/// Where snapshots show the source.
const PATH: &str = "/volumes/default/data";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Look,
    Write,
    Remove,
}

/// Is called before each request to the storage, with its path, and can fail it.
type Hook = Box<dyn Fn(Request, &str) -> Result<()> + Send + Sync>;

struct Hooked(Arc<dyn Storage>, Hook);

impl Storage for Hooked {
    fn prepare(&self) -> Result<()> {
        self.0.prepare()
    }

    fn list(&self, directory: &str, limit: usize) -> Result<Vec<Listed>> {
        self.1(Request::Look, directory).and_then(|()| self.0.list(directory, limit))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.1(Request::Look, path).and_then(|()| self.0.read(path, range))
    }

    fn write(&self, path: &str, content: Bytes) -> Result<()> {
        self.1(Request::Write, path).and_then(|()| self.0.write(path, content))
    }

    fn create(&self, path: &str, content: Bytes) -> Result<()> {
        self.1(Request::Write, path).and_then(|()| self.0.create(path, content))
    }

    fn remove(&self, path: &str) -> Result<()> {
        self.1(Request::Remove, path).and_then(|()| self.0.remove(path))
    }
}

/// A caller whose sources nothing writes to.
struct Idle;

impl Caller for Idle {
    fn report(&self, _: Progress) {}

    fn pause(&self) -> Result<()> {
        Ok(())
    }

    fn resume(&self) -> Result<bool> {
        Ok(true)
    }
}

/// A source and a target.
#[derive(Clone)]
struct Site {
    directory: Arc<TempDir>,
    repository: Repository,
    settings: Settings,
}

impl Site {
    fn without_repository() -> Self {
        let directory = Arc::new(TempDir::new().unwrap());
        fs::create_dir(directory.path().join("source")).unwrap();
        let repository =
            Repository::new(Target::Directory(directory.path().join("target")), PASSWORD);
        let settings = Settings {
            key_cost: 16,
            pack_bytes: 256 << 10,
            lock_wait: Duration::ZERO,
            ..Settings::default()
        };
        Self { directory, repository, settings }
    }

    fn new() -> Self {
        let mut site = Self::without_repository();
        site.repository.id = Some(site.run::<Opened>(Task::Init).unwrap().id);
        site
    }

    /// A new site with the same files in its target and its source.
    fn copy(&self) -> Self {
        let mut site = Self::without_repository();
        let mut copy = Command::new("cp");
        assert!(copy.arg("-aT").args([self.path(""), site.path("")]).status().unwrap().success());
        site.repository.id.clone_from(&self.repository.id);
        site
    }

    /// The same site for jobs that take each lock of ours for stale.
    fn much_later(&self) -> Self {
        let settings = Settings { lock_expiry: Duration::ZERO, ..self.settings.clone() };
        Self { settings, ..self.clone() }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join(path)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path("source").join(name), content).unwrap();
    }

    /// The paths of the target's files below a directory.
    fn files(&self, directory: &str) -> Vec<PathBuf> {
        let storage = storage::connect(&self.repository, Duration::from_mins(1)).unwrap();
        let files = storage.list(directory, usize::MAX).unwrap().into_iter();
        files.map(|file| self.path("target").join(file.path)).collect()
    }

    fn session(&self) -> Arc<Session> {
        let storage = storage::connect(&self.repository, Duration::from_mins(1)).unwrap();
        let store = Store { storage, halt: Arc::default(), settings: self.settings.clone() };
        let meter = Arc::new(Meter::new(Arc::new(Idle)));
        Arc::new(keys::open(&store, &meter, &self.repository).unwrap())
    }

    fn run_with<T: DeserializeOwned>(
        &self,
        task: &Task,
        hook: Hook,
        caller: Arc<dyn Caller>,
    ) -> Result<T> {
        let storage = storage::connect(&self.repository, Duration::from_mins(1))?;
        self.run_on(Arc::new(Hooked(storage, hook)), task, caller)
    }

    fn run_on<T: DeserializeOwned>(
        &self,
        storage: Arc<dyn Storage>,
        task: &Task,
        caller: Arc<dyn Caller>,
    ) -> Result<T> {
        let store = Store { storage, halt: Arc::default(), settings: self.settings.clone() };
        job::run(&self.repository, task, &store, caller)
            .map(|it| serde_json::from_value(it).unwrap())
    }

    fn run_hooked<T: DeserializeOwned>(
        &self,
        task: &Task,
        hook: impl Fn(Request, &str) -> Result<()> + Send + Sync + 'static,
    ) -> Result<T> {
        self.run_with(task, Box::new(hook), Arc::new(Idle))
    }

    fn run<T: DeserializeOwned>(&self, task: Task) -> Result<T> {
        self.run_hooked(&task, |_, _| Ok(()))
    }

    fn request(&self) -> Backup {
        let sources = vec![Source::new(self.path("source"), PATH)];
        Backup { spool: Some(self.path("spool")), ..Backup::new("node", sources) }
    }

    fn backup_task(&self, pauses: bool) -> Task {
        Task::Backup { backup: self.request(), pauses }
    }

    fn back_up(&self) -> Saved {
        self.run(self.backup_task(false)).unwrap()
    }

    fn snapshots(&self) -> Vec<Snapshot> {
        self.run(Task::Snapshots).unwrap()
    }

    /// A check of all data, which fails if it finds anything.
    fn check(&self) -> Result<Checked> {
        let checked: Checked = self.run(Task::Check(Some(Subset::ALL)))?;
        let is_sound = checked.faults.is_empty() && checked.damaged.is_empty();
        if is_sound { Ok(checked) } else { Err(Error::damaged(format!("{checked:?}"))) }
    }

    fn restore_to(&self, snapshot: &str, path: &str, destination: &Path) -> Result<Restored> {
        let (snapshot, path, destination) = (snapshot.into(), path.into(), destination.into());
        self.run(Task::Restore(Restore { snapshot, path, destination }))
    }

    /// What a restore of the source brings back.
    fn restored(&self, snapshot: &Snapshot) -> Picture {
        let destination = TempDir::new().unwrap();
        self.restore_to(&snapshot.id, PATH, destination.path()).unwrap();
        picture(destination.path())
    }

    fn source(&self) -> Picture {
        picture(&self.path("source"))
    }

    /// Real restic on the target; `None` if it is not installed.
    fn restic(&self, arguments: &[&str]) -> Option<Command> {
        let mut restic = Command::new(find_program("restic")?);
        restic.env_clear().env("RESTIC_PASSWORD", PASSWORD).env("HOME", self.path(""));
        restic.arg("--no-cache").arg("--repo").arg(self.path("target")).args(arguments);
        Some(restic)
    }

    /// Runs restic, which must succeed. Returns whether it is installed.
    fn run_restic(&self, arguments: &[&str]) -> bool {
        let Some(mut restic) = self.restic(arguments) else { return false };
        let output = restic.output().unwrap();
        assert!(output.status.success(), "restic {arguments:?}: {}", text(&output));
        true
    }

    /// Both we and restic find no damage. This leaves restic's wait for its lock out.
    fn assert_sound(&self) {
        self.check().unwrap();
        self.run_restic(&["check", "--read-data", "--no-lock"]);
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
