//! Handles the requests on the dashboard's port: files for everybody, and for those who are signed
//! in the session, the endpoints and the APIs.

mod command_line;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::SET_COOKIE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited, StreamBody};
use hyper::body::{Body as _, Incoming};
use pontoon_dialect::{WEBHOOKS_PATH, origin};
use pontoon_http::Body;
use pontoon_model::status::Status;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::credentials::random;
use crate::files::{self, DashboardMode};
use crate::forward::{ConsulPermission, Halves, authorize_consul, take_credentials};
use crate::ledger::{Grant, Ledger};
use crate::oidc::{Callback, OidcSignIn, redirect_uri};
use crate::sessions::{Session, Sessions, not_signed_in, now};
use crate::{DashboardUser, Endpoint, Permissions, respond};

const SESSION_PATH: &str = "/ui/session";
const OIDC_PATH: &str = "/ui/oidc";
/// The limits on the body of a request to sign in, and to an [`Endpoint`].
const SIGN_IN_BYTES_MAX: usize = 8 << 10;
const BODY_BYTES_MAX: usize = 4 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The rest of a manager.
pub trait DashboardBackend: Send + Sync + 'static {
    /// Passes on a request that has no session, but a signature.
    fn webhook(
        &self,
        address: Option<IpAddr>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>>;

    /// The permissions of this user.
    fn permissions(&self, grant: &Grant) -> Arc<dyn Permissions>;

    /// Whether the Kubernetes API would pass a request for this path on to a pod or node.
    fn is_proxied(&self, path: &str) -> bool;

    /// Handles and audits a request to the Kubernetes API. `ended` ends connections to pods.
    fn kubernetes(
        &self,
        client: DashboardClient<'_>,
        ended: CancellationToken,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>>;

    /// Handles and audits a request to Consul's API.
    fn consul(
        &self,
        client: DashboardClient<'_>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>>;

    /// Audits a request that reaches neither API.
    fn audit(&self, client: DashboardClient<'_>, request: &OwnRequest<'_>);

    /// The certificate of the CA that signs now, as this manager knows it (PEM).
    fn ca(&self) -> String;

    /// The port of the Kubernetes API.
    fn api_port(&self) -> u16;

    /// The names of the managers that serve the dashboard, and where browsers reach them.
    fn managers(&self, ledger: &Ledger) -> Vec<(String, SocketAddr)>;
}

/// Who sends a request.
#[derive(Clone, Copy)]
pub struct DashboardClient<'c> {
    pub grant: &'c Grant,
    pub address: Option<IpAddr>,
}

/// A request to which the dashboard's server has responded itself.
pub struct OwnRequest<'r> {
    pub method: &'r Method,
    pub path: &'r str,
    pub code: u16,
    pub is_read: bool,
}

/// A connection to the dashboard's port.
pub struct DashboardConnection {
    pub address: Option<IpAddr>,
    /// Called for each request with a session.
    pub on_signed_in: Box<dyn Fn() + Send + Sync>,
}

/// The server of the dashboard's port.
pub struct DashboardServer {
    sessions: Arc<Sessions>,
    oidc: Arc<OidcSignIn>,
    backend: Arc<dyn DashboardBackend>,
    endpoints: Vec<Arc<dyn Endpoint>>,
    /// Has the cluster's id, since tunnels to several clusters share the cookies of `localhost`.
    cookie_name: String,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum SignIn {
    Link { once: String },
    Issuer(Callback),
}

/// The link that signs in with this secret at `HOST[:PORT]`. A fragment reaches no log or proxy.
pub fn link(authority: impl std::fmt::Display, once: &str) -> String {
    format!("https://{authority}/ui/#once={once}")
}

impl DashboardServer {
    /// The server of a manager in the cluster with this id.
    pub fn new(
        cluster: &str,
        sessions: Arc<Sessions>,
        oidc: Arc<OidcSignIn>,
        backend: Arc<dyn DashboardBackend>,
        endpoints: Vec<Arc<dyn Endpoint>>,
    ) -> Arc<Self> {
        let id: String = cluster.chars().filter(char::is_ascii_alphanumeric).take(32).collect();
        let cookie_name = format!("__Host-pontoon-{id}");
        Arc::new(Self { sessions, oidc, backend, endpoints, cookie_name })
    }

