//! Connects blocking work with HTTP bodies, and limits its speed.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::TryStreamExt;
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use pontoon_http::Body;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;

/// The size of the parts of a body, and how many may wait for the client.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_WAITING: usize = 4;
/// A part is sent at the next write when it is older than this.
const CHUNK_AGE_MAX: Duration = Duration::from_secs(5);
/// A sender that sends nothing for this long is dead.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How much unused time a [`Throttle`] makes up for.
const THROTTLE_CREDIT: Duration = Duration::from_secs(1);

/// A response whose body `work` writes on a thread of its own. If it fails or panics, the body is
/// cut off, so that nobody takes it for complete.
pub(crate) fn write_response(
    work: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> Response<Body> {
    let (sender, receiver) = mpsc::channel(CHUNKS_WAITING);
    pontoon_blocking::spawn(move || {
        let (buffer, sent_at) = (Vec::new(), Instant::now());
        let mut writer = BodyWriter { sender: sender.clone(), buffer, sent_at };
        let work = AssertUnwindSafe(|| work(&mut writer).and_then(|()| writer.flush()));
        let written = catch_unwind(work);
        if let Err(error) = written.unwrap_or_else(|_| Err(io::Error::other("a panic"))) {
            // The client may be gone.
            drop(sender.blocking_send(Err(error)));
        }
    });
    let frames = futures::stream::unfold(receiver, |mut receiver| async move {
        let chunk: io::Result<Bytes> = receiver.recv().await?;
        Some((chunk.map(Frame::data), receiver))
    });
    Response::new(BodyExt::boxed_unsync(StreamBody::new(frames)))
}

/// Writes to a body.
struct BodyWriter {
    sender: mpsc::Sender<io::Result<Bytes>>,
    buffer: Vec<u8>,
    /// When the last part was sent.
    sent_at: Instant,
}

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES || self.sent_at.elapsed() >= CHUNK_AGE_MAX {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = Bytes::from(std::mem::take(&mut self.buffer));
        let sent = self.sender.blocking_send(Ok(chunk));
        self.sent_at = Instant::now();
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Reads a body from a blocking thread.
pub(crate) struct BodyReader {
    reader: Pin<Box<dyn AsyncRead + Send>>,
    runtime: Handle,
}

impl BodyReader {
    pub(crate) fn new(body: Incoming, runtime: Handle) -> Self {
        let stream = body.into_data_stream().map_err(io::Error::other);
        Self { reader: Box::pin(StreamReader::new(stream)), runtime }
    }
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer);
        self.runtime.block_on(async { tokio::time::timeout(READ_TIMEOUT, read).await? })
    }
}

/// Limits the rate of blocking work, in bytes per second.
pub(crate) struct Throttle {
    rate: Option<u64>,
    /// When the next bytes are due.
    due: Instant,
}

impl Throttle {
    pub(crate) fn new(rate: Option<u64>) -> Self {
        Self { rate, due: Instant::now() }
    }

    /// Waits until the bytes so far are within the limit.
    pub(crate) fn wait(&mut self, bytes: u64) {
        let Some(rate) = self.rate else { return };
        let now = Instant::now();
        let earliest = now.checked_sub(THROTTLE_CREDIT).unwrap_or(now);
        let duration = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        self.due = self.due.max(earliest) + duration;
        std::thread::sleep(self.due.saturating_duration_since(now));
    }
}

/// A writer with a [`Throttle`].
pub(crate) struct LimitedWriter<'a> {
    pub writer: &'a mut dyn Write,
    pub limit: Throttle,
}

impl Write for LimitedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.writer.write(bytes)?;
        self.limit.wait(written as u64);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}
