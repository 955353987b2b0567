//! Failures of registries: whether to retry, and the error for users.

use std::time::Duration;

use pontoon_backoff::Schedule;

use super::source::ImageSource;
use crate::error::ImageError;
use crate::keychain::IDENTITY_TOKEN;
use crate::reference::ImageReference;

/// The most attempts of a request.
const MAX_ATTEMPTS: u32 = 3;
/// The most attempts in a row without progress of a download that has begun: there is more to lose.
const MAX_DOWNLOAD_ATTEMPTS: u32 = 6;
const FIRST_BACKOFF: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 500 });
/// If a registry requests a longer backoff, this pull fails. The next one tries again.
const MAX_BACKOFF: Duration = Duration::from_secs(20);

/// rustls's error for a server without TLS.
const NOT_TLS: &str = "InvalidContentType";
/// rustls's error for a certificate that is not accepted.
const NOT_TRUSTED: &str = "invalid peer certificate";

pub(super) type Result<T> = std::result::Result<T, RegistryFailure>;

/// Why a request to a registry failed.
#[derive(Debug)]
pub(super) enum RegistryFailure {
    /// Not found, or hidden from these credentials.
    NotFound,
    /// Access denied.
    Denied(String),
    /// The registry could not be reached. A refused connection may pass, and a bad certificate not.
    Unreachable { reason: String, may_pass: bool },
    /// A temporary failure or rate limit, with the registry's `Retry-After` if there is one.
    Temporary { reason: String, retry_after: Option<Duration> },
    /// A permanent failure.
    Permanent(String),
}

/// The backoff after this many attempts; `None` to give up. It doubles each time.
fn exponential_backoff(attempts: u32) -> Option<Duration> {
    limit_backoff(attempts, doubled_backoff(attempts))
}

fn doubled_backoff(attempts: u32) -> Duration {
    Schedule::new(FIRST_BACKOFF, MAX_BACKOFF).delay(attempts.saturating_sub(1))
}

/// This backoff, unless it is too long or no attempt is left.
fn limit_backoff(attempts: u32, backoff: Duration) -> Option<Duration> {
    (attempts < MAX_ATTEMPTS && backoff <= MAX_BACKOFF).then_some(backoff)
}

impl RegistryFailure {
    /// The backoff before another attempt, if there should be one. A registry that cannot be
    /// reached is reported at once.
    pub(super) fn backoff(&self, attempts: u32) -> Option<Duration> {
        match self {
            Self::Temporary { retry_after: Some(time), .. } => limit_backoff(attempts, *time),
            Self::Temporary { retry_after: None, .. } => exponential_backoff(attempts),
            _ => None,
        }
    }

    /// Like [`Self::backoff`], for a registry that was reached before: connecting is tried again,
    /// too.
    pub(super) fn backoff_if_reached_before(&self, attempts: u32) -> Option<Duration> {
        match self {
            Self::Unreachable { .. } => exponential_backoff(attempts),
            _ => self.backoff(attempts),
        }
    }

    /// Like [`Self::backoff_if_reached_before`], for a download that has begun.
    pub(super) fn backoff_of_download(&self, attempts: u32) -> Option<Duration> {
        let least = self.backoff_if_reached_before(1)?;
        (attempts < MAX_DOWNLOAD_ATTEMPTS).then(|| least.max(doubled_backoff(attempts)))
    }

    /// Puts what was going on before the reason, unless the registry has refused.
    pub(super) fn in_context(self, context: &str) -> Self {
        match self {
            Self::Temporary { reason, retry_after } => {
                Self::Temporary { reason: format!("{context}: {reason}"), retry_after }
            }
            Self::Unreachable { reason, may_pass: true } => {
                Self::Temporary { reason: format!("{context}: {reason}"), retry_after: None }
            }
            Self::Unreachable { reason, .. } | Self::Permanent(reason) => {
                Self::Permanent(format!("{context}: {reason}"))
            }
            Self::NotFound | Self::Denied(_) => self,
        }
    }

    /// Classifies the error of a request that got no response.
    pub(super) fn from_request_error(error: &reqwest::Error) -> Self {
        // reqwest has the cause (connection refused, unknown host, bad certificate) in the chain of
        // sources.
        let mut reason = error.to_string();
        let mut source = std::error::Error::source(error);
        while let Some(cause) = source {
            let text = cause.to_string();
            if !reason.contains(&text) {
                reason = format!("{reason}: {text}");
            }
            source = cause.source();
        }

        let may_pass = pontoon_egress::error_may_pass(error);
        if error.is_connect() || error.is_timeout() {
            Self::Unreachable { reason, may_pass }
        } else if may_pass {
            Self::Temporary { reason, retry_after: None }
        } else {
            Self::Permanent(reason)
        }
    }

