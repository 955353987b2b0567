//! Handles HTTP requests: routing, authorization, limits, audit and blocking.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use pontoon_http::server::{self, ConnectionLimits};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;

use crate::acl::Secret;
use crate::audit::ConsulAuditEntry;
use crate::call::{ConsulCall, reject_namespaces};
use crate::caller::{Caller, CallerPolicy};
use crate::catalog::blocking;
use crate::error::ApiError;
use crate::forwarded;
use crate::memory_quota::{ConsulResponseBody, MemoryQuota, transfer_timeout};
use crate::options::request_token;
use crate::path;
use crate::permission::{Authorizer, Permission, RouteAcl};
use crate::query::QueryParams;
use crate::response::ApiResponse;
use crate::route::{ConsulRoute, VALUE_MAX};
use crate::routes;
use crate::server::ConsulServer;

/// The limits of clients' connections. Consul serves HTTP/2 with TLS only.
pub(crate) const CONNECTION_LIMITS: ConnectionLimits =
    ConnectionLimits { head_timeout: Duration::from_secs(120), read_buffer: 64 << 10, http2: None };

/// Endpoints whose transactions fail if the ACLs have changed (`transact.rs`). They need not catch
/// up with the leader first.
const CONDITIONAL_ROUTES: [&str; 2] = ["/v1/kv/", "/v1/txn"];

const ANOTHER_SNAPSHOT: &str =
    "this server is saving or restoring another snapshot; try again later";

/// The response to a request for a file of the web interface; `None` for other requests.
pub type WebInterface = fn(&Request<Incoming>) -> Option<Response<Bytes>>;

