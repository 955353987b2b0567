//! Lets no client lose the beginning of the raw stream of `exec` or `attach`.
//!
//! Some clients, such as Docker's library for Python, read the head of the response through a
//! buffer, and then the stream from the socket itself. They never see what has arrived together
//! with the head. So the stream is held back until the client has read the head. This happens at
//! the client's socket, and so also for the streams of other nodes.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, TRANSFER_ENCODING, USER_AGENT};
use http::{Method, Request, Response, StatusCode, Version};
use parking_lot::{Mutex, MutexGuard};
use pontoon_container::exec::has_unread_output;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};

const HEAD_END: &[u8] = b"\r\n\r\n";
/// How long the stream is held back at most. A client may send all its input before it reads.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The shortest pause between two checks whether the head was read.
const READ_PAUSE: Duration = Duration::from_millis(1);
/// The further pause for a client behind a proxy, such as `ssh`, which reads the head at once.
const PROXY_PAUSE: Duration = Duration::from_millis(20);
/// How often a client that has closed its side is checked.
const CLOSE_INTERVAL: Duration = Duration::from_secs(1);
/// The clients that need no such pause, because they keep what they have buffered.
const CAREFUL_CLIENTS: [&str; 2] = ["Docker-Client/", "Go-http-client/"];

/// What the handler of a connection's requests tells the connection.
#[derive(Clone, Default)]
pub(super) struct StreamNotice(Arc<Mutex<Expected>>);

#[derive(Default)]
struct Expected {
    /// Whether the server does not learn that the client has closed its side. It would close the
    /// connection, though the client still waits for the output.
    hides_end: bool,
    /// The head of a stream, until it is written.
    head: Option<StreamHead>,
}

struct StreamHead {
    is_upgrade: bool,
    /// The pause after the client has read it.
    pause: Duration,
    /// How many bytes of [`HEAD_END`] were written last.
    matched: usize,
}

/// A request for a stream that waits for its response.
pub(super) struct StreamRequest {
    notice: StreamNotice,
    pause: Duration,
}

impl StreamNotice {
    fn expected(&self) -> MutexGuard<'_, Expected> {
        self.0.lock()
    }

    /// Notes a request; `None` unless it asks for a stream.
    pub(super) fn request<B>(&self, request: &Request<B>) -> Option<StreamRequest> {
        let mut path = request.uri().path().rsplit('/');
        let is_stream = matches!(
            (path.next(), path.nth(1)),
            (Some("attach"), Some("containers")) | (Some("start"), Some("exec"))
        );
        if !is_stream || request.method() != Method::POST || request.version() >= Version::HTTP_2 {
            return None;
        }
        // A body in chunks is the input of the program, which must see its end.
        self.expected().hides_end = !request.headers().contains_key(TRANSFER_ENCODING);
        let agent = request.headers().get(USER_AGENT).map_or(&[][..], |agent| agent.as_bytes());
        let is_careful = CAREFUL_CLIENTS.iter().any(|name| agent.starts_with(name.as_bytes()));
        let pause = if is_careful { Duration::ZERO } else { PROXY_PAUSE };
        Some(StreamRequest { notice: self.clone(), pause })
    }
}

impl StreamRequest {
    /// Notes the response, before it is written.
    pub(super) fn answer<B>(self, response: &Response<B>) {
        let kind = response.headers().get(CONTENT_TYPE);
        let mut expected = self.notice.expected();
        if kind.is_some_and(|kind| kind.as_bytes().ends_with(b"-stream")) {
            let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
            expected.head = Some(StreamHead { is_upgrade, pause: self.pause, matched: 0 });
        } else {
            expected.hides_end = false;
        }
    }
}

/// A client's connection.
pub(super) struct HeadFirst {
    socket: UnixStream,
    notice: StreamNotice,
    /// Ends when more may be written.
    reading: Option<BoxFuture<'static, ()>>,
    /// Ends when it is time to check whether the client has gone.
    close_check: Option<BoxFuture<'static, ()>>,
}

impl HeadFirst {
    pub(super) fn new(socket: UnixStream, notice: StreamNotice) -> Self {
        Self { socket, notice, reading: None, close_check: None }
    }
}

impl Drop for HeadFirst {
    /// Discards unread input. Otherwise the client would read a reset where its output ends.
    fn drop(&mut self) {
        let Ok(socket) = self.socket.as_fd().try_clone_to_owned() else { return };
        let mut socket = std::os::unix::net::UnixStream::from(socket);
        // After this no more input arrives, so the copy ends with what the kernel has buffered.
        if socket.shutdown(Shutdown::Read).is_ok() {
            drop(io::copy(&mut socket, &mut io::sink()));
        }
    }
}

/// Waits until the client has read all that was written, and then for `pause`.
async fn until_read(socket: Option<OwnedFd>, pause: Duration) {
    let began = Instant::now();
    let is_unread = |socket: &OwnedFd| has_unread_output(socket).unwrap_or(false);
    while socket.as_ref().is_some_and(is_unread) && began.elapsed() < READ_TIMEOUT {
        sleep(READ_PAUSE.max(began.elapsed() / 4)).await;
    }
    if !pause.is_zero() {
        sleep(pause).await;
    }
}

