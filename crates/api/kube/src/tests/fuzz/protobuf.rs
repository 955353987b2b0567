//! Encodes a built-in object as Go's clients send it. A value of a wrong type gets the wire type of
//! its own.

use std::sync::LazyLock;

use serde_json::Value;

use crate::openapi::{SCHEMAS, schema_name};

const NUMBERS: &str = include_str!("../../content/field_numbers.txt");
static DEFINITIONS: LazyLock<Value> = LazyLock::new(|| serde_json::from_str(SCHEMAS).unwrap());

pub(super) fn encode(api_version: &str, kind: &str, object: &Value) -> Vec<u8> {
    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
    let head = [bytes(1, api_version), bytes(2, kind)].concat();
    let raw = message(&schema_name(group, version, kind), object);
    [b"k8s\0".to_vec(), bytes(1, head), bytes(2, raw)].concat()
}

fn varint(number: u64) -> Vec<u8> {
    match number {
        ..0x80 => vec![number as u8],
        _ => [vec![number as u8 | 0x80], varint(number >> 7)].concat(),
    }
}

fn bytes(number: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [&varint(number << 3 | 2), &varint(content.len() as u64), content].concat()
}

fn message(name: &str, value: &Value) -> Vec<u8> {
    let plain = |number, value: &Value| field(number, &Value::Null, value);
    let (stem, short_name) = name.rsplit_once('.').unwrap();
    let schema = |number| bytes(number, message(&format!("{stem}.JSONSchemaProps"), value));
    match short_name {
        "Quantity" => return bytes(1, value.to_string().trim_matches('"')),
        "IntOrString" if value.is_string() => {
            return [plain(1, &1.into()), plain(3, value)].concat();
        }
        "IntOrString" => return plain(2, value),
        "Time" | "MicroTime" => return plain(1, &1_700_000_000.into()),
        "FieldsV1" | "JSON" | "RawExtension" => return bytes(1, value.to_string()),
        "JSONSchemaPropsOrBool" if value.is_boolean() => return plain(1, value),
        "JSONSchemaPropsOrBool" => return [plain(1, &true.into()), schema(2)].concat(),
        "JSONSchemaPropsOrArray" => return schema(1),
        _ => {}
    }
    let line = NUMBERS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let fields = line.unwrap_or_default().split(' ').filter_map(|field| field.split_once('='));
    let encoded = fields.filter_map(|(field_name, numbers)| {
        let mut numbers = numbers.rsplit('/').map(|number| number.parse().unwrap());
        let schema = &DEFINITIONS[name]["properties"][field_name];
        let inner = field(numbers.next()?, schema, value.get(field_name)?);
        Some(numbers.fold(inner, |inner, outer| bytes(outer, inner)))
    });
    encoded.flatten().collect()
}

fn field(number: u64, schema: &Value, value: &Value) -> Vec<u8> {
    let reference = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str());
    if let Some(name) = reference.and_then(|path| path.rsplit('/').next()) {
        return bytes(number, message(name, value));
    }
    match value {
        Value::Null => Vec::new(),
        Value::Bool(flag) => [varint(number << 3), varint(u64::from(*flag))].concat(),
        Value::Number(given) => match given.as_i64().filter(|_| schema["type"] != "number") {
            Some(integer) => [varint(number << 3), varint(integer.cast_unsigned())].concat(),
            None => {
                [varint(number << 3 | 1), given.as_f64().unwrap().to_le_bytes().into()].concat()
            }
        },
        Value::String(text) => bytes(number, text),
        Value::Array(items) => {
            items.iter().flat_map(|item| field(number, &schema["items"], item)).collect()
        }
        Value::Object(members) => {
            let entry = |(key, value): (&String, &Value)| {
                let value = field(2, &schema["additionalProperties"], value);
                bytes(number, [bytes(1, key), value].concat())
            };
            members.iter().flat_map(entry).collect()
        }
    }
}
