//! The descriptors of protobuf messages: their field numbers are in `field_numbers.txt`, names and
//! types come from the OpenAPI schemas.

use std::collections::{BTreeMap, HashMap};
use std::sync::OnceLock;

use pontoon_model::status::Status;
use serde_json::Value;

use crate::openapi::{SCHEMAS, meta_schema_name, referenced_schema, schema_name};

/// A line is a message with its fields: `io.k8s.api.apps.v1.Deployment metadata=1 spec=2 status=3`.
const NUMBERS: &str = include_str!("../field_numbers.txt");
/// The message of a schema in a CustomResourceDefinition.
pub(super) const SCHEMA: &str =
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

/// The type of a value.
#[derive(Debug)]
pub(super) enum ProtobufType {
    Text,
    /// Bytes, which are base64 in JSON.
    Blob,
    Integer,
    Number,
    Flag,
    Quantity,
    IntOrString,
    Time,
    MicroTime,
    /// Bytes that contain JSON.
    Json,
    /// A [`SCHEMA`] or a boolean.
    SchemaOrFlag,
    /// A [`SCHEMA`] or a list of them.
    SchemaOrSchemas,
    /// A [`SCHEMA`] or a list of strings.
    SchemaOrNames,
    /// A message without fields.
    Empty,
    Message(String),
    List(Box<ProtobufType>),
    Map(Box<ProtobufType>),
}

/// A field that JSON has, too.
#[derive(Debug)]
pub(super) struct NamedField {
    /// The last part of its message's name, such as `Probe`.
    pub(super) message: &'static str,
    pub(super) name: &'static str,
    pub(super) field_type: ProtobufType,
}

/// The field with a number.
#[derive(Debug)]
pub(super) enum MessageField {
    Field(NamedField),
    /// A message whose fields belong to the outer object in JSON, as the source of a volume.
    Embedded(MessageFields),
}

/// The fields of a message by their numbers.
pub(super) type MessageFields = HashMap<u32, MessageField>;

/// All messages by their schemas' names.
#[derive(Debug)]
pub(super) struct MessageSchemas(HashMap<String, MessageFields>);

impl MessageSchemas {
    /// The descriptors, built on first use.
    pub(super) fn get() -> Result<&'static MessageSchemas, Status> {
        static DESCRIPTORS: OnceLock<Option<MessageSchemas>> = OnceLock::new();
        DESCRIPTORS
            .get_or_init(MessageSchemas::build)
            .as_ref()
            .ok_or_else(|| Status::internal("the built-in schemas cannot be read"))
    }

    fn build() -> Option<MessageSchemas> {
        let schemas: BTreeMap<String, Value> = serde_json::from_str(SCHEMAS).ok()?;
        let lines = NUMBERS.lines().filter(|line| !line.starts_with('#'));
        let parse_line = |line: &'static str| {
            let (name, fields) = line.split_once(' ').unwrap_or((line, ""));
            let properties = schemas.get(name).and_then(|schema| schema.get("properties"));
            let mut message = MessageFields::new();
            for (field, number) in fields.split(' ').filter_map(|field| field.split_once('=')) {
                let field_type =
                    properties.and_then(|properties| field_type(properties.get(field)?))?;
                let field = NamedField { message: short_name(name), name: field, field_type };
                add_field(&mut message, number, field)?;
            }
            Some((name.to_owned(), message))
        };
        lines.map(parse_line).collect::<Option<HashMap<_, _>>>().map(MessageSchemas)
    }

    pub(super) fn by_name(&self, name: &str) -> Option<&MessageFields> {
        self.0.get(name)
    }

    /// The message of a kind. `DeleteOptions` and the like take the version of the resource they
    /// are sent to.
    pub(super) fn of_kind(&self, api_version: &str, kind: &str) -> Option<&MessageFields> {
        let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
        if kind == "DeleteOptions" {
            return self.by_name(&meta_schema_name(kind));
        }
        self.by_name(&schema_name(group, version, kind))
    }
}

/// Adds a field with number `4`, or `2/4`: number 4 of the message that is embedded as number 2.
fn add_field(message: &mut MessageFields, number: &str, field: NamedField) -> Option<()> {
    match number.split_once('/') {
        None => {
            message.insert(number.parse().ok()?, MessageField::Field(field));
        }
        Some((outer, inner)) => {
            let outer_field = message
                .entry(outer.parse().ok()?)
                .or_insert_with(|| MessageField::Embedded(MessageFields::new()));
            let MessageField::Embedded(embedded) = outer_field else { return None };
            add_field(embedded, inner, field)?;
        }
    }
    Some(())
}

/// The type of a field by its schema.
fn field_type(schema: &Value) -> Option<ProtobufType> {
    if let Some(reference) = referenced_schema(schema) {
        return Some(type_of_reference(reference));
    }
    let format = schema.get("format").and_then(Value::as_str);
    Some(match schema.get("type")?.as_str()? {
        "string" if format == Some("byte") => ProtobufType::Blob,
        "string" => ProtobufType::Text,
        "integer" => ProtobufType::Integer,
        "number" => ProtobufType::Number,
        "boolean" => ProtobufType::Flag,
        "array" => ProtobufType::List(Box::new(field_type(schema.get("items")?)?)),
        "object" => ProtobufType::Map(Box::new(field_type(schema.get("additionalProperties")?)?)),
        _ => return None,
    })
}

fn short_name(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

fn type_of_reference(name: &str) -> ProtobufType {
    match short_name(name) {
        "Quantity" => ProtobufType::Quantity,
        "IntOrString" => ProtobufType::IntOrString,
        "Time" => ProtobufType::Time,
        "MicroTime" => ProtobufType::MicroTime,
        "FieldsV1" | "JSON" | "RawExtension" => ProtobufType::Json,
        "JSONSchemaPropsOrBool" => ProtobufType::SchemaOrFlag,
        "JSONSchemaPropsOrArray" => ProtobufType::SchemaOrSchemas,
        "JSONSchemaPropsOrStringArray" => ProtobufType::SchemaOrNames,
        "CustomResourceSubresourceStatus" => ProtobufType::Empty,
        _ => ProtobufType::Message(name.to_owned()),
    }
}