    /// Handles a request. The future is boxed, so that it is compiled in this crate.
    pub fn handle(
        self: Arc<Self>,
        connection: Arc<DashboardConnection>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let (method, path) = (request.method(), request.uri().path());
            if let Some(file) =
                files::serve(DashboardMode::Cluster, method, path, request.headers())
            {
                return file.map(pontoon_http::full);
            }
            let response = match path.starts_with(WEBHOOKS_PATH) {
                true => Ok(self.backend.webhook(connection.address, request).await),
                false => self.authenticate(&connection, request).await,
            };
            let mut response = response.unwrap_or_else(|status| respond::status(&status));
            files::sandbox(response.headers_mut());
            response
        })
    }

    /// Handles a request for as long as its session lasts.
    async fn authenticate(
        &self,
        connection: &DashboardConnection,
        mut request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        origin::check(&request)?;
        if request.uri().path() == OIDC_PATH {
            let (method, back) = (request.method().clone(), redirect_uri(&request));
            let body = match method {
                Method::GET => self.oidc.describe().await?,
                Method::POST => self.oidc.begin(&back).await?,
                _ => return Err(respond::method_not_allowed(&method, OIDC_PATH)),
            };
            return Ok(respond::json(body.to_string()));
        }
        if request.uri().path() == command_line::LOGIN_PATH {
            return self.serve_login(connection, request).await;
        }
        let is_for_session = request.uri().path() == SESSION_PATH;
        if is_for_session && request.method() == Method::POST {
            return self.sign_in(connection, request).await;
        }
        let Halves { cookies, key } = take_credentials(request.headers_mut(), &self.cookie_name);
        let session = self.sessions.authenticate(&cookies, key.as_deref()).await?;
        (connection.on_signed_in)();
        let client = DashboardClient { grant: &session.record.grant, address: connection.address };
        if is_for_session {
            return match *request.method() {
                Method::GET => Ok(respond::json(self.describe(&session).to_string())),
                Method::DELETE => Ok(self.sign_out(client, &session).await),
                _ => Err(respond::method_not_allowed(request.method(), SESSION_PATH)),
            };
        }
        let routing = self.route(client, &session.ended, request);
        let response = session.ended.run_until_cancelled(routing).await;
        let response = response.ok_or_else(|| self.interruption())?;
        Ok(response.map(|body| until(session.ended, body)))
    }

    /// The error for a request that was cancelled. 401 makes the dashboard forget its key.
    fn interruption(&self) -> Status {
        match self.sessions.is_stopping() {
            true => Status::service_unavailable("this manager is stopping"),
            false => not_signed_in(),
        }
    }

    async fn route(
        &self,
        client: DashboardClient<'_>,
        ended: &CancellationToken,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let (path, user) = (uri.path(), &client.grant.user);
        let endpoint = self.endpoints.iter().find(|endpoint| endpoint.paths().contains(&path));
        let result = match (path.split('/').nth(1), endpoint) {
            (_, Some(endpoint)) => {
                let user = DashboardUser {
                    name: user.as_str().into(),
                    permissions: self.backend.permissions(client.grant),
                };
                call(Arc::clone(endpoint), user, request).await
            }
            (Some("api" | "apis"), _) if self.backend.is_proxied(path) => Err(respond::forbidden(
                "the dashboard port does not serve the subresource proxy, because proxied content \
                 could impersonate the dashboard; use the Kubernetes API port",
            )),
            (Some("api" | "apis" | "pontoon" | "logins" | "builds" | "tasks" | "version"), _) => {
                return self.backend.kubernetes(client, ended.clone(), request).await;
            }
            (Some("v1"), _) => {
                match authorize_consul(
                    user,
                    &*self.backend.permissions(client.grant),
                    &method,
                    path,
                ) {
                    Ok(()) => return self.backend.consul(client, request).await,
                    Err(denial) => Err(denial),
                }
            }
            _ => Err(Status::no_such_path()),
        };
        let response = result.unwrap_or_else(|status| respond::status(&status));
        let (code, is_read) = (response.status().as_u16(), endpoint.is_some() || method.is_safe());
        // The rest of such a path may be a token.
        let path = if path.starts_with("/v1/acl/") { "/v1/acl/" } else { path };
        self.backend.audit(client, &OwnRequest { method: &method, path, code, is_read });
        response
    }

    async fn sign_in(
        &self,
        connection: &DashboardConnection,
        mut request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        let back = redirect_uri(&request);
        let former = take_credentials(request.headers_mut(), &self.cookie_name);
        let body = read(request.into_body(), SIGN_IN_BYTES_MAX).await?;
        let usage = "the body must be {\"once\": SECRET}, or have a code, a state and a verifier";
        let session = match serde_json::from_slice(&body).map_err(|_| Status::bad_request(usage))? {
            SignIn::Link { once } => self.sessions.sign_in(&once).await?,
            SignIn::Issuer(callback) => {
                self.oidc.finish(&self.sessions, &callback, &back, connection.address).await?
            }
        };
        (connection.on_signed_in)();
        self.end_replaced(connection, &former, &session).await;
        let mut response = respond::json(self.describe(&session).to_string());
        let cookie = session.ledger.cookie(&session.id);
        self.set_cookie(&mut response, &cookie, session.record.ends - now());
        let client = DashboardClient { grant: &session.record.grant, address: connection.address };
        self.audit_session(client, &Method::POST, &response);
        Ok(response)
    }

    /// Ends the session that the browser had before it signed in, since its user can no longer sign
    /// out of it. A ticket continues the same session.
    async fn end_replaced(&self, connection: &DashboardConnection, former: &Halves, new: &Session) {
        let found = self.sessions.authenticate(&former.cookies, former.key.as_deref()).await;
        if let Some(former) = found.ok().filter(|former| former.id != new.id) {
            let client =
                DashboardClient { grant: &former.record.grant, address: connection.address };
            self.sign_out(client, &former).await;
        }
    }

    /// Responds with 202 if the other managers learn of it only when there is a quorum again.
    async fn sign_out(&self, client: DashboardClient<'_>, session: &Session) -> Response<Body> {
        let mut response = respond::json("{}");
        if !self.sessions.sign_out(&session.id).await {
            *response.status_mut() = StatusCode::ACCEPTED;
        }
        self.set_cookie(&mut response, "", 0);
        self.audit_session(client, &Method::DELETE, &response);
        response
    }

    fn audit_session(
        &self,
        client: DashboardClient<'_>,
        method: &Method,
        response: &Response<Body>,
    ) {
        let code = response.status().as_u16();
        self.backend
            .audit(client, &OwnRequest { method, path: SESSION_PATH, code, is_read: false });
    }

    fn set_cookie(&self, response: &mut Response<Body>, value: &str, seconds: i64) {
        let cookie = format!(
            "{}={value}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Strict",
            self.cookie_name
        );
        let cookie = HeaderValue::try_from(cookie).expect("it has only printable ASCII");
        response.headers_mut().insert(SET_COOKIE, cookie);
    }

    /// The `Session` of `types.js`, with a new key and new tickets.
    fn describe(&self, session: &Session) -> Value {
        let (Session { id, record, ledger, .. }, now) = (session, now());
        let (key, expires) = ledger.key(id, record, now);
        let mut managers = self.backend.managers(ledger);
        managers.retain(|(name, _)| name != self.sessions.manager());
        let others = managers.iter().map(|(name, address)| {
            json!({"name": name, "url": link(address, &ledger.ticket(id, name, &random(), now))})
        });
        let permissions = self.backend.permissions(&record.grant);
        json!({
            "user": record.grant.user,
            "groups": record.grant.groups,
            "expires": expires,
            "key": key,
            "manager": self.sessions.manager(),
            "others": others.collect::<Vec<_>>(),
            "consul": {
                "read": ConsulPermission::ReadCatalog.is_granted(&*permissions),
                "readKeys": ConsulPermission::ReadKeys.is_granted(&*permissions),
                "writeKeys": ConsulPermission::WriteKeys.is_granted(&*permissions),
            },
        })
    }
}

