//! The functions that are named after a type, and convert to it.

use std::str::FromStr;

use jiff::SignedDuration;
use pontoon_go_compat::float;

use super::operators::timestamp;
use super::{Function, copied, cost, global, parsed_text};
use crate::compare::as_double;
use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::time::{self, EPOCH};
use crate::value::{Opaque, Outcome, Value};

const TO_INT: &str = "N > int; string > int; timestamp > int";
const TO_UINT: &str = "int > uint; uint > uint; double > uint; string > uint";
const TO_DOUBLE: &str = "int > double; uint > double; double > double; string > double";
/// Kubernetes accepts an `int`, too, and then fails to convert it.
const TO_DURATION: &str = "duration > duration; string > duration; int > duration";
const TO_TIMESTAMP: &str = "timestamp > timestamp; string > timestamp; int > timestamp";
/// 2 to the 63rd.
const INT_LIMIT: f64 = -(i64::MIN as f64);

pub(super) const FUNCTIONS: &[Function] = &[
    global("bool", "bool > bool; string > bool", cost::one, to_bool),
    global("bytes", "bytes > bytes; string > bytes", bytes_cost, to_bytes),
    global("double", TO_DOUBLE, cost::one, to_double),
    global("duration", TO_DURATION, cost::one, to_duration),
    global("dyn", "A > dyn", cost::one, |it, _| Ok(it[0].clone())),
    global("int", TO_INT, cost::one, to_int),
    global("string", "O > string; ip > string; cidr > string", string_cost, to_string),
    global("timestamp", TO_TIMESTAMP, cost::one, to_timestamp),
    global("type", "A > type", cost::one, |it, _| Ok(Value::Type(it[0].type_name()))),
    global("uint", TO_UINT, cost::one, to_uint),
];

fn unconvertible(target: &str) -> Error {
    Error::new(format!("type conversion error from 'string' to '{target}'"))
}

fn parse<T: FromStr>(arguments: &[Value<'_>], target: &str, meter: &Meter) -> Result<T, Error> {
    parsed_text(arguments, 0, meter)?.parse().map_err(|_| unconvertible(target))
}

fn to_bool<'a>(arguments: &[Value<'a>], _: &Meter) -> Outcome<'a> {
    match arguments {
        [Value::Bool(value)] => Ok(Value::Bool(*value)),
        [Value::String(text)] => match &**text {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(Value::Bool(false)),
            _ => Err(unconvertible("bool")),
        },
        _ => no_overload(),
    }
}

fn bytes_cost(arguments: &[Value<'_>]) -> usize {
    if let [Value::String(_)] = arguments { cost::pass(arguments) } else { 1 }
}

fn to_bytes<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    match arguments {
        [bytes @ Value::Bytes(_)] => Ok(bytes.clone()),
        _ => Ok(Value::Bytes(parsed_text(arguments, 0, meter)?.as_bytes().into())),
    }
}

fn to_double<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    if let Some(number) = as_double(&arguments[0]) {
        return Ok(Value::Double(number));
    }
    let number: f64 = parse(arguments, "double", meter)?;
    // Too many digits are an error, and not infinity.
    let has_digits =
        arguments[0].as_str().is_some_and(|it| it.contains(|c: char| c.is_ascii_digit()));
    if number.is_infinite() && has_digits {
        return Err(unconvertible("double"));
    }
    Ok(Value::Double(number))
}

fn to_int<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let int = match arguments {
        [Value::Int(value) | Value::Duration(value)] => Some(*value),
        [Value::Uint(value)] => i64::try_from(*value).ok(),
        [Value::Double(value)] => (value.abs() < INT_LIMIT).then_some(*value as i64),
        [Value::Timestamp(time)] => {
            let since = time.duration_since(EPOCH);
            Some(since.as_secs() - i64::from(since.subsec_nanos() < 0))
        }
        _ => Some(parse(arguments, "int", meter)?),
    };
    int.map_or_else(|| fail("integer overflow"), |int| Ok(Value::Int(int)))
}

fn to_uint<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let uint = match arguments {
        [Value::Uint(value)] => Some(*value),
        [Value::Int(value)] => u64::try_from(*value).ok(),
        [Value::Double(value)] => (0.0..2.0 * INT_LIMIT).contains(value).then_some(*value as u64),
        [Value::String(text)] if text.starts_with('+') => return Err(unconvertible("uint")),
        _ => Some(parse(arguments, "uint", meter)?),
    };
    uint.map_or_else(|| fail("unsigned integer overflow"), |uint| Ok(Value::Uint(uint)))
}

fn to_duration<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    match arguments {
        [Value::Duration(nanos)] => Ok(Value::Duration(*nanos)),
        _ => time::parse_duration(parsed_text(arguments, 0, meter)?)
            .map(Value::Duration)
            .ok_or_else(|| unconvertible("google.protobuf.Duration")),
    }
}

fn to_timestamp<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    match arguments {
        [Value::Timestamp(time)] => Ok(Value::Timestamp(*time)),
        [Value::Int(seconds)] => {
            // Far outside the years 1 to 9999, and far from an overflow.
            let seconds = (*seconds).clamp(-(1 << 40), 1 << 40);
            timestamp(EPOCH, SignedDuration::from_secs(seconds))
        }
        _ => time::parse_timestamp(parsed_text(arguments, 0, meter)?)
            .map(Value::Timestamp)
            .ok_or_else(|| unconvertible("google.protobuf.Timestamp")),
    }
}

fn string_cost(arguments: &[Value<'_>]) -> usize {
    if let [Value::Bytes(_)] = arguments { cost::pass(arguments) } else { 1 }
}

pub(super) fn to_string<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let text = match &arguments[0] {
        string @ Value::String(_) => return Ok(string.clone()),
        Value::Bytes(bytes) => {
            let invalid = |_| Error::new("invalid UTF-8 in bytes, cannot convert to string");
            return copied(str::from_utf8(bytes).map_err(invalid)?, meter);
        }
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Uint(value) => value.to_string(),
        Value::Double(value) => float::format(*value),
        Value::Timestamp(time) => time::format_timestamp(*time),
        Value::Duration(nanos) => time::format_duration(*nanos),
        other => match other.as_opaque() {
            Some(Opaque::Ip(address)) => address.to_string(),
            Some(Opaque::Cidr(network)) => network.to_string(),
            _ => return no_overload(),
        },
    };
    copied(&text, meter)
}
