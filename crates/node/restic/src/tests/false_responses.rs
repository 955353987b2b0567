//! Prunes on a target that answers wrongly.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde_json::Value;
use tempfile::TempDir;

use super::faults::site_with_garbage;
use super::nests::root_with_two;
use super::samples::{Picture, noise, picture};
use super::{Idle, PATH, Site};
use crate::error::{Error, Reason, Result};
use crate::protocol::{RootTask, Task};
use crate::storage::{self, Listed, Storage};
use crate::{Pruned, Snapshot};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// No entries or bytes are returned or stored. A removal is only confirmed.
    Empty,
    /// Only the first entry, or half of the bytes.
    Truncated,
    /// A file is not found. A write is only confirmed.
    Missing,
    Error,
}

const FAULTS: [Fault; 4] = [Fault::Empty, Fault::Truncated, Fault::Missing, Fault::Error];

/// A storage that falsifies the request with one number.
struct Falsified {
    storage: Arc<dyn Storage>,
    fault: Fault,
    number: usize,
    requests: AtomicUsize,
}

impl Falsified {
    fn next(&self) -> Result<Option<Fault>> {
        match self.fault {
            _ if self.requests.fetch_add(1, Ordering::SeqCst) != self.number => Ok(None),
            Fault::Error => Err(Error::new(Reason::Unreachable, "internal server error")),
            fault => Ok(Some(fault)),
        }
    }

    fn content(&self, content: Option<Bytes>) -> Result<Option<Bytes>> {
        Ok(match self.next()? {
            None => content,
            Some(Fault::Empty) => Some(Bytes::new()),
            Some(Fault::Truncated) => content.map(|bytes| bytes.slice(..bytes.len() / 2)),
            Some(_) => None,
        })
    }
}

impl Storage for Falsified {
    fn list(&self, directory: &str, limit: usize) -> Result<Vec<Listed>> {
        let mut files = self.storage.list(directory, limit)?;
        files.sort_by(|a, b| a.path.cmp(&b.path));
        if let Some(fault) = self.next()? {
            files.truncate(usize::from(fault == Fault::Truncated));
        }
        Ok(files)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.content(self.storage.read(path, range)?)
    }

    fn write(&self, path: &str, content: Bytes) -> Result<()> {
        self.content(Some(content))?.map_or(Ok(()), |content| self.storage.write(path, content))
    }

    fn create(&self, path: &str, content: Bytes) -> Result<()> {
        self.content(Some(content))?.map_or(Ok(()), |content| self.storage.create(path, content))
    }

    fn remove(&self, path: &str) -> Result<()> {
        if self.next()?.is_some() { Ok(()) } else { self.storage.remove(path) }
    }
}

/// Runs a task on a copy of the site for each of its requests and each fault, and passes the
/// copies to `check`. Returns how many runs had a false response.
fn falsify_each_request(original: &Site, task: &Task, mut check: impl FnMut(&Site)) -> usize {
    let mut runs = 0;
    for fault in FAULTS {
        for number in 0.. {
            let mut site = Site { settings: original.settings.clone(), ..original.copy() };
            // A retry would hide the error from the job.
            if fault == Fault::Error {
                site.settings.retry_timeout = Duration::ZERO;
            }
            let storage = storage::connect(&site.repository, Duration::from_mins(1)).unwrap();
            let requests = AtomicUsize::new(0);
            let storage = Arc::new(Falsified { storage, fault, number, requests });

            let result = site.run_on::<Value>(storage.clone(), task, Arc::new(Idle));
            eprintln!("request {number} is {fault:?}: {result:?}");
            check(&site);
            if storage.requests.load(Ordering::SeqCst) <= number {
                result.unwrap();
                break;
            }
            runs += 1;
        }
    }
    runs
}

