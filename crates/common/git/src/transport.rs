//! The HTTP client below `gix`, whose own one hides `Retry-After` and follows a redirect to any
//! address.

use std::any::Any;
use std::cell::RefCell;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::rc::Rc;

use gix::protocol::transport::client::blocking_io::http::{
    GetResponse, Http, PostBodyDataKind, PostResponse,
};
use reqwest::blocking::{Request, Response};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, StatusCode, Url};

use crate::error::GitError;
use crate::web::{Web, keeps_tls, printable, refusal};

/// What follows the repository's URL in the first request.
const DISCOVERY: &str = "/info/refs?service=git-upload-pack";

/// The server of one repository.
#[derive(Clone)]
pub(crate) struct Forge {
    web: Web,
    /// The repository's URL after a redirect.
    moved_to: Rc<RefCell<Option<String>>>,
    failure: Rc<RefCell<Option<GitError>>>,
}

impl Forge {
    pub(crate) fn new(web: Web) -> Self {
        Self { web, moved_to: Rc::default(), failure: Rc::default() }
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
        let request = self.web.request(method, url).headers(headers).build();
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
    fn send(&self, request: Request) -> io::Result<Response> {
        let asked = request.url().clone();
        let response = self.web.execute(request, is_move).map_err(|failure| self.fail(failure))?;
        let (url, status) = (response.url(), response.status());
        if *url != asked {
            *self.moved_to.borrow_mut() = url.as_str().strip_suffix(DISCOVERY).map(str::to_owned);
        }
        if status.is_success() {
            let kind = response.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes);
            if !kind.is_some_and(|kind| kind.starts_with(b"application/x-git-")) {
                return Err(self.fail(GitError::lasting(format!(
                    "{} answers with a page or a file, not in Git's smart protocol; check the URL",
                    printable(url)
                ))));
            }
            return Ok(response);
        }

        let failure = refusal(url, status, response.headers());
        if status != StatusCode::UNAUTHORIZED {
            return Err(self.fail(failure));
        }
        if url.origin() != asked.origin() {
            return Err(self.fail(GitError::lasting(format!(
                "the repository has moved to {}, and credentials do not follow a redirect to \
                 another server; use the new URL",
                printable(url).trim_end_matches("/info/refs")
            ))));
        }
        // At this kind of error, the server is asked again with the login.
        Err(io::Error::new(io::ErrorKind::PermissionDenied, failure.message))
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
    keeps_tls(from, to) && from.as_str().ends_with(DISCOVERY) && to.as_str().ends_with(DISCOVERY)
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    Some((name.parse().ok()?, value.trim().parse().ok()?))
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
}
