//! Encodes the headers of a tar archive. The `tar` crate's builder refuses the absolute paths that
//! Docker's clients expect for the root directory, and writes no sparse files in the PAX format.

use std::io::{self, Write};

use tar::{EntryType, Header};

use crate::entry::{EntryKind, TreeEntry};

pub(crate) const BLOCK: usize = 512;
/// The longest name in a header. A longer one precedes its entry in an extension.
const NAME_BYTES_MAX: usize = 100;
/// The largest numbers that POSIX allows in the header. Larger ones are also in a PAX record.
const OWNER_MAX: u32 = 0o7_777_777;
const SIZE_MAX: u64 = 0o77_777_777_777;

/// The format of an archive. Both have extended attributes in PAX records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TarFormat {
    /// POSIX, with times in nanoseconds and GNU tar's records for sparse files.
    Pax,
    /// GNU tar's, with times in seconds. Most entries need only one header.
    Gnu,
}

/// What a header says about an entry besides its attributes.
#[derive(Clone, Copy, Default)]
pub struct Member<'a> {
    /// The path in the archive.
    pub path: &'a [u8],
    /// The earlier path of which this one is a hard link.
    pub first_link: Option<&'a [u8]>,
    /// The number of bytes that follow the header.
    pub stored: u64,
    /// The apparent size of a sparse file, whose content begins with a map.
    pub sparse_size: Option<u64>,
}

/// Writes headers and padding. The caller writes the content of a file to `output`.
pub struct TarWriter<'a> {
    pub format: TarFormat,
    pub output: &'a mut dyn Write,
}

impl TarWriter<'_> {
    /// Writes the header of an entry, with its extensions before it.
    pub fn write_header(&mut self, entry: &TreeEntry, member: Member<'_>) -> io::Result<()> {
        let (kind, link) = match (member.first_link, &entry.kind) {
            (Some(first), _) => (EntryType::Link, first),
            (_, EntryKind::Symlink { target }) => (EntryType::Symlink, &target[..]),
            (_, EntryKind::File { .. }) => (EntryType::Regular, &b""[..]),
            (_, EntryKind::Directory) => (EntryType::Directory, &b""[..]),
            (_, EntryKind::Fifo) => (EntryType::Fifo, &b""[..]),
            (_, EntryKind::CharDevice { .. }) => (EntryType::Char, &b""[..]),
            (_, EntryKind::BlockDevice { .. }) => (EntryType::Block, &b""[..]),
        };

        let records = self.records(entry, member, link);
        if !records.is_empty() {
            self.write_extension(EntryType::XHeader, &records)?;
        }
        for (name, kind) in [(member.path, EntryType::GNULongName), (link, EntryType::GNULongLink)]
        {
            if self.format == TarFormat::Gnu && name.len() > NAME_BYTES_MAX {
                self.write_extension(kind, &[name, b"\0"].concat())?;
            }
        }

        let mut header = self.header(kind, member.path, member.stored);
        copy_truncated(&mut header.as_old_mut().linkname, link);
        header.set_mode(entry.mode);
        header.set_uid(entry.uid.into());
        header.set_gid(entry.gid.into());
        header.set_mtime(u64::try_from(entry.mtime.0).unwrap_or(0));
        if let EntryKind::CharDevice { major, minor } | EntryKind::BlockDevice { major, minor } =
            entry.kind
        {
            header.set_device_major(major)?;
            header.set_device_minor(minor)?;
        }
        header.set_cksum();
        self.output.write_all(header.as_bytes())
    }

    /// The PAX records for what does not fit into an entry's header.
    fn records(&self, entry: &TreeEntry, member: Member<'_>, link: &[u8]) -> Vec<u8> {
        let mut records = Vec::new();
        let mut add = |key: &[u8], value: &[u8]| add_record(&mut records, key, value);
        for (name, value) in entry.xattrs.iter().filter(|_| member.first_link.is_none()) {
            add(&[&b"SCHILY.xattr."[..], name].concat(), value);
        }
        if self.format == TarFormat::Gnu {
            return records;
        }

        let time = match entry.mtime {
            (seconds @ 0.., nanos) => format!("{seconds}.{nanos:09}"),
            (seconds, _) => seconds.to_string(),
        };
        add(b"mtime", time.as_bytes());
        if let Some(size) = member.sparse_size {
            add(b"GNU.sparse.major", b"1");
            add(b"GNU.sparse.minor", b"0");
            add(b"GNU.sparse.name", member.path);
            add(b"GNU.sparse.realsize", size.to_string().as_bytes());
        }
        for (key, name) in [(&b"path"[..], member.path), (&b"linkpath"[..], link)] {
            if name.len() > NAME_BYTES_MAX {
                add(key, name);
            }
        }
        for (key, owner) in [(b"uid", entry.uid), (b"gid", entry.gid)] {
            if owner > OWNER_MAX {
                add(key, owner.to_string().as_bytes());
            }
        }
        if member.stored > SIZE_MAX {
            add(b"size", member.stored.to_string().as_bytes());
        }
        records
    }

    /// Writes an extra entry, which has a long name or the records of the next one.
    fn write_extension(&mut self, kind: EntryType, content: &[u8]) -> io::Result<()> {
        let (name, mode) = match self.format {
            TarFormat::Pax => ("PaxHeader", 0o600),
            TarFormat::Gnu => ("././@LongLink", 0),
        };
        let mut header = self.header(kind, name.as_bytes(), content.len() as u64);
        header.set_mode(mode);
        header.set_cksum();

        self.output.write_all(header.as_bytes())?;
        self.output.write_all(content)?;
        self.pad(content.len() as u64)
    }

    fn header(&self, kind: EntryType, path: &[u8], size: u64) -> Header {
        let mut header = match self.format {
            TarFormat::Pax => Header::new_ustar(),
            TarFormat::Gnu => Header::new_gnu(),
        };
        header.set_entry_type(kind);
        header.set_size(size);
        copy_truncated(&mut header.as_old_mut().name, path);
        header
    }

    /// Pads content of this size to a whole block.
    pub fn pad(&mut self, size: u64) -> io::Result<()> {
        let padding = (BLOCK - (size % BLOCK as u64) as usize) % BLOCK;
        self.output.write_all(&[0; BLOCK][..padding])
    }

    /// Writes the end mark, without which readers know that the archive is incomplete.
    pub fn finish(&mut self) -> io::Result<()> {
        self.output.write_all(&[0; 2 * BLOCK])?;
        self.output.flush()
    }
}

fn copy_truncated(field: &mut [u8; NAME_BYTES_MAX], text: &[u8]) {
    let length = text.len().min(NAME_BYTES_MAX);
    field[..length].copy_from_slice(&text[..length]);
}

/// Adds a PAX record: `LENGTH KEY=VALUE\n`, where the length is that of the whole record.
fn add_record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    // The space, the equals sign and the newline.
    let rest = key.len() + value.len() + 3;
    let mut length = rest + 1;
    while length != rest + length.to_string().len() {
        length = rest + length.to_string().len();
    }
    records.extend_from_slice(length.to_string().as_bytes());
    for part in [&b" "[..], key, b"=", value, b"\n"] {
        records.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use super::add_record;

    #[test]
    fn a_record_begins_with_its_own_length() {
        for length in 0..2000 {
            let mut records = Vec::new();
            add_record(&mut records, b"key", &vec![b'x'; length]);
            let text = String::from_utf8(records).unwrap();
            let (digits, _) = text.split_once(' ').unwrap();
            assert_eq!(digits.parse::<usize>().unwrap(), text.len());
        }
    }
}
