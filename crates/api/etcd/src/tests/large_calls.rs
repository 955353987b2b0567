//! Tests that a large call, such as a read of many keys, does not block the other calls of its
//! connection.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use pontoon_grpc::unary_spawn_large;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::client::EtcdTestClient;
use crate::proto::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, RequestUnion,
    TxnRequest,
};
use crate::{kv, limits};

/// How long the large call blocks its thread at most, if the test fails.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the keys from `a` to `range_end`; only `a` if it is empty.
fn range(range_end: &'static str) -> RangeRequest {
    RangeRequest { key: "a".into(), range_end: range_end.into(), ..RangeRequest::default() }
}

/// Serves one connection. A large call notifies `started`, and then blocks its thread until it
/// receives from `unblock`. The response has the count 1 for a small call, 2 for a large one that
/// was unblocked, and 0 for a large one that was not.
async fn serve(
    listener: TcpListener,
    started: Arc<Notify>,
    unblock: Arc<Mutex<mpsc::Receiver<()>>>,
) {
    let (stream, _) = listener.accept().await.unwrap();
    let handler = move |call| {
        let (started, unblock) = (Arc::clone(&started), Arc::clone(&unblock));
        let serve = |request: RangeRequest| async move {
            let mut response = RangeResponse { count: 1, ..RangeResponse::default() };
            if kv::range_is_large(&request) {
                started.notify_one();
                let unblocked = unblock.lock().recv_timeout(BLOCK_TIMEOUT);
                response.count = if unblocked.is_ok() { 2 } else { 0 };
            }
            Ok(response)
        };
        unary_spawn_large(call, kv::range_is_large, serve).boxed()
    };
    pontoon_grpc::serve(Box::new(stream), limits::SERVER, handler).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_large_call_does_not_block_small_ones() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let started = Arc::new(Notify::new());
    let (unblock, receiver) = mpsc::channel();
    let receiver = Arc::new(Mutex::new(receiver));
    let serve_task = tokio::spawn(serve(listener, Arc::clone(&started), receiver));
    let client = EtcdTestClient::connect(address).await;
    let call = async |request: RangeRequest| -> RangeResponse {
        client.call("/etcdserverpb.KV/Range", &request).await.expect("a response")
    };
    let small_calls = async {
        started.notified().await;
        for _ in 0..3 {
            assert_eq!(call(range("")).await.count, 1);
        }
        unblock.send(()).unwrap();
    };
    let (large, ()) = tokio::join!(call(range("z")), small_calls);
    assert_eq!(large.count, 2, "the small calls finished while the large one was blocked");
    serve_task.abort();
}

#[test]
fn calls_that_may_return_many_keys_are_large() {
    let delete = |range_end: &'static str, prev_kv| DeleteRangeRequest {
        key: "a".into(),
        range_end: range_end.into(),
        prev_kv,
    };
    assert!(kv::range_is_large(&range("z")) && !kv::range_is_large(&range("")));
    let (with_prev_kv, without_prev_kv) = (true, false);
    assert!(kv::delete_is_large(&delete("z", with_prev_kv)));
    assert!(!kv::delete_is_large(&delete("z", without_prev_kv)));
    assert!(!kv::delete_is_large(&delete("", with_prev_kv)));
    let is_large = |requests: Vec<RequestUnion>, in_failure_branch: bool| {
        let ops =
            requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        let txn = TxnRequest::default();
        kv::txn_is_large(&match in_failure_branch {
            true => TxnRequest { failure: ops, ..txn },
            false => TxnRequest { success: ops, ..txn },
        })
    };
    let put = || RequestUnion::Put(PutRequest::default());
    for in_failure_branch in [false, true] {
        assert!(!is_large(vec![put(), RequestUnion::Range(range(""))], in_failure_branch));
        assert!(is_large(vec![put(), RequestUnion::Range(range("z"))], in_failure_branch));
        let large_delete = RequestUnion::DeleteRange(delete("z", with_prev_kv));
        assert!(is_large(vec![large_delete], in_failure_branch));
        assert!(is_large(vec![RequestUnion::Txn(TxnRequest::default())], in_failure_branch));
        // More than 16 operations of any kind are large.
        assert!(!is_large((0..16).map(|_| put()).collect(), in_failure_branch));
        assert!(is_large((0..17).map(|_| put()).collect(), in_failure_branch));
    }
}
