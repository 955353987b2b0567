//! What a pull asks for: manifests that the store has, broken downloads, late challenges.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::{FakeRegistry, app, fixture, header, keychain_with, plain};
use crate::digest::Digest;
use crate::manifest::architecture;
use crate::progress::Progress;
use crate::registry::RegistryConfig;
use crate::samples::{Sample, index_of};

/// A response that a test can change.
struct Answer {
    status: &'static str,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
    /// How much of the body is sent before the connection breaks.
    most: usize,
}

/// The first lines of the requests that a server has got.
#[derive(Clone, Default)]
struct RequestLog(Arc<Mutex<Vec<String>>>);

impl RequestLog {
    /// The methods of the requests for such paths since the last call.
    fn take(&self, path: &str) -> Vec<String> {
        let lines = std::mem::take(&mut *self.0.lock());
        let lines = lines.iter().filter(|line| line.contains(path));
        lines.map(|line| line.split(' ').next().unwrap().to_owned()).collect()
    }
}

/// Serves a registry whose responses a function changes. It gets the head of the request.
async fn serve(
    registry: FakeRegistry,
    mut change: impl FnMut(&[String], &mut Answer) + Send + 'static,
) -> (SocketAddr, RequestLog) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, log) = (listener.local_addr().unwrap(), RequestLog::default());
    let requests = log.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (mut lines, mut head) = (BufReader::new(&mut stream).lines(), Vec::new());
            while let Some(line) = lines.next_line().await.ok().flatten().filter(|l| !l.is_empty())
            {
                head.push(line);
            }
            if !head.first().is_some_and(|line| line.ends_with("HTTP/1.1")) {
                continue;
            }
            requests.0.lock().push(head[0].clone());
            let (status, body, _) = registry.response(&head, "");
            let headers = vec![("Docker-Content-Digest", Digest::of(&body).to_string())];
            let most = if head[0].starts_with("HEAD") { 0 } else { usize::MAX };
            let mut answer = Answer { status, headers, body, most };
            change(&head, &mut answer);
            let Answer { status, headers, mut body, most } = answer;
            let mut text = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n", body.len());
            for (name, value) in headers {
                write!(text, "{name}: {value}\r\n").unwrap();
            }
            body.truncate(most);
            let all = [text.as_bytes(), b"Connection: close\r\n\r\n", &body].concat();
            drop(stream.write_all(&all).await);
        }
    });
    (address, log)
}

/// A registry in which `team/app:1` is an index.
fn with_index() -> FakeRegistry {
    let sample = Sample::small("x");
    let mut registry = FakeRegistry::new(&sample);
    let index = index_of(&[(architecture(), &sample.registry_form().0)]);
    registry.manifests.insert(Digest::of(&index).to_string(), index.clone());
    registry.manifests.insert("1".to_owned(), index);
    registry
}

#[tokio::test]
async fn an_unchanged_image_costs_no_get_of_a_manifest() {
    let Some(fixture) = fixture() else { return };
    let (address, log) = serve(with_index(), |_, _| {}).await;
    let (tag, config) = (app(address), plain(address));
    let first = fixture.store.pull(&tag, &config, Progress::none()).await.unwrap();
    assert_eq!(log.take("/manifests/"), ["GET", "GET"]);
    for reference in [tag.clone(), tag.pinned(first.target())] {
        let again = fixture.store.pull(&reference, &config, Progress::none()).await.unwrap();
        assert_eq!((again.digest, again.index), (first.digest, first.index));
        assert_eq!(log.take("/team/"), ["HEAD"], "{reference}");
    }
    assert_eq!(fixture.store.describe_remote(&tag, &config).await.unwrap().digest, first.target());
    assert_eq!(log.take("/team/"), ["HEAD"]);
}

#[tokio::test]
async fn a_repeated_lookup_sends_only_head_and_still_needs_the_password() {
    let Some(fixture) = fixture() else { return };
    let mut registry = with_index();
    registry.password = Some("secret");
    let (address, log) = serve(registry, |_, answer| {
        answer.headers.push(("WWW-Authenticate", "Basic realm=\"x\"".to_owned()));
    })
    .await;
    let with_password = |password| RegistryConfig {
        keychain: keychain_with(&address.to_string(), "me", password),
        ..plain(address)
    };
    let (store, config) = (&fixture.store, with_password("secret"));

    let digest = store.remote_digest(&app(address), &config).await.unwrap();
    assert_eq!(log.take("/team/"), ["HEAD"]);
    let pinned = app(address).pinned(digest);
    for expected in [&["GET", "HEAD", "GET", "GET"][..], &["HEAD", "HEAD"]] {
        assert_eq!(store.describe_remote(&pinned, &config).await.unwrap().digest, digest);
        assert_eq!(store.remote_defaults(&pinned, &config).await.unwrap().cmd, ["/bin/x"]);
        assert_eq!(log.take("/team/"), expected);
    }

    let wrong = with_password("wrong");
    assert!(store.remote_digest(&pinned, &wrong).await.unwrap_err().is_refusal());
    assert!(store.describe_remote(&pinned, &wrong).await.unwrap_err().is_refusal());
    assert!(store.remote_defaults(&pinned, &wrong).await.unwrap_err().is_refusal());
}

