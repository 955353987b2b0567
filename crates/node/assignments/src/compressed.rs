//! Compresses the part of a full list that is the same for all nodes: other nodes, Services,
//! EndpointSlices and DNS records. The records have no keys here, so they are cut into chunks by
//! content, and the next list reuses the chunks that have not changed.

use std::collections::{HashMap, VecDeque};
use std::io::{Read, Write};
use std::sync::{Arc, Weak};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use parking_lot::Mutex;
use pontoon_cluster::rpc::RpcError;
use pontoon_cluster::rpc::lines::{LINE_BYTES_MAX, decode_line};
use serde_json::value::RawValue;

use crate::AssignmentEvent;

/// The average number of events in a chunk. Shorter lists are not compressed.
pub(crate) const CHUNK_EVENTS: usize = 128;
/// A chunk also ends with the event that exceeds this size.
const CHUNK_BYTES: usize = 1 << 20;
/// Less than this is not worth compressing.
const BYTES_MIN: usize = 1 << 10;
/// How many encoded changes are kept for other streams.
const CHANGES_KEPT: usize = 1024;

/// The events as [`AssignmentEvent::Compressed`], unless they are small.
pub(crate) fn compress(mut events: &[AssignmentEvent]) -> Vec<AssignmentEvent> {
    if events.iter().filter_map(content).map(|json| json.get().len()).sum::<usize>() < BYTES_MIN {
        return events.to_vec();
    }

    let mut chunks = Vec::new();
    while !events.is_empty() {
        let (chunk, later) = events.split_at(next_chunk(events).0);
        chunks.push(AssignmentEvent::Compressed(CompressedChunk::new(chunk).compressed));
        events = later;
    }
    chunks
}

/// The lines with these changes, for many streams. They are compressed unless they are small.
pub(crate) fn shared_lines(events: &[AssignmentEvent]) -> Vec<Arc<str>> {
    let (mut lines, mut chunk, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (index, event) in events.iter().enumerate() {
        let line = json_line(event);
        bytes += line.len();
        chunk.push(line);
        if bytes < CHUNK_BYTES && index + 1 < events.len() {
            continue;
        }

        if bytes >= BYTES_MIN {
            let text = chunk.join("\n") + "\n";
            chunk = vec![json_line(&AssignmentEvent::Compressed(deflate(text.as_bytes())))];
        }
        lines.append(&mut chunk);
        bytes = 0;
    }
    lines
}

fn json_line(event: &AssignmentEvent) -> Arc<str> {
    serde_json::to_string(event).expect("plain data becomes JSON").into()
}

/// Compresses lines, and encodes the result in base64.
fn deflate(lines: &[u8]) -> Arc<str> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(3));
    let compressed = encoder.write_all(lines).and_then(|()| encoder.finish());
    BASE64_STANDARD.encode(compressed.expect("writing to memory cannot fail")).into()
}

/// Encodes changes that many nodes get once for all, such as a whole EndpointSlice, or the
/// difference between two versions of the DNS records.
#[derive(Default)]
pub(crate) struct ChangeEncoder(Mutex<VecDeque<EncodedChange>>);

struct EncodedChange {
    /// The JSON of its events, which lives as long as a stream has yet to send it.
    sources: Vec<Weak<RawValue>>,
    lines: Vec<Arc<str>>,
}

impl ChangeEncoder {
    /// Streams share the result if they pass the same allocations of JSON.
    pub(crate) fn encode(&self, events: Vec<AssignmentEvent>) -> Vec<AssignmentEvent> {
        let sources: Option<Vec<_>> = events.iter().map(content).collect();
        let Some(sources) = sources.filter(|sources| !sources.is_empty()) else { return events };
        let is_same = |change: &EncodedChange| {
            let known = change.sources.iter().map(|json| json.as_ptr().cast::<u8>());
            known.eq(sources.iter().map(|json| Arc::as_ptr(json).cast::<u8>()))
        };

        let mut recent = self.0.lock();
        let position = recent.iter().position(is_same);
        if position.is_none() {
            recent.retain(|change| change.sources[0].strong_count() > 0);
            recent.truncate(CHANGES_KEPT - 1);
            let sources = sources.into_iter().map(Arc::downgrade).collect();
            recent.push_front(EncodedChange { sources, lines: shared_lines(&events) });
        }
        let lines = &recent[position.unwrap_or(0)].lines;
        lines.iter().cloned().map(AssignmentEvent::Encoded).collect()
    }
}

