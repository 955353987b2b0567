//! HTTP probes and hooks: GET requests with redirects on the same host only.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request, Response, Uri, header};
use pontoon_http::ByteStream;
use thiserror::Error;

use super::{USER_AGENT, dial_error};

const MAX_REDIRECTS: usize = 10;
const MAX_BODY_BYTES: usize = 10 * 1024;

/// The GET request of a probe or hook.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HttpGet {
    pub address: IpAddr,
    pub port: u16,
    pub tls: bool,
    /// Begins with a slash.
    pub path: String,
    pub headers: Vec<(String, String)>,
}

impl HttpGet {
    /// The error message of a failed request, in the format of Go's HTTP client.
    pub(super) fn error_message(&self, reason: impl Display) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        let host = SocketAddr::new(self.address, self.port);
        format!("Get \"{scheme}://{host}{}\": {reason}", self.path)
    }
}

/// Why a request failed.
#[derive(Debug, Error)]
pub(super) enum GetError {
    #[error("{}", dial_error(*address, source))]
    Connect { address: SocketAddr, source: io::Error },
    #[error("invalid request: {0}")]
    Request(#[from] http::Error),
    #[error("{}", if .0.is_incomplete_message() { "EOF".to_owned() } else { .0.to_string() })]
    Http(#[from] hyper::Error),
    #[error("TLS: {0}")]
    Tls(io::Error),
    #[error("stopped after {MAX_REDIRECTS} redirects")]
    Redirects,
}

/// Sends a GET request and follows redirects on the same host and port. A redirect to another host
/// is returned.
pub(super) async fn get(target: &HttpGet) -> Result<Response<Bytes>, GetError> {
    let mut target = target.clone();
    for _ in 0..=MAX_REDIRECTS {
        let response = get_once(&target).await?;
        let location = response.headers().get(header::LOCATION);
        let location = location.filter(|_| response.status().is_redirection());
        match location.and_then(|location| same_host_path(&target, location.to_str().ok()?)) {
            Some(path) => target.path = path,
            None => return Ok(response),
        }
    }
    Err(GetError::Redirects)
}

/// The path in the `Location` of a redirect, if that has the same host, port and scheme.
fn same_host_path(target: &HttpGet, location: &str) -> Option<String> {
    let uri: Uri = location.parse().ok()?;
    let path = uri.path_and_query().map(ToString::to_string)?;
    let Some(host) = uri.host() else {
        // `//host/path` is another host, not a path.
        return (path.starts_with('/') && !path.starts_with("//")).then_some(path);
    };
    let scheme = if target.tls { "https" } else { "http" };
    let default_port = if target.tls { 443 } else { 80 };
    let is_same = host.trim_matches(['[', ']']).parse() == Ok(target.address)
        && uri.port_u16().unwrap_or(default_port) == target.port
        && uri.scheme_str() == Some(scheme);
    is_same.then_some(path)
}

async fn get_once(target: &HttpGet) -> Result<Response<Bytes>, GetError> {
    let request = request(target)?;
    let address = SocketAddr::new(target.address, target.port);
    let stream = pontoon_probe::connect(address).await;
    let stream = stream.map_err(|source| GetError::Connect { address, source })?;
    let stream: Box<dyn ByteStream> = if target.tls {
        // As in Kubernetes, probes do not verify certificates. They offer no ALPN protocol: a
        // server that supports only `h2` in ALPN may refuse an offer of HTTP/1.1, but use it
        // without one.
        let host = target.address.to_string();
        let skip_verify = true;
        pontoon_probe::start_tls(stream, &host, &[], skip_verify).await.map_err(GetError::Tls)?
    } else {
        Box::new(stream)
    };
    Ok(pontoon_probe::http::send(stream, request, MAX_BODY_BYTES).await?)
}

fn request(target: &HttpGet) -> Result<Request<Bytes>, http::Error> {
    let mut request = Request::get(&target.path).body(Bytes::new())?;
    let headers = request.headers_mut();
    for (name, value) in &target.headers {
        headers.append(HeaderName::try_from(name)?, HeaderValue::from_bytes(value.as_bytes())?);
    }
    if !headers.contains_key(header::HOST) {
        let host = SocketAddr::new(target.address, target.port).to_string();
        headers.insert(header::HOST, HeaderValue::try_from(host)?);
    }
    if !headers.contains_key(header::USER_AGENT) {
        headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
    }
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::StatusCode;
    use std::net::Ipv4Addr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// A server that sends these responses, one for each connection, and returns the request lines.
    async fn server(responses: Vec<String>) -> (u16, tokio::task::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let served = tokio::spawn(async move {
            let mut request_lines = Vec::new();
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut buffer = [0; 2048];
                let length = stream.read(&mut buffer).await.unwrap();
                let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
                request_lines.push(text.lines().next().unwrap_or_default().to_owned());
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            request_lines
        });
        (port, served)
    }

    /// `GET /health` at this port on loopback.
    fn target(port: u16) -> HttpGet {
        let address = Ipv4Addr::LOCALHOST.into();
        HttpGet { address, port, tls: false, path: "/health".into(), headers: vec![] }
    }

    fn redirect(to: &str) -> String {
        format!("HTTP/1.1 302 Found\r\nLocation: {to}\r\nContent-Length: 0\r\n\r\n")
    }

    const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

    #[tokio::test]
    async fn the_status_and_body_are_returned() {
        let (port, served) = server(vec![OK.into()]).await;
        let response = get(&target(port)).await.unwrap();
        assert_eq!((response.status(), &response.body()[..]), (StatusCode::OK, &b"ok"[..]));
        assert_eq!(served.await.unwrap(), ["GET /health HTTP/1.1"]);
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host_only() {
        let (port, served) = server(vec![redirect("/next"), OK.into()]).await;
        assert_eq!(get(&target(port)).await.unwrap().status(), StatusCode::OK);
        assert_eq!(served.await.unwrap()[1], "GET /next HTTP/1.1");
        let (port, _) = server(vec![redirect("http://127.0.0.2/secret")]).await;
        assert_eq!(get(&target(port)).await.unwrap().status(), StatusCode::FOUND);
    }

    #[tokio::test]
    async fn redirect_loops_are_stopped() {
        let (port, _) = server(vec![redirect("/health"); 20]).await;
        assert!(matches!(get(&target(port)).await, Err(GetError::Redirects)));
    }

    #[test]
    fn redirects_to_another_port_or_scheme_are_not_followed() {
        let target = target(8080);
        assert_eq!(same_host_path(&target, "http://127.0.0.1:8080/x?y").as_deref(), Some("/x?y"));
        for other in ["http://127.0.0.1/x", "https://127.0.0.1:8080/x", "//evil/x", "x y"] {
            assert_eq!(same_host_path(&target, other), None, "{other}");
        }
    }
}
