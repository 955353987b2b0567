//! The filters of routes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::find::Pattern;
use super::response::{Compression, ErrorPages, HeaderEdit, Maintenance};
use crate::template::Template;

/// A step that changes a request or its response, or answers the request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Filter {
    /// Refuses all requests.
    Closed,
    /// Refuses clients outside of these ranges.
    AllowClients(Vec<IpNet>),
    /// Refuses clients in these ranges.
    DenyClients(Vec<IpNet>),
    /// Redirects requests without TLS.
    RedirectToHttps,
    /// Tells browsers to use only HTTPS for a year, also for subdomains.
    StrictTransportSecurity,
    Redirect {
        status: u16,
        location: Template,
    },
    RedirectUrl(Box<UrlRedirect>),
    Maintenance(Arc<Maintenance>),
    RateLimit(RateLimit),
    Cors(Box<Cors>),
    BasicAuth(Box<BasicAuth>),
    ExternalAuth(Box<ExternalAuth>),
    /// Replaces the path. The query stays, after that of the template.
    Rewrite(Template),
    SetRequestHeader {
        name: String,
        value: Template,
    },
    RequestHeaders(Box<HeaderChanges>),
    /// Changes the response, also one that the proxy gives itself.
    ResponseHeaders(Box<HeaderChanges>),
    EditRequest(Box<HeaderEdit>),
    /// This and the next two apply to all responses of the route, wherever they stand.
    EditResponse(Box<HeaderEdit>),
    ErrorPages(Arc<ErrorPages>),
    Compress(Arc<Compression>),
    /// The backend that gets the requests while the route's own has no endpoints.
    Fallback(String),
    /// Sends a backend a copy of `share` in `of` requests, and drops its responses.
    Mirror {
        backend: String,
        share: u32,
        of: u32,
    },
    /// Answers all requests with an error. The reason is for the access log.
    Fail {
        status: u16,
        reason: String,
    },
}

/// Changes of headers, in this order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HeaderChanges {
    pub remove: Vec<String>,
    pub set: Vec<(String, String)>,
    pub add: Vec<(String, String)>,
}

/// A redirect that may depend on the request's URL.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UrlRedirect {
    pub target: RedirectTarget,
    pub status_of_get: u16,
    /// That for all other methods.
    pub status: u16,
}

/// Where a redirect leads. A request for that very URL goes on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RedirectTarget {
    Always(Template),
    /// The whole URL, with what the pattern matches replaced.
    Replace(Pattern, String),
}

/// A token bucket for each client, on each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RateLimit {
    /// The time in which a client earns one request.
    pub interval: Duration,
    /// How many requests may come at once, after the first.
    pub burst: u32,
    /// The status of refusals.
    pub status: u16,
}

/// Cross-origin resource sharing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cors {
    /// Each is `*`, or an origin whose first label may be `*`.
    pub origins: Vec<String>,
    /// The other headers of responses to these, with their values.
    pub headers: Vec<(String, String)>,
    /// Whether `*` is sent as it is, and stands for one label in an origin. Otherwise it stands for
    /// several, and a response repeats what the request has asked for.
    pub as_nginx: bool,
}

/// HTTP's basic authentication.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct BasicAuth {
    pub realm: String,
    /// The hashes of the users' passwords, as in an htpasswd file.
    pub users: BTreeMap<String, String>,
    /// The header in which the backend gets the user's name.
    pub user_header: Option<String>,
    /// Whether the backend gets `Authorization`, and so the password.
    pub keeps_header: bool,
}

impl std::fmt::Debug for BasicAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.users.keys()).finish()
    }
}

/// Another server decides on each request, by its headers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExternalAuth {
    pub url: Template,
    /// The key of the table's backends that is the server. Without one, DNS finds the server.
    pub backend: Option<String>,
    /// Without one, that of the request.
    pub method: Option<String>,
    /// Where clients go after the status 401.
    pub sign_in: Option<Template>,
    /// The value of `X-Auth-Request-Redirect`.
    pub redirect: Template,
    /// The only headers of the client that the server gets; `None` for all.
    pub request_headers: Option<Vec<String>>,
    /// The last changes to the request for the server.
    pub edits: Vec<HeaderEdit>,
    /// The headers that the backend gets from that server, and never from the client.
    pub response_headers: Vec<String>,
    pub response_header_pattern: Option<Pattern>,
    /// The server's cookies that an admitted client gets; `None` for all.
    pub cookies: Option<Vec<String>>,
    /// Without it, as in nginx, a client learns only of the statuses 401 and 403.
    pub relay: Option<AnswerRelay>,
}

/// How a refused client gets the answer of the auth server, as with Traefik and Caddy.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct AnswerRelay {
    /// In bytes.
    pub max_body: u64,
    /// Whether a relative `Location` leads to the site, and not to the server.
    pub keeps_location: bool,
}

impl Cors {
    /// Whether an origin is one of those that are named. `*` does not count.
    #[must_use]
    pub fn names(&self, origin: &str) -> bool {
        self.origins.iter().any(|allowed| {
            let Some((scheme, domain)) = allowed.split_once("://*") else {
                return allowed.eq_ignore_ascii_case(origin);
            };
            let host = origin.strip_prefix(scheme).and_then(|rest| rest.strip_prefix("://"));
            let parts =
                host.and_then(|it| it.split_at_checked(it.len().checked_sub(domain.len())?));
            let is_in_labels =
                |b: u8| b.is_ascii_alphanumeric() || b == b'-' || (b == b'.' && !self.as_nginx);
            parts.is_some_and(|(labels, rest)| {
                (domain.starts_with('.') || !self.as_nginx)
                    && !labels.is_empty()
                    && labels.bytes().all(is_in_labels)
                    && rest.eq_ignore_ascii_case(domain)
            })
        })
    }
}
