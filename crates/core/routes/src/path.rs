//! The path of a request. Routes match its normal form, and the backend gets it as it was sent.
//!
//! Servers differ in how they read a path such as `/a/..%2Fb` or `//a;v=1/b`. So this module lists
//! all readings, and a request passes only if they lead to the same route.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// What a path cannot have as it is. `%` is not among it: see [`RequestPath::decoded`].
const UNSAFE: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// The most readings of a path, and the most bytes in all of them.
const READINGS_MAX: usize = 256;
const READINGS_BYTES_MAX: usize = 512 << 10;

/// A path as the client has sent it, and as the proxy and backends may read it.
#[derive(Debug, PartialEq, Eq)]
pub struct RequestPath<'p> {
    /// What the backend gets, unless the route rewrites it.
    pub sent: Cow<'p, str>,
    /// The normal form: without dot segments and repeated slashes, but encoded as by the client.
    pub encoded: Cow<'p, str>,
    /// What routes match: the same, but only `%2F`, `%25` and bytes that are not UTF-8 stay encoded.
    pub decoded: Cow<'p, str>,
    /// What else `sent` may be to a backend, in the form of `decoded`. Empty for most paths.
    pub readings: Vec<String>,
    /// Whether any backend may find the segment `.` or `..` in it.
    pub has_dots: bool,
}

impl<'p> RequestPath<'p> {
    /// Reads a path. `None` if it is not absolute, has a NUL, may lead above the root, or has too
    /// many readings.
    #[must_use]
    pub fn parse(path: &'p str) -> Option<Self> {
        if !path.starts_with('/') {
            return None;
        }
        let is_plain = !path.bytes().any(|b| matches!(b, b'\\' | b';'))
            && !path.as_bytes().windows(2).any(|pair| pair == b"//" || pair == b"/.");
        let has_escapes = path.contains('%');
        if is_plain && !(has_escapes && hides_delimiter(path)) {
            let decoded = if has_escapes { Cow::from(decode(path)) } else { Cow::from(path) };
            let (sent, encoded) = (path.into(), path.into());
            return Some(Self { sent, encoded, decoded, readings: Vec::new(), has_dots: false });
        }
        if path.contains("%00") {
            return None;
        }

        let forms = all_forms(path)?;
        let has_dots = forms.iter().any(|form| has_dot_segment(form));
        let encoded = without_dot_segments(path);
        let decoded = decode(&encoded);
        let others = forms.iter().filter(|form| **form != encoded).map(|form| decode(form));
        let mut readings = Vec::from_iter(others.filter(|reading| *reading != decoded));
        readings.sort();
        readings.dedup();
        let (sent, encoded, decoded) = (path.into(), encoded.into(), decoded.into());
        Some(Self { sent, encoded, decoded, readings, has_dots })
    }

    /// Reads a path as if the client had sent its normal form. `None` also if that has a dot
    /// segment which only some servers see, as in `/a/..%2Fb` and `/a/..;/b`.
    #[must_use]
    pub fn parse_normalized(path: &'p str) -> Option<Self> {
        if !path.starts_with('/') {
            return None;
        }
        let normal = without_dot_segments(path);
        let parsed = RequestPath::parse(&normal).filter(|parsed| !parsed.has_dots)?;
        let (decoded, readings) = (parsed.decoded.into_owned().into(), parsed.readings);
        let (sent, encoded) = (normal.clone().into(), normal.into());
        Some(Self { sent, encoded, decoded, readings, has_dots: false })
    }

    /// Whether the client has sent the normal form.
    #[must_use]
    pub fn is_normal(&self) -> bool {
        self.sent == self.encoded
    }
}

/// Whether a path has an escape for NUL, or one that [`STEPS`] decode.
fn hides_delimiter(path: &str) -> bool {
    let mut codes = path.split('%').skip(1).filter_map(|rest| rest.get(..2));
    codes
        .any(|code| ["00", "2E", "2F", "3B", "5C"].iter().any(|one| one.eq_ignore_ascii_case(code)))
}

/// What some servers do to a path, beside resolving its dots. `None` if it changes nothing.
const STEPS: [fn(&str) -> Option<String>; 5] = [
    |path| replace(path, &[("%2F", "/"), ("%2f", "/")]),
    |path| {
        let dots = [("%2E", "."), ("%2e", ".")];
        replace(
            path,
            &[dots, [("%5C", "\\"), ("%5c", "\\")], [("%3B", ";"), ("%3b", ";")]].concat(),
        )
    },
    |path| replace(path, &[("\\", "/")]),
    without_parameters,
    with_single_slashes,
];

