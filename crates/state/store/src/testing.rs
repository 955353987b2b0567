//! Test support: a cluster in one process, with real files and an in-memory network. Each member
//! has its own runtime, so that it can be killed, and the network can be partitioned.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use tokio::io::DuplexStream;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::log::used_len;
use crate::{
    BoxedStream, MemberId, PROTOCOL, Store, StoreConfig, StoreMember, StoreTuning, Transport,
};

/// Time limit of a test. It only ends one that hangs, so it allows for a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a test, and fails if it hangs.
pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        tokio::time::timeout(TEST_TIMEOUT, test).await.expect("the test does not hang")
    });
}

/// Pauses between two polls for a condition. Yielding instead would keep a core busy.
pub(crate) async fn pause() {
    tokio::time::sleep(Duration::from_millis(5)).await;
}

/// Polls until there is a result, and blocks the thread meanwhile. The time limit of [`run`] cannot
/// end a loop that never awaits.
#[track_caller]
pub(crate) fn wait_until<T>(condition: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = std::time::Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(result) = poll() {
            return result;
        }
        assert!(std::time::Instant::now() < deadline, "waited in vain until {condition}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The network between members.
#[derive(Default)]
pub(crate) struct TestNetwork {
    /// The running members.
    hosts: Mutex<HashMap<MemberId, (Store, Handle)>>,
    /// The members that are partitioned from all others.
    partition: Mutex<HashSet<MemberId>>,
    /// Ports of members that do not listen on their default port.
    moved: Mutex<HashMap<MemberId, u16>>,
    /// Connections as (from, to), with a token that breaks them.
    connections: Mutex<Vec<(MemberId, MemberId, CancellationToken)>>,
    /// Numbers of open connections by (from, to).
    open: watch::Sender<BTreeMap<(MemberId, MemberId), usize>>,
}

/// The transport of a member.
struct NetTransport {
    net: Weak<TestNetwork>,
    from: MemberId,
}

impl Transport for NetTransport {
    fn connect<'a>(&'a self, to: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move {
            let net = self.net.upgrade().ok_or(io::ErrorKind::ConnectionRefused)?;
            net.connect(self.from, to.id, to.address.port())
        })
    }
}

impl TestNetwork {
    fn connect(&self, from: MemberId, to: MemberId, port: u16) -> io::Result<BoxedStream> {
        let moved_to = self.moved.lock().get(&to).copied();
        if port != moved_to.unwrap_or_else(|| member(to).address.port()) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let partition = self.partition.lock();
        if partition.contains(&from) != partition.contains(&to) {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        let (store, handle) =
            self.hosts.lock().get(&to).cloned().ok_or(io::ErrorKind::ConnectionRefused)?;
        let (near, mut near_end) = tokio::io::duplex(64 << 10);
        let (mut far_end, far): (DuplexStream, DuplexStream) = tokio::io::duplex(64 << 10);
        let severed = CancellationToken::new();
        self.connections.lock().push((from, to, severed.clone()));
        self.open.send_modify(|open| *open.entry((from, to)).or_default() += 1);
        let open = self.open.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = severed.cancelled() => {}
                _ = tokio::io::copy_bidirectional(&mut near_end, &mut far_end) => {}
            }
            open.send_modify(|open| *open.entry((from, to)).or_default() -= 1);
        });
        handle.spawn(async move { store.serve(Box::new(far)).await });
        Ok(Box::new(near))
    }

    /// Partitions `members` from all others.
    pub(crate) fn partition(&self, members: &[MemberId]) {
        *self.partition.lock() = members.iter().copied().collect();
        self.connections.lock().retain(|(from, to, severed)| {
            let keep = members.contains(from) == members.contains(to);
            if !keep {
                severed.cancel();
            }
            keep
        });
    }

    /// Watches the numbers of open connections by (from, to).
    pub(crate) fn open_connections(
        &self,
    ) -> watch::Receiver<BTreeMap<(MemberId, MemberId), usize>> {
        self.open.subscribe()
    }

    /// Moves a member to another port.
    pub(crate) fn move_to(&self, id: MemberId, port: u16) {
        self.moved.lock().insert(id, port);
    }

    /// Ends all partitions.
    pub(crate) fn heal(&self) {
        self.partition(&[]);
    }
}

/// A running member.
struct RunningMember {
    store: Store,
    runtime: Runtime,
}

/// Members that can be started and killed.
pub(crate) struct StoreCluster {
    pub(crate) net: Arc<TestNetwork>,
    pub(crate) dir: TempDir,
    tuning: StoreTuning,
    /// Protocol versions of members with an older binary.
    pub(crate) protocols: BTreeMap<MemberId, u32>,
    running: BTreeMap<MemberId, RunningMember>,
}

