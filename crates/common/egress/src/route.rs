//! Opens a stream to a server, directly or through the proxy. No error has a URL's path or the
//! proxy's login.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{HeaderMap, Request, Uri};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use pontoon_dial::resolver;
use pontoon_dial::tls::{self, Trust};
use pontoon_http::{Body, BoxedStream, client, full};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::proxy::Proxies;
use crate::reach::Reach;

/// How long one address of a host is tried before the next one is, too.
const NEXT_ADDRESS_PAUSE: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The way to the server of a URL.
pub enum Route {
    /// To the addresses of its host.
    Direct,
    /// To these addresses, which the caller has looked up.
    Addresses(Vec<IpAddr>),
    Proxy(Box<Intercept>),
}

impl Route {
    /// The route that the proxy's variables give to a URL.
    #[must_use]
    pub fn of(url: &Uri) -> Self {
        Proxies::current().find(url).map(Box::new).map_or(Self::Direct, Self::Proxy)
    }

    /// Opens a stream. For `https`, the caller starts TLS on it; for `http`, it passes its request
    /// through [`Self::prepare`]. The caller also limits the time that a proxy takes to answer.
    ///
    /// # Errors
    /// If the server is out of reach, no connection can be made, or the proxy refuses.
    pub fn connect<'a>(&'a self, url: &'a Uri) -> BoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move {
            Reach::AnyServer.check_url(&url.to_string()).map_err(io::Error::other)?;

            let (host, port) = host_and_port(url);
            match self {
                Self::Direct => connect_directly(host, port).await,
                Self::Addresses(addresses) => connect_to_any(host, addresses, port).await,
                Self::Proxy(proxy) => connect_through(proxy, url).await.map_err(|error| {
                    let name = proxy.uri().host().unwrap_or_default();
                    io::Error::other(format!("reach {host} through the proxy {name}: {error}"))
                }),
            }
        })
    }

    /// Addresses a request without TLS to the proxy, since few allow a tunnel to its port. The
    /// request must have only a path and a query.
    ///
    /// # Errors
    /// If these make no URL together with the server's.
    pub fn prepare(&self, url: &Uri, mut request: Request<Body>) -> http::Result<Request<Body>> {
        if let (Self::Proxy(proxy), Some(server), false) = (self, url.authority(), has_tls(url)) {
            let whole: Uri = format!("http://{server}{}", request.uri()).parse()?;
            *request.uri_mut() = whole;
            add_login(proxy, request.headers_mut());
        }
        Ok(request)
    }
}

/// Connects to the first address of a host that answers, and never through the proxy.
///
/// # Errors
/// If the host has no address, has that of a metadata service, or does not answer.
pub fn connect_directly(host: &str, port: u16) -> BoxFuture<'_, io::Result<BoxedStream>> {
    Box::pin(async move {
        let found = resolver::addresses(host.trim_matches(['[', ']'])).await;
        let found = found.map_err(|error| io::Error::other(format!("look up {host}: {error}")))?;
        connect_to_any(host, &found, port).await
    })
}

async fn connect_to_any(host: &str, addresses: &[IpAddr], port: u16) -> io::Result<BoxedStream> {
    let (mut attempts, mut delay) = (FuturesUnordered::new(), Duration::ZERO);
    for address in addresses {
        Reach::AnyServer.check(*address).map_err(io::Error::other)?;
        attempts.push(connect_after(delay, SocketAddr::new(*address, port)));
        delay += NEXT_ADDRESS_PAUSE;
    }

    let mut failure: Option<io::Error> = None;
    while let Some(result) = attempts.next().await {
        match result {
            Ok(stream) => return Ok(Box::new(stream)),
            // That a host's other family has no route says little.
            Err(error) if error.kind() == io::ErrorKind::NetworkUnreachable => {
                failure = failure.or(Some(error));
            }
            Err(error) => failure = Some(error),
        }
    }

    let error = failure.unwrap_or_else(|| io::Error::other("it has no address"));
    Err(io::Error::new(error.kind(), format!("connect to {host} at port {port}: {error}")))
}

