//! Reads tokens from files, which keeps them out of the command line.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail};

/// The size limit of a token in bytes.
const TOKEN_MAX: u64 = 1024;

/// Reads a token from a file, or from standard input for `-`.
///
/// # Errors
/// When the file cannot be read, is too large, or is not text.
pub fn read(path: &Path) -> anyhow::Result<String> {
    let mut content = Vec::new();
    // One byte more than allowed shows that the file is too large.
    let limit = TOKEN_MAX + 1;
    let read = match path == Path::new("-") {
        true => std::io::stdin().take(limit).read_to_end(&mut content),
        false => {
            let file = std::fs::File::open(path);
            file.and_then(|file| file.take(limit).read_to_end(&mut content))
        }
    };
    let action = || format!("read the token in {}", path.display());
    read.with_context(action)?;
    if content.len() as u64 > TOKEN_MAX {
        bail!("{} is too large for a token (over {TOKEN_MAX} bytes)", path.display());
    }
    Ok(pontoon_text::decode(&content).with_context(action)?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_may_come_from_a_windows_editor() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "\u{feff}b1gs33cr3t\r\n").unwrap();
        assert_eq!(read(&file).unwrap(), "b1gs33cr3t");
        std::fs::write(&file, b"\xff\xfeb\x001\x00").unwrap();
        assert_eq!(read(&file).unwrap(), "b1");
    }

    #[test]
    fn a_large_file_is_rejected_instead_of_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "x".repeat(1024)).unwrap();
        assert_eq!(read(&file).unwrap().len(), 1024);
        std::fs::write(&file, "x".repeat(1025)).unwrap();
        assert!(read(&file).unwrap_err().to_string().contains("over 1024 bytes"));
    }
}
