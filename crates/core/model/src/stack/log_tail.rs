//! The last part of a log, as an object's status stores it.

use serde::{Deserialize, Serialize};

/// The end of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogTail {
    pub text: String,
    /// The length of what was before the text, in bytes.
    pub offset: usize,
}

impl LogTail {
    const BYTES_MAX: usize = 16 << 10;

    pub fn push(&mut self, text: &str) {
        self.text.push_str(text);
        let excess = self.text.ceil_char_boundary(self.text.len().saturating_sub(Self::BYTES_MAX));
        self.text.drain(..excess);
        self.offset += excess;
    }

    /// What a reader has not seen yet, whose `position` then moves to the end.
    pub fn read(&self, position: &mut usize) -> &str {
        let start = position.saturating_sub(self.offset);
        *position = self.offset.saturating_add(self.text.len());
        self.text.get(start..).unwrap_or(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, prop_assert, prop_assert_eq, proptest};

    use super::*;

    proptest! {
        #[test]
        fn a_reader_that_keeps_up_sees_each_byte_once(
            parts in prop::collection::vec(("[aü😀\n]{0,4}", 0..1000_usize), 0..12),
        ) {
            let (mut log, mut position) = (LogTail::default(), 0);
            for (text, times) in parts {
                let part = text.repeat(times);
                log.push(&part);

                prop_assert_eq!(log.read(&mut position), part);
                prop_assert!(log.text.len() <= LogTail::BYTES_MAX);
            }
        }
    }
}