impl ConsulServer {
    /// Serves a connection until it ends.
    pub async fn serve<T>(self, stream: T, caller: Caller)
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        self.serve_with(stream, caller, |_| None).await;
    }

    /// [`ConsulServer::serve`] with a web interface.
    pub async fn serve_with<T>(self, stream: T, caller: Caller, interface: WebInterface)
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let caller_policy = self.caller_policy(caller);
        let handler = move |request: Request<Incoming>| -> BoxFuture<'static, _> {
            match interface(&request) {
                Some(file) => Box::pin(std::future::ready(file.map(ConsulResponseBody::from))),
                None => self.clone().handle_boxed(request, Arc::clone(&caller_policy)),
            }
        };
        server::serve(stream, CONNECTION_LIMITS, handler).await;
    }

    /// Handles a request that another server of this node has received.
    pub fn serve_request(
        self,
        request: Request<Incoming>,
        caller: Caller,
    ) -> BoxFuture<'static, Response<ConsulResponseBody>> {
        let caller_policy = self.caller_policy(caller);
        self.handle_boxed(request, caller_policy)
    }

    /// [`ConsulServer::handle`] as a boxed future, so that it is compiled in this crate, and not
    /// where connections are served.
    fn handle_boxed(
        self,
        request: Request<Incoming>,
        caller_policy: Arc<CallerPolicy>,
    ) -> BoxFuture<'static, Response<ConsulResponseBody>> {
        Box::pin(self.handle(request, caller_policy))
    }

    /// Handles a request that a worker forwarded ([`crate::relay::Relay`]), as that node's agent.
    /// The caller must have authenticated the node.
    pub async fn serve_forwarded<B>(
        self,
        node: &str,
        mut request: Request<B>,
    ) -> Response<ConsulResponseBody>
    where
        B: http_body::Body<Data = Bytes> + Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let is_operator = request.headers_mut().remove(forwarded::IS_OPERATOR).is_some();
        let address = request.headers_mut().remove(forwarded::CLIENT);
        let address = address.and_then(|address| address.to_str().ok()?.parse().ok());
        let needs_acls = request.headers_mut().remove(forwarded::NEEDS_ACLS).is_some();
        let caller = Caller::forwarded(node, is_operator).at(address).needing_acls(needs_acls);
        let caller_policy = self.caller_policy(caller);
        let mut response = self.handle(request, caller_policy).await;
        forwarded::mark_response(response.headers_mut());
        response
    }

    pub(crate) async fn handle<B>(
        self,
        request: Request<B>,
        caller_policy: Arc<CallerPolicy>,
    ) -> Response<ConsulResponseBody>
    where
        B: http_body::Body<Data = Bytes> + Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let is_read = request.method().is_safe();
        // The clients of each worker share a quota, and so do this server's own, under "".
        let client_node = caller_policy.caller.worker().unwrap_or_default();
        let quota = self.inner.memory_quotas.of(client_node);
        let error_response = |error: ApiError| ApiResponse::error(&error).into_response();
        let mut audit_entry = ConsulAuditEntry::new(Arc::clone(&self.inner.cluster));
        let response = self.dispatch(request, caller_policy, &quota, &mut audit_entry).await;
        let response = response.map_or_else(error_response, ApiResponse::into_response);
        audit_entry.set_status(response.status().as_u16());
        quota.reserve_response(response).unwrap_or_else(|error| {
            let error = match is_read {
                true => error,
                false => ApiError::Failed(format!(
                    "the request succeeded, but its response cannot be sent: {error}"
                )),
            };
            error_response(error).map(ConsulResponseBody::from)
        })
    }

    /// Validates and authorizes a request, receives its body, and passes it to its handler.
    async fn dispatch<B>(
        self,
        request: Request<B>,
        caller_policy: Arc<CallerPolicy>,
        quota: &MemoryQuota,
        audit_entry: &mut ConsulAuditEntry,
    ) -> Result<ApiResponse, ApiError>
    where
        B: http_body::Body<Data = Bytes> + Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let (head, body) = request.into_parts();
        caller_policy.caller.check_host(&head.headers, &self.inner.settings.node)?;
        // A redirect keeps the query string.
        let redirect = |error| match (error, head.uri.query()) {
            (ApiError::Moved(to), Some(query)) => ApiError::Moved(format!("{to}?{query}")),
            (error, _) => error,
        };
        let path = Bytes::from(path::decode(head.uri.path()).map_err(redirect)?);
        if path == "/" {
            return Ok(ApiResponse::text(StatusCode::OK, "Consul Agent".to_owned()));
        }
        let (route, subpath_start) = routes::find(&path).map_err(redirect)?;
        if head.method == Method::OPTIONS {
            return Ok(ApiResponse::allow(&route.allow_header()));
        }
        if !route.methods.contains(&head.method) {
            let method = head.method.to_string();
            return Err(ApiError::Method { method, allow_header: route.allow_header() });
        }
        let query = QueryParams::parse(head.uri.query().unwrap_or(""))?;
        reject_namespaces(&query, &head.headers)?;
        let datacenter = query.text("dc");
        if !datacenter.is_empty() && datacenter != self.inner.settings.datacenter {
            return Err(ApiError::failed("No path to datacenter"));
        }
        audit_entry.begin(route, &head.method, &path, &query, &caller_policy.caller);
        let token = Secret::from(request_token(&query, &head.headers));
        let mut authz = self.resolve_authz(route.acl, &token, &caller_policy).await?;
        audit_entry.set_accessor(authz.accessor());
        // Only snapshots are larger than the largest value. Without permission their body is not
        // received, and the handler rejects the request.
        let is_snapshot = route.body_max > VALUE_MAX;
        let accepts_body = !is_snapshot || authz.allows(Permission::AclWrite);
        let _snapshot_permit =
            if is_snapshot && accepts_body { Some(self.acquire_snapshot_permit()?) } else { None };
        // The memory stays reserved until the request has been handled.
        let (mut received, mut _reservation) = (Bytes::new(), None);
        if accepts_body && matches!(head.method, Method::PUT | Method::POST) {
            (received, _reservation) = receive(body, route, quota).await?;
            audit_entry.add_first_write(&received);
        }
        if head.method != Method::GET && route.acl != RouteAcl::Public {
            // Permissions may have changed while the body was received.
            if !CONDITIONAL_ROUTES.contains(&route.path) {
                self.catch_up().await?;
            }
            authz = self.resolve_authz(route.acl, &token, &caller_policy).await?;
        }
        let subpath = path.slice(subpath_start..);
        let (method, path, body) = (head.method, route.path, received);
        let call = ConsulCall {
            server: self,
            method,
            path,
            subpath,
            query,
            body,
            token,
            authz,
            caller_policy,
        };
        let has_cache_header = routes::has_cache_header(&call);
        let response = run_handler(route, call).await?;
        // Responses are always current, as after a cache miss.
        Ok(if has_cache_header { response.with_header("x-cache", "MISS") } else { response })
    }

    fn acquire_snapshot_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = Arc::clone(&self.inner.snapshot_permits).try_acquire_owned();
        permit.map_err(|_| ApiError::Busy(ANOTHER_SNAPSHOT.to_owned()))
    }
}

