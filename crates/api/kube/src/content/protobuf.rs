//! Decodes Kubernetes' protobuf to the same values as JSON. Typed Go clients send it for built-in
//! kinds (`kubectl create`, `auth can-i`). Responses are always JSON, which those clients accept,
//! too.

// kubectl sends protobuf for `create` and `auth can-i`, and doesn't fall back to JSON, so we must
// read it. Every client accepts JSON responses, so we never write it. Fields that are newer than
// the table of field numbers are dropped.

mod messages;
mod unset;
mod wire;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use pontoon_model::status::Status;
use serde_json::{Map, Value};

use super::{MAX_DEPTH, strict};
use messages::{MessageField, MessageSchemas, NamedField, ProtobufType, SCHEMA};
use wire::{WireError, WireFields, WireValue};

/// The prefix of every protobuf body.
const MAGIC: &[u8] = b"k8s\0";

/// Decodes the object in a body; 400 when it is malformed, 415 for an unknown kind.
pub(super) fn decode(bytes: &[u8]) -> Result<Value, Status> {
    let malformed = |error: WireError| {
        Status::bad_request(format!("the body of the request is not valid protobuf: {error}"))
    };
    let envelope = bytes.strip_prefix(MAGIC).ok_or_else(|| malformed(WireError::NoMagic))?;
    let envelope = ProtobufEnvelope::read(envelope).map_err(malformed)?;
    let messages = MessageSchemas::get()?;
    let message = messages.of_kind(envelope.api_version, envelope.kind).ok_or_else(|| {
        Status::unsupported_media_type(format!(
            "application/vnd.kubernetes.protobuf is not supported for {} of {}: send application/json",
            envelope.kind, envelope.api_version
        ))
    })?;
    let reader = MessageDecoder { messages };
    let depth = 0;
    let mut object = reader.message(message, envelope.raw, depth).map_err(malformed)?;
    object.insert("apiVersion".to_owned(), envelope.api_version.into());
    object.insert("kind".to_owned(), envelope.kind.into());
    Ok(Value::Object(object))
}

/// `runtime.Unknown`, in which an object is sent: its type (field 1) and its encoded message (2).
/// Field 3 names a compression.
struct ProtobufEnvelope<'b> {
    api_version: &'b str,
    kind: &'b str,
    raw: &'b [u8],
}

