//! The streams of JSON lines over which a manager signs a node's requests to the backup target.

use futures::StreamExt;
use http::Response;
use hyper::body::Incoming;
use pontoon_cluster::rpc::lines::{self, JsonLines, KEEPALIVE_INTERVAL};
use pontoon_http::Body;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

/// A stream of lines, in which `None` is a keepalive. Up to `capacity` lines wait for the reader.
pub fn outgoing<T: Serialize + Send + 'static>(
    capacity: usize,
) -> (mpsc::Sender<Option<T>>, Response<Body>) {
    let (sender, receiver) = mpsc::channel(capacity);
    (sender, lines::stream_response(receiver, std::future::pending()))
}

/// Reads the lines of an [`outgoing`] stream, without its keepalives.
pub fn incoming<T: DeserializeOwned>(body: Incoming) -> impl futures::Stream<Item = T> {
    let next = |mut lines: JsonLines| async move {
        let line = lines.next::<Option<T>>().await.ok()??;
        Some((line, lines))
    };
    futures::stream::unfold(JsonLines::new(body), next).filter_map(std::future::ready)
}

/// Sends keepalives until the receiver is gone.
pub async fn keep_alive<T>(sender: &mpsc::Sender<Option<T>>) {
    while sender.send(None).await.is_ok() {
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
    }
}
