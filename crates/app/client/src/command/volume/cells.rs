//! Formats the optional values of volumes and backups. A missing value is shown as `-`.

use jiff::Timestamp;
use pontoon_units::format_size;
use serde_json::json;

use crate::output;

pub(crate) fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

pub(crate) fn size(bytes: Option<u64>) -> String {
    cell(bytes.map(format_size))
}

pub(crate) fn age(time: impl Into<Option<Timestamp>>) -> String {
    output::age(&json!(time.into()), Timestamp::now())
}
