//! `kubectl logs`: streams the logs from the node to the client.

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Request, Response, StatusCode};
use pontoon_http::percent::encode;
use pontoon_http::{Body, full};
use pontoon_model::resource::PODS;
use pontoon_model::status::Status;
use pontoon_streaming::FeedHandshake;

use crate::body;
use crate::call::ResourceCall;
use crate::options::{GroupKind, invalid_option};
use crate::query::KubeQuery;
use crate::respond;

use super::node_client::{self, NodeResponse};
use super::{container, feed, read, upgrade};

const LOG_OPTIONS: GroupKind = ("", "PodLogOptions");

pub(super) async fn log(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let name = call.target.name();
    let pod = call.objects().get(PODS, call.target.namespace(), name).await?;
    let pod = read::value(&pod)?;
    let query = parameters(&call.query)?;
    let container_name = container::select_container(&pod, name, call.query.get("container"))?;
    let Some(node) = container::node(&pod) else {
        // An unscheduled pod has no logs.
        return Ok(plain_text(full(Bytes::new())));
    };
    container::check_has_logs(&pod, name, &container_name, call.query.flag("previous"))?;
    let namespace = call.target.namespace().unwrap_or_default();
    let uri =
        format!("/logs/{}/{}/{}{query}", encode(namespace), encode(name), encode(&container_name));
    let request = Request::get(uri)
        .header(HOST, "node")
        .body(())
        .map_err(|error| Status::internal(format!("invalid log request: {error}")))?;
    let (response, connection) = node_client::send(&call, node, request).await?;
    if response.status() != StatusCode::OK {
        return Err(node_client::error_status(response, connection).await);
    }
    let stream = NodeResponse::new(&mut call, response, connection);
    if upgrade::is_websocket(&call.headers) {
        let accepted = FeedHandshake::for_log(&call.headers);
        let cancellation = call.cancellation.clone();
        return feed::send(accepted, call.upgrade.take(), cancellation, stream.into_stream());
    }
    Ok(plain_text(body::stream(stream.into_stream())))
}

fn plain_text(body: Body) -> Response<Body> {
    respond::with_type(StatusCode::OK, HeaderValue::from_static("text/plain"), body)
}

/// Validates the parameters and encodes them for the node.
fn parameters(query: &KubeQuery) -> Result<String, Status> {
    let mut pairs = Vec::new();
    for name in ["follow", "previous", "timestamps"] {
        if query.flag(name) {
            pairs.push(format!("{name}=true"));
        }
    }
    for name in ["tailLines", "sinceSeconds", "limitBytes"] {
        if let Some(number) = query.number(name)? {
            pairs.push(format!("{name}={number}"));
        }
    }
    if let Some(stream) = query.get("stream").filter(|stream| *stream != "All") {
        return Err(invalid_option(LOG_OPTIONS, "stream", |errors, at| {
            errors.not_supported(at, stream, &["All"]);
        }));
    }
    for name in ["sinceSeconds", "limitBytes"] {
        if query.number(name)? == Some(0) {
            return Err(invalid_option(LOG_OPTIONS, name, |errors, at| {
                errors.invalid(at, 0, "must be greater than 0");
            }));
        }
    }
    if let Some(since) = query.get("sinceTime") {
        if query.get("sinceSeconds").is_some() {
            return Err(invalid_option(LOG_OPTIONS, "sinceTime", |errors, at| {
                let why = "at most one of `sinceTime` or `sinceSeconds` may be specified";
                errors.forbidden(at, why);
            }));
        }
        let at: jiff::Timestamp = since.parse().map_err(|_| {
            invalid_option(LOG_OPTIONS, "sinceTime", |errors, at| {
                errors.invalid(at, since, "must be a time in RFC 3339");
            })
        })?;
        pairs.push(format!("sinceTime={}", encode(&at.to_string())));
    }
    Ok(if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_parameters_are_forwarded() {
        let query = |text: &str| KubeQuery::parse(text).unwrap();
        let all = "container=c&follow=true&previous=false&tailLines=5&sinceTime=2026-11-23T10%3A00%3A00Z&evil=1";
        assert_eq!(
            parameters(&query(all)).unwrap(),
            "?follow=true&tailLines=5&sinceTime=2026-11-23T10%3A00%3A00Z"
        );
        assert_eq!(parameters(&query("")).unwrap(), "");
        for bad in [
            "tailLines=-1",
            "stream=Stderr",
            "tailLines=x",
            "sinceSeconds=0",
            "limitBytes=0",
            "sinceTime=yesterday",
            "sinceTime=2026-11-23T10:00:00Z&sinceSeconds=5",
        ] {
            assert!(parameters(&query(bad)).is_err(), "{bad}");
        }
    }
}
