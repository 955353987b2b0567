//! Records writes in the node's audit log, and reads if it wants them.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;
use uuid::Uuid;

use crate::caller::Caller;
use crate::cluster::{AuditedWrite, ClusterBackend};
use crate::query::QueryParams;
use crate::route::ConsulRoute;
use crate::txn;

/// Heartbeats, which clients repeat every few seconds. They are not audited.
const HEARTBEATS: [&str; 6] = [
    "/v1/session/renew/",
    "/v1/coordinate/update",
    "/v1/agent/check/pass/",
    "/v1/agent/check/warn/",
    "/v1/agent/check/fail/",
    "/v1/agent/check/update/",
];
/// The routes whose writes may be counted. Clients create a session for each lock.
const KEY_ROUTES: [&str; 3] = ["/v1/kv/", "/v1/session/create", "/v1/session/destroy/"];
/// Reading a snapshot counts as a write: it contains all data, with the tokens of prepared queries.
const SNAPSHOT: &str = "/v1/snapshot";
const TXN: &str = "/v1/txn";
/// The route of unsupported ACL endpoints. Their paths may contain secrets, so only the route is
/// recorded.
const UNSUPPORTED_ACL: &str = "/v1/acl/";

/// The audit entry of a request. It is recorded on drop, so also if the client hangs up.
pub(crate) struct ConsulAuditEntry {
    cluster: Arc<dyn ClusterBackend>,
    /// `None` if the request is not audited.
    write: Option<AuditedWrite>,
}

impl ConsulAuditEntry {
    pub(crate) fn new(cluster: Arc<dyn ClusterBackend>) -> ConsulAuditEntry {
        ConsulAuditEntry { cluster, write: None }
    }

    /// Starts the entry, if the request is audited.
    pub(crate) fn begin(
        &mut self,
        route: &ConsulRoute,
        method: &Method,
        path: &Bytes,
        query: &QueryParams,
        caller: &Caller,
    ) {
        let is_read = method.is_safe() && route.path != SNAPSHOT;
        let is_audited = match is_read {
            true => self.cluster.audits_reads(),
            false => !HEARTBEATS.contains(&route.path),
        };
        if is_audited {
            let object = match route.path {
                UNSUPPORTED_ACL => Bytes::from_static(UNSUPPORTED_ACL.as_bytes()),
                _ => path.clone(),
            };
            let writes_key = KEY_ROUTES.contains(&route.path) && !is_read && !query.has("recurse");
            self.write = Some(AuditedWrite {
                accessor: None,
                user: caller.user_name().map(str::to_owned),
                address: caller.address(),
                worker: caller.worker().map(str::to_owned),
                method: method.clone(),
                object,
                status: None,
                is_read,
                key_route: writes_key.then_some(route.path),
            });
        }
    }

    /// Sets the accessor ID of the token.
    pub(crate) fn set_accessor(&mut self, accessor: Option<Uuid>) {
        if let Some(write) = &mut self.write {
            write.accessor = accessor;
        }
    }

    /// If the request is a transaction, adds the first key or node that it writes.
    pub(crate) fn add_first_write(&mut self, body: &[u8]) {
        if self.write.as_ref().is_some_and(|write| write.object == TXN) {
            match txn::first_write(body) {
                Some((name, writes_only_keys)) => {
                    let key_route = writes_only_keys.then_some(TXN);
                    let object = [TXN.as_bytes(), b" ", &name].concat().into();
                    self.write =
                        self.write.take().map(|write| AuditedWrite { object, key_route, ..write });
                }
                // It only reads.
                None => {
                    let audits_reads = self.cluster.audits_reads();
                    let read = self.write.take().filter(|_| audits_reads);
                    self.write = read.map(|write| AuditedWrite { is_read: true, ..write });
                }
            }
        }
    }

    /// Sets the status of the response.
    pub(crate) fn set_status(&mut self, status: u16) {
        if let Some(write) = &mut self.write {
            write.status = Some(status);
        }
    }
}

impl Drop for ConsulAuditEntry {
    fn drop(&mut self) {
        if let Some(write) = &self.write {
            self.cluster.audit(write);
        }
    }
}
