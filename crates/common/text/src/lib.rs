//! Decodes users' text files, and quotes words for a shell.
//!
//! A file is UTF-8, or UTF-16 if it starts with that byte order mark, as files from Windows
//! PowerShell do. The functions only differ in where they allow invalid bytes.

pub mod shell;

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// Stands for invalid bytes in the result of [`decode_marked`]. Valid text doesn't contain it, but
/// UTF-16 without a byte order mark does.
pub const INVALID: char = '\0';

/// A file has invalid bytes. The caller adds the file's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid UTF-8; save the file as UTF-8")]
pub struct NotText {
    pub line: usize,
}

/// Decodes a file, and removes its byte order mark.
///
/// # Errors
/// If it has invalid bytes.
pub fn decode(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let text = decode_marked(content);
    check_lines(&text, |_| true)?;
    Ok(text)
}

/// Like [`decode`], but lines that start with `#` can be in any encoding. Their invalid bytes are
/// left out.
///
/// # Errors
/// If another line has invalid bytes.
pub fn decode_commented(content: &[u8]) -> Result<String, NotText> {
    let text = decode_marked(content);
    check_lines(&text, |line| !line.trim_start().starts_with('#'))?;
    Ok(text.replace(INVALID, ""))
}

/// Replaces invalid bytes with [`INVALID`], for a parser that rejects them only in values.
#[must_use]
pub fn decode_marked(content: &[u8]) -> Cow<'_, str> {
    match UTF_8.decode(content) {
        (text, _, false) => text,
        (text, _, true) => text.replace(char::REPLACEMENT_CHARACTER, &INVALID.to_string()).into(),
    }
}

/// Replaces invalid bytes with U+FFFD, for a file that is only searched for names or addresses.
#[must_use]
pub fn decode_lossy(content: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(content).0
}

/// For a file that another program has decoded, and sent as a string.
#[must_use]
pub fn without_byte_order_mark(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

fn check_lines(text: &str, is_checked: impl Fn(&str) -> bool) -> Result<(), NotText> {
    match text.lines().position(|line| line.contains(INVALID) && is_checked(line)) {
        Some(index) => Err(NotText { line: index + 1 }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_byte_order_mark_selects_the_encoding() {
        let text = "ä\u{feff}\u{fffd}🚢\r\n";
        let marked = format!("\u{feff}{text}");
        let little_endian = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        let big_endian = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_be_bytes));

        for content in [text.as_bytes(), marked.as_bytes(), &little_endian[..], &big_endian[..]] {
            assert_eq!(decode(content).unwrap(), text);
            assert_eq!(decode_commented(content).unwrap(), text);
            assert_eq!(decode_lossy(content), text);
        }
    }

    #[test]
    fn invalid_bytes_are_an_error_with_their_line() {
        for (content, line) in [
            (&b"a\r\nb\xe4"[..], 2),
            (b"\xff\xfea", 1),
            (b"\xff\xfe\n\0\0\xd8", 2),
            // UTF-16 without a byte order mark.
            (b"a\0b\0", 1),
        ] {
            assert_eq!(decode(content), Err(NotText { line }), "{content:?}");
            assert_eq!(decode_commented(content), Err(NotText { line }), "{content:?}");
        }
    }

    #[test]
    fn comments_can_be_in_any_encoding() {
        let content = b"a\n  # gr\xfc\xdfe\nb\n";
        assert_eq!(decode_commented(content).unwrap(), "a\n  # gre\nb\n");
        assert_eq!(decode(content), Err(NotText { line: 2 }));
    }
}
