//! Undoes what Git for Windows does to a checkout: scripts get CRLF line endings, and symlinks
//! become text files. Linux needs both as they are in the repository.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::ListedKind;

/// How Git's index marks a symlink.
const SYMLINK_MODE: &str = "120000";
const SHEBANG: &[u8] = b"#!";

/// The files that Git has changed while checking them out, by their canonical paths.
#[derive(Default)]
pub(crate) struct Checkout {
    flattened_symlinks: BTreeSet<PathBuf>,
    with_added_crlf: BTreeSet<PathBuf>,
}

impl Checkout {
    /// Empty unless the directory is in a repository that was cloned on Windows.
    pub(crate) fn of(directory: &Path) -> Self {
        let top = directory.ancestors().find(|ancestor| ancestor.join(".git").exists());
        let Some(top) = top.filter(|top| cfg!(windows) || has_no_symlinks(top)) else {
            return Self::default();
        };

        let mut git = Command::new("git");
        git.arg("-C").arg(top).args(["-c", "core.fsmonitor=false"]);
        let index = git.args(["ls-files", "--stage", "--eol", "-z"]).output();
        let index = index.map(|output| output.stdout).unwrap_or_default();

        let mut checkout = Self::default();
        for entry in String::from_utf8_lossy(&index).split('\0') {
            let [stage, endings, path] = Vec::from_iter(entry.splitn(3, '\t'))[..] else {
                continue;
            };
            let place = top.join(path);
            if stage.starts_with(SYMLINK_MODE) {
                if place.symlink_metadata().is_ok_and(|found| found.is_file()) {
                    checkout.flattened_symlinks.insert(place);
                }
            } else if endings.split_whitespace().take(2).eq(["i/lf", "w/crlf"]) {
                checkout.with_added_crlf.insert(place);
            }
        }
        checkout
    }

    /// Refuses a path that is or contains a symlink that is a text file here.
    pub(crate) fn check_symlinks(&self, place: &Path) -> io::Result<()> {
        let Some(link) = self.flattened_symlinks.iter().find(|link| link.starts_with(place)) else {
            return Ok(());
        };
        Err(io::Error::other(format!(
            "{} is a symlink in Git, but a text file here; clone with `git clone -c \
             core.symlinks=true`, or deploy with --git",
            link.display()
        )))
    }

    /// Opens a file, or its [restored](Self::restored_script) content.
    pub(crate) fn open(&self, place: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(match self.restored_script(place)? {
            Some(script) => Box::new(io::Cursor::new(script)),
            None => Box::new(File::open(place)?),
        })
    }

    /// What a builder is told about a regular file, if that differs from the file here.
    pub(crate) fn listed_kind(&self, place: &Path) -> io::Result<Option<ListedKind>> {
        if self.flattened_symlinks.contains(place) {
            return Ok(Some(ListedKind::Symlink { target: fs::read(place)? }));
        }
        let script = self.restored_script(place)?;
        Ok(script.map(|script| ListedKind::File { size: script.len() as u64 }))
    }

    /// The content of a script without the carriage returns that Git has added. `None` for any
    /// other file.
    fn restored_script(&self, place: &Path) -> io::Result<Option<Vec<u8>>> {
        if !self.with_added_crlf.contains(place) {
            return Ok(None);
        }
        let file = File::open(place)?;
        let mut content = Vec::new();
        (&file).take(SHEBANG.len() as u64).read_to_end(&mut content)?;
        if content != SHEBANG && place.extension().is_none_or(|extension| extension != "sh") {
            return Ok(None);
        }

        (&file).read_to_end(&mut content)?;
        // Git reports a file with any other carriage return as binary.
        content.retain(|byte| *byte != b'\r');
        Ok(Some(content))
    }
}

/// Git for Windows records this setting in a clone, which Linux may then use through WSL.
fn has_no_symlinks(top: &Path) -> bool {
    let config = fs::read_to_string(top.join(".git/config")).unwrap_or_default();
    config.lines().any(|line| line.trim() == "symlinks = false")
}

/// The warning for a script that its author has saved with CRLF. It's sent as it is, because an
/// interpreter such as Node can still run it, and a checksum may cover it.
pub(crate) fn crlf_warning(path: &Path, content: &[u8]) -> Option<String> {
    let line = content.strip_prefix(SHEBANG)?.split(|byte| *byte == b'\n').next()?;
    let name = path.file_name()?.display();
    line.ends_with(b"\r").then(|| {
        format!(
            "the script {name} has Windows line endings (CRLF), so Linux cannot run it; save it \
             with LF"
        )
    })
}

#[cfg(test)]
mod tests;
