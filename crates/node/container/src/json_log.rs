//! The format of Docker's log driver `json-file`, which log shippers read. Each line is an entry:
//!
//! ```text
//! {"log":"hello\n","stream":"stdout","attrs":{"tag":"db"},"time":"2026-11-23T05:30:08.123456789Z"}
//! ```
//!
//! JSON has no room for output that is not UTF-8. As in Docker, `log` then has replacement
//! characters. The extra field `hex` keeps the original bytes for our own readers.

use std::borrow::Cow;
use std::collections::BTreeMap;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};

/// The tag, labels and variables that every entry of a log repeats.
pub type LogAttributes = BTreeMap<String, String>;

#[derive(Serialize, Deserialize)]
struct Entry<'a> {
    #[serde(borrow)]
    log: Cow<'a, str>,
    stream: &'a str,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    attrs: Option<&'a LogAttributes>,
    time: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
}

/// Appends an entry to `file`. `output` includes its line break, unless it is a part of a line.
pub(crate) fn append(
    file: &mut Vec<u8>,
    time: &str,
    stream: &str,
    attributes: &LogAttributes,
    output: &[u8],
) {
    let log = String::from_utf8_lossy(output);
    let hex = matches!(log, Cow::Owned(_)).then(|| HEXLOWER.encode(output));
    let attrs = (!attributes.is_empty()).then_some(attributes);

    let entry = Entry { log, stream, attrs, time, hex };
    serde_json::to_writer(&mut *file, &entry).expect("strings become JSON");
    file.push(b'\n');
}

/// Converts an entry to the format of CRI, without a line break. `None` if it is not in this
/// format.
#[must_use]
pub fn to_cri(line: &[u8]) -> Option<Vec<u8>> {
    if !line.starts_with(b"{") {
        return None;
    }

    let Entry { log, stream, time, hex, .. } = serde_json::from_slice(line).ok()?;
    let original = hex.and_then(|hex| HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok());
    let output = original.as_deref().unwrap_or(log.as_bytes());
    let (tag, text) = output.strip_suffix(b"\n").map_or(("P", output), |text| ("F", text));
    Some([time.as_bytes(), stream.as_bytes(), tag.as_bytes(), text].join(&b' '))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn entries_have_the_fields_of_dockerd_in_its_order() {
        let mut file = Vec::new();
        append(&mut file, "T", "stdout", &LogAttributes::new(), b"say \"hi\"\n");
        append(&mut file, "T", "stderr", &[("tag".into(), "web".into())].into(), b"part");

        let lines: Vec<&str> = str::from_utf8(&file).unwrap().lines().collect();
        assert_eq!(lines[0], r#"{"log":"say \"hi\"\n","stream":"stdout","time":"T"}"#);
        assert_eq!(
            lines[1],
            r#"{"log":"part","stream":"stderr","attrs":{"tag":"web"},"time":"T"}"#
        );
        assert_eq!(to_cri(lines[1].as_bytes()).unwrap(), b"T stderr P part");
        assert_eq!(to_cri(b"T stdout F {}"), None);
    }

    proptest! {
        #[test]
        fn any_output_is_read_back_unchanged(text in vec(any::<u8>(), 0..40)) {
            let mut file = Vec::new();
            append(&mut file, "T", "stdout", &LogAttributes::new(), &[&text[..], b"\n"].concat());
            assert_eq!(to_cri(&file).unwrap(), [b"T stdout F ", &text[..]].concat());
        }
    }
}