/// The chunks of the last list, by the checksum of their last event.
#[derive(Default)]
pub(crate) struct ListCompressor(Mutex<HashMap<u32, Arc<CompressedChunk>>>);

struct CompressedChunk {
    events: Vec<AssignmentEvent>,
    /// The lines of the events, compressed, in base64.
    compressed: Arc<str>,
}

impl ListCompressor {
    /// The events as [`AssignmentEvent::Compressed`], unless they are few.
    pub(crate) fn compress(&self, events: Vec<AssignmentEvent>) -> Vec<AssignmentEvent> {
        if events.len() < CHUNK_EVENTS {
            return events;
        }
        let lock = || self.0.lock();
        let (known, mut chunks, mut compressed) = (lock().clone(), HashMap::new(), Vec::new());
        let mut rest = &events[..];
        while !rest.is_empty() {
            let (length, checksum) = next_chunk(rest);
            let (events, later) = rest.split_at(length);
            let known = known.get(&checksum).filter(|known| known.has(events));
            let chunk = known.cloned().unwrap_or_else(|| Arc::new(CompressedChunk::new(events)));
            compressed.push(AssignmentEvent::Compressed(Arc::clone(&chunk.compressed)));
            chunks.insert(checksum, chunk);
            rest = later;
        }
        *lock() = chunks;
        compressed
    }
}

impl CompressedChunk {
    fn new(events: &[AssignmentEvent]) -> Self {
        let mut lines = Vec::new();
        for event in events {
            serde_json::to_writer(&mut lines, event).expect("plain data becomes JSON");
            lines.push(b'\n');
        }
        Self { events: events.to_vec(), compressed: deflate(&lines) }
    }

    /// Whether the chunk has exactly these events.
    fn has(&self, events: &[AssignmentEvent]) -> bool {
        let is_same = |(known, event)| match (content(known), content(event)) {
            (Some(known), Some(new)) => Arc::ptr_eq(known, new) || known.get() == new.get(),
            _ => false,
        };
        self.events.len() == events.len() && self.events.iter().zip(events).all(is_same)
    }
}

/// The JSON of an object, which has its kind, or of a change of DNS records.
fn content(event: &AssignmentEvent) -> Option<&Arc<RawValue>> {
    match event {
        AssignmentEvent::Put { object: json, .. } | AssignmentEvent::DnsChange(json) => Some(json),
        _ => None,
    }
}

/// How many of these events are in the next chunk, and the checksum of its last one. The checksum
/// decides where it ends, so that a new or deleted object does not shift all later chunks.
fn next_chunk(events: &[AssignmentEvent]) -> (usize, u32) {
    let (mut length, mut bytes, mut crc) = (0, 0, Crc::new());
    for json in events.iter().map(|event| content(event).map_or("", |json| json.get())) {
        (length, bytes) = (length + 1, bytes + json.len());
        crc.reset();
        crc.update(json.as_bytes());
        if bytes >= CHUNK_BYTES || (crc.sum() as usize).is_multiple_of(CHUNK_EVENTS) {
            break;
        }
    }
    (length, crc.sum())
}

