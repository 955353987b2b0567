//! Optional values.

use jiff::civil::DateTime;

use super::{Function, cost, global, method};
use crate::error::{fail, no_overload};
use crate::meter::Meter;
use crate::value::{List, Outcome, Value};

const WRAP: &str = "A > optional(A)";
const END: &str = "list(A) > optional(A)";
const UNWRAP: &str = "list(optional(A)) > list(A)";

pub(super) const FUNCTIONS: &[Function] = &[
    global("optional.none", "> optional(A)", cost::one, |_, _| Ok(Value::Optional(None))),
    global("optional.of", WRAP, cost::one, |it, meter| Value::some(it[0].clone(), meter)),
    global("optional.ofNonZeroValue", WRAP, cost::one, |it, meter| match is_zero(&it[0]) {
        true => Ok(Value::Optional(None)),
        false => Value::some(it[0].clone(), meter),
    }),
    global("optional.unwrap", UNWRAP, cost::one, present_values),
    method("unwrapOpt", UNWRAP, cost::one, present_values),
    method("hasValue", "optional(A) > bool", cost::one, |it, _| match it {
        [Value::Optional(value)] => Ok(Value::Bool(value.is_some())),
        _ => no_overload(),
    }),
    method("value", "optional(A) > A", cost::one, |it, _| match it {
        [Value::Optional(Some(value))] => Ok(Value::clone(value)),
        [Value::Optional(None)] => fail("optional.none() dereference"),
        _ => no_overload(),
    }),
    method("first", END, cost::one, |it, meter| end(it, false, meter)),
    method("last", END, cost::one, |it, meter| end(it, true, meter)),
    // These two may skip their argument, so the evaluator runs them itself.
    method("or", "optional(A) optional(A) > optional(A)", cost::nothing, |_, _| no_overload()),
    method("orValue", "optional(A) A > A", cost::nothing, |_, _| no_overload()),
];

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Bool(false) | Value::Int(0) | Value::Uint(0) | Value::Duration(0) => {
            true
        }
        Value::Double(number) => *number == 0.0,
        Value::Timestamp(time) => *time == DateTime::constant(1, 1, 1, 0, 0, 0, 0),
        Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_) => value.size() == 0,
        _ => false,
    }
}

fn present_values<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let [Value::List(list)] = arguments else { return no_overload() };
    let values = list.iter(meter).filter_map(|item| match item {
        Ok(Value::Optional(value)) => value.as_deref().cloned().map(Ok),
        other => Some(other.and_then(|_| no_overload())),
    });
    List::collect(values, meter)
}

fn end<'a>(arguments: &[Value<'a>], is_last: bool, meter: &Meter) -> Outcome<'a> {
    let [Value::List(list)] = arguments else { return no_overload() };
    let item = list.get(if is_last { list.len().saturating_sub(1) } else { 0 }, meter);
    item.map_or(Ok(Value::Optional(None)), |item| Value::some(item?, meter))
}
