//! Jobs beside each other, and beside restic.

use std::fs;
use std::io::Write;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::Value;

use super::faults::site_with_garbage;
use super::samples::noise;
use super::{Request, Site, text};
use crate::error::Result;
use crate::lock::{Access, LockFile};
use crate::protocol::Task;
use crate::store::Kind;
use crate::{Pruned, Reason, Saved};

const DEADLINE: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(10);

/// Runs a job, and `interruption` just before its change number `at`, not counting those of locks.
/// Returns `None` if the job makes fewer changes.
fn interrupted(
    site: &Site,
    task: &Task,
    at: usize,
    interruption: impl Fn() + Send + Sync + 'static,
) -> Option<Result<Value>> {
    let count = Arc::new(Mutex::new(0));
    let seen = Arc::clone(&count);
    let result = site.run_hooked(task, move |request, path| {
        if request != Request::Look && !path.starts_with("locks/") {
            let mut seen = seen.lock();
            *seen += 1;
            if *seen == at + 1 {
                interruption();
            }
        }
        Ok(())
    });
    (*count.lock() > at).then_some(result)
}

fn bring_old_files_back(site: &Site) {
    for number in [0, 1, 2, 4, 7] {
        site.write(&number.to_string(), fs::read(site.path(&format!("old-{number}"))).unwrap());
    }
}

#[test]
fn an_oversized_lock_is_removed_unread() {
    let site = Site::new();
    let path = site.path(&format!("target/locks/{}", "0".repeat(64)));
    fs::File::create(&path).unwrap().set_len(2 << 30).unwrap();

    site.back_up();
    assert!(!path.exists());
}

#[test]
fn a_backup_excludes_prunes_but_not_backups_or_checks() {
    let site = Site::new();
    site.write("file", noise(1, 300_000));
    let other = site.clone();
    let beside = move || {
        assert_eq!(other.run::<Pruned>(Task::Prune).unwrap_err().reason, Reason::Locked);
        other.back_up();
        other.check().unwrap();
        if let Some(mut prune) = other.restic(&["prune"]) {
            let output = text(&prune.output().unwrap());
            assert!(output.contains("already locked"), "{output}");
        }
    };
    interrupted(&site, &site.backup_task(false), 1, beside).unwrap().unwrap();

    assert_eq!((site.snapshots().len(), site.files("locks").len()), (2, 0));
    site.run_restic(&["prune"]);
    site.assert_sound();
}

#[test]
fn a_prune_excludes_backups() {
    let (site, _) = site_with_garbage();
    let other = site.clone();
    let beside = move || {
        let error = other.run::<Saved>(other.backup_task(false)).unwrap_err();
        assert_eq!(error.reason, Reason::Locked);
    };
    interrupted(&site, &Task::Prune, 0, beside).unwrap().unwrap();
    site.back_up();
}

#[test]
fn a_backup_that_is_taken_for_dead_publishes_nothing() {
    let (original, _) = site_with_garbage();
    for at in 0.. {
        let site = original.copy();
        bring_old_files_back(&site);
        site.write("new", noise(9, 300_000));

        let other = site.much_later();
        let prune = move || assert!(other.run::<Pruned>(Task::Prune).unwrap().freed > 0);
        let Some(result) = interrupted(&site, &site.backup_task(false), at, prune) else {
            return assert!(at > 3);
        };
        assert_eq!(result.unwrap_err().reason, Reason::Locked);
        assert_eq!(site.snapshots().len(), 1);
        site.check().unwrap();
    }
}

#[test]
fn a_prune_that_is_taken_for_dead_removes_nothing_of_a_new_backup() {
    let (original, _) = site_with_garbage();
    for at in 0.. {
        let site = original.copy();
        bring_old_files_back(&site);

        let other = site.much_later();
        if interrupted(&site, &Task::Prune, at, move || drop(other.back_up())).is_none() {
            return assert!(at > 5);
        }
        assert_eq!(site.restored(&site.snapshots()[1]), site.source());
        site.check().unwrap();
    }
}

#[test]
fn a_lock_is_refreshed_during_a_slow_write() {
    ["data/", "index/", "snapshots/"].into_iter().for_each(wait_for_refreshes_in);
}

