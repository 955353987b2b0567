//! The constraints on numbers.

use std::cmp::Ordering;

use serde_json::Number;

use crate::causes::Shown;
use crate::schema::{Bound, Constraints, Width};

/// The type and format, if the number does not fit them. A Go client could not decode it.
pub(super) fn exceeded_format(constraints: &Constraints, number: &Number) -> Option<&'static str> {
    match constraints.width? {
        Width::Int32 => {
            i32::try_from(number.as_i64()?).is_err().then_some("integer with format int32")
        }
        Width::Float => {
            (number.as_f64()? as f32).is_infinite().then_some("number with format float")
        }
    }
}

/// Says for each constraint that the number breaks what it should be.
pub(super) fn faults(constraints: &Constraints, number: &Number) -> Vec<String> {
    let mut faults = Vec::new();
    if let Some(factor) = constraints.multiple_of.filter(|factor| !is_multiple(number, *factor)) {
        faults.push(format!("should be a multiple of {}", factor.show()));
    }
    let bounds = [
        (constraints.minimum, Ordering::Less, "greater"),
        (constraints.maximum, Ordering::Greater, "less"),
    ];
    for (bound, beyond, should_be) in bounds {
        let Some(Bound { value, is_exclusive }) = bound else { continue };
        // Like kube-apiserver, this compares an integer with the whole part of the bound.
        let order = match number.as_i64() {
            Some(integer) => integer.cmp(&(value as i64)),
            None => number.as_f64().unwrap_or_default().total_cmp(&value),
        };
        if order == beyond || (is_exclusive && order == Ordering::Equal) {
            let or_equal = if is_exclusive { "" } else { " or equal to" };
            let bound = if number.is_i64() { (value as i64).show() } else { value.show() };
            faults.push(format!("should be {should_be} than{or_equal} {bound}"));
        }
    }
    faults
}

fn is_multiple(number: &Number, factor: f64) -> bool {
    /// What rounding may add to a quotient, as a part of it.
    const TOLERANCE: f64 = 1e-9;
    if factor <= 0.0 {
        return false;
    }
    if let Some(integer) = number.as_i64().filter(|_| factor.fract() == 0.0) {
        return integer % (factor as i64) == 0;
    }
    let quotient = number.as_f64().unwrap_or_default() / factor;
    (quotient - quotient.round()).abs() <= TOLERANCE * quotient.abs()
}
