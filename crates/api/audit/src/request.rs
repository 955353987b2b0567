//! The audit of HTTP requests to the Kubernetes API, Docker's API and the daemon's socket.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::BodyExt;
use hyper::body::{Frame, Incoming, SizeHint};
use jiff::Timestamp;
use parking_lot::Mutex;
use pontoon_apiserver::AdmissionNotes;
use pontoon_http::{Body, percent};
use pontoon_model::resource;
use pontoon_rbac::UNAUTHENTICATED;
use serde_json::Value;
use uuid::Uuid;

use super::event::{
    self, AuditEvent, AuditStage, AuditedObject, AuditedResponse, AuditedUser, cut, micro_time,
};
use super::extensions::{CreatedName, RequestUser};
use super::{AuditedClient, DOCKER, SOCKET, log_for, logs_reads};

/// Larger bodies are left out, as in Kubernetes.
const BODY_BYTES_MAX: usize = 100 << 10;
/// Reads of the admin API that count as writes.
const SECRET_READS: [&str; 5] = [
    "/pontoon/v1/backups/archive",
    "/pontoon/v1/backups/file",
    "/pontoon/v1/images/save",
    "/pontoon/v1/kubeconfig",
    "/pontoon/v1/store/snapshot",
];

/// The audit of a request. Logs the request when it is dropped, so clients cannot avoid the log by
/// disconnecting. Does nothing for requests that are not logged.
pub struct RequestAudit(Option<Box<AuditedRequest>>);

struct AuditedRequest {
    client: AuditedClient,
    /// The authenticated and the impersonated user, as soon as the Kubernetes API knows them.
    users: RequestUser,
    method: Method,
    uri: Uri,
    user_agent: Option<HeaderValue>,
    object: Option<AuditedObject>,
    /// The verb in the daemon's log; `None` for reads.
    write_verb: Option<&'static str>,
    /// A copy of the body, if the level asks for it.
    body: Option<SharedCopy>,
    id: Uuid,
    received: Timestamp,
    last_stage: AuditStage,
    /// The status of the response, once there is one.
    code: Option<u16>,
    /// What admission has noted, once there is a response.
    notes: AdmissionNotes,
}

impl RequestAudit {
    /// Starts the audit of a request.
    pub fn begin<B>(request: &Request<B>, client: impl FnOnce() -> AuditedClient) -> Self {
        Self::begin_about(request, AuditedObject::of_path, client)
    }

    /// Starts the audit of a request to Docker's API, whose client is root.
    pub fn begin_docker<B>(request: &Request<B>) -> Self {
        let client = || AuditedClient { api: DOCKER, ..AuditedClient::root() };
        Self::begin_about(request, AuditedObject::of_docker_path, client)
    }

    /// `object` finds what the request is about in its path.
    fn begin_about<B>(
        request: &Request<B>,
        object: impl FnOnce(&str) -> Option<AuditedObject>,
        client: impl FnOnce() -> AuditedClient,
    ) -> Self {
        let write_verb = write_verb(request);
        if write_verb.is_none() && !logs_reads() {
            return Self(None);
        }
        let path = request.uri().path();
        let object = object(path);
        // Clients often read versions, health and schemas, which no audit needs.
        if write_verb.is_none() && object.is_none() && !path.starts_with("/pontoon/") {
            return Self(None);
        }
        Self(Some(Box::new(AuditedRequest {
            client: client(),
            users: request.extensions().get::<RequestUser>().cloned().unwrap_or_default(),
            method: request.method().clone(),
            uri: request.uri().clone(),
            user_agent: request.headers().get(header::USER_AGENT).cloned(),
            object,
            write_verb,
            body: None,
            id: Uuid::new_v4(),
            received: Timestamp::now(),
            last_stage: AuditStage::ResponseComplete,
            code: None,
            notes: AdmissionNotes::default(),
        })))
    }

    /// Prepares a request for the Kubernetes API, which says who its users are.
    pub fn attach(&mut self, mut request: Request<Incoming>) -> Request<AuditedBody> {
        let mut copy = None;
        if let Some(audited) = &mut self.0 {
            request.extensions_mut().insert(audited.users.clone());
            let has_body = audited.write_verb.is_some()
                && log_for(false).is_some_and(|log| log.level.includes_objects())
                && audited.object.as_ref().is_some_and(AuditedObject::has_harmless_body);
            copy = has_body.then(SharedCopy::default);
            audited.body.clone_from(&copy);
        }
        request.map(|inner| AuditedBody { inner, copy })
    }