impl<'b> ProtobufEnvelope<'b> {
    fn read(bytes: &'b [u8]) -> Result<ProtobufEnvelope<'b>, WireError> {
        let mut envelope = ProtobufEnvelope { api_version: "", kind: "", raw: &[] };
        for field in WireFields::new(bytes) {
            match field? {
                (1, WireValue::Bytes(meta)) => envelope.read_kind(meta)?,
                (2, WireValue::Bytes(raw)) => envelope.raw = raw,
                (3, WireValue::Bytes(encoding)) if !encoding.is_empty() => {
                    return Err(WireError::Encoded);
                }
                _ => {}
            }
        }
        Ok(envelope)
    }

    /// Reads `TypeMeta`: `apiVersion` (1) and `kind` (2).
    fn read_kind(&mut self, bytes: &'b [u8]) -> Result<(), WireError> {
        for field in WireFields::new(bytes) {
            match field? {
                (1, WireValue::Bytes(version)) => self.api_version = wire::text(version)?,
                (2, WireValue::Bytes(kind)) => self.kind = wire::text(kind)?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Decodes messages by their descriptors.
struct MessageDecoder {
    messages: &'static MessageSchemas,
}

impl MessageDecoder {
    /// Decodes a message to a JSON object.
    fn message(
        &self,
        fields: &messages::MessageFields,
        bytes: &[u8],
        depth: usize,
    ) -> Result<Map<String, Value>, WireError> {
        let mut object = Map::new();
        self.add_fields(&mut object, fields, bytes, depth)?;
        Ok(object)
    }

    /// Adds the fields of a message to `object`, which already has some if the message is embedded
    /// in another one.
    fn add_fields(
        &self,
        object: &mut Map<String, Value>,
        fields: &messages::MessageFields,
        bytes: &[u8],
        depth: usize,
    ) -> Result<(), WireError> {
        if depth > MAX_DEPTH {
            return Err(WireError::TooDeep);
        }
        for field in WireFields::new(bytes) {
            let (number, wire_value) = field?;
            match fields.get(&number) {
                Some(MessageField::Field(field)) => self
                    .add_field(object, field, wire_value, depth)
                    .map_err(|error| error.at_path(field.name))?,
                Some(MessageField::Embedded(inner)) => {
                    self.add_fields(object, inner, wire_value.bytes()?, depth + 1)?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Adds one value of a field. A list or map has as many wire values as items.
    fn add_field(
        &self,
        object: &mut Map<String, Value>,
        field: &NamedField,
        wire_value: WireValue<'_>,
        depth: usize,
    ) -> Result<(), WireError> {
        let name = field.name;
        match &field.field_type {
            ProtobufType::List(item_type) => {
                let list = object.entry(name).or_insert_with(|| Value::Array(Vec::new()));
                if let Value::Array(items) = list {
                    let index = items.len();
                    let item = self.value(item_type, wire_value, depth + 1);
                    items.push(item.map_err(|error| error.at_path(&format!("[{index}]")))?);
                }
            }
            ProtobufType::Map(item_type) => {
                let (key, value) = self.entry(item_type, wire_value.bytes()?, depth + 1)?;
                let map = object.entry(name).or_insert_with(|| Value::Object(Map::new()));
                if let Value::Object(entries) = map {
                    entries.insert(key, value);
                }
            }
            field_type => {
                let value = self.value(field_type, wire_value, depth)?;
                if !unset::is_unset(field, &value) {
                    object.insert(name.to_owned(), value);
                }
            }
        }
        Ok(())
    }

    /// An entry of a map, which is a message with the key (1) and the value (2).
    fn entry(
        &self,
        item_type: &ProtobufType,
        bytes: &[u8],
        depth: usize,
    ) -> Result<(String, Value), WireError> {
        let mut key = String::new();
        let mut value = Value::String(String::new());
        for field in WireFields::new(bytes) {
            match field? {
                (1, wire_value) => wire::text(wire_value.bytes()?)?.clone_into(&mut key),
                (2, wire_value) => value = self.map_value(item_type, wire_value, depth)?,
                _ => {}
            }
        }
        Ok((key, value))
    }

    /// A value of a map. If it is a list, it is encoded as a message with one repeated field.
    fn map_value(
        &self,
        item_type: &ProtobufType,
        wire_value: WireValue<'_>,
        depth: usize,
    ) -> Result<Value, WireError> {
        let ProtobufType::List(item) = item_type else {
            return self.value(item_type, wire_value, depth);
        };
        let mut items = Vec::new();
        for field in WireFields::new(wire_value.bytes()?) {
            if let (1, wire_value) = field? {
                items.push(self.value(item, wire_value, depth + 1)?);
            }
        }
        Ok(Value::Array(items))
    }

    fn value(
        &self,
        field_type: &ProtobufType,
        wire_value: WireValue<'_>,
        depth: usize,
    ) -> Result<Value, WireError> {
        Ok(match field_type {
            ProtobufType::Text => wire::text(wire_value.bytes()?)?.into(),
            ProtobufType::Blob => STANDARD.encode(wire_value.bytes()?).into(),
            // Negative numbers are sign-extended to 64 bits.
            ProtobufType::Integer => wire_value.varint()?.cast_signed().into(),
            ProtobufType::Flag => (wire_value.varint()? != 0).into(),
            ProtobufType::Number => double(f64::from_bits(wire_value.fixed()?)),
            ProtobufType::Quantity => quantity(wire_value.bytes()?)?,
            ProtobufType::IntOrString => int_or_string(wire_value.bytes()?)?,
            ProtobufType::Time => time(wire_value.bytes()?, "%Y-%m-%dT%H:%M:%SZ")?,
            ProtobufType::MicroTime => time(wire_value.bytes()?, "%Y-%m-%dT%H:%M:%S.%6fZ")?,
            ProtobufType::Json => json(wire_value.bytes()?, depth + 1)?,
            ProtobufType::SchemaOrFlag
            | ProtobufType::SchemaOrSchemas
            | ProtobufType::SchemaOrNames => self.schema_or(field_type, wire_value, depth)?,
            ProtobufType::Empty => wire_value.bytes().map(|_| Value::Object(Map::new()))?,
            ProtobufType::Message(name) => self.named_message(name, wire_value, depth)?,
            ProtobufType::List(_) | ProtobufType::Map(_) => return Err(WireError::WrongType),
        })
    }

    fn named_message(
        &self,
        name: &str,
        wire_value: WireValue<'_>,
        depth: usize,
    ) -> Result<Value, WireError> {
        let fields = self.messages.by_name(name).ok_or(WireError::UnknownMessage)?;
        Ok(Value::Object(self.message(fields, wire_value.bytes()?, depth + 1)?))
    }

    /// A schema of a CustomResourceDefinition, or what can stand in its place. The message has a
    /// field for each of the two.
    fn schema_or(
        &self,
        field_type: &ProtobufType,
        wire_value: WireValue<'_>,
        depth: usize,
    ) -> Result<Value, WireError> {
        let (mut one, mut items) = (Value::Null, Vec::new());
        for field in WireFields::new(wire_value.bytes()?) {
            match (field_type, field?) {
                (ProtobufType::SchemaOrFlag, (1, flag)) if one.is_null() => {
                    one = (flag.varint()? != 0).into();
                }
                (ProtobufType::SchemaOrFlag, (2, schema))
                | (ProtobufType::SchemaOrSchemas | ProtobufType::SchemaOrNames, (1, schema)) => {
                    one = self.named_message(SCHEMA, schema, depth)?;
                }
                (ProtobufType::SchemaOrSchemas, (2, schema)) => {
                    items.push(self.named_message(SCHEMA, schema, depth + 1)?);
                }
                (ProtobufType::SchemaOrNames, (2, name)) => {
                    items.push(wire::text(name.bytes()?)?.into());
                }
                _ => {}
            }
        }
        Ok(if items.is_empty() { one } else { Value::Array(items) })
    }
}

/// A double as Go writes it in JSON: a whole one has no fraction.
fn double(number: f64) -> Value {
    const LARGEST_EXACT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let is_whole = number.fract() == 0.0 && number.abs() <= LARGEST_EXACT;
    if is_whole { (number as i64).into() } else { number.into() }
}

/// The text of a `Quantity` (1).
fn quantity(bytes: &[u8]) -> Result<Value, WireError> {
    for field in WireFields::new(bytes) {
        if let (1, part) = field? {
            return Ok(wire::text(part.bytes()?)?.into());
        }
    }
    Ok(Value::Null)
}

/// An `IntOrString`: its type (1), which is 1 for a string, its number (2) and its text (3).
fn int_or_string(bytes: &[u8]) -> Result<Value, WireError> {
    let (mut is_text, mut number, mut text) = (false, 0, "");
    for field in WireFields::new(bytes) {
        match field? {
            (1, part) => is_text = part.varint()? == 1,
            (2, part) => number = part.varint()?.cast_signed(),
            (3, part) => text = wire::text(part.bytes()?)?,
            _ => {}
        }
    }
    Ok(if is_text { text.into() } else { number.into() })
}

/// A time from seconds (1) and nanoseconds (2) since 1970; null for an empty message.
fn time(bytes: &[u8], format: &str) -> Result<Value, WireError> {
    let (mut seconds, mut nanos) = (0, 0);
    for field in WireFields::new(bytes) {
        match field? {
            (1, part) => seconds = part.varint()?.cast_signed(),
            (2, part) => nanos = i32::try_from(part.varint()?).map_err(|_| WireError::WrongType)?,
            _ => {}
        }
    }
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let at = Timestamp::new(seconds, nanos).map_err(|_| WireError::WrongType)?;
    Ok(at.strftime(format).to_string().into())
}

/// The JSON in the field `raw` (1), for a place at this depth. Without bytes it is null.
fn json(bytes: &[u8], depth: usize) -> Result<Value, WireError> {
    for field in WireFields::new(bytes) {
        if let (1, WireValue::Bytes(raw @ [_, ..])) = field? {
            let invalid = |error: serde_json::Error| WireError::NotJson(error.to_string());
            return strict::json_at_depth(raw, depth).map_err(invalid);
        }
    }
    Ok(Value::Null)
}

#[cfg(test)]
mod tests;
