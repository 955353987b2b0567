//! Dokploy's generators of values, such as `${password:32}` and `${jwt:secret:payload}`.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use ring::hmac;
use serde_json::{Map, Value};

use super::config::config_error;
use crate::error::ComposeResult;

const LENGTH_MAX: usize = 4_096;
/// Safe in URLs, shells and SQL, where templates use passwords without escaping them.
const PASSWORD_CHARACTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const HEX_DIGITS: &[u8] = b"0123456789abcdef";
/// Below the ports that the cluster and the kernel assign.
const RANDOM_PORTS: std::ops::Range<u32> = 20_000..30_000;
const TOKEN_SECONDS: i64 = 10 * 365 * 86_400;

/// The time and the randomness of one deploy.
#[derive(Clone, Copy)]
pub struct Entropy {
    pub now: Timestamp,
    /// Fills a buffer from a cryptographically secure source.
    pub fill: fn(&mut [u8]),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Generator<'t> {
    Password {
        characters: usize,
    },
    Hex {
        characters: usize,
    },
    Base64 {
        bytes: usize,
    },
    Uuid,
    Port,
    Email,
    Username,
    Time {
        in_seconds: bool,
        date: Option<&'t str>,
    },
    /// Each part names a variable, or is the value itself.
    Jwt {
        secret: Option<&'t str>,
        payload: Option<&'t str>,
    },
    /// The text of a generator with an invalid length, which must not become the secret itself.
    InvalidLength(&'t str),
}

impl<'t> Generator<'t> {
    /// Parses the text between `${` and `}`.
    pub(super) fn parse(text: &'t str) -> Option<Self> {
        let (name, argument) =
            text.split_once(':').map_or((text, None), |(name, rest)| (name, Some(rest)));
        let number = argument.and_then(|text| text.parse::<usize>().ok()).filter(|it| *it > 0);
        let length = |default| if argument.is_none() { Some(default) } else { number };
        // `${password:-text}` is a default of Compose.
        let is_invalid = number.is_none() && argument.is_some_and(|it| !it.starts_with('-'));
        Some(match (name, argument) {
            ("password" | "hash" | "base64", _) if is_invalid => Self::InvalidLength(text),
            ("password", _) => Self::Password { characters: length(16)? },
            ("hash", _) => Self::Hex { characters: length(8)? },
            ("base64", _) => Self::Base64 { bytes: length(32)? },
            ("uuid", None) => Self::Uuid,
            ("randomPort", None) => Self::Port,
            ("email", None) => Self::Email,
            ("username", None) => Self::Username,
            ("timestamp", None) => Self::Time { in_seconds: false, date: None },
            ("timestampms", date) => Self::Time { in_seconds: false, date },
            ("timestamps", date) => Self::Time { in_seconds: true, date },
            ("jwt", _) => match (number, argument.and_then(|text| text.split_once(':'))) {
                (Some(bytes), _) => Self::Hex { characters: bytes.saturating_mul(2) },
                (_, Some((secret, payload))) => {
                    Self::Jwt { secret: Some(secret), payload: Some(payload) }
                }
                _ => Self::Jwt { secret: argument, payload: None },
            },
            _ => return None,
        })
    }

    /// Whether it always has the same value, which then needn't be stored.
    pub(super) fn is_constant(&self) -> bool {
        matches!(self, Self::Time { date: Some(_), .. })
    }

    /// Generates a value. `resolve` returns the value of a token's secret or payload.
    pub(super) fn generate(
        &self,
        entropy: Entropy,
        resolve: &mut dyn FnMut(&str) -> ComposeResult<String>,
    ) -> ComposeResult<String> {
        let username = || Ok(format!("user{}", entropy.text(PASSWORD_CHARACTERS, 8)?));
        match *self {
            Self::Password { characters } => entropy.text(PASSWORD_CHARACTERS, characters),
            Self::Hex { characters } => entropy.text(HEX_DIGITS, characters),
            Self::Base64 { bytes } => Ok(STANDARD.encode(entropy.bytes(bytes)?)),
            Self::Uuid => {
                let hex = |digits| entropy.text(HEX_DIGITS, digits);
                let variant = entropy.text(b"89ab", 1)?;
                Ok(format!(
                    "{}-{}-4{}-{variant}{}-{}",
                    hex(8)?,
                    hex(4)?,
                    hex(3)?,
                    hex(3)?,
                    hex(12)?
                ))
            }
            Self::Port => {
                let count = RANDOM_PORTS.end - RANDOM_PORTS.start;
                Ok((RANDOM_PORTS.start + entropy.number() % count).to_string())
            }
            // Nobody can register this domain, and so receive the app's password resets.
            Self::Email => username().map(|name: String| format!("{name}@example.com")),
            Self::Username => username(),
            Self::Time { in_seconds, date } => {
                let time = date.map_or(Ok(entropy.now), parse_date)?;
                Ok(if in_seconds { time.as_second() } else { time.as_millisecond() }.to_string())
            }
            Self::Jwt { secret, payload } => {
                let secret = match secret {
                    Some(secret) => resolve(secret)?,
                    None => entropy.text(HEX_DIGITS, 64)?,
                };
                let payload = payload.map(resolve).transpose()?;
                signed_token(&secret, payload.as_deref().unwrap_or("{}"), entropy.now)
            }
            Self::InvalidLength(text) => Err(config_error(format!(
                "the generator {text:?} needs a length from 1 to {LENGTH_MAX}, without spaces"
            ))),
        }
    }
}

impl Entropy {
    fn bytes(self, count: usize) -> ComposeResult<Vec<u8>> {
        check_length(count)?;
        let mut bytes = vec![0; count];
        (self.fill)(&mut bytes);
        Ok(bytes)
    }

