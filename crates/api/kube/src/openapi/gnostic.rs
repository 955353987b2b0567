//! Encodes OpenAPI v2 as protobuf, in the messages of gnostic's package `openapi.v2`. Go's
//! discovery client reads nothing else. Each function names its message.

use std::fmt::Write;

use serde_json::Value;

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;

/// An encoded message.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push((number & 0x7f) as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    fn integer(&mut self, field: u64, number: u64) {
        self.varint(field << 3 | VARINT);
        self.varint(number);
    }

    fn bytes(&mut self, field: u64, content: &[u8]) {
        self.varint(field << 3 | LENGTH_DELIMITED);
        self.varint(content.len() as u64);
        self.0.extend_from_slice(content);
    }

    fn message(&mut self, field: u64, message: &Message) {
        self.bytes(field, &message.0);
    }

    /// Adds a string, a boolean or an integer, or each item of a list of them.
    fn plain(&mut self, field: u64, value: &Value) {
        match value {
            Value::String(text) => self.bytes(field, text.as_bytes()),
            Value::Bool(flag) => self.integer(field, u64::from(*flag)),
            Value::Number(number) => {
                self.integer(field, number.as_i64().unwrap_or_default().cast_unsigned());
            }
            Value::Array(items) => items.iter().for_each(|item| self.plain(field, item)),
            Value::Null | Value::Object(_) => {}
        }
    }

    fn double(&mut self, field: u64, value: &Value) {
        self.varint(field << 3 | FIXED_64);
        self.0.extend_from_slice(&value.as_f64().unwrap_or_default().to_le_bytes());
    }

    /// Adds an entry of a map, such as a `NamedSchema`.
    fn named(&mut self, field: u64, name: &str, value: &Message) {
        let mut entry = Message::default();
        entry.bytes(1, name.as_bytes());
        entry.message(2, value);
        self.message(field, &entry);
    }

    /// A message with these plain members of an object.
    fn of(object: &Value, fields: &[(&str, u64)]) -> Message {
        let mut message = Message::default();
        for (name, field) in fields {
            message.plain(*field, &object[name]);
        }
        message
    }

    /// The message that has this one as its only field.
    fn inside(&self, field: u64) -> Message {
        let mut outer = Message::default();
        outer.message(field, self);
        outer
    }
}

/// `Document`, with these paths and definitions.
pub(super) fn document(
    info: &Value,
    paths: impl Iterator<Item = (String, Value)>,
    definitions: impl Iterator<Item = (String, Value)>,
) -> Vec<u8> {
    let (mut of_paths, mut of_definitions) = (Message::default(), Message::default());
    paths.for_each(|(path, item)| of_paths.named(2, &path, &path_item(&item)));
    definitions.for_each(|(name, value)| of_definitions.named(1, &name, &schema(&value)));
    let mut document = Message::default();
    document.bytes(1, b"2.0");
    document.message(2, &Message::of(info, &[("title", 1), ("version", 2)]));
    document.message(8, &of_paths);
    document.message(9, &of_definitions);
    document.0
}

/// `PathItem`.
fn path_item(item: &Value) -> Message {
    let mut message = Message::default();
    for (method, field) in [("get", 2), ("put", 3), ("post", 4), ("delete", 5), ("patch", 8)] {
        if let Some(value) = item.get(method) {
            message.message(field, &operation(value));
        }
    }
    message
}

/// `Operation`.
fn operation(value: &Value) -> Message {
    let mut message = Message::of(value, &[("operationId", 5), ("consumes", 7)]);
    for one in items(&value["parameters"]) {
        message.message(8, &parameter(one));
    }
    let mut responses = Message::default();
    for (code, response) in members(&value["responses"]) {
        responses.named(1, code, &Message::of(response, &[("description", 1)]).inside(1));
    }
    message.message(9, &responses);
    for (name, extension) in members(value).filter(|(name, _)| name.starts_with("x-")) {
        message.named(13, name, &any(extension));
    }
    message
}

