//! Requests a site as a visitor would, to check the whole path to it: DNS, firewalls and any CDN.
//! The request has a header that the cluster's proxy echoes, which proves that it got there.

use std::fmt;
use std::net::IpAddr;

use http::header::{AGE, HOST, LOCATION, SET_COOKIE, USER_AGENT};
use http::{HeaderMap, HeaderName, Request, StatusCode, Uri};

use crate::{BoxedStream, client, full};

/// Marks the request, and has the proxy's [`Echo`] in the response.
pub static HEADER: HeaderName = HeaderName::from_static("pontoon-check");
const UNTRUSTED_PROXY: &str = "untrusted-proxy=";

/// What the cluster's proxy says about a check that has found its route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Echo {
    Routed,
    /// It came over plain HTTP from this untrusted peer, which says that the visitor used HTTPS.
    UntrustedProxy(IpAddr),
}

impl Echo {
    fn parse(text: &str) -> Self {
        let peer = text.strip_prefix(UNTRUSTED_PROXY).and_then(|peer| peer.parse().ok());
        peer.map_or(Self::Routed, Self::UntrustedProxy)
    }
}

impl fmt::Display for Echo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Routed => f.write_str("routed"),
            Self::UntrustedProxy(peer) => write!(f, "{UNTRUSTED_PROXY}{peer}"),
        }
    }
}

/// What the head of a response says.
#[derive(Debug)]
pub struct Visit {
    pub status: StatusCode,
    /// Where it redirects to.
    pub redirect: Option<Uri>,
    pub echo: Option<Echo>,
    /// Whether it came from a cache, so that the cluster didn't see the request.
    pub is_cached: bool,
    pub sets_cookie: bool,
}

impl Visit {
    /// Sends a `GET` request for the URL on the stream, and doesn't read the body.
    ///
    /// # Errors
    /// If the server sends no valid response.
    pub async fn send(stream: BoxedStream, url: &Uri) -> std::io::Result<Self> {
        let request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
            .header(USER_AGENT, "pontoon-check")
            .header(&HEADER, "1");
        let request = request.body(full("")).map_err(std::io::Error::other)?;
        let sent = client::send(stream, request).await;
        let (response, _connection) = sent.map_err(std::io::Error::other)?;
        Ok(Self::read(url, response.status(), response.headers()))
    }

    fn read(url: &Uri, status: StatusCode, headers: &HeaderMap) -> Self {
        let text = |name: &HeaderName| headers.get(name)?.to_str().ok();
        let location = text(&LOCATION).filter(|_| status.is_redirection());
        Self {
            status,
            redirect: location.and_then(|location| resolve(url, location)),
            echo: text(&HEADER).map(Echo::parse),
            is_cached: headers.contains_key(AGE),
            sets_cookie: headers.contains_key(SET_COOKIE),
        }
    }
}

/// The URL that a `Location` header names, if it's a whole URL or an absolute path.
fn resolve(base: &Uri, location: &str) -> Option<Uri> {
    let url: Uri = match location.starts_with('/') && !location.starts_with("//") {
        true => format!("{}://{}{location}", base.scheme()?, base.authority()?).parse().ok()?,
        false => location.parse().ok()?,
    };
    url.scheme().is_some().then_some(url)
}

/// Explains a redirect loop that an [`Echo::UntrustedProxy`] causes, and names the fix.
#[must_use]
pub fn explain_loop(url: &Uri, peer: Option<IpAddr>) -> String {
    // A CDN connects from many addresses, so naming one of them would not fix the loop.
    let addresses = match peer.filter(|peer| is_private(*peer)) {
        Some(peer) => format!("its address ({peer})"),
        None => "its address ranges".to_owned(),
    };
    format!(
        "{url} redirects to itself, because a proxy in front of the cluster forwards HTTPS \
         requests over plain HTTP. Make that proxy connect over HTTPS, or add {addresses} to the \
         setting ingress-trusted-proxies; see `pontoon settings ls`"
    )
}

/// Whether an address can't be reached from the internet.
#[must_use]
pub fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let is_carrier_nat = matches!(address.octets(), [100, 64..=127, ..]);
            address.is_private() || address.is_loopback() || is_carrier_nat
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_names_its_redirect_and_the_untrusted_proxy() {
        let url = Uri::from_static("https://a.test/x");
        let echo = Echo::UntrustedProxy([10, 0, 0, 9].into());
        for (status, location, expected) in [
            (308, "https://a.test/x", Some("https://a.test/x")),
            (302, "/login?a=b", Some("https://a.test/login?a=b")),
            (302, "//b.test/", None),
            (302, "login", None),
            (201, "/new", None),
        ] {
            let headers = HeaderMap::from_iter([
                (LOCATION, location.parse().unwrap()),
                (HEADER.clone(), echo.to_string().parse().unwrap()),
            ]);
            let visit = Visit::read(&url, StatusCode::from_u16(status).unwrap(), &headers);
            assert_eq!(visit.redirect.map(|url| url.to_string()).as_deref(), expected);
            assert_eq!(visit.echo, Some(echo));
        }
    }

    #[test]
    fn only_a_private_proxy_is_named() {
        let advice = |peer: &str| explain_loop(&Uri::default(), peer.parse().ok());
        assert!(advice("10.0.0.9").contains("its address (10.0.0.9)"));
        assert!(advice("203.0.113.9").contains("its address ranges"));
    }
}
