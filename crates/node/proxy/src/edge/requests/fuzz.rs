//! Fuzzes the edge of HTTP/1 requests against hyper. If they disagreed on where a request ends, the
//! edge could rewrite a body, and so smuggle a request past a proxy in front.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use pontoon_test_support::fuzz_target;
use tokio::io::DuplexStream;

use super::{INVALID_TRAILER, Requests, State, http1_server};
use crate::edge::{Mender, Step, driver};

const SEEDS: &[&[u8]] = &[
    b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
    b"\r\nGET  /<a>?\xff\xef\x9c\xa2  HTTP/1.0\nX-Item[1]: a\nConnection: keep-alive\n\n",
    b"POST http://a/b HTTP/1.1\r\nContent-Length: 7\r\nExpect: 100-continue\r\n\r\na[]: \r\n",
    b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;a=b\r\nabc\r\n0\r\nSum: 1\r\n\r\n",
    b"PUT / HTTP/1.1\r\nTransfer-Encoding: gzip, chunked\r\nContent-Length: 1\r\n\r\n0\r\n\r\n",
    b"GET / HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
    b"CONNECT a:443 HTTP/1.1\r\n\r\nOPTIONS * HTTP/1.1\r\n\r\n",
    b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nSum: 1\n\n",
    b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: x\r\n\r\n0\r\n\r\n",
];

fuzz_target!(edge_requests, Vec::from_iter(SEEDS.iter().map(|seed| seed.repeat(2))));

fn edge_requests(input: &[u8]) -> bool {
    let (requests, rest) = split_as_the_edge_does(input);
    let output = driver::output(input, || Requests::new().0);
    assert!(output == [requests.concat(), rest.clone()].concat());

    let mut server = Server::new();
    for (earlier, request) in requests.iter().enumerate() {
        let (most, last_byte) = request.split_at(request.len() - 1);
        assert!(server.send(most) <= earlier, "hyper ends a request before the edge");
        let has_ended = server.send(last_byte) == earlier + 1;
        assert!(has_ended || server.serving.is_none(), "the edge ends a request before hyper");
    }
    assert!(server.send(&rest) <= requests.len(), "hyper finds a request that the edge misses");

    let mut plain_server = Server::new();
    let (plain_count, received) = (plain_server.send(input), server.received.take());
    let is_refused = memchr::memmem::find(&rest, INVALID_TRAILER).is_some();
    assert!(plain_count <= received.len() || is_refused, "the edge makes a valid request invalid");
    for (plain, rewritten) in plain_server.received.take().iter().zip(&received) {
        assert_eq!(plain.method(), rewritten.method());
        assert_eq!(plain.uri().to_string().into_bytes(), driver::restored(rewritten.uri()));
        assert_eq!(plain.headers(), rewritten.headers());
        assert_eq!(plain.body(), rewritten.body());
    }
    !received.is_empty()
}

/// The edge's output for each complete request, and for what follows the last.
fn split_as_the_edge_does(mut input: &[u8]) -> (Vec<Vec<u8>>, Vec<u8>) {
    let is_between_requests = |edge: &Requests| matches!(edge.state, State::RequestLine);
    let (mut edge, _) = Requests::new();
    let (mut requests, mut current) = (Vec::new(), Vec::new());
    while !input.is_empty() {
        let was_between_requests = is_between_requests(&edge);
        let (count, output) = match edge.read(input) {
            Step::Pass(count) => (count, input[..count].to_vec()),
            Step::Replace(count, output) => (count, output),
            Step::Wait => (input.len(), input.to_vec()),
        };
        input = &input[count..];
        current.extend(output);

        if is_between_requests(&edge) && !was_between_requests {
            requests.push(std::mem::take(&mut current));
        }
    }
    (requests, current)
}

/// hyper with the proxy's settings, and without the edge.
struct Server {
    client: DuplexStream,
    /// `None` once hyper has closed the connection.
    serving: Option<LocalBoxFuture<'static, hyper::Result<()>>>,
    received: Rc<RefCell<Vec<Request<Bytes>>>>,
}

impl Server {
    fn new() -> Self {
        let (client, stream) = driver::connection();
        let received = Rc::<RefCell<Vec<_>>>::default();

        let shared = received.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let received = shared.clone();
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await?.to_bytes();
                received.borrow_mut().push(Request::from_parts(head, body));
                hyper::Result::Ok(Response::builder().status(404).body(String::new()).unwrap())
            }
        });
        let serving = http1_server().serve_connection(TokioIo::new(stream), service);
        Self { client, serving: Some(serving.with_upgrades().boxed_local()), received }
    }

    /// Returns how many complete requests the server has received so far.
    fn send(&mut self, bytes: &[u8]) -> usize {
        driver::send(&mut self.client, bytes);
        self.serving.take_if(|serving| driver::run_until_idle(serving.as_mut()).is_ready());
        self.received.borrow().len()
    }
}
