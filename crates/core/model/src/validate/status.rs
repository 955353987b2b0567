//! Validates the quantities in the status of a built-in kind. Go's clients cannot decode a list
//! that has one invalid quantity, and the types here take any text for one.

use serde_json::Value;

use super::{ErrorList, FieldPath};
use crate::quantity;

/// The fields that are a quantity or a map of them, in whichever status they are.
const QUANTITIES: [&str; 13] = [
    "allocatable",
    "allocatedResources",
    "averageValue",
    "capacity",
    "consumedCapacity",
    "hard",
    "limits",
    "perContainer",
    "perPod",
    "quantity",
    "requests",
    "used",
    "value",
];
/// The fields below which these names mean something else.
const OTHERS: [&str; 3] = ["data", "parameters", "tolerations"];

pub(super) fn check_quantities(at: &FieldPath<'_>, part: &Value, errors: &mut ErrorList) {
    for (index, item) in part.as_array().into_iter().flatten().enumerate() {
        check_quantities(&at.index(index), item, errors);
    }
    for (name, member) in part.as_object().into_iter().flatten() {
        let at = at.child(name);
        match (QUANTITIES.contains(&name.as_str()), member) {
            (true, Value::String(text)) => check(&at, text, errors),
            (true, Value::Object(amounts)) => {
                let texts = amounts.iter().filter_map(|(key, one)| Some((key, one.as_str()?)));
                texts.for_each(|(key, text)| check(&at.key(key), text, errors));
            }
            _ if OTHERS.contains(&name.as_str()) => {}
            _ => check_quantities(&at, member, errors),
        }
    }
}

fn check(at: &FieldPath<'_>, text: &str, errors: &mut ErrorList) {
    if let Err(error) = quantity::nanos(text) {
        errors.invalid(at, text, &error.to_string());
    }
}