/// The member with this id. Its name is `m` and the id, and its default port is the id.
pub(crate) fn member(id: MemberId) -> StoreMember {
    let port = u16::try_from(id).expect("tests use small ids");
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    StoreMember { id, name: format!("m{id}"), address }
}

/// The bytes of a log segment without the zeros at its end.
pub(crate) fn used_bytes(segment: &Path) -> Vec<u8> {
    let mut bytes = std::fs::read(segment).expect("the file can be read");
    bytes.truncate(used_len(&bytes));
    bytes
}

/// A snapshot with the trailer that `etcdctl snapshot save` leaves at its end.
pub(crate) fn with_etcd_trailer(snapshot: &[u8]) -> Vec<u8> {
    let mut bytes = snapshot.to_vec();
    bytes.resize(snapshot.len().next_multiple_of(512), 0);
    let sum = Sha256::digest(&bytes);
    bytes.extend_from_slice(&sum);
    bytes
}

impl StoreCluster {
    /// A cluster of the members 1 to `size`.
    pub(crate) async fn new(size: MemberId, tuning: StoreTuning) -> StoreCluster {
        StoreCluster::with_protocols(size, tuning, BTreeMap::new()).await
    }

    /// The same, where some members run an older binary: `protocols` has their protocol versions.
    pub(crate) async fn with_protocols(
        size: MemberId,
        tuning: StoreTuning,
        protocols: BTreeMap<MemberId, u32>,
    ) -> StoreCluster {
        let dir = tempfile::tempdir().expect("a directory");
        let net = Arc::new(TestNetwork::default());
        let mut cluster = StoreCluster { net, dir, tuning, protocols, running: BTreeMap::new() };
        for id in 1..=size {
            cluster.start(id).await;
            if id == 1 {
                cluster.store(1).bootstrap(member(1)).await.expect("bootstrap");
            } else {
                cluster.store(1).add_member(member(id)).await.expect("adding a member succeeds");
            }
        }
        cluster
    }

    /// Starts a member on its existing directory.
    pub(crate) async fn start(&mut self, id: MemberId) {
        self.try_start(id).await.expect("the store opens");
    }

    /// Starts a member; an error if its store does not open.
    pub(crate) async fn try_start(&mut self, id: MemberId) -> Result<(), crate::OpenError> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let config = StoreConfig {
            protocol: self.protocols.get(&id).copied().unwrap_or(PROTOCOL),
            tuning: self.tuning.clone(),
            ..StoreConfig::new(self.dir(id), id)
        };
        let transport = Arc::new(NetTransport { net: Arc::downgrade(&self.net), from: id });
        let opened = runtime.spawn(Store::open(config, transport)).await.expect("no panic");
        let store = match opened {
            Ok(store) => store,
            Err(error) => {
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let handle = runtime.handle().clone();
        self.net.hosts.lock().insert(id, (store.clone(), handle));
        self.running.insert(id, RunningMember { store, runtime });
        Ok(())
    }

    /// Kills a member: its tasks end without a clean shutdown.
    pub(crate) async fn kill(&mut self, id: MemberId) {
        self.net.hosts.lock().remove(&id);
        let RunningMember { store, runtime } = self.running.remove(&id).expect("it runs");
        drop(store);
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(TEST_TIMEOUT))
            .await
            .expect("the member stops");
    }

    pub(crate) fn dir(&self, id: MemberId) -> std::path::PathBuf {
        self.dir.path().join(id.to_string())
    }

    pub(crate) fn store(&self, id: MemberId) -> &Store {
        &self.running[&id].store
    }

    pub(crate) fn ids(&self) -> Vec<MemberId> {
        self.running.keys().copied().collect()
    }

    /// Waits until one of these members leads, and returns it.
    pub(crate) async fn leader(&self, members: &[MemberId]) -> MemberId {
        let waits = members.iter().map(|id| {
            let mut leadership = self.store(*id).leadership();
            Box::pin(async move {
                leadership.wait_for(|leadership| leadership.is_me).await.expect("it runs");
                *id
            })
        });
        futures::future::select_all(waits).await.0
    }
}

impl Drop for StoreCluster {
    fn drop(&mut self) {
        self.net.hosts.lock().clear();
        for (_, RunningMember { store, runtime }) in std::mem::take(&mut self.running) {
            drop(store);
            runtime.shutdown_background();
        }
    }
}