async fn call(
    endpoint: Arc<dyn Endpoint>,
    user: DashboardUser,
    request: Request<Incoming>,
) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let request = Request::from_parts(head, read(body, BODY_BYTES_MAX).await?);
    pontoon_http::in_own_task(Box::pin(async move { endpoint.handle(user, request).await })).await
}

async fn read(body: Incoming, max: usize) -> Result<Bytes, Status> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, max).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(Status::too_large(format!("the body has more than {max} bytes")))
        }
        Ok(Err(error)) => Err(Status::bad_request(format!("read the body: {error}"))),
        Err(_) => Err(Status::timeout("the body of the request did not arrive")),
    }
}

/// Fails a stream when `ended` is cancelled. A task holds the stream, so that it is dropped then
/// even if the client has stopped reading.
fn until(ended: CancellationToken, mut body: Body) -> Body {
    if body.size_hint().exact().is_some() {
        return body;
    }
    // `None` follows the last frame.
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(ended.run_until_cancelled_owned(async move {
        while let Ok(slot) = sender.reserve().await {
            let frame = tokio::select! {
                frame = body.frame() => frame,
                () = sender.closed() => return,
            };
            let is_last = frame.is_none();
            slot.send(frame);
            if is_last {
                return;
            }
        }
    }));
    let frames = futures::stream::unfold(Some(receiver), |receiver| async move {
        let mut receiver = receiver?;
        match receiver.recv().await {
            Some(frame) => Some((frame?, Some(receiver))),
            None => Some((Err(io::Error::other("the session has ended")), None)),
        }
    });
    Body::new(StreamBody::new(frames))
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use hyper::body::Frame;

    use super::*;

    fn stream(chunks: impl futures::Stream<Item = &'static str> + Send + 'static) -> Body {
        Body::new(StreamBody::new(chunks.map(|chunk| Ok(Frame::data(Bytes::from(chunk))))))
    }

    #[tokio::test]
    async fn a_stream_passes_whole_while_its_session_lasts() {
        let body = until(CancellationToken::new(), stream(futures::stream::iter(["a", "b"])));
        assert_eq!(body.collect().await.unwrap().to_bytes(), "ab");
    }

    #[tokio::test]
    async fn the_end_of_a_session_drops_a_stream_that_nobody_reads_and_fails_it() {
        let (ended, dropped) = (CancellationToken::new(), CancellationToken::new());
        let guard = dropped.clone().drop_guard();
        let chunks = futures::stream::unfold(guard, |guard| async { Some(("a", guard)) });
        let body = until(ended.clone(), stream(chunks));
        ended.cancel();
        dropped.cancelled().await;
        assert!(body.collect().await.is_err());
    }
}
