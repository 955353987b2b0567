//! A request: finds its route, applies the filters, and passes the backend's response back.

use std::borrow::Cow;
use std::convert::Infallible;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, EXPECT, SERVER, SET_COOKIE, UPGRADE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use hyper::body::Body;
use hyper::upgrade::OnUpgrade;
use pontoon_http::site_check::{self, Echo};
use pontoon_routes::path::RequestPath;
use pontoon_routes::table::{
    Filter, Found, HeaderChanges, Protocol, RequestHead, Route, StickyCookie, WeightedBackend,
    cookie,
};
use tokio::time::{Instant, timeout_at};

use crate::access_log::Exchange;
use crate::body::{self, ClientBody, Content, Download, RequestBody, ResponseBody};
use crate::client::Client;
use crate::counts::CountedRequest;
use crate::filters::{self, Routed};
use crate::forward::{self, Attempts, Destination};
use crate::headers::{self, Origin};
use crate::hop_by_hop::remove_hop_by_hop;
use crate::interim::Recipient;
use crate::mirror;
use crate::refusal::Refusal;
use crate::served::{OF_INGRESSES, Served};
use crate::target;
use crate::tunnel::Upgrade;

/// What filters do to whatever response there is.
#[derive(Default)]
struct Additions<'t> {
    headers: HeaderMap,
    changes: Vec<&'t HeaderChanges>,
    finishing: filters::Finishing<'t>,
}

/// What passes between client and backend before the response.
struct Streams<'r> {
    /// `None` once it is being read.
    body: Option<ClientBody>,
    interim: Recipient<'r>,
}

/// Where a request goes.
struct Choice<'t> {
    route: &'t Route,
    backend: Option<&'t WeightedBackend>,
    /// The value of the client's sticky cookie.
    cookie: Option<String>,
    is_grpc: bool,
}

pub(crate) async fn handle(
    client: Rc<Client>,
    request: Request<ClientBody>,
    interim: Recipient<'_>,
) -> Result<Response<ResponseBody>, Infallible> {
    let served = client.worker.served();
    let mut exchange = Exchange::begin(client.clone(), served.table.settings.access_log);
    let mut counted = client.worker.counts.begin();
    let (head, body) = request.into_parts();
    let (version, awaits_continue) = (head.version, head.headers.contains_key(EXPECT));
    let is_head = head.method == Method::HEAD;
    let (mut streams, mut added) = (Streams { body: Some(body), interim }, Additions::default());
    let result = serve(&served, head, &mut streams, &mut added, &mut exchange, &mut counted);
    let mut response = match result.await {
        Ok(response) => response.map(Content::Proxied),
        Err(mut refusal) => {
            if let Some(body) = streams.body.filter(|_| !awaits_continue) {
                body::discard(body);
            }
            exchange.error = std::mem::take(&mut refusal.reason);
            // With HTTP/2, the body would be sent.
            refusal
                .into_response()
                .map(|body| Content::Own(if is_head { Bytes::new() } else { body }))
        }
    };
    added.finishing.replace_error(&client.worker, &mut response).await;
    filters::add_to_response(&added.headers, response.headers_mut());
    response.headers_mut().entry(SERVER).or_insert(HeaderValue::from_static("pontoon"));
    added.changes.iter().for_each(|changes| filters::change(response.headers_mut(), changes));
    let encoder = added.finishing.finish(&mut response);
    *response.version_mut() = version;
    if served.is_draining && version == Version::HTTP_2 {
        client.activity.close();
    } else if served.is_draining && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    exchange.status = response.status().as_u16();
    exchange.latency = Some(counted.respond(exchange.status));
    Ok(response.map(|content| ResponseBody::new(content, encoder, exchange)))
}

