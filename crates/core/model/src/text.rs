//! Shortens text that is stored in a status or shown in a message.

/// The text, shortened to `max` characters with an ellipsis.
#[must_use]
pub fn cut_at(text: &str, max: usize) -> String {
    match text.char_indices().nth(max) {
        None => text.to_owned(),
        Some(_) => text.chars().take(max - 1).chain(['…']).collect(),
    }
}
