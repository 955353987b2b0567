//! How rows write lists.

use pontoon_diagnosis::words::{Labels, cut};

/// The most items of a list in a row.
pub const ITEMS_MAX: usize = 50;
/// The most bytes of one whose items can be long.
const ITEMS_BYTES_MAX: usize = 4 << 10;

/// The first texts of a list, as far as its limits allow.
pub fn items(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let mut bytes = 0;
    let texts = texts.into_iter().take(ITEMS_MAX).map(|text| cut(text.as_ref()));
    let fitting = texts.take_while(|text| {
        bytes += text.len();
        bytes <= ITEMS_BYTES_MAX
    });
    fitting.collect()
}

/// Whether the labels have all of a selector's.
pub fn selects(selector: &Labels, labels: &Labels) -> bool {
    selector.iter().all(|(name, value)| labels.get(name) == Some(value))
}
