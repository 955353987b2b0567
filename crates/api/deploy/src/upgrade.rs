//! Turns a request into a stream of another protocol: a WebSocket, which passes CDNs, or a plain
//! upgrade with `POST`.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_cluster::rpc::RpcError;
use pontoon_dialect::ConnectionCancellation;
use pontoon_http::{Body, BoxedStream, full};
use pontoon_streaming::ByteSocketHandshake;
use tokio_util::sync::CancellationToken;

const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves the stream in a task, which ends when the manager stops or the user's access is revoked.
pub(crate) fn accept<T: Send + 'static>(
    request: Request<Body>,
    protocol: &'static str,
    stop: &CancellationToken,
    serve: impl FnOnce(BoxedStream) -> BoxFuture<'static, T> + Send + 'static,
) -> Result<Response<Body>, RpcError> {
    accept_boxed(request, protocol, stop, Box::new(move |stream| serve(stream).map(drop).boxed()))
}

/// Not generic, so that its task is compiled only once.
fn accept_boxed(
    mut request: Request<Body>,
    protocol: &'static str,
    stop: &CancellationToken,
    serve: Box<dyn FnOnce(BoxedStream) -> BoxFuture<'static, ()> + Send>,
) -> Result<Response<Body>, RpcError> {
    let (websocket, response) = negotiate(&request, protocol)?;
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let upgrade = upgrade.ok_or_else(|| no_upgrade(protocol))?;

    let connection = request.extensions_mut().remove::<ConnectionCancellation>();
    let revoked = connection.map_or_else(|| stop.clone(), |connection| connection.0);
    let serving = async move {
        let Ok(Ok(upgraded)) = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await else { return };
        let upgraded: BoxedStream = Box::new(TokioIo::new(upgraded));
        let stream = match websocket {
            Some(websocket) => websocket.open(upgraded).await,
            None => upgraded,
        };
        revoked.run_until_cancelled(serve(stream)).await;
    };
    tokio::spawn(stop.clone().run_until_cancelled_owned(serving));
    Ok(response.map(|()| full("")))
}

/// Returns the response to the request, and the handshake if the request is for a WebSocket.
fn negotiate(
    request: &Request<Body>,
    protocol: &'static str,
) -> Result<(Option<ByteSocketHandshake>, Response<()>), RpcError> {
    let wanted = request.headers().get(UPGRADE).ok_or_else(|| no_upgrade(protocol))?;
    if request.method() == Method::GET {
        let (websocket, response) = ByteSocketHandshake::accept(request.headers(), protocol)
            .map_err(|error| RpcError::bad_request(error.to_string()))?;
        return Ok((Some(websocket), response));
    }
    if request.method() != Method::POST || wanted != protocol {
        return Err(no_upgrade(protocol));
    }

    let mut response = Response::new(());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(protocol));
    Ok((None, response))
}

fn no_upgrade(protocol: &str) -> RpcError {
    RpcError::bad_request(format!(
        "this endpoint requires a WebSocket, or a POST request with the header `Upgrade: \
         {protocol}`. If you connect through a proxy or CDN, turn on WebSocket support there and \
         use the latest client"
    ))
}
