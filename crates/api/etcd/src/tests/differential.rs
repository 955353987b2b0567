//! Differential tests: send the same requests to this server and to a real etcd, and compare the
//! responses field by field. Known differences are excluded here. `docs/reference/etcd.md` lists
//! the main ones, and the comment below lists the rest.
//!
//! The methods of [`ServerPair`] assert that both servers return the same response or error. So
//! many tests ignore the result, and errors are as welcome as responses.

// The reference server is Debian's etcd 3.4. Unlike it, this server:
// - rejects a transaction that deletes to the end of the keyspace and puts one of those keys, and a
//   compare with an unknown target or result;
// - breaks ties in a sorted range by key;
// - answers `Compact` to revision 0 with `OutOfRange`, and starts a watch from a negative revision
//   at the beginning;
// - batches events up to 256 KiB instead of 1,000 revisions, and sends `prev_kv` at the compacted
//   revision while it still has it;
// - rounds a lease's remaining seconds up, and fails a lock whose lease expires while waiting, as
//   etcd 3.5 does;
// - serves linearizable reads on a learner, and reports a full disk only on the affected member;
// - returns from `member add` when the node has joined or after 3 s, and from `member remove` when
//   the change is committed;
// - puts a full, current header in every response, and its hashes don't match etcd's.

mod concurrency;
mod edge_cases;
mod random;
mod sorted;
mod streams;

use std::fmt::Debug;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use pontoon_test_support::{find_program, free_address};
use prost::Message;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::client::{EtcdTestClient, FailedStatus};
use super::{EtcdTestServer, start_server};
use crate::proto::{
    DeleteRangeRequest, DeleteRangeResponse, Event, LeaseGrantRequest, LeaseResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, RequestUnion, ResponseHeader, ResponseOp,
    ResponseUnion, TxnRequest, TxnResponse, WatchCreate, WatchKind, WatchRequest, WatchResponse,
};

/// The timeout of a response. It is generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A running etcd.
struct EtcdProcess {
    address: SocketAddr,
    _child: Child,
    _dir: TempDir,
}

/// Starts etcd; `None` if it is not installed.
async fn start_etcd() -> Option<EtcdProcess> {
    let (address, peer) = (free_address(), free_address());
    let dir = tempfile::tempdir().unwrap();
    let child = Command::new(find_program("etcd")?)
        .arg("--data-dir")
        .arg(dir.path())
        .args(["--listen-client-urls", &format!("http://{address}")])
        .args(["--advertise-client-urls", &format!("http://{address}")])
        .args(["--listen-peer-urls", &format!("http://{peer}")])
        .args(["--initial-advertise-peer-urls", &format!("http://{peer}")])
        .args(["--initial-cluster", &format!("default=http://{peer}")])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let listening = async {
        while tokio::net::TcpStream::connect(address).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, listening).await.expect("etcd listens");
    Some(EtcdProcess { address, _child: child, _dir: dir })
}

/// This server and etcd, both with an empty store.
struct ServerPair {
    /// The connection to this server.
    ours: EtcdTestClient,
    /// The connection to etcd.
    theirs: EtcdTestClient,
    server: EtcdTestServer,
    _etcd: EtcdProcess,
}

impl ServerPair {
    /// Starts both; `None` if etcd is not installed.
    async fn start() -> Option<ServerPair> {
        let etcd = start_etcd().await?;
        let server = start_server().await;
        let ours = EtcdTestClient::connect(server.address).await;
        let theirs = EtcdTestClient::connect(etcd.address).await;
        Some(ServerPair { ours, theirs, server, _etcd: etcd })
    }

    /// Sends a request to both servers and asserts that the responses or errors are equal.
    /// `normalize` first removes what may differ. The path can be short for a service of etcd's
    /// main package: `KV/Range` is `/etcdserverpb.KV/Range`.
    async fn compare<Req, Resp>(
        &self,
        path: &str,
        request: &Req,
        normalize: impl Fn(&mut Resp),
    ) -> Result<Resp, FailedStatus>
    where
        Req: Message + Debug,
        Resp: Message + Default + PartialEq + Debug,
    {
        let path = match path.starts_with('/') {
            true => path.to_owned(),
            false => format!("/etcdserverpb.{path}"),
        };
        let call = async |server: &str, client: &EtcdTestClient| {
            let result =
                tokio::time::timeout(TIMEOUT, client.call::<Req, Resp>(&path, request)).await;
            result.unwrap_or_else(|_| panic!("{server} does not respond to {path} {request:?}"))
        };
        let (mut ours, mut theirs) =
            tokio::join!(call("our server", &self.ours), call("etcd", &self.theirs));
        for response in [&mut ours, &mut theirs].into_iter().flatten() {
            normalize(response);
        }
        assert_eq!(ours, theirs, "{path} {request:?}: ours, and etcd's");
        ours
    }

