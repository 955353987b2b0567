//! The filters that edit headers, and those that replace or compress responses.

use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::template::Template;

/// A change of one header.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HeaderEdit {
    /// In lower case.
    pub name: String,
    pub value: HeaderSource,
    pub mode: EditMode,
}

/// Where the value of a header comes from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HeaderSource {
    Text(String),
    Template(Template),
    /// The request's header with this name.
    Header(String),
}

/// What happens with the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EditMode {
    /// Replaces the header. An empty value removes the header.
    Set,
    /// The same, only for requests with TLS.
    SetOverHttps,
    Add,
    /// Adds the value only to successes and redirects, as nginx's `add_header` does.
    AddOnSuccess,
}

/// Which responses are compressed, and how.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Compression {
    /// Among those that a client likes equally, the first is used.
    pub encodings: Vec<Encoding>,
    /// Responses that are known to be shorter stay as they are.
    pub min_bytes: u64,
    /// Media types in lower case. Each may begin or end with `*`.
    pub types: Vec<String>,
    pub excluded_types: Vec<String>,
}

/// A content coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encoding {
    Zstd,
    Brotli,
    Gzip,
}

impl Encoding {
    pub const ALL: [Self; 3] = [Self::Zstd, Self::Brotli, Self::Gzip];

    /// The name in headers.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Zstd => "zstd",
            Self::Brotli => "br",
            Self::Gzip => "gzip",
        }
    }
}

impl Compression {
    /// Whether responses with this `Content-Type` are compressed. Event streams and gRPC never are:
    /// some clients would buffer the former, and the latter compresses its messages itself.
    #[must_use]
    pub fn covers(&self, content_type: &str) -> bool {
        let kind = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        let matches = |pattern: &String| match pattern.split_once('*') {
            Some((start, end)) => kind.starts_with(start) && kind.ends_with(end),
            None => kind == *pattern,
        };
        kind != "text/event-stream"
            && !kind.starts_with("application/grpc")
            && self.types.iter().any(matches)
            && !self.excluded_types.iter().any(matches)
    }
}

/// Answers all requests with the status 503, except for those of some clients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Maintenance {
    pub html: String,
    pub admitted: Vec<IpNet>,
}

impl Maintenance {
    /// Whether a client gets the page instead of the site.
    #[must_use]
    pub fn refuses(&self, client: std::net::IpAddr) -> bool {
        !self.admitted.iter().any(|range| range.contains(&client))
    }
}

/// Replaces the bodies of errors, both the backend's and the proxy's.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ErrorPages {
    /// The statuses, each with the one that the client gets instead, if any. The first counts.
    pub statuses: Vec<(RangeInclusive<u16>, Option<u16>)>,
    pub source: ErrorSource,
}

/// Where an error page comes from. Its text or path may have `{status}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ErrorSource {
    /// The proxy's own line of text.
    Plain,
    Html(String),
    /// A key of the table's backends. The path may also have `{originalStatus}` and `{url}`.
    Backend {
        name: String,
        path: String,
    },
    /// A backend that reads the error from the headers of ingress-nginx, and chooses the status.
    NginxBackend(String),
}
