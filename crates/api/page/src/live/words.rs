//! How rows write amounts, times and other people's texts.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// The most characters of a text.
pub(super) const TEXT_MAX: usize = 1_000;

/// The most items of a list in a row.
pub(super) const ITEMS_MAX: usize = 50;
/// The most bytes of one whose items can be long.
const ITEMS_BYTES_MAX: usize = 4 << 10;

pub(super) type Labels = BTreeMap<String, String>;

/// At most [`TEXT_MAX`] characters of a text.
pub(super) fn cut(text: &str) -> String {
    cut_at(text, TEXT_MAX)
}

pub(super) fn cut_at(text: &str, max: usize) -> String {
    match text.char_indices().nth(max) {
        None => text.to_owned(),
        Some(_) => text.chars().take(max - 1).chain(['…']).collect(),
    }
}

/// The first texts of a list, as far as its limits allow.
pub(super) fn items(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let mut bytes = 0;
    let texts = texts.into_iter().take(ITEMS_MAX).map(|text| cut(text.as_ref()));
    let fitting = texts.take_while(|text| {
        bytes += text.len();
        bytes <= ITEMS_BYTES_MAX
    });
    fitting.collect()
}

/// A message that begins with a word, as a sentence without its full stop.
pub(super) fn sentence(message: &str) -> String {
    let mut characters = message.trim().trim_end_matches('.').chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).collect()
}

/// A message as the part of a sentence that follows a colon.
pub(super) fn clause(message: &str) -> String {
    let message = message.trim().trim_end_matches('.');
    match message.as_bytes() {
        [first, second, ..] if first.is_ascii_uppercase() && second.is_ascii_lowercase() => {
            format!("{}{}", char::from(first.to_ascii_lowercase()), &message[1..])
        }
        _ => message.to_owned(),
    }
}

/// `64 MiB`, `1.5 GiB`; rounded down.
pub(super) fn bytes(amount: i64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, shift)| amount >> shift > 0) {
        Some((unit, shift)) => {
            format!("{} {unit}", ((i128::from(amount) * 10) >> shift) as f64 / 10.0)
        }
        None => format!("{amount} bytes"),
    }
}

/// `8 CPU`, `0.25 CPU`.
pub(super) fn cpu(millis: i64) -> String {
    format!("{} CPU", millis as f64 / 1_000.0)
}

/// `9 s`, `4 min`.
pub(super) fn span(seconds: i64) -> String {
    if seconds < 120 { format!("{seconds} s") } else { format!("{} min", seconds / 60) }
}

/// `app=web,tier=front`.
pub(super) fn pairs<'l>(labels: impl IntoIterator<Item = (&'l String, &'l String)>) -> String {
    Vec::from_iter(labels.into_iter().map(|(name, value)| format!("{name}={value}"))).join(",")
}

/// Whether the labels have all of a selector's.
pub(super) fn selects(selector: &Labels, labels: &Labels) -> bool {
    selector.iter().all(|(name, value)| labels.get(name) == Some(value))
}

/// Seconds since 1970.
pub(super) fn seconds(time: &Option<Time>) -> Option<i64> {
    time.as_ref().map(|time| time.0.as_second())
}

/// An optional text; empty if there is none.
pub(super) fn text(text: &Option<String>) -> &str {
    text.as_deref().unwrap_or_default()
}
