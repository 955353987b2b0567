//! Quantities such as `500m` and `2Gi`, and the comparisons that they share with versions.

use std::cmp::Ordering;

use pontoon_model::quantity;

use super::{Function, cost, global, method, parsed_text};
use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::value::{Opaque, Outcome, Value};

const BILLION: i128 = 1_000_000_000;
const TEST: &str = "quantity quantity > bool; semver semver > bool";
const SUM: &str = "quantity quantity > quantity; quantity int > quantity";

pub(super) const FUNCTIONS: &[Function] = &[
    global("quantity", "string > quantity", cost::pass, |it, meter| {
        match quantity::nanos(parsed_text(it, 0, meter)?) {
            Ok(nanos) => Opaque::Quantity(nanos).into_value(meter),
            Err(_) => fail(
                "quantities must match the regular expression \
                 '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
            ),
        }
    }),
    global("isQuantity", "string > bool", cost::pass, |it, meter| {
        Ok(Value::Bool(quantity::nanos(parsed_text(it, 0, meter)?).is_ok()))
    }),
    global("sign", "quantity > int", cost::one, sign),
    method("sign", "quantity > int", cost::one, sign),
    method("asApproximateFloat", "quantity > double", cost::one, |it, _| {
        Ok(Value::Double(nanos(&it[0])? as f64 / 1e9))
    }),
    method("isInteger", "quantity > bool", cost::one, |it, _| {
        Ok(Value::Bool(integer(nanos(&it[0])?).is_some()))
    }),
    method("asInteger", "quantity > int", cost::one, |it, _| match integer(nanos(&it[0])?) {
        Some(integer) => Ok(Value::Int(integer)),
        None => fail("cannot convert value to integer"),
    }),
    method("add", SUM, cost::one, |it, meter| combine(it, i128::saturating_add, meter)),
    method("sub", SUM, cost::one, |it, meter| combine(it, i128::saturating_sub, meter)),
    method("isGreaterThan", TEST, cost::one, |it, _| Ok(Value::Bool(order(it)?.is_gt()))),
    method("isLessThan", TEST, cost::one, |it, _| Ok(Value::Bool(order(it)?.is_lt()))),
    method("compareTo", "quantity quantity > int; semver semver > int", cost::one, |it, _| {
        Ok(Value::Int(order(it)? as i64))
    }),
];

fn nanos(value: &Value<'_>) -> Result<i128, Error> {
    if let Some(Opaque::Quantity(nanos)) = value.as_opaque() { Ok(*nanos) } else { no_overload() }
}

fn integer(nanos: i128) -> Option<i64> {
    i64::try_from(nanos / BILLION).ok().filter(|_| nanos % BILLION == 0)
}

fn sign<'a>(arguments: &[Value<'a>], _: &Meter) -> Outcome<'a> {
    Ok(Value::Int(nanos(&arguments[0])?.signum() as i64))
}

fn combine<'a>(arguments: &[Value<'a>], by: fn(i128, i128) -> i128, meter: &Meter) -> Outcome<'a> {
    let other = match &arguments[1] {
        Value::Int(units) => i128::from(*units) * BILLION,
        other => nanos(other)?,
    };
    Opaque::Quantity(by(nanos(&arguments[0])?, other)).into_value(meter)
}

fn order(arguments: &[Value<'_>]) -> Result<Ordering, Error> {
    match (arguments[0].as_opaque(), arguments[1].as_opaque()) {
        (Some(Opaque::Quantity(a)), Some(Opaque::Quantity(b))) => Ok(a.cmp(b)),
        (Some(Opaque::Semver(a)), Some(Opaque::Semver(b))) => Ok(a.cmp(b)),
        _ => no_overload(),
    }
}
