//! Three managers under faults, which the nemesis injects, while clients and watchers use etcd's
//! API. Then the recorded history of their calls and events is checked against the guarantees of
//! the store, as Jepsen does.
//!
//! [`applications`] is a second run, which judges by what happens to databases and Jobs.
//! [`slow_server`] is a third, which stalls databases while Pontoon checks them and backs them up.
//!
//! A run injects faults for 20 s, each kind at least once. `PONTOON_NEMESIS_SECONDS=3600` runs
//! longer; `PONTOON_NEMESIS_SEED=N` repeats the random choices of an earlier run.

mod accidents;
mod applications;
mod client;
mod connector;
mod faults;
mod postgres;
mod record;
mod slow_server;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pontoon_api_etcd::proto::{
    CompactionRequest, HashKvRequest, HashKvResponse, HeaderResponse, RangeRequest, RangeResponse,
};
use pontoon_linearizability::{ClientCall, Completion, History, KeyOp, WatchLog};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::small_disk;
use crate::harness::{require, tests};
use crate::world::{WAIT_TIMEOUT, World, machines_with_variable, wait_until};
use client::{GROUPS, NemesisClient, PREFIX, WRITE_ONCE_PREFIX};
use connector::{Connector, header_revision, prefix_end};
use faults::{Nemesis, WITH_SMALL_DISK};
use record::{NemesisRecord, related_operations};
use watcher::NemesisWatcher;

/// The managers. In calls, each is given by its index here.
const NAMES: [&str; 3] = ["a", "b", "c"];
/// The number of clients.
const CLIENTS: u64 = 9;
/// How long faults are injected by default, in seconds.
const SECONDS: u64 = 20;
/// The minimum number of acknowledged writes for a meaningful run.
const WRITES_MIN: u64 = 200;
/// The minimum number of completed calls for a meaningful run.
const COMPLETED_MIN: usize = 600;
/// The timeout of the test's own calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The number in an environment variable, if that is set.
fn number_in_variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(u64::from_str(&value).unwrap_or_else(|_| panic!("{name}={value} is not a number")))
}

/// The addresses of the machines by name.
fn addresses(world: &World) -> BTreeMap<&'static str, Ipv4Addr> {
    NAMES.into_iter().map(|name| (name, world.address(name))).collect()
}

/// Three managers that serve etcd's API, one of them on a small disk. `None` if the test is
/// skipped.
fn managers() -> Option<World> {
    let world = machines_with_variable(&NAMES, "PONTOON_ETCD_LISTEN", "0.0.0.0")?;
    small_disk::mount(&world, WITH_SMALL_DISK);
    world.pontoon("a", &["init"]).expect_ok();
    for name in ["b", "c"] {
        world.join(name, "a", "manager").expect_ok();
    }
    world.wait_for_nodes("a", NAMES.len());
    Some(world)
}

/// The shared state of a run.
struct NemesisRun<'w> {
    world: &'w World,
    runtime: Runtime,
    connector: Arc<Connector>,
    record: Arc<NemesisRecord>,
    random: StdRng,
    /// The revision that watchers must reach before they end. `None` as long as clients write.
    goal: watch::Sender<Option<u64>>,
}

tests![etcd_clients_see_a_linearizable_history_during_faults];

fn etcd_clients_see_a_linearizable_history_during_faults() {
    require("pkill");
    let Some(world) = managers() else { return };
    let seed = number_in_variable("PONTOON_NEMESIS_SEED")
        .unwrap_or_else(|| RandomState::new().hash_one(0) % 1_000_000);
    println!("PONTOON_NEMESIS_SEED={seed}");
    let mut run = NemesisRun::new(&world, seed);
    let seconds = number_in_variable("PONTOON_NEMESIS_SECONDS").unwrap_or(SECONDS);
    // Two watchers of all keys, and two of one group each.
    let group_prefixes = [client::group_prefix(0), client::group_prefix(1)];
    let prefixes = [PREFIX.to_owned(), PREFIX.to_owned()].into_iter().chain(group_prefixes);
    let watchers: Vec<_> = prefixes.map(|prefix| run.start_watcher(prefix)).collect();
    let (faults, compactions) = run.inject_faults(Duration::from_secs(seconds));
    // Read the final state, and let the watchers catch up with it.
    world.wait_for_nodes("a", NAMES.len());
    run.read_all();
    let newest_revision = run.assert_equal_states();
    run.goal.send_replace(Some(newest_revision));
    let mut logs: Vec<WatchLog> =
        watchers.into_iter().map(|watcher| run.finish_watcher(watcher)).collect();
    // This watcher begins with the first revision, which is compacted by now.
    let late_watcher = run.start_watcher(PREFIX.to_owned());
    logs.push(run.finish_watcher(late_watcher));
    let errors = run.record.error_counts();
    let (not_applied, writes) = (run.record.not_applied_count(), run.record.write_count());
    let history = run.record.take_history();
    let unknown = history.operations.iter().filter(|o| o.completion == Completion::Unknown).count();
    let completed = history.operations.len() - unknown;
    println!("faults: {faults}; {compactions} compactions; errors of calls: {errors:?}");
    println!(
        "{completed} calls completed, {unknown} with unknown results, {not_applied} not applied; {writes} writes; {} connections",
        run.connector.connection_count()
    );
    for log in &logs {
        let (events, compactions) = (log.events.len(), log.compacted.len());
        println!(
            "a watcher of {}: {events} events, {compactions} times behind a compaction",
            log.prefix
        );
    }
    assert_valid_history(seed, &history, &logs);
    // The check means something only if all of this has happened.
    let log_of_late_watcher = logs.last().unwrap();
    assert!(
        !log_of_late_watcher.compacted.is_empty(),
        "history was compacted, but a late watcher was not notified"
    );
    assert!(compactions > 0, "no compaction succeeded");
    assert!(unknown > 0, "no call was interrupted by a fault");
    assert!(
        writes >= WRITES_MIN && completed >= COMPLETED_MIN,
        "too few calls for a meaningful run"
    );
    assert!(logs.iter().all(|log| !log.events.is_empty()), "a watcher got no event");
}