async fn serve<'t>(
    served: &'t Served,
    mut head: Parts,
    streams: &mut Streams<'_>,
    added: &mut Additions<'t>,
    exchange: &mut Exchange,
    counted: &mut CountedRequest,
) -> Result<Response<Download>, Refusal> {
    let (client, table) = (exchange.client.clone(), &served.table);
    let origin = Origin::of(&client, &table.settings, &head.headers);
    let address = match client.address_text.to_str() {
        Ok(text) if origin.address == client.address => Cow::from(text),
        _ => origin.address.to_string().into(),
    };
    exchange.note("client", &address);
    let plain_uri = target::percent_encoded(&head.uri);
    exchange.note_request(&head.method, plain_uri.as_ref().unwrap_or(&head.uri));
    let authority = headers::authority(&head)?;
    let host = headers::host_name(&authority).ok_or(Refusal::bad_request("the host is invalid"))?;
    exchange.note("host", &host);
    let sent_uri = std::mem::take(&mut head.uri);
    let uri = plain_uri.as_ref().unwrap_or(&sent_uri);
    let path = RequestPath::parse(uri.path()).ok_or(Refusal::bad_request("the path is invalid"))?;
    let asked = RequestHead {
        host: &host,
        address: served.own_address(client.local_address),
        port: client.port,
        is_tls: client.is_tls,
        method: &head.method,
        query: uri.query(),
        headers: &head.headers,
    };
    let route = find_route(served, &asked, &path)?;
    exchange.note("ingress", &route.source);
    client.worker.counts.set_route(counted, table, &asked, route);
    counted.claims_https = origin.claims_https(&head.headers);
    echo_check(&head.headers, counted.claims_https.then_some(client.address), &mut added.headers);

    let choice = Choice::of(&client, route, &head);
    added.changes.extend(choice.response_changes());
    let routed = Routed {
        worker: &client.worker,
        route,
        origin,
        port: client.port,
        method: head.method.clone(),
        authority: &authority,
        host: &host,
        path: &path,
        query: uri.query(),
        sent_query: sent_uri.query(),
    };
    let upgrade = headers::upgrade(&head);
    let on_upgrade = upgrade.as_ref().and_then(|_| head.extensions.remove::<OnUpgrade>());
    let as_nginx = route.forwarding.nginx_headers;
    headers::prepare(&mut head.headers, &client, origin, &authority, as_nginx);
    added.finishing = filters::Finishing::of(route, &routed, &head.headers);
    let target =
        filters::apply(&routed, choice.filters(), &mut head.headers, &mut added.headers).await?;
    head.uri = backend_uri(&routed, uri, &sent_uri, target)?;
    if let Some(protocol) = upgrade {
        head.headers.insert(UPGRADE, protocol);
        head.headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    }
    counted.set_path(uri.path());
    let passing = pass_on(&client, &choice, head, streams, counted);
    let mut response = match route.forwarding.time_limit {
        Some(limit) => Box::pin(within(limit, passing)).await?,
        None => passing.await?,
    };
    exchange.endpoint = Some(response.body().lease.endpoint.clone());
    finish(&client, route, &mut response, on_upgrade)?;
    Ok(response)
}

/// Tells a [site check](site_check) that it has reached its route, and through which proxy.
fn echo_check(request: &HeaderMap, untrusted_proxy: Option<IpAddr>, response: &mut HeaderMap) {
    if request.contains_key(&site_check::HEADER) {
        let echo = untrusted_proxy.map_or(Echo::Routed, Echo::UntrustedProxy);
        let value = HeaderValue::try_from(echo.to_string()).expect("an echo is printable ASCII");
        response.insert(&site_check::HEADER, value);
    }
}

/// The path and query for the backend: those that were `sent`, unless the path of `uri` was
/// normalized, or filters have made a `target` of it.
fn backend_uri(
    routed: &Routed<'_>,
    uri: &Uri,
    sent: &Uri,
    target: Option<String>,
) -> Result<Uri, Refusal> {
    let is_same = target.is_none() && routed.path.sent == uri.path();
    let unchanged = sent.path_and_query().filter(|same| is_same && same.as_str().starts_with('/'));
    Ok(Uri::from(match unchanged {
        Some(same) => same.clone(),
        None => PathAndQuery::try_from(target.unwrap_or_else(|| routed.path_and_query()))
            .map_err(|_| Refusal::bad_request("the path is invalid"))?,
    }))
}

/// Limits the time until a response has ended.
async fn within(
    limit: Duration,
    passing: impl Future<Output = Result<Response<Download>, Refusal>>,
) -> Result<Response<Download>, Refusal> {
    let end = Instant::now() + limit;
    let late = |_| Refusal::new(StatusCode::GATEWAY_TIMEOUT, "the route's timeout has passed");
    let mut response = timeout_at(end, passing).await.map_err(late)??;
    response.body_mut().end = Some(end);
    Ok(response)
}

fn find_route<'t>(
    served: &'t Served,
    request: &RequestHead<'_>,
    path: &RequestPath<'_>,
) -> Result<&'t Arc<Route>, Refusal> {
    let (table, host) = (&served.table, request.host);
    if let Some(answer) = table.challenge_answer(request, path) {
        return Err(Refusal::answer(StatusCode::OK, answer));
    }
    let route = match table.find(request, path) {
        Found::Route(route) => route,
        Found::Nothing => return Err(Refusal::new(StatusCode::NOT_FOUND, "no route matches")),
        Found::Ambiguous => return Err(Refusal::bad_request("the path may be that of two routes")),
    };
    // The client has reused a connection for another name, and must connect again.
    if (request.address, request.port) == OF_INGRESSES
        && !served.passthrough.is_empty()
        && table
            .host(host, |host| !host.routes.is_empty())
            .is_some_and(|host| host.passthrough.is_some())
    {
        return Err(Refusal::new(
            StatusCode::MISDIRECTED_REQUEST,
            "the host terminates TLS itself",
        ));
    }
    Ok(route)
}

