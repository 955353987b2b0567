//! Writes the lines of the audit log in a thread, so that a slow or full disk delays no request.
//! Lines wait until they can be written. When too many wait, further ones are lost, and the next
//! one says how many.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_config::AuditOptions;

/// The maximum number and size of the lines that wait for the disk.
const QUEUE_LINES: usize = 8192;
const QUEUE_BYTES: usize = 16 << 20;
/// About how many bytes are written together.
const BATCH_BYTES: usize = 64 << 10;
/// How long lines gather before they are written together. Otherwise each request would wake the
/// thread, and under load each event would be a write of its own.
const GATHER_TIME: Duration = Duration::from_millis(10);
/// The pause after a write that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long a stopping daemon waits for the last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The end of each line: the annotations are an event's last field, and never empty.
const LINE_END: &[u8] = b"}}";
/// The annotation with the number of lines that were lost before the one that has it.
const LOST: &str = "pontoon.io/lost";

/// An item of the writer's queue.
enum QueueItem {
    Line(Vec<u8>),
    /// A request to say when all lines before it are written.
    Flush(SyncSender<()>),
}

/// What the writer's thread shares with the threads that send lines.
#[derive(Default)]
struct WriterState {
    queued_bytes: AtomicUsize,
    /// Lines that were lost since the last one that was taken from the queue.
    lost: AtomicU64,
    /// Why lines cannot be written, if they cannot.
    problem: Mutex<Option<String>>,
}

/// A function that the writer's thread calls regularly, unless it waits for the disk.
pub(super) struct Periodic {
    pub interval: Duration,
    pub run: fn(),
}

/// Sends lines to the writer's thread.
pub(super) struct LogWriter {
    queue: SyncSender<QueueItem>,
    shared: Arc<WriterState>,
}

impl LogWriter {
    /// Starts the thread.
    ///
    /// # Errors
    /// When the system has no thread left.
    pub(super) fn start(options: &AuditOptions, periodic: Periodic) -> io::Result<Self> {
        let (queue, items) = sync_channel(QUEUE_LINES);
        let shared = Arc::new(WriterState::default());
        let (output, for_thread) = (LogOutput::new(options), Arc::clone(&shared));
        let run = move || write_lines(&items, &output, &for_thread, &periodic);
        std::thread::Builder::new().name("audit".to_owned()).spawn(run)?;
        Ok(Self { queue, shared })
    }

    /// Queues a line, which ends with [`LINE_END`] and has no line feed.
    pub(super) fn send(&self, line: Vec<u8>) {
        let bytes = line.len();
        let queued_bytes = self.shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if queued_bytes > QUEUE_BYTES || self.queue.try_send(QueueItem::Line(line)).is_err() {
            self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.count_lost();
        }
    }

