//! Splits an expression into tokens.

use crate::error::{Fault, fault};
use crate::value::Value;

/// The longer ones come first.
const SYMBOLS: &str = "&& || == != <= >= < > ! + - * / % ? : . , ( ) [ ] { }";

#[derive(Clone, Debug)]
pub(crate) enum Token<'t> {
    Name(&'t str),
    /// The name of a field, in backquotes.
    Quoted(&'t str),
    /// An `int` without its sign.
    Digits(u64),
    Literal(Value<'static>),
    /// An operator, which may be `in`, or punctuation.
    Symbol(&'static str),
    End,
}

/// A token, and the bytes of the expression at which it starts and ends.
pub(crate) struct Placed<'t> {
    pub token: Token<'t>,
    pub start: usize,
    pub end: usize,
}

/// The tokens of an expression. The last one is [`Token::End`].
pub(crate) fn tokens(text: &str) -> Result<Vec<Placed<'_>>, Fault> {
    let (mut tokens, mut rest) = (Vec::new(), text);
    loop {
        rest = rest.trim_ascii_start();
        if rest.starts_with("//") {
            rest = rest.split_once('\n').map_or("", |(_, rest)| rest);
            continue;
        }
        let start = text.len() - rest.len();
        if rest.is_empty() {
            tokens.push(Placed { token: Token::End, start, end: start });
            return Ok(tokens);
        }
        let token;
        (token, rest) = next(rest).or_else(|why| fault(start, format!("Syntax error: {why}")))?;
        tokens.push(Placed { token, start, end: text.len() - rest.len() });
    }
}

/// A token and the text after it, or what is wrong.
type Scanned<'t> = Result<(Token<'t>, &'t str), &'static str>;

fn next(text: &str) -> Scanned<'_> {
    if text.strip_prefix('.').unwrap_or(text).starts_with(|c: char| c.is_ascii_digit()) {
        return number(text);
    }
    let (word, rest) = take(text, |b| b.is_ascii_alphanumeric() || *b == b'_');
    if rest.starts_with(['"', '\'']) && word.len() <= 2 {
        let prefix = word.to_ascii_lowercase();
        if matches!(&*prefix, "" | "r" | "b" | "br" | "rb") {
            return string(rest, prefix.contains('r'), prefix.contains('b'));
        }
    }
    let token = match word {
        "" => return symbol(text),
        "true" | "false" => Token::Literal(Value::Bool(word == "true")),
        "null" => Token::Literal(Value::Null),
        "in" => Token::Symbol("in"),
        _ => Token::Name(word),
    };
    Ok((token, rest))
}

fn symbol(text: &str) -> Scanned<'_> {
    if let Some(rest) = text.strip_prefix('`') {
        let (name, rest) = take(rest, |b| b.is_ascii_alphanumeric() || b"_.-/ ".contains(b));
        let rest = rest.strip_prefix('`').filter(|_| !name.is_empty());
        return Ok((Token::Quoted(name), rest.ok_or("invalid name in backquotes")?));
    }
    let symbol = SYMBOLS.split(' ').find(|symbol| text.starts_with(symbol));
    let symbol = symbol.ok_or("token recognition error")?;
    Ok((Token::Symbol(symbol), &text[symbol.len()..]))
}

/// The bytes at the start of a text that pass a test for ASCII, and the rest.
fn take(text: &str, test: fn(&u8) -> bool) -> (&str, &str) {
    text.split_at(text.bytes().take_while(test).count())
}

fn number(text: &str) -> Scanned<'_> {
    if let Some(hex) = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        let (digits, rest) = take(hex, u8::is_ascii_hexdigit);
        return integer(digits, 16, rest);
    }
    let (digits, after_digits) = take(text, u8::is_ascii_digit);
    let mut rest = after_digits;
    if let Some(after) = rest.strip_prefix('.').and_then(skip_digits) {
        rest = after;
    }
    let exponent = rest.strip_prefix(['e', 'E']);
    let exponent = exponent.map(|signed| signed.strip_prefix(['+', '-']).unwrap_or(signed));
    rest = exponent.and_then(skip_digits).unwrap_or(rest);
    if rest.len() == after_digits.len() {
        return integer(digits, 10, rest);
    }
    let double = text[..text.len() - rest.len()].parse().ok().filter(|n: &f64| n.is_finite());
    Ok((Token::Literal(Value::Double(double.ok_or("invalid double literal")?)), rest))
}

/// The text after one or more digits.
fn skip_digits(text: &str) -> Option<&str> {
    let (digits, rest) = take(text, u8::is_ascii_digit);
    (!digits.is_empty()).then_some(rest)
}

fn integer<'t>(digits: &str, radix: u32, rest: &'t str) -> Scanned<'t> {
    let number = u64::from_str_radix(digits, radix).or(Err("invalid int literal"))?;
    Ok(match rest.strip_prefix(['u', 'U']) {
        Some(rest) => (Token::Literal(Value::Uint(number)), rest),
        None => (Token::Digits(number), rest),
    })
}

/// Reads a string or bytes, from the first quote on.
fn string(text: &str, is_raw: bool, is_bytes: bool) -> Scanned<'_> {
    let is_long = text.starts_with("'''") || text.starts_with("\"\"\"");
    let (quote, mut rest) = text.split_at(if is_long { 3 } else { 1 });
    let mut content = Vec::new();
    while !rest.starts_with(quote) {
        let next = rest.chars().next().filter(|c| is_long || !matches!(c, '\n' | '\r'));
        let mut next = next.ok_or("a string has no closing quote")?;
        rest = &rest[next.len_utf8()..];
        if next == '\r' {
            (next, rest) = ('\n', rest.strip_prefix('\n').unwrap_or(rest));
        } else if next == '\\' && !is_raw {
            let is_unicode = rest.starts_with(['u', 'U']);
            let escaped = escape(rest).filter(|_| !(is_bytes && is_unicode));
            (next, rest) = escaped.ok_or("invalid escape sequence in a string")?;
            if is_bytes {
                content.push(next as u8);
                continue;
            }
        }
        content.extend(next.encode_utf8(&mut [0; 4]).bytes());
    }
    let value = match is_bytes {
        true => Value::Bytes(content.into()),
        false => Value::string(String::from_utf8_lossy(&content)),
    };
    Ok((Token::Literal(value), &rest[quote.len()..]))
}

/// The character for what follows a backslash, and the text after that.
fn escape(text: &str) -> Option<(char, &str)> {
    let (first, rest) = text.split_at_checked(1)?;
    let (digits, radix, text) = match first {
        "x" | "X" => (2, 16, rest),
        "u" => (4, 16, rest),
        "U" => (8, 16, rest),
        "0" | "1" | "2" | "3" => (3, 8, text),
        _ => {
            let index = "abfnrtv\\?\"'`".find(first)?;
            return Some((b"\x07\x08\x0c\n\r\t\x0b\\?\"'`"[index].into(), rest));
        }
    };
    let (digits, rest) = text.split_at_checked(digits)?;
    let code = u32::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?;
    Some((char::from_u32(code)?, rest))
}
