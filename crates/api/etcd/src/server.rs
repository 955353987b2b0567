//! The server: serves a connection, and routes each call to the handler of its gRPC method.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use pontoon_grpc::{
    Code, GrpcCall, GrpcStatus, HttpResponse, call_timeout, error_response, unary,
    unary_spawn_large,
};
use pontoon_http::BoxedStream;
use pontoon_store::{Leadership, Read, Store};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, watch};

use crate::audit::{self, Audit, EtcdAuditEntry};
use crate::authority::AuthorityFix;
use crate::cluster::ClusterMembers;
use crate::concurrency::SharedKeys;
use crate::proto::{self, ResponseHeader};
use crate::status::NO_LEADER;
use crate::{kv, limits};

/// The maximum number of watchers of all connections. An idle one takes about a kilobyte.
pub(crate) const WATCHERS_MAX: usize = 100_000;

/// The message for [`ClientAccess::NotAdmin`].
const NOT_ADMIN: &str = "this port requires the client certificate of the cluster's administrator; \
     `pontoon etcd-env` on a manager writes it to files";

/// The message for [`ClientAccess::NotRoot`].
const NOT_ROOT: &str = "this port has no TLS and serves only root's programs; for other users, start the daemon \
     without --etcd-insecure, and give them the certificate from `pontoon etcd-env`";

/// The supported gRPC services.
pub(crate) const SERVICES: [&str; 8] = [
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
];

/// The settings of a server.
#[derive(Clone, Debug)]
pub struct EtcdSettings {
    /// The cluster ID in response headers; not 0.
    pub cluster_id: u64,
    /// The interval of progress notifications, for watches that request them.
    pub progress_interval: Duration,
    /// The consistency of reads that the client does not request as serializable.
    pub read: Read,
}

/// What the client of a connection is allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAccess {
    /// Everything.
    Admin,
    /// Everything except snapshots, which contain the cluster's own keys.
    WithoutSnapshots,
    /// Nothing: the client has no administrator certificate.
    NotAdmin,
    /// Nothing: the port has no TLS, and the client is not root.
    NotRoot,
}

impl ClientAccess {
    /// The error message for clients without access.
    pub(crate) fn denial(self) -> Option<&'static str> {
        match self {
            ClientAccess::Admin | ClientAccess::WithoutSnapshots => None,
            ClientAccess::NotAdmin => Some(NOT_ADMIN),
            ClientAccess::NotRoot => Some(NOT_ROOT),
        }
    }
}

/// Serves the etcd API. Cheap to clone.
#[derive(Clone)]
pub struct EtcdServer {
    pub(crate) inner: Arc<EtcdServerInner>,
    audit: Option<Audit>,
}

pub(crate) struct EtcdServerInner {
    pub(crate) store: Store,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) members: Arc<dyn ClusterMembers>,
    pub(crate) settings: EtcdSettings,
    /// This member's raft ID.
    pub(crate) member_id: u64,
    /// One permit per watcher, [`WATCHERS_MAX`] in all.
    pub(crate) watcher_permits: Arc<Semaphore>,
    /// The keys of calls that wait for a lock or an election.
    pub(crate) shared_keys: SharedKeys,
}

impl EtcdServer {
    /// A server for this store.
    #[must_use]
    pub fn new(
        store: Store,
        members: Arc<dyn ClusterMembers>,
        settings: EtcdSettings,
    ) -> EtcdServer {
        let (leadership, member_id) = (store.leadership(), store.status().member);
        let watcher_permits = Arc::new(Semaphore::new(WATCHERS_MAX));
        let shared_keys = SharedKeys::default();
        let inner = EtcdServerInner {
            store,
            leadership,
            members,
            settings,
            member_id,
            watcher_permits,
            shared_keys,
        };
        EtcdServer { inner: Arc::new(inner), audit: None }
    }

    /// The same server, which also reports calls to an audit log.
    #[must_use]
    pub fn with_audit(self, audit: Audit) -> EtcdServer {
        EtcdServer { audit: Some(audit), ..self }
    }

