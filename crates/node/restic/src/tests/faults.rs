//! Targets that fail or lose data, and jobs that die.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use pontoon_test_support::{SilentDisk, is_root};
use serde_json::Value;

use super::samples::noise;
use super::{PATH, Request, Site};
use crate::protocol::Task;
use crate::{Checked, Client, Error, Opened, Pruned, Reason, Saved, Snapshot};

/// Runs a job whose requests reach the target only until it has made this many changes. Returns
/// whether it has died.
pub(super) fn dies_after(site: &Site, task: &Task, changes: usize) -> bool {
    let count = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&count);
    let result = site.run_hooked::<Value>(task, move |request, _| {
        let step = usize::from(request != Request::Look);
        match seen.fetch_add(step, Ordering::SeqCst) + step > changes {
            true => Err(Error::crashed("the power is cut")),
            false => Ok(()),
        }
    });
    let has_died = count.load(Ordering::SeqCst) > changes;
    assert!(has_died || result.is_ok(), "{result:?}");
    has_died
}

/// A site where a prune has packs to remove, and packs to rewrite.
pub(super) fn site_with_garbage() -> (Site, Snapshot) {
    let site = Site::new();
    (0..8).for_each(|number| site.write(&number.to_string(), noise(number, 100_000)));
    let first = site.back_up();
    for number in [0, 1, 2, 4, 7] {
        fs::rename(site.path(&format!("source/{number}")), site.path(&format!("old-{number}")))
            .unwrap();
    }
    let second = site.back_up();
    site.run::<()>(Task::Forget(vec![first.snapshot.id])).unwrap();
    (site, second.snapshot)
}

#[test]
fn a_creation_can_die_anywhere() {
    for changes in 0.. {
        let site = Site::without_repository();
        let has_died = dies_after(&site, &Task::Init, changes);
        site.run::<Opened>(Task::Init).unwrap();
        assert_eq!(site.files("keys").len(), 1);
        site.assert_sound();
        if !has_died {
            return assert!(changes > 2);
        }
    }
}

#[test]
fn a_backup_can_die_anywhere() {
    for changes in 0.. {
        let site = Site::new();
        (0..6).for_each(|number| site.write(&number.to_string(), noise(number, 100_000)));
        let has_died = dies_after(&site, &site.backup_task(true), changes);
        site.assert_sound();

        site.back_up();
        site.much_later().run::<Pruned>(Task::Prune).unwrap();
        site.snapshots().iter().for_each(|it| assert_eq!(site.restored(it), site.source()));
        site.check().unwrap();
        if !has_died {
            return assert!(changes > 5);
        }
    }
}

#[test]
fn a_prune_can_die_anywhere() {
    let (original, snapshot) = site_with_garbage();
    for changes in 0.. {
        let site = original.copy().much_later();
        let has_died = dies_after(&site, &Task::Prune, changes);
        site.assert_sound();

        site.back_up();
        assert!(site.run::<Pruned>(Task::Prune).unwrap().size < 320_000);
        assert_eq!(site.restored(&snapshot), original.source());
        site.check().unwrap();
        if !has_died {
            return assert!(changes > 7);
        }
    }
}

#[test]
fn failures_are_retried_for_a_limited_time() {
    let mut site = Site::new();
    site.write("file", noise(1, 600_000));
    let (task, count) = (site.backup_task(false), AtomicUsize::new(0));
    let down = || Err(Error::new(Reason::Unreachable, "down"));
    let flaky = move |_, _: &str| {
        if count.fetch_add(1, Ordering::SeqCst) % 4 == 0 { down() } else { Ok(()) }
    };
    let saved: Saved = site.run_hooked(&task, flaky).unwrap();
    assert_eq!(site.restored(&saved.snapshot), site.source());

    site.settings.retry_timeout = Duration::from_millis(50);
    site.write("file", noise(2, 600_000));
    let broken = move |_, path: &str| if path.starts_with("data/") { down() } else { Ok(()) };
    assert_eq!(site.run_hooked::<Saved>(&task, broken).unwrap_err().reason, Reason::Unreachable);
    assert_eq!(site.snapshots().len(), 1);
}

#[test]
fn a_full_target_gets_its_room_back_and_can_be_read() {
    let site = Site::new();
    site.write("first", "content");
    let (saved, packs) = (site.back_up(), site.files("data").len());
    (0..20).for_each(|number| site.write(&number.to_string(), noise(number, 100_000)));

    let full_after = |writes: usize| {
        let count = AtomicUsize::new(0);
        move |request, _: &str| match request {
            Request::Write if count.fetch_add(1, Ordering::SeqCst) >= writes => {
                Err(Error::new(Reason::Full, "full"))
            }
            _ => Ok(()),
        }
    };
    let error = site.run_hooked::<Saved>(&site.backup_task(true), full_after(4)).unwrap_err();
    assert_eq!((error.reason, site.files("data").len()), (Reason::Full, packs));

    let (snapshot, path) = (saved.snapshot.id, format!("{PATH}/first"));
    site.run_hooked::<String>(&Task::Read { snapshot: snapshot.clone(), path }, full_after(0))
        .unwrap();
    site.run_hooked::<()>(&Task::Forget(vec![snapshot]), full_after(0)).unwrap();
}

