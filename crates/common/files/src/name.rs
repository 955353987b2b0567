//! Names from outside that become file names.

/// Whether a text, such as a uid, is safe as the name of a file or directory.
#[must_use]
pub fn is_safe_file_name(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= 253
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
        && !text.starts_with('.')
}