/// The path, and all that any of the steps make of it in any order.
fn all_forms(path: &str) -> Option<Vec<String>> {
    let (mut forms, mut done) = (vec![path.to_owned()], 0);
    while let Some(form) = forms.get(done) {
        let mut next = Vec::from_iter(STEPS.iter().filter_map(|step| step(form)));
        if has_dot_segment(form) {
            let (resolved, leaves_root) = resolve_dots(form);
            next.push((!leaves_root).then_some(resolved)?);
        }
        for form in next {
            if !forms.contains(&form) {
                forms.push(form);
            }
        }
        if forms.len() > READINGS_MAX || forms.len() * path.len() > READINGS_BYTES_MAX {
            return None;
        }
        done += 1;
    }

    // A parser of URLs takes `//a/b` for the path `/b` of the host `a`.
    let after_host = |form: &String| {
        let rest = form.strip_prefix("//")?.trim_start_matches('/');
        let path = rest.find('/').map_or("/", |at| &rest[at..]);
        Some([path.to_owned(), resolve_dots(path).0])
    };
    let of_urls = Vec::from_iter(forms.iter().filter_map(after_host).flatten());
    forms.extend(of_urls);
    Some(forms)
}

fn replace(path: &str, pairs: &[(&str, &str)]) -> Option<String> {
    let found = pairs.iter().filter(|(old, _)| path.contains(old));
    found.fold(None, |done: Option<String>, (old, new)| {
        Some(done.as_deref().unwrap_or(path).replace(old, new))
    })
}

/// Drops each `;parameter`, as Tomcat does.
fn without_parameters(path: &str) -> Option<String> {
    let names = path.split('/').map(|segment| segment.split(';').next().unwrap_or_default());
    path.contains(';').then(|| Vec::from_iter(names).join("/"))
}

fn with_single_slashes(path: &str) -> Option<String> {
    let mut last = '\0';
    let is_kept = |next: &char| std::mem::replace(&mut last, *next) != '/' || *next != '/';
    path.contains("//").then(|| path.chars().filter(is_kept).collect())
}

fn has_dot_segment(path: &str) -> bool {
    path.split('/').any(|segment| matches!(segment, "." | ".."))
}

/// Resolves `.` and `..` as RFC 3986 does, which keeps empty segments. Also returns whether one
/// leads above the root.
fn resolve_dots(path: &str) -> (String, bool) {
    let (mut kept, mut leaves_root, mut is_directory) = (Vec::new(), false, false);
    for segment in path.split('/').skip(1) {
        is_directory = matches!(segment, "." | "..");
        if segment == ".." {
            leaves_root |= kept.pop().is_none();
        } else if !is_directory {
            kept.push(segment);
        }
    }
    kept.extend(is_directory.then_some(""));
    (format!("/{}", kept.join("/")), leaves_root)
}

/// Resolves `.` and `..`, encoded or not, and merges slashes.
fn without_dot_segments(path: &str) -> String {
    let (mut kept, mut is_directory) = (Vec::new(), false);
    for segment in path.split('/') {
        let dots = segment.len() <= "%2e%2e".len() && segment.starts_with(['.', '%']);
        let plain =
            if dots { Cow::from(percent_decode_str(segment)) } else { segment.as_bytes().into() };
        is_directory = matches!(&*plain, b"" | b"." | b"..");
        if *plain == *b".." {
            kept.pop();
        } else if !is_directory {
            kept.push(segment);
        }
    }
    let end = if is_directory && !kept.is_empty() { "/" } else { "" };
    format!("/{}{end}", kept.join("/"))
}

/// The form of a path that routes match: see [`RequestPath::decoded`].
#[must_use]
pub fn decode(path: &str) -> String {
    let segment = |segment: &str| {
        let bytes = Cow::from(percent_decode_str(segment));
        let mut text = String::with_capacity(bytes.len());
        for chunk in bytes.utf8_chunks() {
            text += &chunk.valid().replace('%', "%25").replace('/', "%2F");
            text.extend(chunk.invalid().iter().map(|b| percent_encoding::percent_encode_byte(*b)));
        }
        text
    };
    path.split('/').map(segment).collect::<Vec<_>>().join("/")
}

