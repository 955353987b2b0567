//! How sentences write amounts and other programs' messages, and how optional fields are read.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_model::object::Meta;
use pontoon_model::text::cut_at;
use pontoon_units::format_size;

/// The most characters of a text that the dashboard shows.
pub(crate) const TEXT_MAX: usize = 1_000;
/// The most characters of a message that a cause keeps.
const QUOTE_MAX: usize = 4 * TEXT_MAX;
/// The most items in a list of names.
const NAMES_MAX: usize = 5;

pub type Labels = BTreeMap<String, String>;

/// A text, shortened to fit the dashboard.
pub fn cut(text: &str) -> String {
    cut_at(text, TEXT_MAX)
}

/// A bounded copy of an object's message; empty if there is none.
pub(crate) fn quote(message: &Option<String>) -> String {
    cut_at(text(message), QUOTE_MAX)
}

/// A message that begins with a word, as a sentence without its full stop.
pub(crate) fn sentence(message: &str) -> String {
    let mut characters = message.trim().trim_end_matches('.').chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).collect()
}

/// A message as the part of a sentence that follows a colon.
pub fn clause(message: &str) -> String {
    let message = message.trim().trim_end_matches('.');
    match message.as_bytes() {
        [first, second, ..] if first.is_ascii_uppercase() && second.is_ascii_lowercase() => {
            format!("{}{}", char::from(first.to_ascii_lowercase()), &message[1..])
        }
        _ => message.to_owned(),
    }
}

/// A colon and the message as a clause; nothing for an empty message.
pub(crate) fn because(message: &str) -> String {
    if message.is_empty() { String::new() } else { format!(": {}", clause(message)) }
}

/// `a`, `a and b`, or `a, b, c, d and 7 more`.
pub(crate) fn names(all: impl ExactSizeIterator<Item = impl ToString>) -> String {
    let count = all.len();
    let shown = if count > NAMES_MAX { NAMES_MAX - 1 } else { count };
    let mut items = Vec::from_iter(all.take(shown).map(|name| name.to_string()));
    items.extend((count > shown).then(|| format!("{} more", count - shown)));

    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

/// `64 MiB`, `1.5 GiB`; rounded down.
pub(crate) fn bytes(amount: i64) -> String {
    format_size(u64::try_from(amount).unwrap_or(0))
}

/// `8 CPU`, `0.25 CPU`.
pub(crate) fn cpu(millis: i64) -> String {
    format!("{} CPU", millis as f64 / 1_000.0)
}

/// `app=web,tier=front`.
pub(crate) fn pairs<'l>(labels: impl IntoIterator<Item = (&'l String, &'l String)>) -> String {
    Vec::from_iter(labels.into_iter().map(|(name, value)| format!("{name}={value}"))).join(",")
}

/// Seconds since 1970.
pub fn seconds(time: &Option<Time>) -> Option<i64> {
    time.as_ref().map(|time| time.0.as_second())
}

/// When an object was created, in seconds since 1970.
pub fn created(meta: &Meta) -> Option<i64> {
    meta.creation_timestamp.map(Timestamp::as_second)
}

/// An optional text; empty if there is none.
pub fn text(text: &Option<String>) -> &str {
    text.as_deref().unwrap_or_default()
}
