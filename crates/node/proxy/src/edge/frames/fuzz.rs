//! Fuzzes the edge of HTTP/2 against `h2`: it must not change a request that `h2` accepts.

use std::collections::BTreeMap;
use std::pin::pin;

use http::request::Parts;
use pontoon_test_support::fuzz_target;

use super::{Frames, HEADERS, PADDED, PRIORITY, Targets};
use crate::edge::driver;

/// The preface, and empty settings.
const START: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const DATA: u8 = 0;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;

fuzz_target!(edge_frames, seeds());

fn seeds() -> Vec<Vec<u8>> {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let request = |stream, block: &[u8]| frame(HEADERS, END_HEADERS, stream, block);
    let padded = b"\x02\0\0\0\0\x10\x82\x86\x04\x04/\"a\"\0\0";
    vec![
        [request(1, b"\x83\x86\x84\x41\x01a"), frame(DATA, 1, 1, b"body")].concat(),
        // The second request refers to the first one's path.
        [request(1, b"\x82\x86\x44\x04/\"a\""), request(3, b"\x82\x86\xbe")].concat(),
        request(1, b"\x3f\x11\x82\x86\x00\x05:path\x05/?<\xff>\x40\x01a\x01b"),
        // `/""` in the Huffman code.
        request(1, b"\x82\x86\x04\x84\x63\xf9\xfe\x7f"),
        frame(HEADERS, END_HEADERS | PADDED | PRIORITY, 1, padded),
        [frame(HEADERS, 0, 1, b"\x82\x04\x03/\"a"), frame(CONTINUATION, END_HEADERS, 1, b"\x86")]
            .concat(),
    ]
}

fn edge_frames(input: &[u8]) -> bool {
    let input = [START, input].concat();
    let mut targets = Targets::default();
    let output = driver::output(&input, || {
        let frames;
        (frames, targets) = Frames::new();
        frames
    });

    let (plain_requests, requests) = (requests_by_stream(&input), requests_by_stream(&output));
    let has_requests = !requests.is_empty();
    for (stream, mut rewritten) in requests {
        let is_known = targets.put_back(&mut rewritten.uri).is_some();
        let Some(plain) = plain_requests.get(&stream) else { continue };
        assert_eq!((&plain.method, &plain.headers), (&rewritten.method, &rewritten.headers));

        // A client that sends a number itself gets one of its own paths, or is refused.
        if !plain.uri.path_and_query().is_some_and(|path| path.as_str().starts_with('?')) {
            let sent = plain.uri.to_string().into_bytes();
            assert!(is_known, "{}", plain.uri);
            assert!(plain.uri == rewritten.uri || sent == driver::restored(&rewritten.uri));
        }
    }
    has_requests
}

fn requests_by_stream(bytes: &[u8]) -> BTreeMap<u32, Parts> {
    let (mut client, stream) = driver::connection();
    driver::send(&mut client, bytes);

    let mut requests = BTreeMap::new();
    let serve = async {
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((request, respond))) = connection.accept().await {
            requests.insert(respond.stream_id().as_u32(), request.into_parts().0);
        }
    };
    let _outcome = driver::run_until_idle(pin!(serve));
    requests
}
