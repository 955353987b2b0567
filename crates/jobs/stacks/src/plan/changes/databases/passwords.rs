//! Recognizes the passwords that examples and development setups use.

use std::cmp::Reverse;

const WORDS: &str = "password passw0rd p@ssw0rd p@ssword passwd pass pwd pw secret change changeme \
    changeit me this please replace example sample demo dummy placeholder default test testing dev \
    development local localhost docker insecure unsafe strong secure super very top some not my your \
    the here root admin user guest app db database postgres postgresql pg mysql mariadb maria sql \
    mongo mongodb redis valkey elastic clickhouse couchdb qwerty letmein abc foo bar";
/// A shorter password is easy to guess, whatever it is.
const CHARS_MIN: usize = 6;
/// A longer one is no placeholder. This also bounds the work.
const BYTES_MAX: usize = 64;
/// With more digits than this, the digits may be the secret.
const DIGITS_MAX: usize = 4;
/// How many names of users and databases are considered.
const NAMES_MAX: usize = 20;

/// Whether a password only consists of common words, these `names`, punctuation and a few digits.
pub(super) fn is_placeholder(password: &str, names: &[&str]) -> bool {
    if password.starts_with("$(") || password.len() > BYTES_MAX {
        return false;
    }
    let names = Vec::from_iter(names.iter().take(NAMES_MAX).map(|name| name.to_lowercase()));
    let mut words =
        Vec::from_iter(WORDS.split_whitespace().chain(names.iter().map(String::as_str)));
    words.retain(|word| !word.is_empty());
    words.sort_by_key(|word| Reverse(word.len()));

    let rest = words.iter().fold(password.to_lowercase(), |rest, word| rest.replace(word, " "));
    let digits = String::from_iter(rest.chars().filter(char::is_ascii_digit));
    let has_simple_digits = digits.len() <= DIGITS_MAX || "01234567890".contains(&digits);
    password.chars().count() < CHARS_MIN
        || (has_simple_digits && !rest.contains(char::is_alphabetic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_words_and_names_are_placeholders() {
        let placeholders = "postgres mysecretpassword change-me <your_password_here> 12345678 x7Kq \
            Admin123! yourStrong(!)Password P@ssw0rd Shop2024 shop_password";
        for password in placeholders.split_whitespace() {
            assert!(is_placeholder(password, &["shop", ""]), "{password}");
        }
        for password in
            ["x7Kq9fLw2Zr8", "password-9f3c1e7b52", "739182640573", "correct-horse-battery"]
        {
            assert!(!is_placeholder(password, &["shop", ""]), "{password}");
        }
    }
}
