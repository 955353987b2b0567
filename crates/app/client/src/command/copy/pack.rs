//! Makes the archive of an upload.

use std::fs::{self, File, Metadata};
use std::io::{Read, Write};
use std::path::{Path, PathBuf, is_separator};

use anyhow::{Context, bail, ensure};
use pontoon_streaming::copy::{CopySource, UPLOAD_BYTES_MAX};
use pontoon_units::format_size;
use tar::{Builder, Header};

use crate::output;

/// A file or a directory on this computer, with all that is in it.
pub(super) struct LocalFiles {
    pub source: CopySource,
    pub bytes: u64,
    /// Each is after its directory.
    entries: Vec<LocalEntry>,
}

struct LocalEntry {
    path: PathBuf,
    archive_path: PathBuf,
    metadata: Metadata,
}

impl LocalFiles {
    /// Opens no file, so one that is too large fails at once.
    pub(super) fn list(given: &str, follows_link: bool) -> anyhow::Result<Self> {
        let path = PathBuf::from(given);
        let metadata = if follows_link { path.metadata() } else { path.symlink_metadata() };
        let metadata = metadata.with_context(|| format!("read {given}"))?;
        let name = given.trim_end_matches(is_separator).rsplit(is_separator).next();
        let source = match path.file_name().filter(|_| name != Some(".")) {
            Some(name) if metadata.is_dir() => CopySource::Directory(name.to_string_lossy().into()),
            Some(name) => CopySource::File(name.to_string_lossy().into()),
            None => CopySource::Contents,
        };
        ensure!(is_supported(&metadata), "{given} is not a file, a directory or a symlink");

        let mut pending =
            vec![LocalEntry { path, archive_path: source.entry_name().into(), metadata }];
        let mut entries = Vec::new();
        while let Some(entry) = pending.pop() {
            if entry.metadata.is_dir() {
                let children = entry.children();
                pending.extend(children.with_context(|| format!("read {}", entry.path.display()))?);
            }
            entries.push(entry);
        }

        let files = || entries.iter().filter(|entry| entry.metadata.is_file());
        let bytes = files().map(|entry| entry.metadata.len()).fold(0, u64::saturating_add);
        if bytes > UPLOAD_BYTES_MAX
            && let Some(largest) = files().max_by_key(|entry| entry.metadata.len())
        {
            bail!(
                "{given} has {}, but the limit for one copy is {}; the largest file is {} ({})",
                format_size(bytes),
                format_size(UPLOAD_BYTES_MAX),
                largest.path.display(),
                format_size(largest.metadata.len())
            );
        }
        Ok(Self { source, bytes, entries })
    }

    pub(super) fn pack(&self, output: impl Write) -> anyhow::Result<()> {
        let mut archive = Builder::new(output);
        for entry in &self.entries {
            entry.append(&mut archive).with_context(|| format!("read {}", entry.path.display()))?;
        }
        Ok(archive.finish()?)
    }
}

fn is_supported(metadata: &Metadata) -> bool {
    metadata.is_file() || metadata.is_dir() || metadata.is_symlink()
}

impl LocalEntry {
    fn children(&self) -> anyhow::Result<Vec<Self>> {
        let mut children = Vec::new();
        for child in fs::read_dir(&self.path)? {
            let child = child?;
            let (path, metadata) = (child.path(), child.metadata()?);
            if is_supported(&metadata) {
                let archive_path = self.archive_path.join(child.file_name());
                children.push(Self { path, archive_path, metadata });
            } else {
                note_skipped(&path);
            }
        }
        Ok(children)
    }

    fn append(&self, archive: &mut Builder<impl Write>) -> anyhow::Result<()> {
        let Self { path, archive_path, metadata } = self;
        let mut header = Header::new_gnu();
        header.set_metadata(metadata);
        if metadata.is_symlink() {
            return Ok(archive.append_link(&mut header, archive_path, fs::read_link(path)?)?);
        }
        if metadata.is_dir() {
            // The container's user has to fill it.
            header.set_mode(header.mode()? | 0o700);
            return Ok(archive.append_data(&mut header, archive_path, std::io::empty())?);
        }

        let file = File::open(path)?;
        let mut content = (&file).take(metadata.len());
        archive.append_data(&mut header, archive_path, &mut content)?;
        ensure!(
            content.limit() == 0 && file.metadata()?.len() == metadata.len(),
            "it changed during the copy; stop the program that writes to it"
        );
        Ok(())
    }
}

pub(super) fn note_skipped(path: &Path) {
    let path = output::one_line(&path.to_string_lossy());
    output::note(&format!("warning: skipped {path}, because this kind of file can't be copied"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_means_the_contents_and_sizes_come_first() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("site")).unwrap();
        fs::write(root.path().join("site/a"), "text").unwrap();
        let list =
            |path: &str| LocalFiles::list(&format!("{}/{path}", root.path().display()), false);

        for (path, source) in [
            ("site/a", CopySource::File("a".to_owned())),
            ("site", CopySource::Directory("site".to_owned())),
            ("site/", CopySource::Directory("site".to_owned())),
            ("site/.", CopySource::Contents),
        ] {
            let files = list(path).unwrap();
            assert_eq!((files.source, files.bytes), (source, 4), "{path}");
        }

        File::create(root.path().join("site/huge")).unwrap().set_len(1 << 40).unwrap();
        let error = list("site").err().unwrap().to_string();
        assert!(error.contains("64 GiB") && error.ends_with("huge (1 TiB)"), "{error}");
    }
}
