//! The entries of a tree as a stream of bytes: each with its length before it, and a mark at the
//! end, without which the stream is incomplete.

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::entry::TreeItem;
use crate::error::invalid;

/// The largest encoded item: path, symlink and extended attributes.
const ITEM_BYTES_MAX: u32 = 1 << 20;

/// Encodes a request to another node, or the response.
///
/// # Errors
/// Never for plain data.
pub fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(io::Error::other)
}

/// Decodes what [`encode`] has encoded.
///
/// # Errors
/// When it is malformed.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|_| invalid("a value cannot be decoded"))
}

/// Writes the next item, or the end mark (`None`).
///
/// # Errors
/// When the writer fails.
pub fn write_item(writer: &mut dyn Write, item: Option<&TreeItem>) -> io::Result<()> {
    write_value(writer, &item)
}

/// Writes a value with its length.
pub(crate) fn write_value(writer: &mut dyn Write, value: &impl Serialize) -> io::Result<()> {
    let bytes = encode(value)?;
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    writer.write_all(&length.to_le_bytes())?;
    writer.write_all(&bytes)
}

/// Reads a value that [`write_value`] wrote.
pub(crate) fn read_value<T: DeserializeOwned>(reader: &mut dyn Read) -> io::Result<T> {
    let mut length = [0; 4];
    reader.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > ITEM_BYTES_MAX {
        return Err(invalid("an entry is too large"));
    }
    let mut bytes = vec![0; length as usize];
    reader.read_exact(&mut bytes)?;
    decode(&bytes)
}

/// Iterates over the items of a stream.
pub struct ItemReader<R> {
    reader: R,
    has_ended: bool,
}

impl<R: Read> ItemReader<R> {
    pub fn new(reader: R) -> Self {
        Self { reader, has_ended: false }
    }

    fn read_item(&mut self) -> io::Result<Option<TreeItem>> {
        let item: Option<TreeItem> = read_value(&mut self.reader)?;
        if !item.as_ref().is_none_or(|item| item.entry().has_valid_path()) {
            return Err(invalid("the path of an entry is invalid"));
        }
        Ok(item)
    }
}

impl<R: Read> Iterator for ItemReader<R> {
    type Item = io::Result<TreeItem>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let item = self.read_item().transpose();
        self.has_ended = !matches!(item, Some(Ok(_)));
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{EntryKind, TreeEntry};

    fn item(path: &[u8]) -> TreeItem {
        TreeItem::Entry(TreeEntry {
            path: path.to_vec(),
            kind: EntryKind::Fifo,
            mode: 0o600,
            uid: 1,
            gid: 2,
            mtime: (-5, 7),
            xattrs: vec![(b"user.a".to_vec(), vec![0, 255])],
            linked_inode: None,
            allocated: 0,
        })
    }

    #[test]
    fn a_stream_without_its_end_is_an_error() {
        let items = [item(b"a"), item(b"b/\xff")];
        let mut stream = Vec::new();
        for item in &items {
            write_item(&mut stream, Some(item)).unwrap();
        }
        write_item(&mut stream, None).unwrap();
        let read = |bytes: &[u8]| ItemReader::new(bytes).collect::<io::Result<Vec<_>>>();
        assert_eq!(read(&stream).unwrap(), items);
        for cut in 0..stream.len() {
            assert!(read(&stream[..cut]).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn paths_that_leave_the_tree_are_refused() {
        let mut stream = Vec::new();
        write_item(&mut stream, Some(&item(b"../a"))).unwrap();
        assert!(ItemReader::new(&stream[..]).next().unwrap().is_err());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(
            mut bytes in proptest::collection::vec(proptest::num::u8::ANY, 4..200),
        ) {
            // A small length, so that the rest is decoded.
            bytes[1..4].fill(0);
            for item in ItemReader::new(&bytes[..]) {
                drop(item);
            }
        }
    }
}
