//! The annotation that gives the kinds of the problems in another one: `KIND,KIND;DIGEST`.
//!
//! The kinds hold only for the text that has their digest. Managers of 0.6.0 require it.

use sha2::{Digest, Sha256};

/// The value of the annotation for problems with these kinds and this text.
pub(crate) fn write(kinds: impl IntoIterator<Item = &'static str>, text: &str) -> String {
    format!("{};{}", Vec::from_iter(kinds).join(","), digest(text))
}

/// The kinds of the problems with this text; none if they were written for another text.
pub(crate) fn read<'a>(annotation: &'a str, text: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let current = annotation.split_once(';').filter(|(_, stored)| *stored == digest(text));
    current.into_iter().flat_map(|(kinds, _)| kinds.split(','))
}

fn digest(text: &str) -> String {
    let hash = Sha256::digest(text);
    format!("{:08x}", u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]))
}
