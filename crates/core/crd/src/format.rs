//! The formats of strings that schemas check. All others are ignored, as by kube-apiserver.

use std::net::Ipv6Addr;

use pontoon_cel::format::{is_byte, is_date, is_date_time, is_duration, is_uri, is_uuid};
use pontoon_model::validate::name;

type Check = fn(&str) -> bool;

/// The formats by their names without dashes.
const FORMATS: [(&str, Check); 26] = [
    ("bsonobjectid", |text| text.len() == 24 && is_hex(text)),
    ("byte", is_byte),
    ("cidr", is_cidr),
    ("creditcard", is_credit_card),
    ("date", is_date),
    ("datetime", is_date_time),
    ("duration", is_duration),
    ("email", is_email),
    ("hexcolor", is_hex_color),
    ("hostname", is_hostname),
    ("ipv4", |text| address_bits(text).is_some() && text.contains('.')),
    ("ipv6", |text| text.parse::<Ipv6Addr>().is_ok()),
    ("isbn", |text| is_isbn_10(text) || is_isbn_13(text)),
    ("isbn10", is_isbn_10),
    ("isbn13", is_isbn_13),
    ("k8slongname", |text| name::dns_subdomain(text).is_empty()),
    ("k8sshortname", |text| name::dns_label(text).is_empty()),
    ("mac", is_mac),
    ("password", |_| true),
    ("rgbcolor", is_rgb_color),
    ("ssn", is_social_security_number),
    ("uri", is_uri),
    ("uuid", is_uuid),
    ("uuid3", |text| is_uuid_of(text, b'3', b"0123456789abcdef")),
    ("uuid4", |text| is_uuid_of(text, b'4', b"89ab")),
    ("uuid5", |text| is_uuid_of(text, b'5', b"89ab")),
];

/// A known format.
#[derive(Debug)]
pub(crate) struct Format {
    /// As the schema spells it.
    pub(crate) name: Box<str>,
    pub(crate) accepts: Check,
}

impl Format {
    pub(crate) fn named(name: &str) -> Option<Self> {
        let letters = || name.bytes().filter(|byte| *byte != b'-');
        let (_, accepts) = FORMATS.iter().find(|(known, _)| known.bytes().eq(letters()))?;
        Some(Self { name: name.into(), accepts: *accepts })
    }
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A number without a sign; it may have leading zeros.
fn decimal(text: &str) -> Option<u32> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

/// The length of an address. Those of IPv4 may have leading zeros.
fn address_bits(text: &str) -> Option<u32> {
    let is_octet = |part: &str| decimal(part).is_some_and(|octet| octet <= 255);
    if text.split('.').count() == 4 && text.split('.').all(is_octet) {
        return Some(32);
    }
    text.parse::<Ipv6Addr>().ok().map(|_| 128)
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else { return false };
    address_bits(address).zip(decimal(length)).is_some_and(|(bits, length)| length <= bits)
}

fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4)].into_iter().any(|(separator, digits)| {
        [12, 16, 40].contains(&(text.split(separator).count() * digits))
            && text.split(separator).all(|group| group.len() == digits && is_hex(group))
    })
}

/// One label with at most a dash after its first character, or a name with a top-level domain.
fn is_hostname(text: &str) -> bool {
    let is_letter = |c: char| c.is_alphabetic();
    // Symbols are allowed, too.
    let is_allowed = |c: char| match c {
        '$' | '+' | '<' | '=' | '>' | '^' | '`' | '|' | '~' => true,
        _ if c.is_ascii() => c.is_ascii_alphanumeric(),
        _ => !c.is_whitespace() && !c.is_control() && !c.is_numeric(),
    };
    let is_label = |label: &str| {
        label.starts_with(is_allowed)
            && label.ends_with(is_allowed)
            && label.chars().all(|c| c == '-' || is_allowed(c))
    };
    if text.len() > 255 || text.split('.').any(|label| label.len() > 63) {
        return false;
    }
    match text.rsplit_once('.') {
        Some((labels, top)) => {
            top.chars().count() >= 2
                && top.chars().all(is_letter)
                && labels.split('.').all(is_label)
        }
        None => text
            .strip_prefix(is_allowed)
            .is_some_and(|rest| rest.strip_prefix('-').unwrap_or(rest).chars().all(is_allowed)),
    }
}

