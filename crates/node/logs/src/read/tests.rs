//! Test cases for reading logs: tails over rotated files, times, limits, following. An entry is
//! written as `TIME STREAM TAG TEXT`. The tag `F` ends a line; after `P`, it continues in the next
//! entry.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt;

use super::*;

/// A log entry with a complete line, written at this second.
fn line(second: u32, text: &str) -> String {
    format!("2026-11-23T05:00:{second:02}.000000000Z stdout F {text}\n")
}

/// A log of nine lines in three files, `1` to `9`, written at those seconds. `0.log` is the newest.
fn log() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    for (name, numbers) in [("0.log.2", 1..4), ("0.log.1", 4..7), ("0.log", 7..10)] {
        let text: String = numbers.map(|n| line(n, &n.to_string())).collect();
        fs::write(dir.path().join(name), text).unwrap();
    }
    (dir, path)
}

/// The log of a container that has exited.
fn finished_log(path: &Path) -> LogSource {
    LogSource { path: path.to_owned(), is_running: Box::new(|| false) }
}

async fn collect(source: LogSource, options: LogOptions) -> String {
    let pieces: Vec<_> = stream(source, options).map(|piece| piece.unwrap()).collect().await;
    String::from_utf8(pieces.concat()).unwrap()
}

/// The lines of [`log`], which are numbers, without their line breaks.
fn numbers(text: &str) -> String {
    text.lines().collect()
}

#[tokio::test]
async fn rotated_files_are_read_in_order() {
    let (_dir, path) = log();
    assert_eq!(numbers(&collect(finished_log(&path), LogOptions::default()).await), "123456789");
}

#[tokio::test]
async fn a_tail_can_begin_in_a_rotated_file() {
    let (_dir, path) = log();
    for (tail, expected) in [(0, ""), (2, "89"), (3, "789"), (4, "6789"), (100, "123456789")] {
        let options = LogOptions { tail: Some(tail), ..LogOptions::default() };
        assert_eq!(numbers(&collect(finished_log(&path), options).await), expected, "tail {tail}");
    }
}

#[tokio::test]
async fn entries_come_as_they_were_written() {
    let (_dir, path) = log();
    let options = LogOptions { tail: Some(1), entries: true, ..LogOptions::default() };
    assert_eq!(collect(finished_log(&path), options).await, line(9, "9"));
}

#[tokio::test]
async fn since_timestamps_and_limit_are_applied() {
    let (_dir, path) = log();
    let since = "2026-11-23T05:00:08Z".parse().ok();
    let options = LogOptions { since, ..LogOptions::default() };
    assert_eq!(numbers(&collect(finished_log(&path), options).await), "89");
    let options = LogOptions { tail: Some(1), timestamps: true, ..LogOptions::default() };
    assert_eq!(collect(finished_log(&path), options).await, "2026-11-23T05:00:09.000000000Z 9\n");
    let options = LogOptions { limit_bytes: Some(5), ..LogOptions::default() };
    assert_eq!(collect(finished_log(&path), options).await, "1\n2\n3");
}

#[tokio::test]
async fn partial_entries_are_joined() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    fs::write(&path, "t stdout P ab\nt stdout F c\n").unwrap();
    assert_eq!(collect(finished_log(&path), LogOptions::default()).await, "abc\n");
    let options = LogOptions { timestamps: true, ..LogOptions::default() };
    assert_eq!(collect(finished_log(&path), options).await, "t abc\n");
}

#[tokio::test]
async fn an_unfinished_line_gets_no_line_break() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    fs::write(&path, "t stdout F one\nt stdout P abc\n").unwrap();
    assert_eq!(collect(finished_log(&path), LogOptions::default()).await, "one\nabc");
    assert_eq!(super::super::tail_for_message(&path), "one\nabc");
}

#[tokio::test]
async fn a_tail_counts_lines_not_entries() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    // The line of three entries is longer than a block, so that a block begins within it.
    let long = "x".repeat(BLOCK - 20);
    let long_line = format!("t stdout P {long}\nt stdout P ab\nt stdout F c\n");
    let entries = format!("t stdout F one\n{long_line}t stdout F d\nt stdout P e\n");
    fs::write(&path, entries).unwrap();
    for (tail, expected) in [
        (1, "e".to_owned()),
        (2, "d\ne".into()),
        (3, format!("{long}abc\nd\ne")),
        (4, format!("one\n{long}abc\nd\ne")),
    ] {
        let options = LogOptions { tail: Some(tail), ..LogOptions::default() };
        assert!(collect(finished_log(&path), options).await == expected, "tail {tail}");
    }
}