    /// Counts a line that is not written.
    pub(super) fn count_lost(&self) {
        self.shared.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// The reason why lines cannot be written; `None` if they can.
    pub(super) fn problem(&self) -> Option<String> {
        self.shared.problem.lock().clone()
    }

    /// Waits until the queued lines are written, but not for long. Blocking.
    pub(super) fn flush(&self) {
        let (done, written) = sync_channel(1);
        // If the queue is full, the disk is too slow to wait for it.
        if self.queue.try_send(QueueItem::Flush(done)).is_ok() {
            written.recv_timeout(FLUSH_TIMEOUT).ok();
        }
    }
}

/// Writes the queued lines until all senders are gone.
fn write_lines(
    items: &Receiver<QueueItem>,
    output: &LogOutput,
    shared: &WriterState,
    periodic: &Periodic,
) {
    // Creates the file now, so that an error is reported at the start.
    write_batch(&[], output, shared);
    let mut last_run = Instant::now();
    loop {
        if last_run.elapsed() >= periodic.interval {
            (periodic.run)();
            last_run = Instant::now();
        }
        let first = match items.recv_timeout(periodic.interval.saturating_sub(last_run.elapsed())) {
            Ok(first) => first,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if matches!(first, QueueItem::Line(_)) {
            std::thread::sleep(GATHER_TIME);
        }
        let (mut batch, mut queued_bytes, mut flushed) = (Vec::new(), 0, Vec::new());
        let mut next = Some(first);
        while let Some(item) = next {
            match item {
                QueueItem::Line(line) => {
                    append_line(&mut batch, &line, shared.lost.swap(0, Ordering::Relaxed));
                    queued_bytes += line.len();
                }
                QueueItem::Flush(done) => flushed.push(done),
            }
            next = if batch.len() < BATCH_BYTES { items.try_recv().ok() } else { None };
        }
        write_batch(&batch, output, shared);
        shared.queued_bytes.fetch_sub(queued_bytes, Ordering::Relaxed);
        for done in flushed {
            done.try_send(()).ok();
        }
    }
}

/// Writes whole lines, as soon as that is possible.
fn write_batch(batch: &[u8], output: &LogOutput, shared: &WriterState) {
    loop {
        let written = output.write(batch);
        note_result(&written, output, shared);
        if written.is_ok() {
            return;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Appends a line and, if lines were lost before it, an annotation with their number.
fn append_line(batch: &mut Vec<u8>, line: &[u8], lost: u64) {
    match line.strip_suffix(LINE_END).filter(|_| lost > 0) {
        Some(event) => {
            batch.extend_from_slice(event);
            batch.extend_from_slice(format!(",\"{LOST}\":\"{lost}\"").as_bytes());
            batch.extend_from_slice(LINE_END);
        }
        None => batch.extend_from_slice(line),
    }
    batch.push(b'\n');
}

/// Keeps the result of a write for `pontoon status`, and logs when it changes.
fn note_result(written: &io::Result<()>, output: &LogOutput, shared: &WriterState) {
    let mut problem = shared.problem.lock();
    match written {
        Ok(()) if problem.is_some() => {
            *problem = None;
            tracing::info!("the audit log is written again");
        }
        Err(error) if problem.is_none() => {
            let name = output.name();
            let text = format!(
                "write the audit log to {name}: {error}; its lines wait in memory, and are lost when there are too many"
            );
            tracing::warn!("{text}");
            *problem = Some(text);
        }
        _ => {}
    }
}

/// Where the lines go.
struct LogOutput {
    /// `None` for standard error.
    path: Option<PathBuf>,
    max_size: u64,
    max_backup: u32,
}

impl LogOutput {
    fn new(options: &AuditOptions) -> Self {
        let AuditOptions { path, max_size, max_backup, .. } = options.clone();
        Self { path, max_size, max_backup }
    }

    fn name(&self) -> String {
        let path = self.path.as_ref().map(|path| path.display().to_string());
        path.unwrap_or_else(|| "standard error".to_owned())
    }

    /// Writes whole lines, or none of them. The file is opened for each batch: an administrator may
    /// have moved or removed it.
    fn write(&self, batch: &[u8]) -> io::Result<()> {
        let Some(path) = &self.path else { return io::stderr().write_all(batch) };
        let open = || File::options().append(true).create(true).mode(0o600).open(path);
        let mut file = open()?;
        let mut size = file.metadata()?.len();
        if size > 0 && size + batch.len() as u64 > self.max_size {
            self.rotate(path)?;
            (file, size) = (open()?, 0);
        }
        let written = file.write_all(batch);
        if written.is_err() {
            // The disk is full. Remove the part of the batch that was written.
            file.set_len(size)?;
        }
        written
    }

    /// Renames the file to `NAME.1`, `NAME.1` to `NAME.2` and so on, and drops the oldest one.
    fn rotate(&self, path: &Path) -> io::Result<()> {
        if self.max_backup == 0 {
            return fs::remove_file(path);
        }
        let backup = |number: u32| format!("{}.{number}", path.display());
        for number in (1..self.max_backup).rev() {
            match fs::rename(backup(number), backup(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        fs::rename(path, backup(1))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use pontoon_config::AuditLevel;
    use serde_json::Value;

    use super::*;

    /// A log below `dir` that is rotated at this size, and its file.
    fn log(dir: &Path, max_size: u64, run: fn()) -> (LogWriter, PathBuf) {
        let path = dir.join("audit.log");
        let level = AuditLevel::Writes;
        let options = AuditOptions {
            level,
            counts_keys: true,
            path: Some(path.clone()),
            max_size,
            max_backup: 2,
        };
        let periodic = Periodic { interval: Duration::from_millis(20), run };
        (LogWriter::start(&options, periodic).unwrap(), path)
    }

    #[test]
    fn the_periodic_function_runs_without_lines() {
        static HAS_RUN: AtomicBool = AtomicBool::new(false);
        let dir = tempfile::tempdir().unwrap();
        let _log = log(dir.path(), 1, || HAS_RUN.store(true, Ordering::Relaxed));
        let deadline = Instant::now() + Duration::from_secs(60);
        while !HAS_RUN.load(Ordering::Relaxed) {
            assert!(Instant::now() < deadline, "it has not run");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn line(number: u32) -> Vec<u8> {
        format!(r#"{{"number":{number},"annotations":{{"a":"b"}}}}"#).into_bytes()
    }

    #[test]
    fn files_are_rotated_and_their_number_is_limited() {
        let dir = tempfile::tempdir().unwrap();
        let max_size = 2 * (line(0).len() as u64 + 1);
        let (log, path) = log(dir.path(), max_size, || ());
        for number in 0..8 {
            log.send(line(number));
            log.flush();
        }
        let numbers = |suffix: &str| -> Vec<u64> {
            let text = fs::read_to_string(format!("{}{suffix}", path.display())).unwrap();
            let events = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
            events.map(|event| event["number"].as_u64().unwrap()).collect()
        };
        assert_eq!([numbers(".2"), numbers(".1"), numbers("")], [[2, 3], [4, 5], [6, 7]]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
        assert_eq!(log.problem(), None);
    }

    #[test]
    fn lines_wait_for_the_disk_and_lost_ones_are_counted_in_the_next_one() {
        let dir = tempfile::tempdir().unwrap();
        // Nothing can be written to a directory.
        fs::create_dir(dir.path().join("audit.log")).unwrap();
        let (log, path) = log(dir.path(), 1 << 20, || ());
        let deadline = Instant::now() + Duration::from_secs(60);
        while log.problem().is_none() {
            assert!(Instant::now() < deadline, "the problem is not reported");
            std::thread::sleep(Duration::from_millis(1));
        }
        assert!(log.problem().unwrap().contains("audit.log"));
        log.count_lost();
        log.send(line(1));
        log.send(line(2));
        fs::remove_dir(&path).unwrap();
        log.flush();
        assert_eq!(log.problem(), None);
        let text = fs::read_to_string(&path).unwrap();
        let events: Vec<Value> = text.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
        assert_eq!(events[0]["annotations"], serde_json::json!({"a": "b", LOST: "1"}));
        assert_eq!((events.len(), &events[1]["number"]), (2, &2.into()));
    }
}