/// An address of RFC 5322, alone or in angle brackets behind a name.
fn is_email(text: &str) -> bool {
    let is_atom =
        |c: char| !c.is_ascii() || (c.is_ascii_graphic() && !"()<>[]:;@\\,\"".contains(c));
    let is_dotted = |text: &str| text.split('.').all(|a| !a.is_empty() && a.chars().all(is_atom));
    let is_quoted = |text: &str| text.len() > 2 && text.starts_with('"') && text.ends_with('"');
    let text = text.trim_matches([' ', '\t']);
    // A comment may follow.
    let uncommented = text.strip_suffix(')').and_then(|rest| rest.split_once(" ("));
    let text = uncommented.map_or(text, |(address, _)| address.trim_end());
    let (name, address) =
        text.strip_suffix('>').and_then(|rest| rest.rsplit_once('<')).unwrap_or(("", text));
    let Some((local, domain)) = address.rsplit_once('@') else { return false };
    let literal = domain.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    (is_quoted(name.trim()) || name.chars().all(|c| c == ' ' || is_atom(c)))
        && (is_dotted(local) || is_quoted(local))
        && (is_dotted(domain) || literal.and_then(address_bits).is_some())
}

fn is_uuid_of(text: &str, version: u8, variants: &[u8]) -> bool {
    let digit = |index: usize| text.bytes().filter(|byte| *byte != b'-').nth(index);
    is_uuid(text)
        && digit(12) == Some(version)
        && digit(16).is_some_and(|variant| variants.contains(&variant.to_ascii_lowercase()))
}

/// The digits of an ISBN, with 10 for an `X`; none if it has other characters.
fn isbn_digits(text: &str) -> Vec<u32> {
    let characters = text.chars().filter(|c| *c != '-' && !c.is_ascii_whitespace());
    let digits = characters.map(|c| if c == 'X' { Some(10) } else { c.to_digit(10) });
    digits.collect::<Option<_>>().unwrap_or_default()
}

fn is_isbn_10(text: &str) -> bool {
    let digits = isbn_digits(text);
    digits.len() == 10
        && !digits[..9].contains(&10)
        && digits
            .iter()
            .zip(1..)
            .map(|(digit, weight)| digit * weight)
            .sum::<u32>()
            .is_multiple_of(11)
}

fn is_isbn_13(text: &str) -> bool {
    let digits = isbn_digits(text);
    let weighted = digits.iter().zip([1, 3].into_iter().cycle()).map(|(digit, by)| digit * by);
    digits.len() == 13 && !digits.contains(&10) && weighted.sum::<u32>().is_multiple_of(10)
}

/// The number of a large issuer with the right check digit, among any other characters.
fn is_credit_card(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(10)).collect();
    let is_issued = matches!(
        (digits.as_slice(), digits.len()),
        ([4, ..], 13 | 16)
            | ([5, 1..=5, ..] | [6, 0, 1, 1, ..] | [6, 5, ..] | [3, 5, ..], 16)
            | ([3, 4 | 7, ..] | [2, 1, 3, 1, ..] | [1, 8, 0, 0, ..], 15)
            | ([3, 0, 0..=5, ..] | [3, 6 | 8, ..], 14)
    );
    let weighted = digits.iter().rev().zip([1, 2].into_iter().cycle()).map(|(d, by)| d * by);
    is_issued && weighted.map(|value| value / 10 + value % 10).sum::<u32>().is_multiple_of(10)
}

fn is_social_security_number(text: &str) -> bool {
    let is_right = |(index, byte): (usize, u8)| match index {
        3 | 6 => byte == b'-' || byte == b' ',
        _ => byte.is_ascii_digit(),
    };
    text.len() == 11 && text.bytes().enumerate().all(is_right)
}

fn is_hex_color(text: &str) -> bool {
    let digits = text.strip_prefix('#').unwrap_or(text);
    matches!(digits.len(), 3 | 6) && is_hex(digits)
}

fn is_rgb_color(text: &str) -> bool {
    let is_channel = |part: &str| {
        let part = part.trim_ascii();
        part.parse::<u8>().is_ok_and(|channel| channel.to_string() == part)
    };
    let channels = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')'));
    channels.is_some_and(|all| all.split(',').count() == 3 && all.split(',').all(is_channel))
}
