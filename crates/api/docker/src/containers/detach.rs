//! Detach keys: the key sequence with which a user detaches from a terminal while its program keeps
//! running.

use pontoon_docker_types::error::{DockerError, DockerResult};

/// Ctrl-P, Ctrl-Q.
const DEFAULT: &[u8] = &[16, 17];

/// Finds the detach keys in a client's input.
#[derive(Clone, Debug)]
pub(crate) struct DetachKeys {
    keys: Vec<u8>,
    /// How many of the keys the client has typed so far, in order.
    typed: usize,
}

impl DetachKeys {
    /// Parses keys such as `ctrl-p,ctrl-q` or `a`.
    ///
    /// # Errors
    /// 400 for something else.
    pub(crate) fn parse(text: Option<&str>) -> DockerResult<Self> {
        let Some(text) = text else { return Ok(Self { keys: DEFAULT.to_vec(), typed: 0 }) };
        let key = |key: &str| match key.strip_prefix("ctrl-").map(str::as_bytes) {
            Some([letter @ b'a'..=b'z']) => Some(letter - b'a' + 1),
            Some([other]) => br"@[\]^_"
                .contains(other)
                .then(|| if *other == b'@' { 0 } else { *other - b'[' + 27 }),
            Some(_) => None,
            None => key.as_bytes().first().copied().filter(|_| key.len() == 1),
        };
        let keys: Option<Vec<u8>> = text.split(',').map(key).collect();
        let invalid = || DockerError::bad_request(format!("Invalid detach keys ({text}) provided"));
        Ok(Self { keys: keys.ok_or_else(invalid)?, typed: 0 })
    }

    /// Filters input. Returns the bytes for the program, and whether the client detaches.
    pub(crate) fn filter(&mut self, typed: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(typed.len());
        for byte in typed {
            if self.keys.get(self.typed) == Some(byte) {
                self.typed += 1;
                if self.typed == self.keys.len() {
                    return (passed, true);
                }
                continue;
            }
            // The keys were not completed: pass them on to the program.
            passed.extend_from_slice(&self.keys[..self.typed]);
            self.typed = usize::from(self.keys.first() == Some(byte));
            if self.typed == 0 {
                passed.push(*byte);
            }
        }
        (passed, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_sequence_detaches() {
        let mut keys = DetachKeys::parse(None).unwrap();
        assert_eq!(keys.filter(b"a\x10b"), (b"a\x10b".to_vec(), false));
        assert_eq!(keys.filter(b"c\x10"), (b"c".to_vec(), false));
        assert_eq!(keys.filter(b"\x10"), (b"\x10".to_vec(), false));
        assert_eq!(keys.filter(b"\x11d"), (Vec::new(), true));
    }

    #[test]
    fn keys_are_letters_and_control_characters() {
        assert_eq!(DetachKeys::parse(Some("ctrl-a,x,ctrl-[")).unwrap().keys, [1, b'x', 27]);
        for wrong in ["", "ctrl-", "ctrl-A", "ab", "a,,b"] {
            assert!(DetachKeys::parse(Some(wrong)).is_err(), "{wrong}");
        }
    }
}
