//! Decodes request bodies in JSON, YAML and Kubernetes' protobuf, with limits on size, depth and
//! YAML aliases.

pub(crate) mod base64_lines;
mod protobuf;
mod strict;

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use serde_json::Value;
use strict::CheckedValue;

pub(crate) type RequestBody = UnsyncBoxBody<Bytes, std::io::Error>;

/// The maximum size of a request body, as in Kubernetes.
pub(crate) const MAX_BODY: usize = 3 * 1024 * 1024;
/// The maximum nesting: deeper than any valid object, and far from a stack overflow.
const MAX_DEPTH: usize = 100;
/// The maximum number of YAML nodes. In practice 3 MB of JSON have fewer.
const MAX_NODES: usize = 300_000;

pub(crate) const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";
pub(crate) const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
/// The content type of a server-side apply.
pub(crate) const APPLY: &str = "application/apply-patch+yaml";

/// The encodings of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyFormat {
    Json,
    Yaml,
    Protobuf,
}

/// A decoded body.
#[derive(Debug)]
pub(crate) struct DecodedBody {
    pub value: Value,
    has_duplicates: bool,
    /// The line and name of the first repeated key in a YAML body.
    repeated_key: Option<(u64, String)>,
    /// The body as JSON, with its fields in their order. `None` for protobuf.
    json: Option<Bytes>,
}

impl DecodedBody {
    /// All errors of strict validation in the order of the body. `unknown` are the paths of fields
    /// that the kind does not have.
    pub(crate) fn strict_errors(&self, unknown: &[String]) -> Vec<String> {
        if unknown.is_empty() && !self.has_duplicates {
            return Vec::new();
        }
        let errors =
            self.json.as_ref().and_then(|json| strict::strict_errors_in_json(json, unknown));
        let mut errors = errors.unwrap_or_default();
        // Report the unknown fields that were not found in the text: in protobuf, or with a very
        // long path.
        let unreported = unknown.iter().map(|field| strict::unknown_field(field));
        let unreported: Vec<String> = unreported.filter(|error| !errors.contains(error)).collect();
        errors.extend(unreported);
        errors
    }

    /// Fails at the first duplicate field, with the words of Kubernetes' strict server-side apply.
    pub(crate) fn check_keys_as_yaml(&self) -> Result<(), Status> {
        let Some((line, key)) = &self.repeated_key else { return Ok(()) };
        Err(Status::bad_request(format!(
            "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  line {line}: key {key:?} already set in map"
        )))
    }
}

/// Reads the whole body; 413 when it is too large.
pub(crate) async fn read(body: RequestBody) -> Result<Bytes, Status> {
    match Limited::new(body, MAX_BODY).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.downcast_ref::<LengthLimitError>().is_some() => {
            Err(Status::too_large(format!("Request entity too large: limit is {MAX_BODY}")))
        }
        Err(error) => Err(Status::bad_request(format!("the body could not be read: {error}"))),
    }
}

/// The media type in lower case, without parameters; empty when there is none.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// The encoding of an object in a body; 415 for one that is not supported.
pub(crate) fn body_format(headers: &HeaderMap) -> Result<BodyFormat, Status> {
    match media_type(headers).as_str() {
        "" | "application/json" => Ok(BodyFormat::Json),
        "application/yaml" | "application/x-yaml" | "text/yaml" => Ok(BodyFormat::Yaml),
        "application/vnd.kubernetes.protobuf" => Ok(BodyFormat::Protobuf),
        other => Err(Status::unsupported_media_type(format!(
            "the body of the request was in an unknown format ({other}) - accepted media types include: application/json, application/yaml, application/vnd.kubernetes.protobuf"
        ))),
    }
}

/// 415 for protobuf, in which custom resources have no messages.
pub(crate) fn check_is_text(format: BodyFormat) -> Result<(), Status> {
    match format {
        BodyFormat::Json | BodyFormat::Yaml => Ok(()),
        BodyFormat::Protobuf => Err(Status::unsupported_media_type(
            "the body of the request was in an unknown format (application/vnd.kubernetes.protobuf) - accepted media types include: application/json, application/yaml",
        )),
    }
}

/// The content types of a resource's patches. Custom ones have no strategies for a strategic merge.
pub(crate) fn patch_types(resource: &Resource) -> &'static [&'static str] {
    match resource.is_custom {
        true => &[JSON_PATCH, MERGE_PATCH, APPLY],
        false => &[JSON_PATCH, MERGE_PATCH, STRATEGIC_PATCH, APPLY],
    }
}

/// 415 unless the media type is one of the [`patch_types`].
pub(crate) fn check_patch_type(resource: &Resource, media_type: &str) -> Result<(), Status> {
    let message = match media_type {
        _ if patch_types(resource).contains(&media_type) => return Ok(()),
        "application/apply-patch+cbor" => {
            format!("{media_type} is not supported by this version of Pontoon: send {APPLY}")
        }
        _ => format!(
            "the body of the request was in an unknown format ({media_type}) - accepted media types include: {}",
            patch_types(resource).join(", ")
        ),
    };
    Err(Status::unsupported_media_type(message))
}

