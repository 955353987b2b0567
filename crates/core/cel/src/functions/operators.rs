//! The operators, and `size`.

use std::cmp::Ordering;

use jiff::SignedDuration;
use jiff::civil::DateTime;

use super::{Function, cost, global, method};
use crate::compare::{concatenate, contains, equal, order};
use crate::error::{Error, fail, no_overload};
use crate::meter::Meter;
use crate::time::shift;
use crate::value::{Outcome, Value};

const ORDER: &str = "O O > bool; int uint > bool; int double > bool; uint int > bool; \
    uint double > bool; double int > bool; double uint > bool";
const SUM: &str = "N N > N; string string > string; bytes bytes > bytes; \
    list(A) list(A) > list(A); timestamp duration > timestamp; duration timestamp > timestamp";
const DIFFERENCE: &str = "N N > N; timestamp timestamp > duration; timestamp duration > timestamp";
const PRODUCT: &str = "int int > int; uint uint > uint; double double > double";
const SIZE: &str = "string > int; bytes > int; list(A) > int; map(A,B) > int";

pub(super) const FUNCTIONS: &[Function] = &[
    global("_==_", "A A > bool", cost::comparison, |it, meter| is_equal(it, true, meter)),
    global("_!=_", "A A > bool", cost::comparison, |it, meter| is_equal(it, false, meter)),
    global("_<_", ORDER, cost::comparison, |it, _| is_in_order(it, Ordering::is_lt)),
    global("_<=_", ORDER, cost::comparison, |it, _| is_in_order(it, Ordering::is_le)),
    global("_>_", ORDER, cost::comparison, |it, _| is_in_order(it, Ordering::is_gt)),
    global("_>=_", ORDER, cost::comparison, |it, _| is_in_order(it, Ordering::is_ge)),
    global("@in", "A list(A) > bool; A map(A,B) > bool", membership_cost, is_member),
    global("_+_", SUM, sum_cost, add),
    global("_-_", DIFFERENCE, cost::one, subtract),
    global("_*_", PRODUCT, cost::one, multiply),
    global("_/_", PRODUCT, cost::one, divide),
    global("_%_", "int int > int; uint uint > uint", cost::one, remainder),
    global("-_", "int > int; double > double", cost::one, |it, _| match it {
        [Value::Int(value)] => int(value.checked_neg()),
        [Value::Double(value)] => Ok(Value::Double(-value)),
        _ => no_overload(),
    }),
    global("!_", "bool > bool", cost::one, |it, _| match it {
        [Value::Bool(value)] => Ok(Value::Bool(!value)),
        _ => no_overload(),
    }),
    global("size", SIZE, cost::one, size),
    method("size", SIZE, cost::one, size),
];

fn int<'a>(value: Option<i64>) -> Outcome<'a> {
    value.map(Value::Int).ok_or_else(|| Error::new("integer overflow"))
}

fn uint<'a>(value: Option<u64>) -> Outcome<'a> {
    value.map(Value::Uint).ok_or_else(|| Error::new("unsigned integer overflow"))
}

fn duration<'a>(nanos: Option<i64>) -> Outcome<'a> {
    nanos.map(Value::Duration).ok_or_else(|| Error::new("integer overflow"))
}

pub(super) fn timestamp<'a>(time: DateTime, later_by: SignedDuration) -> Outcome<'a> {
    shift(time, later_by).map(Value::Timestamp).ok_or_else(|| Error::new("timestamp overflow"))
}

fn is_equal<'a>(arguments: &[Value<'a>], expected: bool, meter: &Meter) -> Outcome<'a> {
    let [a, b] = arguments else { return no_overload() };
    Ok(Value::Bool(equal(a, b, meter)? == expected))
}

fn is_in_order<'a>(arguments: &[Value<'a>], holds: fn(Ordering) -> bool) -> Outcome<'a> {
    let [a, b] = arguments else { return no_overload() };
    Ok(Value::Bool(holds(order(a, b)?)))
}

fn membership_cost(arguments: &[Value<'_>]) -> usize {
    if let [_, Value::List(list)] = arguments { list.len() } else { 1 }
}

fn is_member<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    match arguments {
        [value, Value::List(list)] => contains(list, value, meter).map(Value::Bool),
        [key, Value::Map(map)] => Ok(Value::Bool(map.get(key, meter)?.is_some())),
        _ => no_overload(),
    }
}

fn sum_cost(arguments: &[Value<'_>]) -> usize {
    match arguments {
        [a @ (Value::String(_) | Value::Bytes(_)), b] => cost::of_characters(a.size() + b.size()),
        _ => 1,
    }
}

pub(super) fn add<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    match arguments {
        [Value::Int(a), Value::Int(b)] => int(a.checked_add(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_add(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a + b)),
        [Value::Duration(a), Value::Duration(b)] => duration(a.checked_add(*b)),
        [Value::Timestamp(time), Value::Duration(nanos)]
        | [Value::Duration(nanos), Value::Timestamp(time)] => {
            timestamp(*time, SignedDuration::from_nanos(*nanos))
        }
        [Value::String(a), Value::String(b)] => {
            meter.allocate(a.len() + b.len()).map(|()| Value::string([&**a, &**b].concat()))
        }
        [Value::Bytes(a), Value::Bytes(b)] => {
            meter.allocate(a.len() + b.len()).map(|()| Value::Bytes([&**a, &**b].concat().into()))
        }
        [Value::List(a), Value::List(b)] => concatenate(a, b, meter),
        _ => no_overload(),
    }
}

fn subtract<'a>(arguments: &[Value<'a>], _: &Meter) -> Outcome<'a> {
    match arguments {
        [Value::Int(a), Value::Int(b)] => int(a.checked_sub(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_sub(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a - b)),
        [Value::Duration(a), Value::Duration(b)] => duration(a.checked_sub(*b)),
        [Value::Timestamp(a), Value::Timestamp(b)] => {
            duration(a.duration_since(*b).as_nanos().try_into().ok())
        }
        [Value::Timestamp(time), Value::Duration(nanos)] => {
            timestamp(*time, -SignedDuration::from_nanos(*nanos))
        }
        _ => no_overload(),
    }
}

fn multiply<'a>(arguments: &[Value<'a>], _: &Meter) -> Outcome<'a> {
    match arguments {
        [Value::Int(a), Value::Int(b)] => int(a.checked_mul(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_mul(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a * b)),
        _ => no_overload(),
    }
}

fn divide<'a>(arguments: &[Value<'a>], _: &Meter) -> Outcome<'a> {
    match arguments {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            fail("division by zero")
        }
        [Value::Int(a), Value::Int(b)] => int(a.checked_div(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_div(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a / b)),
        _ => no_overload(),
    }
}

fn remainder<'a>(arguments: &[Value<'a>], _: &Meter) -> Outcome<'a> {
    match arguments {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            fail("modulus by zero")
        }
        [Value::Int(a), Value::Int(b)] => int(a.checked_rem(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_rem(*b)),
        _ => no_overload(),
    }
}

fn size<'a>(arguments: &[Value<'a>], _: &Meter) -> Outcome<'a> {
    match arguments {
        [sized @ (Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_))] => {
            Ok(Value::count(sized.size()))
        }
        _ => no_overload(),
    }
}
