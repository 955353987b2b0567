//! Unpacks a pack while it arrives. `gix` would hold each object in memory to index the pack, and a
//! delta together with its base. Here, both go through small buffers.
//!
//! The pack's checksum is not read, since each object is known only by its own hash.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::ZlibDecoder;
use gix::ObjectId;
use gix::objs::Kind;
use gix::odb::pack::data::entry::Header;
use gix::odb::pack::data::{Entry, header};

use crate::Failure;
use crate::objects::{HASH, Objects, Span};

const OBJECTS_MAX: u32 = 1_000_000;

/// How a delta names the object that it changes.
#[derive(PartialEq, Eq, Hash)]
enum Base {
    Offset(u64),
    Id(ObjectId),
}

pub(crate) fn unpack(mut pack: impl BufRead, objects: &mut Objects) -> Result<(), Failure> {
    let mut head = [0; header::SIZE];
    pack.read_exact(&mut head)?;
    let (_version, count) = header::decode(&head)?;
    if count > OBJECTS_MAX {
        return Err(format!("the server sends over {OBJECTS_MAX} objects").into());
    }

    // Objects and deltas, each with its offset in the pack. A delta may come before its base.
    let (mut complete, mut deltas) = (Vec::new(), HashMap::<Base, Vec<(u64, Span)>>::new());
    let mut offset = header::SIZE as u64;
    for _ in 0..count {
        let entry = Entry::from_read(&mut pack, offset, HASH.len_in_bytes())?;
        let (size, mut content) = (entry.decompressed_size, ZlibDecoder::new(&mut pack));
        if let Some(kind) = entry.header.as_kind() {
            complete.push((offset, kind, objects.add(kind, size, &mut content)?));
        } else {
            let base = base_of(&entry).ok_or_else(corrupt)?;
            deltas.entry(base).or_default().push((offset, objects.append(size, &mut content)?));
        }
        offset = entry.data_offset + content.total_in();
    }

    while let Some((offset, kind, id)) = complete.pop() {
        let waiting = [Base::Offset(offset), Base::Id(id)].map(|base| deltas.remove(&base));
        for (offset, delta) in waiting.into_iter().flatten().flatten() {
            complete.push((offset, kind, apply(objects, kind, id, delta)?));
        }
    }
    Ok(())
}

fn base_of(entry: &Entry) -> Option<Base> {
    match entry.header {
        Header::RefDelta { base_id } => Some(Base::Id(base_id)),
        Header::OfsDelta { base_distance } => {
            entry.checked_base_pack_offset(base_distance).map(Base::Offset)
        }
        _ => None,
    }
}

/// Stores the object that a delta makes of its base.
fn apply(
    objects: &mut Objects,
    kind: Kind,
    base: ObjectId,
    delta: Span,
) -> Result<ObjectId, Failure> {
    let (base, mut delta) = (objects.open(base, kind)?, BufReader::new(delta));
    if read_size(&mut delta)? != base.size {
        return Err(corrupt().into());
    }
    let size = read_size(&mut delta)?;
    objects.add(kind, size, Patched { base, delta, step: Step::Insert(0) })
}

/// The result of a delta.
struct Patched {
    base: Span,
    delta: BufReader<Span>,
    step: Step,
}

/// What is left of an instruction.
enum Step {
    Copy(Span),
    /// So many of the delta's next bytes.
    Insert(usize),
}

impl Patched {
    fn next_step(&mut self) -> io::Result<Step> {
        let command = read_byte(&mut self.delta)?;
        if command < 0x80 {
            return if command == 0 { Err(corrupt()) } else { Ok(Step::Insert(command.into())) };
        }

        // Its bits say which bytes follow, of four for the offset and three for the size.
        let mut fields = 0_u64;
        for bit in (0..7).filter(|bit| command & (1 << bit) != 0) {
            fields |= u64::from(read_byte(&mut self.delta)?) << (8 * bit);
        }
        let size = if fields >> 32 == 0 { 0x1_0000 } else { fields >> 32 };
        self.base.part(fields & 0xffff_ffff, size).map(Step::Copy).ok_or_else(corrupt)
    }
}

impl Read for Patched {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if matches!(self.step, Step::Insert(0) | Step::Copy(Span { size: 0, .. })) {
            if self.delta.fill_buf()?.is_empty() {
                return Ok(0);
            }
            self.step = self.next_step()?;
        }

        match &mut self.step {
            Step::Copy(part) => part.read(buffer),
            Step::Insert(left) => {
                let count = buffer.len().min(*left);
                self.delta.read_exact(&mut buffer[..count])?;
                *left -= count;
                Ok(count)
            }
        }
    }
}

/// A number with seven bits in each byte, the lowest first.
fn read_size(delta: &mut impl Read) -> io::Result<u64> {
    let mut size = 0;
    for shift in (0..63).step_by(7) {
        let byte = read_byte(delta)?;
        size |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(size);
        }
    }
    Err(corrupt())
}

fn read_byte(delta: &mut impl Read) -> io::Result<u8> {
    let mut byte = [0];
    delta.read_exact(&mut byte)?;
    Ok(byte[0])
}

fn corrupt() -> io::Error {
    io::Error::other("the server sends a corrupt delta")
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::ZlibEncoder;
    use gix::odb::pack::data::Version;

    use super::*;

    fn id(content: &[u8]) -> ObjectId {
        gix::objs::compute_hash(HASH, Kind::Blob, content).unwrap()
    }

    /// Unpacks a delta, and after it its base `abcdef`.
    fn unpack_delta(delta: &[u8]) -> Result<Objects, Failure> {
        let mut pack = header::encode(Version::V2, 2).to_vec();
        let base: &[u8] = b"abcdef";
        for (header, content) in
            [(Header::RefDelta { base_id: id(base) }, delta), (Header::Blob, base)]
        {
            header.write_to(content.len() as u64, &mut pack).unwrap();
            ZlibEncoder::new(&mut pack, Compression::fast()).write_all(content).unwrap();
        }

        let mut objects = Objects::new(tempfile::tempdir().unwrap().path()).unwrap();
        unpack(pack.as_slice(), &mut objects).map(|()| objects)
    }

    #[test]
    fn a_delta_may_come_before_its_base() {
        let objects = unpack_delta(b"\x06\x05\x91\x02\x03\x02xy").unwrap();
        assert_eq!(objects.load(id(b"cdexy"), Kind::Blob).unwrap(), b"cdexy");
    }

    #[test]
    fn a_delta_stays_within_its_base_its_size_and_the_limit() {
        let cases: [(&[u8], &str); 6] = [
            (b"\x06\x03\x91\x04\x03", "corrupt"),
            (b"\x07\x01\x01x", "corrupt"),
            (b"\x06\x01\x00", "corrupt"),
            (b"\x06\x01\x02xy", "another size"),
            (b"\x06\x03\x02xy", "another size"),
            (b"\x06\x80\x80\x80\x80\x10", "over 2 GiB"),
        ];
        for (delta, expected) in cases {
            let error = unpack_delta(delta).map(drop).unwrap_err().to_string();
            assert!(error.contains(expected), "{delta:?}: {error}");
        }
    }
}
