//! A store in a child process that is killed with SIGKILL, again and again, keeps every write that
//! it has acknowledged.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::testing::{member, run};
use crate::{BoxedStream, Range, Read, Store, StoreConfig, StoreMember, Transport};

/// The environment variable with the store's directory. Only the child process has it.
const CHILD_DIR: &str = "PONTOON_STORE_TEST_CHILD";

/// The child process of `sigkill_loses_no_acknowledged_write`: writes keys until it is killed, and
/// prints `ACK <key>` when a write is acknowledged. Passes at once when it runs as an ordinary
/// test.
#[test]
fn child_process_that_writes_until_killed() {
    let Ok(dir) = std::env::var(CHILD_DIR) else { return };
    run(async move {
        let opened = Store::open(StoreConfig::new(dir, 1), Arc::new(NoPeers)).await;
        let store = opened.expect("the log opens");
        // This fails when the directory has a store already.
        store.bootstrap(member(1)).await.ok();
        let writers = (0..8).map(|writer| {
            let store = store.clone();
            async move {
                for number in 0_u64..=u64::MAX {
                    let key = format!("{}/{writer}/{number}", std::process::id());
                    store.put(key.clone(), vec![b'v'; 500]).await.expect("written");
                    // A new line, since the test harness has printed the test's name without one.
                    println!("\nACK {key}");
                }
            }
        });
        futures::future::join_all(writers).await;
    });
}

/// A single member has no peers.
struct NoPeers;

impl Transport for NoPeers {
    fn connect<'a>(&'a self, _: &'a StoreMember) -> BoxFuture<'a, std::io::Result<BoxedStream>> {
        Box::pin(async move { Err(std::io::ErrorKind::HostUnreachable.into()) })
    }
}

#[test]
fn sigkill_loses_no_acknowledged_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = BTreeSet::new();
    for turn in 0..5 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "sigkill_tests::child_process_that_writes_until_killed",
                "--nocapture",
            ])
            .env(CHILD_DIR, dir.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut acks = || {
            lines
                .by_ref()
                .map_while(Result::ok)
                .find_map(|line| line.strip_prefix("ACK ").map(str::to_owned))
        };
        // Kill it after a different number of writes in each turn.
        for _ in 0..40 + turn * 37 {
            acknowledged.insert(acks().expect("the child writes"));
        }
        child.kill().unwrap();
        child.wait().unwrap();
        // It may have printed more before it died.
        acknowledged.extend(std::iter::from_fn(acks));
    }
    let path = dir.path().to_owned();
    run(async move {
        let opened = Store::open(StoreConfig::new(path, 1), Arc::new(NoPeers)).await;
        let store = opened.expect("the log opens");
        let read = store.range(Range::prefix(""), Read::Linearizable).await.expect("read");
        let found: BTreeSet<String> =
            read.kvs.iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect();
        let lost: Vec<_> = acknowledged.difference(&found).collect();
        assert!(lost.is_empty(), "lost {lost:?}");
        assert!(acknowledged.len() > 200);
    });
}
