//! Notices a dump that was cut off. SQL that ends between two statements or rows loads without an
//! error, for example after `pg_dump | pontoon db import -` has lost its connection.

use std::io::{self, Read};

/// How far from the start and the end of a dump its comments are looked for.
const HEAD_BYTES: usize = 1 << 10;
const TAIL_BYTES: usize = 16 << 10;

/// The comments with which the dump tools begin and end plain SQL.
const COMMENTS: [(&str, &str); 4] = [
    ("-- PostgreSQL database cluster dump", "-- PostgreSQL database cluster dump complete"),
    ("-- PostgreSQL database dump", "-- PostgreSQL database dump complete"),
    ("-- MariaDB dump", "-- Dump completed"),
    ("-- MySQL dump", "-- Dump completed"),
];

/// Returns an error instead of the end of an empty or incomplete dump.
pub(super) struct CheckedDump<R> {
    reader: R,
    head: Vec<u8>,
    tail: Vec<u8>,
}

impl<R> CheckedDump<R> {
    pub(super) fn new(reader: R) -> Self {
        Self { reader, head: Vec::new(), tail: Vec::new() }
    }

    fn check_end(&self) -> io::Result<()> {
        if self.head.trim_ascii().is_empty() && self.tail.trim_ascii().is_empty() {
            return Err(io::Error::other("the dump is empty"));
        }
        let head = String::from_utf8_lossy(&self.head);
        match COMMENTS.iter().find(|(first, _)| head.lines().any(|line| line.starts_with(first))) {
            Some((_, last)) if !String::from_utf8_lossy(&self.tail).contains(last) => Err(
                io::Error::other(format!("the dump is incomplete: it doesn't end with {last:?}")),
            ),
            _ => Ok(()),
        }
    }
}

impl<R: Read> Read for CheckedDump<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.reader.read(buffer)?;
        if length == 0 && !buffer.is_empty() {
            self.check_end()?;
        }

        let bytes = &buffer[..length];
        self.head.extend(bytes.iter().take(HEAD_BYTES - self.head.len()));
        self.tail.extend_from_slice(bytes);
        self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(dump: &str) -> Result<u64, String> {
        let copied = io::copy(&mut CheckedDump::new(dump.as_bytes()), &mut io::sink());
        copied.map_err(|error| error.to_string())
    }

    #[test]
    fn a_dump_needs_the_last_comment_of_its_tool() {
        let rows = "1\tone\n".repeat(20_000);
        for (first, last) in COMMENTS {
            let start = format!("--\n{first}\n--\n{rows}");
            assert!(read(&start).unwrap_err().contains("incomplete"), "{first}");
            let whole = format!("{start}{last}\n--\n\n\\unrestrict key\n");
            assert_eq!(read(&whole), Ok(whole.len() as u64));
        }
    }

    #[test]
    fn other_input_only_must_not_be_empty() {
        assert!(read("create table a ();").is_ok());
        assert!(read("PGDMP\x01").is_ok());
        assert_eq!(read("\n").unwrap_err(), "the dump is empty");
    }
}