    /// Serves one connection until it ends.
    pub async fn serve<T>(self, stream: T, access: ClientAccess)
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        self.serve_boxed(Box::new(AuthorityFix::new(stream)), access).await;
    }

    /// Not generic, so that the handlers are compiled in this crate and not in the caller's.
    fn serve_boxed(self, stream: BoxedStream, access: ClientAccess) -> BoxFuture<'static, ()> {
        let handler = move |call| self.clone().respond(call, access).boxed();
        pontoon_grpc::serve(stream, limits::SERVER, handler).boxed()
    }

    async fn respond(self, call: GrpcCall, access: ClientAccess) -> HttpResponse {
        if !call.is_grpc() {
            return Box::pin(self.serve_http(call, access)).await;
        }
        if let Some(message) = access.denial() {
            return error_response(&GrpcStatus::new(Code::Unauthenticated, message));
        }
        if requires_leader(&call) && self.inner.leadership.borrow().leader.is_none() {
            return error_response(&NO_LEADER);
        }
        match call_timeout(call.headers()) {
            None => self.dispatch(call, access).await,
            Some(timeout) => {
                match tokio::time::timeout(timeout, self.dispatch(call, access)).await {
                    Ok(response) => response,
                    Err(_) => error_response(&GrpcStatus::new(
                        Code::DeadlineExceeded,
                        "context deadline exceeded",
                    )),
                }
            }
        }
    }

    /// Executes the call and audits it.
    async fn dispatch(self, call: GrpcCall, access: ClientAccess) -> HttpResponse {
        let mut entry = EtcdAuditEntry::begin(self.audit.as_ref(), call.uri().path());
        let response = self.route(call, access, &mut entry).await;
        entry.status = Some(audit::status_code(&response));
        response
    }

    /// Calls the handler of the method. Notes in `entry` which keys the call is about.
    async fn route(
        self,
        call: GrpcCall,
        access: ClientAccess,
        entry: &mut EtcdAuditEntry,
    ) -> HttpResponse {
        let Some((service, method)) = call.uri().path().rsplit_once('/') else {
            return unknown_method(call.uri().path());
        };
        match (service, method) {
            ("/etcdserverpb.KV", "Range") => {
                let serve = |request: proto::RangeRequest| {
                    entry.key.clone_from(&request.key);
                    async move { self.range(request).await }
                };
                unary_spawn_large(call, kv::range_is_large, serve).await
            }
            ("/etcdserverpb.KV", "Put") => {
                let serve = |request: proto::PutRequest| {
                    entry.note_write(&request.key);
                    self.put(request)
                };
                unary(call, serve).await
            }
            ("/etcdserverpb.KV", "Txn") => {
                let serve = |request| {
                    entry.note_txn(&request);
                    async move { self.txn(request).await }
                };
                unary_spawn_large(call, kv::txn_is_large, serve).await
            }
            ("/etcdserverpb.KV", "DeleteRange") => {
                let serve = |request: proto::DeleteRangeRequest| {
                    entry.note_delete(&request);
                    async move { self.delete_range(request).await }
                };
                unary_spawn_large(call, kv::delete_is_large, serve).await
            }
            ("/etcdserverpb.KV", "Compact") => unary(call, |request| self.compact(request)).await,
            ("/etcdserverpb.Watch", "Watch") => {
                let requires_leader = requires_leader(&call);
                self.watch(call, requires_leader)
            }
            // Boxed, so that these rare calls do not enlarge the future of all others.
            ("/etcdserverpb.Lease", _) => Box::pin(self.lease(call, entry)).await,
            ("/etcdserverpb.Cluster", _) => Box::pin(self.cluster(call)).await,
            ("/etcdserverpb.Maintenance", _) => Box::pin(self.maintenance(call, access)).await,
            ("/etcdserverpb.Auth", _) => Box::pin(self.auth(call)).await,
            ("/v3lockpb.Lock", _) => Box::pin(self.lock_service(call, entry)).await,
            ("/v3electionpb.Election", _) => Box::pin(self.election_service(call)).await,
            _ => unknown_method(call.uri().path()),
        }
    }

    /// The header of a response with data of this revision. `Some`, because protobuf's message
    /// fields are optional.
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.inner.settings.cluster_id,
            member_id: self.inner.member_id,
            revision: to_i64(revision),
            raft_term: self.inner.leadership.borrow().term,
        })
    }

    /// The header of a response without keys: it has the store's current revision.
    pub(crate) fn current_header(&self) -> Option<ResponseHeader> {
        self.header(self.inner.store.revision())
    }
}

/// Whether the call must fail if this member has no leader: the client used etcd's
/// `WithRequireLeader`.
fn requires_leader(call: &GrpcCall) -> bool {
    call.headers().get("hasleader").is_some_and(|value| value == "true")
}

/// The method name at the end of the path.
pub(crate) fn method_name(call: &GrpcCall) -> &str {
    call.uri().path().rsplit('/').next().unwrap_or_default()
}

/// The response to an unknown method, with the messages of grpc-go, which etcd uses.
pub(crate) fn unknown_method(path: &str) -> HttpResponse {
    let message = match path.trim_start_matches('/').rsplit_once('/') {
        Some((service, method)) if SERVICES.contains(&service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    };
    error_response(&GrpcStatus::new(Code::Unimplemented, message))
}

/// Converts a revision or count to the signed type of etcd's messages.
pub(crate) fn to_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Converts a requested revision. 0 means the newest, and so do negative numbers.
pub(crate) fn to_revision(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}