#[tokio::test]
async fn the_manifest_is_fetched_unless_head_confirms_it() {
    let Some(fixture) = fixture() else { return };
    let changes: [fn(&mut Answer); 4] = [
        |answer| answer.status = "405 Method Not Allowed",
        |answer| answer.status = "404 Not Found",
        |answer| answer.headers.clear(),
        |answer| answer.headers[0].1 = Digest::of(b"a newer image").to_string(),
    ];
    for change in changes {
        let of_head = move |head: &[String], answer: &mut Answer| {
            if head[0].starts_with("HEAD") {
                change(answer);
            }
        };
        let (address, log) = serve(with_index(), of_head).await;
        for expected in [["GET", "GET"], ["HEAD", "GET"]] {
            fixture.store.pull(&app(address), &plain(address), Progress::none()).await.unwrap();
            assert_eq!(log.take("/manifests/"), expected);
        }
    }
}

/// The offset that a request asks for.
fn offset(head: &[String]) -> Option<usize> {
    header(head, "range")?.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok()
}

#[tokio::test]
async fn a_download_continues_as_long_as_it_makes_progress() {
    // Whether the server knows ranges, and whether it sends more than the first bytes.
    for (has_ranges, advances) in [(true, true), (false, true), (true, false), (false, false)] {
        let Some(fixture) = fixture() else { return };
        let cut = move |head: &[String], answer: &mut Answer| {
            if !head[0].contains("/blobs/") {
                return;
            }
            let (first, size) = (offset(head).unwrap_or(0), answer.body.len());
            answer.most = if advances { first + 10 } else { 10 };
            if has_ranges && first > 0 {
                answer.status = "206 Partial Content";
                answer
                    .headers
                    .push(("Content-Range", format!("bytes {first}-{}/{size}", size - 1)));
                answer.body.drain(..first);
                answer.most -= first;
            }
        };
        let (address, log) = serve(FakeRegistry::new(&Sample::small("whole")), cut).await;
        let pulled = fixture.store.pull(&app(address), &plain(address), Progress::none()).await;
        if advances {
            assert_eq!(std::fs::read(pulled.unwrap().layers[0].join("f")).unwrap(), b"whole");
            assert!(log.take("/blobs/").len() > 14, "more than the limit of retries");
        } else {
            let error = pulled.unwrap_err().to_string();
            assert!(error.contains(&format!("{address} has sent 10 of the")), "{error}");
        }
    }
}

#[tokio::test]
async fn the_challenge_of_a_repository_is_answered() {
    let Some(fixture) = fixture() else { return };
    for by_token in [false, true] {
        let mut registry = FakeRegistry::new(&Sample::small("x"));
        (registry.password, registry.by_token) = (Some("secret"), by_token);
        let open_root = move |head: &[String], answer: &mut Answer| {
            let realm = format!("realm=\"http://{}/token\"", header(head, "host").unwrap());
            if head[0].starts_with("GET /v2/ ") {
                answer.status = "200 OK";
            } else if answer.status.starts_with("401") {
                let scheme = if by_token { "Bearer" } else { "Basic" };
                answer.headers.push(("WWW-Authenticate", format!("{scheme} {realm}")));
            }
        };
        let (address, _) = serve(registry, open_root).await;
        for (password, is_right) in [("secret", true), ("wrong", false)] {
            let keychain = keychain_with(&address.to_string(), "me", password);
            let config = RegistryConfig { keychain, ..plain(address) };
            let pulled = fixture.store.pull(&app(address), &config, Progress::none()).await;
            assert_eq!(pulled.is_ok(), is_right, "{pulled:?}");
        }
    }
}

#[tokio::test]
async fn a_local_registry_gets_no_password_unless_it_is_named_as_insecure() {
    let Some(fixture) = fixture() else { return };
    let seen = Arc::new(Mutex::new(false));
    let has_password = seen.clone();
    let watch = move |head: &[String], answer: &mut Answer| {
        *has_password.lock() |= header(head, "authorization").is_some();
        answer.headers.push(("WWW-Authenticate", "Basic realm=\"x\"".to_owned()));
    };
    let (address, _) = serve(FakeRegistry::new(&Sample::small("x")), watch).await;
    for (config, is_sent) in [(RegistryConfig::default(), false), (plain(address), true)] {
        let keychain = keychain_with(&address.to_string(), "me", "secret");
        let config = RegistryConfig { keychain, ..config };
        fixture.store.pull(&app(address), &config, Progress::none()).await.unwrap();
        assert_eq!(*seen.lock(), is_sent);
    }
}

#[tokio::test]
async fn the_target_of_a_redirect_gets_no_password() {
    let Some(fixture) = fixture() else { return };
    let seen = Arc::new(Mutex::new((false, false)));
    let requests = seen.clone();
    let challenge = move |head: &[String], answer: &mut Answer| {
        let mut seen = requests.lock();
        *seen = (true, seen.1 || header(head, "authorization").is_some());
        let realm = format!("Bearer realm=\"http://{}/token\"", header(head, "host").unwrap());
        answer.status = "401 Unauthorized";
        answer.headers.push(("WWW-Authenticate", realm));
    };
    let (other, _) = serve(FakeRegistry::new(&Sample::small("x")), challenge).await;
    let redirect = move |head: &[String], answer: &mut Answer| {
        if head[0].starts_with("GET /v2/ ") {
            answer.status = "307 Temporary Redirect";
            answer.headers.push(("Location", format!("http://{other}/v2/")));
        }
    };
    let (address, _) = serve(FakeRegistry::new(&Sample::small("x")), redirect).await;
    let keychain = keychain_with(&address.to_string(), "me", "secret");
    let config = RegistryConfig { keychain, ..plain(address) };
    fixture.store.pull(&app(address), &config, Progress::none()).await.unwrap();
    assert_eq!(*seen.lock(), (true, false), "it was asked, without the password");
}
