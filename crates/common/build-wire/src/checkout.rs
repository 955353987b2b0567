//! Warns of files that Git for Windows has changed in a checkout. They are sent as they are.

use std::path::Path;
use std::process::Command;

/// How Git's index marks a symlink.
const SYMLINK_MODE: &str = "120000 ";

/// The warning for a script whose interpreter would get a carriage return.
pub(crate) fn crlf_warning(path: &Path, content: &[u8]) -> Option<String> {
    let line = content.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let name = path.file_name()?.display();
    line.ends_with(b"\r").then(|| {
        format!(
            "the script {name} has Windows line endings (CRLF), so Linux cannot run it; save it \
             with LF, and add `{name} text eol=lf` to .gitattributes"
        )
    })
}

/// The warning for symlinks below a directory that Git has checked out as text.
#[must_use]
pub fn symlink_warning(directory: &Path) -> Option<String> {
    if !cfg!(windows) {
        return None;
    }

    let mut git = Command::new("git");
    git.arg("-C").arg(directory).args(["-c", "core.fsmonitor=false", "ls-files", "--stage", "-z"]);
    let index = String::from_utf8_lossy(&git.output().ok()?.stdout).into_owned();
    let path = flattened_symlink(directory, &index)?;
    Some(format!(
        "{path} is a symlink in Git, but a text file here; clone with `git clone -c \
         core.symlinks=true`, or deploy with --git"
    ))
}

fn flattened_symlink<'i>(directory: &Path, index: &'i str) -> Option<&'i str> {
    let entries = index.split('\0').filter(|entry| entry.starts_with(SYMLINK_MODE));
    let mut paths = entries.filter_map(|entry| Some(entry.split_once('\t')?.1));
    paths.find(|path| directory.join(path).symlink_metadata().is_ok_and(|found| found.is_file()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_symlink_that_became_a_file_is_found() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("file"), "").unwrap();
        std::fs::write(root.path().join("flat"), "file").unwrap();
        std::os::unix::fs::symlink("file", root.path().join("real")).unwrap();

        let index = ["100644 a 0\tfile", "120000 b 0\treal", "120000 b 0\tflat"].join("\0");
        assert_eq!(flattened_symlink(root.path(), &index), Some("flat"));
    }
}
