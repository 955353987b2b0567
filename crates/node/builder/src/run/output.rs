//! Sends the output of a command to the client, without the secrets that the command has.

use memchr::memmem;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::events::StepReporter;

const BUFFER: usize = 32 << 10;
const MASK: &[u8] = b"****";
/// A shorter line of a secret, such as a brace, would mask too much else.
const MASKED_BYTES_MIN: usize = 4;

pub(super) async fn forward(
    stream: Option<impl AsyncRead + Unpin>,
    is_stderr: bool,
    secrets: &[Vec<u8>],
    reporter: &StepReporter,
) {
    let Some(mut stream) = stream else { return };
    let (mut buffer, mut masker) = (vec![0; BUFFER], Masker::new(secrets));
    loop {
        let length = stream.read(&mut buffer).await.unwrap_or(0);
        let text = masker.mask(&buffer[..length]);
        if !text.is_empty() {
            reporter.output(is_stderr, text).await;
        }
        if length == 0 {
            return;
        }
    }
}

/// Replaces each line of each secret in a stream.
struct Masker<'a> {
    /// The longest first.
    lines: Vec<&'a [u8]>,
    /// The end of the stream so far, which may be the beginning of such a line.
    held: Vec<u8>,
}

impl<'a> Masker<'a> {
    fn new(secrets: &'a [Vec<u8>]) -> Self {
        let lines = secrets.iter().flat_map(|secret| secret.split(|byte| *byte == b'\n'));
        let mut lines: Vec<_> =
            lines.map(<[u8]>::trim_ascii).filter(|line| line.len() >= MASKED_BYTES_MIN).collect();
        lines.sort_by_key(|line| std::cmp::Reverse(line.len()));
        Self { lines, held: Vec::new() }
    }

    /// Returns what can be shown now. An empty chunk is the end of the stream.
    fn mask(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut text = [&std::mem::take(&mut self.held), chunk].concat();
        let Some(longest) = self.lines.first().map(|line| line.len()) else { return text };

        // A secret does not span lines, so only the last, unfinished one is held back. Of an endless
        // one, that is only as much as a secret can be long.
        let unfinished = memchr::memrchr(b'\n', &text).map_or(0, |at| at + 1);
        let is_endless = text.len() - unfinished > longest + BUFFER;
        if !chunk.is_empty() && !is_endless {
            self.held = text.split_off(unfinished);
        }

        let mut text = self.lines.iter().fold(text, |text, line| replace(&text, line));
        if !chunk.is_empty() && is_endless {
            self.held = text.split_off(text.len().saturating_sub(longest));
        }
        text
    }
}

fn replace(text: &[u8], secret: &[u8]) -> Vec<u8> {
    let (mut masked, mut start) = (Vec::with_capacity(text.len()), 0);
    for found in memmem::find_iter(text, secret) {
        masked.extend_from_slice(&text[start..found]);
        masked.extend_from_slice(MASK);
        start = found + secret.len();
    }
    masked.extend_from_slice(&text[start..]);
    masked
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

            let mut masker = Masker::new(&secrets);
            let chunks = stream.as_bytes().chunks(size.max(padding / 50)).chain([&b""[..]]);
            let shown: Vec<u8> = chunks.flat_map(|chunk| masker.mask(chunk)).collect();
            prop_assert_eq!(String::from_utf8(shown).unwrap(), format!("{before}**** {{ ****\n****"));
        }
    }
}
