//! Consul's API on workers, which have no store: requests are forwarded to a manager, which
//! responds as the agent of that node ([`crate::ConsulServer::serve_forwarded`]).

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Method, Request, Response, header, request};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use pontoon_http::server;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::acl::AclResource;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::forwarded::{API_RESPONSE, CLIENT, IS_OPERATOR, LEAVE, NEEDS_ACLS, RELOAD};
use crate::http_server::{CONNECTION_LIMITS, WebInterface};
use crate::path;
use crate::permission::RouteAcl;
use crate::response::ApiResponse;
use crate::routes;

pub use crate::forwarded::is_api_response;

/// A streamed body.
pub type StreamedBody = UnsyncBoxBody<Bytes, io::Error>;

/// The limit on URL and headers. Managers accept 16 kB by HTTP/2, including headers added here.
const HEAD_MAX: usize = 15 << 10;
/// The overhead that HTTP/2 counts for each header.
const HEADER_OVERHEAD: usize = 32;

/// The connection of a worker to the managers.
pub trait ManagerUpstream: Send + Sync + 'static {
    /// Sends a request to a manager. Fails with a message.
    fn send(
        &self,
        request: Request<StreamedBody>,
    ) -> BoxFuture<'_, Result<Response<StreamedBody>, String>>;

    /// Applies this node's service definition files. Fails with a message.
    fn reload(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Makes this node leave the cluster. Fails with a message.
    fn leave(&self) -> BoxFuture<'_, Result<(), String>>;
}

/// Forwards the requests of a worker's clients. Cheap to clone.
#[derive(Clone)]
pub struct Relay {
    node: Arc<str>,
    upstream: Arc<dyn ManagerUpstream>,
}

impl Relay {
    /// Creates the relay of the worker `node`.
    #[must_use]
    pub fn new(node: &str, upstream: Arc<dyn ManagerUpstream>) -> Relay {
        Relay { node: node.into(), upstream }
    }

    /// Serves a connection until it ends.
    pub async fn serve<T>(self, stream: T, caller: Caller)
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        self.serve_with(stream, caller, |_| None).await;
    }

    /// [`Relay::serve`] with a web interface, which the worker serves itself.
    pub async fn serve_with<T>(self, stream: T, caller: Caller, interface: WebInterface)
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let handler = move |request| self.clone().handle(request, caller.clone(), interface);
        server::serve(stream, CONNECTION_LIMITS, handler).await;
    }

    async fn handle(
        self,
        request: Request<Incoming>,
        caller: Caller,
        interface: WebInterface,
    ) -> Response<StreamedBody> {
        if let Some(file) = interface(&request) {
            return file.map(streamed);
        }
        self.forward(request, &caller)
            .await
            .unwrap_or_else(|error| local_response(ApiResponse::error(&error)))
    }

    async fn forward(
        &self,
        request: Request<Incoming>,
        caller: &Caller,
    ) -> Result<Response<StreamedBody>, ApiError> {
        let (mut head, body) = request.into_parts();
        caller.check_host(&head.headers, &self.node)?;
        if head.method == Method::CONNECT {
            return Err(ApiError::bad_request("this server is not a proxy"));
        }
        if head_size(&head) > HEAD_MAX {
            let message =
                "URL and headers exceed 15 kB, the limit of a worker; managers accept more";
            return Err(ApiError::TooLarge(message.to_owned()));
        }
        let is_operator = writes_to_node(&head) && caller.is_operator();
        head.headers.remove(header::HOST);
        // Clients must not set the headers by which the manager identifies them.
        head.headers.remove(IS_OPERATOR);
        if is_operator {
            head.headers.insert(IS_OPERATOR, HeaderValue::from_static("true"));
        }
        if caller.needs_acls() {
            head.headers.insert(NEEDS_ACLS, HeaderValue::from_static("true"));
        }
        head.headers.remove(CLIENT);
        let address = caller.address().and_then(|address| address.to_string().parse().ok());
        head.headers.extend(address.map(|address| (HeaderName::from_static(CLIENT), address)));
        let body = match head.method {
            Method::PUT | Method::POST => body.map_err(io::Error::other).boxed_unsync(),
            // Other methods have no body.
            _ => {
                head.headers.remove(header::CONTENT_LENGTH);
                Empty::new().map_err(|never| match never {}).boxed_unsync()
            }
        };
        let forwarded = self.upstream.send(Request::from_parts(head, body)).await;
        let mut response = forwarded.map_err(ApiError::Failed)?;
        match response.headers_mut().remove(API_RESPONSE) {
            Some(value) if value == LEAVE => self.upstream.leave().await,
            Some(value) if value == RELOAD => self.upstream.reload().await,
            _ => Ok(()),
        }
        .map_err(ApiError::Failed)?;
        Ok(response)
    }
}

/// The size of a request's head in HTTP/2.
fn head_size(head: &request::Parts) -> usize {
    let header = |(name, value): (&HeaderName, &HeaderValue)| {
        name.as_str().len() + value.len() + HEADER_OVERHEAD
    };
    let uri = head.uri.path_and_query().map_or(0, |path| path.as_str().len());
    uri + head.headers.iter().map(header).sum::<usize>()
}

/// Whether the request writes to an agent or a node. Only for those requests does the worker look
/// up the client's user and tell the manager that it is an operator: root on a worker may change
/// that node, but not the rest of the cluster.
fn writes_to_node(head: &request::Parts) -> bool {
    let path = path::decode(head.uri.path());
    let route_acl = path.and_then(|path| routes::find(&path).map(|(route, _)| route.acl));
    let is_about_node = |acl| match acl {
        RouteAcl::Resources(resources) => resources
            .iter()
            .any(|resource| matches!(resource, AclResource::Agent | AclResource::Node)),
        RouteAcl::Public => false,
    };
    !head.method.is_safe() && route_acl.is_ok_and(is_about_node)
}

/// A response that the worker itself generates.
fn local_response(response: ApiResponse) -> Response<StreamedBody> {
    response.into_response().map(streamed)
}

fn streamed(bytes: Bytes) -> StreamedBody {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}
