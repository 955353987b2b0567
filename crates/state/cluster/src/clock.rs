//! Compares this node's clock with that of another. TLS fails between nodes whose clocks differ by
//! much, so the request verifies no certificate, and the answer serves only to warn users.

use std::net::SocketAddr;

use http::{Method, Response};
use jiff::{SignedDuration, Timestamp};
use pontoon_http::Body;
use pontoon_units::format_span;

use crate::rpc::{client, json};

/// Where the manager port and the node API tell the time, to anybody.
pub const PATH: &str = "/v1/time";
/// From this difference on, nodes may reject each other: certificates are valid from the day before
/// they were signed.
pub const DIFFERENCE_MAX: SignedDuration = SignedDuration::from_hours(24);

/// The response at [`PATH`].
#[must_use]
pub fn serve() -> Response<Body> {
    json(&Timestamp::now())
}

/// By how much this node's clock is at least ahead of that of the node at this address; negative
/// if it is behind. `None` if that node does not tell.
pub async fn ahead_of(address: SocketAddr) -> Option<SignedDuration> {
    let before = Timestamp::now();
    let time = client::call_without_certificate(address, None, Method::GET, PATH, &()).await;
    Some(difference(before, time.ok()?, Timestamp::now()))
}

/// Compares another clock's time with this node's before and after the request.
#[must_use]
pub fn difference(before: Timestamp, other: Timestamp, after: Timestamp) -> SignedDuration {
    let zero = SignedDuration::ZERO;
    before.duration_since(other).max(zero) + after.duration_since(other).min(zero)
}

/// A difference in words, such as `365 days ahead of`.
#[must_use]
pub fn describe(ahead: SignedDuration) -> String {
    let side = if ahead.is_positive() { "ahead of" } else { "behind" };
    format!("{} {side}", format_span(ahead.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_the_request_is_no_difference_of_the_clocks() {
        let at = |second| Timestamp::from_second(second).unwrap();
        assert!(difference(at(0), at(9), at(10)).is_zero());
        assert_eq!(describe(difference(at(0), at(70), at(10))), "60 s behind");
        assert_eq!(describe(difference(at(864_000), at(0), at(864_009))), "10 days ahead of");
    }
}
