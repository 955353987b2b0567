//! Reads the archives of `ADD` and of contexts, in all compressions that Docker knows.

use std::io::{self, Cursor, Read};
use std::os::fd::BorrowedFd;

use pontoon_image::decompress;
use pontoon_tree::{ExtractOptions, TarReader, unpack_into_container};

use crate::disk::{Counted, Tally};

/// The first entry may follow headers with attributes and long names.
const FIRST_HEADERS_MAX: u64 = 16;

fn decompressed<'a>(mut reader: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut head = Vec::new();
    reader.by_ref().take(10).read_to_end(&mut head)?;

    let is_bzip2 = head.starts_with(b"BZh") && head.ends_with(b"1AY&SY");
    let whole = Cursor::new(head).chain(reader);
    match is_bzip2 {
        true => Ok(Box::new(bzip2::read::MultiBzDecoder::new(whole))),
        false => decompress(whole, u64::MAX),
    }
}

/// Whether a stream is a tar archive, by its first entry.
pub(crate) fn is_archive(reader: &mut dyn Read) -> bool {
    let first = decompressed(reader)
        .and_then(|plain| TarReader::new(plain, FIRST_HEADERS_MAX).next_entry());
    matches!(first, Ok(Some(_)))
}

/// Unpacks an archive into an existing directory of a root filesystem. Devices are left out.
pub(crate) fn unpack(
    reader: &mut dyn Read,
    (root, directory): (BorrowedFd<'_>, &str),
    owner: Option<(u32, u32)>,
    tally: &mut Tally<'_>,
) -> io::Result<()> {
    let options = ExtractOptions { keeps_kinds: false, owner, skips_devices: true };
    unpack_into_container(Counted(decompressed(reader)?, tally), root, directory, options)
}
