//! Sends the output of a command to the client, without the secrets that the command has.

use std::time::Duration;

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::error::{BuildError, BuildResult};
use crate::events::StepReporter;

const BUFFER: usize = 32 << 10;
const MASK: &[u8] = b"****";
/// A shorter line of a secret, such as a brace, would mask too much else.
const MASKED_BYTES_MIN: usize = 4;
/// How long a command waits for a suspended client, while other builds wait for the command.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn forward(
    stream: Option<impl AsyncRead + Unpin>,
    is_stderr: bool,
    mut masker: Masker,
    reporter: &StepReporter,
) {
    let Some(mut stream) = stream else { return };
    let (mut buffer, mut skipped) = (vec![0; BUFFER], 0);
    loop {
        let length = stream.read(&mut buffer).await.unwrap_or(0);
        let text = masker.mask(&buffer[..length]);
        if !text.is_empty() || skipped > 0 {
            let (note, timeout) = match skipped {
                0 => (String::new(), CLIENT_TIMEOUT),
                _ => (format!("\n[the client has missed {skipped} bytes]\n"), Duration::ZERO),
            };
            let sending = reporter.output(is_stderr, [note.as_bytes(), &text].concat());
            let sent = tokio::time::timeout(timeout, sending).await;
            skipped = sent.map_or(skipped + text.len(), |()| 0);
        }
        if length == 0 {
            return;
        }
    }
}

/// Replaces each line of each secret in a stream.
#[derive(Clone)]
pub(super) struct Masker {
    lines: AhoCorasick,
    /// The end of the stream so far, which may be the beginning of such a line.
    held: Vec<u8>,
}

impl Masker {
    pub(super) fn new(secrets: &[Vec<u8>]) -> BuildResult<Self> {
        let lines = secrets.iter().flat_map(|secret| secret.split(|byte| *byte == b'\n'));
        let lines = lines.map(<[u8]>::trim_ascii).filter(|line| line.len() >= MASKED_BYTES_MIN);

        let mut builder = AhoCorasick::builder();
        builder
            .match_kind(MatchKind::LeftmostLongest)
            .kind(Some(AhoCorasickKind::NoncontiguousNFA));
        Ok(Self { lines: builder.build(lines).map_err(BuildError::new)?, held: Vec::new() })
    }

    /// Returns what can be shown now. An empty chunk is the end of the stream.
    fn mask(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut text = [&std::mem::take(&mut self.held), chunk].concat();
        if self.lines.patterns_len() == 0 {
            return text;
        }

        // A secret does not span lines, so only the last, unfinished one is held back. Of an endless
        // one, that is only as much as a secret can be long.
        let unfinished = memchr::memrchr(b'\n', &text).map_or(0, |at| at + 1);
        let longest = self.lines.max_pattern_len();
        let is_endless = text.len() - unfinished > longest + BUFFER;
        if !chunk.is_empty() && !is_endless {
            self.held = text.split_off(unfinished);
        }

        let mut masked = Vec::with_capacity(text.len());
        self.lines.replace_all_with_bytes(&text, &mut masked, |_, _, masked| {
            masked.extend_from_slice(MASK);
            true
        });
        if !chunk.is_empty() && is_endless {
            self.held = masked.split_off(masked.len().saturating_sub(longest));
        }
        masked
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_secret_is_masked_wherever_the_stream_is_cut(padding in 0..3 * BUFFER, size in 1..BUFFER) {
            let secrets = [b"{\n  first-line\r\nsecond\n".to_vec()];
            let before = "x".repeat(padding);
            let stream = format!("{before}first-line {{ second\nsecond");

            let mut masker = Masker::new(&secrets).unwrap();
            let chunks = stream.as_bytes().chunks(size.max(padding / 50)).chain([&b""[..]]);
            let shown: Vec<u8> = chunks.flat_map(|chunk| masker.mask(chunk)).collect();
            prop_assert_eq!(String::from_utf8(shown).unwrap(), format!("{before}**** {{ ****\n****"));
        }
    }
}
