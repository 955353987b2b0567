//! HTTP checks. Redirects are not followed.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use pontoon_http::BoxedStream;

use super::connect;
use crate::catalog::record::{CheckStatus, OUTPUT_MAX};

/// The request of an HTTP check.
pub(super) struct HttpProbe<'p> {
    pub(super) url: &'p str,
    pub(super) method: &'p str,
    pub(super) header: &'p BTreeMap<String, Vec<String>>,
    pub(super) body: &'p str,
}

impl HttpProbe<'_> {
    /// Sends the request, with TLS for `https`.
    pub(super) async fn run(&self, skip_verify: bool) -> Result<(CheckStatus, String), String> {
        let uri: Uri = self.url.parse().map_err(|error| self.failed(&error))?;
        let authority = uri.authority().ok_or_else(|| self.failed(&"the URL has no host"))?;
        let is_tls = uri.scheme_str() == Some("https");
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let stream = connect::tcp(&format!("{}:{port}", authority.host())).await?;
        let stream: BoxedStream = match is_tls {
            true => connect::tls(stream, authority.host(), b"http/1.1", skip_verify).await?,
            false => Box::new(stream),
        };
        let response = pontoon_probe::http::send(stream, self.request(&uri)?, OUTPUT_MAX).await;
        let response = response.map_err(|error| self.failed(&error))?;
        let (method, url, status) = (self.method, self.url, response.status());
        let body = String::from_utf8_lossy(response.body());
        Ok((check_status(status), format!("HTTP {method} {url}: {status} Output: {body}")))
    }

    /// The output of the check after an error.
    fn failed(&self, error: &dyn Display) -> String {
        format!("{} {}: {error}", self.method, self.url)
    }

    /// The request to send on a connection to the URL's host.
    fn request(&self, uri: &Uri) -> Result<Request<Bytes>, String> {
        let header_value = |text: &str| {
            HeaderValue::from_bytes(text.as_bytes()).map_err(|error| self.failed(&error))
        };
        let path = uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
        let mut request = Request::new(Bytes::from(self.body.to_owned()));
        *request.method_mut() =
            Method::from_bytes(self.method.as_bytes()).map_err(|error| self.failed(&error))?;
        *request.uri_mut() = path.parse().map_err(|error| self.failed(&error))?;
        let headers = request.headers_mut();
        let host = uri.authority().map_or("", |authority| authority.as_str());
        headers.insert(header::HOST, header_value(host)?);
        headers.insert(header::USER_AGENT, HeaderValue::from_static("Consul Health Check"));
        for (name, values) in self.header {
            let name =
                HeaderName::from_bytes(name.as_bytes()).map_err(|error| self.failed(&error))?;
            // As in Consul, each value replaces the one before.
            if let Some(last) = values.last() {
                headers.insert(name, header_value(last)?);
            }
        }
        Ok(request)
    }
}

/// Maps the HTTP status to that of the check, as in Consul.
fn check_status(status: StatusCode) -> CheckStatus {
    match status {
        StatusCode::TOO_MANY_REQUESTS => CheckStatus::Warning,
        status if status.is_success() => CheckStatus::Passing,
        _ => CheckStatus::Critical,
    }
}