/// How many of these bytes belong to a head, and how much of [`HEAD_END`] the last of them are.
fn head_part(mut matched: usize, bytes: &[u8]) -> (usize, usize) {
    for (index, byte) in bytes.iter().enumerate() {
        matched = if *byte == HEAD_END[matched] { matched + 1 } else { 0 };
        if matched == HEAD_END.len() {
            return (index + 1, matched);
        }
    }
    (bytes.len(), matched)
}

impl AsyncRead for HeadFirst {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        while buffer.filled().len() == before && self.notice.expected().hides_end {
            // Nothing tells when the client closes the other side, too, but then no write succeeds.
            if self
                .socket
                .try_write(&[])
                .is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock)
            {
                break;
            }
            ready!(
                self.close_check
                    .get_or_insert_with(|| Box::pin(sleep(CLOSE_INTERVAL)))
                    .as_mut()
                    .poll(context)
            );
            self.close_check = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HeadFirst {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, notice, reading, .. } = &mut *self;
        if let Some(waiting) = reading {
            ready!(waiting.as_mut().poll(context));
            *reading = None;
        }
        let mut expected = notice.expected();
        let Some(head) = &mut expected.head else {
            drop(expected);
            return Pin::new(socket).poll_write_vectored(context, slices);
        };
        let bytes = slices.iter().find(|slice| !slice.is_empty()).map_or(&[][..], |slice| slice);
        let (length, _) = head_part(head.matched, bytes);
        let written = ready!(Pin::new(&mut *socket).poll_write(context, &bytes[..length]))?;
        (_, head.matched) = head_part(head.matched, &bytes[..written]);
        if let Some(head) = expected.head.take_if(|head| head.matched == HEAD_END.len()) {
            // After an upgrade, the end is that of the program's input.
            expected.hides_end &= !head.is_upgrade;
            let socket = socket.as_fd().try_clone_to_owned().ok();
            *reading = Some(Box::pin(until_read(socket, head.pause)));
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;

    const HEAD: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: tcp\r\n\r\n";

    /// A client, and its connection after a request for this path got a stream with this status.
    fn answered(path: &str, status: u16) -> (UnixStream, HeadFirst) {
        let ((client, socket), notice) = (UnixStream::pair().unwrap(), StreamNotice::default());
        let response = Response::builder().status(status);
        let response = response.header(CONTENT_TYPE, "application/vnd.docker.raw-stream");
        if let Some(request) = notice.request(&Request::post(path).body(()).unwrap()) {
            request.answer(&response.body(()).unwrap());
        }
        (client, HeadFirst::new(socket, notice))
    }

    /// What one read of a client with a large buffer returns.
    async fn read_once(client: &mut UnixStream) -> Vec<u8> {
        let mut received = Vec::with_capacity(8192);
        client.read_buf(&mut received).await.unwrap();
        received
    }

    /// The clock is paused: as soon as all wait, it advances to the next timeout.
    #[tokio::test(start_paused = true)]
    async fn a_stream_follows_when_the_client_has_read_the_head() {
        for path in ["/v1.41/exec/1/start", "/containers/a/attach?logs=1"] {
            for split in [1, HEAD.len() - 2, HEAD.len(), HEAD.len() + 1] {
                let (mut client, mut connection) = answered(path, 101);
                let response = [HEAD, b"ping"].concat();
                tokio::spawn(async move {
                    connection.write_all(&response[..split]).await.unwrap();
                    connection.write_all(&response[split..]).await.unwrap();
                });
                client.readable().await.unwrap();
                sleep(READ_TIMEOUT / 3).await;
                assert_eq!(read_once(&mut client).await, HEAD);
                assert_eq!(read_once(&mut client).await, b"ping");
            }
        }
    }

    #[tokio::test]
    async fn unread_input_does_not_reset_the_connection() {
        let (mut client, mut connection) = answered("/containers/a/start", 200);
        client.write_all(b"unread").await.unwrap();
        connection.write_all(b"output").await.unwrap();
        drop(connection);

        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"output");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_gets_the_stream_anyway() {
        let (mut client, mut connection) = answered("/exec/1/start", 101);
        let response = [HEAD, b"ping"].concat();
        connection.write_all(&response).await.unwrap();
        assert_eq!(read_once(&mut client).await, response);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_closes_its_side_keeps_its_stream() {
        let sees_end = async |connection: &mut HeadFirst| {
            connection.socket.readable().await.unwrap();
            timeout(READ_TIMEOUT, connection.read(&mut [0; 1])).await.is_ok()
        };
        for (path, status, expected) in [
            ("/exec/1/start", 101, [false, true]),
            ("/exec/1/start", 200, [false, false]),
            ("/containers/a/start", 200, [true, true]),
        ] {
            let (mut client, mut connection) = answered(path, status);
            client.shutdown().await.unwrap();
            let before_head = sees_end(&mut connection).await;
            connection.write_all(HEAD).await.unwrap();
            assert_eq!([before_head, sees_end(&mut connection).await], expected, "{path} {status}");
            drop(client);
            assert!(sees_end(&mut connection).await, "{path} {status}: the client has gone");
        }
    }
}
