//! Changes values without regard to a schema: mixes, thins and damages them, and makes patches.

use serde_json::{Value, json};

use super::dice::Dice;

/// The JSON pointers of a value and of all its parts.
fn pointers(value: &Value) -> Vec<String> {
    let below =
        |step: String, part| pointers(part).into_iter().map(move |rest| format!("/{step}{rest}"));
    let mut all = vec![String::new()];
    for (name, part) in value.as_object().into_iter().flatten() {
        all.extend(below(name.replace('~', "~0").replace('/', "~1"), part));
    }
    for (index, part) in value.as_array().into_iter().flatten().enumerate() {
        all.extend(below(index.to_string(), part));
    }
    all
}

/// Any part of a value that passes the test, or else the value.
pub(super) fn any_part<'v>(
    dice: &mut Dice,
    value: &'v mut Value,
    test: fn(&Value) -> bool,
) -> &'v mut Value {
    let mut all = pointers(value);
    all.retain(|pointer| value.pointer(pointer).is_some_and(test));
    if all.is_empty() { value } else { value.pointer_mut(dice.pick::<String>(&all)).unwrap() }
}

/// Adds the members that a rule gives to any object in the value.
pub(super) fn add_members(dice: &mut Dice, value: &mut Value, rule: &str) {
    if let Value::Object(members) = any_part(dice, value, Value::is_object) {
        members.extend(dice.json(rule).as_object().unwrap().clone());
    }
}

/// Changes one part of a value.
pub(super) fn damage(dice: &mut Dice, value: &mut Value) {
    let other = any_part(dice, value, |_| true).clone();
    let choice = dice.below(100);
    if choice < 15 {
        return add_members(dice, value, "member");
    }
    let part = any_part(dice, value, |_| true);
    match (choice, part) {
        (..60, Value::Object(members)) if !members.is_empty() => {
            let name = members.keys().nth(dice.below(members.len())).unwrap().clone();
            members.remove(&name);
        }
        (..60, Value::Array(items)) if !items.is_empty() => items.push(dice.pick(items).clone()),
        (..60, part @ Value::String(_)) => *part = dice.json("text"),
        (..60, part @ Value::Number(_)) => *part = dice.json("number"),
        (60..70, part) => *part = Value::Null,
        (70..80, part) => *part = other,
        (96.., part) => *part = dice.json("giant"),
        (_, part) => *part = dice.json("any"),
    }
}

/// Changes, removes, repeats or cuts off some bytes.
pub(super) fn damage_bytes(dice: &mut Dice, bytes: &mut Vec<u8>) {
    let start = dice.below(bytes.len());
    let end = bytes.len().min(start + 1 + dice.below(8));
    match dice.below(5) {
        0 => bytes[start] ^= 1 << dice.below(8),
        1 => bytes[start] = *dice.pick(b"\0\xff\"\\{}[],: \n-0"),
        2 => drop(bytes.drain(start..end)),
        3 => drop(bytes.splice(end..end, bytes[start..end].to_vec())),
        _ => bytes.truncate(start),
    }
}

/// A value with most parts of `old`, and some of `new`.
pub(super) fn mixed(dice: &mut Dice, old: &Value, new: &Value) -> Value {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let mut members = old.clone();
            members.retain(|name, _| new.contains_key(name) || dice.chance(80));
            for (name, new) in new {
                let value = old.get(name).map_or_else(|| new.clone(), |old| mixed(dice, old, new));
                members.insert(name.clone(), value);
            }
            members.into()
        }
        (Value::Array(old), Value::Array(new)) if dice.chance(40) => {
            let mut items = Vec::from_iter(old.iter().zip(new).map(|(a, b)| mixed(dice, a, b)));
            items.extend(new.iter().skip(old.len()).cloned());
            if dice.chance(30) {
                items.reverse();
            }
            items.into()
        }
        _ => if dice.chance(70) { old } else { new }.clone(),
    }
}

/// Removes some members at each level, or makes them null.
pub(super) fn thin(dice: &mut Dice, value: &mut Value, null_percent: usize) {
    let Value::Object(members) = value else { return };
    members.retain(|_, _| dice.chance(80));
    for member in members.values_mut() {
        match dice.chance(null_percent) {
            true => *member = Value::Null,
            false => thin(dice, member, null_percent),
        }
    }
}

/// A JSON patch for `old`, with values of `new` where it has them.
pub(super) fn json_patch(dice: &mut Dice, old: &Value, new: &Value) -> Value {
    let all = pointers(old);
    let count = 1 + dice.below(2);
    let operation = |_| {
        let (path, from) = (dice.pick(&all), dice.pick(&all));
        let value = new.pointer(path).cloned().unwrap_or_else(|| dice.json("any"));
        let path = format!("{path}{}", dice.text("pointer_end"));
        json!({"op": dice.json("operation"), "path": path, "from": from, "value": value})
    };
    (0..count).map(operation).collect()
}
