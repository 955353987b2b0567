//! Asks another server whether a request may pass: as nginx's `auth_request` does, or as Traefik
//! and Caddy do, whose clients get the server's refusal as it is.

use http::header::{
    CACHE_CONTROL, CONTENT_LENGTH, HOST, LOCATION, RETRY_AFTER, SET_COOKIE, WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use pontoon_routes::ingress::own::names::FORWARD_AUTH;
use pontoon_routes::table::{AnswerRelay, ExternalAuth, Forwarding, Protocol};
use tokio::time::timeout;

use super::edits::{edit_request, is_same_name, remove_spellings};
use super::{Routed, set};
use crate::body::{Download, RequestBody, seconds};
use crate::forward::{self, Attempts, Destination};
use crate::hop_by_hop::remove_hop_by_hop;
use crate::refusal::Refusal;

/// The seconds that the server has for its answer.
const TIMEOUT: u32 = 60;
const REFUSED: &str = "the auth server refuses the request";
const WITHHELD: &str = "the auth server refuses the request; its page is withheld, because the \
                        server isn't a Service in the site's namespace";

/// Admits the request if the server answers with a status from 200 to 299.
pub(super) async fn ask(
    auth: &ExternalAuth,
    request: &Routed<'_>,
    headers: &mut HeaderMap,
    added: &mut HeaderMap,
) -> Result<(), Refusal> {
    let answer = send(auth, request, headers).await.map_err(|refusal| failed(&refusal.reason))?;
    let status = answer.status();
    let signs_in = status == StatusCode::UNAUTHORIZED && auth.sign_in.is_some();
    if let Some(relay) = auth.relay.filter(|_| status.as_u16() >= 300 && !signs_in) {
        return Err(relayed(auth, relay, request, answer).await);
    }

    let is_wanted = |cookie: &&HeaderValue| {
        let name = cookie.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default();
        auth.cookies.as_ref().is_none_or(|all| all.iter().any(|one| one.as_bytes() == name))
    };
    for cookie in answer.headers().get_all(SET_COOKIE).iter().filter(is_wanted) {
        added.append(SET_COOKIE, cookie.clone());
    }
    match (status, &auth.sign_in) {
        (status, _) if status.is_success() => {}
        (StatusCode::UNAUTHORIZED, Some(url)) => {
            return Err(Refusal::redirect(302, request.expand(url)));
        }
        (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
            let challenges = answer.headers().get_all(WWW_AUTHENTICATE).iter().cloned();
            let refusal = Refusal::new(status, REFUSED);
            return Err(
                challenges.fold(refusal, |refusal, one| refusal.with_header(WWW_AUTHENTICATE, one))
            );
        }
        (status, _) if status.is_redirection() => {
            return Err(failed(&format!("auth-url passes no {status} on; use {FORWARD_AUTH}")));
        }
        (status, _) => return Err(failed(&format!("the status is {status}"))),
    }
    copy_headers(auth, answer.into_parts().0.headers, headers);
    Ok(())
}

fn failed(why: &str) -> Refusal {
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, format!("the auth server: {why}"))
}

/// Gives the request the server's headers. Clients must not send them, in any spelling that a
/// backend takes for the same.
fn copy_headers(auth: &ExternalAuth, mut answer: HeaderMap, headers: &mut HeaderMap) {
    remove_spellings(headers, |name| is_reserved(auth, name));
    remove_hop_by_hop(&mut answer, |name| name == CONTENT_LENGTH || !is_reserved(auth, name));
    headers.extend(answer);
}

/// Whether only the server may give a request this header.
pub(super) fn is_reserved(auth: &ExternalAuth, name: &str) -> bool {
    let pattern = auth.response_header_pattern.as_ref().filter(|_| name != HOST);
    auth.response_headers.iter().any(|reserved| is_same_name(reserved, name))
        || pattern.is_some_and(|it| it.is_match(name) || it.is_match(&name.replace('_', "-")))
}

