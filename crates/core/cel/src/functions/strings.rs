//! Strings: the standard methods, and version 2 of the extension. Positions count characters.

use super::{Function, cost, global, method, optional_int, parsed_text, printf, text};
use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::value::{List, Outcome, Text, Value};

const TEST: &str = "string string > bool";
const CHANGE: &str = "string > string";
const REPLACE: &str = "string string string > string; string string string int > string";
const SPLIT: &str = "string string > list(string); string string int > list(string)";
const SUBSTRING: &str = "string int > string; string int int > string";

pub(super) const FUNCTIONS: &[Function] = &[
    method("contains", TEST, contains_cost, |it, _| test(it, |a, b| a.contains(b))),
    method("startsWith", TEST, cost::pass, |it, _| test(it, |a, b| a.starts_with(b))),
    method("endsWith", TEST, cost::pass, |it, _| test(it, |a, b| a.ends_with(b))),
    method("charAt", "string int > string", cost::one, character_at),
    method("format", "string list(dyn) > string", cost::pass, printf::format),
    method("join", "list(string) > string; list(string) string > string", cost::nothing, join),
    method("lowerAscii", CHANGE, cost::pass, |it, meter| {
        change(it, meter, str::to_ascii_lowercase)
    }),
    method("upperAscii", CHANGE, cost::pass, |it, meter| {
        change(it, meter, str::to_ascii_uppercase)
    }),
    method("replace", REPLACE, cost::two_passes, replace),
    method("split", SPLIT, cost::two_passes, split),
    method("substring", SUBSTRING, cost::pass, substring),
    method("trim", CHANGE, cost::pass, |it, meter| {
        let whole = receiver(it)?;
        whole.part(whole.trim(), meter)
    }),
    global("strings.quote", CHANGE, cost::pass, |it, meter| change(it, meter, quote)),
    global("jsonpatch.escapeKey", CHANGE, cost::pass, |it, meter| {
        change(it, meter, |key| key.replace('~', "~0").replace('/', "~1"))
    }),
];

pub(super) fn receiver<'v, 'a>(arguments: &'v [Value<'a>]) -> Result<&'v Text<'a>, Error> {
    if let [Value::String(text), ..] = arguments { Ok(text) } else { no_overload() }
}

fn contains_cost(arguments: &[Value<'_>]) -> usize {
    cost::pass(arguments).saturating_mul(cost::of_characters(cost::size(arguments, 1)))
}

fn test<'a>(arguments: &[Value<'a>], holds: fn(&str, &str) -> bool) -> Outcome<'a> {
    Ok(Value::Bool(holds(text(arguments, 0)?, text(arguments, 1)?)))
}

/// Applies a function that at most doubles the length.
fn change<'a>(arguments: &[Value<'a>], meter: &Meter, apply: fn(&str) -> String) -> Outcome<'a> {
    let text = parsed_text(arguments, 0, meter)?;
    meter.allocate(text.len()).map(|()| Value::string(apply(text)))
}

pub(super) fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match "\x07\x08\x0c\n\r\t\x0b\\\"".find(character) {
            Some(index) => quoted.extend(['\\', b"abfnrtv\\\""[index].into()]),
            None => quoted.push(character),
        }
    }
    quoted + "\""
}

fn out_of_range<T>(position: i64) -> Result<T, Error> {
    fail(format!("index out of range: {position}"))
}

/// The byte at which a character starts, or the text ends.
fn byte_of(text: &str, position: i64) -> Option<usize> {
    let position = usize::try_from(position).ok()?;
    if text.is_ascii() {
        return (position <= text.len()).then_some(position);
    }
    text.char_indices().map(|(byte, _)| byte).chain([text.len()]).nth(position)
}

fn character_at<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let [Value::String(whole), Value::Int(position)] = arguments else { return no_overload() };
    let Some(start) = byte_of(whole, *position) else { return out_of_range(*position) };
    let length = whole[start..].chars().next().map_or(0, char::len_utf8);
    whole.part(&whole[start..start + length], meter)
}

fn substring<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let [Value::String(whole), Value::Int(start), ..] = arguments else { return no_overload() };
    let end = optional_int(arguments, 2)?;
    if let Some(end) = end.filter(|end| end < start) {
        return fail(format!("invalid substring range. start: {start}, end: {end}"));
    }
    let byte = |position| byte_of(whole, position).map_or_else(|| out_of_range(position), Ok);
    whole.part(&whole[byte(*start)?..end.map_or(Ok(whole.len()), byte)?], meter)
}

/// `indexOf` or `lastIndexOf`, with or without the position at which the search begins.
pub(super) fn position<'a>(arguments: &[Value<'a>], is_last: bool, meter: &Meter) -> Outcome<'a> {
    let (whole, part) = (text(arguments, 0)?, text(arguments, 1)?);
    meter.charge(whole.len() / 10)?;
    let found = match optional_int(arguments, 2)? {
        None if is_last => whole.rfind(part),
        None => whole.find(part),
        Some(from) if part.is_empty() => return Ok(Value::Int(from)),
        Some(from) if from < 0 => return out_of_range(from),
        Some(from) => {
            byte_of(whole, from).filter(|from| *from < whole.len()).and_then(|from| match is_last {
                true => whole[..whole.floor_char_boundary(from + part.len())].rfind(part),
                false => whole[from..].find(part).map(|found| from + found),
            })
        }
    };
    Ok(found.map_or(Value::Int(-1), |byte| Value::count(whole[..byte].chars().count())))
}

/// The argument that limits a count. A negative one doesn't.
pub(super) fn limit(arguments: &[Value<'_>], position: usize) -> Result<usize, Error> {
    Ok(optional_int(arguments, position)?.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX))
}

fn replace<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let whole = parsed_text(arguments, 0, meter)?;
    let (old, new) = (text(arguments, 1)?, text(arguments, 2)?);
    let count = whole.matches(old).take(limit(arguments, 3)?).count();
    meter.allocate(count.saturating_mul(new.len() + 4))?;
    Ok(Value::string(whole.replacen(old, new, count)))
}

fn split<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let (whole, separator, limit) =
        (receiver(arguments)?, text(arguments, 1)?, limit(arguments, 2)?);
    if !separator.is_empty() {
        return List::collect(
            whole.splitn(limit, separator).map(|it| whole.part(it, meter)),
            meter,
        );
    }
    let parts = whole.char_indices().take(limit).enumerate().map(|(index, (start, character))| {
        let end = if index + 1 == limit { whole.len() } else { start + character.len_utf8() };
        whole.part(&whole[start..end], meter)
    });
    List::collect(parts, meter)
}

fn join<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let (list, separator) = match arguments {
        [Value::List(list)] => (list, ""),
        [Value::List(list), Value::String(separator)] => (list, &**separator),
        _ => return no_overload(),
    };
    let mut joined = String::new();
    for (index, item) in list.iter(meter).enumerate() {
        let item = item?;
        let Some(item) = item.as_str() else {
            return fail(format!("join: invalid input: {}", item.type_name()));
        };
        meter.allocate(separator.len() + item.len())?;
        joined.extend([if index == 0 { "" } else { separator }, item]);
    }
    meter.charge(cost::of_characters(2 * joined.chars().count()))?;
    Ok(Value::string(joined))
}
