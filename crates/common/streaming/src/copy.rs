//! The protocol of `pontoon cp`. It is an `exec` of a reserved command, which the node runs itself.
//! So it needs no program in the image, and has the permissions, admission and audit of `exec`.
//!
//! The receiver unpacks a tar archive beside the destination, and moves it there only when it is
//! complete. The client learns that from the command's status. The node can't tell a closed stdin
//! from a lost client, so an upload is sent in [chunks](ChunkedWriter) with an end mark. The
//! command then prints the destination's real path.

use std::io::{self, ErrorKind, Read, Write};

use crate::BLOCK_BYTES;

/// The first word of the command.
pub const COPY_PROGRAM: &str = "pontoon:cp";
/// The maximum size of an upload, as for the layers of images.
pub const UPLOAD_BYTES_MAX: u64 = 64 << 30;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyCommand {
    /// Writes an archive of this path to stdout.
    Pack { path: String, follows_link: bool },
    /// Copies the archive on stdin to this path.
    Unpack { path: String, source: CopySource },
}

/// What is copied. Except for [`Self::Archive`], it is the only top-level entry of its archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopySource {
    /// Anything but a directory, with its name.
    File(String),
    Directory(String),
    /// What is in a directory, as for `DIR/.`.
    Contents,
    /// The entries of the user's own archive.
    Archive,
}

/// What is at the destination, after following symlinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    Nothing,
    File,
    Directory,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DestinationError {
    #[error("the destination directory doesn't exist")]
    NoDirectory,
    #[error("the destination is not a directory")]
    NotADirectory,
}

impl CopyCommand {
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let words: &[&str] = match self {
            Self::Pack { path, follows_link: false } => &["pack", path],
            Self::Pack { path, follows_link: true } => &["pack-target", path],
            Self::Unpack { path, source: CopySource::File(name) } => &["put-file", path, name],
            Self::Unpack { path, source: CopySource::Directory(name) } => &["put-dir", path, name],
            Self::Unpack { path, source: CopySource::Contents } => &["put-contents", path],
            Self::Unpack { path, source: CopySource::Archive } => &["put-archive", path],
        };
        [COPY_PROGRAM].iter().chain(words).map(|word| (*word).to_owned()).collect()
    }

    /// `None` unless these are the [words](Self::words) of a valid command.
    #[must_use]
    pub fn parse(words: &[String]) -> Option<Self> {
        let words = Vec::from_iter(words.iter().map(String::as_str));
        let [COPY_PROGRAM, action, path, rest @ ..] = words.as_slice() else { return None };
        let path = (*path).to_owned();
        let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('/');
        let source = match (*action, rest) {
            ("pack", []) => return Some(Self::Pack { path, follows_link: false }),
            ("pack-target", []) => return Some(Self::Pack { path, follows_link: true }),
            ("put-file", [name]) if is_name(name) => CopySource::File((*name).to_owned()),
            ("put-dir", [name]) if is_name(name) => CopySource::Directory((*name).to_owned()),
            ("put-contents", []) => CopySource::Contents,
            ("put-archive", []) => CopySource::Archive,
            _ => return None,
        };
        Some(Self::Unpack { path, source })
    }
}

impl CopySource {
    /// The top-level entry in the archive of an upload.
    #[must_use]
    pub fn entry_name(&self) -> &str {
        match self {
            Self::File(name) | Self::Directory(name) => name,
            Self::Contents => "contents",
            Self::Archive => ".",
        }
    }

    /// Applies the rules of `docker cp`. Returns the name that the copy gets inside the destination,
    /// or `None` if it becomes the destination. `has_slash` says whether that path ends with one.
    ///
    /// # Errors
    /// If the copy needs a directory there.
    pub fn name_inside(
        &self,
        existing: Existing,
        has_slash: bool,
    ) -> Result<Option<&str>, DestinationError> {
        match (self, existing) {
            (Self::File(name) | Self::Directory(name), Existing::Directory) => Ok(Some(name)),
            (Self::Contents | Self::Archive, Existing::Directory)
            | (Self::Directory(_) | Self::Contents, Existing::Nothing) => Ok(None),
            (Self::File(_), _) if !has_slash => Ok(None),
            (_, Existing::Nothing) => Err(DestinationError::NoDirectory),
            (_, Existing::File) => Err(DestinationError::NotADirectory),
        }
    }
}

