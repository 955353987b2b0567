//! Validates the quantities in the status of a built-in kind. Go's clients cannot decode a list
//! that has one invalid quantity, and the types here take any text for one.

use serde_json::Value;

use super::{ErrorList, FieldError, FieldPath};
use crate::quantity;
use crate::times::USER_FIELDS;

/// The fields that are a quantity or a map of them, in whichever status they are.
const QUANTITIES: [&str; 14] = [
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
    "resources",
    "used",
    "value",
];

/// The invalid quantities in a status, unless they are just those that are stored.
pub(super) fn new_errors(new: &Value, old: &Value) -> Vec<FieldError> {
    let errors_of = |object: &Value| {
        let mut errors = ErrorList::default();
        check_quantities(&FieldPath::root("status"), &object["status"], &mut errors);
        errors.list
    };
    let mut errors = errors_of(new);
    if !errors.is_empty() && errors == errors_of(old) {
        errors.clear();
    }
    errors
}

fn check_quantities(at: &FieldPath<'_>, part: &Value, errors: &mut ErrorList) {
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
                // `resources` is a map in one place, and has `limits` and `requests` in others.
                if name == "resources" {
                    check_quantities(&at, member, errors);
                }
            }
            _ if name == "tolerations" || USER_FIELDS.contains(&name.as_str()) => {}
            _ => check_quantities(&at, member, errors),
        }
    }
}

fn check(at: &FieldPath<'_>, text: &str, errors: &mut ErrorList) {
    if let Err(error) = quantity::nanos(text) {
        errors.invalid(at, text, &error.to_string());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::new_errors;

    #[test]
    fn only_new_invalid_quantities_are_errors() {
        for (status, errors) in [
            (json!({"claims": [{"resources": {"cpu": "two"}}]}), 1),
            (json!({"containerStatuses": [{"resources": {"limits": {"cpu": "two"}}}]}), 1),
            (json!({"metric": {"selector": {"matchLabels": {"capacity": "spot"}}}}), 0),
            (json!({"disruptedPods": {"limits": "2026-01-02T03:04:05Z"}}), 0),
            (json!({"attachmentMetadata": {"value": "x"}}), 0),
        ] {
            let object = json!({"status": status});
            assert_eq!(new_errors(&object, &Value::Null).len(), errors, "{status}");
            assert_eq!(new_errors(&object, &object), []);
        }
    }
}
