//! Connections to the managers' etcd API, and the translation of recorded calls to etcd's requests.
//! The types of calls are those of `pontoon_linearizability`, which checks the recorded history. There a
//! value is a number, and 0 stands for no lease and for the newest revision.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pontoon_api_etcd::client;
use pontoon_api_etcd::proto::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse,
    KeyValue, LeaseGrantRequest, LeaseId, LeaseResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, RequestUnion, ResponseHeader, ResponseUnion, TargetUnion, TxnRequest,
    TxnResponse,
};
use pontoon_grpc::client::{GrpcClient, GrpcError};
use pontoon_linearizability::{
    CallResponse, ClientCall, KeyCondition, KeyOp, ObservedKey, OpEffect,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The timeout for connecting: a paused manager accepts connections but does not respond.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The HTTP/2 flow-control window of each call.
const WINDOW: u32 = 1 << 20;
/// The errors of calls that were definitely not applied. After any other error, a call may have
/// been.
const NOT_APPLIED_ERRORS: [&str; 3] = [
    "etcdserver: no leader",
    "etcdserver: too many requests",
    "etcdserver: mvcc: database space exceeded",
];
/// The errors of calls that fail because of their lease. That is a result, which the checker
/// compares with the state of the lease.
const LEASE_ERRORS: [&str; 2] =
    ["etcdserver: requested lease not found", "etcdserver: lease already exists"];

/// Connects to etcd's API of the managers. A manager is given by its index in `addresses`.
pub(super) struct Connector {
    addresses: Vec<IpAddr>,
    tls: TlsConnector,
    /// The number of connections so far.
    connection_count: AtomicU64,
}

/// One connection to one manager.
#[derive(Clone)]
pub(super) struct ManagerConnection {
    pub(super) client: GrpcClient,
    /// Its id in the history, where stale reads are grouped by connection.
    pub(super) id: String,
}

/// The result of a call.
pub(super) enum CallOutcome {
    Response(CallResponse),
    /// Definitely not applied, with the error message.
    NotApplied(String),
    /// It may have been applied, or may be later. With the error message.
    Unknown(String),
}

impl Connector {
    /// Uses the certificate files of `pontoon etcd-env`.
    pub(super) fn new(addresses: Vec<IpAddr>, files: &Path) -> Connector {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(files.join("ca.pem")).unwrap() {
            roots.add(certificate.unwrap()).unwrap();
        }
        let certificates = CertificateDer::pem_file_iter(files.join("cert.pem")).unwrap();
        let key = PrivateKeyDer::from_pem_file(files.join("key.pem")).unwrap();
        let provider = pontoon_dial::tls::provider();
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates.map(Result::unwrap).collect(), key)
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tls = TlsConnector::from(Arc::new(config));
        Connector { addresses, tls, connection_count: AtomicU64::new(0) }
    }

    pub(super) fn manager_count(&self) -> usize {
        self.addresses.len()
    }

    /// The number of connections so far.
    pub(super) fn connection_count(&self) -> u64 {
        self.connection_count.load(Ordering::Relaxed)
    }

    /// Connects to a manager; `None` if it does not respond in time.
    pub(super) async fn connect(&self, manager: usize) -> Option<ManagerConnection> {
        tokio::time::timeout(CONNECT_TIMEOUT, self.open(manager)).await.ok()?.ok()
    }

    async fn open(&self, manager: usize) -> std::io::Result<ManagerConnection> {
        let ip = self.addresses[manager];
        let stream = TcpStream::connect(SocketAddr::new(ip, 2379)).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(ServerName::from(ip), stream).await?;
        let client =
            client::from_stream(Box::new(stream), WINDOW).await.map_err(std::io::Error::other)?;
        let number = self.connection_count.fetch_add(1, Ordering::Relaxed);
        Ok(ManagerConnection { client, id: format!("{manager}.{number}") })
    }
}

/// The end of the range of all keys with this prefix. That is the prefix with its last byte
/// increased.
pub(super) fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    end
}