/// Puts the length before each chunk. Only [`Self::finish`] writes the empty chunk that ends them.
pub struct ChunkedWriter<W>(pub W);

impl<W: Write> ChunkedWriter<W> {
    /// # Errors
    /// If the output fails.
    pub fn finish(mut self) -> io::Result<()> {
        self.0.write_all(&0_u32.to_be_bytes())?;
        self.0.flush()
    }
}

impl<W: Write> Write for ChunkedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(BLOCK_BYTES)];
        if !chunk.is_empty() {
            self.0.write_all(&(chunk.len() as u32).to_be_bytes())?;
            self.0.write_all(chunk)?;
        }
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Reads what a [`ChunkedWriter`] has written, and fails if that wasn't finished.
pub struct ChunkedReader<R> {
    input: R,
    /// The rest of the current chunk. `None` after the end mark.
    remaining: Option<usize>,
}

impl<R: Read> ChunkedReader<R> {
    pub fn new(input: R) -> Self {
        Self { input, remaining: Some(0) }
    }
}

impl<R: Read> Read for ChunkedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let cut_off = |_| io::Error::new(ErrorKind::ConnectionAborted, "the upload was cut off");
        if self.remaining == Some(0) {
            let mut length = [0; 4];
            self.input.read_exact(&mut length).map_err(cut_off)?;
            self.remaining = Some(u32::from_be_bytes(length) as usize).filter(|length| *length > 0);
        }
        let Some(remaining) = &mut self.remaining else { return Ok(0) };
        let length = buffer.len().min(*remaining);
        self.input.read_exact(&mut buffer[..length]).map_err(cut_off)?;
        *remaining -= length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_survives_its_words_and_a_name_has_one_component() {
        let unpack = |source| CopyCommand::Unpack { path: "/a".to_owned(), source };
        for command in [
            CopyCommand::Pack { path: "/a".to_owned(), follows_link: true },
            unpack(CopySource::File("b".to_owned())),
            unpack(CopySource::Directory("b".to_owned())),
            unpack(CopySource::Contents),
            unpack(CopySource::Archive),
        ] {
            assert_eq!(CopyCommand::parse(&command.words()), Some(command));
        }
        for name in ["", "..", "a/b"] {
            let words = unpack(CopySource::File(name.to_owned())).words();
            assert_eq!(CopyCommand::parse(&words), None);
        }
    }

    #[test]
    fn destinations_follow_the_rules_of_docker_cp() {
        use DestinationError::{NoDirectory, NotADirectory};
        let file = CopySource::File("f".to_owned());
        let directory = CopySource::Directory("d".to_owned());
        for (source, existing, has_slash, expected) in [
            (&file, Existing::Nothing, false, Ok(None)),
            (&file, Existing::Nothing, true, Err(NoDirectory)),
            (&file, Existing::File, false, Ok(None)),
            (&file, Existing::Directory, false, Ok(Some("f"))),
            (&directory, Existing::Nothing, true, Ok(None)),
            (&directory, Existing::File, false, Err(NotADirectory)),
            (&directory, Existing::Directory, false, Ok(Some("d"))),
            (&CopySource::Contents, Existing::Directory, false, Ok(None)),
            (&CopySource::Archive, Existing::Nothing, false, Err(NoDirectory)),
        ] {
            assert_eq!(source.name_inside(existing, has_slash), expected, "{source:?}");
        }
    }

    #[test]
    fn an_upload_without_its_end_mark_is_an_error() {
        let mut sent = Vec::new();
        let mut writer = ChunkedWriter(&mut sent);
        writer.write_all(b"text").unwrap();
        writer.finish().unwrap();

        assert_eq!(io::read_to_string(ChunkedReader::new(&sent[..])).unwrap(), "text");
        for length in 0..sent.len() {
            assert!(io::read_to_string(ChunkedReader::new(&sent[..length])).is_err());
        }
    }
}