/// Checks the history and the watchers' logs. If there is an anomaly, prints the affected calls,
/// saves everything to a file, and panics.
fn assert_valid_history(seed: u64, history: &History, watches: &[WatchLog]) {
    let Err(anomaly) = pontoon_linearizability::check(history, watches) else { return };
    let file = std::env::temp_dir().join(format!("pontoon-nemesis-{seed}.txt"));
    let mut report = related_operations(history, &anomaly);
    println!("{report}");
    report.extend(history.operations.iter().map(|operation| format!("{operation:?}\n")));
    report.extend(watches.iter().map(|watch| format!("{watch:?}\n")));
    fs::write(&file, report).unwrap();
    panic!("PONTOON_NEMESIS_SEED={seed}: {anomaly}\nthe recorded history is in {}", file.display());
}

impl<'w> NemesisRun<'w> {
    fn new(world: &'w World, seed: u64) -> Self {
        let certificate_dir: PathBuf = world.machine_dir("a").join("etcd-client");
        world.pontoon("a", &["etcd-env", "--dir", certificate_dir.to_str().unwrap()]).expect_ok();
        let address_of = addresses(world);
        let addresses = NAMES.iter().map(|name| IpAddr::V4(address_of[name])).collect();
        let connector = Arc::new(Connector::new(addresses, &certificate_dir));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let (goal, _) = watch::channel(None);
        let random = StdRng::seed_from_u64(seed);
        NemesisRun {
            world,
            runtime,
            connector,
            record: Arc::new(NemesisRecord::new()),
            random,
            goal,
        }
    }

    /// A new random generator, seeded by that of the run. So each task makes the same choices when
    /// the seed of the run is the same.
    fn random_generator(&mut self) -> StdRng {
        StdRng::seed_from_u64(self.random.random())
    }

    /// Starts a watcher of the keys with this prefix.
    fn start_watcher(&mut self, prefix: String) -> JoinHandle<WatchLog> {
        let watcher = NemesisWatcher {
            connector: Arc::clone(&self.connector),
            random: self.random_generator(),
            prefix,
        };
        self.runtime.spawn(watcher.run(self.goal.subscribe()))
    }