/// Encodes a part of a decoded path again.
#[must_use]
pub fn encode(decoded: &str) -> Cow<'_, str> {
    utf8_percent_encode(decoded, UNSAFE).into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_are_normalized() {
        for (path, encoded, decoded) in [
            ("/", "/", "/"),
            ("/a/b.txt", "/a/b.txt", "/a/b.txt"),
            ("/a/./b/../c", "/a/c", "/a/c"),
            ("/a/%2e%2E/b", "/b", "/b"),
            ("//a///b//", "/a/b/", "/a/b/"),
            ("/a/..", "/", "/"),
            ("/a/b/.", "/a/b/", "/a/b/"),
            ("/.well-known/...", "/.well-known/...", "/.well-known/..."),
            ("/%61dmin/%c3%bc%20", "/%61dmin/%c3%bc%20", "/admin/ü "),
            ("/a%2fb/100%25/%ff/%", "/a%2fb/100%25/%ff/%", "/a%2Fb/100%25/%FF/%25"),
        ] {
            let parsed = RequestPath::parse(path).unwrap();
            assert_eq!((&*parsed.encoded, &*parsed.decoded), (encoded, decoded), "{path}");
        }
    }

    #[test]
    fn no_path_leads_above_the_root() {
        for path in ["*", "a", "/a%00", "/../a", "/%2e%2e/a", "/a/..%2f..", "/..;/b", "/..\\b"] {
            assert_eq!(RequestPath::parse(path), None, "{path}");
        }
    }

    #[test]
    fn the_readings_of_other_servers_are_known() {
        for (path, reading) in [
            ("/a/../b", "/a/../b"),
            ("/a//../b", "/a/b"),
            ("/a/../b/%2e%2e/c", "/b/../c"),
            ("/a/..%2fb", "/b"),
            ("/a/..;v/b", "/b"),
            ("/a/..%3Bv/b", "/b"),
            ("/a\\..\\b", "/b"),
            ("/a%5c%2e%2e%5cb", "/b"),
            ("/a/../b%2Fc", "/b/c"),
            ("//a/b", "/b"),
            ("/\\a/b", "/b"),
        ] {
            let readings = RequestPath::parse(path).unwrap().readings;
            assert!(readings.iter().any(|one| one == reading), "{path}: {readings:?}");
        }
        assert!(RequestPath::parse("/a%20b/.c%2E").unwrap().readings.is_empty());
    }

    #[test]
    fn the_readings_have_a_limit() {
        let path = |bytes| format!("/a//b;c/./d%2Fe\\f/{}", "g".repeat(bytes));
        assert!(RequestPath::parse(&path(4_000)).is_some());
        assert!(RequestPath::parse(&path(60_000)).is_none());
    }

    #[test]
    fn a_normalized_path_has_no_hidden_dot_segments() {
        assert_eq!(RequestPath::parse_normalized("/../a//./b").unwrap().sent, "/a/b");
        for path in ["*", "/a/..%2fb", "/a/..;/b", "/a/..\\b", "/a%5c%2e%2e%5cb", "/a%00"] {
            assert_eq!(RequestPath::parse_normalized(path), None, "{path}");
        }
    }

    #[test]
    fn no_escape_with_another_reading_counts_as_plain() {
        for byte in 1..=u8::MAX {
            for path in [format!("/a%{byte:02x}b"), format!("/a%%{byte:02X}")] {
                assert_eq!(hides_delimiter(&path), all_forms(&path).unwrap().len() > 1, "{path}");
            }
        }
    }

    proptest! {
        #[test]
        fn a_normal_path_stays_as_it_is(path in "(/|\\.|a|;|%|%2e|%2F|%5c|%25|%ff|ü){0,12}") {
            let path = format!("/{path}");
            let Some(first) = RequestPath::parse_normalized(&path) else { return Ok(()) };
            prop_assert_eq!(&RequestPath::parse(&first.encoded).unwrap(), &first);
            prop_assert_eq!(&decode(&encode(&first.decoded)), &first.decoded);
            let everything = percent_decode_str(&first.encoded).decode_utf8_lossy();
            prop_assert!(!everything.split(['/', '\\']).any(|part| part == ".."));
        }
    }
}
