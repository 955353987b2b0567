//! The subresource `proxy` of nodes: what monitoring reads from a kubelet. The rest of a node's API
//! is only for the API server itself.

use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderValue, Request, Response, StatusCode};
use pontoon_http::Body;
use pontoon_model::resource::NODES;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::body;
use crate::call::ResourceCall;
use crate::respond;

use super::node_client::{self, NodeResponse};
use super::proxy::ProxyTarget;
use super::read;

/// The paths that clients may read.
const PATHS: [&str; 8] = [
    "/healthz",
    "/metrics",
    "/metrics/cadvisor",
    "/metrics/probes",
    "/metrics/resource",
    "/metrics/slis",
    "/pods",
    "/stats/summary",
];
/// The port by which clients mean the API of a node, whichever it has.
const KUBELET_PORT: &str = "10250";

pub(super) async fn get(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let path = PATHS.into_iter().find(|path| *path == call.target.proxied_path);
    let path = path.ok_or_else(Status::no_such_path)?;
    let text = call.target.name();
    let target = ProxyTarget::parse(text)
        .ok_or_else(|| Status::bad_request(format!("invalid node request \"{text}\"")))?;
    let node = target.name.to_owned();
    check_port(&read::value(&call.objects().get(NODES, None, &node).await?)?, target.port)?;
    let query =
        if call.query.flag("only_cpu_and_memory") { "?only_cpu_and_memory=true" } else { "" };
    let request = Request::get(format!("{path}{query}"))
        .header(HOST, "node")
        .body(())
        .map_err(|error| Status::internal(format!("invalid request to a node: {error}")))?;
    let (mut response, connection) = node_client::send(&call, &node, request).await?;
    if response.status() != StatusCode::OK {
        return Err(node_client::error_status(response, connection).await);
    }
    let content_type = response.headers_mut().remove(CONTENT_TYPE);
    let content_type = content_type.unwrap_or_else(|| HeaderValue::from_static("text/plain"));
    let stream = NodeResponse::new(&mut call, response, connection).into_stream();
    Ok(respond::with_type(StatusCode::OK, content_type, body::stream(stream)))
}

/// 400 for another port than that of the node's API: its other ports are not proxied.
fn check_port(node: &Value, port: &str) -> Result<(), Status> {
    let own = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
    if port.is_empty() || port == KUBELET_PORT || own.is_some_and(|own| port.parse() == Ok(own)) {
        return Ok(());
    }
    Err(Status::bad_request(format!("port {port} is not that of the node's API; leave it out")))
}
