//! The subresource `proxy`: forwards a request to a pod, or to a pod of a Service. As in
//! Kubernetes, absolute links and redirects in the response are rewritten, so that they lead
//! through the proxy.

mod destination;
mod html;
mod links;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::header::{
    ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONNECTION, CONTENT_ENCODING,
    CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, LOCATION, UPGRADE,
};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::BodyDataStream;
use hyper::body::Incoming;
use pontoon_dial::tls::Trust;
use pontoon_http::client::{self, ResponseConnection};
use pontoon_http::{Body, BoxedStream, full};
use pontoon_model::status::Status;
use tokio_util::sync::CancellationToken;

use crate::body;
use crate::call::ResourceCall;
use crate::content::RequestBody;
use crate::in_flight::InFlightGuard;

pub(super) use destination::ProxyTarget;

use super::upgrade;
use destination::Destination;
use html::Html;
use links::ServerLocations;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// CORS headers would open the API server's own origin to other sites.
const CORS: [HeaderName; 4] = [
    ACCESS_CONTROL_ALLOW_CREDENTIALS,
    ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN,
];
/// Kubernetes' API server sets these two. `X-Forwarded-Host` and `-Proto` are only forwarded;
/// `Host` is the client's.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

pub(super) async fn proxy(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let proxied_path = call.target.proxied_path.clone();
    let proxy_root = call.uri.path().strip_suffix(&proxied_path).unwrap_or_default().to_owned();
    if proxied_path.is_empty() && matches!(call.method, Method::GET | Method::HEAD) {
        // Relative links need the trailing slash.
        return redirect(&proxy_root, call.uri.query());
    }
    let destination = destination::find(&call).await?;
    let host = host(&call);
    let protocol = call.headers.get(UPGRADE).filter(|_| call.upgrade.is_some()).cloned();
    let request = request(&mut call, &proxy_root, &proxied_path, protocol.as_ref())?;
    let failed = |error: &dyn std::fmt::Display| {
        Status::service_unavailable(format!("error trying to reach service: {error}"))
    };
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect(&call, &destination)).await;
    let stream = connected.map_err(|timeout| failed(&timeout))?.map_err(|error| failed(&error))?;
    let cancellation = call.cancellation.clone();
    let result = cancellation.run_until_cancelled(client::send(stream, request)).await;
    let result = result.ok_or_else(|| failed(&"the API server is shutting down"))?;
    let (mut response, connection) = result.map_err(|error| failed(&error))?;
    for name in CORS {
        response.headers_mut().remove(name);
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let switched = upgrade::forward(&mut call, protocol.as_ref(), response, connection);
        return switched.ok_or_else(|| failed(&"unexpected protocol upgrade"));
    }
    let in_flight = call.in_flight.take();
    let links = ServerLocations { proxy_root, hosts: [host, destination.address.to_string()] };
    Ok(client_response(response, links, connection, in_flight, cancellation))
}

async fn connect(call: &ResourceCall, destination: &Destination) -> io::Result<BoxedStream> {
    let stream = call.shared.nodes.connect_pod(destination.address).await?;
    if !destination.uses_tls {
        return Ok(stream);
    }
    // As in Kubernetes, pods' certificates are not verified.
    let host = destination.address.ip().to_string();
    Ok(Box::new(pontoon_dial::tls::connect(stream, &host, Trust::Any, &[]).await?))
}

