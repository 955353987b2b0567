//! Counts the items of a stored catalog without keeping them. Once parsed, a list of empty items
//! would take many times the size of its JSON.

use std::fmt;

use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

pub(super) const TAGS_MAX: usize = 20;
pub(super) const LINKS_MAX: usize = 10;

/// Takes no memory, and neither does a list of them.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CountedApp {
    #[serde(rename = "entry")]
    _entry: CountedEntry,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CountedEntry {
    #[serde(rename = "tags")]
    _tags: AtMost<TAGS_MAX>,
    #[serde(rename = "links")]
    _links: AtMost<LINKS_MAX>,
}

/// A list or a map that fails to deserialize if it has more than `MAX` items.
#[derive(Default)]
struct AtMost<const MAX: usize>;

impl<'de, const MAX: usize> Deserialize<'de> for AtMost<MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de, const MAX: usize> Visitor<'de> for AtMost<MAX> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "at most {MAX} items")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        for _ in 0..=MAX {
            if items.next_element::<IgnoredAny>()?.is_none() {
                return Ok(self);
            }
        }
        Err(Error::invalid_length(MAX + 1, &self))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        for _ in 0..=MAX {
            if items.next_entry::<IgnoredAny, IgnoredAny>()?.is_none() {
                return Ok(self);
            }
        }
        Err(Error::invalid_length(MAX + 1, &self))
    }
}

/// `None` if the JSON is damaged, or an app has too many tags or links.
pub(super) fn count_apps(json: &[u8]) -> Option<usize> {
    serde_json::from_slice::<Vec<CountedApp>>(json).ok().map(|apps| apps.len())
}
