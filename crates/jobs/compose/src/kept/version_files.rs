//! Serves the files that a version has stored, in place of the project's directory.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pontoon_model::docker::CopiedEntries;
use pontoon_stack_types::{FileAccess, StackVersion};

use crate::files::{ProjectFiles, normal};
use crate::listing::{DetailedListing, FileDetails};
use crate::service::BOUND_FILE_MODE;

/// The files of which a version that was not made from a project can give copies.
fn listed_by_hand(version: &StackVersion, path: &Path) -> BTreeMap<String, FileAccess> {
    let access = |mode| FileAccess { mode, ..FileAccess::default() };
    if version.read(path).is_ok() {
        return [(path.display().to_string(), access(BOUND_FILE_MODE))].into();
    }
    version.file_modes.iter().map(|(file, mode)| (file.clone(), access(*mode))).collect()
}

impl ProjectFiles for StackVersion {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let path = normal(path);
        let name = path.strip_prefix("/").unwrap_or(&path).to_string_lossy();
        let text = self.files.get(&*name).map(|text| text.clone().into_bytes());
        let content = text.or_else(|| self.binary_files.get(&*name).map(|bytes| bytes.0.clone()));
        content.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "the stack has no such file"))
    }

    fn describe(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<DetailedListing> {
        let is_by_hand = self.copied_files.is_empty() && self.project_volumes.is_empty();
        let by_hand = is_by_hand.then(|| listed_by_hand(self, path));
        let mut listing = DetailedListing::new();
        for (file, access) in by_hand.as_ref().unwrap_or(&self.copied_files) {
            let file = Path::new("/").join(file);
            let Ok(inside) = file.strip_prefix(path) else { continue };
            if !skipped.iter().any(|other| inside.starts_with(other)) {
                let size = self.read(&file)?.len() as u64;
                let details = FileDetails {
                    size,
                    mode: access.mode,
                    uid: access.owner.uid,
                    gid: access.owner.gid,
                };
                listing.insert(inside.to_string_lossy().into_owned(), details);
            }
        }
        Ok(listing)
    }

    fn entries(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<CopiedEntries> {
        let name = path.strip_prefix("/").unwrap_or(path).to_string_lossy();
        let mut entries = self.copied_entries.get(&*name).ok_or(ErrorKind::NotFound)?.clone();
        entries.retain(|entry, _| !skipped.iter().any(|other| Path::new(entry).starts_with(other)));
        Ok(entries)
    }
}
