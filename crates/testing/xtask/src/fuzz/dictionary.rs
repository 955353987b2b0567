//! Makes a dictionary for libFuzzer from the string literals of a crate. These are the keywords
//! that its parsers compare with, which random changes would rarely produce.

use std::collections::BTreeSet;

const WORD_BYTES_MAX: usize = 40;
/// Characters of several bytes, which find text that is cut at a byte offset, and extreme numbers.
const GENERAL_WORDS: [&str; 7] = [
    r"\xc3\xa9",
    r"\xe2\x80\x83",
    r"\x0d\x0a",
    "-1",
    "4294967295",
    "9223372036854775807",
    "18446744073709551615",
];

pub(super) fn of(source: &str) -> String {
    let is_word = |text: &&str| {
        (1..=WORD_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
    };
    let literals = source.lines().flat_map(|line| line.split('"').skip(1).step_by(2));
    let words = BTreeSet::from_iter(literals.filter(is_word).chain(GENERAL_WORDS));
    words.into_iter().flat_map(|word| ["\"", word, "\"\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_are_taken_once_and_messages_are_not() {
        let dictionary = of(r#"get("image", "image", "", "no such field", "a\n", "ports")"#);
        assert_eq!(dictionary, of("") + "\"image\"\n\"ports\"\n");
    }
}