/// The events of an [`AssignmentEvent::Compressed`], without those that this version does not know.
///
/// # Errors
/// When they are damaged or too large.
pub fn decompress(compressed: &str) -> Result<Vec<AssignmentEvent>, RpcError> {
    let damaged = |error: &dyn std::fmt::Display| {
        RpcError::unavailable(format!("a manager sent events that cannot be decompressed: {error}"))
    };
    let compressed = BASE64_STANDARD.decode(compressed).map_err(|e| damaged(&e))?;
    let mut lines = Vec::new();
    let mut decoder = DeflateDecoder::new(&compressed[..]).take(LINE_BYTES_MAX as u64 + 1);
    if decoder.read_to_end(&mut lines).map_err(|e| damaged(&e))? > LINE_BYTES_MAX {
        return Err(damaged(&"they are too large"));
    }
    let lines = lines.split_inclusive(|byte| *byte == b'\n');
    lines.filter_map(|line| decode_line(line).transpose()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes of DNS records with these texts.
    fn events(texts: &[String]) -> Vec<AssignmentEvent> {
        let json = |text| Arc::from(serde_json::value::to_raw_value(text).unwrap());
        texts.iter().map(json).map(AssignmentEvent::DnsChange).collect()
    }

    /// The chunks of these texts. Checks that a node reads the same texts from them.
    fn chunks(compressor: &ListCompressor, texts: &[String]) -> Vec<Arc<str>> {
        let chunk = |event| match event {
            AssignmentEvent::Compressed(chunk) => chunk,
            _ => unreachable!("the list is long enough"),
        };
        let chunks: Vec<_> = compressor.compress(events(texts)).into_iter().map(chunk).collect();
        let decompressed = chunks.iter().flat_map(|chunk| decompress(chunk).unwrap());
        let text = |event| serde_json::from_str::<String>(content(&event).unwrap().get()).unwrap();
        assert!(decompressed.map(text).eq(texts.iter().cloned()));
        chunks
    }

    #[test]
    fn a_change_is_compressed_once_and_kept_only_while_it_exists() {
        let encoder = ChangeEncoder::default();
        let texts = ["a".repeat(BYTES_MIN), "b".to_owned()];
        let change = events(&texts);

        let [first, second] = [(); 2].map(|()| encoder.encode(change.clone()));

        let ([AssignmentEvent::Encoded(first)], [AssignmentEvent::Encoded(second)]) =
            (&first[..], &second[..])
        else {
            panic!("it is not one line");
        };
        assert!(Arc::ptr_eq(first, second));
        let AssignmentEvent::Compressed(chunk) = serde_json::from_str(first).unwrap() else {
            panic!("it is not compressed");
        };
        let text = |event| serde_json::from_str::<String>(content(event).unwrap().get()).unwrap();
        let received = decompress(&chunk).unwrap();
        assert!(received.iter().map(text).eq(texts.clone()));

        drop(change);
        assert_eq!(encoder.encode(events(&texts[1..])).len(), 1);
        assert_eq!(encoder.0.lock().len(), 1);
    }

    #[test]
    fn shared_lines_are_compressed_in_bounded_chunks_unless_they_are_small() {
        let is_compressed = |texts: &[String]| -> Vec<bool> {
            let lines = shared_lines(&events(texts));
            lines.iter().map(|line| line.starts_with(r#"{"compressed""#)).collect()
        };
        let (small, half) = ("x".to_owned(), "x".repeat(CHUNK_BYTES / 2));

        assert_eq!(is_compressed(&[small.clone(), small.clone()]), [false, false]);
        assert_eq!(is_compressed(&[half.clone(), half.clone(), half.clone()]), [true, true]);
        assert_eq!(is_compressed(&[half.clone(), half, small]), [true, false]);
    }

    #[test]
    fn only_chunks_that_have_changed_are_compressed_again() {
        let compressor = ListCompressor::default();
        let mut texts: Vec<_> = (0..20 * CHUNK_EVENTS).map(|n| n.to_string()).collect();
        let before = chunks(&compressor, &texts);
        texts.insert(CHUNK_EVENTS, "new".to_owned());
        texts[10 * CHUNK_EVENTS] = "changed".to_owned();
        let after = chunks(&compressor, &texts);
        let is_new = |chunk: &&Arc<str>| !before.iter().any(|known| Arc::ptr_eq(known, chunk));
        assert!(after.len() > 10);
        assert_eq!(after.iter().filter(is_new).count(), 2);
    }

    #[test]
    fn a_large_event_ends_its_chunk() {
        let mut texts = vec!["small".to_owned(); CHUNK_EVENTS];
        texts[1] = "x".repeat(CHUNK_BYTES);
        assert_eq!(next_chunk(&events(&texts)).0, 2);
        chunks(&ListCompressor::default(), &texts);
    }

    #[test]
    fn unknown_events_are_skipped_and_damaged_ones_refused() {
        let decompress_lines = |lines: &[u8]| {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(lines).unwrap();
            decompress(&BASE64_STANDARD.encode(encoder.finish().unwrap()))
        };
        assert_eq!(decompress_lines(b"\"future\"\n\"ping\"\n").unwrap().len(), 1);
        assert!(decompress_lines(b"\"ping\"\n{").is_err());
        let too_large = decompress_lines(&vec![b' '; LINE_BYTES_MAX + 1]).err().unwrap();
        assert!(too_large.message.contains("too large"), "{}", too_large.message);
        assert!(decompress("not base64").is_err() && decompress("////").is_err());
    }
}
