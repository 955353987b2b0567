//! Changes single headers of requests and responses.

use http::header::COOKIE;
use http::{HeaderMap, HeaderName, HeaderValue};
use pontoon_routes::table::{EditMode, HeaderEdit, HeaderSource};

use super::Routed;

/// The value that an edit has for a request with these headers; `None` if it is empty.
pub(super) fn value_of(
    edit: &HeaderEdit,
    request: &Routed<'_>,
    headers: &HeaderMap,
) -> Option<HeaderValue> {
    let value = match &edit.value {
        HeaderSource::Text(text) => HeaderValue::from_bytes(text.as_bytes()).ok(),
        HeaderSource::Template(template) => {
            HeaderValue::try_from(request.expand(template).into_bytes()).ok()
        }
        HeaderSource::Header(name) => headers.get(name).cloned(),
    };
    value.filter(|value| !value.is_empty())
}

/// Makes the change with this value.
pub(super) fn apply(edit: &HeaderEdit, value: Option<HeaderValue>, headers: &mut HeaderMap) {
    let Ok(name) = HeaderName::try_from(&edit.name) else { return };
    if matches!(edit.mode, EditMode::Set | EditMode::SetOverHttps) {
        headers.remove(&name);
    }
    if let Some(value) = value {
        headers.append(name, value);
    }
}

/// Changes a request's header.
pub(super) fn edit_request(edit: &HeaderEdit, request: &Routed<'_>, headers: &mut HeaderMap) {
    let mut value = value_of(edit, request, headers);
    if edit.name == "host" {
        // A request has exactly one.
        let host = value.unwrap_or_else(|| request.authority.clone());
        headers.insert(http::header::HOST, host);
        return;
    }
    if edit.mode == EditMode::Set {
        remove_spellings(headers, |name| is_same_name(name, &edit.name));
    } else if let Some(added) = value.as_ref().filter(|_| edit.name == "cookie")
        && let Some(sent) = headers.remove(COOKIE)
    {
        // Backends expect all cookies in one header.
        value = HeaderValue::try_from([sent.as_bytes(), b"; ", added.as_bytes()].concat()).ok();
    }
    apply(edit, value, headers);
}

/// Whether a backend may take two names for the same. CGI and its heirs read `_` as `-`.
pub(super) fn is_same_name(one: &str, other: &str) -> bool {
    let plain = |byte: u8| if byte == b'_' { b'-' } else { byte.to_ascii_lowercase() };
    one.bytes().map(plain).eq(other.bytes().map(plain))
}

/// Removes all headers whose names match.
pub(super) fn remove_spellings(headers: &mut HeaderMap, matches: impl Fn(&str) -> bool) {
    for name in Vec::from_iter(headers.keys().filter(|name| matches(name.as_str())).cloned()) {
        headers.remove(name);
    }
}
