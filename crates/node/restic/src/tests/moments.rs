//! Sources that change during a backup.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::fs::{CWD, FileType, Mode, RenameFlags, mknodat, renameat_with};
use tokio::sync::{Notify, OwnedMutexGuard};

use super::samples::{Picture, noise};
use super::{Request, Site};
use crate::error::Result;
use crate::meter::Caller;
use crate::protocol::Task;
use crate::{Backup, Client, Pause, Paused, Progress, Reason, Saved};

/// An application that writes just before each pause, and just after it.
struct Application {
    site: Site,
    write: fn(&Site, usize),
    /// How many pauses run out too early.
    short_pauses: usize,
    is_paused: AtomicBool,
    /// The source during each pause.
    moments: Mutex<Vec<Picture>>,
}

impl Application {
    fn back_up(
        site: &Site,
        short_pauses: usize,
        write: fn(&Site, usize),
    ) -> (Result<Saved>, Vec<Picture>) {
        let (is_paused, moments) = Default::default();
        let application =
            Arc::new(Self { site: site.clone(), write, short_pauses, is_paused, moments });

        // Packs of the live pass may still be on their way, but nothing waits for them.
        let watched = Arc::clone(&application);
        let hook = move |request, path: &str| {
            let is_upload = request == Request::Write && path.starts_with("data/");
            assert!(is_upload || !watched.is_paused.load(Ordering::SeqCst), "{path}");
            Ok(())
        };
        let saved = site.run_with(&site.backup_task(true), Box::new(hook), application.clone());
        (saved, application.moments.lock().clone())
    }
}

impl Caller for Application {
    fn report(&self, _: Progress) {}

    fn pause(&self) -> Result<()> {
        let mut moments = self.moments.lock();
        (self.write)(&self.site, moments.len() * 2);
        moments.push(self.site.source());
        self.is_paused.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn resume(&self) -> Result<bool> {
        self.is_paused.store(false, Ordering::SeqCst);
        let pauses = self.moments.lock().len();
        (self.write)(&self.site, pauses * 2 - 1);
        Ok(pauses > self.short_pauses)
    }
}

fn change_everything(site: &Site, step: usize) {
    let open = |name| File::options().write(true).open(site.path("source").join(name)).unwrap();
    open("table").write_all_at(&[step as u8 + 1; 8], 2_000_000 * step as u64).unwrap();
    open("log").write_all_at(&noise(9, 700_000), 700_000 * (step as u64 + 1)).unwrap();
    open("shrinking").set_len(900_000 / (step as u64 + 2)).unwrap();
    fs::remove_file(site.path(&format!("source/file-{step}"))).unwrap();
    site.write(&format!("file-{}", step + 1), step.to_string());
}

fn busy_site() -> Site {
    let site = Site::new();
    site.write("table", noise(1, 12 << 20));
    site.write("log", noise(2, 700_000));
    site.write("shrinking", noise(3, 900_000));
    site.write("file-0", "");
    site.write("still", "never changes");
    site
}

#[test]
fn a_snapshot_shows_the_pause_that_held() {
    for (short_pauses, settle_time) in [(0, Duration::from_mins(1)), (2, Duration::ZERO)] {
        let mut site = busy_site();
        site.settings.settle_time = settle_time;
        let (saved, moments) = Application::back_up(&site, short_pauses, change_everything);

        let saved = saved.unwrap();
        assert_eq!(moments.len(), short_pauses + 1);
        assert_eq!(Some(&site.restored(&saved.snapshot)), moments.last());
        assert_eq!(site.snapshots(), [saved.snapshot]);
        assert_eq!(fs::read_dir(site.path("spool")).unwrap().count(), 0);
        site.assert_sound();
    }
}

#[test]
fn without_a_pause_that_holds_there_is_no_snapshot() {
    let site = busy_site();
    let (saved, moments) = Application::back_up(&site, 3, change_everything);
    let error = saved.unwrap_err();
    assert_eq!((error.reason, moments.len()), (Reason::NotPaused, 3));
    assert!(error.message.contains("needs a pause of "), "{error}");
    assert_eq!(site.snapshots(), []);
}

#[test]
fn a_pause_that_needs_several_times_its_limit_is_not_repeated() {
    for (limit, pauses) in [(Duration::ZERO, 1), (Duration::from_hours(1), 3)] {
        let site = Site::new();
        let (is_paused, moments) = Default::default();
        let application = Arc::new(Application {
            site: site.clone(),
            write: |_, _| (),
            short_pauses: 3,
            is_paused,
            moments,
        });
        let backup = Backup { pause_limit: Some(limit), ..site.request() };
        let task = Task::Backup { backup, pauses: true };

        let saved = site.run_with::<Saved>(&task, Box::new(|_, _| Ok(())), application.clone());
        assert_eq!(saved.unwrap_err().reason, Reason::NotPaused);
        assert_eq!(application.moments.lock().len(), pauses);
    }
}

#[test]
fn a_pause_notices_changes_that_keep_the_size_and_the_time() {
    let mut site = Site::new();
    site.settings.settle_time = Duration::ZERO;
    for name in ["mode", "rewritten", "still"] {
        site.write(name, "one");
    }
    for name in ["disk-1", "disk-2"] {
        File::create(site.path("source").join(name)).unwrap().set_len(8 << 20).unwrap();
    }

    let change = |site: &Site, step: usize| {
        let mode = Permissions::from_mode(0o600 + step as u32);
        fs::set_permissions(site.path("source/mode"), mode).unwrap();
        for (name, offset) in [("rewritten", 0), ("disk-1", (1 << 20) - 1), ("disk-2", 5 << 20)] {
            let file = File::options().write(true).open(site.path("source").join(name)).unwrap();
            let time = file.metadata().unwrap().modified().unwrap();
            file.write_all_at(&[step as u8 + 1; 2], offset).unwrap();
            file.set_modified(time).unwrap();
        }
    };
    let (saved, moments) = Application::back_up(&site, 0, change);
    assert_eq!(site.restored(&saved.unwrap().snapshot), moments[0]);
}

#[test]
fn a_source_that_is_removed_gives_no_snapshot() {
    let site = busy_site();
    let replace = |site: &Site, _| {
        fs::remove_dir_all(site.path("source")).unwrap();
        fs::create_dir(site.path("source")).unwrap();
    };
    assert_eq!(Application::back_up(&site, 0, replace).0.unwrap_err().reason, Reason::Local);
    assert_eq!(site.snapshots(), []);
}

/// Pauses a writer by taking its mutex.
struct Turn(Arc<tokio::sync::Mutex<()>>);

impl Pause for Turn {
    fn pause(&self) -> BoxFuture<'_, std::result::Result<Box<dyn Paused>, String>> {
        Box::pin(async { Ok(Box::new(Arc::clone(&self.0).lock_owned().await) as Box<dyn Paused>) })
    }
}

