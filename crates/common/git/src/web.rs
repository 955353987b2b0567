//! The HTTP client for repositories and Git LFS, and what its failures mean.

use std::time::{Duration, SystemTime};

use pontoon_dial::tls::{Trust, client_config};
use pontoon_egress::{
    REDIRECTS_MAX, Reach, client_builder, error_may_pass, follow_redirect, retry_after,
    status_may_pass,
};
use reqwest::blocking::{Client, ClientBuilder, Request, RequestBuilder, Response};
use reqwest::header::{HeaderMap, LOCATION};
use reqwest::{Method, StatusCode, Url};

use crate::Failure;
use crate::error::GitError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The wait after a 429 without `Retry-After`.
const AFTER_RATE_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Web {
    client: Client,
    reach: Reach,
}

impl Web {
    pub(crate) fn new(ca: &[u8], reach: Reach) -> Result<Self, Failure> {
        let builder = client_builder(reach)
            .tls_backend_preconfigured(client_config(Trust::system_and(&[ca.to_vec()])?)?)
            .connect_timeout(CONNECT_TIMEOUT)
            .http1_title_case_headers();
        Ok(Self { client: ClientBuilder::from(builder).timeout(None).build()?, reach })
    }

    pub(crate) fn request(&self, method: Method, url: &str) -> RequestBuilder {
        self.client.request(method, url)
    }

    /// Sends a request, and again after each redirect that is allowed from one URL to the other.
    pub(crate) fn execute(
        &self,
        mut request: Request,
        is_allowed: fn(&Url, &Url) -> bool,
    ) -> Result<Response, GitError> {
        for _ in 0..=REDIRECTS_MAX {
            let url = request.url().clone();
            self.reach.check_url(url.as_str()).map_err(|forbidden| GitError::of(&forbidden))?;

            let copy = request.try_clone().expect("no body is a stream");
            let response = self.client.execute(copy).map_err(|error| {
                let retry_in = error_may_pass(&error).then_some(Duration::ZERO);
                GitError { retry_in, ..GitError::of(&error.without_url()) }
            })?;

            let (status, headers) = (response.status(), response.headers());
            let target = follow_redirect(&url, status, headers, request.headers_mut());
            match target.filter(|target| is_allowed(&url, target)) {
                Some(target) => *request.url_mut() = target,
                None => return Ok(response),
            }
        }
        Err(GitError::lasting("the server redirects too often; check the URL".to_owned()))
    }
}

pub(crate) fn keeps_tls(from: &Url, to: &Url) -> bool {
    to.scheme() == "https" || to.scheme() == from.scheme()
}

/// A URL without the parts that may be secret.
pub(crate) fn printable(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

/// The error for an unsuccessful response from `url`.
pub(crate) fn refusal(url: &Url, status: StatusCode, headers: &HeaderMap) -> GitError {
    let mut message = format!("the server answers {status}");
    let target = headers.get(LOCATION).and_then(|target| url.join(target.to_str().ok()?).ok());
    if let Some(target) = target.filter(|_| status.is_redirection()) {
        message += &format!(" and redirects to {}", printable(&target));
    }
    if !status_may_pass(status) {
        return GitError::lasting(format!("{message}; check the URL and the credentials"));
    }

    let is_limited = status == StatusCode::TOO_MANY_REQUESTS;
    let usual = if is_limited { AFTER_RATE_LIMIT } else { Duration::ZERO };
    GitError { message, retry_in: retry_after(headers, SystemTime::now()).or(Some(usual)) }
}

#[cfg(test)]
mod tests {
    use reqwest::header::RETRY_AFTER;

    use super::*;

    #[test]
    fn only_a_busy_server_is_asked_again_and_not_too_soon() {
        let url = Url::parse("https://a.test").unwrap();
        for (status, header, seconds) in [
            (429, Some(600), Some(600)),
            (429, None, Some(60)),
            (503, None, Some(0)),
            (404, Some(600), None),
        ] {
            let headers = header.into_iter().map(|wait: u32| (RETRY_AFTER, wait.into())).collect();
            let error = refusal(&url, StatusCode::from_u16(status).unwrap(), &headers);

            assert_eq!(error.retry_in, seconds.map(Duration::from_secs), "{status}");
            assert_eq!(error.message.contains("credentials"), seconds.is_none(), "{status}");
        }
    }
}
