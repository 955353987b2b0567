//! The headers that a proxy must check, remove and add.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use http::header::{CONNECTION, CONTENT_TYPE, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Version};
use pontoon_routes::table::ProxySettings;

use crate::client::Client;
use crate::hop_by_hop::{list, remove_hop_by_hop};
use crate::refusal::Refusal;

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
static ORIGINAL_FOR: HeaderName = HeaderName::from_static("x-original-forwarded-for");
static ORIGINAL_HOST: HeaderName = HeaderName::from_static("x-original-forwarded-host");
static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The client of a request, as far as trusted proxies tell.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub address: IpAddr,
    pub is_https: bool,
    /// Whether the peer is a trusted proxy.
    is_relayed: bool,
}

impl Origin {
    pub(crate) fn of(client: &Client, settings: &ProxySettings, headers: &HeaderMap) -> Self {
        let (mut address, mut is_https) = (client.address, client.is_tls);
        let is_relayed = is_trusted(settings, address);
        if is_relayed {
            // Each proxy appends its peer, so what is left of an untrusted one may be forged.
            for hop in list(headers, &FORWARDED_FOR).rev() {
                let parsed = hop.parse().or_else(|_| hop.parse::<SocketAddr>().map(|hop| hop.ip()));
                let Some(parsed) = parsed.ok().filter(|_| is_trusted(settings, address)) else {
                    break;
                };
                address = parsed.to_canonical();
            }
            let scheme = list(headers, &FORWARDED_PROTO).next();
            is_https = scheme.map_or(is_https, |scheme| ["https", "wss"].contains(&scheme));
        }
        Self { address, is_https, is_relayed }
    }

    /// Whether an untrusted peer says, over plain HTTP, that its client used HTTPS. Anybody can say
    /// that, so it's only a hint for finding redirect loops.
    pub(crate) fn claims_https(self, headers: &HeaderMap) -> bool {
        !self.is_https
            && !self.is_relayed
            && list(headers, &FORWARDED_PROTO).next() == Some("https")
    }

    pub(crate) fn scheme(self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }
}

pub(crate) fn is_trusted(settings: &ProxySettings, peer: IpAddr) -> bool {
    settings.trusted_proxies.iter().any(|range| range.contains(&peer))
}

pub(crate) fn address_value(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an address is a header's value")
}

/// The host and port that a request is for. Refuses a request that two servers could read in
/// different ways.
pub(crate) fn authority(head: &Parts) -> Result<HeaderValue, Refusal> {
    if head.method == Method::CONNECT {
        return Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "the proxy opens no tunnels"));
    }
    let mut codings = list(&head.headers, &TRANSFER_ENCODING);
    if codings.next().is_some_and(|coding| !coding.eq_ignore_ascii_case("chunked"))
        || codings.next().is_some()
    {
        return Err(Refusal::new(StatusCode::NOT_IMPLEMENTED, "a transfer coding is not chunked"));
    }
    let mut hosts = head.headers.get_all(HOST).iter();
    match (head.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => Err(Refusal::bad_request("the request has two hosts")),
        (Some(authority), ..) => HeaderValue::from_str(authority.as_str())
            .map_err(|_| Refusal::bad_request("the host is invalid")),
        (None, Some(host), _) => Ok(host.clone()),
        (None, None, _) if head.version == Version::HTTP_10 => Ok(HeaderValue::from_static("")),
        (None, None, _) => Err(Refusal::bad_request("the request has no host")),
    }
}

/// The name in an authority: in lower case, without a port or a final dot.
pub(crate) fn host_name(authority: &HeaderValue) -> Option<Cow<'_, str>> {
    let text = authority.to_str().ok()?;
    let name_end = match text.strip_prefix('[') {
        Some(rest) => {
            rest.split_once(']')?.0.parse::<std::net::Ipv6Addr>().ok().and(text.find(']'))? + 1
        }
        None => {
            text.bytes().take_while(|b| b.is_ascii_alphanumeric() || b"-._".contains(b)).count()
        }
    };
    let (name, port) = text.split_at(name_end);
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_port) {
        return None;
    }
    let name = name.strip_suffix('.').unwrap_or(name);
    Some(match name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => name.to_ascii_lowercase().into(),
        false => name.into(),
    })
}

/// The protocol to which a request asks to switch. Never HTTP/2, whose requests would pass no
/// route.
pub(crate) fn upgrade(head: &Parts) -> Option<HeaderValue> {
    let protocol = head.headers.get(UPGRADE).filter(|_| head.version == Version::HTTP_11)?;
    let name = protocol.to_str().ok()?.to_ascii_lowercase();
    let is_asked =
        list(&head.headers, &CONNECTION).any(|item| item.eq_ignore_ascii_case("upgrade"));
    (is_asked && !name.contains("h2") && !name.contains("http/") && !name.contains("tls/"))
        .then(|| protocol.clone())
}

