//! Searches the logs on all nodes, on managers.

use std::io;

use futures::StreamExt;
use futures::stream;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use k8s_openapi::api::core::v1::Node;
use pontoon_cluster::rpc::RpcError;
use pontoon_http::Body;
use pontoon_logs::LogQuery;
use pontoon_logs::cluster::{Found, search};
use pontoon_model::node_state::NodeExt;

use crate::caller::Caller;

/// The most lines in one frame of the response.
const FRAME_LINES_MAX: usize = 256;
/// A node serves few searches, and one lasts until its client has read everything.
const USER_SEARCHES_MAX: usize = 4;

/// Streams the lines as JSON. It needs no quorum.
pub(crate) fn serve(caller: Caller<'_>, query: &str) -> Result<Response<Body>, RpcError> {
    let mut query = LogQuery::parse(query).map_err(RpcError::bad_request)?;
    caller.require_logs(&query.namespace)?;
    let turn = caller.take_turn("searches of logs", USER_SEARCHES_MAX)?;
    let begin = caller.past_begins(&query.namespace);
    query.since = query.since.max(Some(begin).filter(|begin| begin.as_second() > 0));

    // A node that is known to be off is not waited for.
    let (mut alive, mut gaps) = (Vec::new(), Vec::new());
    for node in caller.manager.view.read().list::<Node>(None) {
        let name = node.metadata.name.clone().unwrap_or_default();
        match node.is_recorded_down() {
            true => gaps.push(Found::Gap { node: name, error: "it does not respond".to_owned() }),
            false => alive.push(name),
        }
    }

    let found = stream::iter(gaps).chain(search(&caller.manager.dialer, alive, &query));
    let frames = found.ready_chunks(FRAME_LINES_MAX).map(move |lines| {
        let (mut json, _turn) = (Vec::new(), &turn);
        for line in &lines {
            serde_json::to_writer(&mut json, line)?;
            json.push(b'\n');
        }
        Ok::<_, io::Error>(Frame::data(json.into()))
    });
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    Ok(response)
}
