//! `'%s has %d'.format([name, count])`, as version 2 of the extension for strings writes it.

use super::conversions::to_string;
use super::strings::quote;
use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::value::{List, Map, Outcome, Value};

const DEFAULT_PRECISION: usize = 6;
const MAX_PRECISION: usize = 1_000;
/// The deepest list or map that is written.
const MAX_DEPTH: usize = 32;

pub(super) fn format<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let [Value::String(template), Value::List(values)] = arguments else { return no_overload() };
    let mut output = Output { text: String::new(), meter };
    let (mut rest, mut used) = (&**template, 0);
    while let Some((plain, clause)) = rest.split_once('%') {
        output.push(plain)?;
        if let Some(after) = clause.strip_prefix('%') {
            output.push("%")?;
            rest = after;
            continue;
        }
        let (precision, clause) = precision(clause)?;
        let mut characters = clause.chars();
        let Some(verb) = characters.next() else { return fail("unexpected end of string") };
        let Some(value) = values.get(used, meter) else {
            return fail(format!("index {used} out of range"));
        };
        output.clause(verb, precision, &value?)?;
        (rest, used) = (characters.as_str(), used + 1);
    }
    output.push(rest)?;
    Ok(Value::string(output.text))
}

/// The precision with which a clause begins, and the text after it.
fn precision(clause: &str) -> Result<(usize, &str), Error> {
    let Some(rest) = clause.strip_prefix('.') else { return Ok((DEFAULT_PRECISION, clause)) };
    let (digits, rest) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    match digits.parse() {
        Ok(precision @ ..=MAX_PRECISION) => Ok((precision, rest)),
        _ => fail("could not parse formatting clause: error while parsing precision"),
    }
}

struct Output<'m> {
    text: String,
    meter: &'m Meter<'m>,
}

impl Output<'_> {
    fn push(&mut self, text: &str) -> Result<(), Error> {
        self.meter.allocate(text.len()).map(|()| self.text.push_str(text))
    }

    fn clause(&mut self, verb: char, precision: usize, value: &Value) -> Result<(), Error> {
        let integer = match value {
            Value::Int(value) => Some(i128::from(*value)),
            Value::Uint(value) => Some(i128::from(*value)),
            Value::Bool(value) if verb == 'b' => Some(i128::from(*value)),
            _ => None,
        };
        let sign = if integer.is_some_and(i128::is_negative) { "-" } else { "" };
        let text = match (verb, integer.map(i128::unsigned_abs), value) {
            ('s', ..) => return self.value(value, 0),
            ('d', Some(digits), _) => format!("{sign}{digits}"),
            ('b', Some(digits), _) => format!("{sign}{digits:b}"),
            ('o', Some(digits), _) => format!("{sign}{digits:o}"),
            ('x' | 'X', Some(digits), _) => format!("{sign}{digits:x}"),
            ('x' | 'X', _, Value::String(text)) => self.hex(text.as_bytes())?,
            ('x' | 'X', _, Value::Bytes(bytes)) => self.hex(bytes)?,
            ('f' | 'e', _, Value::Double(number)) => double(*number, verb, precision),
            ('f' | 'e', _, Value::String(name)) => match &**name {
                "NaN" => double(f64::NAN, verb, precision),
                "Infinity" => double(f64::INFINITY, verb, precision),
                "-Infinity" => double(f64::NEG_INFINITY, verb, precision),
                _ => return unfit(verb, value),
            },
            _ => return unfit(verb, value),
        };
        self.push(&if verb == 'X' { text.to_ascii_uppercase() } else { text })
    }

    fn hex(&self, bytes: &[u8]) -> Result<String, Error> {
        self.meter.allocate(2 * bytes.len())?;
        let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        Ok(digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect())
    }

    /// Writes a value for `%s`. In a list or map, it is written as a literal.
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Error> {
        match value {
            _ if depth > MAX_DEPTH => fail("error during formatting: the value is too deep"),
            Value::List(list) => self.list(list, depth),
            Value::Map(map) => self.map(map, depth),
            Value::Null => self.push("null"),
            Value::Type(name) => self.push(name),
            Value::Optional(_) | Value::Opaque(_) => unfit('s', value),
            Value::Double(number) if depth > 0 && number.is_finite() => {
                self.push(&format!("{number:.DEFAULT_PRECISION$}"))
            }
            _ => self.scalar(value, depth > 0),
        }
    }

    fn scalar(&mut self, value: &Value, is_literal: bool) -> Result<(), Error> {
        let text = to_string(std::slice::from_ref(value), self.meter)?;
        let text = text.as_str().unwrap_or_default();
        let (before, after) = match value {
            Value::String(_) | Value::Double(_) if is_literal => ("", ""),
            Value::Bytes(_) if is_literal => ("b", ""),
            Value::Timestamp(_) if is_literal => ("timestamp(", ")"),
            Value::Duration(_) if is_literal => ("duration(", ")"),
            _ => return self.push(text),
        };
        self.meter.allocate(text.len())?;
        self.push(&[before, &quote(text), after].concat())
    }

    fn list(&mut self, list: &List, depth: usize) -> Result<(), Error> {
        self.push("[")?;
        for (index, item) in list.iter(self.meter).enumerate() {
            self.push(if index == 0 { "" } else { ", " })?;
            self.value(&item?, depth + 1)?;
        }
        self.push("]")
    }

    fn map(&mut self, map: &Map, depth: usize) -> Result<(), Error> {
        self.push("{")?;
        for (index, (key, value)) in map.iter(self.meter).enumerate() {
            self.push(if index == 0 { "" } else { ", " })?;
            self.value(&key, depth + 1)?;
            self.push(":")?;
            self.value(&value?, depth + 1)?;
        }
        self.push("}")
    }
}

fn unfit<T>(verb: char, value: &Value) -> Result<T, Error> {
    fail(format!("error during formatting: %{verb} cannot format {}", value.type_name()))
}

/// A number for readers of English: `1,234.50` for `f`, and a power of ten for `e`, which ignores
/// the precision.
fn double(number: f64, verb: char, precision: usize) -> String {
    let sign = if number < 0.0 { "-" } else { "" };
    if !number.is_finite() {
        return if number.is_nan() { "NaN".to_owned() } else { format!("{sign}\u{221e}") };
    }
    if verb == 'e' {
        let scientific = format!("{number:.DEFAULT_PRECISION$e}");
        let (digits, power) = scientific.split_once('e').unwrap_or_default();
        let (minus, power) = power.strip_prefix('-').map_or(("", power), |it| ("\u{207b}", it));
        let raise = |digit: u8| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(usize::from(digit - b'0'));
        let power: String = format!("{power:0>2}").bytes().filter_map(raise).collect();
        return format!("{digits}\u{d7}10{minus}{power}");
    }
    let mut digits = format!("{:.precision$}", number.abs());
    let mut end = digits.find('.').unwrap_or(digits.len());
    while end > 3 {
        end -= 3;
        digits.insert(end, ',');
    }
    format!("{sign}{digits}")
}