#[test]
fn damage_is_found_and_the_next_backup_is_whole() {
    let flip: fn(&mut Vec<u8>) = |content| content[20] ^= 1;
    for (directory, damage) in
        [("data", Vec::clear as fn(&mut _)), ("index", flip), ("snapshots", flip)]
    {
        let mut site = Site::new();
        site.settings.settle_time = Duration::ZERO;
        site.write("file", noise(1, 600_000));
        let saved = site.back_up();
        for file in site.files(directory) {
            let mut content = fs::read(&file).unwrap();
            damage(&mut content);
            fs::write(file, content).unwrap();
        }

        let restored = site.restore_to(&saved.snapshot.id, PATH, &site.path("out"));
        let packs = site.files("data").len();
        for error in [site.check().err(), restored.err(), site.run::<Pruned>(Task::Prune).err()] {
            assert_eq!(error.map(|error| error.reason), Some(Reason::Damaged), "{directory}");
        }
        assert_eq!(site.files("data").len(), packs);
        assert_eq!(site.restored(&site.back_up().snapshot), site.source());
    }
}

#[test]
fn a_flipped_bit_fails_a_restore_and_a_check_of_the_data() {
    let site = Site::new();
    site.write("file", noise(1, 100_000));
    let saved = site.back_up();
    let pack = site.files("data").into_iter().max_by_key(|pack| pack.metadata().unwrap().len());
    let mut content = fs::read(pack.as_ref().unwrap()).unwrap();
    content[50_000] ^= 1;
    fs::write(pack.unwrap(), content).unwrap();

    assert!(site.run::<Checked>(Task::Check(None)).unwrap().faults.is_empty());
    assert_eq!(site.check().unwrap_err().reason, Reason::Damaged);
    let restored = site.restore_to(&saved.snapshot.id, PATH, &site.path("out"));
    assert_eq!(restored.unwrap_err().reason, Reason::Damaged);
}

#[test]
fn no_repository_is_overwritten_or_adopted() {
    let site = Site::new();
    let refusal = |site: &Site| site.run::<Opened>(Task::Init).unwrap_err().reason;
    assert!(!site.run::<Opened>(Task::Init).unwrap().created);

    let mut other = site.clone();
    other.repository.password = "wrong".into();
    assert_eq!(refusal(&other), Reason::WrongPassword);

    // The disk is not mounted.
    fs::rename(site.path("target"), site.path("disk")).unwrap();
    fs::create_dir(site.path("target")).unwrap();
    assert_eq!(refusal(&site), Reason::NoRepository);
    assert_eq!(
        site.run::<Saved>(site.backup_task(false)).unwrap_err().reason,
        Reason::NoRepository
    );
    assert_eq!(fs::read_dir(site.path("target")).unwrap().count(), 0);

    other.repository.id = None;
    other.repository.password = super::PASSWORD.into();
    fs::write(site.path("target/letter"), "text").unwrap();
    assert_eq!(refusal(&other), Reason::Foreign);

    fs::remove_file(site.path("target/letter")).unwrap();
    assert!(other.run::<Opened>(Task::Init).unwrap().created);
    assert_eq!(refusal(&site), Reason::Foreign);
}

#[test]
fn of_two_creations_at_once_one_wins() {
    for moment in ["keys/", "config"] {
        let site = Site::without_repository();
        let (rival, has_run) = (site.clone(), AtomicBool::new(false));
        let opened = site.run_hooked::<Opened>(&Task::Init, move |request, path| {
            let is_due = request == Request::Write && path.starts_with(moment);
            if is_due && !has_run.swap(true, Ordering::SeqCst) {
                assert!(rival.run::<Opened>(Task::Init)?.created);
            }
            Ok(())
        });
        assert!(!opened.unwrap().created);
        assert_eq!(site.files("keys").len(), 1);
        site.assert_sound();
    }
}

#[tokio::test]
async fn a_hanging_disk_is_reported() {
    let site = Site::without_repository();
    fs::create_dir(site.path("target")).unwrap();
    let Some(_disk) = is_root().then(|| SilentDisk::mount(&site.path("target"))).flatten() else {
        return;
    };
    let client = Client::new(site.repository.clone()).in_process();
    let error = client.retry_timeout(Duration::from_millis(100)).open().await.unwrap_err();
    assert_eq!(error.reason, Reason::Stalled);
}

#[test]
fn a_prune_makes_room_without_writing_a_pack() {
    let (site, snapshot) = site_with_garbage();
    let full = |request, path: &str| match request {
        Request::Write if path.starts_with("data/") => Err(Error::new(Reason::Full, "full")),
        _ => Ok(()),
    };
    assert_eq!(site.run_hooked::<Pruned>(&Task::Prune, full).unwrap_err().reason, Reason::Full);
    assert!(site.run_hooked::<Pruned>(&Task::PruneInPlace, full).unwrap().freed > 0);
    assert_eq!(site.restored(&snapshot), site.source());
    site.assert_sound();
}
