//! Compressed responses, as a client reads them.

use std::io::{self, Read};
use std::sync::mpsc;

use parking_lot::Mutex;
use pontoon_routes::ingress::own::names::COMPRESS;

use super::{Message, Peer, Proxy, Setup, server};

const HTML: &str = "Content-Type: text/html; charset=utf-8\r\n";

/// The bytes of a chunked body.
struct Chunks(Peer, io::Cursor<Vec<u8>>);

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.position() == self.1.get_ref().len() as u64 {
            let line = self.0.line().ok_or(io::ErrorKind::ConnectionAborted)?;
            let mut chunk = vec![0; usize::from_str_radix(line.trim(), 16).unwrap() + 2];
            self.0.0.read_exact(&mut chunk)?;
            chunk.truncate(chunk.len() - 2);
            if chunk.is_empty() {
                // Decoders read again, to see whether another frame follows.
                self.0.0.get_ref().shutdown(std::net::Shutdown::Both)?;
                return Ok(0);
            }
            self.1 = io::Cursor::new(chunk);
        }
        self.1.read(buffer)
    }
}

/// The head of the response, and its decoded body.
fn request(proxy: &Proxy, encoding: &str) -> (Message, Box<dyn Read>) {
    let mut client = proxy.connect();
    client.write(&format!("GET / HTTP/1.1\r\nHost: a.test\r\nAccept-Encoding: {encoding}\r\n\r\n"));
    let head = client.head().unwrap();
    assert_eq!(head.headers("content-encoding"), [encoding]);
    let chunks = Chunks(client, io::Cursor::default());
    let body: Box<dyn Read> = match encoding {
        "gzip" => Box::new(flate2::read::GzDecoder::new(chunks)),
        "br" => Box::new(brotli::Decompressor::new(chunks, 4_096)),
        _ => Box::new(zstd::Decoder::new(chunks).unwrap().single_frame()),
    };
    (head, body)
}

#[test]
fn a_page_arrives_whole_in_each_encoding() {
    let page: String = (0..30_000).map(|line| format!("<p>{line}</p>")).collect();
    let sent = page.clone();
    let backend = server(move |mut peer| {
        while peer.read().is_some() {
            let headers = format!("{HTML}ETag: \"a\"\r\nAccept-Ranges: bytes\r\nVary: Cookie\r\n");
            peer.respond(200, &headers, &sent);
        }
    });
    let proxy = Setup::plain(backend, &[(COMPRESS, "true")]).start();
    for encoding in ["gzip", "br", "zstd"] {
        let (head, body) = request(&proxy, encoding);
        assert!(io::read_to_string(body).unwrap() == page, "{encoding}");
        assert_eq!(head.headers("etag"), ["W/\"a\""]);
        assert_eq!(head.headers("vary"), ["Cookie", "Accept-Encoding"]);
        assert!(
            head.headers("accept-ranges").is_empty() && head.headers("content-length").is_empty()
        );
    }

    let plain = proxy.get("/", "");
    assert!(plain.body == page && plain.headers("etag") == ["\"a\""]);
    assert_eq!(plain.headers("vary"), ["Cookie", "Accept-Encoding"]);
    let unasked = Setup::plain(backend, &[]).start().get("/", "Accept-Encoding: gzip\r\n");
    assert!(unasked.body == page);
}

#[test]
fn a_stream_is_not_held_back_and_its_failure_is_not_hidden() {
    let (go_on, waiting) = mpsc::channel();
    let waiting = Mutex::new(waiting);
    let backend = server(move |mut peer| {
        peer.read();
        peer.write(&format!("HTTP/1.1 200 OK\r\n{HTML}Transfer-Encoding: chunked\r\n\r\n"));
        for part in ["one", "two"] {
            peer.write(&format!("3\r\n{part}\r\n"));
            waiting.lock().recv().unwrap()
        }
    });
    let proxy = Setup::plain(backend, &[(COMPRESS, "true")]).start();
    for encoding in ["gzip", "br", "zstd"] {
        let (_, mut body) = request(&proxy, encoding);
        for part in ["one", "two"] {
            let mut buffer = [0; 64];
            let length = body.read(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], part.as_bytes(), "{encoding}");
            go_on.send(()).unwrap();
        }
        assert!(io::read_to_string(body).is_err(), "{encoding}");
    }
}

#[test]
fn what_must_stay_as_it_is_does() {
    for (status, headers, length) in [
        (200, HTML.to_owned(), 1_000),
        (200, String::new(), 2_000),
        (200, "Content-Type: image/png\r\n".to_owned(), 2_000),
        (200, "Content-Type: text/event-stream\r\n".to_owned(), 2_000),
        (200, "Content-Type: application/grpc-web+json\r\n".to_owned(), 2_000),
        (200, format!("{HTML}Content-Encoding: br\r\n"), 2_000),
        (200, format!("{HTML}Cache-Control: public, No-Transform\r\n"), 2_000),
        (206, format!("{HTML}Content-Range: bytes 0-1999/9000\r\n"), 2_000),
    ] {
        let sent = headers.clone();
        let backend = server(move |mut peer| {
            peer.read();
            peer.respond(status, &sent, &"a".repeat(length));
        });
        let proxy = Setup::plain(backend, &[(COMPRESS, "true")]).start();
        let response = proxy.get("/", "Accept-Encoding: gzip\r\n");
        assert!(response.body == "a".repeat(length), "{headers}");
    }
}

#[test]
fn a_compressed_copy_can_be_revalidated() {
    let backend = server(|mut peer| {
        peer.read();
        peer.write("HTTP/1.1 304 Not Modified\r\nETag: \"a\"\r\n\r\n");
    });
    let proxy = Setup::plain(backend, &[(COMPRESS, "true")]).start();
    let response = proxy.get("/", "Accept-Encoding: gzip\r\nIf-None-Match: W/\"a\"\r\n");
    assert_eq!((response.status(), response.headers("etag")), (304, vec!["W/\"a\""]));
    assert!(response.headers("content-encoding").is_empty());
}
