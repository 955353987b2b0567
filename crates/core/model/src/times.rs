//! The times in API objects. Our types read more formats than Go's do, and one time that a Go client
//! cannot read breaks all of its lists of that kind.

use jiff::Timestamp;
use serde_json::Value;

/// The fields of built-in kinds whose keys or content are the user's, and say nothing about types.
pub(crate) const USER_FIELDS: [&str; 17] = [
    "allocatedResourceStatuses",
    "annotations",
    "attachmentMetadata",
    "binaryData",
    "data",
    "deprecatedTopology",
    "disruptedPods",
    "fieldsV1",
    "labels",
    "matchLabels",
    "nodeSelector",
    "options",
    "parameters",
    "selector",
    "stringData",
    "userAnnotations",
    "volumeAttributes",
];
/// The first time that Go can read, in seconds: the start of the year 0.
const FIRST_SECOND: i64 = -62_167_219_200;

#[derive(Clone, Copy)]
enum Precision {
    Seconds,
    Microseconds,
}

impl Precision {
    /// That of a field with this name, if it is a time.
    fn of(field: &str) -> Option<Self> {
        match field {
            "acquireTime" | "renewTime" | "eventTime" | "lastObservedTime" => {
                Some(Self::Microseconds)
            }
            "time" | "timeAdded" | "startedAt" | "finishedAt" => Some(Self::Seconds),
            _ => (field.ends_with("Time") || field.ends_with("Timestamp")).then_some(Self::Seconds),
        }
    }
}

/// Whether Go reads the text as a `Time`.
pub fn is_readable(text: &str) -> bool {
    has_format(text, Precision::Seconds) && text.parse::<Timestamp>().is_ok()
}

/// Rewrites the times of a built-in object that Go cannot read. Invalid ones are left to validation.
pub fn canonicalize(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(canonicalize),
        Value::Object(members) => {
            for (name, member) in members {
                match member {
                    Value::String(text) => {
                        Precision::of(name).into_iter().for_each(|unit| rewrite(text, unit));
                    }
                    Value::Object(times) if name == "disruptedPods" => {
                        for time in times.values_mut() {
                            if let Value::String(text) = time {
                                rewrite(text, Precision::Seconds);
                            }
                        }
                    }
                    _ if USER_FIELDS.contains(&name.as_str()) => {}
                    _ => canonicalize(member),
                }
            }
        }
        _ => {}
    }
}

fn rewrite(text: &mut String, precision: Precision) {
    if has_format(text, precision) {
        return;
    }
    let Ok(time) = text.parse::<Timestamp>() else { return };
    let time = time.max(Timestamp::constant(FIRST_SECOND, 0));
    *text = match precision {
        Precision::Seconds => format!("{time:.0}"),
        Precision::Microseconds => format!("{time:.6}"),
    };
}

/// Whether the text has the format of RFC 3339, as strictly as Go reads it.
fn has_format(text: &str, precision: Precision) -> bool {
    let fits = |text: &[u8], pattern: &[u8]| {
        let is_like = |(byte, wanted): (&u8, &u8)| match wanted {
            b'0'..=b'9' => (b'0'..=*wanted).contains(byte),
            _ => byte == wanted,
        };
        text.len() == pattern.len() && text.iter().zip(pattern).all(is_like)
    };
    let Some((start, rest)) = text.as_bytes().split_at_checked(19) else { return false };
    let fraction = rest.strip_prefix(b".").unwrap_or_default();
    let digits = fraction.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let has_zone = match if digits == 0 { rest } else { &fraction[digits..] } {
        [b'+' | b'-', offset @ ..] => fits(offset, b"19:59") || fits(offset, b"23:59"),
        zone => zone == b"Z",
    };
    let has_digits = matches!(precision, Precision::Seconds) || digits == 6;
    fits(start, b"9999-19-39T29:59:59") && has_zone && has_digits
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{canonicalize, is_readable};

    #[test]
    fn only_times_that_go_cannot_read_are_rewritten() {
        for (field, given, stored) in [
            ("startTime", "2024-12-31T23:59:59.5+02:00", "2024-12-31T23:59:59.5+02:00"),
            ("startTime", "2024-12-31 23:59:59Z", "2024-12-31T23:59:59Z"),
            ("startTime", "2024-12-31t23:59:59z", "2024-12-31T23:59:59Z"),
            ("startTime", "2024-12-31T23:59:60Z", "2024-12-31T23:59:59Z"),
            ("startTime", "2024-12-31T23:59+02", "2024-12-31T21:59:00Z"),
            ("startTime", "2024-12-31T23:59:59Z[UTC]", "2024-12-31T23:59:59Z"),
            ("startTime", "-000100-01-01T00:00:00Z", "0000-01-01T00:00:00Z"),
            ("renewTime", "2026-01-02T03:04:05Z", "2026-01-02T03:04:05.000000Z"),
            ("renewTime", "2026-01-02T03:04:05.123456789Z", "2026-01-02T03:04:05.123456Z"),
        ] {
            let mut object = json!({"spec": [{field: given}]});
            canonicalize(&mut object);
            assert_eq!(object["spec"][0][field], stored);
            assert!(is_readable(stored));
            assert_eq!(is_readable(given), given == stored || field == "renewTime", "{given}");
        }
    }
}