/// Whether a connection with HTTP/1 is sure to close after the response to this request.
pub(crate) fn is_last_request<B>(request: &Request<B>) -> bool {
    let closes = match request.headers().get(CONNECTION) {
        Some(value) => value.as_bytes().eq_ignore_ascii_case(b"close"),
        None => request.version() == Version::HTTP_10,
    };
    closes && !request.headers().contains_key(UPGRADE)
}

pub(crate) fn is_grpc(head: &Parts) -> bool {
    let is_grpc = |kind: &HeaderValue| {
        let rest = kind.as_bytes().strip_prefix(b"application/grpc");
        rest.is_some_and(|rest| !rest.starts_with(b"-web"))
    };
    head.version == Version::HTTP_2 && head.headers.get(CONTENT_TYPE).is_some_and(is_grpc)
}

/// Whether applications believe a header because they take it for a proxy's. CGI and its heirs read
/// `_` as `-`.
fn is_forwarding(name: &str) -> bool {
    if name.contains('_') {
        return is_forwarding(&name.replace('_', "-"));
    }
    ["x-forwarded-", "x-original-forwarded-", "ssl-client-"].iter().any(|one| name.starts_with(one))
        || matches!(
            name,
            "forwarded" | "x-real-ip" | "x-original-url" | "x-rewrite-url" | "x-scheme"
        )
}

/// Makes a client's headers those for a backend.
pub(crate) fn prepare(
    headers: &mut HeaderMap,
    client: &Client,
    origin: Origin,
    authority: &HeaderValue,
    as_nginx: bool,
) {
    let takes_trailers = list(headers, &TE).any(|item| item == "trailers");
    let originals = as_nginx.then(|| originals(headers));
    remove_hop_by_hop(headers, |name| {
        // Programs would read `Proxy` from the variable HTTP_PROXY. The proxy answers `Expect`.
        matches!(name, "proxy" | "expect" | "proxy-authorization")
            || (is_forwarding(name) && (!origin.is_relayed || name.contains('_')))
            || (as_nginx && name.contains('_'))
    });
    headers.reserve(6);
    headers.insert(HOST, authority.clone());
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    // HTTP/2 sends each cookie in a header of its own.
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        join(headers, &COOKIE, b"; ");
    }
    let scheme = HeaderValue::from_static(origin.scheme());
    let port = match (client.port, origin.is_https) {
        (crate::HTTP_PORT | crate::HTTPS_PORT, true) => HeaderValue::from_static("443"),
        (crate::HTTP_PORT, _) => HeaderValue::from_static("80"),
        (port, _) => port.into(),
    };
    headers.append(&FORWARDED_FOR, client.address_text.clone());
    if origin.is_relayed {
        join(headers, &FORWARDED_FOR, b", ");
    }
    let real =
        if origin.is_relayed { address_value(origin.address) } else { client.address_text.clone() };
    headers.insert(&REAL_IP, real);
    headers.entry(&FORWARDED_HOST).or_insert_with(|| authority.clone());
    headers.entry(&FORWARDED_PORT).or_insert(port);
    if let Some(originals) = originals {
        for (name, value) in originals {
            match value {
                Some(value) => headers.insert(name, value),
                None => headers.remove(name),
            };
        }
        let id = || HeaderValue::try_from(format!("{:032x}", rand::random::<u128>()));
        headers.entry("x-request-id").or_insert_with(|| id().expect("digits are a header's value"));
        headers.insert("x-forwarded-scheme", scheme.clone());
        headers.insert("x-scheme", scheme.clone());
    }
    headers.insert(&FORWARDED_PROTO, scheme);
}

/// The headers in which ingress-nginx repeats what the client has claimed, with their values.
fn originals(headers: &HeaderMap) -> [(&'static HeaderName, Option<HeaderValue>); 2] {
    [(&ORIGINAL_FOR, &FORWARDED_FOR), (&ORIGINAL_HOST, &FORWARDED_HOST)].map(|(original, name)| {
        (original, headers.contains_key(name).then(|| joined(headers, name, b", ")).flatten())
    })
}

fn joined(headers: &HeaderMap, name: &HeaderName, separator: &[u8]) -> Option<HeaderValue> {
    let values: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    HeaderValue::try_from(values.join(separator)).ok()
}

/// Makes one header of all with this name.
fn join(headers: &mut HeaderMap, name: &HeaderName, separator: &[u8]) {
    if let Some(joined) = joined(headers, name, separator) {
        headers.insert(name, joined);
    }
}
