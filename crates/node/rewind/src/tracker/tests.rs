//! Runs the tracker on a real file, against a mock store that loses and delays requests.

use std::fs;

use parking_lot::Mutex;
use proptest::prelude::*;
use proptest::{collection, sample};

use super::*;
use crate::counter::Side;

#[derive(Default)]
struct MockStore {
    counter: StoredCounter,
    reports: Vec<Side>,
    /// Whether writes time out. Counters then wait in `delayed`.
    is_slow: bool,
    delayed: Vec<StoredCounter>,
}

impl MockStore {
    fn deliver(&mut self, next: StoredCounter) {
        if self.counter.precedes(&next) {
            self.counter = next;
        }
    }

    fn handle(&mut self, request: Request) -> Result<Response, RpcError> {
        let timeout = Err(RpcError::unavailable("timeout"));
        match request {
            Request::Read => {}
            Request::Advance(next) if self.is_slow => {
                self.delayed.push(next);
                return timeout;
            }
            Request::Report(_) if self.is_slow => return timeout,
            Request::Advance(next) => self.deliver(next),
            Request::Report(rewind) => self.reports.push(rewind.side),
        }
        Ok(Response { counter: self.counter.clone(), is_held: !self.reports.is_empty() })
    }
}

impl Managers for Mutex<MockStore> {
    fn send(&self, request: Request) -> BoxFuture<'_, Result<Response, RpcError>> {
        Box::pin(std::future::ready(self.lock().handle(request)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Advance,
    Check,
    FullDisk,
    Timeout,
    LateDelivery,
    PowerCut,
    EmptyFile,
    Rejoin,
    DeliberateRestore,
}

const STEPS: &[Step] = &[
    Step::Advance,
    Step::Check,
    Step::FullDisk,
    Step::Timeout,
    Step::LateDelivery,
    Step::PowerCut,
    Step::EmptyFile,
    Step::Rejoin,
    Step::DeliberateRestore,
];

struct World {
    dir: tempfile::TempDir,
    tracker: Tracker,
    store: Mutex<MockStore>,
    runtime: tokio::runtime::Runtime,
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        Self { tracker: Tracker::load(dir.path()), dir, store: Mutex::default(), runtime }
    }

    fn run(&mut self, steps: &[Step]) {
        for &step in steps {
            let store = self.store.get_mut();
            match step {
                Step::Advance | Step::Check | Step::Timeout => self.exchange(step),
                Step::FullDisk => {
                    let obstacle = self.tracker.path.with_extension("partial");
                    fs::create_dir(&obstacle).unwrap();
                    self.exchange(step);
                    fs::remove_dir(obstacle).unwrap();
                }
                Step::LateDelivery => {
                    store.delayed.clone().into_iter().for_each(|next| store.deliver(next));
                }
                Step::PowerCut => self.tracker = Tracker::load(self.dir.path()),
                Step::EmptyFile => self.boot_with(b""),
                Step::Rejoin => {
                    store.counter.node_id += 1;
                    store.counter.value = 0;
                }
                Step::DeliberateRestore => {
                    store.counter.epoch.push('1');
                    store.counter.value = 0;
                }
            }
        }
    }

    fn exchange(&mut self, step: Step) {
        self.store.get_mut().is_slow = step == Step::Timeout;
        let checked = self.runtime.block_on(self.tracker.check(&self.store));
        if let Some(stored) = checked.ok().filter(|_| step != Step::Check) {
            let advance = self.tracker.advance(&self.store, stored, Timestamp::UNIX_EPOCH);
            assert_eq!(self.runtime.block_on(advance).is_ok(), step == Step::Advance);
        }
    }

    fn boot_with(&mut self, file: &[u8]) {
        fs::write(&self.tracker.path, file).unwrap();
        self.tracker = Tracker::load(self.dir.path());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn only_a_restored_snapshot_is_reported_and_only_once(
        accidents in collection::vec(sample::select(STEPS), 0..30),
        side in sample::select(vec![Side::Disk, Side::Store]),
    ) {
        let mut world = World::new();
        world.run(&accidents);
        world.run(&[Step::Advance]);
        prop_assert!(!world.tracker.is_held());

        let disk = fs::read(&world.tracker.path).unwrap();
        let stored = world.store.get_mut().counter.clone();
        world.run(&[Step::Advance]);
        match side {
            Side::Disk => world.boot_with(&disk),
            Side::Store => world.store.get_mut().counter = stored,
        }
        world.run(&[Step::Timeout]);
        prop_assert!(world.tracker.is_held());
        world.run(&[Step::PowerCut, Step::Advance, Step::Advance]);
        prop_assert_eq!(state_at_start(world.dir.path()), State::Held);

        prop_assert_eq!(std::mem::take(&mut world.store.get_mut().reports), [side]);
        world.run(&[Step::Check]);
        prop_assert_eq!(state_at_start(world.dir.path()), State::Unchecked);
    }
}

#[test]
fn a_request_that_arrives_after_the_next_check_is_no_restore() {
    let mut world = World::new();
    world.run(&[Step::Advance, Step::Timeout, Step::Check, Step::LateDelivery, Step::Check]);
    assert_eq!((world.store.get_mut().counter.value, world.tracker.is_held()), (2, false));
}

#[test]
fn a_disk_from_before_a_deliberate_restore_is_reported() {
    let mut world = World::new();
    world.run(&[Step::Advance, Step::Advance]);
    let disk = fs::read(&world.tracker.path).unwrap();
    world.run(&[Step::DeliberateRestore, Step::Advance]);
    world.boot_with(&disk);
    world.run(&[Step::Check]);
    assert_eq!(world.store.get_mut().reports, [Side::Disk]);
}