/// The server's answer as the response for the client.
async fn relayed(
    auth: &ExternalAuth,
    relay: AnswerRelay,
    request: &Routed<'_>,
    answer: Response<Download>,
) -> Refusal {
    let (mut head, mut download) = answer.into_parts();
    remove_hop_by_hop(&mut head.headers, |name| name == CONTENT_LENGTH);
    // No browser could reach a Service by its name.
    if !relay.keeps_location
        && auth.backend.is_none()
        && let Some(location) = head.headers.get_mut(LOCATION)
        && let Some(absolute) = resolve(&request.expand(&auth.url), location)
    {
        *location = absolute;
    }

    // A backend of the table has passed the border already.
    let settings = request.worker.served().table.settings.clone();
    if auth.backend.is_none()
        && !download.lease.endpoint.may_be_published(request.route.tenant(), &settings)
    {
        return without_page(head.status, &head.headers);
    }

    let body = Limited::new(&mut download.incoming, usize::try_from(relay.max_body).unwrap_or(0));
    let body = match timeout(seconds(TIMEOUT), body.collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) => return failed(&format!("read the answer: {error}")),
        Err(_) => return failed("the answer does not end in time"),
    };
    let refusal = Refusal::answer(head.status, body).because(REFUSED);
    head.headers
        .iter()
        .fold(refusal, |all, (name, value)| all.with_header(name.clone(), value.clone()))
}

/// What a client needs to sign in. Namespaces may share an auth server, but must not publish each
/// other's pages.
fn without_page(status: StatusCode, headers: &HeaderMap) -> Refusal {
    let mut refusal = Refusal::new(status, WITHHELD);
    for name in [CACHE_CONTROL, LOCATION, RETRY_AFTER, SET_COOKIE, WWW_AUTHENTICATE] {
        for value in headers.get_all(&name) {
            refusal = refusal.with_header(name.clone(), value.clone());
        }
    }
    refusal
}

/// The URL to which a relative location leads from `base`; `None` if the location has a host.
fn resolve(base: &str, location: &HeaderValue) -> Option<HeaderValue> {
    let (base, location) = (Uri::try_from(base).ok()?, location.to_str().ok()?);
    let first_segment = location.split(['/', '?', '#']).next()?;
    let path = match location.as_bytes() {
        _ if first_segment.contains(':') => return None,
        [b'/', b'/', ..] => return None,
        [b'/', ..] => "",
        _ if first_segment.is_empty() => base.path(),
        _ => base.path().trim_end_matches(|c| c != '/'),
    };
    HeaderValue::try_from(
        format!("{}://{}{path}{location}", base.scheme()?, base.authority()?).into_bytes(),
    )
    .ok()
}

/// Sends the request's headers to the server, and says what the request is for.
async fn send(
    auth: &ExternalAuth,
    request: &Routed<'_>,
    headers: &HeaderMap,
) -> Result<Response<Download>, Refusal> {
    let invalid = || Refusal::bad_gateway("the URL is invalid");
    let url = Uri::try_from(request.expand(&auth.url)).map_err(|_| invalid())?;
    let server = url.authority().ok_or_else(invalid)?;
    let (protocol, port) = match url.scheme_str() {
        Some("https") => (Protocol::Https, crate::HTTPS_PORT),
        _ => (Protocol::Http, crate::HTTP_PORT),
    };
    let path = url.query().map_or(url.path().to_owned(), |query| format!("{}?{query}", url.path()));
    let method = auth.method.as_deref().unwrap_or(request.method.as_str());
    let question = Request::builder().method(method).uri(path).body(RequestBody::default());
    let mut question = question.map_err(|_| invalid())?;
    *question.headers_mut() = headers.clone();
    question.headers_mut().remove(CONTENT_LENGTH);
    if let Some(only) = &auth.request_headers {
        remove_spellings(question.headers_mut(), |name| {
            !name.starts_with("x-forwarded-")
                && !only.iter().any(|one| one.eq_ignore_ascii_case(name))
        });
    }
    let target = request.path_and_query();
    let authority = request.authority.to_str().unwrap_or_default();
    for (name, value) in [
        (HOST.as_str(), server.as_str()),
        ("x-original-url", &format!("{}://{authority}{target}", request.origin.scheme())),
        // A trusted proxy may pass on what its client has sent.
        ("x-forwarded-host", authority),
        ("x-original-uri", &target),
        ("x-original-method", request.method.as_str()),
        ("x-forwarded-uri", &target),
        ("x-forwarded-method", request.method.as_str()),
        ("x-auth-request-redirect", &request.expand(&auth.redirect)),
    ] {
        set(question.headers_mut(), name, value);
    }
    auth.edits.iter().for_each(|edit| edit_request(edit, request, question.headers_mut()));
    let options = Forwarding {
        protocol: Some(protocol),
        read_timeout: TIMEOUT,
        ..request.route.forwarding.clone()
    };
    let name = server.host().trim_matches(['[', ']']);
    let destination = match &auth.backend {
        Some(backend) => Destination::Backend(backend),
        None => Destination::Server(name, server.port_u16().unwrap_or(port)),
    };
    // The server may sleep with the stack that it guards.
    let attempts = Attempts::new(request.worker, destination, &options, None).holding();
    forward::send(attempts, question, protocol).await
}
