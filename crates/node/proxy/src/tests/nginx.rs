//! The proxy beside a real nginx, on odd requests and responses. Both must give the backend and the
//! client the same, but for the differences that are listed here with their reasons.
//!
//! Each character of a text stands for one byte, as in Latin-1.

mod stage;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use stage::Stage;

const SEED: u64 = 7;
const ROUNDS: usize = 400;

/// A part of an exchange that is not the usual one.
#[derive(Clone, Copy, Debug)]
enum Odd<'t> {
    RequestLine(&'t str),
    RequestHeader(&'t str),
    /// The headers that announce a body, an empty line, and the body.
    RequestBody(&'t str),
    StatusLine(&'t str),
    ResponseHeader(&'t str),
    ResponseBody(&'t str),
}

use Odd::{RequestBody, RequestHeader, RequestLine, ResponseBody, ResponseHeader, StatusLine};

/// What both pass on, alone and together.
const PASSED: &[Odd<'_>] = &[
    RequestLine("GET /img/300/https://example.com/a.jpg HTTP/1.1"),
    RequestLine("PUT /bucket//key/./a HTTP/1.1"),
    RequestLine("GET /q?query=up{job=\"x\"}&a=<b>&c=\u{e4} HTTP/1.1"),
    RequestLine("GET /a/b/..%2Fc%2F.%2Fd? HTTP/1.1"),
    RequestLine("POST  /a<  HTTP/1.1 "),
    RequestLine("\r\nPROPFIND http://a.test/a//b?c=\" HTTP/1.1"),
    RequestHeader("SOAPAction: \"a\""),
    RequestHeader("x-amz-meta-myKey: 1"),
    RequestHeader("X-Twice: 1\r\nx-TWICE: 2"),
    RequestHeader("X-Empty:"),
    RequestHeader("X-Tight:a\tb  "),
    RequestHeader("X-Latin: \u{e4}"),
    RequestHeader("X-Item[1]: a"),
    RequestHeader("X_Underscore: a"),
    RequestHeader("X-Bare: a\nX-Feed: b"),
    RequestBody("content-LENGTH: 019\r\n\r\nGET /< HTTP/1.1\r\n\r\n"),
    RequestBody("Transfer-Encoding: Chunked\r\n\r\n11;a=b\r\nGET /< HTTP/1.1\r\n\r\n0\r\n\r\n"),
    StatusLine("HTTP/1.1  200 OK"),
    StatusLine("HTTP/1.1 200"),
    StatusLine("HTTP/1.1 404.3 Not Found"),
    StatusLine("HTTP/1.2 299 Gr\u{fc}n"),
    StatusLine("HTTP/2.0 799 \u{1}"),
    StatusLine("HTTP/1.1 304 Not Modified"),
    ResponseHeader("ETag: \"a\"\r\nWWW-Authenticate: b\r\nx-amz-meta-myKey: 1"),
    ResponseHeader("Content-Disposition: attachment; filename=\"\u{e4}.txt\""),
    ResponseHeader("X_Underscore:a\nX-Empty:"),
    ResponseBody("\r\nuntil the end"),
    ResponseBody("Content-Length: 2\n\nokay"),
    ResponseBody("Transfer-Encoding: chunked\r\n\r\n2;a\r\nok\r\n0\r\nX-Sum: 1\r\n\r\n"),
];

/// What both refuse.
const REFUSED: &[Odd<'_>] = &[
    RequestLine("GET /../a HTTP/1.1"),
    RequestLine("GET /a/..%2F..%2Fb HTTP/1.1"),
    RequestLine("GET /a%00 HTTP/1.1"),
    RequestLine("GET /a b HTTP/1.1"),
    RequestLine("GET /<\u{1} HTTP/1.1"),
    RequestLine("GET /\u{7f} HTTP/1.1"),
    RequestLine(" GET /< HTTP/1.1"),
    RequestLine("GET a HTTP/1.1"),
    RequestLine("OPTIONS * HTTP/1.1"),
    RequestHeader("X-Space : a"),
    RequestHeader("X-Fold: a\r\n b"),
    RequestHeader("X-Zero: \0"),
    RequestHeader("Host: b.test"),
    RequestBody("Content-Length: +1\r\n\r\na"),
    RequestBody("Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n"),
];

/// Where the proxy differs, and why.
const DIFFERENCES: &[(Odd<'_>, &str)] = &[
    (RequestLine("GET /a#b HTTP/1.1"), "a fragment is dropped: some backends take it for a path"),
    (RequestLine("GET /..;/a HTTP/1.1"), "refused: Tomcat would leave its root"),
    (RequestLine("GET /100% HTTP/1.1"), "passed on: the backend may know what it means"),
    (RequestLine("get / HTTP/1.1"), "passed on: any token is a method"),
    (RequestLine("TRACE / HTTP/1.1"), "passed on: the backend chooses its methods"),
    (RequestLine("GET / HTTP/1.2"), "refused: no client sends this version"),
    (RequestHeader("X.Dot: a"), "passed on: the name is valid"),
    (RequestHeader("X-Control: \u{1}"), "refused, as RFC 9110 allows"),
    (RequestHeader("No-Colon"), "refused: a proxy in front may have read it in another way"),
    (RequestBody("Transfer-Encoding: chunked\r\n\r\n1\na\n0\n\n"), "refused: it smuggles requests"),
    (
        StatusLine("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK"),
        "this nginx takes it for final",
    ),
    (StatusLine("SSH-2.0-OpenSSH"), "502: without a status line, any server could be published"),
    (StatusLine("HTTP/1.1 101 Switching Protocols"), "502: unasked, it would open a tunnel"),
    (ResponseBody("Content-Length: x\r\n\r\nok"), "502, as RFC 9112 asks"),
    (ResponseHeader("X-Odd(1): a"), "dropped: HTTP/2 and many clients refuse such a name"),
    (ResponseHeader("X-Control: \u{1}"), "dropped, for the same reason"),
    (ResponseHeader("X-Space : a"), "passed on without the space, as RFC 9112 asks"),
    (ResponseHeader("X-Fold: a\r\n b"), "passed on in one line, as RFC 9112 allows"),
    (ResponseHeader("X-Accel-Buffering: no"), "passed on: nginx's own headers mean nothing here"),
];

/// The request and the response that have these parts.
fn exchange(host: &str, parts: &[Odd<'_>]) -> (String, String) {
    let (mut line, mut headers, mut body) = ("GET / HTTP/1.1", String::new(), "\r\n");
    let (mut status, mut fields) = ("HTTP/1.1 200 OK", String::new());
    let mut content = "Content-Length: 2\r\n\r\nok";
    for part in parts {
        match *part {
            RequestLine(text) => line = text,
            RequestHeader(text) => headers += &format!("{text}\r\n"),
            RequestBody(text) => body = text,
            StatusLine(text) => status = text,
            ResponseHeader(text) => fields += &format!("{text}\r\n"),
            ResponseBody(text) => content = text,
        }
    }
    (
        format!("{line}\r\nHost: {host}\r\nConnection: close\r\n{headers}{body}"),
        format!("{status}\r\nConnection: close\r\n{fields}{content}"),
    )
}

fn random_text(random: &mut StdRng, pieces: &[&str], most: usize) -> String {
    (0..random.random_range(0..=most)).map(|_| *pieces.choose(random).unwrap()).collect()
}

#[test]
fn only_the_listed_differences_exist() {
    let Some(stage) = Stage::start() else { return };
    let cookies = Vec::from_iter((0..110).map(|number| format!("Set-Cookie: c{number}=1")));
    let cookies = cookies.join("\r\n");
    let many = [RequestHeader(&cookies), ResponseHeader(&cookies)];

    let mut faults = Vec::new();
    let mut check = |part: Odd<'_>, expected: &str| {
        let [ours, theirs] = stage.play(&exchange("a.test", &[part]));
        let found = match (ours == theirs, ours.is_refused()) {
            (true, false) => "passed",
            (true, true) => "refused",
            (false, _) => "different",
        };
        if found != expected {
            faults.push(format!("{part:?} is {found}:\n  {ours:?}\n  {theirs:?}"));
        }
    };
    PASSED.iter().chain(&many).for_each(|part| check(*part, "passed"));
    REFUSED.iter().for_each(|part| check(*part, "refused"));
    DIFFERENCES.iter().for_each(|(part, _)| check(*part, "different"));
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn random_exchanges_pass_as_through_nginx() {
    let Some(stage) = Stage::start() else { return };
    let pieces = "/ / // . .. %2e %2F %2f %5C %25 %20 \\ ; a : = & + ' \" < > ` { } | ^ [ ] ~ ? \
        \u{e4} \u{c3}\u{a4} \u{ef}\u{9c}\u{bc} \u{ff}";
    let (pieces, random) = (Vec::from_iter(pieces.split(' ')), &mut StdRng::seed_from_u64(SEED));
    for _ in 0..ROUNDS {
        // No reading leads above the root from this depth.
        let line = format!("POST /1/2/3/4/5/6/{} HTTP/1.1", random_text(random, &pieces, 10));
        let mut parts = vec![RequestLine(&line)];
        let others = PASSED.iter().filter(|part| !matches!(part, RequestLine(_)));
        parts.extend(others.filter(|_| random.random_ratio(1, 8)));

        let [ours, theirs] = stage.play(&exchange("a.test", &parts));
        assert!(ours == theirs && !ours.is_refused(), "{parts:?}\n{ours:?}\n{theirs:?}");
    }
}

/// The proxy refuses more: nginx does not ask how its backend will read the path.
#[test]
fn no_random_path_passes_a_guard_that_nginx_applies() {
    let Some(stage) = Stage::start() else { return };
    let pieces =
        ["/admin", "/%61dmin", "/a", "/a", "/", "/.", "/..", "/%2e%2e", "%2F", "%2F..", ";"];
    let (random, mut passed) = (&mut StdRng::seed_from_u64(SEED), 0);
    for _ in 0..ROUNDS {
        let path = format!("/{}", random_text(random, &pieces, 5).trim_start_matches('/'));
        let line = format!("GET {path} HTTP/1.1");
        let [ours, theirs] = stage.play(&exchange("guarded.test", &[RequestLine(&line)]));
        let may_be_guarded = path.contains("dmin") || path.contains("..") || path.contains("%2e");
        let is_stricter = ours.is_refused() && may_be_guarded;
        assert!(ours == theirs || is_stricter, "{path}\n{ours:?}\n{theirs:?}");
        passed += usize::from(!ours.is_refused());
    }
    assert!((ROUNDS / 10..ROUNDS * 9 / 10).contains(&passed), "{passed}");
}
