//! Why a request to an S3 server has failed, and what the user can do about it; pure.

use std::time::Duration;

use crate::error::{Error, Reason, shortened};

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Failure {
    #[error("{0}")]
    Connection(String),
    #[error("the address is that of a cloud's metadata service")]
    Forbidden,
    /// The request could not be signed.
    #[error("{0}")]
    Unsigned(#[from] Error),
    #[error("no data has moved for {0} s")]
    Stalled(u64),
    #[error("the server answers {status} {code}{}", detail(.message))]
    Refused { status: u16, code: String, message: String, region: Option<String>, wait: Duration },
}

impl Failure {
    /// Keeps only a part of the body: the rest may repeat the request with its session token.
    pub(super) fn refused(status: u16, region: Option<&str>, wait: Duration, body: &str) -> Self {
        let text = |name: &str| shortened(element(body, name).unwrap_or("").trim_end_matches('.'));
        let region = region.or(element(body, "Region")).filter(|region| is_region(region));
        let region = region.map(str::to_owned);
        Self::Refused { status, code: text("Code"), message: text("Message"), region, wait }
    }

    /// `attempt` says what has failed, such as "write to" and the target.
    pub(super) fn into_error(self, attempt: &str) -> Error {
        if let Self::Unsigned(error) = self {
            return error;
        }
        let (reason, advice) = self.diagnose();
        Error { wait: self.wait(), ..Error::new(reason, format!("{attempt}: {self}; {advice}")) }
    }

    /// The region in which the server wants the request again.
    pub(super) fn asked_region(&self) -> Option<&str> {
        let Self::Refused { status: 301 | 307 | 400, region, .. } = self else { return None };
        region.as_deref()
    }

    /// How long the server has asked to wait.
    pub(super) fn wait(&self) -> Duration {
        if let Self::Refused { wait, .. } = self { *wait } else { Duration::ZERO }
    }

    /// Whether the bucket exists, and has answered with one of these statuses.
    pub(super) fn is_status(&self, statuses: &[u16]) -> bool {
        matches!(self, Self::Refused { status, code, .. }
            if statuses.contains(status) && code != "NoSuchBucket")
    }

    /// The reason, and advice.
    pub(super) fn diagnose(&self) -> (Reason, &'static str) {
        let (status, code, message) = match self {
            Self::Connection(cause) if cause.contains("certificate") => {
                return (Reason::Unreachable, "check the address, or give the server's CA");
            }
            // The words of rustls for an answer that is not TLS.
            Self::Connection(cause) if cause.contains("InvalidContentType") => {
                return (Reason::Unreachable, "if the server has no TLS, write s3:http://…");
            }
            Self::Connection(_) => {
                return (Reason::Unreachable, "check the address, the network and the server");
            }
            Self::Unsigned(error) => return (error.reason, "try again"),
            Self::Forbidden => return (Reason::Invalid, "name an S3 server"),
            Self::Stalled(_) => return (Reason::Stalled, "check the network and the server"),
            Self::Refused { status, code, message, .. } => (*status, code.as_str(), message),
        };

        // S3 has no code for this, so each server has its own words.
        let words = format!("{code} {message}").to_lowercase();
        let full = ["quota", "storagefull", "insufficientstorage", "storage cap", "no space"];
        if status == 507 || full.iter().any(|word| words.contains(word)) {
            return (
                Reason::Full,
                "make room there, or keep fewer backups and run `pontoon backup prune`",
            );
        }

        match (status, code) {
            (404, _) => (Reason::NoSuchBucket, "check the bucket's name, or create the bucket"),
            (_, "RequestTimeTooSkewed") => (Reason::Denied, "set the clocks of the nodes"),
            (_, "ExpiredToken" | "InvalidToken") => (Reason::Denied, "renew the session token"),
            (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => {
                (Reason::Invalid, "check the region and the address")
            }
            (401 | 403, _) => {
                (Reason::Denied, "check the keys, and that they may list, read, write and delete")
            }
            (408 | 409 | 429 | 500 | 502..=599, _) | (_, "RequestTimeout") => {
                (Reason::Unreachable, "check that the server is healthy, and has room")
            }
            _ => (Reason::Invalid, "check that the address is that of an S3 server"),
        }
    }
}

/// Refuses what `object_store` would take for a whole listing, although files may be left out. A
/// prune would remove the data of the snapshots among them.
pub(super) fn check_listing(body: &str) -> Result<(), Failure> {
    let is_truncated = element(body, "IsTruncated").map(|text| text.trim() == "true");
    let has_next = element(body, "NextContinuationToken").is_some_and(|token| !token.is_empty());
    let why = match is_truncated {
        None if !body.contains("<ListBucketResult") => "the answer is no listing of S3",
        Some(true) if !has_next => "the server cuts a listing short; it must support ListObjectsV2",
        _ => return Ok(()),
    };
    Err(Failure::Connection(why.to_owned()))
}

/// The text of the first XML element with this name.
fn element<'a>(body: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = body.split_once(&format!("<{name}>"))?;
    rest.split('<').next()
}

fn detail(message: &str) -> String {
    if message.is_empty() { String::new() } else { format!(" ({message})") }
}

/// Whether the text can be a region, which becomes a part of a host's name.
pub(super) fn is_region(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=64).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_tls_gets_a_hint_at_http() {
        let cause = "received corrupt message of type InvalidContentType".to_owned();
        assert!(Failure::Connection(cause).diagnose().1.contains("s3:http://"));
    }
}
