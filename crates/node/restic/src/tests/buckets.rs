//! What a client makes of an S3 server's answers. The cluster tests use a real server.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Client, Credentials, Reason, Repository, storage};

const TOKEN: &str = "a-session-token";
const TIME: Duration = Duration::from_mins(1);

/// The requests that a server has got: the head in lower case, and the body.
type Requests = Arc<Mutex<Vec<(String, Vec<u8>)>>>;

/// A server that gives these answers, one for each connection, and then none.
fn serve(answers: Vec<String>) -> (Repository, Requests) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = format!("s3:http://{}/bucket/some/prefix", listener.local_addr().unwrap());
    let requests = Requests::default();
    let seen = Arc::clone(&requests);
    thread::spawn(move || {
        let mut connections = Vec::new();
        for (answer, stream) in answers.into_iter().zip(listener.incoming()) {
            let (mut stream, mut head) = (BufReader::new(stream.unwrap()), String::new());
            while stream.read_line(&mut head).unwrap() > 2 {}
            let head = head.to_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut body).unwrap();

            seen.lock().push((head, body));
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
            connections.push(stream);
        }
        // Waits until the client hangs up.
        connections.iter_mut().for_each(|stream| drop(stream.read_to_end(&mut Vec::new())));
    });

    let mut repository = Repository::new(target.parse().unwrap(), "password");
    repository.credentials = Some(Credentials {
        access_key_id: "id".into(),
        secret_access_key: "secret".into(),
        session_token: Some(TOKEN.into()),
    });
    (repository, requests)
}

fn answer(status: u16, body: &str) -> String {
    let headers =
        "connection: close\r\netag: \"1\"\r\nlast-modified: Mon, 01 Jan 2024 00:00:00 GMT";
    format!("HTTP/1.1 {status} X\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn refusal(status: u16, code: &str) -> String {
    let rest = format!("<Message>No.</Message><Region>garage</Region><Token>{TOKEN}</Token>");
    answer(status, &format!("<Error><Code>{code}</Code>{rest}</Error>"))
}

#[test]
fn refusals_get_their_reasons() {
    for (status, code, reason) in [
        (403, "SignatureDoesNotMatch", Reason::Denied),
        (400, "ExpiredToken", Reason::Denied),
        (404, "NoSuchBucket", Reason::NoSuchBucket),
        (403, "QuotaExceeded", Reason::Full),
        (507, "XMinioStorageFull", Reason::Full),
        (503, "SlowDown", Reason::Unreachable),
        (301, "PermanentRedirect", Reason::Invalid),
    ] {
        let (mut repository, _) = serve(vec![refusal(status, code)]);
        repository.region = Some("given".into());
        let error = storage::connect(&repository, TIME).unwrap().read("config", None).unwrap_err();
        assert_eq!(error.reason, reason, "{error}");
        assert!(error.message.contains(code) && !error.message.contains(TOKEN), "{error}");
    }
}

#[tokio::test]
async fn a_request_is_repeated_and_finds_its_region() {
    let answers = [(503, "SlowDown"), (400, "AuthorizationHeaderMalformed"), (404, "NoSuchKey")];
    let (repository, requests) = serve(answers.map(|(status, code)| refusal(status, code)).into());
    let error = Client::new(repository).in_process().open().await.unwrap_err();
    assert_eq!(error.reason, Reason::NoRepository, "{error}");

    let requests = requests.lock();
    assert!(requests[1].0.contains("/us-east-1/s3/") && requests[2].0.contains("/garage/s3/"));
    assert!(requests[2].0.starts_with("get /bucket/some/prefix/config "));
    assert!(requests[2].0.contains(TOKEN));
}

#[test]
fn without_credentials_nothing_is_signed() {
    let (mut repository, requests) = serve(vec![answer(200, "content")]);
    repository.credentials = None;
    let read = storage::connect(&repository, TIME).unwrap().read("config", None);
    assert_eq!(read, Ok(Some(Bytes::from("content"))));
    assert!(!requests.lock()[0].0.contains("authorization"));
}

#[test]
fn a_lifecycle_rule_is_noticed_unless_it_only_covers_locks() {
    let expiring = || answer(200, "x").replace("etag:", "x-amz-expiration: rule-id=old\r\netag:");
    let (repository, _) = serve(vec![answer(200, "x"), expiring(), expiring()]);
    let storage = storage::connect(&repository, TIME).unwrap();
    for (path, expected) in [("config", None), ("locks/1", None), ("config", Some("rule-id=old"))] {
        storage.read(path, None).unwrap();
        assert_eq!(storage.expiration().as_deref(), expected, "{path}");
    }
}

#[test]
fn silence_is_a_stall() {
    let whole = answer(200, "content");
    for partial in ["", &whole[..whole.len() - 2]] {
        let (repository, _) = serve(vec![partial.to_owned()]);
        let storage = storage::connect(&repository, Duration::from_millis(500)).unwrap();
        assert_eq!(storage.read("config", None).unwrap_err().reason, Reason::Stalled);
    }
}

#[test]
fn a_creation_works_without_conditional_writes() {
    let answers = vec![refusal(501, "NotImplemented"), refusal(404, "NoSuchKey"), answer(200, "")];
    let (mut repository, requests) = serve(answers);
    repository.upload_limit = Some(1 << 20);
    let content = Bytes::from(super::samples::noise(1, 100_000));
    storage::connect(&repository, TIME).unwrap().create("config", content.clone()).unwrap();

    let requests = requests.lock();
    assert!(requests[0].0.contains("if-none-match: *") && !requests[2].0.contains("if-none-match"));
    assert_eq!(requests[2].1, content);
}

#[test]
fn a_listing_is_whole_or_an_error() {
    let page = |name: &str, end: &str| {
        let about = "<Size>1</Size><LastModified>2024-01-01T00:00:00Z</LastModified>";
        let file = format!("<Contents><Key>some/prefix/snapshots/{name}</Key>{about}</Contents>");
        answer(200, &format!("<ListBucketResult>{file}{end}</ListBucketResult>"))
    };
    let list = |answers: Vec<String>| {
        let storage = storage::connect(&serve(answers).0, TIME).unwrap();
        storage.list("snapshots", usize::MAX).map(|files| files.len()).map_err(|error| error.reason)
    };

    let cut = "<IsTruncated>true</IsTruncated>";
    let first = page("a", &format!("{cut}<NextContinuationToken>b</NextContinuationToken>"));
    assert_eq!(list(vec![first, page("b", "<IsTruncated>false</IsTruncated>")]), Ok(2));
    assert_eq!(list(vec![page("a", cut)]), Err(Reason::Unreachable));
    assert_eq!(list(vec![answer(200, "<html><p>Back soon</p></html>")]), Err(Reason::Unreachable));
}
