//! Authorizes requests for aggregated APIs, and passes them on. Bodies are streamed in both
//! directions, and each request has a connection of its own.

use std::io;

use futures::{FutureExt, StreamExt, stream};
use http::header::{
    CONNECTION, CONTENT_SECURITY_POLICY, COOKIE, HOST, HeaderName, LOCATION, SET_COOKIE, UPGRADE,
    X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::BodyDataStream;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use pontoon_dialect::{ClientAddress, ConnectionCancellation};
use pontoon_http::Body;
use pontoon_http::client::{self, ResponseConnection};
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use tokio_util::sync::CancellationToken;

use super::{DEADLINE, ServerContext, address, method_not_allowed, with_deadline};
use crate::aggregated_target::AggregatedTarget;
use crate::aggregation::set_user;
use crate::authorize::{self, AccessDecision, Attributes};
use crate::body;
use crate::content::RequestBody;
use crate::in_flight::{InFlightGuard, RequestClass};
use crate::query::KubeQuery;
use crate::verbs::upgrade::{self, UpgradingClient};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Answers a request. `dispatch` has authorized it if it is for a document.
pub(super) async fn serve(
    shared: &ServerContext,
    identity: &Identity,
    target: &AggregatedTarget,
    request: Request<RequestBody>,
) -> Result<Response<Body>, Status> {
    let query = KubeQuery::parse(request.uri().query().unwrap_or_default())?;
    let verb = target.verb(request.method(), &query);
    let verb = verb.ok_or_else(|| method_not_allowed(request.method()))?;
    let is_long_running = target.is_long_running(verb) || upgrade::is_requested(request.headers());
    let class = if is_long_running { RequestClass::LongRunning } else { RequestClass::Short };
    let in_flight = shared.in_flight.enter(&identity.user, address(&request), class)?;
    if !target.is_document() {
        // Go's servers drop a parameter that has a semicolon, and would list all objects.
        let is_dropped = request.uri().query().is_some_and(|raw| raw.contains(';'));
        let selector = query.get("fieldSelector").filter(|_| !is_dropped).unwrap_or_default();
        check_access(shared, identity, Attributes::of_aggregated(verb, target), selector).await?;
    }
    let forwarding = forward(shared, identity, target, request, in_flight).boxed();
    match class {
        RequestClass::Short => with_deadline(query.deadline(DEADLINE)?, forwarding).await,
        RequestClass::LongRunning => forwarding.await,
    }
}

async fn check_access<'r>(
    shared: &ServerContext,
    identity: &Identity,
    mut attributes: Attributes<'r>,
    selector: &'r str,
) -> Result<(), Status> {
    // A list or watch of one object has its name.
    if matches!(attributes.verb, "list" | "watch") && attributes.name.is_empty() {
        attributes.name = authorize::required_value(selector, "metadata.name").unwrap_or_default();
    }
    match authorize::authorize(shared, identity, &attributes).await {
        AccessDecision::Allowed => Ok(()),
        decision => Err(authorize::denial(identity, &attributes, None, decision.reason())),
    }
}

