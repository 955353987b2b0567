//! The compressed files of a rotated log. They have the names of plain ones, and are in the format
//! of gzip. Its comment is the inode of the original, by which a reader knows a file that it has
//! read before the rotation.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use flate2::{Compression, GzBuilder};
use rustix::fs::{Mode, OFlags};

/// The first bytes of gzip's format. A plain log begins with a year or a brace.
const MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The compressed copy of a log's newest file. It grows with that file: to compress a whole file at
/// once would block the shim. It is removed when it is dropped.
#[derive(Debug)]
pub struct CompressedCopy {
    encoder: GzEncoder<File>,
    path: PathBuf,
}

impl CompressedCopy {
    /// Begins the copy of an empty file, beside its path.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn begin(original: &File, path: &Path) -> io::Result<Self> {
        let path = path.with_added_extension("part");
        let header = GzBuilder::new().comment(original.metadata()?.ino().to_string());
        Ok(Self { encoder: header.write(File::create(&path)?, Compression::fast()), path })
    }

    /// Appends what was appended to the original.
    ///
    /// # Errors
    /// If it cannot be written. Then the copy is of no use.
    pub fn append(&mut self, text: &[u8]) -> io::Result<()> {
        self.encoder.write_all(text)
    }

    /// Puts the copy in the place of the original, which is at this path now.
    ///
    /// # Errors
    /// If it cannot be written. Then the original stays.
    pub fn replace(mut self, original: &Path) -> io::Result<()> {
        self.encoder.try_finish()?;
        fs::rename(&self.path, original)
    }
}

impl Drop for CompressedCopy {
    fn drop(&mut self) {
        let _renamed = fs::remove_file(&self.path);
    }
}

/// The inode that a compressed file had as a plain one; `None` for a plain file.
#[must_use]
pub fn original_inode(file: &File) -> Option<u64> {
    let mut start = [0; 64];
    let length = file.read_at(&mut start, 0).ok().filter(|_| start.starts_with(&MAGIC))?;
    let decoder = GzDecoder::new(&start[..length]);
    std::str::from_utf8(decoder.header()?.comment()?).ok()?.parse().ok()
}

/// Decompresses a file into one without a name in `dir`. Blocks.
///
/// # Errors
/// If one of the files cannot be read or written.
pub fn decompress(mut file: &File, dir: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let mut plain = File::from(rustix::fs::open(dir, flags, Mode::RUSR)?);
    file.rewind()?;
    match io::copy(&mut GzDecoder::new(file), &mut plain) {
        // A power failure can cut off the end.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
        _ => plain.rewind()?,
    }
    Ok(plain)
}
