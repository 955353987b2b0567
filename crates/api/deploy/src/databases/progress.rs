//! Streams the progress of a database operation to the client that has asked for it.

use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use pontoon_admin_types::databases::DatabaseReport;
use pontoon_cluster::rpc::lines::{KEEPALIVE_INTERVAL, stream_encoded};
use pontoon_databases::{DatabaseHost, DatabaseOperation};
use pontoon_http::Body;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// A client that is this far behind misses progress lines, but never the last line.
const LINES_MAX: usize = 256;

/// `None` is an empty line, which keeps the connection open.
type Line = Option<DatabaseReport>;

pub(super) fn only(report: DatabaseReport) -> Response<Body> {
    let (sender, lines) = mpsc::channel(1);
    drop(sender.try_send(Some(report)));
    respond(lines)
}

/// Submits the operation. It continues if the client leaves.
pub(super) fn of(host: Arc<DatabaseHost>, operation: DatabaseOperation) -> Response<Body> {
    let (sender, lines) = mpsc::channel(LINES_MAX);
    tokio::spawn(async move {
        let steps = sender.clone();
        let report = move |step: String| drop(steps.try_send(Some(DatabaseReport::Progress(step))));
        let last = tokio::select! {
            result = host.perform(operation, Arc::new(report)) => match result {
                Ok(outcome) => DatabaseReport::Done(outcome),
                Err(error) => DatabaseReport::Failed(error.message),
            },
            () = host.stopped() => DatabaseReport::Failed(
                "this manager is stopping, and the next leader continues the operation; see \
                 `pontoon db ls` and `pontoon operations`"
                    .to_owned(),
            ),
            () = keep_alive(&sender) => return,
        };
        drop(host);
        drop(sender.send(Some(last)).await);
    });
    respond(lines)
}

/// Returns when the client has left.
async fn keep_alive(sender: &mpsc::Sender<Line>) {
    loop {
        sleep(KEEPALIVE_INTERVAL).await;
        if sender.send(None).await.is_err() {
            return;
        }
    }
}

fn respond(lines: mpsc::Receiver<Line>) -> Response<Body> {
    let encode = |line: &Line, out: &mut Vec<u8>| {
        if let Some(report) = line {
            serde_json::to_writer(out, report).expect("plain data becomes JSON");
        }
    };
    let mut response = stream_encoded(lines, encode, std::future::pending());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    response
}
