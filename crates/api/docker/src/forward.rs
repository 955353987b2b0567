//! Forwards requests for Docker's API to the node that has the container, with upgraded
//! connections.

use std::io;

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use http::header::{CONNECTION, EXPECT, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::{BodyDataStream, BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_cluster::rpc::RpcError;
use pontoon_docker_types::error::DockerError;
use pontoon_http::Body;
use pontoon_http::client::{self, ResponseConnection};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, split};

use crate::server::DockerServer;

/// The path of forwarded requests in the node API.
pub const PREFIX: &str = "/docker/";

/// Handles a request that a manager has forwarded to this node.
pub async fn receive(server: &DockerServer, mut request: Request<Incoming>) -> Response<Body> {
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    let target = target.strip_prefix(PREFIX).unwrap_or_default();
    let Ok(target) = format!("/{target}").parse::<Uri>() else {
        return RpcError::bad_request("the path is invalid").into_response();
    };
    *request.uri_mut() = target;
    let request = request.map(|body| body.map_err(io::Error::other).boxed_unsync());
    server.handle_forwarded(request).await
}

/// Sends a request from a manager to the Docker API of another node.
///
/// # Errors
/// If the node is unknown or unreachable.
pub async fn send(
    dialer: &NodeDialer,
    node: &str,
    mut request: Request<Body>,
) -> Result<Response<Body>, DockerError> {
    let unreachable = |reason: &dyn std::fmt::Display| {
        DockerError::unavailable(format!("node {node} cannot be reached: {reason}"))
    };
    let stream = dialer.connect(node).await.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => DockerError::not_found(error.to_string()),
        _ => unreachable(&error),
    })?;

    let upgrade = prepare(&mut request)?;
    let sent = client::send(stream, request).await;
    let (response, connection) = sent.map_err(|error| unreachable(&error))?;
    Ok(match (response.status(), upgrade) {
        (StatusCode::SWITCHING_PROTOCOLS, Some(client)) => connect(client, response, connection),
        _ => stream_response(response, connection),
    })
}

/// Changes a client's request into one for the other node. Returns the client's connection, if the
/// client wants to upgrade it.
fn prepare(request: &mut Request<Body>) -> Result<Option<OnUpgrade>, DockerError> {
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let target = format!("{PREFIX}{}", target.trim_start_matches('/'));
    *request.uri_mut() = target.parse::<Uri>().map_err(DockerError::internal)?;
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let headers = request.headers_mut();
    // Remove the headers that only apply to the client's connection.
    for name in [CONNECTION, EXPECT, TRANSFER_ENCODING] {
        headers.remove(name);
    }
    if upgrade.is_some() {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    } else {
        headers.remove(UPGRADE);
    }
    Ok(upgrade)
}

/// Connects the client with the node that has accepted its upgrade, until the node's output ends.
fn connect(
    client: OnUpgrade,
    response: Response<Incoming>,
    connection: ResponseConnection,
) -> Response<Body> {
    let mut answer = Response::new(pontoon_http::full(Bytes::new()));
    *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *answer.headers_mut() = response.headers().clone();
    let copying = async move {
        let _connection = connection;
        let copied = async {
            let node = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
            let client = client.await.map_err(io::Error::other)?;
            relay(TokioIo::new(client), TokioIo::new(node)).await
        };
        if let Err(error) = copied.await {
            tracing::debug!(%error, "a forwarded connection of a Docker client ended");
        }
    };
    tokio::spawn(copying.boxed());
    answer
}

/// Copies in both directions. A node that takes no more input may still have output.
async fn relay(
    client: impl AsyncRead + AsyncWrite,
    node: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let ((mut input, mut to_client), (mut output, mut to_node)) = (split(client), split(node));
    let sending = async {
        drop(copy(&mut input, &mut to_node).await);
        drop(to_node.shutdown().await);
        std::future::pending().await
    };

    tokio::select! {
        copied = copy(&mut output, &mut to_client) => drop(copied?),
        () = sending => {}
    }
    to_client.shutdown().await
}

/// The response of the other node, as it arrives.
fn stream_response(response: Response<Incoming>, connection: ResponseConnection) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    parts.headers.remove(CONNECTION);
    parts.headers.remove(TRANSFER_ENCODING);
    let frames = chunks(BodyDataStream::new(body), connection);
    Response::from_parts(parts, StreamBody::new(frames).boxed_unsync())
}

/// The data of a response. Dropping it closes the connection.
fn chunks(
    data: BodyDataStream<Incoming>,
    connection: ResponseConnection,
) -> impl Stream<Item = io::Result<Frame<Bytes>>> + Send {
    futures::stream::unfold((data, connection), |(mut data, connection)| async move {
        let chunk = data.next().await?;
        Some((chunk.map(Frame::data).map_err(io::Error::other), (data, connection)))
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    #[tokio::test]
    async fn output_arrives_although_the_node_takes_no_more_input() {
        let ((mut client, to_client), (mut node, to_node)) = (duplex(16), duplex(1024));
        node.write_all(&[1; 1024]).await.unwrap();
        drop(node);
        client.write_all(b"unread").await.unwrap();

        let mut output = Vec::new();
        let (relayed, read) =
            tokio::join!(relay(to_client, to_node), client.read_to_end(&mut output));
        assert_eq!((relayed.is_ok(), read.unwrap()), (true, 1024));
    }
}
