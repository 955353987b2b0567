//! Sends malformed and oversized requests. Each must get a response, and the connection must remain
//! usable.

use bytes::{BufMut, Bytes, BytesMut};
use pontoon_grpc::{decode, frame};
use proptest::prelude::*;

use super::client::{EtcdTestClient, INVALID_ARGUMENT, RESOURCE_EXHAUSTED};
use super::start_server;
use crate::proto::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseId,
    LeaseTimeToLiveRequest, MemberAddRequest, MemberIdRequest, MemberListRequest,
    MemberUpdateRequest, MoveLeaderRequest, PutRequest, RangeRequest, RequestOp, RequestUnion,
    TxnRequest, WatchRequest,
};

/// Decodes bytes as each type of request; errors are fine.
fn decode_as_each_request(bytes: &Bytes) {
    macro_rules! decode_as {
        ($($message:ty)*) => {$( decode::<$message>(bytes.clone()).ok(); )*};
    }
    decode_as! {
        RangeRequest PutRequest DeleteRangeRequest TxnRequest CompactionRequest WatchRequest
        LeaseGrantRequest LeaseId LeaseTimeToLiveRequest MemberAddRequest MemberIdRequest
        MemberListRequest MemberUpdateRequest AlarmRequest HashKvRequest MoveLeaderRequest
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn decoding_random_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..128)) {
        decode_as_each_request(&bytes.into());
    }

    #[test]
    fn decoding_damaged_requests_does_not_panic(
        key in prop::string::string_regex("[a-z]{0,8}").unwrap(),
        number in any::<i64>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..8),
    ) {
        let range = RangeRequest { key: key.into(), limit: number, ..RangeRequest::default() };
        let op = RequestOp { request: Some(RequestUnion::Range(range)) };
        let txn = TxnRequest { success: vec![op.clone(), op], ..TxnRequest::default() };
        let mut bytes = prost::Message::encode_to_vec(&txn);
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        decode_as_each_request(&bytes.into());
    }
}

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
/// Methods of all kinds: unary and streaming, existing and unknown.
const PATHS: [&str; 12] = [
    RANGE,
    PUT,
    TXN,
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Cluster/MemberAdd",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Auth/UserAdd",
    "/etcdserverpb.KV/Nothing",
    "/",
];

#[tokio::test(flavor = "multi_thread")]
async fn malformed_calls_fail_without_closing_the_connection() {
    let server = start_server().await;
    let client = EtcdTestClient::connect(server.address).await;
    let mut huge = BytesMut::new();
    huge.put_u8(0);
    huge.put_u32(u32::MAX);
    // Each message must have a prefix: a compression flag, and the length in four bytes.
    let bodies = [
        Bytes::new(),
        Bytes::from_static(b"\0"),
        Bytes::from_static(b"\0\0\0\0\x09short"),
        Bytes::from_static(b"\x01\0\0\0\0"),
        Bytes::from_static(b"\0\0\0\0\x02\xff\xff"),
        Bytes::from_static(b"\0\0\0\0\0\0\0\0\0\0"),
        huge.freeze(),
    ];
    for path in PATHS {
        for body in &bodies {
            // Some are valid, such as a stream without messages.
            if let Err((code, _)) = client.send(path, body.clone()).await {
                assert!(code.parse::<u16>().is_ok_and(|code| code != 0), "{path} {body:?}: {code}");
            }
        }
    }
    let nested = (0..64).fold(TxnRequest::default(), |inner, _| {
        let op = RequestOp { request: Some(RequestUnion::Txn(inner)) };
        TxnRequest { success: vec![op], ..TxnRequest::default() }
    });
    let result = client.send(TXN, frame(&nested)).await;
    assert!(result.is_err(), "{result:?}");
    let large =
        PutRequest { key: "k".into(), value: vec![0; 1600 << 10].into(), ..PutRequest::default() };
    let (code, message) = client.send(PUT, frame(&large)).await.unwrap_err();
    assert_eq!(code, INVALID_ARGUMENT);
    assert_eq!(message, "etcdserver: request is too large");
    let valid = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    assert!(client.send(RANGE, frame(&valid)).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_with_too_large_responses_fail() {
    let server = start_server().await;
    let client = EtcdTestClient::connect(server.address).await;
    for key in ["a", "b"] {
        server.store.put(key, vec![1; 1400 << 10]).await.unwrap();
    }
    let all = RangeRequest { key: "a".into(), range_end: "c".into(), ..RangeRequest::default() };
    let op = RequestOp { request: Some(RequestUnion::Range(all)) };
    let read = TxnRequest { success: vec![op.clone(); 128], ..TxnRequest::default() };
    let put = PutRequest { key: "x".into(), ..PutRequest::default() };
    let put = RequestOp { request: Some(RequestUnion::Put(put)) };
    let mut write = read.clone();
    write.success[0] = put;
    for txn in [read, write] {
        let (code, _) = client.send(TXN, frame(&txn)).await.unwrap_err();
        assert_eq!(code, RESOURCE_EXHAUSTED);
    }
    let few = TxnRequest { success: vec![op; 2], ..TxnRequest::default() };
    let response = client.send(TXN, frame(&few)).await.expect("the connection still works");
    assert!(response.len() > 4 * (1400 << 10));
}
