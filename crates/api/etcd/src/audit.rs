//! Reports calls to the node's audit log.

use std::sync::Arc;

use bytes::Bytes;
use pontoon_grpc::{GRPC_STATUS, HttpResponse};

use crate::keyspace::is_user_key;
use crate::proto::{DeleteRangeRequest, RequestUnion, TxnRequest};

/// Reports calls to the node's audit log.
#[derive(Clone)]
pub struct Audit {
    /// Called after each call that changes something or takes a snapshot.
    pub report: Arc<dyn Fn(&AuditedCall<'_>) + Send + Sync>,
    /// Whether calls that only read are reported, too.
    pub reads: bool,
}

/// A finished call, without the written data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditedCall<'a> {
    /// The path of the gRPC service, such as `/etcdserverpb.KV/`.
    pub service: &'static str,
    /// The method, such as `Put`.
    pub method: &'static str,
    /// The first key that the call writes or reads; empty if there is none.
    pub key: &'a [u8],
    /// The gRPC status code of the response; `None` if the client hung up before it.
    pub status: Option<u16>,
    /// Whether the call only reads.
    pub is_read: bool,
    /// Whether the call has succeeded, and has changed only leases or single keys of users.
    pub is_routine: bool,
}

/// The audit entry of a call. It is recorded on drop, and so even if the client hangs up.
pub(crate) struct EtcdAuditEntry {
    /// `None` if the method is not audited or the audit log is disabled.
    audit: Option<(Audit, &'static AuditedMethod)>,
    /// See [`AuditedCall::key`].
    pub(crate) key: Bytes,
    /// See [`AuditedCall::status`].
    pub(crate) status: Option<u16>,
    /// See [`AuditedCall::is_routine`], but whatever the result.
    pub(crate) is_routine: bool,
}

impl EtcdAuditEntry {
    pub(crate) fn begin(audit: Option<&Audit>, path: &str) -> EtcdAuditEntry {
        let method = audit.and_then(|audit| {
            let method = audited_method(path)?;
            (audit.reads || !method.is_read).then(|| (audit.clone(), method))
        });
        EtcdAuditEntry { audit: method, key: Bytes::new(), status: None, is_routine: false }
    }

    /// Notes the one key that the call writes, or the name of its lock.
    pub(crate) fn note_write(&mut self, key: &Bytes) {
        (self.key, self.is_routine) = (key.clone(), is_user_key(key));
    }

    pub(crate) fn note_delete(&mut self, delete: &DeleteRangeRequest) {
        (self.key, self.is_routine) = (delete.key.clone(), is_routine_delete(delete));
    }

    pub(crate) fn note_txn(&mut self, txn: &TxnRequest) {
        self.key = first_written_key(txn).unwrap_or_default();
        self.is_routine = is_routine_txn(txn);
    }
}

impl Drop for EtcdAuditEntry {
    fn drop(&mut self) {
        let Some((audit, method)) = &self.audit else { return };
        // A transaction without a written key only reads.
        let is_read = method.is_read || (method.name == "Txn" && self.key.is_empty());
        if audit.reads || !is_read {
            (audit.report)(&AuditedCall {
                service: method.service,
                method: method.name,
                key: &self.key,
                status: self.status,
                is_read,
                is_routine: self.is_routine && !is_read && self.status == Some(0),
            });
        }
    }
}

struct AuditedMethod {
    service: &'static str,
    name: &'static str,
    is_read: bool,
}

const fn write(service: &'static str, name: &'static str) -> AuditedMethod {
    AuditedMethod { service, name, is_read: false }
}

const fn read(service: &'static str, name: &'static str) -> AuditedMethod {
    AuditedMethod { service, name, is_read: true }
}

/// The methods that change something, return the whole state, or read keys.
static METHODS: [AuditedMethod; 20] = [
    write("/etcdserverpb.KV/", "Put"),
    write("/etcdserverpb.KV/", "Txn"),
    write("/etcdserverpb.KV/", "DeleteRange"),
    write("/etcdserverpb.KV/", "Compact"),
    write("/etcdserverpb.Lease/", "LeaseGrant"),
    write("/etcdserverpb.Lease/", "LeaseRevoke"),
    write("/etcdserverpb.Cluster/", "MemberAdd"),
    write("/etcdserverpb.Cluster/", "MemberRemove"),
    write("/etcdserverpb.Cluster/", "MemberUpdate"),
    write("/etcdserverpb.Cluster/", "MemberPromote"),
    write("/etcdserverpb.Maintenance/", "MoveLeader"),
    write("/etcdserverpb.Maintenance/", "Snapshot"),
    write("/etcdserverpb.Maintenance/", "Alarm"),
    write("/v3lockpb.Lock/", "Lock"),
    write("/v3lockpb.Lock/", "Unlock"),
    write("/v3electionpb.Election/", "Campaign"),
    write("/v3electionpb.Election/", "Proclaim"),
    write("/v3electionpb.Election/", "Resign"),
    read("/etcdserverpb.KV/", "Range"),
    read("/etcdserverpb.Watch/", "Watch"),
];

fn audited_method(path: &str) -> Option<&'static AuditedMethod> {
    METHODS.iter().find(|method| path.strip_prefix(method.service) == Some(method.name))
}

