//! Complete, sparse, truncated and malformed archives.

use super::*;

/// More entries than the archives of these tests have.
const MAX_ENTRIES: u64 = 100;

/// An archive of a file with a long name, and an empty file with PAX records.
fn archive() -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_size(5);
    header.set_mode(0o640);
    let long = "d/".repeat(90) + "name";
    builder.append_data(&mut header, &long, &b"hello"[..]).unwrap();
    builder
        .append_pax_extensions([("SCHILY.xattr.user.k", &b"v"[..]), ("mtime", b"7.25")])
        .unwrap();
    let mut header = Header::new_ustar();
    header.set_size(0);
    builder.append_data(&mut header, "empty", io::empty()).unwrap();
    builder.into_inner().unwrap()
}

#[test]
fn long_names_and_pax_records_are_read() {
    let bytes = archive();
    let mut reader = TarReader::new(&bytes[..], MAX_ENTRIES);
    let first = reader.next_entry().unwrap().unwrap();
    assert!(first.path.ends_with(b"d/name") && first.path.len() == 184);
    let mut data = String::new();
    reader.read_to_string(&mut data).unwrap();
    assert_eq!((data.as_str(), first.mode), ("hello", 0o640));
    let second = reader.next_entry().unwrap().unwrap();
    assert_eq!(second.path, b"empty");
    assert_eq!(second.xattrs, vec![(b"user.k".to_vec(), b"v".to_vec())]);
    assert_eq!(second.mtime, (7, 250_000_000));
    assert!(reader.next_entry().unwrap().is_none());
    assert!(reader.has_end_mark());
}

#[test]
fn a_truncated_archive_is_an_error_or_lacks_the_end_mark() {
    let bytes = archive();
    // The end mark has two blocks, of which one is enough.
    let content_end = bytes.len() - 2 * BLOCK;
    for cut in 0..content_end {
        let mut reader = TarReader::new(&bytes[..cut], MAX_ENTRIES);
        let read_all = (|| -> io::Result<()> {
            while reader.next_entry()?.is_some() {}
            Ok(())
        })();
        assert!(read_all.is_err() || !reader.has_end_mark(), "cut at {cut}");
    }
}

#[test]
fn a_corrupt_header_is_an_error() {
    let mut bytes = archive();
    bytes[3] ^= 0x10;
    assert!(TarReader::new(&bytes[..], MAX_ENTRIES).next_entry().is_err());
}

#[test]
fn huge_extended_headers_and_too_many_entries_are_rejected() {
    let mut header = Header::new_ustar();
    header.set_entry_type(EntryType::XHeader);
    header.set_size(1 << 40);
    header.set_cksum();
    let error = TarReader::new(&header.as_bytes()[..], MAX_ENTRIES).next_entry().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    // The first file already has two headers, of which one is for its long name.
    let bytes = archive();
    let mut reader = TarReader::new(&bytes[..], 1);
    assert!(reader.next_entry().is_err());
}

#[test]
fn the_largest_size_is_a_truncated_file() {
    let mut builder = tar::Builder::new(Vec::new());
    let size = u64::MAX.to_string();
    builder.append_pax_extensions([("size", size.as_bytes())]).unwrap();
    let mut header = Header::new_ustar();
    header.set_size(0);
    builder.append_data(&mut header, "file", io::empty()).unwrap();
    let bytes = builder.into_inner().unwrap();
    let mut reader = TarReader::new(&bytes[..], MAX_ENTRIES);
    assert!(reader.next_entry().unwrap().is_some());
    assert!(reader.next_entry().is_err());
}

proptest::proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(mut bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..3000), is_checksum_valid in proptest::bool::ANY) {
        if is_checksum_valid && bytes.len() >= BLOCK {
            let mut header = Header::from_byte_slice(&bytes[..BLOCK]).clone();
            header.set_cksum();
            bytes[..BLOCK].copy_from_slice(header.as_bytes());
        }
        let mut reader = TarReader::new(&bytes[..], MAX_ENTRIES);
        while let Ok(Some(_)) = reader.next_entry() {}
    }
}

/// A file with 30 fragments, in each of GNU tar's sparse formats.
#[test]
fn sparse_files_are_read_in_every_format() {
    let dir = tempfile::tempdir().unwrap();
    let holey = std::fs::File::create(dir.path().join("holey")).unwrap();
    let mut expected = vec![0; 3 << 20];
    // More fragments than fit in a header, and than fit in an extension block.
    for part in 0..30 {
        let at = part * 100_000;
        expected[at..at + 4096].fill(b'a' + part as u8);
        std::os::unix::fs::FileExt::write_all_at(&holey, &expected[at..at + 4096], at as u64)
            .unwrap();
    }
    holey.set_len(expected.len() as u64).unwrap();
    for format in ["gnu", "posix --sparse-version=0.0", "posix --sparse-version=0.1", "posix"] {
        let archive = std::process::Command::new("tar")
            .arg("-C")
            .arg(dir.path())
            .args(format!("-cSf - --format={format} holey").split(' '))
            .output()
            .unwrap();
        assert!(archive.status.success() && archive.stdout.len() < expected.len() / 2, "{format}");
        let mut reader = TarReader::new(&archive.stdout[..], MAX_ENTRIES);
        let entry = reader.next_entry().unwrap().unwrap();
        assert!(reader.sparse.is_some() && entry.path == b"holey", "{format}: {entry:?}");
        let mut content = Vec::new();
        reader.read_to_end(&mut content).unwrap();
        assert!(content == expected, "{format}");
        assert!(reader.next_entry().unwrap().is_none() && reader.has_end_mark(), "{format}");
        // The same with holes skipped.
        let mut reader = TarReader::new(&archive.stdout[..], MAX_ENTRIES);
        reader.next_entry().unwrap().unwrap();
        let (mut at, mut part) = (0, vec![0; 5000]);
        loop {
            at += usize::try_from(reader.skip_hole()).unwrap();
            let read = reader.read(&mut part).unwrap();
            assert!(part[..read] == expected[at..at + read], "{format} at {at}");
            at += read;
            if read == 0 {
                break;
            }
        }
        assert_eq!(at, expected.len(), "{format}");
    }
}

#[test]
fn invalid_sparse_maps_are_rejected() {
    // Offset and length of each fragment, the file's size, and the bytes in the archive.
    assert!(SparseMap::new(&[0, 5, 10, 5], 15, 10).is_ok());
    for (numbers, size, stored) in [
        (&[0, 5, 4, 5][..], 15, 10),   // they overlap
        (&[0, 5, 10, 6], 15, 11),      // beyond the end of the file
        (&[0, 5], 15, 6),              // more bytes than in the fragments
        (&[0, 5, 1], 15, 5),           // an offset without a length
        (&[u64::MAX, 5], u64::MAX, 5), // the end overflows
        (&[8, u64::MAX], 15, 5),       // the end overflows
    ] {
        assert!(SparseMap::new(numbers, size, stored).is_err(), "{numbers:?}");
    }
    // The number of fragments, then offset and length of each.
    let read_map = |text: &str| {
        let mut block = text.as_bytes().to_vec();
        block.resize(BLOCK, 0);
        sparse::read_leading_map(&mut &block[..])
    };
    assert_eq!(read_map("1\n5\n6\n").unwrap(), [5, 6]);
    assert_eq!(read_map("0\n").unwrap(), [0; 0]);
    for bad in ["", "x\n", "1\n5", "99999999999\n", "1\n\n6\n"] {
        assert!(read_map(bad).is_err(), "{bad:?}");
    }
}
