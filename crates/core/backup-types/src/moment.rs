//! How a user names a backup.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

/// How many digits of an ID people see, and have to type.
const ID_DIGITS: usize = 8;

/// Which backup a user wants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Moment {
    #[default]
    Newest,
    /// The newest one that is not after this time. A whole second includes its fractions.
    Until(Timestamp),
    /// The snapshot whose ID begins so.
    Snapshot(String),
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_id = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if text == "latest" {
            return Ok(Self::Newest);
        } else if is_id && (ID_DIGITS..=64).contains(&text.len()) {
            return Ok(Self::Snapshot(text.to_ascii_lowercase()));
        }

        let in_utc = || {
            let whole_day = || Some(text.parse::<Date>().ok()?.at(23, 59, 59, 0));
            let time = if text.contains(':') { text.parse::<DateTime>().ok() } else { whole_day() };
            TimeZone::UTC.to_timestamp(time?).ok()
        };
        text.parse().ok().or_else(in_utc).map(Self::Until).ok_or_else(|| {
            "expected latest, an ID from `pontoon backup ls`, or a day or time in UTC, such as \
             2026-01-31 or 2026-01-31T14:30"
                .to_owned()
        })
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => formatter.write_str("latest"),
            Self::Until(time) => time.fmt(formatter),
            Self::Snapshot(id) => formatter.write_str(id),
        }
    }
}

impl TryFrom<String> for Moment {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Moment> for String {
    fn from(moment: Moment) -> Self {
        moment.to_string()
    }
}

impl Moment {
    /// Whether the user may mean the snapshot with this ID and time.
    #[must_use]
    pub fn admits(&self, id: &str, taken: Timestamp) -> bool {
        match self {
            Self::Newest => true,
            Self::Until(time) if time.subsec_nanosecond() != 0 => taken <= *time,
            Self::Until(time) => taken.as_second() <= time.as_second(),
            Self::Snapshot(start) => id.starts_with(start),
        }
    }

    /// Completes "there is no backup of …".
    #[must_use]
    pub fn condition(&self) -> String {
        match self {
            Self::Newest => String::new(),
            Self::Until(time) => format!(" from {time:.0} or before"),
            Self::Snapshot(id) => format!(" with the ID {id}"),
        }
    }
}

/// An ID as people see it.
#[must_use]
pub fn short_id(id: &str) -> &str {
    id.get(..ID_DIGITS).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_ids_days_or_times() {
        for (text, expected) in [
            ("latest", "latest"),
            ("0123ABCD", "0123abcd"),
            ("2026-01-31", "2026-01-31T23:59:59Z"),
            ("2026-01-31 14:30", "2026-01-31T14:30:00Z"),
            ("2026-01-31T14:30:00+01:00", "2026-01-31T13:30:00Z"),
        ] {
            assert_eq!(text.parse::<Moment>().unwrap().to_string(), expected);
            assert_eq!(expected.parse::<Moment>(), text.parse());
        }
        for text in ["", "abc", "yesterday", "2026-02-30"] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
