//! Linux and macOS.

use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use unicode_normalization::UnicodeNormalization;

/// A path as the cluster gets it. macOS may keep names decomposed, which Git composes there.
pub(crate) fn spell(path: &Path) -> Vec<u8> {
    match path.to_str() {
        Some(text) if cfg!(target_os = "macos") => String::from_iter(text.nfc()).into_bytes(),
        _ => path.as_os_str().as_bytes().to_vec(),
    }
}

pub(crate) fn mode(metadata: &Metadata) -> u32 {
    metadata.mode() & 0o7777
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