/// Runs a handler, and blocks if the client has seen the response already. If the token's
/// permissions have changed in the meantime, the request is handled again, so that the response
/// contains nothing that the client can no longer read.
async fn run_handler(
    route: &'static ConsulRoute,
    call: ConsulCall,
) -> Result<ApiResponse, ApiError> {
    let Some(repeatable) = call.without_blocking() else { return (route.handler)(call).await };
    let options = call.options();
    let mut response = (route.handler)(call).await;
    let version = response.as_ref().ok().and_then(|response| response.version);
    if let Some(seen) = version.filter(|version| !version.is_new) {
        // Memory is released while waiting.
        drop(response);
        response = blocking::wait(route, &repeatable, &options?, seen).await;
    }
    if !repeatable.needs_authz() {
        return response;
    }
    let authz = repeatable
        .server
        .resolve_authz(route.acl, &repeatable.token, &repeatable.caller_policy)
        .await?;
    match authz.is_same(&repeatable.authz) {
        true => response,
        false => (route.handler)(ConsulCall { authz, ..repeatable }).await,
    }
}

/// Receives a body up to its limit, and reserves memory for it.
async fn receive<B>(
    body: B,
    route: &ConsulRoute,
    quota: &MemoryQuota,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), ApiError>
where
    B: http_body::Body<Data = Bytes> + Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let content_length = body.size_hint().lower();
    if content_length > route.body_max as u64 {
        return Err(too_large(route, Some(content_length)));
    }
    let failed =
        |error: Box<dyn std::error::Error + Send + Sync>| match error.is::<LengthLimitError>() {
            true => too_large(route, None),
            false => ApiError::BadRequest(format!("reading the body: {error}")),
        };
    let receiving = Box::pin(async {
        let mut body = pin!(Limited::new(body, route.body_max));
        // Frames are copied, since each may keep a larger buffer alive.
        let (mut bytes, mut reservation) = (BytesMut::new(), None);
        while let Some(frame) = body.frame().await {
            let Ok(part) = frame.map_err(failed)?.into_data() else { continue };
            quota.reserve_request(&mut reservation, bytes.len() + part.len())?;
            bytes.extend_from_slice(&part);
        }
        Ok((bytes.freeze(), reservation))
    });
    let timed_out = |_| ApiError::bad_request("timeout while reading the body");
    tokio::time::timeout(transfer_timeout(route.body_max), receiving).await.map_err(timed_out)?
}

/// The error for a body over the limit. `content_length` is none if it is unknown.
fn too_large(route: &ConsulRoute, content_length: Option<u64>) -> ApiError {
    let max = route.body_max;
    ApiError::TooLarge(match content_length {
        // Consul's message for values.
        Some(bytes) if max == VALUE_MAX => {
            format!("Request body({bytes} bytes) too large, max size: {max} bytes.")
        }
        _ => format!("Request body too large, max size: {max} bytes"),
    })
}