    /// Logs the request with the status of its response. A watch is logged when it begins and when
    /// it ends, an upgraded connection only when it begins.
    pub fn finish(self, response: Response<Body>) -> Response<Body> {
        let Self(Some(mut audited)) = self else { return response };
        audited.code = Some(response.status().as_u16());
        audited.notes = response.extensions().get().cloned().unwrap_or_default();
        if let Some(CreatedName(name)) = response.extensions().get::<CreatedName>()
            && let Some(object) = &mut audited.object
        {
            object.name.clone_from(name);
        }
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            audited.last_stage = AuditStage::ResponseStarted;
            return response;
        }
        let is_long = event::is_long(audited.uri.query().unwrap_or_default())
            || audited.object.as_ref().is_some_and(|object| object.is_watched);
        if !is_long || !response.status().is_success() {
            return response;
        }
        audited.write_event(AuditStage::ResponseStarted);
        response.map(|inner| LongBody { inner, _audited: audited }.boxed_unsync())
    }
}

impl AuditedRequest {
    /// Whether the client is not authenticated. The API refuses such requests, and anybody could
    /// fill the log with them.
    fn is_anonymous(&self) -> bool {
        match self.users.get() {
            Some((user, _)) => user.is_anonymous(),
            None => self.client.groups.iter().any(|group| group == UNAUTHENTICATED),
        }
    }

    /// The client, and the user that it impersonates.
    fn audited_users(&self) -> (AuditedUser<'_>, Option<AuditedUser<'_>>) {
        match self.users.get() {
            Some((user, impersonated)) => {
                // To the API, root on the socket is an administrator like others.
                let is_root = self.client.api == SOCKET;
                let user = if is_root { self.client.audited_user() } else { user.into() };
                (user, impersonated.as_ref().map(AuditedUser::from))
            }
            None => (self.client.audited_user(), None),
        }
    }

    /// The URI. Queries for pods, for Docker's API and for the daemon may have secrets.
    fn logged_uri(&self) -> &str {
        let is_for_api = self.client.api != DOCKER
            && self.object.as_ref().is_some_and(|object| object.subresource != "proxy");
        match self.uri.path_and_query() {
            Some(path_and_query) if is_for_api => path_and_query.as_str(),
            _ => self.uri.path(),
        }
    }

    fn write_event(&self, stage: AuditStage) {
        let Some(log) = log_for(self.write_verb.is_none()) else { return };
        let (user, impersonated_user) = self.audited_users();
        log.write(self.client.api, user.username, || {
            let mut annotations = self.client.annotations();
            annotations
                .extend(self.notes.audit.iter().map(|(key, text)| (key.as_str(), text.into())));
            let body = self.body.as_ref().map(SharedCopy::take).unwrap_or_default();
            if body.is_too_large {
                annotations.insert(event::TRUNCATED, "true".into());
            }
            let request_object = body.object();
            let query = self.uri.query().unwrap_or_default();
            AuditEvent {
                kind: event::KIND,
                api_version: event::API_VERSION,
                level: if request_object.is_some() { event::REQUEST } else { event::METADATA },
                audit_id: self.id,
                stage,
                request_uri: cut(self.logged_uri()).into(),
                verb: event::verb(&self.method, self.object.as_ref(), query),
                user,
                impersonated_user,
                source_ips: self.client.address.map(|address| [address]),
                user_agent: self.user_agent.as_ref().and_then(|a| a.to_str().ok()).map(cut),
                object_ref: self.object.clone(),
                response_status: self.code.map(AuditedResponse::new),
                request_object,
                request_received_timestamp: micro_time(self.received),
                stage_timestamp: micro_time(Timestamp::now()),
                annotations,
            }
        });
    }
}

impl Drop for AuditedRequest {
    fn drop(&mut self) {
        if self.is_anonymous() {
            return;
        }
        if let Some(verb) = self.write_verb {
            // A token may have authenticated the client, and not its certificate.
            if let Some((user, _)) = self.users.get()
                && self.client.api != SOCKET
            {
                self.client.user.clone_from(&user.user);
            }
            self.client.log_write(None, verb, self.uri.path().as_bytes(), self.code);
        }
        self.write_event(self.last_stage);
    }
}

/// The verb of a write in the daemon's log, or `None` for reads. Upgrades, such as exec and
/// port-forward, count as writes, and so do requests for a backup, an administrator's key or join
/// tokens.
fn write_verb<B>(request: &Request<B>) -> Option<&'static str> {
    match *request.method() {
        Method::POST => Some("create"),
        Method::PUT => Some("update"),
        Method::PATCH => Some("patch"),
        Method::DELETE => Some("delete"),
        _ if request.headers().contains_key(header::UPGRADE) => Some("connect"),
        _ if reads_secrets(request.uri().path()) => Some("get"),
        _ => None,
    }
}

/// Whether the response has keys or saved data: one of [`SECRET_READS`], or `/v1.51/swarm` of
/// Docker's API, which has the join tokens.
fn reads_secrets(path: &str) -> bool {
    let is_version = |text: &str| text.chars().all(|c| c == '.' || c.is_ascii_digit());
    let is_prefix = |text: &str| text.is_empty() || text.strip_prefix("/v").is_some_and(is_version);
    // The admin API decodes a path before it finds the route.
    let decoded = path.contains('%').then(|| percent::decode::<String>(path)).flatten();
    SECRET_READS.contains(&decoded.as_deref().unwrap_or(path))
        || path.strip_suffix("/swarm").is_some_and(is_prefix)
}

