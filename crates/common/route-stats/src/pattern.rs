//! Turns a request's path into a short pattern, such as `/orders/:id`, without allocating.

/// The most segments in a pattern, and its longest length. A `*` replaces the rest of the path.
pub const DEPTH_MAX: usize = 6;
pub const PATTERN_BYTES_MAX: usize = 96;
/// A longer segment is an ID.
const SEGMENT_BYTES_MAX: usize = 40;
const ID: &str = ":id";
const WILDCARD: &str = "/*";

/// A path pattern. It starts with a slash, and only has visible ASCII characters.
#[derive(Clone)]
pub struct PathPattern {
    bytes: [u8; PATTERN_BYTES_MAX],
    length: usize,
}

impl PathPattern {
    /// The pattern of a path without a query string. Empty segments are ignored.
    #[must_use]
    pub fn of(path: &str) -> Self {
        let mut pattern = Self { bytes: [0; PATTERN_BYTES_MAX], length: 0 };
        let segments = path.as_bytes().split(|byte| *byte == b'/');
        for (depth, segment) in segments.filter(|segment| !segment.is_empty()).enumerate() {
            let segment = if is_id(segment) { ID.as_bytes() } else { segment };
            let end = pattern.length + 1 + segment.len();
            if depth == DEPTH_MAX || end + WILDCARD.len() > PATTERN_BYTES_MAX {
                pattern.push(WILDCARD.as_bytes());
                break;
            }
            pattern.push(b"/");
            pattern.push(segment);
        }
        if pattern.length == 0 {
            pattern.push(b"/");
        }
        pattern
    }

    /// The wildcard for everything below one of a pattern's [`parents`].
    pub(crate) fn below(parent: &str) -> Self {
        let mut pattern = Self { bytes: [0; PATTERN_BYTES_MAX], length: 0 };
        pattern.push(parent.as_bytes());
        pattern.push(b"*");
        pattern
    }

    fn push(&mut self, text: &[u8]) {
        let end = self.length + text.len();
        if let Some(space) = self.bytes.get_mut(self.length..end) {
            space.copy_from_slice(text);
            self.length = end;
        }
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.bytes[..self.length]).expect("only whole texts are pushed")
    }

    /// Whether this pattern is the route's, or is below the route's wildcard.
    #[must_use]
    pub fn belongs_to(&self, route: &str) -> bool {
        let own = self.as_str();
        match route.strip_suffix('*').filter(|_| is_wildcard(route)) {
            Some(parent) => own.len() > parent.len() && own.starts_with(parent),
            None => own == route,
        }
    }
}

pub(crate) fn is_wildcard(pattern: &str) -> bool {
    pattern.ends_with(WILDCARD)
}

/// The prefixes that end in a slash, shortest first: `/` and `/a/` for `/a/b`.
pub(crate) fn parents(pattern: &str) -> impl DoubleEndedIterator<Item = &str> {
    let slashes = pattern.match_indices('/').map(|(index, _)| index + 1);
    slashes.filter(|end| *end < pattern.len()).map(|end| &pattern[..end])
}

/// Whether a segment is a number, a UUID, a hash, a token or an email address. Segments that are
/// unsafe to show, or that look like a placeholder, count as IDs too.
fn is_id(segment: &[u8]) -> bool {
    let length = segment.len();
    if length > SEGMENT_BYTES_MAX || segment == b"*" || segment.starts_with(b":") {
        return true;
    }
    let mut digits = 0;
    let mut capitals = 0;
    let mut is_hex = true;
    for (index, byte) in segment.iter().enumerate() {
        match byte {
            b'g'..=b'z' => is_hex = false,
            b'a'..=b'f' | b'-' => {}
            b'0'..=b'9' => digits += 1,
            b'A'..=b'Z' => {
                capitals += 1;
                is_hex &= *byte <= b'F';
            }
            b'@' => return true,
            b'%' if segment[index..].starts_with(b"%40") => return true,
            _ if byte.is_ascii_graphic() => is_hex = false,
            _ => return true,
        }
    }
    digits == length
        || (length >= 7 && is_hex && digits > 0)
        || (length >= 12 && digits >= 4)
        || (length >= 16 && digits > 0 && capitals >= 5)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn ids_are_replaced_and_names_are_kept() {
        for (path, pattern) in [
            ("", "/"),
            ("/", "/"),
            ("//checkout/", "/checkout"),
            ("/api/v2/orders/17/items", "/api/v2/orders/:id/items"),
            ("/u/3f2b8c1e-9d4a-4b6f-8a21-0c5d7e9f1a3b", "/u/:id"),
            ("/commit/e3a1e49", "/commit/:id"),
            ("/archive/2027-01-03", "/archive/:id"),
            ("/reset/V1StGXR8_ZdHiB-myT", "/reset/:id"),
            ("/assets/main.4f3a9c1b.js", "/assets/:id"),
            ("/users/eve%40example.com", "/users/:id"),
            ("/oauth2/callback", "/oauth2/callback"),
            ("/feed/decade", "/feed/decade"),
            ("/shop.v1.CartService/AddItem", "/shop.v1.CartService/AddItem"),
            ("/a/\u{1b}[2J/ü/*", "/a/:id/:id/:id"),
            ("/a/b/c/d/e/f/g/h", "/a/b/c/d/e/f/*"),
        ] {
            assert_eq!(PathPattern::of(path).as_str(), pattern, "{path}");
        }
    }

    #[test]
    fn a_wildcard_covers_what_is_below_its_parent() {
        let belongs = |path, route| PathPattern::of(path).belongs_to(route);
        assert!(belongs("/orders/7", "/orders/:id") && belongs("/blog/a/b", "/blog/*"));
        assert!(!belongs("/blog", "/blog/*") && !belongs("/blogs/a", "/blog/*"));
        assert!(!belongs("/", "/*") && !belongs("/orders/7/items", "/orders/:id"));
    }

    proptest! {
        #[test]
        fn a_pattern_is_short_and_safe(path in "(/([a-z]{0,45}|\\PC{0,4}|[ -~]{0,9})){0,9}") {
            let pattern = PathPattern::of(&path);
            let text = pattern.as_str();
            prop_assert!(text.starts_with('/') && text.bytes().all(|byte| byte.is_ascii_graphic()));
            prop_assert!(text.matches('/').count() <= DEPTH_MAX + 1);
            prop_assert!(pattern.belongs_to(text));
            for parent in parents(text) {
                let wildcard = PathPattern::below(parent);
                prop_assert!(is_wildcard(wildcard.as_str()) && pattern.belongs_to(wildcard.as_str()));
            }
        }

        #[test]
        fn numbers_never_make_new_patterns(name in "[g-z]{1,20}", id in any::<u128>()) {
            let pattern = PathPattern::of(&format!("/{name}/{id}"));
            prop_assert_eq!(pattern.as_str(), format!("/{name}/:id"));
        }
    }
}
