//! `POST /containers/{id}/wait`. The response headers are sent before the container exits, because
//! `docker run` starts the container only after it has received them.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_engine::containers::{FoundContainer, WaitCondition, watch_exit};
use pontoon_http::Body;
use serde_json::json;

use crate::server::DockerServer;

/// Waits for the end of a container.
pub(super) async fn wait(
    server: &DockerServer,
    found: &FoundContainer,
    condition: Option<&str>,
) -> DockerResult<Response<Body>> {
    let condition = match condition {
        None | Some("not-running") => WaitCondition::NotRunning,
        Some("next-exit") => WaitCondition::NextExit,
        Some("removed") => WaitCondition::Removed,
        Some(other) => {
            return Err(DockerError::bad_request(format!("invalid condition: \"{other}\"")));
        }
    };
    let exit = watch_exit(&server.engine, found, condition).await?;

    let body = futures::stream::once(async move {
        let text = json!({"StatusCode": exit.await, "Error": null}).to_string();
        Ok(Frame::data(Bytes::from(text + "\n")))
    });
    let mut response = Response::new(StreamBody::new(body).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}