    fn number(self) -> u32 {
        let mut bytes = [0; 4];
        (self.fill)(&mut bytes);
        u32::from_le_bytes(bytes)
    }

    /// With 32 random bits for each character, the bias of the remainder is negligible.
    fn text(self, alphabet: &[u8], length: usize) -> ComposeResult<String> {
        check_length(length)?;
        let character = |_| char::from(alphabet[self.number() as usize % alphabet.len()]);
        Ok((0..length).map(character).collect())
    }
}

fn check_length(length: usize) -> ComposeResult<()> {
    if length > LENGTH_MAX {
        return Err(config_error(format!("a generated value can be at most {LENGTH_MAX} long")));
    }
    Ok(())
}

/// A date without an offset is in UTC.
fn parse_date(text: &str) -> ComposeResult<Timestamp> {
    let in_utc = || Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let time = text.parse().ok().or_else(in_utc);
    time.ok_or_else(|| config_error(format!("{text:?} is not a date such as 2030-01-01T00:00:00Z")))
}

/// A JSON Web Token that is signed with HS256.
fn signed_token(secret: &str, payload: &str, now: Timestamp) -> ComposeResult<String> {
    let mut claims: Map<String, Value> = serde_json::from_str(payload)
        .map_err(|error| config_error(format!("a JWT payload must be a JSON object: {error}")))?;
    claims.entry("iss").or_insert("dokploy".into());
    claims.entry("iat").or_insert(now.as_second().into());
    claims.entry("exp").or_insert((now.as_second() + TOKEN_SECONDS).into());

    let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256","typ":"JWT"}"#);
    let body = format!("{header}.{}", URL_SAFE_NO_PAD.encode(Value::Object(claims).to_string()));
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    Ok(format!("{body}.{}", URL_SAFE_NO_PAD.encode(hmac::sign(&key, body.as_bytes()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate(text: &str) -> ComposeResult<String> {
        let now = Timestamp::from_second(1_000).unwrap();
        let entropy = Entropy { now, fill: |bytes| bytes.fill(1) };
        let mut resolve = |name: &str| {
            Ok(if name == "claims" { r#"{"role": "anon", "exp": 5}"# } else { name }.to_owned())
        };
        Generator::parse(text).unwrap().generate(entropy, &mut resolve)
    }

    #[test]
    fn each_generator_has_its_format() {
        for (text, expected) in [
            ("password", "nnnnnnnnnnnnnnnn"),
            ("password:3", "nnn"),
            ("hash", "11111111"),
            ("hash:3", "111"),
            ("jwt:2", "1111"),
            ("base64:4", "AQEBAQ=="),
            ("uuid", "11111111-1111-4111-9111-111111111111"),
            ("randomPort", "23009"),
            ("username", "usernnnnnnnn"),
            ("email", "usernnnnnnnn@example.com"),
            ("timestamp", "1000000"),
            ("timestampms", "1000000"),
            ("timestamps", "1000"),
            ("timestamps:2030-01-01T00:00:00Z", "1893456000"),
            ("timestampms:2030-01-01", "1893456000000"),
            (
                "jwt:key:claims",
                "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.\
                 eyJleHAiOjUsImlhdCI6MTAwMCwiaXNzIjoiZG9rcGxveSIsInJvbGUiOiJhbm9uIn0.\
                 zgZ1txg2qAUdDE8ZjhotWkwy431oAfXK_NN2-bBFnqs",
            ),
        ] {
            assert_eq!(generate(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn mistakes_are_errors_and_defaults_of_compose_are_no_generators() {
        for text in ["password:99999", "jwt:99999", "timestamps:soon", "jwt:key:nonsense"] {
            assert!(generate(text).is_err(), "{text}");
        }
        for text in ["password:0", "password: 32", "hash:", "base64:many"] {
            assert!(generate(text).unwrap_err().to_string().contains("needs a length"), "{text}");
        }
        assert_eq!(Generator::parse("password:-secret"), None);
    }
}
