//! Sends a request to an endpoint, and to others while that is safe: always if it has not left the
//! proxy, and otherwise if it is idempotent and its body is at hand.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use http::header::{CONTENT_LENGTH, HOST, TE, TRANSFER_ENCODING};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Uri, Version};
use hyper::body::Body;
use pontoon_routes::table::{Forwarding, Protocol};
use tokio::time::{Instant, sleep, timeout_at};

use crate::body::{Download, RequestBody, UploadState, seconds};
use crate::interim::Recipient;
use crate::pool::{Endpoint, Lease, Upstream};
use crate::refusal::Refusal;
use crate::repeat::Spare;
use crate::target;
use crate::worker::Worker;

/// The time to connect while there are other endpoints to try. That of a dead node does not refuse.
const SHORT_CONNECT: Duration = Duration::from_millis(500);
/// Endpoints that have only just begun to refuse are tried again for this long: a new container may
/// not listen yet.
const STARTING: Duration = Duration::from_secs(3);
const STARTING_PAUSE: Duration = Duration::from_millis(50);
/// How often a request may be sent, and how often a closed connection may hand it back.
const SENDS_MAX: u32 = 3;
const RETURNS_MAX: u32 = 16;
/// Counts the passes of a request through proxies (RFC 8586). Unlike `Via`, it changes no response.
static LOOP: HeaderName = HeaderName::from_static("cdn-loop");
const PASSES_MAX: usize = 4;

/// Where a request goes.
#[derive(Clone, Copy)]
pub(crate) enum Destination<'d> {
    /// A backend of the table.
    Backend(&'d str),
    Server(&'d str, u16),
}

/// The search for an endpoint that accepts a connection.
pub(crate) struct Attempts<'a> {
    worker: &'a Worker,
    destination: Destination<'a>,
    options: &'a Forwarding,
    /// The value of the client's sticky cookie.
    cookie: Option<&'a str>,
    tried: Vec<Rc<Endpoint>>,
    /// When the first connection was begun.
    began: Option<Instant>,
    failure: Option<Refusal>,
    may_hold: bool,
    interim: Recipient<'a>,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(
        worker: &'a Worker,
        destination: Destination<'a>,
        options: &'a Forwarding,
        cookie: Option<&'a str>,
    ) -> Self {
        Self {
            worker,
            destination,
            options,
            cookie,
            tried: Vec::new(),
            began: None,
            failure: None,
            may_hold: false,
            interim: None,
        }
    }

    /// Lets the request wait, once, while the backend sleeps or its only endpoint is being replaced.
    pub(crate) fn holding(self) -> Self {
        Self { may_hold: true, ..self }
    }

    /// Passes interim responses to the recipient.
    pub(crate) fn informing(self, interim: Recipient<'a>) -> Self {
        Self { interim, ..self }
    }

    /// The next endpoint to try, by the newest table, and the backend's protocol.
    pub(crate) async fn next(
        &mut self,
    ) -> Result<(Rc<Upstream>, Rc<Endpoint>, Option<Protocol>), Refusal> {
        loop {
            let (upstream, protocol) = self.upstream().await?;
            let elapsed = self.began.map_or(Duration::ZERO, |began| began.elapsed());
            let is_late = self.began.is_some() && elapsed >= seconds(self.options.connect_timeout);
            if let Some(endpoint) = upstream.choose(self.cookie, &self.tried).filter(|_| !is_late) {
                return Ok((upstream, endpoint, protocol));
            }
            if let Destination::Backend(name) = self.destination
                && upstream.backend.holds_requests
                && std::mem::take(&mut self.may_hold)
            {
                Box::pin(self.worker.wait_for_endpoint(name)).await?;
                self.began = None;
                self.tried.clear();
                continue;
            }
            let is_new = |endpoint: &Rc<Endpoint>| endpoint.failing_for() < STARTING;
            if is_late || elapsed >= STARTING || !upstream.endpoints.iter().any(is_new) {
                return Err(self.failure.take().unwrap_or_else(no_endpoints));
            }
            sleep(STARTING_PAUSE + elapsed / 4).await;
            self.tried.clear();
        }
    }

    async fn upstream(&self) -> Result<(Rc<Upstream>, Option<Protocol>), Refusal> {
        let (served, pool) = (self.worker.served(), &self.worker.pool);
        let resolve = async |name: &str, port| {
            Box::pin(pool.resolve(name, port, &served.table.settings))
                .await
                .map_err(Refusal::bad_gateway)
        };
        let upstream = match self.destination {
            Destination::Backend(name) => {
                pool.backend(name, &served.table).ok_or_else(no_endpoints)?
            }
            Destination::Server(name, port) => resolve(name, port).await?,
        };
        let protocol = self.options.protocol.or(upstream.backend.protocol);
        let (Some((name, port)), Destination::Backend(backend)) =
            (&upstream.backend.external, self.destination)
        else {
            return Ok((upstream, protocol));
        };

        let (found, tenant) = (resolve(name, *port).await?, backend.split('/').next());
        let (settings, tenant) = (&served.table.settings, tenant.unwrap_or_default());
        match found.endpoints.iter().find(|one| !one.may_be_published(tenant, settings)) {
            Some(foreign) => Err(Refusal::bad_gateway(format!(
                "{name} leads to {}, which is in the cluster, but is no Service of the namespace \
                 {tenant}; create the Ingress in the namespace of that Service",
                foreign.text
            ))),
            None => Ok((found, protocol)),
        }
    }

    /// Waits for a connection to an endpoint of `upstream`, and records how that goes.
    pub(crate) async fn connect<T>(
        &mut self,
        upstream: &Upstream,
        endpoint: &Rc<Endpoint>,
        connecting: impl Future<Output = io::Result<T>>,
    ) -> Option<T> {
        let now = Instant::now();
        let mut deadline = *self.began.get_or_insert(now) + seconds(self.options.connect_timeout);
        if self.tried.len() + 1 < upstream.endpoints.len() {
            // Longer each time, since all may be slow.
            let attempt = u32::try_from(self.tried.len() + 1).unwrap_or(1);
            deadline = deadline.min(now + SHORT_CONNECT * attempt);
        }
        let (status, why) = match timeout_at(deadline, connecting).await {
            Ok(Ok(connection)) => {
                endpoint.record(true);
                return Some(connection);
            }
            Ok(Err(error)) => (StatusCode::BAD_GATEWAY, error.to_string()),
            Err(_) => (StatusCode::GATEWAY_TIMEOUT, "timeout".to_owned()),
        };
        endpoint.record(false);
        self.tried.push(endpoint.clone());
        self.failure = Some(Refusal::new(status, format!("connect to {}: {why}", endpoint.text)));
        None
    }
}

