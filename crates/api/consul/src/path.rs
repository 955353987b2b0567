//! Decodes URL paths like Consul's server.
//!
//! Percent escapes are decoded once: `%2f` is `/`, `%25` is `%`, and `+` is itself. Control
//! characters (NUL, line breaks) are rejected; invalid UTF-8 is kept. As by Go's router, a path
//! with an empty segment, `.` or `..`, also if escaped, is redirected to its canonical form:
//! `/v1/kv/a/../b` to `/v1/kv/b`. Only transactions can access such keys.

use std::sync::LazyLock;

use pontoon_http::percent;
use regex::Regex;

use crate::error::ApiError;

/// Decodes a path, which must be canonical.
pub(crate) fn decode(raw: &str) -> Result<Vec<u8>, ApiError> {
    let Some(path) = percent::decode::<Vec<u8>>(raw) else {
        return Err(ApiError::bad_request("invalid % escape in the URL path"));
    };
    if !is_printable(&path) {
        return Err(ApiError::bad_request("unprintable character in the URL path"));
    }
    match canonical(&path) {
        Some(canonical) => Err(ApiError::Moved(percent::encode_path(&canonical))),
        None => Ok(path),
    }
}

fn is_printable(path: &[u8]) -> bool {
    // The categories of Go's `unicode.IsPrint`.
    static UNPRINTABLE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"[^\pL\pM\pN\pP\pS ]").expect("the pattern is valid"));
    path.iter().all(|byte| matches!(byte, b' '..=b'~'))
        || path.utf8_chunks().all(|chunk| !UNPRINTABLE.is_match(chunk.valid()))
}

/// The canonical form of a path; `None` if it is canonical.
fn canonical(path: &[u8]) -> Option<Vec<u8>> {
    let relative = path.strip_prefix(b"/").unwrap_or(path);
    let mut segments: Vec<&[u8]> = relative.split(|byte| *byte == b'/').collect();
    // The last segment may be empty: a trailing slash is allowed.
    let last = segments.pop().unwrap_or_default();
    let is_redundant = |segment: &[u8]| matches!(segment, b"" | b"." | b"..");
    let is_clean =
        !segments.iter().any(|segment| is_redundant(segment)) && !matches!(last, b"." | b"..");
    if is_clean && path.starts_with(b"/") {
        return None;
    }
    let mut cleaned: Vec<&[u8]> = Vec::new();
    for segment in segments.into_iter().chain((last != b"").then_some(last)) {
        match segment {
            b"" | b"." => {}
            b".." => drop(cleaned.pop()),
            segment => cleaned.push(segment),
        }
    }
    let mut clean = vec![b'/'];
    clean.extend(cleaned.join(&b'/'));
    if last.is_empty() && clean.len() > 1 {
        clean.push(b'/');
    }
    Some(clean)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(raw: &str) -> Result<Vec<u8>, ApiError> {
        decode(&format!("/v1/kv/{raw}")).map(|path| path[b"/v1/kv/".len()..].to_vec())
    }

    #[test]
    fn keys_are_the_decoded_bytes() {
        let good: [(&str, &[u8]); 9] = [
            ("a/b", b"a/b"),
            ("a%2fb%2Fc", b"a/b/c"),
            ("a+b%20c", b"a+b c"),
            ("%2561", b"%61"),
            ("dir/", b"dir/"),
            ("...", b"..."),
            ("a..b/.c", b"a..b/.c"),
            ("%ff%fe", b"\xff\xfe"),
            ("%c3%bc", "ü".as_bytes()),
        ];
        for (raw, bytes) in good {
            assert_eq!(key(raw).as_deref(), Ok(bytes), "{raw}");
        }
    }

    #[test]
    fn non_canonical_paths_are_redirected() {
        let moved = [
            ("a//b", "/v1/kv/a/b"),
            ("/a", "/v1/kv/a"),
            ("a/../b", "/v1/kv/b"),
            ("../agent/leave", "/v1/agent/leave"),
            ("%2e%2e/%2e%2e/../..", "/"),
            ("a/./b/", "/v1/kv/a/b/"),
            ("a%2f%2fb", "/v1/kv/a/b"),
            ("a%2f..%2fb%3f", "/v1/kv/b%3F"),
            ("a//", "/v1/kv/a/"),
        ];
        for (raw, canonical) in moved {
            assert_eq!(key(raw), Err(ApiError::Moved(canonical.to_owned())), "{raw}");
        }
    }

    #[test]
    fn invalid_input_is_rejected() {
        for raw in
            ["%", "%2", "%zz", "%+1", "a%00b", "%0a", "%0d", "%1b", "%7f", "%c2%a0", "%e2%80%8b"]
        {
            assert!(matches!(key(raw), Err(ApiError::BadRequest(_))), "{raw}");
        }
        let combining_accent = key("e%cc%81");
        assert_eq!(combining_accent.as_deref(), Ok("e\u{301}".as_bytes()), "it can be printed");
    }

    proptest! {
        #[test]
        fn the_canonical_form_is_stable(raw in "(/|\\.|a|%2f|%2e|%41){0,12}") {
            let Err(ApiError::Moved(canonical)) = decode(&format!("/{raw}")) else {
                return Ok(());
            };
            let decoded = decode(&canonical);
            prop_assert!(decoded.is_ok(), "{canonical}: {decoded:?}");
        }
    }
}