/// Converts a key-value pair to that of the history.
fn to_history_kv(kv: &KeyValue) -> ObservedKey {
    ObservedKey {
        value: numeric_value(kv),
        modified: u64::try_from(kv.mod_revision).unwrap(),
        created: u64::try_from(kv.create_revision).unwrap(),
        version: u64::try_from(kv.version).unwrap(),
        lease: kv.lease,
    }
}

/// The value as a number. If it is not one, `u64::MAX`, which the checker reports, because no
/// client wrote it.
pub(super) fn numeric_value(kv: &KeyValue) -> u64 {
    std::str::from_utf8(&kv.value).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

/// The revision in a response header.
pub(super) fn header_revision(header: Option<&ResponseHeader>) -> u64 {
    u64::try_from(header.unwrap().revision).unwrap()
}

impl ManagerConnection {
    /// Makes a recorded call.
    pub(super) async fn call(&self, call: &ClientCall) -> CallOutcome {
        let response = match call {
            ClientCall::Txn(conditions, then, otherwise) => {
                self.txn(conditions, then, otherwise).await
            }
            ClientCall::Stale(keys, revision) => self.read_stale(keys, *revision).await,
            ClientCall::Grant(lease, seconds) => {
                let ttl = i64::try_from(*seconds).unwrap();
                let request = LeaseGrantRequest { ttl, id: *lease };
                let path = "/etcdserverpb.Lease/LeaseGrant";
                self.client.call::<LeaseResponse>(path, &request).await.map(|_| CallResponse::Done)
            }
            ClientCall::KeepAlive(lease) => self.keep_alive(*lease).await,
            ClientCall::Revoke(lease) => {
                let request = LeaseId { id: *lease };
                let path = "/etcdserverpb.Lease/LeaseRevoke";
                self.client.call::<HeaderResponse>(path, &request).await.map(|_| CallResponse::Done)
            }
        };
        match response {
            Ok(response) => CallOutcome::Response(response),
            Err(GrpcError::Status { message, .. }) if LEASE_ERRORS.contains(&message.as_str()) => {
                CallOutcome::Response(CallResponse::NoLease)
            }
            Err(GrpcError::Status { message, .. })
                if NOT_APPLIED_ERRORS.contains(&message.as_str()) =>
            {
                CallOutcome::NotApplied(message)
            }
            Err(failure) => CallOutcome::Unknown(failure.to_string()),
        }
    }

    /// Reads keys.
    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, GrpcError> {
        self.client.call("/etcdserverpb.KV/Range", &request).await
    }

    /// A transaction: runs the operations in `then` if all conditions hold, or else those in
    /// `otherwise`. A single operation without a condition uses its own RPC instead.
    async fn txn(
        &self,
        conditions: &[KeyCondition],
        then: &[KeyOp],
        otherwise: &[KeyOp],
    ) -> Result<CallResponse, GrpcError> {
        let (revision, conditions_held, effects) = match (conditions, then) {
            ([], [KeyOp::Get(key)]) => {
                let request = RangeRequest { key: key.clone().into(), ..Default::default() };
                let response = self.range(request).await?;
                (header_revision(response.header.as_ref()), true, vec![read_effect(&response)])
            }
            ([], [KeyOp::Put(key, value, lease)]) => {
                let path = "/etcdserverpb.KV/Put";
                let response: PutResponse =
                    self.client.call(path, &put(key, *value, *lease)).await?;
                let previous = OpEffect::Kv(response.prev_kv.as_ref().map(to_history_kv));
                (header_revision(response.header.as_ref()), true, vec![previous])
            }
            ([], [KeyOp::Delete(key)]) => {
                let path = "/etcdserverpb.KV/DeleteRange";
                let request = DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
                let response: DeleteRangeResponse = self.client.call(path, &request).await?;
                (header_revision(response.header.as_ref()), true, vec![delete_effect(&response)])
            }
            _ => {
                let request = TxnRequest {
                    compare: conditions.iter().map(compare).collect(),
                    success: then.iter().map(request_op).collect(),
                    failure: otherwise.iter().map(request_op).collect(),
                };
                let response: TxnResponse =
                    self.client.call("/etcdserverpb.KV/Txn", &request).await?;
                let effects =
                    response.responses.iter().map(|result| effect(result.response.as_ref()));
                (header_revision(response.header.as_ref()), response.succeeded, effects.collect())
            }
        };
        Ok(CallResponse::Txn(revision, conditions_held, effects))
    }

    /// Reads keys from the manager's own state, which may be stale: a serializable read in etcd's
    /// terms. The keys must be all those with the same prefix, up to the last slash.
    async fn read_stale(&self, keys: &[String], revision: u64) -> Result<CallResponse, GrpcError> {
        let prefix = keys[0].trim_end_matches(|letter| letter != '/');
        let request = RangeRequest {
            key: prefix.to_owned().into(),
            range_end: prefix_end(prefix).into(),
            revision: i64::try_from(revision).unwrap(),
            serializable: true,
            ..Default::default()
        };
        let response = self.range(request).await?;
        let find = |key: &String| {
            response.kvs.iter().find(|kv| kv.key == key.as_bytes()).map(to_history_kv)
        };
        let kvs = keys.iter().map(find).collect();
        Ok(CallResponse::Stale(header_revision(response.header.as_ref()), kvs, self.id.clone()))
    }

    /// Renews a lease once.
    async fn keep_alive(&self, lease: i64) -> Result<CallResponse, GrpcError> {
        let path = "/etcdserverpb.Lease/LeaseKeepAlive";
        let mut stream = self.client.stream(path, &LeaseId { id: lease }).await?;
        match stream.receive::<LeaseResponse>().await? {
            Some(response) if response.ttl > 0 => Ok(CallResponse::Done),
            // etcd reports a missing lease by a TTL of 0.
            Some(_) => Ok(CallResponse::NoLease),
            None => Err(GrpcError::Transport("no response".to_owned())),
        }
    }
}

/// The request to write a value, whose response has the previous one.
fn put(key: &str, value: u64, lease: i64) -> PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_string().into());
    PutRequest { key, value, lease, prev_kv: true, ..Default::default() }
}