fn no_endpoints() -> Refusal {
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the backend has no ready endpoint")
}

/// Sends a request whose URI is a path, and whose header `Host` is set. `default` is the protocol
/// if neither route nor backend name one.
pub(crate) async fn send(
    mut attempts: Attempts<'_>,
    mut request: Request<RequestBody>,
    default: Protocol,
) -> Result<Response<Download>, Refusal> {
    let (worker, options) = (attempts.worker, attempts.options);
    let (upload, mut is_counted) = (request.body().upload_state(), false);
    let (mut sends, mut returns) = (0, 0);
    loop {
        let (upstream, endpoint, protocol) = attempts.next().await?;
        let open_request = upstream.begin_request(&worker.shared);
        let protocol = protocol.unwrap_or(default);
        if upstream.may_loop && !std::mem::replace(&mut is_counted, true) {
            count_pass(&mut request)?;
        }
        // After a failure, the other idle connections may be just as dead.
        let lease = match (sends == 0).then(|| endpoint.reuse(protocol)).flatten() {
            Some(lease) => Some(lease),
            None => {
                let settings = worker.served().table.settings.clone();
                let connecting = Box::pin(endpoint.connect(protocol, &settings, &worker.shared));
                attempts.connect(&upstream, &endpoint, connecting).await
            }
        };
        let Some(mut lease) = lease else { continue };
        frame(&mut request, protocol)?;
        let spare = Spare::of(&request);
        let response = pin!(lease.send(request).ok_or_else(no_endpoints)?);
        let mut error = match wait(response, &mut lease, &attempts, upload.as_deref()).await? {
            Ok(response) => {
                let timeout = seconds(options.read_timeout);
                return Ok(response.map(|incoming| Download {
                    incoming,
                    lease,
                    open_request,
                    upload,
                    timeout,
                    end: None,
                    interruption: None,
                    failure: None,
                }));
            }
            Err(error) => error,
        };
        if let Some((status, reason)) = upload.as_ref().and_then(|upload| upload.fault.get()) {
            return Err(Refusal::new(status, reason));
        }
        let returned = error.take_message();
        *(if returned.is_some() { &mut returns } else { &mut sends }) += 1;
        let is_malformed = error.error().is_parse();
        match returned
            .or_else(|| spare?.into_request(&lease))
            .filter(|_| sends < SENDS_MAX && returns < RETURNS_MAX && !is_malformed)
        {
            Some(again) => request = again,
            None => {
                return Err(Refusal::bad_gateway(format!("{}: {}", endpoint.text, error.error())));
            }
        }
        attempts.began = None;
    }
}

