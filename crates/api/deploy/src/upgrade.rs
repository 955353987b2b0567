//! Turns a request into a stream of another protocol.

use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use pontoon_cluster::rpc::RpcError;
use pontoon_dialect::ConnectionCancellation;
use pontoon_http::{Body, BoxedStream, full};
use tokio_util::sync::CancellationToken;

const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves the stream in a task, which ends when the manager stops or the user's access is revoked.
pub(crate) fn accept<T: Send + 'static>(
    mut request: Request<Body>,
    protocol: &'static str,
    stop: &CancellationToken,
    serve: impl FnOnce(BoxedStream) -> BoxFuture<'static, T> + Send + 'static,
) -> Result<Response<Body>, RpcError> {
    let is_wanted = request.method() == Method::POST
        && request.headers().get(UPGRADE).is_some_and(|wanted| wanted == protocol);
    let upgrade = request.extensions_mut().remove::<OnUpgrade>().filter(|_| is_wanted);
    let upgrade = upgrade.ok_or_else(|| {
        RpcError::bad_request(format!(
            "this endpoint requires a POST request with the header `Upgrade: {protocol}`"
        ))
    })?;

    let connection = request.extensions_mut().remove::<ConnectionCancellation>();
    let revoked = connection.map_or_else(|| stop.clone(), |connection| connection.0);
    let serving = async move {
        if let Ok(Ok(stream)) = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await {
            revoked.run_until_cancelled(serve(Box::new(TokioIo::new(stream)))).await;
        }
    };
    tokio::spawn(stop.clone().run_until_cancelled_owned(serving));

    let mut response = Response::new(full(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(protocol));
    Ok(response)
}
