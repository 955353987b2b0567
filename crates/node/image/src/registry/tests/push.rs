//! Pushes an image to a registry that keeps what it gets.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine as _;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{app, fixture, header, keychain_with, plain};
use crate::digest::Digest;
use crate::error::ImageError;
use crate::manifest::Manifest;
use crate::progress::{Phase, Progress};
use crate::samples::Sample;

/// A registry with the user `me` and the password `secret`.
#[derive(Default)]
struct EmptyRegistry {
    /// Manifests by tag, and blobs by digest.
    content: Mutex<HashMap<String, Vec<u8>>>,
    uploads: Mutex<u32>,
}

impl EmptyRegistry {
    async fn start(self: Arc<Self>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let target = self.clone();
                tokio::spawn(async move { target.handle(stream).await });
            }
        });
        address
    }

    /// Handles one request and closes the connection.
    async fn handle(&self, mut stream: TcpStream) {
        let mut lines = BufReader::new(&mut stream).lines();
        let mut head = Vec::new();
        while let Ok(Some(line)) = lines.next_line().await
            && !line.is_empty()
        {
            head.push(line);
        }
        let length = header(&head, "content-length").and_then(|length| length.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        lines.into_inner().read_exact(&mut body).await.unwrap();
        let status = self.response(&head, body);
        let text = format!(
            "HTTP/1.1 {status}\r\nContent-Length: 0\r\nLocation: /upload?state=a%3Db\r\n\
             WWW-Authenticate: Basic realm=\"x\"\r\nConnection: close\r\n\r\n"
        );
        // The client may disconnect before it has read everything.
        drop(stream.write_all(text.as_bytes()).await);
    }

    fn response(&self, head: &[String], body: Vec<u8>) -> &'static str {
        let secret = base64::engine::general_purpose::STANDARD.encode("me:secret");
        if header(head, "authorization") != Some(&format!("Basic {secret}")) {
            return "401 Unauthorized";
        }
        let mut words = head[0].split(' ');
        let (method, path) = (words.next().unwrap(), words.next().unwrap());
        let mut content = self.content.lock();
        if let Some(digest) = path.strip_prefix("/upload?state=a%3Db&digest=sha256%3A") {
            assert_eq!(method, "PUT");
            assert_eq!(Digest::of(&body).hex(), digest);
            *self.uploads.lock() += 1;
            content.insert(format!("sha256:{digest}"), body);
            return "201 Created";
        }
        match (method, path.strip_prefix("/v2/team/app/").and_then(|path| path.split_once('/'))) {
            ("HEAD", Some(("blobs", digest))) if content.contains_key(digest) => "200 OK",
            ("POST", Some(("blobs", "uploads/"))) => "202 Accepted",
            ("PUT", Some(("manifests", tag))) => {
                assert!(header(head, "content-type").unwrap().contains("manifest"));
                content.insert(tag.to_owned(), body);
                "201 Created"
            }
            _ => "404 Not Found",
        }
    }
}

#[tokio::test]
async fn a_registry_gets_what_it_does_not_have() {
    // The directory of the store lives as long as the fixture.
    let Some(fixture) = fixture() else { return };
    let store = &fixture.store;
    let target = Arc::new(EmptyRegistry::default());
    let address = target.clone().start().await;
    let (reference, mut config) = (app(address), plain(address));
    let archive = Sample::small(&"text ".repeat(50_000)).docker_archive(&reference.to_string());
    store.load(std::io::Cursor::new(archive), Progress::none()).await.unwrap();
    let refused = store.push(&reference, &config, Progress::none()).await.unwrap_err();
    assert!(matches!(refused, ImageError::Denied { .. }), "{refused}");

    config.keychain = keychain_with(&address.to_string(), "me", "secret");
    // The bytes that were sent of each layer.
    let sent = Arc::new(Mutex::new(Vec::new()));
    for _ in 0..2 {
        let sent = sent.clone();
        let progress = Progress::new(move |event| {
            if event.phase == Phase::Done {
                sent.lock().push(event.current);
            }
        });
        let pushed = store.push(&reference, &config, progress).await.unwrap();
        let content = target.content.lock();
        let manifest = &content["1"];
        assert_eq!((pushed.digest, pushed.size), (Digest::of(manifest), manifest.len() as u64));
        let blobs = Manifest::parse(manifest).unwrap().blobs();
        assert!(blobs.iter().all(|blob| content.contains_key(&blob.digest.to_string())));
    }
    assert_eq!(*target.uploads.lock(), 2, "a layer and a configuration");
    let sent = sent.lock();
    assert!(sent.len() == 2 && sent[0] > 0 && sent[1] == 0, "{sent:?}");
}

#[tokio::test]
async fn errors_say_why_nothing_was_pushed() {
    // The directory of the store lives as long as the fixture.
    let Some(fixture) = fixture() else { return };
    let store = &fixture.store;
    let address = pontoon_test_support::free_address();
    let absent = store.push(&app(address), &plain(address), Progress::none()).await.unwrap_err();
    assert!(matches!(absent, ImageError::NotFound(_)), "{absent}");
    let archive = Sample::small("x").docker_archive(&app(address).to_string());
    store.load(std::io::Cursor::new(archive), Progress::none()).await.unwrap();
    let closed = store.push(&app(address), &plain(address), Progress::none()).await.unwrap_err();
    let text = closed.to_string();
    assert!(text.starts_with("cannot push") && text.contains("cannot be reached"), "{text}");
}