fn count_pass(request: &mut Request<RequestBody>) -> Result<(), Refusal> {
    let passes = request.headers().get_all(&LOOP).iter().flat_map(|value| value.to_str().ok());
    if passes.flat_map(|value| value.matches("pontoon")).count() >= PASSES_MAX {
        return Err(Refusal::new(StatusCode::LOOP_DETECTED, "the backend loops back to the proxy"));
    }
    request.headers_mut().append(&LOOP, HeaderValue::from_static("pontoon"));
    Ok(())
}

/// Puts a request into the form of a protocol. Its length is that of the body itself, whatever the
/// client has said.
fn frame(request: &mut Request<RequestBody>, protocol: Protocol) -> Result<(), Refusal> {
    let is_http2 = matches!(protocol, Protocol::H2c | Protocol::H2);
    let path = |uri: &Uri| uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/"));
    // An earlier attempt had another protocol.
    if let Some(host) = request.uri().authority().and_then(|host| host.as_str().parse().ok()) {
        request.headers_mut().insert(HOST, host);
        *request.uri_mut() = path(request.uri()).into();
    }
    *request.version_mut() = if is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
    let (length, is_empty) = (request.body().size_hint().exact(), request.body().is_end_stream());
    let headers = request.headers_mut();
    let has_length = headers.remove(CONTENT_LENGTH).is_some();
    headers.remove(TRANSFER_ENCODING);
    match length {
        Some(length) if has_length || !is_empty => {
            drop(headers.insert(CONTENT_LENGTH, length.into()))
        }
        // Otherwise hyper would drop the body of a GET.
        None if !is_http2 && !is_empty => {
            drop(headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked")))
        }
        _ => {}
    }
    if !is_http2 {
        headers.remove(TE);
        return Ok(());
    }
    let host = headers.remove(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let scheme = if protocol == Protocol::H2 { Scheme::HTTPS } else { Scheme::HTTP };
    let path = path(target::percent_encoded(request.uri()).as_ref().unwrap_or(request.uri()));
    let uri = host.map(|host| Uri::builder().scheme(scheme).authority(host).path_and_query(path));
    let uri = uri.and_then(|uri| uri.build().ok());
    *request.uri_mut() = uri.ok_or(Refusal::bad_request("the request has no host"))?;
    Ok(())
}

/// Waits for the head of a response as long as the upload goes on.
fn wait<T>(
    mut response: Pin<&mut impl Future<Output = T>>,
    lease: &mut Lease,
    attempts: &Attempts<'_>,
    upload: Option<&UploadState>,
) -> impl Future<Output = Result<T, Refusal>> {
    let options = attempts.options;
    let (read, write) = (seconds(options.read_timeout), seconds(options.send_timeout));
    let mut deadline = Instant::now() + if upload.is_some() { read.min(write) } else { read };

    poll_fn(move |cx| {
        if let Some((responses, send)) = lease.interim().zip(attempts.interim) {
            responses.pass(cx, send);
        }
        if let Poll::Ready(sent) = response.as_mut().poll(cx) {
            lease.stall.end();
            return Poll::Ready(Ok(sent));
        }

        while lease.stall.is_over(cx, || deadline) {
            let now = Instant::now();
            let later = upload.map(|upload| match upload.taken_at.get() {
                // The upload has a timeout of its own for the client.
                None => now + read.min(write),
                Some(at) => at + if upload.is_complete.get() { read } else { write },
            });
            deadline = later.filter(|later| *later > now).ok_or_else(|| {
                let reason = format!("{}: no response in time", lease.endpoint.text);
                Refusal::new(StatusCode::GATEWAY_TIMEOUT, reason)
            })?;
            lease.stall.end();
        }
        Poll::Pending
    })
}