/// The first key that a transaction may write, in either branch; `None` if it only reads.
fn first_written_key(txn: &TxnRequest) -> Option<Bytes> {
    txn.success.iter().chain(&txn.failure).find_map(|op| match op.request.as_ref()? {
        RequestUnion::Range(_) => None,
        RequestUnion::Put(put) => Some(put.key.clone()),
        RequestUnion::DeleteRange(delete) => Some(delete.key.clone()),
        RequestUnion::Txn(inner) => first_written_key(inner),
    })
}

fn is_routine_delete(delete: &DeleteRangeRequest) -> bool {
    delete.range_end.is_empty() && is_user_key(&delete.key)
}

fn is_routine_txn(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        None | Some(RequestUnion::Range(_)) => true,
        Some(RequestUnion::Put(put)) => is_user_key(&put.key),
        Some(RequestUnion::DeleteRange(delete)) => is_routine_delete(delete),
        Some(RequestUnion::Txn(inner)) => is_routine_txn(inner),
    })
}

/// The gRPC status code of a response. Successful ones have it only in the trailers: 0.
pub(crate) fn status_code(response: &HttpResponse) -> u16 {
    let status = response.headers().get(GRPC_STATUS).and_then(|status| status.to_str().ok());
    status.and_then(|status| status.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use super::*;
    use crate::proto::{PutRequest, RequestOp};

    #[test]
    fn only_successful_writes_of_single_keys_of_users_are_routine() {
        let put = |key: &'static str| {
            RequestUnion::Put(PutRequest { key: key.into(), ..Default::default() })
        };
        let delete = |key: &'static str, end: &'static str| {
            let (key, range_end) = (key.into(), end.into());
            RequestUnion::DeleteRange(DeleteRangeRequest { key, range_end, ..Default::default() })
        };
        let after_put = |second| {
            let [success, failure] =
                [put("a"), second].map(|op| vec![RequestOp { request: Some(op) }]);
            TxnRequest { success, failure, ..Default::default() }
        };
        for (second, status, expected) in [
            (put("/registry-2/a"), Some(0), true),
            (delete("b", ""), Some(0), true),
            (put("b"), Some(7), false),
            (put("b"), None, false),
            (put("/registry"), Some(0), false),
            (delete("/", "0"), Some(0), false),
            (delete("/consul-acl/setting", ""), Some(0), false),
            (RequestUnion::Txn(after_put(put("/registry/a"))), Some(0), false),
        ] {
            let (sender, reported) = std::sync::mpsc::channel();
            let report = move |call: &AuditedCall<'_>| sender.send(call.is_routine).unwrap();
            let (audit, txn) =
                (Audit { report: Arc::new(report), reads: false }, after_put(second));
            let mut entry = EtcdAuditEntry::begin(Some(&audit), "/etcdserverpb.KV/Txn");
            entry.note_txn(&txn);
            entry.status = status;
            drop(entry);
            assert_eq!(reported.try_recv(), Ok(expected), "{txn:?}");
        }
    }

    /// The method, key and status of an audited call.
    type LoggedCall = (&'static str, Vec<u8>, Option<u16>);

    /// A short deadline or a closed connection must not hide a write.
    #[test]
    fn cancelled_writes_are_audited() {
        // What an audit log with or without reads gets.
        let audited = |reads: bool| {
            let entries = Arc::new(Mutex::new(Vec::new()));
            let recorded = Arc::clone(&entries);
            let report = move |call: &AuditedCall<'_>| {
                recorded.lock().push((call.method, call.key.to_vec(), call.status));
            };
            let audit = Audit { report: Arc::new(report), reads };
            for path in ["KV/Put", "KV/Range", "KV/Txn", "Lease/LeaseKeepAlive"] {
                drop(EtcdAuditEntry::begin(Some(&audit), &format!("/etcdserverpb.{path}")));
            }
            let mut txn = EtcdAuditEntry::begin(Some(&audit), "/etcdserverpb.KV/Txn");
            (txn.key, txn.status) = (Bytes::from_static(b"a"), Some(0));
            drop(txn);
            std::mem::take(&mut *entries.lock())
        };
        // The first transaction writes no key, so it only reads.
        let put: LoggedCall = ("Put", Vec::new(), None);
        let txn: LoggedCall = ("Txn", b"a".to_vec(), Some(0));
        assert_eq!(audited(false), [put.clone(), txn.clone()]);
        let reads: [LoggedCall; 2] = [("Range", Vec::new(), None), ("Txn", Vec::new(), None)];
        assert_eq!(audited(true), [&[put][..], &reads, &[txn]].concat());
    }
}