/// Converts an operation of a transaction.
fn request_op(op: &KeyOp) -> RequestOp {
    let request = match op {
        KeyOp::Get(key) => {
            RequestUnion::Range(RangeRequest { key: key.clone().into(), ..Default::default() })
        }
        KeyOp::Put(key, value, lease) => RequestUnion::Put(put(key, *value, *lease)),
        KeyOp::Delete(key) => RequestUnion::DeleteRange(DeleteRangeRequest {
            key: key.clone().into(),
            ..Default::default()
        }),
    };
    RequestOp { request: Some(request) }
}

/// Converts a condition of a transaction.
fn compare(condition: &KeyCondition) -> Compare {
    let (key, target, operand) = match condition {
        KeyCondition::Absent(key) => (key, CompareTarget::Version, TargetUnion::Version(0)),
        KeyCondition::Modified(key, revision) => {
            (key, CompareTarget::Mod, TargetUnion::Mod(i64::try_from(*revision).unwrap()))
        }
        KeyCondition::Value(key, value) => {
            (key, CompareTarget::Value, TargetUnion::Value(value.to_string().into()))
        }
    };
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone().into(),
        operand: Some(operand),
        ..Default::default()
    }
}

/// The result of a read.
fn read_effect(response: &RangeResponse) -> OpEffect {
    OpEffect::Kv(response.kvs.first().map(to_history_kv))
}

/// The result of a deletion.
fn delete_effect(response: &DeleteRangeResponse) -> OpEffect {
    OpEffect::Deleted(u64::try_from(response.deleted).unwrap())
}

/// The result of an operation in a transaction.
fn effect(response: Option<&ResponseUnion>) -> OpEffect {
    match response.unwrap() {
        ResponseUnion::Range(range) => read_effect(range),
        ResponseUnion::Put(result) => OpEffect::Kv(result.prev_kv.as_ref().map(to_history_kv)),
        ResponseUnion::DeleteRange(result) => delete_effect(result),
        ResponseUnion::Txn(_) => OpEffect::Applied,
    }
}
