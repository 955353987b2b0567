//! Compares errors and limits: invalid requests must return etcd's codes and messages, and those at
//! the limit must succeed. [`ServerPair`] compares the results, so most tests ignore them.

use bytes::Bytes;
use pontoon_grpc::frame;

use super::{ServerPair, normalize_header, op};
use crate::proto::{
    AlarmAction, AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, Compare, CompareResult,
    CompareTarget, DeleteRangeRequest, EmptyMessage, HashKvRequest, HashKvResponse, HeaderResponse,
    LeaseGrantRequest, LeaseId, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, MoveLeaderRequest, PutRequest, RangeRequest, RequestOp, RequestUnion,
    StatusResponse, TargetUnion, TxnRequest,
};

fn key(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..PutRequest::default() }
}

fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true }
}

fn put_op(key: &'static str) -> RequestOp {
    op(RequestUnion::Put(put(key)))
}

fn delete_op(key: &'static str, range_end: &'static str) -> RequestOp {
    op(RequestUnion::DeleteRange(delete(key, range_end)))
}

fn txn_op(txn: TxnRequest) -> RequestOp {
    op(RequestUnion::Txn(txn))
}

fn unconditional(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

fn with_branches(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, failure, ..TxnRequest::default() }
}

fn exists(key: &'static str) -> Compare {
    Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        key: key.into(),
        operand: Some(TargetUnion::Version(0)),
        range_end: Bytes::new(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_writes_and_deletes_match_etcd() {
    let Some(servers) = ServerPair::start().await else { return };
    servers.write("a", "1").await;
    let lease = LeaseGrantRequest { ttl: 1000, id: 7 };
    servers.grant(&lease).await.unwrap();
    let value = Bytes::from_static(b"v");
    for request in [
        key(""),
        key("a"),
        key("none"),
        RangeRequest { revision: 2, ..key("a") },
        RangeRequest { revision: 3, ..key("a") },
        RangeRequest { revision: i64::MIN, ..key("a") },
        RangeRequest { limit: i64::MIN, range_end: "b".into(), ..key("a") },
        RangeRequest { limit: i64::MAX, range_end: "b".into(), ..key("a") },
    ] {
        servers.range(&request).await.ok();
    }
    for request in [
        put(""),
        PutRequest { ignore_value: true, value: value.clone(), ..put("a") },
        PutRequest { ignore_lease: true, lease: 7, ..put("a") },
        PutRequest { ignore_value: true, ..put("none") },
        PutRequest { ignore_lease: true, ..put("none") },
        PutRequest { lease: 8, ..put("a") },
        PutRequest { lease: -1, ..put("a") },
        PutRequest { lease: 7, value, prev_kv: true, ..put("a") },
        PutRequest { ignore_value: true, lease: 7, prev_kv: true, ..put("a") },
        PutRequest { ignore_lease: true, prev_kv: true, ..put("a") },
        PutRequest { ignore_lease: true, ignore_value: true, prev_kv: true, ..put("a") },
    ] {
        servers.put(&request).await.ok();
    }
    for request in [delete("", ""), delete("none", ""), delete("b", "a"), delete("a", "\0")] {
        servers.delete(&request).await.ok();
    }
    // Too large for a request, and then too large for a gRPC message.
    for kibibytes in [1600, 2100] {
        let large = PutRequest { value: vec![0; kibibytes << 10].into(), ..put("a") };
        servers.compare_errors("/etcdserverpb.KV/Put", frame(&large)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_match_etcd() {
    let Some(servers) = ServerPair::start().await else { return };
    servers.write("a", "1").await;
    let reads =
        |count: usize| (0..count).map(|_| op(RequestUnion::Range(key("a")))).collect::<Vec<_>>();
    let both_branches = || txn_op(with_branches(vec![put_op("k")], vec![put_op("k"), put_op("l")]));
    let future_read = || op(RequestUnion::Range(RangeRequest { revision: 99, ..key("a") }));
    let put_missing_lease = || op(RequestUnion::Put(PutRequest { lease: 5, ..put("b") }));
    let put_missing_key =
        || op(RequestUnion::Put(PutRequest { ignore_value: true, ..put("none") }));
    let nested_put = || txn_op(unconditional(vec![put_op("k")]));
    let nested_delete = || txn_op(unconditional(vec![delete_op("k", "")]));
    let nested_compare = TxnRequest {
        compare: vec![exists("new")],
        ..with_branches(vec![put_op("x")], vec![put_op("y")])
    };
    for txn in [
        unconditional(Vec::new()),
        unconditional(reads(128)),
        unconditional(reads(129)),
        TxnRequest { compare: vec![exists("a"); 129], ..TxnRequest::default() },
        unconditional(vec![txn_op(unconditional(reads(127)))]),
        unconditional(vec![txn_op(unconditional(reads(128)))]),
        unconditional(vec![RequestOp { request: None }]),
        unconditional(vec![op(RequestUnion::Range(key("")))]),
        unconditional(vec![put_op("")]),
        unconditional(vec![delete_op("", "")]),
        TxnRequest { compare: vec![exists("")], ..TxnRequest::default() },
        // Keys written twice.
        unconditional(vec![put_op("k"), put_op("k")]),
        unconditional(vec![put_op("k"), delete_op("k", "")]),
        unconditional(vec![delete_op("j", "l"), put_op("k")]),
        unconditional(vec![delete_op("j", "k"), put_op("k")]),
        unconditional(vec![delete_op("l", "j"), put_op("k")]),
        unconditional(vec![delete_op("j", "l"), delete_op("k", "m")]),
        unconditional(vec![put_op("k"), nested_put()]),
        unconditional(vec![nested_put(), nested_put()]),
        unconditional(vec![both_branches()]),
        unconditional(vec![both_branches(), put_op("l")]),
        unconditional(vec![nested_put(), nested_delete()]),
        unconditional(vec![nested_delete(), nested_put()]),
        with_branches(vec![put_op("k")], vec![put_op("k"), put_op("k")]),
        // Several errors at once.
        unconditional(vec![future_read(), put_missing_lease()]),
        unconditional(vec![put_missing_lease(), put_missing_key()]),
        unconditional(vec![put_missing_key(), put_missing_lease()]),
        unconditional(vec![txn_op(unconditional(vec![future_read()])), put_missing_key()]),
        unconditional(vec![put_op("k"), put_op("k"), put_op("")]),
        // Operations of the branch not taken are not checked against the state.
        with_branches(vec![put_op("executed")], vec![future_read(), put_missing_lease()]),
        // All conditions are evaluated before the first operation.
        unconditional(vec![put_op("new"), txn_op(nested_compare)]),
        // Reads see earlier writes of the transaction, except at an older revision.
        unconditional(vec![
            put_op("a"),
            op(RequestUnion::Range(key("a"))),
            op(RequestUnion::Range(RangeRequest { revision: 2, ..key("a") })),
            delete_op("b", "z"),
            op(RequestUnion::Range(RangeRequest { range_end: "z".into(), ..key("a") })),
        ]),
    ] {
        servers.txn(&txn).await.ok();
    }
    let last = servers.write("last", "").await;
    servers.compare_events(1, last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compactions_match_etcd() {
    let Some(servers) = ServerPair::start().await else { return };
    for value in ["1", "2", "3", "4"] {
        servers.write("a", value).await;
    }
    servers.delete(&delete("a", "")).await.unwrap();
    servers.write("b", "1").await;
    let normalize = |response: &mut HeaderResponse| normalize_header(&mut response.header);
    let normalize_hash = |response: &mut HashKvResponse| {
        normalize_header(&mut response.header);
        // The hashes are of different data formats, and etcd before 3.5 returns no revision.
        (response.hash, response.hash_revision) = (0, 0);
    };
    let hash = HashKvRequest { revision: 0 };
    servers.compare("Maintenance/HashKV", &hash, normalize_hash).await.unwrap();
    for revision in [-1, i64::MIN, 8, i64::MAX, 4, 4, 3, 6] {
        for physical in [false, true] {
            let request = CompactionRequest { revision, physical };
            servers.compare("KV/Compact", &request, normalize).await.ok();
        }
        for revision in 0..9 {
            let range = RangeRequest { revision, ..key("a") };
            servers.range(&range).await.ok();
            servers.txn(&unconditional(vec![op(RequestUnion::Range(range))])).await.ok();
        }
    }
    servers.compare("Maintenance/HashKV", &hash, normalize_hash).await.unwrap();
    for revision in [3, 99] {
        let hash = frame(&HashKvRequest { revision });
        servers.compare_errors("/etcdserverpb.Maintenance/HashKV", hash).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_match_etcd() {
    let Some(servers) = ServerPair::start().await else { return };
    let normalize = |response: &mut HeaderResponse| normalize_header(&mut response.header);
    for (ttl, id) in [
        (1000, 7),
        (1000, 7),
        (1000, -7),
        (0, 8),
        (-5, 9),
        (1, 10),
        (9_000_000_000, 11),
        (9_000_000_001, 12),
        (i64::MAX, 13),
    ] {
        servers.grant(&LeaseGrantRequest { ttl, id }).await.ok();
        // Before it expires, which may be at another moment in each.
        if ttl < 2 {
            servers.compare("Lease/LeaseRevoke", &LeaseId { id }, normalize).await.ok();
        }
    }
    for name in ["x", "y", "z"] {
        servers.put(&PutRequest { lease: 7, ..put(name) }).await.unwrap();
    }
    // A put attaches the key to another lease, or to none.
    servers.put(&PutRequest { lease: 11, ..put("y") }).await.unwrap();
    servers.put(&put("z")).await.unwrap();
    let normalize_status = |response: &mut LeaseTimeToLiveResponse| {
        normalize_header(&mut response.header);
        response.ttl = response.ttl.signum();
        response.keys.sort();
    };
    for (id, keys) in [(7, true), (7, false), (11, true), (-7, true), (0, true), (99, false)] {
        let request = LeaseTimeToLiveRequest { id, keys };
        servers.compare("Lease/LeaseTimeToLive", &request, normalize_status).await.ok();
    }
    for id in [0, 99, 7, 7] {
        servers.compare("Lease/LeaseRevoke", &LeaseId { id }, normalize).await.ok();
    }
    let normalize_list = |response: &mut LeaseLeasesResponse| {
        normalize_header(&mut response.header);
        response.leases.sort_by_key(|lease| lease.id);
    };
    let leases =
        servers.compare("Lease/LeaseLeases", &EmptyMessage {}, normalize_list).await.unwrap();
    assert_eq!(leases.leases.len(), 2);
    let last = servers.write("last", "").await;
    servers.compare_events(1, last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_matches_etcd() {
    let Some(servers) = ServerPair::start().await else { return };
    let normalize = |response: &mut HeaderResponse| normalize_header(&mut response.header);
    // In etcd, the responses to Defragment and Alarm have no header.
    let remove_header = |response: &mut HeaderResponse| response.header = None;
    servers.compare("Maintenance/Defragment", &EmptyMessage {}, remove_header).await.unwrap();
    servers.compare("Auth/AuthDisable", &EmptyMessage {}, normalize).await.unwrap();
    for target_id in [0, 77] {
        let request = MoveLeaderRequest { target_id };
        servers.compare("Maintenance/MoveLeader", &request, normalize).await.unwrap_err();
    }
    let remove_alarm_header = |response: &mut AlarmResponse| response.header = None;
    for action in [AlarmAction::Get, AlarmAction::Deactivate] {
        for alarm in [AlarmType::None, AlarmType::NoSpace, AlarmType::Corrupt] {
            let (action, alarm) = (action.into(), alarm.into());
            let request = AlarmRequest { action, member_id: 0, alarm };
            servers.compare("Maintenance/Alarm", &request, remove_alarm_header).await.unwrap();
        }
    }
    // Only checks whether most fields are plausible, because the values differ.
    let normalize_status = |response: &mut StatusResponse| {
        normalize_header(&mut response.header);
        assert!(
            response.raft_index >= response.raft_applied_index && response.raft_applied_index > 0,
            "{response:?}"
        );
        assert!(
            response.raft_term > 0 && response.leader > 0 && response.db_size > 0,
            "{response:?}"
        );
        assert!(response.version.starts_with("3."), "{response:?}");
        *response = StatusResponse {
            header: response.header,
            errors: std::mem::take(&mut response.errors),
            is_learner: response.is_learner,
            ..StatusResponse::default()
        };
    };
    servers.compare("Maintenance/Status", &EmptyMessage {}, normalize_status).await.unwrap();
    let empty_body = frame(&EmptyMessage {});
    for path in [
        "/etcdserverpb.Auth/Authenticate",
        "/etcdserverpb.KV/Nothing",
        "/etcdserverpb.Nothing/Range",
        "/a/b/c",
    ] {
        servers.compare_errors(path, empty_body.clone()).await;
    }
}