    /// If the failure may pass by itself: the least wait before another pull.
    fn retry_in(&self) -> Option<Duration> {
        match self {
            Self::Temporary { retry_after, .. } => Some(retry_after.unwrap_or_default()),
            Self::Unreachable { may_pass: true, .. } => Some(Duration::ZERO),
            _ => None,
        }
    }

    /// The error for the user whose push has failed.
    pub(super) fn explain_push(
        self,
        reference: &ImageReference,
        source: &ImageSource<'_>,
    ) -> ImageError {
        let registry = source.host;
        let reason = match self {
            Self::NotFound => format!("{registry} does not know the repository"),
            Self::Unreachable { reason, .. } if advice(&reason, registry).is_none() => {
                format!("{registry} cannot be reached: {reason}")
            }
            other => match other.explain(reference, source) {
                ImageError::Registry { reason, .. } => reason,
                denied => return denied,
            },
        };
        ImageError::Push { reference: reference.clone(), reason }
    }

    /// The error for the user. `reference` is the name as the user wrote it.
    pub(super) fn explain(
        self,
        reference: &ImageReference,
        source: &ImageSource<'_>,
    ) -> ImageError {
        let reference = reference.clone();
        let registry = source.host.to_owned();
        let retry_seconds =
            self.retry_in().map(|wait| u16::try_from(wait.as_secs()).unwrap_or(u16::MAX));
        let reason = match self {
            Self::NotFound => return ImageError::NotInRegistry { reference, registry },
            Self::Denied(reason) => {
                let attempt = match source.credentials {
                    Some(known) if known.username == IDENTITY_TOKEN => {
                        "asked with a token".to_owned()
                    }
                    Some(known) => format!("asked as {:?}", known.username),
                    None => "asked without credentials; the image does not exist, or is private"
                        .to_owned(),
                };
                return ImageError::Denied { reference, reason: format!("{reason} ({attempt})") };
            }
            Self::Unreachable { reason, .. } => match advice(&reason, &registry) {
                Some(advice) => format!("{reason}; {advice}"),
                None => format!(
                    "{registry} cannot be reached: {reason}; to do without it, load the image with `pontoon image load`"
                ),
            },
            Self::Temporary { reason, retry_after: Some(retry_after) } => {
                format!("{reason}; it asks to wait {} s", retry_after.as_secs())
            }
            Self::Temporary { reason, retry_after: None } | Self::Permanent(reason) => reason,
        };
        ImageError::Registry { reference, reason, retry_seconds }
    }
}

/// What to do if TLS is the reason why a registry cannot be reached.
pub(super) fn advice(reason: &str, registry: &str) -> Option<String> {
    let flag = format!("start the daemons with --insecure-registry {registry}");
    if reason.contains(NOT_TLS) {
        return Some(format!("it seems to speak plain HTTP: to allow that, {flag}"));
    }
    reason.contains(NOT_TRUSTED).then(|| {
        format!(
            "it needs a valid certificate with its name as a subjectAltName, which the node trusts by the package ca-certificates or by --registry-ca; or {flag}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_download_still_says_whether_it_may_pass() {
        for may_pass in [false, true] {
            let failure = RegistryFailure::Unreachable { reason: String::new(), may_pass };
            assert_eq!(failure.in_context("half of a layer").retry_in().is_some(), may_pass);
        }
    }

    #[test]
    fn retry_after_is_respected_up_to_a_limit() {
        let second = Duration::from_secs(1);
        let temporary =
            |retry_after| RegistryFailure::Temporary { reason: String::new(), retry_after };
        assert_eq!(temporary(None).backoff(1), Some(FIRST_BACKOFF));
        assert_eq!(temporary(None).backoff(2), Some(FIRST_BACKOFF * 2));
        assert_eq!(temporary(None).backoff(MAX_ATTEMPTS), None);
        assert_eq!(temporary(Some(7 * second)).backoff(1), Some(7 * second));
        assert_eq!(temporary(Some(MAX_BACKOFF + second)).backoff(1), None);
        let unreachable = RegistryFailure::Unreachable { reason: String::new(), may_pass: true };
        assert_eq!(
            unreachable.backoff(1),
            None,
            "the first failure to connect is reported at once"
        );
        assert_eq!(unreachable.backoff_if_reached_before(1), Some(FIRST_BACKOFF));
        assert_eq!(RegistryFailure::NotFound.backoff_if_reached_before(1), None);
    }
}
