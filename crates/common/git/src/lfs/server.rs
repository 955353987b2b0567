//! The batch API of Git LFS, with the transfer `basic`.

use std::collections::HashMap;
use std::io::Read;

use reqwest::blocking::{RequestBuilder, Response};
use reqwest::header::{
    ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap, HeaderName,
    TRANSFER_ENCODING,
};
use reqwest::{Method, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::pointer::Pointer;
use crate::Failure;
use crate::access::Access;
use crate::error::GitError;
use crate::location::{Location, SshUrl};
use crate::web::{keeps_tls, printable, refusal};

const MEDIA_TYPE: &str = "application/vnd.git-lfs+json";
const ANSWER_BYTES_MAX: u64 = 4 << 20;

pub(super) struct Server<'a> {
    access: &'a Access,
    /// It may have a login of its own.
    location: Location,
    batch_url: Url,
    headers: HeaderMap,
}

/// A URL, with the headers that a server wants sent to it.
#[derive(Deserialize)]
struct Link {
    href: String,
    header: Option<HashMap<String, String>>,
}

/// The answer to a batch.
#[derive(Deserialize)]
pub(super) struct Offers {
    transfer: Option<String>,
    objects: Vec<Offer>,
}

#[derive(Deserialize)]
struct Offer {
    oid: String,
    /// Whether the link needs no login.
    authenticated: Option<bool>,
    actions: Option<Actions>,
    error: Option<Complaint>,
}

#[derive(Deserialize)]
struct Actions {
    download: Option<Link>,
}

#[derive(Deserialize)]
struct Complaint {
    code: Option<u16>,
    message: String,
}

impl<'a> Server<'a> {
    /// The server of a repository, unless `.lfsconfig` has the URL of another.
    pub(super) fn find(
        access: &'a Access,
        repository: &Location,
        configured: Option<&str>,
    ) -> Result<Self, Failure> {
        let (location, is_endpoint) = match configured.map(Location::parse).transpose()? {
            Some(location @ Location::Http(..)) => (location, true),
            Some(location) => (access.usable(location)?, false),
            None => (repository.clone(), false),
        };
        let link = match &location {
            Location::Http(url, _) if is_endpoint => Link { href: url.to_string(), header: None },
            Location::Http(url, _) => {
                let name = url.as_str().trim_end_matches('/');
                let name = name.strip_suffix(".git").unwrap_or(name);
                Link { href: format!("{name}.git/info/lfs"), header: None }
            }
            Location::Ssh(url) => authenticate(access, url)
                .map_err(|error| GitError::during("run git-lfs-authenticate", &error))?,
        };

        let batch_url = Url::parse(&format!("{}/objects/batch", link.href.trim_end_matches('/')))?;
        Ok(Self { access, location, batch_url, headers: link.headers()? })
    }

    /// Asks where these objects are.
    pub(super) fn ask(&self, objects: &[&Pointer]) -> Result<Offers, Failure> {
        let body = json!({"operation": "download", "transfers": ["basic"], "objects": objects});
        let request = self.request(Method::POST, &self.batch_url, self.headers.clone(), true);
        let request = request.header(ACCEPT, MEDIA_TYPE).header(CONTENT_TYPE, MEDIA_TYPE);

        let answer = self.send(request.body(body.to_string())).and_then(read_json::<Offers>);
        let offers = answer.map_err(|error| {
            GitError::during(&format!("ask {}", printable(&self.batch_url)), &error)
        })?;
        match offers.transfer.as_deref() {
            None | Some("" | "basic") => Ok(offers),
            Some(other) => Err(format!("the server's transfer {other} is not supported").into()),
        }
    }

    /// The content of an object, which is not checked yet.
    pub(super) fn download(&self, offers: &Offers, object: &Pointer) -> Result<Response, Failure> {
        let offer = offers.objects.iter().find(|offer| offer.oid == object.oid);
        let offer = offer.ok_or("the server's answer leaves it out")?;
        if let Some(Complaint { code, message }) = &offer.error {
            let status = code.and_then(|code| StatusCode::from_u16(code).ok()).unwrap_or_default();
            let advice =
                if status == StatusCode::NOT_FOUND { "; run `git lfs push --all`" } else { "" };
            let message = format!("the server says: {message}{advice}");
            let retry_in = refusal(&self.batch_url, status, &HeaderMap::new()).retry_in;
            return Err(GitError { message, retry_in }.into());
        }

        let link = offer.actions.as_ref().and_then(|actions| actions.download.as_ref());
        let link = link.ok_or("the server offers no download")?;
        let url = self.batch_url.join(&link.href)?;
        if !keeps_tls(&self.batch_url, &url) {
            return Err(format!("the server offers it without TLS, at {}", printable(&url)).into());
        }
        let may_log_in = offer.authenticated != Some(true);
        self.send(self.request(Method::GET, &url, link.headers()?, may_log_in))
    }

    fn request(
        &self,
        method: Method,
        url: &Url,
        headers: HeaderMap,
        may_log_in: bool,
    ) -> RequestBuilder {
        let needs_login = may_log_in && !headers.contains_key(AUTHORIZATION);
        let request = self.access.web.request(method, url.as_str()).headers(headers);
        match self.access.login(&self.location, url).filter(|_| needs_login) {
            Some((user, password)) => request.basic_auth(user, Some(password)),
            None => request,
        }
    }

    fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let request = request.build().map_err(reqwest::Error::without_url)?;
        let response = self.access.web.execute(request, keeps_tls)?;
        if response.status().is_success() {
            return Ok(response);
        }

        // This is where a forge says that a quota is used up.
        let mut failure = refusal(response.url(), response.status(), response.headers());
        if let Ok(Complaint { message, .. }) = read_json(response) {
            failure.message += &format!(" (it says: {message})");
        }
        Err(failure.into())
    }
}

impl Link {
    fn headers(&self) -> Result<HeaderMap, Failure> {
        let mut headers = HeaderMap::new();
        for (name, value) in self.header.iter().flatten() {
            headers.insert(name.parse::<HeaderName>()?, value.parse()?);
        }
        for own in [HOST, CONTENT_LENGTH, TRANSFER_ENCODING] {
            headers.remove(own);
        }
        Ok(headers)
    }
}

/// Asks an SSH server for its batch API, and a token for it.
fn authenticate(access: &Access, url: &SshUrl) -> Result<Link, Failure> {
    let command = format!("git-lfs-authenticate {} download", url.quoted_path());
    access.ssh(url)?.run(url, &command, |output, _input| read_json(output))
}

fn read_json<T: DeserializeOwned>(answer: impl Read) -> Result<T, Failure> {
    let mut text = Vec::new();
    let read = answer.take(ANSWER_BYTES_MAX).read_to_end(&mut text);
    read.map_err(|error| GitError::passing(GitError::of(&error).message))?;
    Ok(serde_json::from_slice(&text).map_err(|why| format!("the answer is malformed: {why}"))?)
}