impl<'t> Choice<'t> {
    fn of(client: &Client, route: &'t Route, head: &Parts) -> Self {
        let sticky = route.forwarding.sticky_cookie.as_deref();
        let cookie = sticky.and_then(|sticky| cookie(&head.headers, &sticky.name));
        let backend = cookie.and_then(|cookie| backend_with(client, route, cookie));
        let backend = backend.or_else(|| choose_backend(route));
        Self { route, backend, cookie: cookie.map(str::to_owned), is_grpc: headers::is_grpc(head) }
    }

    /// Those of the route, and then those of the backend.
    fn filters(&self) -> impl Iterator<Item = &'t Filter> + use<'t> {
        self.route.filters.iter().chain(self.backend.map_or(&[][..], |backend| &backend.filters))
    }

    fn response_changes(&self) -> impl Iterator<Item = &'t HeaderChanges> + use<'t> {
        self.filters().filter_map(|filter| match filter {
            Filter::ResponseHeaders(changes) => Some(&**changes),
            _ => None,
        })
    }
}

/// Sends the request to the chosen backend, and to mirrors.
async fn pass_on(
    client: &Client,
    choice: &Choice<'_>,
    head: Parts,
    streams: &mut Streams<'_>,
    counted: &mut CountedRequest,
) -> Result<Response<Download>, Refusal> {
    let Choice { route, backend, cookie, is_grpc } = choice;
    let Streams { body, interim } = streams;
    let is_get = head.method == Method::GET;
    let request = Request::from_parts(head, RequestBody::read(body, &route.forwarding).await?);
    mirror::send(&client.worker, choice.filters(), &request);
    let sticky = route.forwarding.sticky_cookie.as_deref();
    let backend = backend.map_or("", |backend| &backend.name);
    counted.set_backend(route, backend);
    let backend = filters::fallback(&client.worker, route, backend).unwrap_or(backend);
    let destination = Destination::Backend(backend);
    let attempts = Attempts::new(&client.worker, destination, &route.forwarding, cookie.as_deref());
    let protocol = if *is_grpc { Protocol::H2c } else { Protocol::Http };
    let mut response =
        forward::send(attempts.holding().informing(*interim), request, protocol).await?;
    // Events in response to a POST are a result, which ends, and which no client asks for again.
    if is_get && is_event_stream(&response) {
        response.body_mut().end_at_drain();
    }
    let value = &response.body().lease.endpoint.cookie;
    if let Some(StickyCookie { name, attributes }) =
        sticky.filter(|_| cookie.as_ref() != Some(value))
        && let Ok(cookie) =
            HeaderValue::try_from(format!("{name}={value}{attributes}").into_bytes())
    {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    Ok(response)
}

fn is_event_stream(response: &Response<Download>) -> bool {
    let is_of_events = |kind: &HeaderValue| kind.as_bytes().starts_with(b"text/event-stream");
    response.body().incoming.size_hint().exact().is_none()
        && response.headers().get(CONTENT_TYPE).is_some_and(is_of_events)
}

/// The backend that has the endpoint of a sticky cookie, so that a session stays with a canary.
fn backend_with<'r>(
    client: &Client,
    route: &'r Route,
    cookie: &str,
) -> Option<&'r WeightedBackend> {
    let served = client.worker.served();
    route.backends.iter().find(|backend| {
        let upstream = client.worker.pool.backend(&backend.name, &served.table);
        upstream.is_some_and(|upstream| upstream.endpoints.iter().any(|one| one.cookie == cookie))
    })
}

/// A backend by the weights.
fn choose_backend(route: &Route) -> Option<&WeightedBackend> {
    if let [only] = route.backends.as_slice() {
        return Some(only);
    }
    let total: u64 = route.backends.iter().map(|backend| u64::from(backend.weight)).sum();
    let mut point = rand::random_range(0..total.max(1));
    route.backends.iter().find(|backend| {
        let is_within = point < backend.weight.into();
        point = point.saturating_sub(backend.weight.into());
        is_within
    })
}

/// Makes a backend's response that for the client. Only the status 101 opens a tunnel: after any
/// other, the client's next bytes are a request, and must find their own route.
fn finish(
    client: &Client,
    route: &Route,
    response: &mut Response<Download>,
    on_upgrade: Option<OnUpgrade>,
) -> Result<(), Refusal> {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        remove_hop_by_hop(response.headers_mut(), |_| false);
        return Ok(());
    }
    let on_upgrade =
        on_upgrade.ok_or(Refusal::bad_gateway("the backend switches protocols unasked"))?;
    client.upgrade.replace(Some(Box::new(Upgrade {
        client: on_upgrade,
        endpoint: response.body().lease.endpoint.clone(),
        open_request: response.body_mut().open_request.take(),
        backend: hyper::upgrade::on(response),
        timeout: route.forwarding.read_timeout,
    })));
    Ok(())
}
