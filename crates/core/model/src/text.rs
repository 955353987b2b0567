//! Decodes text files, which editors on Windows may write with a byte order mark or as UTF-16.

use std::fmt;

/// The byte order mark in UTF-8.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Why the content is not valid text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotText {
    /// It is UTF-16.
    Utf16,
    /// It is not UTF-8; this is the offset of the first invalid byte.
    Byte(usize),
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotText::Utf16 => {
                f.write_str("it is encoded as UTF-16; save it as UTF-8 (in PowerShell: Set-Content -Encoding utf8)")
            }
            NotText::Byte(at) => write!(f, "it is not UTF-8: the byte at offset {at} is invalid"),
        }
    }
}

impl std::error::Error for NotText {}

/// The text of a file or request body without a byte order mark.
///
/// # Errors
/// When it is UTF-16 or invalid UTF-8.
pub fn decode(content: &[u8]) -> Result<&str, NotText> {
    let is_utf_16 = match content {
        // A byte order mark in UTF-16.
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => true,
        // Without the mark: one byte of an ASCII character is NUL, which text does not contain.
        [first, second, ..] => (*first == 0) != (*second == 0),
        _ => false,
    };
    if is_utf_16 {
        return Err(NotText::Utf16);
    }
    let content = content.strip_prefix(BYTE_ORDER_MARK).unwrap_or(content);
    std::str::from_utf8(content).map_err(|error| NotText::Byte(error.valid_up_to()))
}

/// The text, shortened to `max` characters with an ellipsis.
#[must_use]
pub fn cut_at(text: &str, max: usize) -> String {
    match text.char_indices().nth(max) {
        None => text.to_owned(),
        Some(_) => text.chars().take(max - 1).chain(['…']).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_byte_order_mark_is_removed() {
        assert_eq!(decode(b"\xef\xbb\xbf{}\r\n"), Ok("{}\r\n"));
        assert_eq!(decode("ä\u{feff}".as_bytes()), Ok("ä\u{feff}"), "elsewhere it is a character");
        assert_eq!(decode(b""), Ok(""));
        assert_eq!(decode(b"a"), Ok("a"));
    }

    #[test]
    fn utf_16_and_invalid_utf_8_are_rejected() {
        for content in [&b"\xff\xfea\0"[..], b"\xfe\xff\0a", b"a\0b\0", b"\0a\0b"] {
            assert_eq!(decode(content), Err(NotText::Utf16), "{content:?}");
        }
        assert!(NotText::Utf16.to_string().contains("UTF-16"));
        assert_eq!(decode(b"ab\xe4"), Err(NotText::Byte(2)));
    }
}
