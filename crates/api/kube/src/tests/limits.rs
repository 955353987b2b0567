//! Tests for the limits on requests in flight, and the end of long-running requests.

use futures::future::join_all;
use http::Request;
use http_body_util::{BodyExt, Empty};
use pontoon_rbac::Identity;

use super::cluster::{TestCluster, pod};
use crate::ClientLimits;

const WATCH: &str = "/api/v1/pods?watch=true";

async fn open_watch(cluster: &TestCluster) -> http::Response<pontoon_http::Body> {
    let request = Request::get(WATCH).body(Empty::<bytes::Bytes>::new()).unwrap();
    cluster.server.handle(Identity::admin(), request).await
}

#[tokio::test]
async fn watches_over_the_limit_are_rejected() {
    let cluster = TestCluster::start_with(ClientLimits { requests: 10, long_running: 1 }).await;
    let first = open_watch(&cluster).await;
    assert_eq!(first.status(), 200);
    let rejected = cluster.get(WATCH).await;
    assert_eq!(rejected.header("retry-after"), "1");
    assert_eq!(rejected.error_code(), 429);
    assert_eq!(cluster.get("/api/v1/pods").await.code, 200);
    drop(first);
    assert_eq!(open_watch(&cluster).await.status(), 200);
}

#[tokio::test]
async fn requests_over_the_limit_are_rejected() {
    let cluster = TestCluster::start_with(ClientLimits { requests: 0, long_running: 0 }).await;
    let (code, reason, _) = cluster.get("/api/v1/pods").await.error();
    assert_eq!((code, reason.as_str()), (429, "TooManyRequests"));
    assert_eq!(cluster.get("/healthz").await.text(), "ok");
}

#[tokio::test]
async fn watches_end_when_the_server_stops() {
    let cluster = TestCluster::start().await;
    let watch = open_watch(&cluster).await;
    cluster.shutdown.cancel();
    let rest = watch.into_body().collect().await.unwrap().to_bytes();
    assert!(rest.is_empty() || rest.ends_with(b"\n"));
}

#[tokio::test]
async fn two_thousand_idle_watches_are_woken_by_one_write() {
    let cluster = TestCluster::start().await;
    let mut watches = Vec::new();
    // In batches: all at once would delay the store's heartbeats, which share this thread.
    for _ in 0..4 {
        watches.extend(join_all((0..500).map(|_| open_watch(&cluster))).await);
    }
    cluster.create("/api/v1/namespaces/default/pods", pod("p")).await;
    for watch in watches {
        let mut body = watch.into_body();
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            let Some(frame) = body.frame().await else {
                panic!("the watch ended after: {}", String::from_utf8_lossy(&line));
            };
            let frame = frame.unwrap();
            line.extend_from_slice(frame.data_ref().unwrap());
        }
        assert!(line.starts_with(br#"{"type":"ADDED""#), "{}", String::from_utf8_lossy(&line));
    }
}
