//! Lists the part of a client's directory that a build needs.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use pontoon_dockerfile::{Patterns, Wildcard};

use super::{ListedEntry, ListedKind};
use crate::checkout::Checkout;
use crate::platform;

/// The entries that match these patterns, are above or below a match, and are not ignored; each
/// with its path on this computer, and after its parent.
pub(super) fn list(
    root: &Path,
    paths: &BTreeSet<String>,
    ignored: &Patterns,
    checkout: &Checkout,
) -> Result<Vec<(PathBuf, ListedEntry)>, String> {
    let parts = |path: &String| {
        path.split('/').filter(|part| !part.is_empty()).map(Wildcard::new).collect()
    };
    let wanted = paths.iter().map(parts).collect::<Result<_, _>>()?;

    let mut lister = Lister { wanted, ignored, checkout, entries: Vec::new(), follows_link: false };
    lister.visit(root, b"")?;
    if lister.follows_link {
        // The link may lead anywhere in the directory.
        lister = Lister { wanted: vec![Vec::new()], entries: Vec::new(), ..lister };
        lister.visit(root, b"")?;
    }
    Ok(lister.entries)
}

struct Lister<'a> {
    /// The parts of each pattern.
    wanted: Vec<Vec<Wildcard>>,
    ignored: &'a Patterns,
    checkout: &'a Checkout,
    entries: Vec<(PathBuf, ListedEntry)>,
    /// Whether a pattern leads to or through a symlink.
    follows_link: bool,
}

impl Lister<'_> {
    fn visit(&mut self, directory: &Path, prefix: &[u8]) -> Result<(), String> {
        let failed = |path: &Path, error: io::Error| format!("read {}: {error}", path.display());
        let children = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut children = children.map_err(|error| failed(directory, error))?;
        children.sort_by_key(fs::DirEntry::file_name);

        for child in children {
            let name = platform::spell(child.file_name().as_ref());
            let (place, path) = (child.path(), [prefix, &name].concat());
            let Some(longest) = self.longest_pattern(&path) else { continue };
            let is_ignored = self.ignored.matches(&path);
            if is_ignored && !self.ignored.has_exception_below(&path) {
                continue;
            }

            let entry = child.metadata().and_then(|metadata| entry_of(&place, &path, &metadata));
            let Some(mut entry) = entry.map_err(|error| failed(&place, error))? else { continue };
            if let Some(kind) = self.checkout.listed_kind(&place).map_err(|e| failed(&place, e))? {
                entry.kind = kind;
            }
            let (is_directory, position) =
                (entry.kind == ListedKind::Directory, self.entries.len());
            let is_on_pattern = path.split(|byte| *byte == b'/').count() <= longest;
            self.follows_link |= is_on_pattern && matches!(entry.kind, ListedKind::Symlink { .. });
            self.entries.push((place.clone(), entry));

            if is_directory {
                self.visit(&place, &[&path[..], b"/"].concat())?;
            }
            // An ignored directory stays only for what an exception keeps in it.
            if is_ignored && self.entries.len() == position + 1 {
                self.entries.pop();
            }
        }
        Ok(())
    }

    /// The number of parts of the longest pattern that a path is on or below; `None` without one.
    fn longest_pattern(&self, path: &[u8]) -> Option<usize> {
        let applies = |parts: &&Vec<Wildcard>| {
            parts
                .iter()
                .zip(path.split(|byte| *byte == b'/'))
                .all(|(part, name)| part.matches(name))
        };
        self.wanted.iter().filter(applies).map(Vec::len).max()
    }
}

/// `None` for what is not a file, a directory or a symlink.
fn entry_of(place: &Path, path: &[u8], metadata: &Metadata) -> io::Result<Option<ListedEntry>> {
    let kind = match metadata.file_type() {
        kind if kind.is_dir() => ListedKind::Directory,
        kind if kind.is_file() => ListedKind::File { size: metadata.len() },
        kind if kind.is_symlink() => {
            ListedKind::Symlink { target: platform::spell(&fs::read_link(place)?) }
        }
        _ => return Ok(None),
    };

    let (path, mode) = (path.to_vec(), platform::mode(metadata));
    let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mtime = (modified.as_secs().cast_signed(), modified.subsec_nanos());
    Ok(Some(ListedEntry { path, kind, mode, owner: (0, 0), mtime, unused: [0; 4] }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_build_reads_is_listed() {
        let root = tempfile::tempdir().unwrap();
        for file in ["go.mod", "go.sum", "src/a", "src/b.log", "vendor/keep/x", "vendor/other/y"] {
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), "").unwrap();
        }
        std::os::unix::fs::symlink("../go.mod", root.path().join("src/link")).unwrap();
        let ignored = Patterns::of_ignore_file("**/*.log\nvendor\n!*/keep").unwrap();

        let all = "go.mod go.sum src src/a src/link vendor vendor/keep vendor/keep/x";
        for (paths, expected) in [
            (&[""][..], all),
            (&["go.*", "src/a"], "go.mod go.sum src src/a"),
            (&["src", "vendor/other"], "src src/a src/link"),
            (&["src/link"], all),
        ] {
            let paths = paths.iter().map(|path| (*path).to_owned()).collect();
            let listed = list(root.path(), &paths, &ignored, &Checkout::default()).unwrap();
            let listed: Vec<_> =
                listed.iter().map(|(_, item)| String::from_utf8_lossy(&item.path)).collect();
            assert_eq!(listed.join(" "), expected, "{paths:?}");
        }
    }
}
