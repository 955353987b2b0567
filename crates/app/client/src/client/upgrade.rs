//! Opens the streams on which a manager builds images and reads projects.

use anyhow::ensure;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use pontoon_http::{Body, BoxedStream, full};
use pontoon_streaming::ByteSocketOffer;

use super::{DaemonClient, error_for_status, request};

const CANNOT_BUILD: &str = "cannot build images because the CLI and daemon versions don't match; \
    upgrade the daemon, or install the matching CLI";

impl DaemonClient {
    /// Opens a stream on which a manager speaks this protocol. It's a WebSocket if a proxy may be
    /// in between, and otherwise a plain upgrade. Also returns the response's headers.
    pub(crate) async fn upgrade(
        &self,
        path: &str,
        protocol: &'static str,
    ) -> anyhow::Result<(BoxedStream, HeaderMap)> {
        if let Some(remote) = &self.remote
            && remote.may_pass_proxy().await?
        {
            return self.open_websocket(path, protocol).await;
        }

        let response = self.send(upgrade_request(path, protocol)?).await?;
        let response = error_for_status(response).await?;
        let headers = response.headers().clone();
        Ok((upgraded(response).await?, headers))
    }

    async fn open_websocket(
        &self,
        path: &str,
        protocol: &str,
    ) -> anyhow::Result<(BoxedStream, HeaderMap)> {
        let mut request = request(Method::GET, path, full(""))?;
        let offer = ByteSocketOffer::new(request.headers_mut(), protocol)?;
        let response = error_for_status(self.send(request).await?).await?;
        ensure!(
            offer.is_accepted(response.headers()),
            "the cluster didn't accept a WebSocket. If it's behind a proxy or CDN, turn on \
             WebSocket support there"
        );
        let headers = response.headers().clone();
        Ok((offer.open(upgraded(response).await?).await, headers))
    }
}

pub(crate) fn upgrade_request(path: &str, protocol: &'static str) -> anyhow::Result<Request<Body>> {
    let mut request = request(Method::POST, path, full(""))?;
    request.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    request.headers_mut().insert(UPGRADE, HeaderValue::from_static(protocol));
    Ok(request)
}

pub(crate) async fn upgraded(response: Response<Incoming>) -> anyhow::Result<BoxedStream> {
    ensure!(response.status() == StatusCode::SWITCHING_PROTOCOLS, CANNOT_BUILD);
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
}
