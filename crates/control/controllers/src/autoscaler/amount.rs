//! Amounts, which are in thousandths of their unit.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pontoon_model::quantity;

/// The limit of an amount, which keeps products from overflowing.
pub(super) const AMOUNT_MAX: i128 = 1 << 60;

/// The amount of a valid quantity.
pub(super) fn thousandths(amount: &Quantity) -> i128 {
    thousandths_of(&amount.0).unwrap_or(0)
}

/// The amount of a text; 0 if it is negative, and `None` if it is not a quantity.
pub(super) fn thousandths_of(text: &str) -> Option<i128> {
    let nanos = quantity::nanos(text).ok()?;
    Some(divide_up(nanos.clamp(0, AMOUNT_MAX * 1_000_000), 1_000_000))
}

pub(super) fn to_quantity(amount: i128) -> Quantity {
    Quantity(quantity::format_millis(i64::try_from(amount).unwrap_or(i64::MAX)))
}

pub(super) fn divide_up(dividend: i128, divisor: i128) -> i128 {
    (dividend + divisor - 1) / divisor
}
