//! The list of a directory's files. Volumes store it, so only add fields to these types.

mod identity;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, ErrorKind, Read, Write};

use serde::{Deserialize, Serialize};

/// The most files, directories and symlinks in one upload.
pub const ENTRIES_MAX: usize = 200_000;
const PATH_BYTES_MAX: usize = 3_800;
/// The permissions that don't depend on the usual umasks: the owner executes, and others read.
const COMPARED_MODE: u32 = 0o104;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Content {
    Directory,
    File { size: u64, digest: String },
    Symlink { target: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub content: Content,
    pub mode: u32,
    /// `None` for files from Git, macOS or Windows, whose owners mean nothing to a container.
    pub owner: Option<Owner>,
    /// Seconds since 1970.
    pub modified: u64,
}

impl Entry {
    #[must_use]
    pub fn size(&self) -> u64 {
        match self.content {
            Content::File { size, .. } => size,
            _ => 0,
        }
    }

    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.content == Content::Directory
    }

    /// What counts as a change. Two checkouts of one commit differ in everything else.
    fn identity(&self) -> (&Content, u32) {
        let is_file = matches!(self.content, Content::File { .. });
        (&self.content, if is_file { self.mode & COMPARED_MODE } else { 0 })
    }
}

/// The entries by their paths. The empty path is the uploaded directory, or the uploaded file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest(pub BTreeMap<String, Entry>);

/// Whether a path of a manifest is `ancestor`, or below it.
#[must_use]
pub fn is_within(path: &str, ancestor: &str) -> bool {
    let rest = path.strip_prefix(ancestor);
    ancestor.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(crate) fn parent(path: &str) -> Option<&str> {
    (!path.is_empty()).then(|| path.rsplit_once('/').map_or("", |(parent, _)| parent))
}

impl Manifest {
    /// The most bytes of a manifest as JSON.
    pub const BYTES_MAX: usize = 128 << 20;

    /// Checks a manifest that came from another computer, or from a volume.
    ///
    /// # Errors
    /// If an entry could lead out of the directory, or there are too many.
    pub fn validate(&self) -> io::Result<()> {
        let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('\0');
        let is_valid = |(path, entry): (&String, &Entry)| {
            let has_valid_content = match &entry.content {
                Content::File { digest, size } => {
                    digest.len() == 64
                        && digest.bytes().all(|c| c.is_ascii_hexdigit())
                        && *size < 1 << 44
                }
                Content::Symlink { .. } => !path.is_empty(),
                Content::Directory => true,
            };
            has_valid_content
                && (path.is_empty() || path.split('/').all(is_name))
                && path.len() <= PATH_BYTES_MAX
                && self.has_parent(path)
        };
        match self.0.len() <= ENTRIES_MAX && self.0.iter().all(is_valid) {
            true => Ok(()),
            false => Err(io::Error::new(ErrorKind::InvalidData, "the list of files is invalid")),
        }
    }

    pub(crate) fn has_parent(&self, path: &str) -> bool {
        parent(path).is_none_or(|parent| self.0.get(parent).is_some_and(Entry::is_directory))
    }

    /// Whether it has more than empty directories and placeholders, such as `.gitkeep`.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.0.iter().any(|(path, entry)| entry.size() > 0 && !path.ends_with(".gitignore"))
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.values().map(Entry::size).sum()
    }

    /// The entries that are new or changed since the baseline. Parents come first.
    pub fn changed_since<'m>(
        &'m self,
        baseline: &'m Self,
    ) -> impl Iterator<Item = (&'m String, &'m Entry)> {
        self.0.iter().filter(|(path, entry)| {
            baseline.0.get(*path).map(Entry::identity) != Some(entry.identity())
        })
    }

    /// The entries of the baseline that are gone. Parents come first.
    pub fn removed_since<'m>(
        &'m self,
        baseline: &'m Self,
    ) -> impl DoubleEndedIterator<Item = (&'m String, &'m Entry)> {
        baseline.0.iter().filter(|(path, _)| !self.0.contains_key(*path))
    }

    /// Without the entries at and below these paths.
    #[must_use]
    pub fn without(&self, paths: &[String]) -> Self {
        let mut rest = self.clone();
        rest.0.retain(|path, _| !paths.iter().any(|ancestor| is_within(path, ancestor)));
        rest
    }
}

/// The first line of an upload. The contents of its `files` follow, without separators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Upload {
    pub manifest: Manifest,
    /// The paths whose content is included.
    pub files: BTreeSet<String>,
    /// The paths that the user has chosen to replace, whatever the service wrote there.
    pub overwrite: Vec<String>,
    /// Whether it was made for an empty volume, which then becomes a preview's copy of another.
    pub is_for_copy: bool,
}

impl Upload {
    /// The upload that brings a volume from this baseline to this manifest.
    #[must_use]
    pub fn new(baseline: &Manifest, manifest: Manifest, overwrite: Vec<String>) -> Self {
        let baseline = baseline.without(&overwrite);
        let changed = manifest.changed_since(&baseline).filter(|(_, entry)| entry.size() > 0);
        let files = changed.map(|(path, _)| path.clone()).collect();
        Self { manifest, files, overwrite, is_for_copy: false }
    }

    /// The path and the size of each included file, in the order of their contents.
    pub fn sizes(&self) -> impl Iterator<Item = (&String, u64)> {
        self.files.iter().map(|path| (path, self.manifest.0.get(path).map_or(0, Entry::size)))
    }

    /// # Errors
    /// If the writer fails.
    pub fn write_header(&self, writer: &mut dyn Write) -> io::Result<()> {
        serde_json::to_writer(&mut *writer, self)?;
        writer.write_all(b"\n")
    }

    /// # Errors
    /// If the header is cut off or invalid.
    pub fn read_header(reader: &mut dyn BufRead) -> io::Result<Self> {
        let mut line = Vec::new();
        reader.take(2 * Manifest::BYTES_MAX as u64).read_until(b'\n', &mut line)?;
        let upload: Self = serde_json::from_slice(&line)?;
        upload.manifest.validate()?;
        Ok(upload)
    }
}
