//! The formats of strings that both expressions and schemas know, as Kubernetes checks them.

use crate::time::{parse_clock, parse_date, parse_offset, parse_schema_duration};
use crate::url::Url;

/// An absolute URI or an absolute path.
pub fn is_uri(text: &str) -> bool {
    Url::parse_request(text).is_ok()
}

/// A UUID in either case. Each of its dashes may be missing.
pub fn is_uuid(text: &str) -> bool {
    let mut rest = text.as_bytes();
    for (group, digits) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if group > 0 {
            rest = rest.strip_prefix(b"-").unwrap_or(rest);
        }
        match rest.split_at_checked(digits) {
            Some((hex, after)) if hex.iter().all(u8::is_ascii_hexdigit) => rest = after,
            _ => return false,
        }
    }
    rest.is_empty()
}

/// Base64 with padding, and not empty.
pub fn is_byte(text: &str) -> bool {
    let digits = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
    !text.is_empty()
        && text.len().is_multiple_of(4)
        && digits.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'+' || b == b'/')
}

/// A date such as `2006-01-02`.
pub fn is_date(text: &str) -> bool {
    parse_date(text).is_some()
}

/// A time as in RFC 3339, in either case. As in Kubernetes, any character can begin the fraction,
/// and a second `T` ends the text.
pub fn is_date_time(text: &str) -> bool {
    let mut parts = text.split(['t', 'T']);
    let (date, time) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let Some((clock, rest)) = time.split_at_checked(8) else { return false };
    let before_offset = || {
        let (before, offset) = rest.split_at_checked(rest.len().checked_sub(6)?)?;
        parse_offset(offset).map(|_| before)
    };
    let is_fraction = |text: &str| {
        let mut characters = text.chars();
        let Some(point) = characters.next() else { return true };
        point != '\n' && !characters.as_str().is_empty() && characters.all(|c| c.is_ascii_digit())
    };
    is_date(date)
        && parse_clock(clock).is_some()
        && rest.strip_suffix(['z', 'Z']).or_else(before_offset).is_some_and(is_fraction)
}

/// A duration such as `1h30m` or `3 days`.
pub fn is_duration(text: &str) -> bool {
    parse_schema_duration(text).is_some()
}
