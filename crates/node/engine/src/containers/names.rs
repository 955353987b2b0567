//! The names of containers.

use pontoon_docker_types::error::{DockerError, DockerResult};

const ADJECTIVES: [&str; 32] = [
    "agile", "amber", "bold", "brave", "breezy", "bright", "calm", "clever", "cosy", "curious",
    "eager", "fair", "fond", "gentle", "happy", "honest", "jolly", "keen", "kind", "lively",
    "lucid", "merry", "neat", "noble", "patient", "polite", "quick", "quiet", "sunny", "tidy",
    "vivid", "wise",
];
/// People who have built and crossed bridges of one kind or another.
const SURNAMES: [&str; 32] = [
    "babbage",
    "bernerslee",
    "boole",
    "brunel",
    "cerf",
    "curie",
    "dijkstra",
    "eiffel",
    "ellis",
    "euler",
    "faraday",
    "franklin",
    "gauss",
    "goodall",
    "hamilton",
    "hopper",
    "kepler",
    "knuth",
    "lamarr",
    "lamport",
    "lovelace",
    "meitner",
    "noether",
    "perlman",
    "ritchie",
    "roebling",
    "shannon",
    "telford",
    "thompson",
    "torvalds",
    "turing",
    "wilkes",
];

/// Checks the name of a container, and removes the slash that clients may write before it.
pub fn check_name(name: &str) -> DockerResult<&str> {
    let bare = name.strip_prefix('/').unwrap_or(name);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let begins_well = bare.starts_with(|c: char| c.is_ascii_alphanumeric());
    if begins_well && (2..=255).contains(&bare.len()) && bare.chars().all(is_allowed) {
        return Ok(bare);
    }
    Err(DockerError::bad_request(format!(
        "Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
    )))
}

/// A name for a container without one, from its random id. Later attempts also have a digit.
pub(super) fn random(id: &str, attempt: usize) -> String {
    let number = |digits: Option<&str>| {
        digits.and_then(|digits| usize::from_str_radix(digits, 16).ok()).unwrap_or(0)
    };
    let first = ADJECTIVES[number(id.get(..4)) % ADJECTIVES.len()];
    let second = SURNAMES[number(id.get(4..8)) % SURNAMES.len()];
    let digit = if attempt == 0 { String::new() } else { attempt.to_string() };
    format!("{first}_{second}{digit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_docker() {
        for (name, bare) in [("web", "web"), ("/my_web.1-a", "my_web.1-a"), ("2048", "2048")] {
            assert_eq!(check_name(name), Ok(bare));
        }
        for name in ["", "/", "a", "-ab", "a b", "a/b", "ä1", &"a".repeat(256)] {
            let message = check_name(name).unwrap_err().message;
            assert!(message.starts_with(&format!("Invalid container name ({name})")), "{message}");
        }
    }

    #[test]
    fn random_names_are_valid() {
        for (attempt, id) in ["00000000", "ffffffff", "00210040"].into_iter().enumerate() {
            check_name(&random(id, attempt)).unwrap();
        }
        assert_eq!(random("00000001", 0), "agile_bernerslee");
        assert_eq!(random("00000001", 2), "agile_bernerslee2");
    }
}
