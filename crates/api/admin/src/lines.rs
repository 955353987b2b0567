//! Responses that report progress.

use std::io;

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_http::Body;
use serde_json::Value;
use tokio::sync::mpsc;

/// Streams values as JSON lines.
pub(crate) fn stream_lines(lines: mpsc::Receiver<Value>) -> Response<Body> {
    let frames = futures::stream::unfold(lines, |mut lines| async move {
        let line = lines.recv().await?;
        Some((Ok::<_, io::Error>(Frame::data(Bytes::from(format!("{line}\n")))), lines))
    });
    Response::new(BodyExt::boxed_unsync(StreamBody::new(frames)))
}
