//! Keeps users' text from acting on the terminal, or from passing for a line of our own.

use std::fmt::Write as _;

/// Where a text is printed.
#[derive(Clone, Copy)]
pub(super) enum Layout {
    /// In one line or cell.
    Line,
    /// As a result, which has line breaks of its own.
    Lines,
    /// As a message that may quote anything: further lines are indented.
    Message,
    /// As JSON, in which only strings can have the characters.
    Json,
}

/// Replaces control characters, and those that change the direction of text, by visible escapes.
pub(super) fn escape(text: &str, layout: Layout) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let is_harmful = character.is_control()
            || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match (character, layout) {
            _ if !is_harmful => escaped.push(character),
            ('\n' | '\t', Layout::Lines | Layout::Json) => escaped.push(character),
            ('\n', Layout::Message) => escaped.push_str("\n  "),
            (_, Layout::Json) => drop(write!(escaped, "\\u{:04x}", u32::from(character))),
            _ => escaped.extend(character.escape_default()),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORGED: &str = "ü\x1b[31m\x07\r\nfake\u{9b}\u{202e}";

    #[test]
    fn harmful_characters_become_visible() {
        assert_eq!(escape(FORGED, Layout::Line), r"ü\u{1b}[31m\u{7}\r\nfake\u{9b}\u{202e}");
        assert_eq!(escape("a\r\nerror: b", Layout::Message), "a\\r\n  error: b");
        assert_eq!(escape("a\n\x1b", Layout::Lines), "a\n\\u{1b}");
    }

    #[test]
    fn json_keeps_its_value() {
        let value = serde_json::json!({ FORGED: [FORGED] });
        let text = escape(&serde_json::to_string_pretty(&value).unwrap(), Layout::Json);
        assert!(!text.contains(['\x1b', '\u{9b}', '\u{202e}']), "{text}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), value);
    }
}