fn redirect(path: &str, query: Option<&str>) -> Result<Response<Body>, Status> {
    let query = query.map_or_else(String::new, |query| format!("?{query}"));
    let location = HeaderValue::try_from(format!("{path}/{query}").into_bytes())
        .map_err(|error| Status::bad_request(format!("invalid path: {error}")))?;
    let mut response = Response::new(full(Bytes::new()));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

/// The client's `Host`.
fn host(call: &ResourceCall) -> String {
    let authority = call.uri.authority().map(ToString::to_string);
    let header = || call.headers.get(HOST).and_then(|host| host.to_str().ok()).map(str::to_owned);
    authority.or_else(header).unwrap_or_default()
}

/// The request that the pod gets. `protocol` is the one to which the client wants to upgrade.
fn request(
    call: &mut ResourceCall,
    proxy_root: &str,
    proxied_path: &str,
    protocol: Option<&HeaderValue>,
) -> Result<Request<RequestBody>, Status> {
    let path = if proxied_path.is_empty() { "/" } else { proxied_path };
    let query = call.uri.query().map_or_else(String::new, |query| format!("?{query}"));
    let bad_request = |error: &dyn std::fmt::Display| {
        Status::bad_request(format!("the request cannot be forwarded: {error}"))
    };
    let uri = Uri::try_from(format!("{path}{query}")).map_err(|error| bad_request(&error))?;
    let mut headers = call.headers.clone();
    upgrade::remove_hop_by_hop(&mut headers);
    // Compressed responses could not be rewritten.
    headers.remove(ACCEPT_ENCODING);
    let host = HeaderValue::try_from(host(call)).map_err(|error| bad_request(&error))?;
    headers.insert(HOST, host);
    let original_uri = HeaderValue::try_from(format!("{proxy_root}{path}").into_bytes())
        .map_err(|error| bad_request(&error))?;
    headers.insert(FORWARDED_URI, original_uri);
    if let Some(client) = call.client {
        // The client may be a proxy itself, and have sent the addresses before it.
        let earlier = headers.get_all(FORWARDED_FOR).into_iter().filter_map(|h| h.to_str().ok());
        let all: Vec<String> = earlier.map(str::to_owned).chain([client.to_string()]).collect();
        let all = HeaderValue::try_from(all.join(", ")).map_err(|error| bad_request(&error))?;
        headers.insert(FORWARDED_FOR, all);
    }
    if let Some(protocol) = protocol {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol.clone());
    }
    let mut request = Request::new(call.take_body());
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    Ok(request)
}

/// The pod's response, as the client gets it.
fn client_response(
    response: Response<Incoming>,
    links: ServerLocations,
    connection: ResponseConnection,
    in_flight: Option<InFlightGuard>,
    cancellation: CancellationToken,
) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    upgrade::remove_hop_by_hop(&mut parts.headers);
    let location = parts.headers.get(LOCATION).and_then(|location| location.to_str().ok());
    if let Some(location) = location.and_then(|location| links.through_proxy(location))
        && let Ok(location) = HeaderValue::try_from(location)
    {
        parts.headers.insert(LOCATION, location);
    }
    let kind = parts.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let is_html = kind.is_some_and(|kind| kind.trim_start().starts_with("text/html"))
        && !parts.headers.contains_key(CONTENT_ENCODING);
    let html = is_html.then(|| Html::new(links));
    if is_html {
        parts.headers.remove(CONTENT_LENGTH);
    }
    let chunks = BodyDataStream::new(body);
    let proxied =
        ProxiedBody { chunks, html, cancellation, _connection: connection, _in_flight: in_flight };
    Response::from_parts(parts, body::stream(proxied.into_stream()))
}

/// A response that is streamed to the client. Dropping it closes the connection to the pod.
struct ProxiedBody {
    chunks: BodyDataStream<Incoming>,
    /// Rewrites the links of an HTML page; `None` for other content.
    html: Option<Html>,
    cancellation: CancellationToken,
    _connection: ResponseConnection,
    _in_flight: Option<InFlightGuard>,
}

impl ProxiedBody {
    fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send {
        stream::unfold(self, |mut proxied| async move {
            let next = proxied.cancellation.run_until_cancelled(proxied.chunks.next()).await;
            let chunk = match next {
                // An incomplete response must not look complete.
                None => Err(io::Error::other("the API server is shutting down")),
                Some(Some(Ok(chunk))) => Ok(match &mut proxied.html {
                    Some(html) => html.feed(&chunk),
                    None => chunk,
                }),
                Some(Some(Err(error))) => Err(io::Error::other(error)),
                // The end: an incomplete tag is left, unless that was sent already.
                Some(None) => Ok(proxied.html.take()?.finish()),
            };
            Some((chunk, proxied))
        })
    }
}
