//! The HTTP client below `gix`, whose own one hides `Retry-After` and follows a redirect to any
//! address.

use std::any::Any;
use std::cell::RefCell;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use gix::protocol::transport::client::blocking_io::http::{
    GetResponse, Http, PostBodyDataKind, PostResponse,
};
use pontoon_dial::tls::{Trust, client_config};
use pontoon_egress::{
    REDIRECTS_MAX, Reach, client_builder, error_may_pass, follow_redirect, retry_after,
    status_may_pass,
};
use reqwest::blocking::{Client, ClientBuilder, Request, Response};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, StatusCode, Url};

use crate::Failure;
use crate::error::GitError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The wait after a 429 without `Retry-After`.
const AFTER_RATE_LIMIT: Duration = Duration::from_secs(60);
/// What follows the repository's URL in the first request.
const DISCOVERY: &str = "/info/refs?service=git-upload-pack";

/// The server of one repository.
#[derive(Clone)]
pub(crate) struct Forge {
    client: Client,
    /// The repository's URL after a redirect.
    moved_to: Rc<RefCell<Option<String>>>,
    failure: Rc<RefCell<Option<GitError>>>,
}

impl Forge {
    pub(crate) fn new(ca: &[u8]) -> Result<Self, Failure> {
        let builder = client_builder(Reach::OtherMachines)
            .tls_backend_preconfigured(client_config(Trust::system_and(&[ca.to_vec()])?)?)
            .connect_timeout(CONNECT_TIMEOUT)
            .http1_title_case_headers();
        let client = ClientBuilder::from(builder).timeout(None).build()?;
        Ok(Self { client, moved_to: Rc::default(), failure: Rc::default() })
    }

    /// Why a request has failed, which `gix` does not pass on in full.
    pub(crate) fn take_failure(&self) -> Option<GitError> {
        self.failure.take()
    }

    fn fail(&self, failure: GitError) -> io::Error {
        let error = io::Error::other(failure.message.clone());
        *self.failure.borrow_mut() = Some(failure);
        error
    }

    fn begin(
        &self,
        method: Method,
        url: &str,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> gix::Result<PostResponse<Reader, Reader, Part>> {
        let headers: HeaderMap =
            lines.into_iter().filter_map(|line| parse_header(line.as_ref())).collect();
        let request = self.client.request(method, url).headers(headers).build();
        let exchange = Rc::new(RefCell::new(Exchange {
            forge: self.clone(),
            request: Some(request.map_err(gix::Error::from_error)?),
            upload: Vec::new(),
            head: Cursor::default(),
            response: None,
        }));

        let part = |is_head| Part { exchange: Rc::clone(&exchange), is_head };
        Ok(PostResponse {
            post_body: part(false),
            headers: BufReader::new(part(true)),
            body: BufReader::new(part(false)),
        })
    }

    /// Sends a request, and follows a repository that has moved.
    fn execute(&self, mut request: Request) -> Result<Response, GitError> {
        for _ in 0..=REDIRECTS_MAX {
            let checked = Reach::OtherMachines.check_url(request.url().as_str());
            checked.map_err(|forbidden| GitError::of(&forbidden))?;

            let (url, mut headers) = (request.url().clone(), request.headers().clone());
            let response = self.client.execute(request).map_err(|error| {
                let retry_in = error_may_pass(&error).then_some(Duration::ZERO);
                GitError { retry_in, ..GitError::of(&error.without_url()) }
            })?;

            let target = follow_redirect(&url, response.status(), response.headers(), &mut headers);
            let Some(target) = target.filter(|target| is_move(&url, target)) else {
                return Ok(response);
            };
            request = Request::new(Method::GET, target);
            *request.headers_mut() = headers;
        }
        Err(GitError::lasting("the server redirects too often; check the URL".to_owned()))
    }

    fn send(&self, request: Request) -> io::Result<Response> {
        let asked = request.url().clone();
        let response = self.execute(request).map_err(|failure| self.fail(failure))?;
        if *response.url() != asked {
            let repository = response.url().as_str().strip_suffix(DISCOVERY);
            *self.moved_to.borrow_mut() = repository.map(str::to_owned);
        }
        if response.status().is_success() {
            return Ok(response);
        }

        let failure = refusal(response.status(), response.headers());
        if response.status() == StatusCode::UNAUTHORIZED {
            // At this kind of error, `gix` asks again with the login.
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, failure.message));
        }
        Err(self.fail(failure))
    }
}

