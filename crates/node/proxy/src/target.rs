//! Request targets with bytes that [`Uri`] cannot hold, but that clients send and nginx passes on:
//! `"`, `<`, `>`, the backtick, and what is not UTF-8.
//!
//! Inside the proxy, a private character of Unicode stands in for each such byte. Routes, filters
//! and the log see it percent-encoded, and so does a backend with HTTP/2. One with HTTP/1 gets the
//! byte itself.

use std::borrow::Cow;

use http::Uri;
use percent_encoding::percent_encode_byte;

/// A byte's stand-in is this much above it.
const STAND_INS: u32 = 0xF700;
/// The first byte of each stand-in in UTF-8.
const LEAD: u8 = 0xEF;

fn is_odd(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)
}

fn stand_in(byte: u8) -> char {
    char::from_u32(STAND_INS + u32::from(byte)).expect("private characters are characters")
}

/// The byte for which a character stands. None stands for a delimiter, so one that a client has
/// brought past [`escape`] means nothing that it could not have sent.
fn byte_of(character: char) -> Option<u8> {
    let byte = u8::try_from(u32::from(character).checked_sub(STAND_INS)?).ok()?;
    is_odd(byte).then_some(byte)
}

/// A client's target with stand-ins; `None` if it needs none.
pub(crate) fn escape(target: &[u8]) -> Option<String> {
    // Without an early exit, the compiler checks many bytes at once.
    if !target.iter().fold(false, |found, byte| found | is_odd(*byte)) {
        return None;
    }

    let mut text = String::with_capacity(2 * target.len());
    for chunk in target.utf8_chunks() {
        for character in chunk.valid().chars() {
            let is_odd_ascii = character.is_ascii() && is_odd(character as u8);
            match is_odd_ascii || byte_of(character).is_some() {
                true => text.extend(character.encode_utf8(&mut [0; 4]).bytes().map(stand_in)),
                false => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().copied().map(stand_in));
    }
    (text.as_bytes() != target).then_some(text)
}

/// A request line with the bytes that the client has sent; `None` if it has them already.
pub(crate) fn restore(line: &[u8]) -> Option<Vec<u8>> {
    memchr::memchr(LEAD, line)?;

    let mut bytes = Vec::with_capacity(line.len());
    for character in str::from_utf8(line).ok()?.chars() {
        match byte_of(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    Some(bytes)
}

/// The path and query with percent-encoding in place of stand-ins; `None` if they have none.
pub(crate) fn percent_encoded(uri: &Uri) -> Option<Uri> {
    let target = uri.path_and_query()?.as_str();
    memchr::memchr(LEAD, target.as_bytes())?;

    let encode = |character| match byte_of(character) {
        Some(byte) => Cow::from(percent_encode_byte(byte)),
        None => character.to_string().into(),
    };
    let encoded = String::from_iter(target.chars().map(encode));
    Uri::builder().path_and_query(encoded).build().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_comes_back_as_it_was() {
        for (sent, encoded) in [
            (&b"/<a>`?b=\"c\""[..], "/%3Ca%3E%60?b=%22c%22"),
            (b"/\xe4\xc3\xa4?\xff", "/%E4\u{e4}?%FF"),
            ("/\u{f73c}<".as_bytes(), "/%EF%9C%BC%3C"),
        ] {
            let escaped = escape(sent).unwrap();
            assert_eq!(restore(escaped.as_bytes()).unwrap(), sent);
            assert_eq!(percent_encoded(&escaped.parse().unwrap()).unwrap().to_string(), encoded);
        }
        assert_eq!(escape("/a%3C?\u{e4}={b}".as_bytes()), None);
        // No stand-in brings a space, a line break or a slash.
        let delimiters = "/\u{f720}\u{f70a}\u{f72f}".as_bytes();
        assert_eq!(restore(delimiters).unwrap(), delimiters);
    }
}
