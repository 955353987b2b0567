//! Recognizes the password hashes of `htpasswd`, whose dollar signs don't start variables.

/// The schemes with a salt field, and the length of their checksums.
const SALTED: [(&str, usize); 4] = [("apr1", 22), ("1", 22), ("5", 43), ("6", 86)];
/// In bcrypt, the cost comes first, and the salt and the checksum share a field.
const BCRYPT: [(&str, usize); 3] = [("2a", 53), ("2b", 53), ("2y", 53)];

/// Splits the text after a hash's first `$` at the end of the hash. `None` unless it's a whole hash.
pub(crate) fn split_hash(text: &str) -> Option<(&str, &str)> {
    let is_encoded = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '/';
    let (scheme, mut rest) = text.split_once('$')?;
    let (_, length) = SALTED.iter().chain(&BCRYPT).find(|(known, _)| *known == scheme)?;
    if let Some(rounds) = rest.strip_prefix("rounds=") {
        rest = rounds.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix('$')?;
    }

    let checksum = rest.trim_start_matches(is_encoded).strip_prefix('$')?;
    let after = checksum.trim_start_matches(is_encoded);
    (checksum.len() - after.len() == *length).then(|| text.split_at(text.len() - after.len()))
}
