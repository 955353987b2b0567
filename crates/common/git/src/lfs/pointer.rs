//! The small file that stands for one in Git LFS; pure.

use serde::Serialize;

use crate::Failure;

/// A pointer is smaller.
pub(crate) const BYTES_MAX: u64 = 1024;
/// The first lines that `git-lfs` accepts.
const VERSIONS: [&str; 3] = [
    "version https://git-lfs.github.com/spec/v1",
    "version https://hawser.github.com/spec/v1",
    "version http://git-media.io/v/2",
];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Pointer {
    /// The SHA-256 of the content, in hexadecimal.
    pub(super) oid: String,
    pub(super) size: u64,
}

/// Whether a file begins as a pointer does.
pub(crate) fn is_one(content: &[u8]) -> bool {
    VERSIONS.iter().any(|version| content.trim_ascii_start().starts_with(version.as_bytes()))
}

impl Pointer {
    pub(crate) fn parse(content: &[u8]) -> Result<Self, Failure> {
        let text = String::from_utf8_lossy(content);
        let value = |key: &str| text.lines().find_map(|line| line.trim().strip_prefix(key));
        if value("ext-").is_some() {
            return Err("its pointer needs an extension, which is not supported".into());
        }

        let is_digit = |digit: u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
        let oid = value("oid sha256:").filter(|oid| oid.len() == 64 && oid.bytes().all(is_digit));
        let size = value("size ").and_then(|size| size.parse().ok());
        let (oid, size) = oid.zip(size).ok_or("its pointer is malformed; commit the file again")?;
        Ok(Self { oid: oid.to_owned(), size })
    }
}