/// A site with garbage, and two snapshots that each have data of their own.
fn site_with_two_snapshots() -> (Site, [(Snapshot, Picture); 2]) {
    let (site, first) = site_with_garbage();
    let first = (first, site.source());
    site.write("3", noise(30, 100_000));
    let second = (site.back_up().snapshot, site.source());
    (site, [first, second])
}

/// The names of the target's files below these directories. A name is the hash of the content.
fn names(site: &Site, directories: &[&str]) -> BTreeSet<String> {
    let files = directories.iter().flat_map(|directory| site.files(directory));
    files.map(|file| file.strip_prefix(site.path("")).unwrap().display().to_string()).collect()
}

#[test]
fn restic_restores_every_snapshot_whichever_request_of_a_prune_is_falsified() {
    const DATA: [&str; 3] = ["data", "index", "snapshots"];
    let (mut original, retained) = site_with_two_snapshots();
    // The prune does not know of the second one, as if another program had made it.
    original.settings.required_snapshots = vec![retained[0].0.id.clone()];

    let mut checked = BTreeSet::new();
    let runs = falsify_each_request(&original, &Task::Prune, |site| {
        if !checked.insert(names(site, &DATA)) {
            return;
        }
        for (snapshot, source) in &retained {
            let destination = TempDir::new().unwrap();
            let target = destination.path().to_str().unwrap();
            if site.run_restic(&["restore", &snapshot.id, "--no-lock", "--target", target]) {
                assert_eq!(picture(&destination.path().join(&PATH[1..])), *source);
            }
        }
    });
    assert!(runs > 100 && checked.len() > 20, "{runs} runs, {} results", checked.len());
}

#[tokio::test]
async fn no_false_response_removes_a_nested_repository_that_has_a_snapshot() {
    let (original, _) = root_with_two().await;
    for file in original.files("repositories") {
        File::open(file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }

    let runs = falsify_each_request(&original, &Task::Root(RootTask::RemoveEmpty), |site| {
        assert_eq!(names(site, &["repositories"]), names(&original, &["repositories"]));
    });
    assert!(runs > 12, "{runs}");
}

#[test]
fn a_required_snapshot_that_is_missing_or_unreadable_stops_a_prune() {
    let (mut site, [(snapshot, _), _]) = site_with_two_snapshots();
    site.settings.required_snapshots = vec![format!("{}@name", snapshot.id)];
    site.settings.accepted_damage = vec![snapshot.id.clone()];
    let packs = names(&site, &["data"]);
    let assert_stops = || {
        let error = site.run::<Pruned>(Task::Prune).unwrap_err();
        assert!(error.message.contains("missing or unreadable"), "{error}");
        assert_eq!(names(&site, &["data"]), packs);
    };

    let file = site.path("target/snapshots").join(&snapshot.id);
    fs::remove_file(&file).unwrap();
    assert_stops();
    fs::write(file, "corrupt").unwrap();
    assert_stops();
}

#[test]
fn data_is_removed_only_if_two_prunes_find_it_unused() {
    let (mut site, retained) = site_with_two_snapshots();
    site.settings.removable_packs = Some(BTreeSet::new());
    let prune = |site: &mut Site| {
        let pruned: Pruned = site.run(Task::Prune).unwrap();
        site.settings.removable_packs = Some(pruned.marked);
        pruned.freed
    };

    // The target hides all snapshots for the whole of every second prune.
    let mut freed = Vec::new();
    for _ in 0..2 {
        freed.push(prune(&mut site));
        fs::rename(site.path("target/snapshots"), site.path("hidden")).unwrap();
        freed.push(prune(&mut site));
        fs::rename(site.path("hidden"), site.path("target/snapshots")).unwrap();
    }
    freed.extend([prune(&mut site), prune(&mut site)]);

    assert_eq!(freed[0], 0);
    assert!(freed.iter().sum::<u64>() >= 500_000, "{freed:?}");
    for (snapshot, source) in &retained {
        assert_eq!(site.restored(snapshot), *source);
    }
    site.assert_sound();
}