/// A copy of a request's body, which the audit and the body share.
#[derive(Clone, Default)]
struct SharedCopy(Arc<Mutex<BodyCopy>>);

#[derive(Default)]
struct BodyCopy {
    bytes: Vec<u8>,
    /// Whether the body is larger than [`BODY_BYTES_MAX`]. Then there is no copy.
    is_too_large: bool,
}

impl SharedCopy {
    fn append(&self, data: &[u8]) {
        let mut copy = self.0.lock();
        if copy.bytes.len() + data.len() > BODY_BYTES_MAX {
            *copy = BodyCopy { bytes: Vec::new(), is_too_large: true };
        } else if !copy.is_too_large {
            copy.bytes.extend_from_slice(data);
        }
    }

    fn take(&self) -> BodyCopy {
        std::mem::take(&mut *self.0.lock())
    }
}

impl BodyCopy {
    /// The object in the body, if that is JSON. A Secret that was sent to a wrong path is left out,
    /// also in a list.
    fn object(&self) -> Option<Value> {
        let object: Value = serde_json::from_slice(&self.bytes).ok()?;
        let is_sensitive = |object: &Value| {
            let kind = object["kind"].as_str().unwrap_or_default();
            let kind = kind.strip_suffix("List").unwrap_or(kind);
            resource::ALL.iter().any(|r| r.sensitive && r.kind == kind)
        };
        let mut items = object["items"].as_array().into_iter().flatten();
        let has_secret = is_sensitive(&object) || items.any(is_sensitive);
        (!has_secret).then_some(object)
    }
}

/// The body of a request to the Kubernetes API. The audit log may get a copy.
pub struct AuditedBody {
    inner: Incoming,
    copy: Option<SharedCopy>,
}

impl hyper::body::Body for AuditedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx));
        if let (Some(copy), Some(Ok(frame))) = (&self.copy, &frame)
            && let Some(data) = frame.data_ref()
        {
            copy.append(data);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// The body of a long response, whose end is logged.
struct LongBody {
    inner: Body,
    /// Logs the request when it is dropped.
    _audited: Box<AuditedRequest>,
}

impl hyper::body::Body for LongBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        Pin::new(&mut self.inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_have_no_verb_in_the_daemons_log() {
        let verb = |request: http::request::Builder| write_verb(&request.body(()).unwrap());
        assert_eq!(verb(Request::get("/api/v1/pods")), None);
        assert_eq!(verb(Request::post("/api/v1/namespaces/a/pods")), Some("create"));
        assert_eq!(verb(Request::get("/x/exec").header("upgrade", "websocket")), Some("connect"));
        assert_eq!(verb(Request::get("/pontoon/v1/store/snapshot")), Some("get"));
        assert_eq!(verb(Request::get("/pontoon/v1/store/%73napshot")), Some("get"));
        assert_eq!(verb(Request::get("/v1.51/swarm")), Some("get"));
        assert_eq!(verb(Request::get("/swarm")), Some("get"));
        assert_eq!(verb(Request::get("/v1.51/services/swarm")), None);
    }

    #[test]
    fn dockers_clients_are_root_and_their_queries_are_left_out() {
        let request = Request::post("/v1.51/images/create?fromImage=a").body(()).unwrap();
        let RequestAudit(Some(audited)) = RequestAudit::begin_docker(&request) else {
            panic!("the request changes something")
        };
        let (user, _) = audited.audited_users();
        assert_eq!((audited.client.api, user.username), (DOCKER, "root"));
        assert_eq!(audited.logged_uri(), "/v1.51/images/create");
    }

    #[test]
    fn objects_are_copied_unless_they_are_secret_or_large() {
        let object_in = |parts: &[&str]| {
            let copy = SharedCopy::default();
            parts.iter().for_each(|part| copy.append(part.as_bytes()));
            let copy = copy.take();
            (copy.object(), copy.is_too_large)
        };
        assert_eq!(object_in(&["{\"a\"", ":1}"]), (Some(serde_json::json!({"a": 1})), false));
        for secret in [
            r#"{"kind":"Secret","data":{"a":"b"}}"#,
            r#"{"kind":"SecretList","items":[{"data":{"a":"b"}}]}"#,
            r#"{"kind":"List","items":[{"kind":"Pod"},{"kind":"Secret","data":{"a":"b"}}]}"#,
        ] {
            assert_eq!(object_in(&[secret]), (None, false), "{secret}");
        }
        let large = "x".repeat(BODY_BYTES_MAX);
        assert_eq!(object_in(&["1", &large, "{}"]), (None, true));
        assert_eq!(object_in(&[]), (None, false));
    }
}
