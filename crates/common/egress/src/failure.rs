//! Whether a failure may pass by itself, and how long the server asks to wait; pure.

use std::error::Error;
use std::io;
use std::time::{Duration, SystemTime};

use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use pontoon_dial::resolver::LookupError;

use crate::reach::Forbidden;

/// Let's Encrypt's limits are about a week. The other callers have lower limits of their own.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(7 * 24);

/// The header `Retry-After`, which has seconds or a date; at most a week.
#[must_use]
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let seconds = match httpdate::parse_http_date(text) {
        Ok(date) => date.duration_since(now).unwrap_or_default().as_secs_f64(),
        Err(_) => text.parse::<f64>().ok().filter(|seconds| seconds.is_finite())?,
    };
    Duration::try_from_secs_f64(seconds.min(RETRY_AFTER_MAX.as_secs_f64())).ok()
}

/// Whether the same request may get a better answer later.
#[must_use]
pub fn status_may_pass(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=599)
}

/// Whether a request that got no complete answer may get one later, if nobody changes anything.
#[must_use]
pub fn error_may_pass(error: &reqwest::Error) -> bool {
    let cannot_connect = error.is_connect() && has_cause(error, is_lasting);
    !(cannot_connect || error.is_builder())
}

/// Whether a name has led to an address that is [`Forbidden`].
#[must_use]
pub fn is_forbidden(error: &reqwest::Error) -> bool {
    has_cause(error, |cause| cause.is::<Forbidden>())
}

fn is_lasting(cause: &(dyn Error + 'static)) -> bool {
    cause.is::<Forbidden>()
        || matches!(cause.downcast_ref::<LookupError>(), Some(LookupError::NoSuchName))
        || matches!(
            cause.downcast_ref::<rustls::Error>(),
            Some(rustls::Error::InvalidCertificate(_) | rustls::Error::InvalidMessage(_))
        )
}

fn has_cause(error: &(dyn Error + 'static), is_wanted: fn(&(dyn Error + 'static)) -> bool) -> bool {
    if is_wanted(error) {
        return true;
    }

    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => has_cause(wrapped, is_wanted),
        None => error.source().is_some_and(|source| has_cause(source, is_wanted)),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use rustls::CertificateError;

    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date_and_a_limit() {
        let now = httpdate::parse_http_date("Fri, 01 Jan 2027 00:00:00 GMT").unwrap();
        for (value, seconds) in [
            ("120", Some(120)),
            ("Fri, 01 Jan 2027 01:00:00 GMT", Some(3600)),
            ("Thu, 31 Dec 2026 01:00:00 GMT", Some(0)),
            ("18446744073709551615", Some(RETRY_AFTER_MAX.as_secs())),
            ("-1", None),
            ("NaN", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(value))]);
            assert_eq!(retry_after(&headers, now), seconds.map(Duration::from_secs), "{value}");
        }
    }

    #[test]
    fn a_bad_certificate_lasts_and_a_refused_connection_does_not() {
        let certificate = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);

        assert!(has_cause(&io::Error::other(io::Error::other(certificate)), is_lasting));
        assert!(!has_cause(&io::Error::from(io::ErrorKind::ConnectionRefused), is_lasting));
    }
}
