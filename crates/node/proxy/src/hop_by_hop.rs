//! The headers that a proxy does not pass on, because they are about one connection.

use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName};

/// Removes the headers that are about one connection, and those that `is_unwanted` names.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let is_hop_by_hop = |name: &str| {
        matches!(
            name,
            "connection"
                | "keep-alive"
                | "proxy-connection"
                | "te"
                | "transfer-encoding"
                | "upgrade"
                | "http2-settings"
        )
    };
    // Most messages have one such header, or none.
    let (mut first, mut others) = (None, Vec::new());
    for name in
        headers.keys().filter(|name| is_hop_by_hop(name.as_str()) || is_unwanted(name.as_str()))
    {
        others.extend(first.replace(name.clone()));
    }
    let Some(first) = first else { return };
    let is_usual =
        |item: &str| item.eq_ignore_ascii_case("keep-alive") || item.eq_ignore_ascii_case("close");
    others.extend(
        list(headers, &CONNECTION)
            .filter(|item| !is_usual(item))
            .flat_map(str::parse::<HeaderName>),
    );
    if headers.contains_key(TRANSFER_ENCODING) {
        others.push(CONTENT_LENGTH);
    }
    for name in others.iter().chain([&first]) {
        headers.remove(name);
    }
}

/// The items of a header that is a list. A value that is not text counts as one invalid item.
pub(crate) fn list<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'h str> + use<'h> {
    let values = headers.get_all(name).into_iter().map(|value| value.to_str().unwrap_or("?"));
    values.flat_map(|value| value.split(',')).map(str::trim)
}