    /// Waits for a watcher to reach the goal, and returns its log.
    fn finish_watcher(&self, watcher: JoinHandle<WatchLog>) -> WatchLog {
        let result =
            self.runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, watcher).await });
        result.expect("the watcher must reach the newest revision").unwrap()
    }

    /// A client that uses the keys of this group.
    fn client(&mut self, group: u64) -> NemesisClient {
        NemesisClient::new(
            Arc::clone(&self.connector),
            Arc::clone(&self.record),
            self.random_generator(),
            group,
        )
    }

    /// Injects faults for this time while clients make calls, and compacts the store between them.
    /// Returns the numbers of faults by kind, as text, and the number of compactions.
    fn inject_faults(&mut self, length: Duration) -> (String, u64) {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| {
                let client = self.client(number % GROUPS);
                self.runtime.spawn(client.run(Arc::clone(&is_stopping)))
            })
            .collect();
        let random = self.random_generator();
        let mut nemesis = Nemesis::new(self.world, &self.runtime, Arc::clone(&self.record), random);
        let mut compactions = 0;
        nemesis.run(length, |random| compactions += u64::from(self.compact(random)));
        let faults = format!("{:?}", nemesis.injected);
        drop(nemesis);
        is_stopping.store(true, Ordering::Relaxed);
        for client in clients {
            self.runtime.block_on(client).unwrap();
        }
        (faults, compactions)
    }

    /// Compacts the store's history up to a recent revision. Returns whether that succeeded.
    fn compact(&self, random: &mut StdRng) -> bool {
        let newest = self.record.newest_revision();
        let revision = newest.saturating_sub(random.random_range(0..200));
        let request =
            CompactionRequest { revision: i64::try_from(revision).unwrap(), physical: false };
        let manager = random.random_range(0..self.connector.manager_count());
        let call = async {
            let connection = self.connector.connect(manager).await?;
            let path = "/etcdserverpb.KV/Compact";
            let response = connection.client.call::<HeaderResponse>(path, &request);
            tokio::time::timeout(CALL_TIMEOUT, response).await.ok()?.ok()
        };
        self.runtime.block_on(call).is_some()
    }

    /// Reads all keys but the write-once ones. These calls belong to the history, too, so that its
    /// final state is checked.
    fn read_all(&mut self) {
        // The keys of a group in one generation have the same prefix up to the last slash.
        let mut reads_by_prefix: BTreeMap<String, Vec<KeyOp>> = BTreeMap::new();
        for key in self.record.keys().into_iter().filter(|key| !key.starts_with(WRITE_ONCE_PREFIX))
        {
            let (prefix, _) = key.rsplit_once('/').unwrap();
            reads_by_prefix.entry(prefix.to_owned()).or_default().push(KeyOp::Get(key));
        }
        let any_group = 0;
        let mut reader = self.client(any_group);
        for reads in reads_by_prefix.into_values() {
            // A transaction without conditions reads these keys at the same revision.
            let call = ClientCall::Txn(vec![], reads, vec![]);
            wait_until("all keys are read", || {
                self.runtime.block_on(reader.call(call.clone(), CALL_TIMEOUT)).then_some(())
            });
        }
    }

    /// Checks that every manager has all acknowledged writes to write-once keys and the same state
    /// at the newest revision, which is returned.
    fn assert_equal_states(&self) -> u64 {
        let newest = wait_until("the newest revision is read", || self.newest_revision());
        let acknowledged = self.record.acknowledged_write_once_keys();
        assert!(!acknowledged.is_empty(), "no write-once key was written");
        let mut hashes = BTreeSet::new();
        for (manager, name) in NAMES.iter().enumerate() {
            let keys = wait_until(&format!("{name} has revision {newest}"), || {
                self.write_once_keys(manager, newest)
            });
            let lost: Vec<_> = acknowledged.difference(&keys).collect();
            assert!(lost.is_empty(), "{name} lost acknowledged writes: {lost:?}");
            let hash =
                wait_until(&format!("{name} returns its hash"), || self.hash(manager, newest));
            hashes.insert((hash.hash, hash.hash_revision));
        }
        assert_eq!(hashes.len(), 1, "the managers differ at revision {newest}: {hashes:?}");
        newest
    }

    /// The newest revision of the cluster; `None` if the request fails.
    fn newest_revision(&self) -> Option<u64> {
        // Any linearizable read has it in its response.
        let request = RangeRequest { key: PREFIX.into(), ..Default::default() };
        let any_manager = 0;
        let response = self.range(any_manager, request)?;
        Some(header_revision(response.header.as_ref()))
    }

    /// The write-once keys in a manager's own state at a revision; `None` if the manager does not
    /// have that revision yet, or the request fails.
    fn write_once_keys(&self, manager: usize, revision: u64) -> Option<BTreeSet<String>> {
        let request = RangeRequest {
            key: WRITE_ONCE_PREFIX.into(),
            range_end: prefix_end(WRITE_ONCE_PREFIX).into(),
            revision: i64::try_from(revision).unwrap(),
            // A serializable read does not involve the other managers.
            serializable: true,
            keys_only: true,
            ..Default::default()
        };
        let response = self.range(manager, request)?;
        let keys = response.kvs.iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap());
        Some(keys.collect())
    }

    /// Reads keys at a manager. This does not belong to the history.
    fn range(&self, manager: usize, request: RangeRequest) -> Option<RangeResponse> {
        self.runtime.block_on(async {
            let connection = self.connector.connect(manager).await?;
            tokio::time::timeout(CALL_TIMEOUT, connection.range(request)).await.ok()?.ok()
        })
    }

    /// The hash of a manager's state at a revision; `None` if the request fails.
    fn hash(&self, manager: usize, revision: u64) -> Option<HashKvResponse> {
        let request = HashKvRequest { revision: i64::try_from(revision).unwrap() };
        self.runtime.block_on(async {
            let connection = self.connector.connect(manager).await?;
            let response = connection.client.call("/etcdserverpb.Maintenance/HashKV", &request);
            tokio::time::timeout(CALL_TIMEOUT, response).await.ok()?.ok()
        })
    }
}