async fn forward(
    shared: &ServerContext,
    identity: &Identity,
    target: &AggregatedTarget,
    request: Request<RequestBody>,
    in_flight: InFlightGuard,
) -> Result<Response<Body>, Status> {
    let AggregatedTarget { group, version, .. } = target;
    let remotes = shared.aggregator.remotes().await?;
    let remote = remotes.find(group, version).filter(|remote| remote.is_available);
    let checked = remote.map(|remote| remote.checked.clone()).ok_or_else(|| {
        Status::service_unavailable(format!(
            "{group}/{version} is not available: see `kubectl describe apiservice {version}.{group}`"
        ))
    })?;
    // They keep the checks of deleted APIServices running.
    drop(remotes);
    let failed = |why: &dyn std::fmt::Display| {
        checked.check_soon();
        Status::service_unavailable(format!("error trying to reach service: {why}"))
    };
    let (mut parts, body) = request.into_parts();
    let wants_upgrade = upgrade::is_requested(&parts.headers);
    let upgrade = parts.extensions.remove::<OnUpgrade>().filter(|_| wants_upgrade);
    let protocol = parts.headers.get(UPGRADE).filter(|_| upgrade.is_some()).cloned();
    let cancellation = parts.extensions.remove::<ConnectionCancellation>();
    let cancellation = cancellation.map_or_else(|| shared.shutdown.clone(), |own| own.0);
    let request = passed_on(parts, identity, protocol.clone())?.map(|()| body);
    let stream = shared.aggregator.client.connect(&checked.endpoint).await;
    let stream = stream.map_err(|error| failed(&error.message))?;
    let sent = cancellation.run_until_cancelled(client::send(stream, request)).await;
    let sent = sent.ok_or_else(|| failed(&"the API server is shutting down"))?;
    let (response, connection) = sent.map_err(|error| failed(&error))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return for_client(response, (connection, in_flight), cancellation);
    }
    let client = UpgradingClient {
        upgrade,
        in_flight: Some(in_flight),
        cancellation,
        outlives_client: false,
    };
    let switched = client.connect(protocol.as_ref(), response, connection);
    switched.ok_or_else(|| failed(&"unexpected protocol upgrade"))
}

/// The head that the server gets: with the user, and without the client's credentials.
fn passed_on(
    parts: Parts,
    identity: &Identity,
    protocol: Option<HeaderValue>,
) -> Result<Request<()>, Status> {
    let Parts { method, uri, mut headers, extensions, .. } = parts;
    // First, or the client could have the headers with its user removed by naming them.
    upgrade::remove_hop_by_hop(&mut headers);
    // The dashboard's session.
    headers.remove(COOKIE);
    set_user(&mut headers, identity)?;
    let host = uri.authority().and_then(|host| HeaderValue::try_from(host.as_str()).ok());
    headers.entry(HOST).or_insert(host.unwrap_or(HeaderValue::from_static("kubernetes")));
    let client = extensions.get::<ClientAddress>().map(|client| client.0.to_string());
    if let Some(client) = client.and_then(|client| HeaderValue::try_from(client).ok()) {
        headers.append(FORWARDED_FOR, client);
    }
    if let Some(protocol) = protocol {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol);
    }
    let mut request = Request::new(());
    *request.method_mut() = method;
    *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    *request.headers_mut() = headers;
    Ok(request)
}

/// The server's response, as the client gets it. `held` is dropped with it.
fn for_client(
    response: Response<Incoming>,
    held: (ResponseConnection, InFlightGuard),
    cancellation: CancellationToken,
) -> Result<Response<Body>, Status> {
    let (mut parts, body) = response.into_parts();
    // Clients would follow it with their credentials.
    if parts.status.is_redirection() && parts.headers.contains_key(LOCATION) {
        let why = "the backend attempted to redirect this request, which is not permitted";
        return Err(Status { code: 502, reason: String::new(), ..Status::bad_request(why) });
    }
    let headers = &mut parts.headers;
    upgrade::remove_hop_by_hop(headers);
    // In a browser, the server gets no rights at the origin of the API or of the dashboard.
    let cors = headers.keys().filter(|name| name.as_str().starts_with("access-control-"));
    for name in Vec::from_iter(cors.cloned().chain([SET_COOKIE])) {
        headers.remove(name);
    }
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let state = Some((BodyDataStream::new(body), cancellation, held));
    let chunks = stream::unfold(state, |state| async move {
        let (mut chunks, cancellation, held) = state?;
        let Some(next) = cancellation.run_until_cancelled(chunks.next()).await else {
            // An incomplete response must not look complete.
            return Some((Err(io::Error::other("the API server is shutting down")), None));
        };
        Some((next?.map_err(io::Error::other), Some((chunks, cancellation, held))))
    });
    let mut response = Response::new(body::stream(chunks));
    *response.status_mut() = parts.status;
    *response.headers_mut() = parts.headers;
    Ok(response)
}
