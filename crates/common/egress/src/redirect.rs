//! One step of a redirect; pure.
//!
//! `reqwest` is not left to follow them. It gives each step the headers of the first request, and
//! removes logins only if that very step changes the server. So a second server gets them, and the
//! proxy's too, by redirecting to itself.

use http::header::{AUTHORIZATION, LOCATION};
use http::{HeaderMap, StatusCode};
use reqwest::Url;

/// The most redirects that a request follows.
pub const REDIRECTS_MAX: usize = 10;

/// Where the answer from `url` redirects to. If that is another server, `request` loses its login.
pub fn follow_redirect(
    url: &Url,
    status: StatusCode,
    answer: &HeaderMap,
    request: &mut HeaderMap,
) -> Option<Url> {
    if !matches!(status.as_u16(), 301..=303 | 307 | 308) {
        return None;
    }

    let target = url.join(&String::from_utf8_lossy(answer.get(LOCATION)?.as_bytes())).ok()?;
    if target.origin() != url.origin() {
        request.remove(AUTHORIZATION);
    }
    Some(target)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_the_same_server_gets_the_login() {
        let url = Url::parse("https://a.test/old").unwrap();
        for (status, location, expected, has_login) in [
            (301, "new", Some("https://a.test/new"), true),
            (307, "//b.test", Some("https://b.test/"), false),
            (308, "//a.test:444", Some("https://a.test:444/"), false),
            (302, "http://a.test", Some("http://a.test/"), false),
            (202, "//b.test", None, true),
        ] {
            let answer = HeaderMap::from_iter([(LOCATION, HeaderValue::from_static(location))]);
            let mut request =
                HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static("x"))]);
            let status = StatusCode::from_u16(status).unwrap();
            let target = follow_redirect(&url, status, &answer, &mut request);

            assert_eq!(target.as_ref().map(Url::as_str), expected);
            assert_eq!(request.contains_key(AUTHORIZATION), has_login, "{location}");
        }
    }
}