#[tokio::test]
async fn following_continues_after_a_rotation_until_the_container_exits() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    fs::write(&path, line(1, "1")).unwrap();
    let running = Arc::new(AtomicBool::new(true));
    let is_running = {
        let running = running.clone();
        Box::new(move || running.load(Ordering::Relaxed))
    };
    let source = LogSource { path: path.clone(), is_running };
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let mut pieces = Box::pin(stream(source, options));
    assert_eq!(pieces.next().await.unwrap().unwrap(), "1\n");
    // The log is rotated.
    fs::rename(&path, dir.path().join("0.log.1")).unwrap();
    fs::write(&path, line(2, "2")).unwrap();
    assert_eq!(pieces.next().await.unwrap().unwrap(), "2\n");
    // The container writes a last line and exits.
    let mut file = fs::OpenOptions::new().append(true).open(&path).unwrap();
    io::Write::write_all(&mut file, line(3, "3").as_bytes()).unwrap();
    running.store(false, Ordering::Relaxed);
    assert_eq!(pieces.next().await.unwrap().unwrap(), "3\n");
    assert!(pieces.next().await.is_none());
}

#[tokio::test]
async fn following_misses_nothing_when_the_log_is_rotated_twice() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name);
    let path = file("0.log");
    fs::write(&path, line(1, "1")).unwrap();
    let running = Arc::new(AtomicBool::new(true));
    let is_running = {
        let running = running.clone();
        Box::new(move || running.load(Ordering::Relaxed))
    };
    let source = LogSource { path: path.clone(), is_running };
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let mut pieces = Box::pin(stream(source, options));
    assert_eq!(pieces.next().await.unwrap().unwrap(), "1\n");
    fs::rename(&path, file("0.log.2")).unwrap();
    fs::write(file("0.log.1"), line(2, "2")).unwrap();
    fs::write(&path, line(3, "3")).unwrap();
    running.store(false, Ordering::Relaxed);
    let rest: Vec<_> = pieces.map(|piece| piece.unwrap()).collect().await;
    assert_eq!(rest.concat(), b"2\n3\n");
}

/// Replaces a file by its compressed copy, as the runtime does after a rotation.
fn compress(path: &Path) {
    let mut copy = compressed_log::CompressedCopy::begin(&File::open(path).unwrap(), path).unwrap();
    copy.append(&fs::read(path).unwrap()).unwrap();
    copy.replace(path).unwrap();
}

#[tokio::test]
async fn compressed_files_are_read_once() {
    let (dir, path) = log();
    let file = |number: u32| dir.path().join(format!("0.log.{number}"));
    compress(&file(1));
    compress(&file(2));
    let running = Arc::new(AtomicBool::new(true));
    let is_running = {
        let running = running.clone();
        Box::new(move || running.load(Ordering::Relaxed))
    };
    let options = LogOptions { follow: true, tail: Some(7), ..LogOptions::default() };
    let mut pieces = Box::pin(stream(LogSource { path: path.clone(), is_running }, options));
    for expected in ["3\n", "4\n5\n6\n", "7\n8\n9\n"] {
        assert_eq!(pieces.next().await.unwrap().unwrap(), expected);
    }
    // Two rotations.
    for (from, to) in [(file(2), file(4)), (file(1), file(3)), (path.clone(), file(2))] {
        fs::rename(from, to).unwrap();
    }
    fs::write(file(1), line(10, "a")).unwrap();
    fs::write(&path, line(11, "b")).unwrap();
    compress(&file(1));
    compress(&file(2));
    running.store(false, Ordering::Relaxed);
    let rest: Vec<_> = pieces.map(|piece| piece.unwrap()).collect().await;
    assert_eq!(rest.concat(), b"a\nb\n");
}

#[tokio::test]
async fn a_missing_log_is_empty() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(collect(finished_log(&dir.path().join("none")), LogOptions::default()).await, "");
}

#[test]
fn the_end_of_a_log_can_be_a_termination_message() {
    let (_dir, path) = log();
    assert_eq!(super::super::tail_for_message(&path), "7\n8\n9\n");
    assert_eq!(super::super::tail_for_message(Path::new("/nonexistent")), "");
}

#[test]
fn a_termination_message_is_the_end_even_if_the_lines_are_long() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    let long_lines = line(1, &"x".repeat(MAX_LINE / 20)).repeat(60);
    fs::write(&path, long_lines + &line(2, "the end")).unwrap();
    assert!(super::super::tail_for_message(&path).ends_with("x\nthe end\n"));
}