async fn connect_after(delay: Duration, address: SocketAddr) -> io::Result<TcpStream> {
    if !delay.is_zero() {
        sleep(delay).await;
    }

    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn connect_through(proxy: &Intercept, url: &Uri) -> io::Result<BoxedStream> {
    if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) {
        return Err(io::Error::other("its URL must begin with http:// or https://"));
    }

    let (host, port) = host_and_port(proxy.uri());
    let mut stream = connect_directly(host, port).await?;
    if has_tls(proxy.uri()) {
        let trust = Trust::Roots(tls::system_roots().await?);
        let secured = tls::connect(stream, host, trust, &[]).await?;
        stream = Box::new(secured);
    }
    if has_tls(url) { open_tunnel(stream, proxy, url).await } else { Ok(stream) }
}

/// The tunnel of `hyper-util` would not say with which status a proxy refuses.
async fn open_tunnel(stream: BoxedStream, proxy: &Intercept, url: &Uri) -> io::Result<BoxedStream> {
    let (host, port) = host_and_port(url);
    let server = format!("{host}:{port}");
    let request = Request::connect(server.as_str()).header(HOST, server.as_str()).body(full(""));
    let mut request = request.map_err(io::Error::other)?;
    add_login(proxy, request.headers_mut());

    let (response, _connection) = client::send(stream, request).await.map_err(io::Error::other)?;
    if !response.status().is_success() {
        return Err(io::Error::other(format!("it answers {}", response.status())));
    }

    let tunnel = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
    Ok(Box::new(TokioIo::new(tunnel)))
}

fn add_login(proxy: &Intercept, headers: &mut HeaderMap) {
    if let Some(login) = proxy.basic_auth() {
        headers.insert(PROXY_AUTHORIZATION, login.clone());
    }
}

fn has_tls(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

fn host_and_port(url: &Uri) -> (&str, u16) {
    let usual_port = if has_tls(url) { 443 } else { 80 };
    (url.host().unwrap_or_default(), url.port_u16().unwrap_or(usual_port))
}

#[cfg(test)]
mod tests {
    use hyper_util::client::proxy::matcher::Matcher;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn proxy(url: &Uri) -> Intercept {
        Matcher::builder().all("http://me:pw@proxy.test:3128").build_lossy().intercept(url).unwrap()
    }

    /// Asks for a tunnel at a proxy that gives this answer. Returns the request, too.
    async fn tunnel_with(answer: &str) -> (io::Result<BoxedStream>, String) {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        let serving = async move {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(char::from(theirs.read_u8().await.unwrap()));
            }
            theirs.write_all(answer.as_bytes()).await.unwrap();
            (head, theirs)
        };

        let url = Uri::from_static("https://a.test/secret");
        let proxy = proxy(&url);
        let (tunnel, (head, _)) = tokio::join!(open_tunnel(Box::new(ours), &proxy, &url), serving);
        (tunnel, head)
    }

    #[tokio::test]
    async fn a_tunnel_is_asked_for_with_the_login() {
        let (tunnel, head) = tunnel_with("HTTP/1.1 200 OK\r\n\r\n!").await;
        assert!(head.starts_with("CONNECT a.test:443 HTTP/1.1\r\n"), "{head}");
        assert!(head.contains("proxy-authorization: Basic bWU6cHc=\r\n"), "{head}");
        assert_eq!(tunnel.unwrap().read_u8().await.unwrap(), b'!');

        let (tunnel, _) = tunnel_with("HTTP/1.1 403 No\r\nContent-Length: 0\r\n\r\n").await;
        assert_eq!(tunnel.map(drop).unwrap_err().to_string(), "it answers 403 Forbidden");
    }

    #[test]
    fn the_login_is_not_sent_through_a_tunnel() {
        for (url, target, has_login) in
            [("http://a.test:81", "http://a.test:81/b?c", true), ("https://a.test", "/b?c", false)]
        {
            let url = Uri::from_static(url);
            let request = Request::get("/b?c").body(full("")).unwrap();
            let request = Route::Proxy(Box::new(proxy(&url))).prepare(&url, request).unwrap();

            assert_eq!(request.uri().to_string(), target);
            assert_eq!(request.headers().contains_key(PROXY_AUTHORIZATION), has_login);
        }
    }
}
