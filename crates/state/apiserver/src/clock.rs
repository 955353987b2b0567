//! Timestamps, uids and generated names: everything that depends on the clock or on chance.

use jiff::{SignedDuration, Timestamp};
use pontoon_model::object::timestamp;
use pontoon_model::resource::Resource;
use uuid::Uuid;

/// The characters of generated names: no vowels and lookalikes, as in Kubernetes.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LENGTH: usize = 5;
/// The longest prefix that leaves room for the suffix in a DNS label.
const MAX_PREFIX: usize = 58;

pub(crate) fn now() -> String {
    timestamp(Timestamp::now())
}

/// The current time in Unix seconds.
pub(crate) fn unix_seconds() -> i64 {
    Timestamp::now().as_second()
}

/// The time in this many seconds; the current time if that overflows.
pub(crate) fn in_seconds(seconds: i64) -> String {
    let now = Timestamp::now();
    timestamp(now.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(now))
}

/// The UID of a new object.
pub(crate) fn uid(resource: &Resource) -> String {
    if resource.ranked_by_age { Uuid::now_v7() } else { Uuid::new_v4() }.to_string()
}

/// An unpredictable number.
pub(crate) fn random() -> u64 {
    Uuid::new_v4().as_u64_pair().1
}

/// The prefix with a random suffix, as for `generateName`.
pub(crate) fn generate_name(prefix: &str) -> String {
    let end = (0..=prefix.len().min(MAX_PREFIX)).rev().find(|i| prefix.is_char_boundary(*i));
    let mut name = prefix[..end.unwrap_or(0)].to_owned();
    let mut number = random();
    for _ in 0..SUFFIX_LENGTH {
        let letter = number % ALPHABET.len() as u64;
        number /= ALPHABET.len() as u64;
        name.push(char::from(ALPHABET[usize::try_from(letter).unwrap_or(0)]));
    }
    name
}
