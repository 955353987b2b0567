//! Requests a site at each of its addresses. Every step has a short timeout.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use http::{StatusCode, Uri};
use pontoon_dial::tls::{self, Trust};
use pontoon_http::BoxedStream;
use pontoon_http::site_check::{Echo, Visit};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::route::{host_of, resolve, within};

const DNS_TIMEOUT: Duration = Duration::from_secs(3);
/// Only a local name server can know a name in a reserved domain, and it answers at once.
const RESERVED_DNS_TIMEOUT: Duration = Duration::from_millis(250);
const RESERVED_DOMAINS: [&str; 6] =
    [".test", ".example", ".invalid", ".example.com", ".example.net", ".example.org"];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for all requests to one address.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const ADDRESSES_MAX: usize = 4;
const REDIRECTS_MAX: usize = 5;

/// What a visitor gets.
pub(super) enum SiteVisit {
    /// The name has no address. The site's port may also be closed on the server.
    Unresolved {
        is_port_closed: bool,
    },
    Resolved(Vec<(IpAddr, Reply)>),
}

/// What a visitor gets from one address.
#[derive(Debug)]
pub(super) enum Reply {
    Unreachable(io::Error),
    /// The port is open, but TLS or HTTP fails.
    Broken(io::Error),
    /// No response in time, as from an app that is warming up.
    Slow,
    Loop(Option<Echo>),
    /// `may_be_ours` if the cluster has echoed the request, or a cache has answered it.
    Response {
        status: StatusCode,
        may_be_ours: bool,
    },
}

/// `server` is where this computer reaches a manager.
pub(super) async fn site(url: &Uri, server: Option<&str>) -> SiteVisit {
    let Ok(addresses) = look_up(host_of(url)).await else {
        let is_port_closed = is_closed(server, port_of(url)).await.unwrap_or_default();
        return SiteVisit::Unresolved { is_port_closed };
    };
    let visits = addresses.into_iter().take(ADDRESSES_MAX);
    let visits = visits.map(|address| async move { (address, visit(url, address).await) });
    SiteVisit::Resolved(join_all(visits).await)
}

pub(super) async fn look_up(host: &str) -> io::Result<Vec<IpAddr>> {
    let is_reserved = RESERVED_DOMAINS.iter().any(|domain| host.ends_with(domain));
    let limit = if is_reserved { RESERVED_DNS_TIMEOUT } else { DNS_TIMEOUT };
    Ok(within(limit, resolve(host, 0)).await?.iter().map(SocketAddr::ip).collect())
}

pub(super) fn port_of(url: &Uri) -> u16 {
    url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 })
}

fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

async fn is_closed(host: Option<&str>, port: u16) -> Option<bool> {
    let address = *look_up(host?).await.ok()?.first()?;
    Some(connect(address, port).await.is_err())
}

async fn connect(address: IpAddr, port: u16) -> io::Result<TcpStream> {
    within(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await
}

async fn visit(url: &Uri, address: IpAddr) -> Reply {
    let stream = match connect(address, port_of(url)).await {
        Ok(stream) => stream,
        Err(error) => return Reply::Unreachable(error),
    };
    match timeout(RESPONSE_TIMEOUT, follow_redirects(stream, url, address)).await {
        Ok(reply) => reply.unwrap_or_else(Reply::Broken),
        Err(_) => Reply::Slow,
    }
}

/// Follows redirects for as long as they stay on the same host.
async fn follow_redirects(stream: TcpStream, url: &Uri, address: IpAddr) -> io::Result<Reply> {
    let mut visit = request(stream, url).await?;
    let may_be_ours = visit.echo.is_some() || visit.is_cached;
    let response = Reply::Response { status: visit.status, may_be_ours };

    let mut seen = vec![url.clone()];
    while let Some(next) = visit.redirect.take().filter(|next| next.host() == url.host()) {
        // An app may set a cookie and send the browser back. The proxy's own redirect is a 308.
        let is_repeatable = !visit.sets_cookie || visit.status == StatusCode::PERMANENT_REDIRECT;
        if !is_repeatable || seen.len() > REDIRECTS_MAX {
            break;
        }
        if seen.contains(&next) {
            return Ok(Reply::Loop(visit.echo));
        }
        let following = async { request(connect(address, port_of(&next)).await?, &next).await };
        let Ok(followed) = following.await else { break };
        visit = followed;
        seen.push(next);
    }
    Ok(response)
}

async fn request(stream: TcpStream, url: &Uri) -> io::Result<Visit> {
    let stream: BoxedStream = match is_https(url) {
        // The request has no secret, and a new site gets its certificate later.
        true => Box::new(tls::connect(stream, host_of(url), Trust::Any, &[]).await?),
        false => Box::new(stream),
    };
    Visit::send(stream, url).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// The reply of a server that answers each request with the same head.
    async fn reply_to(head: &'static str) -> Reply {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                stream.write_all(format!("HTTP/1.1 {head}\r\n\r\n").as_bytes()).await.unwrap();
            }
        });
        let url = format!("http://{address}/").parse().unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        follow_redirects(stream, &url, address.ip()).await.unwrap()
    }

    #[tokio::test]
    async fn only_a_redirect_that_a_browser_would_repeat_is_a_loop() {
        assert!(matches!(reply_to("302 Found\r\nLocation: /a").await, Reply::Loop(None)));
        for head in [
            "302 Found\r\nLocation: /\r\nSet-Cookie: a=b",
            "302 Found\r\nLocation: https://other.test/",
        ] {
            let reply = reply_to(head).await;
            assert!(matches!(reply, Reply::Response { may_be_ours: false, .. }), "{reply:?}");
        }
        let reply = reply_to("404 Not Found\r\nPontoon-Check: routed").await;
        assert!(matches!(reply, Reply::Response { may_be_ours: true, .. }), "{reply:?}");
    }
}
