//! The access log: a line of JSON for each request. A thread writes the file, and no request waits
//! for it: if the disk is too slow or full, lines are dropped.

use std::borrow::Cow;
use std::cell::RefCell;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use http::{Method, Uri};
use jiff::Timestamp;

use crate::client::Client;
use crate::counts::CLIENT_LEFT;
use crate::pool::Endpoint;

/// The names of the log, and of the one before it.
pub const ACCESS_LOG: &str = "access.log";
pub const ROTATED_ACCESS_LOG: &str = "access.log.1";
const FILE_BYTES_MAX: u64 = 16 << 20;
/// A worker passes its lines on once a second, or when they have this size.
const BATCH_BYTES: usize = 64 << 10;
const BATCHES_QUEUED: usize = 32;
/// Longer texts of a client are cut.
const TEXT_BYTES_MAX: usize = 512;
/// If a response's body took this long, the line also has the time until the response's head.
const SLOW_BODY: Duration = Duration::from_millis(1);

/// The queue of the thread that writes.
#[derive(Clone)]
pub(crate) struct LogWriter(SyncSender<Vec<u8>>);

impl LogWriter {
    pub(crate) fn start(directory: &Path) -> io::Result<Self> {
        let (sender, batches) = sync_channel::<Vec<u8>>(BATCHES_QUEUED);
        let directory = directory.to_owned();
        let write = move || batches.iter().for_each(|batch| drop(append(&directory, &batch)));
        std::thread::Builder::new().name("proxy-log".to_owned()).spawn(write)?;
        Ok(Self(sender))
    }
}

/// Opens the file each time, since a draining proxy and its successor share it.
fn append(directory: &Path, lines: &[u8]) -> io::Result<()> {
    let path = directory.join(ACCESS_LOG);
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
    file.write_all(lines)?;
    if file.metadata()?.len() > FILE_BYTES_MAX {
        fs::rename(path, directory.join(ROTATED_ACCESS_LOG))?;
    }
    Ok(())
}

/// The lines of one worker.
pub(crate) struct AccessLog {
    writer: LogWriter,
    lines: RefCell<Vec<u8>>,
    /// The current second, and the beginning of its lines.
    second: RefCell<(i64, String)>,
}

impl AccessLog {
    pub(crate) fn new(writer: LogWriter) -> Self {
        Self { writer, lines: RefCell::default(), second: RefCell::default() }
    }

    pub(crate) fn flush(&self) {
        let lines = self.lines.take();
        if !lines.is_empty() {
            self.lines.borrow_mut().reserve(lines.len());
            drop(self.writer.0.try_send(lines));
        }
    }

    fn write(&self, exchange: &Exchange, began: Instant) {
        let (mut lines, mut second) = (self.lines.borrow_mut(), self.second.borrow_mut());
        let now = Timestamp::now();
        if second.0 != now.as_second() {
            *second = (now.as_second(), format!("{{\"time\":\"{now:.0}\""));
        }
        lines.extend_from_slice(second.1.as_bytes());
        lines.extend_from_slice(&exchange.fields);
        let duration = began.elapsed();
        let micros = as_micros(duration);
        for (name, number) in
            [("status", exchange.status.into()), ("bytes", exchange.bytes), ("micros", micros)]
        {
            put(&mut lines, name, &number);
        }
        if let Some(latency) = exchange.latency.filter(|latency| duration >= *latency + SLOW_BODY) {
            put(&mut lines, "headMicros", &as_micros(latency));
        }
        if let Some(endpoint) = &exchange.endpoint {
            put(&mut lines, "endpoint", endpoint.text.as_str());
        }
        if !exchange.error.is_empty() {
            put(&mut lines, "error", &*exchange.error);
        }
        lines.extend_from_slice(b"}\n");
        let is_full = lines.len() >= BATCH_BYTES;
        drop(lines);
        if is_full {
            self.flush();
        }
    }
}

fn as_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Appends a member to a JSON object that has others.
fn put(line: &mut Vec<u8>, name: &str, value: &(impl serde::Serialize + ?Sized)) {
    for part in [",\"", name, "\":"] {
        line.extend_from_slice(part.as_bytes());
    }
    serde_json::to_writer(line, value).expect("texts and numbers become JSON");
}

/// A request from its head to the end of its response. It is logged when this is dropped.
pub(crate) struct Exchange {
    pub client: Rc<Client>,
    /// `None` if the log is off.
    began: Option<Instant>,
    /// The members of its line that are known so far.
    fields: Vec<u8>,
    is_waiting: bool,
    /// See `Activity::set_sending`.
    period: Option<usize>,
    pub status: u16,
    /// The time until the response's head.
    pub latency: Option<Duration>,
    bytes: u64,
    pub endpoint: Option<Rc<Endpoint>>,
    pub error: Cow<'static, str>,
}

impl Exchange {
    pub(crate) fn begin(client: Rc<Client>, is_logged: bool) -> Self {
        client.activity.begin_request();
        client.activity.set_waiting(true);
        Self {
            client,
            began: is_logged.then(Instant::now),
            fields: Vec::with_capacity(if is_logged { 256 } else { 0 }),
            is_waiting: true,
            period: None,
            status: CLIENT_LEFT,
            latency: None,
            bytes: 0,
            endpoint: None,
            error: Cow::Borrowed(""),
        }
    }

    /// Adds a text to the line.
    pub(crate) fn note(&mut self, name: &str, text: &str) {
        if self.began.is_some() {
            put(&mut self.fields, name, &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
        }
    }

    /// Adds the request's line. The query is left out, since it often has credentials.
    pub(crate) fn note_request(&mut self, method: &Method, uri: &Uri) {
        self.note("method", method.as_str());
        self.note("path", uri.path());
    }

    /// Says whether the backend has the next move, and not the client.
    pub(crate) fn set_waiting(&mut self, is_waiting: bool) {
        if std::mem::replace(&mut self.is_waiting, is_waiting) != is_waiting {
            self.client.activity.set_waiting(is_waiting);
        }
    }

    /// Says whether the client has yet to take a part of the response's body.
    pub(crate) fn set_sending(&mut self, is_sending: bool) {
        self.set_waiting(!is_sending);
        self.client.activity.set_sending(&mut self.period, is_sending);
    }

    /// Counts bytes of the response's body.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.client.activity.progress();
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.set_waiting(false);
        self.client.activity.set_sending(&mut self.period, false);
        self.client.activity.end_request();
        if let Some(began) = self.began {
            self.client.worker.log.write(self, began);
        }
    }
}
