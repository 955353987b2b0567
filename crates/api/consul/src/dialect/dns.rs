//! Consul's DNS on every node: on its own port for programs on this machine, and through the name
//! server of the pods. Its records are the DNS rows ([`DnsRows`]). Managers derive
//! them from their copy of the store. Workers receive them from a manager.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_dialect::RetryingListener;
use pontoon_discovery::dns::{
    CachedDnsRecords, DnsDomain, DnsRecords, LatestDnsRecords, OtherDomain,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::names::DATACENTER;
use crate::dns::{DOMAIN, DnsResponder, DnsRows, DnsServer, EncodedRows};

/// The key of the rows in the node's cache.
const KEY: &str = "consul";
/// The pause between two versions of the rows, so that the streams of many nodes share a difference.
const PAUSE_PER_HUNDRED_STREAMS: Duration = Duration::from_millis(30);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The DNS rows, the responder and its listener.
pub(super) struct ConsulDns {
    pub(super) listener: RetryingListener,
    /// The newest rows; `None` until they are known.
    pub(super) rows: watch::Sender<Option<Arc<DnsRows>>>,
    /// The same rows for the rest of the node, see [`DnsDomain::records`].
    shared: watch::Sender<LatestDnsRecords>,
    /// Empty until a stream needs it, which never happens on a worker.
    encoded: Arc<Mutex<EncodedRows>>,
    responder: Arc<DnsResponder>,
    /// The cached rows with all changes since, also those of an incomplete batch.
    pending: Mutex<DnsRows>,
}

impl ConsulDns {
    /// Listens at an address; `None` serves only pods. Starts with the `cached` rows of the last
    /// run.
    pub(super) fn new(listen: Option<SocketAddr>, cached: &CachedDnsRecords) -> ConsulDns {
        let cached_rows = cached.get(KEY).and_then(|rows| read::<Option<Arc<DnsRows>>>(rows));
        let cached_rows = cached_rows.flatten();
        let encoded = Arc::default();
        let shared = cached_rows.clone().map(|rows| SharedRows::share(rows, &encoded));
        ConsulDns {
            shared: watch::Sender::new(shared),
            encoded,
            listener: RetryingListener::new(
                "Consul's DNS",
                "Use --consul-dns-port for another port (0 disables it) or --client-addr for another address",
                listen,
            ),
            pending: Mutex::new(cached_rows.as_deref().cloned().unwrap_or_default()),
            rows: watch::Sender::new(cached_rows),
            responder: DnsResponder::new(DOMAIN, DATACENTER).expect("both are labels"),
        }
    }

    /// Answers queries until `stop` is cancelled.
    pub(super) async fn serve(&self, stop: CancellationToken) {
        let following = Arc::clone(&self.responder).follow(self.rows.subscribe());
        let bind =
            |address| async move { DnsServer::bind(&[address], Arc::clone(&self.responder)).await };
        let serving = async {
            if let Some(server) = self.listener.open(bind, &stop).await {
                server.run(stop.clone()).await;
            }
        };
        tokio::join!(
            stop.run_until_cancelled(following),
            stop.run_until_cancelled(self.publish_records()),
            serving
        );
    }

    /// Passes the rows on to the rest of the node.
    async fn publish_records(&self) {
        let mut rows = self.rows.subscribe();
        loop {
            let newest = rows.borrow_and_update().clone();
            let newest = newest.map(|rows| SharedRows::share(rows, &self.encoded));
            let replaced = self.shared.send_replace(newest);
            // Managers remember old versions, but streams ask only for changes up to the newest.
            if let Some(replaced) = replaced.as_deref().and_then(SharedRows::of) {
                replaced.differences.lock().clear();
            }
            drop(replaced);
            if let Ok(hundreds @ 1..) = u32::try_from(self.shared.receiver_count() / 100) {
                tokio::time::sleep(PAUSE_MAX.min(PAUSE_PER_HUNDRED_STREAMS * hundreds)).await;
            }
            // This cannot fail: `self` has the sender.
            drop(rows.changed().await);
        }
    }
}

impl DnsDomain for ConsulDns {
    fn key(&self) -> &'static str {
        KEY
    }

    fn records(&self) -> watch::Receiver<LatestDnsRecords> {
        self.shared.subscribe()
    }

    /// A batch of changes takes effect when it is complete.
    fn apply(&self, change: &RawValue) {
        let Some(change) = read(change) else { return };
        let mut pending = self.pending.lock();
        if pending.apply(change) {
            self.rows.send_replace(Some(Arc::new(pending.clone())));
        }
    }

    fn responder(&self) -> Arc<dyn OtherDomain> {
        Arc::clone(&self.responder) as _
    }
}

/// One version of the rows, for the streams of all nodes.
struct SharedRows {
    rows: Arc<DnsRows>,
    /// All versions share it.
    encoded: Arc<Mutex<EncodedRows>>,
    digest: OnceLock<u64>,
    /// The changes since each earlier version that a stream had.
    differences: Mutex<Vec<(Weak<DnsRows>, EncodedChanges)>>,
}

type EncodedChanges = Vec<Arc<RawValue>>;

impl SharedRows {
    fn of(records: &dyn DnsRecords) -> Option<&Self> {
        (records as &dyn Any).downcast_ref()
    }

    fn share(rows: Arc<DnsRows>, encoded: &Arc<Mutex<EncodedRows>>) -> Arc<dyn DnsRecords> {
        Arc::new(Self {
            rows,
            encoded: Arc::clone(encoded),
            digest: OnceLock::new(),
            differences: Mutex::default(),
        })
    }
}

impl DnsRecords for SharedRows {
    fn since(&self, earlier: Option<&dyn DnsRecords>) -> Vec<Arc<RawValue>> {
        let earlier = earlier.and_then(Self::of);
        let Some(earlier) = earlier else { return self.encoded.lock().update(&self.rows).list() };

        let (version, mut differences) = (Arc::downgrade(&earlier.rows), self.differences.lock());
        if let Some((_, changes)) = differences.iter().find(|(known, _)| known.ptr_eq(&version)) {
            return changes.clone();
        }
        let changes = self.rows.since(Some(&earlier.rows));
        let changes: EncodedChanges = changes.iter().map(|change| to_json(change).into()).collect();
        differences.push((version, changes.clone()));
        changes
    }

    fn digest(&self) -> u64 {
        *self.digest.get_or_init(|| self.encoded.lock().update(&self.rows).digest())
    }

    fn to_json(&self) -> Box<RawValue> {
        to_json(&self.rows)
    }
}

fn to_json(value: &impl Serialize) -> Box<RawValue> {
    to_raw_value(value).expect("plain data becomes JSON")
}

/// Decodes JSON that another version may have written. Unknown content is skipped.
fn read<T: DeserializeOwned>(json: &RawValue) -> Option<T> {
    let read = serde_json::from_str(json.get());
    read.inspect_err(|error| tracing::debug!(%error, "skipped unknown DNS rows")).ok()
}
