//! A connection to a server that has shown that it is Pontoon. Only such a connection can send
//! credentials or a body.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use http::header::{HOST, UPGRADE};
use http::{HeaderMap, Request, Response, Uri};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use pontoon_http::client::http2::{self, Http2Settings, KeepAlive, Sender};
use pontoon_http::{Body, BoxedStream, client, full};
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use serde_json::Value;
use tokio::process::Child;

use super::floor::{self, VERSION_PATH};
use super::kubeconfig::ClusterContext;
use super::login::{ANY_MANAGER, LOGIN_PATH};
use super::route::{CONNECT_TIMEOUT, HTTP1, HTTP2, Route};

/// A few streams that nobody reads do not stall the others. A ping may wait behind an upload.
const SETTINGS: Http2Settings = Http2Settings {
    stream_window: 2 << 20,
    connection_window: 64 << 20,
    keep_alive: Some(KeepAlive {
        ping_after: Duration::from_secs(10),
        ping_timeout: Duration::from_mins(1),
    }),
};

pub(super) struct Connection {
    context: Arc<ClusterContext>,
    pub route: Route,
    /// Whether TLS ends at a manager's API port, so that no proxy can alter the requests.
    pub is_end_to_end: bool,
    authority: String,
    /// `None` for a proxy without HTTP/2, where each request needs a connection.
    sender: Option<Sender>,
    /// Empty until the server has shown that it is Pontoon.
    credentials: HeaderMap,
}

impl Connection {
    /// Connects by a route. `timeout` limits the wait for its port.
    pub(super) async fn establish(
        context: Arc<ClusterContext>,
        route: Route,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let (stream, ssh) = route.dial(&context, &[HTTP2, HTTP1], timeout).await?;
        let session = stream.get_ref().1;
        let is_manager = has_manager_certificate(session);
        let sender = if session.alpn_protocol() == Some(HTTP2) {
            Some(start_http2(Box::new(stream), ssh).await?)
        } else {
            drop(stream);
            None
        };
        let authority = route.url()?.authority().context("`server` has no host")?.to_string();
        let credentials = route.credentials(&context)?;
        let is_end_to_end = is_manager && !matches!(route, Route::Dashboard(_));
        let anonymous = Self {
            context,
            route,
            is_end_to_end,
            authority,
            sender,
            credentials: HeaderMap::new(),
        };

        // A manager is asked, too: TLS 1.3 refuses a client's certificate after the handshake.
        let answer = tokio::time::timeout(CONNECT_TIMEOUT, anonymous.identify()).await;
        let answer = answer.context("the server is not responding")??;
        let version = answer["gitVersion"].as_str().unwrap_or_default();
        ensure!(
            version.contains("+pontoon-") || answer["product"] == "pontoon" || is_manager,
            "the server doesn't look like a Pontoon cluster, so nothing was sent; run `pontoon \
             login USER@SERVER`, or choose another cluster with --context"
        );
        floor::check(&answer)?;

        let connection = Self { credentials, ..anonymous };
        // The dashboard's port only tells its version to a user who is signed in.
        if matches!(connection.route, Route::Dashboard(_)) && !connection.credentials.is_empty() {
            let response = connection.send(Request::get(VERSION_PATH).body(full(""))?).await?;
            floor::check(&floor::read_answer(response).await)?;
        }
        Ok(connection)
    }

    async fn identify(&self) -> anyhow::Result<Value> {
        let path =
            if matches!(self.route, Route::Dashboard(_)) { LOGIN_PATH } else { VERSION_PATH };
        let response = self.send(Request::get(path).body(full(""))?).await?;
        let status = response.status();
        ensure!(!status.is_server_error(), "the server returned {status}");
        Ok(floor::read_answer(response).await)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.as_ref().is_some_and(Sender::is_closed)
    }

    pub(super) async fn send(
        &self,
        mut request: Request<Body>,
    ) -> anyhow::Result<Response<Incoming>> {
        let is_upgrade = request.headers().contains_key(UPGRADE);
        let Some(mut sender) = self.sender.clone().filter(|_| !is_upgrade) else {
            let stream = self.open(request.headers_mut()).await?;
            let (response, connection) = client::send(stream, request).await?;
            connection.detach();
            return Ok(response);
        };

        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let url: Uri = format!("https://{}{path}", self.authority).parse()?;
        *request.uri_mut() = url;
        request.headers_mut().remove(HOST);
        request.headers_mut().extend(self.credentials.clone());
        Ok(sender.send_request(request).await?)
    }

    /// Opens a stream for HTTP/1.1, and adds the headers that its request needs.
    pub(super) async fn open(&self, headers: &mut HeaderMap) -> anyhow::Result<BoxedStream> {
        headers.insert(HOST, self.authority.parse()?);
        headers.extend(self.credentials.clone());

        // Only the API's port nests connections, and only for clients with a certificate.
        let may_nest =
            self.context.certificate.is_some() && !matches!(self.route, Route::Dashboard(_));
        if let Some(mut sender) = self.sender.clone().filter(|_| may_nest) {
            let request = Request::connect(&self.authority).body(full(""))?;
            let response = sender.send_request(request).await?;
            if response.status().is_success() {
                return Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)));
            }
        }

        let (stream, ssh) = self.route.dial(&self.context, &[HTTP1], CONNECT_TIMEOUT).await?;
        if let Some(mut ssh) = ssh {
            tokio::spawn(async move { ssh.wait().await });
        }
        Ok(Box::new(stream))
    }
}

/// Starts HTTP/2, and keeps `ssh` for as long as the connection lasts.
async fn start_http2(stream: BoxedStream, ssh: Option<Child>) -> hyper::Result<Sender> {
    let (sender, driver) = http2::handshake(stream, SETTINGS).await?;
    tokio::spawn(async move {
        // Without an error, responses may still arrive, and ssh ends after the last of them.
        if let (Ok(()), Some(mut ssh)) = (driver.await, ssh) {
            drop(ssh.wait().await);
        }
    });
    Ok(sender)
}

/// Whether the server's verified certificate is a manager's. That is proof enough where anonymous
/// clients may not read the version.
fn has_manager_certificate(session: &rustls::ClientConnection) -> bool {
    let name = ServerName::try_from(ANY_MANAGER).expect("it is a DNS name");
    let certificate = session.peer_certificates().and_then(<[_]>::first);
    certificate
        .and_then(|certificate| ParsedCertificate::try_from(certificate).ok())
        .is_some_and(|certificate| rustls::client::verify_server_name(&certificate, &name).is_ok())
}
