//! Tests of the client's limits, and of when the pool reuses a connection or repeats a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::full;

const HELLO: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
const HALF: &str = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf";
const SETTINGS: PoolSettings = PoolSettings {
    requests_max: 1,
    idle_max: 1,
    idle_time: Duration::from_secs(30),
    is_idempotent: false,
};

/// A server that counts its connections and requests.
#[derive(Default)]
struct Server {
    connections: AtomicUsize,
    requests: Arc<AtomicUsize>,
}

impl Server {
    /// A connection on which the server sends these responses, and hangs up on the next request.
    fn connect(&self, responses: &'static [&'static str]) -> BoxedStream {
        self.connections.fetch_add(1, Ordering::SeqCst);
        let (near, mut far) = tokio::io::duplex(4096);
        let requests = Arc::clone(&self.requests);
        tokio::spawn(async move {
            let (mut responses, mut request) = (responses.iter(), [0; 4096]);
            while far.read(&mut request).await.unwrap() > 0 {
                requests.fetch_add(1, Ordering::SeqCst);
                let Some(response) = responses.next() else { return };
                far.write_all(response.as_bytes()).await.unwrap();
            }
        });
        Box::new(near)
    }

    /// Sends a request through the pool. Each connection is good for two responses.
    async fn ask(&self, pool: &Pool<()>) -> Result<Response<Bytes>, ClientError> {
        let connect = async { Ok(self.connect(&[HELLO, HELLO])) };
        pool.fetch(&(), connect.boxed(), &Request::new(Bytes::new()), 5).await
    }

    fn connections_and_requests(&self) -> (usize, usize) {
        (self.connections.load(Ordering::SeqCst), self.requests.load(Ordering::SeqCst))
    }
}

#[tokio::test]
async fn the_size_of_a_body_is_limited() {
    let server = Server::default();
    let get = |bytes_max| fetch(server.connect(&[HELLO]), Request::new(full("")), bytes_max);
    assert_eq!(get(5).await.unwrap().body(), "hello");
    assert!(matches!(get(4).await, Err(ClientError::Body(BodyError::TooLarge))));
}

#[tokio::test(start_paused = true)]
async fn a_detached_connection_stays_open_until_the_body_times_out() {
    let stream = Server::default().connect(&[HALF]);
    let (response, connection) = send(stream, Request::new(full(""))).await.unwrap();
    connection.detach();

    let body = read_body_within(response.into_body(), 9, Duration::from_secs(1)).await;
    assert!(matches!(body, Err(BodyError::TimedOut)), "{body:?}");
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_reused_unless_it_was_idle_for_too_long() {
    for (pause, connections) in [(29, 1), (30, 2)] {
        let (server, pool) = (Server::default(), Pool::new(SETTINGS));
        server.ask(&pool).await.unwrap();
        tokio::time::advance(Duration::from_secs(pause)).await;
        server.ask(&pool).await.unwrap();
        assert_eq!(server.connections_and_requests(), (connections, 2));
    }
}

#[tokio::test]
async fn only_an_idempotent_request_is_repeated() {
    for (is_idempotent, counts) in [(true, (2, 4)), (false, (1, 3))] {
        let pool = Pool::new(PoolSettings { is_idempotent, ..SETTINGS });
        let server = Server::default();
        server.ask(&pool).await.unwrap();
        server.ask(&pool).await.unwrap();

        assert_eq!(server.ask(&pool).await.is_ok(), is_idempotent);
        assert_eq!(server.connections_and_requests(), counts);
    }
}
