//! Parses the timeout that a client sends with each call: the header `grpc-timeout`, a number with
//! a unit, such as `4999877u` for microseconds.

use std::time::Duration;

use http::HeaderMap;

/// The timeout of a call; `None` if the header is missing or invalid.
#[must_use]
pub fn call_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // The protocol allows at most eight digits.
    let number: u64 = number.parse().ok().filter(|_| number.len() <= 8)?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_parsed() {
        let parse = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.as_bytes().try_into().unwrap());
            call_timeout(&headers)
        };
        assert_eq!(parse("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parse("4999877u"), Some(Duration::from_micros(4_999_877)));
        assert_eq!(parse("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        for invalid in ["", "S", "5", "999999999S", "-1S", "5x", "é"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