/// Decodes a body; 400 when it is malformed, nested too deep, or expands too far by aliases.
pub(crate) fn decode(format: BodyFormat, bytes: &Bytes) -> Result<DecodedBody, Status> {
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Err(Status::bad_request("the body of the request is empty"));
    }
    if format == BodyFormat::Protobuf {
        let value = protobuf::decode(bytes)?;
        return Ok(DecodedBody { value, has_duplicates: false, repeated_key: None, json: None });
    }

    let text = pontoon_text::decode(bytes).map_err(|error| {
        Status::bad_request(format!("the body of the request is not text: {error}"))
    })?;
    let as_json = from_json(match &text {
        Cow::Borrowed(text) => bytes.slice_ref(text.as_bytes()),
        Cow::Owned(text) => text.clone().into(),
    });
    // kubectl and Helm send a server-side apply as JSON, whose strings can have characters that
    // the YAML parser rejects. Only that parser knows the line of a repeated key.
    let is_plain_json = as_json.as_ref().is_ok_and(|decoded| !decoded.has_duplicates);
    if format == BodyFormat::Json || is_plain_json { as_json } else { from_yaml(&text) }
}

fn from_json(json: Bytes) -> Result<DecodedBody, Status> {
    let CheckedValue { value, has_duplicates } = strict::from_json(&json)?;
    Ok(DecodedBody { value, has_duplicates, repeated_key: None, json: Some(json) })
}

/// Converts YAML to JSON first, as Kubernetes does. `y` and `no` are strings, as in YAML 1.2.
fn from_yaml(text: &str) -> Result<DecodedBody, Status> {
    let malformed = |what: String| {
        Status::bad_request(format!("the body of the request is not valid YAML: {what}"))
    };
    let options = pontoon_yaml::Options {
        allows_duplicate_keys: true,
        depth_max: MAX_DEPTH,
        nodes_max: MAX_NODES,
        text_bytes_max: 2 * MAX_BODY,
        ..pontoon_yaml::Options::default()
    };
    let documents =
        pontoon_yaml::documents(text, options).map_err(|error| malformed(error.to_string()))?;
    let [only] = documents.as_slice() else {
        return Err(malformed(format!("it has {} documents, not one", documents.len())));
    };

    let json = serde_json::to_vec(only).map_err(|error| malformed(error.to_string()))?;
    let mut decoded = from_json(json.into())?;
    if decoded.has_duplicates {
        decoded.repeated_key = first_repeated_key(only);
    }
    Ok(decoded)
}

fn first_repeated_key(node: &pontoon_yaml::Node) -> Option<(u64, String)> {
    match &node.value {
        pontoon_yaml::Value::List(items) => items.iter().find_map(first_repeated_key),
        pontoon_yaml::Value::Map(entries) => {
            let mut seen = BTreeSet::new();
            entries.iter().find_map(|(key, value)| match seen.insert(key) {
                true => first_repeated_key(value),
                false => Some((value.line, key.clone())),
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(format: BodyFormat, bytes: &[u8]) -> Result<DecodedBody, Status> {
        decode(format, &Bytes::copy_from_slice(bytes))
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let utf16 =
            |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        for (format, text) in [(BodyFormat::Json, r#"{"a": "ä"}"#), (BodyFormat::Yaml, "a: ä\r\n")]
        {
            let marked = format!("\u{feff}{text}");
            assert_eq!(read(format, marked.as_bytes()).unwrap().value, json!({"a": "ä"}));
            assert_eq!(read(format, &utf16(&marked)).unwrap().value, json!({"a": "ä"}));
            let error = read(format, &utf16(text)).unwrap_err();
            assert_eq!(error.code, 400);
            assert!(error.message.contains("not valid UTF-8"), "{}", error.message);
        }
    }

    #[test]
    fn any_json_is_accepted_as_yaml() {
        let value = json!({"a": "\u{7f}\u{96}"});
        assert_eq!(read(BodyFormat::Yaml, value.to_string().as_bytes()).unwrap().value, value);
    }

    #[test]
    fn a_repeated_key_is_reported_with_its_line() {
        for body in ["a: 1\na: 2\n", "{\"a\": 1,\n\"a\": 2}"] {
            let decoded = read(BodyFormat::Yaml, body.as_bytes()).unwrap();
            let message = decoded.check_keys_as_yaml().unwrap_err().message;
            assert!(message.ends_with("line 2: key \"a\" already set in map"), "{message}");
        }
    }

    #[test]
    fn words_in_yaml_are_not_numbers() {
        let yaml =
            b"a: [sleep, infinity, nan, 12e4567, '.inf', 1e3, .5]\nb: {inf: -inf, c: [1, {}]}\n";
        let expected = json!({
            "a": ["sleep", "infinity", "nan", "12e4567", ".inf", 1000.0, 0.5],
            "b": {"inf": "-inf", "c": [1, {}]},
        });
        assert_eq!(read(BodyFormat::Yaml, yaml).unwrap().value, expected);
        let duplicates = read(BodyFormat::Yaml, b"a: 1\na: inf\n").unwrap().value;
        assert_eq!(duplicates, json!({"a": "inf"}));
    }

    #[test]
    fn strict_errors_have_the_order_of_the_body() {
        let json = br#"{"z":{"unknown":1,"unknown":2,"b":1,"b":2},"a":[{"typo":1}]}"#;
        let yaml = b"z: {unknown: 1, unknown: 2, b: 1, b: 2}\na:\n- typo: 1\n";
        for (format, text) in [(BodyFormat::Json, &json[..]), (BodyFormat::Yaml, &yaml[..])] {
            let decoded = read(format, text).unwrap();
            let duplicates = ["duplicate field \"z.unknown\"", "duplicate field \"z.b\""];
            assert_eq!(decoded.strict_errors(&[]), duplicates);
            let unknown = ["a[0].typo", "z.unknown"].map(str::to_owned).to_vec();
            let expected = [
                "unknown field \"z.unknown\"",
                "duplicate field \"z.b\"",
                "unknown field \"a[0].typo\"",
            ];
            assert_eq!(decoded.strict_errors(&unknown), expected);
        }
    }
}