    /// Sends a request body to both servers, which must fail with the same code and message.
    async fn compare_errors(&self, path: &str, body: Bytes) {
        let (ours, theirs) =
            tokio::join!(self.ours.send(path, body.clone()), self.theirs.send(path, body));
        let theirs = theirs.expect_err(path);
        assert_eq!(ours.expect_err(path), theirs, "{path}: ours, and etcd's");
    }

    async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, FailedStatus> {
        self.compare("KV/Range", request, |response: &mut RangeResponse| {
            normalize_header(&mut response.header)
        })
        .await
    }

    async fn put(&self, request: &PutRequest) -> Result<PutResponse, FailedStatus> {
        self.compare("KV/Put", request, |response: &mut PutResponse| {
            normalize_header(&mut response.header)
        })
        .await
    }

    async fn delete(
        &self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, FailedStatus> {
        let normalize = |response: &mut DeleteRangeResponse| normalize_header(&mut response.header);
        self.compare("KV/DeleteRange", request, normalize).await
    }

    async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, FailedStatus> {
        let normalize = |response: &mut TxnResponse| {
            normalize_header(&mut response.header);
            remove_nested_headers(&mut response.responses);
        };
        self.compare("KV/Txn", request, normalize).await
    }

    async fn grant(&self, request: &LeaseGrantRequest) -> Result<LeaseResponse, FailedStatus> {
        let normalize = |response: &mut LeaseResponse| normalize_header(&mut response.header);
        self.compare("Lease/LeaseGrant", request, normalize).await
    }

    /// Writes a key on both servers. Returns the revision.
    async fn write(&self, key: &'static str, value: &'static str) -> i64 {
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        self.put(&put).await.unwrap().header.unwrap().revision
    }

    /// Compares the events of a watch of all keys between two revisions.
    async fn compare_events(&self, from: i64, to: i64) {
        let (ours, theirs) =
            tokio::join!(events(&self.ours, from, to), events(&self.theirs, from, to));
        assert_eq!(ours, theirs, "events from revision {from}: ours, and etcd's");
    }
}

fn op(request: RequestUnion) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Removes everything but the revision: cluster, member and term differ.
fn normalize_header(header: &mut Option<ResponseHeader>) {
    let revision = header.as_ref().map_or(0, |header| header.revision);
    *header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
}

/// Removes the headers within a transaction, which have only the revision in etcd.
fn remove_nested_headers(responses: &mut [ResponseOp]) {
    for response in responses {
        match response.response.as_mut().unwrap() {
            ResponseUnion::Range(nested) => nested.header = None,
            ResponseUnion::Put(nested) => nested.header = None,
            ResponseUnion::DeleteRange(nested) => nested.header = None,
            ResponseUnion::Txn(nested) => {
                nested.header = None;
                remove_nested_headers(&mut nested.responses);
            }
        }
    }
}

/// All events between two revisions, which a watch reads from the history.
async fn events(client: &EtcdTestClient, from: i64, to: i64) -> Vec<Event> {
    let zero = Bytes::from_static(b"\0");
    let create = WatchCreate {
        key: zero.clone(),
        range_end: zero,
        start_revision: from,
        prev_kv: true,
        ..WatchCreate::default()
    };
    let create = WatchRequest { kind: Some(WatchKind::Create(create)) };
    let mut stream = client.stream("/etcdserverpb.Watch/Watch", &create).await;
    let mut events: Vec<Event> = Vec::new();
    while events.last().is_none_or(|e| e.kv.as_ref().unwrap().mod_revision < to) {
        let response = tokio::time::timeout(TIMEOUT, stream.receive::<WatchResponse>()).await;
        let response = response.expect("the events arrive").unwrap();
        assert!(!response.canceled, "{response:?}");
        events.extend(response.events);
    }
    events
}