fn wait_for_refreshes_in(directory: &'static str) {
    let mut site = Site::new();
    site.settings.lock_refresh = POLL;
    let (sender, removals) = mpsc::channel();
    let (removals, writes) = (Mutex::new(removals), AtomicUsize::new(0));
    let hook = move |request, path: &str| {
        if request == Request::Remove {
            sender.send(()).unwrap();
        } else if path.starts_with(directory) && writes.fetch_add(1, Ordering::SeqCst) == 0 {
            let removals = removals.lock();
            while removals.try_recv().is_ok() {}
            (0..3).for_each(|_| removals.recv_timeout(DEADLINE).unwrap());
        }
        Ok(())
    };
    site.run_hooked::<Saved>(&site.backup_task(false), hook).unwrap();
    assert_eq!(site.files("locks").len(), 0);
}

#[test]
fn only_stale_locks_are_removed() {
    let site = Site::new();
    let session = site.session();
    let store = &session.store;

    let alive = LockFile::new(Access::Exclusive);
    let ended = LockFile { pid: i32::MAX, ..alive.clone() };
    let namesake = LockFile { pontoon: Some("another boot".into()), ..ended.clone() };
    let before_boot = LockFile { time: jiff::Timestamp::UNIX_EPOCH, ..namesake.clone() };
    let remote = LockFile { hostname: "another".into(), ..before_boot.clone() };
    let restic = LockFile { pontoon: None, ..ended.clone() };
    for (lock, minutes, is_stale) in [
        (&alive, 0, false),
        (&ended, 0, true),
        (&namesake, 0, false),
        (&before_boot, 0, true),
        (&remote, 2, false),
        (&remote, 6, true),
        (&restic, 25, false),
        (&restic, 31, true),
    ] {
        let (id, content) = session.encode(lock).unwrap();
        store.write(Kind::Lock, id, &content).unwrap();
        let file = fs::File::open(site.path("target").join(Kind::Lock.path(id))).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_mins(minutes)).unwrap();

        let reason = site.run::<Saved>(site.backup_task(false)).err().map(|error| error.reason);
        assert_eq!(reason, (!is_stale).then_some(Reason::Locked), "{lock:?} {minutes}");
        assert_eq!(site.files("locks").len(), usize::from(!is_stale));
        store.discard(Kind::Lock, id);
    }
}

#[test]
fn a_backup_of_restic_excludes_a_prune() {
    let site = Site::new();
    let Some(mut restic) = site.restic(&["backup", "--stdin", "--quiet"]) else { return };
    let mut restic = restic.stdin(Stdio::piped()).spawn().unwrap();

    // restic reads its input only once it has the lock, and a pipe holds less than this.
    let mut input = restic.stdin.take().unwrap();
    input.write_all(&noise(1, 2 << 20)).unwrap();
    let error = site.run::<Pruned>(Task::Prune).unwrap_err();
    assert!(error.reason == Reason::Locked && error.message.contains("by restic"), "{error}");

    drop(input);
    assert!(restic.wait().unwrap().success());
    site.run::<Pruned>(Task::Prune).unwrap();
    site.assert_sound();
}

#[test]
fn a_backup_fails_if_an_index_that_it_has_read_is_taken_back() {
    let site = Site::new();
    site.write("file", noise(1, 100_000));
    site.back_up();

    let index = site.files("index").remove(0);
    let take_back = move || fs::remove_file(&index).unwrap();
    let result = interrupted(&site, &site.backup_task(false), 0, take_back).unwrap();
    assert_eq!((result.unwrap_err().reason, site.snapshots().len()), (Reason::Locked, 1));
    assert_eq!(site.restored(&site.back_up().snapshot), site.source());
}

#[test]
fn restic_gets_past_the_lock_of_a_power_cut_as_the_guide_says() {
    let site = Site::new();
    let Some(mut check) = site.restic(&["check"]) else { return };
    let (session, time) = (site.session(), jiff::Timestamp::UNIX_EPOCH);
    let lock = LockFile { hostname: "lost".into(), time, ..LockFile::new(Access::Exclusive) };
    let (id, content) = session.encode(&lock).unwrap();
    session.store.write(Kind::Lock, id, &content).unwrap();

    let output = text(&check.output().unwrap());
    assert!(output.contains("already locked"), "{output}");
    site.run_restic(&["snapshots", "--no-lock"]);
    site.run_restic(&["unlock"]);
    site.run_restic(&["check"]);
}