/// `ParametersItem`, in which is a `Parameter`, in which is a `NonBodyParameter`.
fn parameter(value: &Value) -> Message {
    let (place, type_field, unique_field) =
        if value["in"] == "path" { (4, 5, 19) } else { (3, 6, 20) };
    let fields = [
        ("required", 1),
        ("in", 2),
        ("name", 4),
        ("type", type_field),
        ("uniqueItems", unique_field),
    ];
    Message::of(value, &fields).inside(place).inside(2).inside(1)
}

/// `Schema`. The depth of a request's body limits the recursion.
fn schema(value: &Value) -> Message {
    let mut message = Message::default();
    for (name, member) in members(value) {
        match name.as_str() {
            "$ref" => message.plain(1, member),
            "format" => message.plain(2, member),
            "title" => message.plain(3, member),
            "description" => message.plain(4, member),
            "default" => message.message(5, &any(member)),
            "multipleOf" => message.double(6, member),
            "maximum" => message.double(7, member),
            "exclusiveMaximum" => message.plain(8, member),
            "minimum" => message.double(9, member),
            "exclusiveMinimum" => message.plain(10, member),
            "maxLength" => message.plain(11, member),
            "minLength" => message.plain(12, member),
            "pattern" => message.plain(13, member),
            "maxItems" => message.plain(14, member),
            "minItems" => message.plain(15, member),
            "uniqueItems" => message.plain(16, member),
            "maxProperties" => message.plain(17, member),
            "minProperties" => message.plain(18, member),
            "required" => message.plain(19, member),
            "enum" => items(member).for_each(|item| message.message(20, &any(item))),
            "additionalProperties" if member.is_boolean() => {
                message.message(21, &Message::of(value, &[("additionalProperties", 2)]));
            }
            "additionalProperties" => message.message(21, &schema(member).inside(1)),
            "type" => message.message(22, &Message::of(value, &[("type", 1)])),
            "items" => message.message(23, &schema(member).inside(1)),
            "allOf" => items(member).for_each(|item| message.message(24, &schema(item))),
            "properties" => {
                let mut properties = Message::default();
                members(member).for_each(|(name, one)| properties.named(1, name, &schema(one)));
                message.message(25, &properties);
            }
            "externalDocs" => {
                message.message(29, &Message::of(member, &[("description", 1), ("url", 2)]));
            }
            "example" => message.message(30, &any(member)),
            extension if extension.starts_with("x-") => message.named(31, name, &any(member)),
            // Version 2 has no other keywords.
            _ => {}
        }
    }
    message
}

/// `Any`, which has a value as YAML. JSON is YAML, if it has only characters that YAML allows.
fn any(value: &Value) -> Message {
    let mut yaml = String::new();
    for character in value.to_string().chars() {
        match character {
            ' '..='~' => yaml.push(character),
            _ => write!(yaml, "\\U{:08X}", u32::from(character)).expect("a String takes any text"),
        }
    }
    let mut message = Message::default();
    message.bytes(2, yaml.as_bytes());
    message
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_schema_has_the_fields_of_its_message() {
        let list = json!({"items": {"$ref": "r"}, "maxItems": 300, "required": ["a", "b"]});
        let expected = b"\xba\x01\x05\x0a\x03\x0a\x01r\x70\xac\x02\x9a\x01\x01a\x9a\x01\x01b";
        assert_eq!(schema(&list).0, expected);
        let closed = json!({"additionalProperties": false, "minimum": 2});
        assert_eq!(schema(&closed).0, b"\xaa\x01\x02\x10\x00\x49\0\0\0\0\0\0\0\x40");
    }

    #[test]
    fn any_value_is_yaml() {
        let value = json!({"a\u{7f}": ["\u{85}ä\n😀", 1, null]});
        let yaml = String::from_utf8(any(&value).0[2..].to_vec()).unwrap();
        assert_eq!(serde_saphyr::from_str::<Value>(&yaml).unwrap(), value);
    }
}