impl Paused for OwnedMutexGuard<()> {
    fn resume(self: Box<Self>) -> BoxFuture<'static, bool> {
        Box::pin(async { true })
    }
}

/// Sets its flag also if the test fails, so that a writer ends.
struct Stop(Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Calls `write` again and again on another thread, until the result is dropped.
fn keep_writing(mut write: impl FnMut() -> std::io::Result<()> + Send + 'static) -> Stop {
    let is_done = Arc::new(AtomicBool::new(false));
    let stop = Stop(Arc::clone(&is_done));
    thread::spawn(move || while !is_done.load(Ordering::SeqCst) && write().is_ok() {});
    stop
}

#[tokio::test]
async fn files_that_are_written_together_come_back_together() {
    const FILES: usize = 20;
    let (site, turn) = (Site::new(), Turn(Arc::default()));
    let create = |number| File::create(site.path(&format!("source/{number}"))).unwrap();
    let (files, mutex): (Vec<File>, _) = ((0..FILES).map(create).collect(), Arc::clone(&turn.0));
    let counter = AtomicUsize::new(0);
    let _writer = keep_writing(move || {
        let _turn = mutex.blocking_lock();
        let number = counter.fetch_add(1, Ordering::SeqCst).to_be_bytes();
        files.iter().try_for_each(|file| file.write_all_at(&number, 0))
    });

    let client = Client::new(site.repository.clone()).in_process();
    for round in 0..5 {
        let saved = client.backup(&site.request(), Some(&turn)).await.unwrap();
        let out = site.path(&format!("out-{round}"));
        site.restore_to(&saved.snapshot.id, super::PATH, &out).unwrap();
        let read = |number| fs::read(out.join(format!("{number}"))).unwrap();
        assert!((0..FILES).all(|number| read(number) == read(0)));
    }
}

#[test]
fn swapped_entries_lead_nowhere_else_and_block_nothing() {
    let site = Site::new();
    for (directory, content) in [("source/directory", "public"), ("outside", "secret")] {
        fs::create_dir(site.path(directory)).unwrap();
        for number in 0..20 {
            fs::write(site.path(&format!("{directory}/{number}")), content).unwrap();
        }
    }
    site.write("file", "public");
    symlink(site.path("outside"), site.path("source/link")).unwrap();
    mknodat(CWD, site.path("source/fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();

    let source = File::open(site.path("source")).unwrap();
    let _writer = keep_writing(move || {
        renameat_with(&source, "directory", &source, "link", RenameFlags::EXCHANGE)?;
        Ok(renameat_with(&source, "file", &source, "fifo", RenameFlags::EXCHANGE)?)
    });

    let secret = format!("{:?}", crate::cipher::hash(b"secret"));
    for _ in 0..20 {
        let restored = site.restored(&site.back_up().snapshot);
        assert!(restored.values().all(|entry| !entry.contains(&secret)), "{restored:?}");
    }
}

/// Never gets the writers to stop.
struct Endless(Notify);

impl Pause for Endless {
    fn pause(&self) -> BoxFuture<'_, std::result::Result<Box<dyn Paused>, String>> {
        self.0.notify_one();
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn a_dropped_call_ends_its_job() {
    let (site, pause) = (Site::new(), Endless(Notify::new()));
    let (client, request) = (Client::new(site.repository.clone()).in_process(), site.request());
    // `select!` drops the backup before it runs a branch, so the locks are counted in the future.
    let locks = async {
        pause.0.notified().await;
        site.files("locks").len()
    };
    tokio::select! {
        saved = client.backup(&request, Some(&pause)) => panic!("{saved:?}"),
        locks = locks => assert_eq!(locks, 1),
    }

    // This waits for the backup's lock to go.
    client.lock_wait(Duration::from_mins(1)).prune().await.unwrap();
    assert_eq!(site.snapshots(), []);
}
