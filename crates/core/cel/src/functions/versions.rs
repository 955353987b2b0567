//! Semantic versions. They are compared with the methods of quantities.

use semver::{BuildMetadata, Version};

use super::{Function, cost, global, method, parsed_text};
use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::value::{Opaque, Outcome, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    global("semver", "string > semver; string bool > semver", cost::pass, |it, meter| match parse(
        it, meter,
    )? {
        Ok(version) => Opaque::Semver(version).into_value(meter),
        Err(error) => fail(format!("invalid semantic version: {error}")),
    }),
    global("isSemver", "string > bool; string bool > bool", cost::pass, |it, meter| {
        Ok(Value::Bool(parse(it, meter)?.is_ok()))
    }),
    method("major", "semver > int", cost::one, |it, _| part(it, |version| version.major)),
    method("minor", "semver > int", cost::one, |it, _| part(it, |version| version.minor)),
    method("patch", "semver > int", cost::one, |it, _| part(it, |version| version.patch)),
];

fn parse(arguments: &[Value<'_>], meter: &Meter) -> Result<Result<Version, semver::Error>, Error> {
    let text = parsed_text(arguments, 0, meter)?;
    let version = match arguments.get(1) {
        None | Some(Value::Bool(false)) => Version::parse(text),
        Some(Value::Bool(true)) => Version::parse(&normalize(text)),
        Some(_) => return no_overload(),
    };
    Ok(version.map(|version| Version { build: BuildMetadata::EMPTY, ..version }))
}

/// Drops a `v` and leading zeros, and adds missing numbers: `v01.2` becomes `1.2.0`.
fn normalize(text: &str) -> String {
    let mut parts = text.strip_prefix('v').unwrap_or(text).splitn(3, '.');
    let numbers = [(); 3].map(|()| {
        let mut part = parts.next().unwrap_or("0");
        while let [b'0', b'0'..=b'9', ..] = part.as_bytes() {
            part = &part[1..];
        }
        part
    });
    numbers.join(".")
}

fn part<'a>(arguments: &[Value<'a>], select: fn(&Version) -> u64) -> Outcome<'a> {
    match arguments[0].as_opaque() {
        Some(Opaque::Semver(version)) => Ok(Value::Int(select(version).cast_signed())),
        _ => no_overload(),
    }
}