impl Http for Forge {
    type Headers = Reader;
    type ResponseBody = Reader;
    type PostBody = Part;

    fn get(
        &mut self,
        url: &str,
        _base_url: &str,
        headers: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> gix::Result<GetResponse<Reader, Reader>> {
        self.begin(Method::GET, url, headers).map(Into::into)
    }

    fn post(
        &mut self,
        url: &str,
        _base_url: &str,
        headers: impl IntoIterator<Item = impl AsRef<str>>,
        _kind: PostBodyDataKind,
    ) -> gix::Result<PostResponse<Reader, Reader, Part>> {
        self.begin(Method::POST, url, headers)
    }

    fn configure(&mut self, _options: &dyn Any) -> gix::Result<()> {
        Ok(())
    }

    fn redirected_base_url(&self) -> Option<String> {
        self.moved_to.borrow().clone()
    }
}

/// A request, which is sent when `gix` has written its body and begins to read.
struct Exchange {
    forge: Forge,
    request: Option<Request>,
    /// It is small: a fetch into an empty repository names one commit.
    upload: Vec<u8>,
    /// The only header of the response that `gix` looks at.
    head: Cursor<Vec<u8>>,
    response: Option<Response>,
}

/// Writes the body of a request, or reads the head or the body of its response.
pub(crate) struct Part {
    exchange: Rc<RefCell<Exchange>>,
    is_head: bool,
}

type Reader = BufReader<Part>;

impl Write for Part {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.exchange.borrow_mut().upload.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Part {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut exchange = self.exchange.borrow_mut();
        let Exchange { forge, request, upload, head, response } = &mut *exchange;
        if let Some(mut request) = request.take() {
            if !upload.is_empty() {
                *request.body_mut() = Some(std::mem::take(upload).into());
            }
            let answer = forge.send(request)?;
            let kind = answer.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
            *head = Cursor::new(format!("content-type: {}\n", kind.unwrap_or("")).into_bytes());
            *response = Some(answer);
        }

        match response {
            None => Err(io::Error::other("the request has failed")),
            Some(_) if self.is_head => head.read(buffer),
            Some(body) => body
                .read(buffer)
                .map_err(|error| forge.fail(GitError::passing(GitError::of(&error).message))),
        }
    }
}

/// Whether a redirect leads from a repository to another, and does not lose TLS.
fn is_move(from: &Url, to: &Url) -> bool {
    let keeps_tls = to.scheme() == "https" || to.scheme() == from.scheme();
    keeps_tls && from.as_str().ends_with(DISCOVERY) && to.as_str().ends_with(DISCOVERY)
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    Some((name.parse().ok()?, value.trim().parse().ok()?))
}

fn refusal(status: StatusCode, headers: &HeaderMap) -> GitError {
    let message = format!("the server answers {status}");
    if !status_may_pass(status) {
        return GitError::lasting(format!("{message}; check the URL and the credentials"));
    }

    let is_limited = status == StatusCode::TOO_MANY_REQUESTS;
    let usual = if is_limited { AFTER_RATE_LIMIT } else { Duration::ZERO };
    GitError { message, retry_in: retry_after(headers, SystemTime::now()).or(Some(usual)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_must_lead_to_a_repository_and_keep_tls() {
        let url = |text: &str| Url::parse(&text.replace("/REFS", DISCOVERY)).unwrap();
        for (from, to, expected) in [
            ("https://a.test/REFS", "https://b.test/new/REFS", true),
            ("http://a.test/REFS", "https://a.test/REFS", true),
            ("https://a.test/REFS", "http://a.test/REFS", false),
            ("https://a.test/REFS", "https://a.test/login", false),
            ("https://a.test/git-upload-pack", "https://a.test/REFS", false),
        ] {
            assert_eq!(is_move(&url(from), &url(to)), expected, "{from} to {to}");
        }
    }

    #[test]
    fn only_a_busy_server_is_asked_again_and_not_too_soon() {
        for (status, header, seconds) in [
            (429, "Retry-After: 600", Some(600)),
            (429, "", Some(60)),
            (503, "", Some(0)),
            (404, "Retry-After: 600", None),
        ] {
            let headers: HeaderMap = parse_header(header).into_iter().collect();
            let error = refusal(StatusCode::from_u16(status).unwrap(), &headers);

            assert_eq!(error.retry_in, seconds.map(Duration::from_secs), "{status}");
            assert_eq!(error.message.contains("credentials"), seconds.is_none(), "{status}");
        }
    }
}
