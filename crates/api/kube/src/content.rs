//! Decodes request bodies in JSON, YAML and Kubernetes' protobuf, with limits on size, depth and
//! YAML aliases.

pub(crate) mod base64_lines;
mod protobuf;
mod strict;
mod words;

use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::text;
use serde::de::DeserializeSeed;
use serde_json::Value;
use serde_saphyr::DuplicateKeyPolicy::{self, LastWins};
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
    format: BodyFormat,
    /// The body without a byte order mark. In protobuf it is not text.
    text: Bytes,
}

impl DecodedBody {
    /// All errors of strict validation in the order of the body. `unknown` are the paths of fields
    /// that the kind does not have.
    pub(crate) fn strict_errors(&self, unknown: &[String]) -> Vec<String> {
        if unknown.is_empty() && !self.has_duplicates {
            return Vec::new();
        }
        let errors = match self.format {
            BodyFormat::Json => strict::strict_errors_in_json(&self.text, unknown),
            BodyFormat::Yaml => strict_errors_in_yaml(&self.text, unknown),
            BodyFormat::Protobuf => None,
        };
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
        if !self.has_duplicates {
            return Ok(());
        }
        let options = yaml_options(DuplicateKeyPolicy::Error);
        let decoded = serde_saphyr::from_slice_with_options::<CheckedValue>(&self.text, options);
        match decoded.as_ref().map_err(serde_saphyr::Error::without_snippet) {
            Err(serde_saphyr::Error::DuplicateMappingKey { key: Some(key), location }) => {
                Err(Status::bad_request(format!(
                    "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  line {}: key {key:?} already set in map",
                    location.line()
                )))
            }
            // `strict_errors` has it.
            _ => Ok(()),
        }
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
    let text = match format {
        BodyFormat::Json | BodyFormat::Yaml => {
            let text = text::decode(bytes).map_err(|error| {
                Status::bad_request(format!("the body of the request is not text: {error}"))
            })?;
            bytes.slice_ref(text.as_bytes())
        }
        BodyFormat::Protobuf => bytes.clone(),
    };
    if text.iter().all(u8::is_ascii_whitespace) {
        return Err(Status::bad_request("the body of the request is empty"));
    }
    let CheckedValue { value, has_duplicates } = match format {
        BodyFormat::Json => strict::from_json(&text)?,
        BodyFormat::Yaml => from_yaml(&text)?,
        BodyFormat::Protobuf => {
            CheckedValue { value: protobuf::decode(&text)?, has_duplicates: false }
        }
    };
    Ok(DecodedBody { value, has_duplicates, format, text })
}

fn from_yaml(bytes: &[u8]) -> Result<CheckedValue, Status> {
    let malformed = |what: String| {
        Status::bad_request(format!("the body of the request is not valid YAML: {what}"))
    };
    let text = std::str::from_utf8(bytes).map_err(|error| malformed(error.to_string()))?;
    let documents: Vec<CheckedValue> =
        serde_saphyr::from_multiple_with_options(text, yaml_options(LastWins))
            .map_err(|error| malformed(error.to_string()))?;
    let [mut only] = <[CheckedValue; 1]>::try_from(documents)
        .map_err(|many| malformed(format!("it has {} documents, not one", many.len())))?;
    // The words of a duplicate field could be those of either one.
    if !only.has_duplicates && words::may_be_changed(&only.value) {
        let restore = |yaml: serde_saphyr::Deserializer<'_, '_>| {
            words::WordsSeed(&mut only.value).deserialize(yaml)
        };
        // This only fails at an empty second document, after all words are restored.
        serde_saphyr::with_deserializer_from_str_with_options(
            text,
            yaml_options(LastWins),
            restore,
        )
        .ok();
    }
    Ok(only)
}

fn strict_errors_in_yaml(bytes: &[u8], unknown: &[String]) -> Option<Vec<String>> {
    let text = std::str::from_utf8(bytes).ok()?;
    let read = |yaml: serde_saphyr::Deserializer<'_, '_>| strict::strict_errors_in(yaml, unknown);
    serde_saphyr::with_deserializer_from_str_with_options(text, yaml_options(LastWins), read).ok()
}

fn yaml_options(duplicate_keys: DuplicateKeyPolicy) -> serde_saphyr::Options {
    serde_saphyr::options! {
        duplicate_keys: duplicate_keys,
        // YAML 1.2: `y` and `no` are strings.
        strict_booleans: true,
        budget: serde_saphyr::budget! {
            max_depth: MAX_DEPTH,
            max_nodes: MAX_NODES,
            max_events: 2 * MAX_NODES,
            // `from_yaml` rejects the second one with a better message.
            max_documents: 2,
            max_anchors: 100,
            max_aliases: 1000,
            max_total_scalar_bytes: 2 * MAX_BODY,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: 100_000,
            max_replay_stack_depth: 16,
            max_alias_expansions_per_anchor: 1000,
        },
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
    fn byte_order_marks_are_accepted_and_utf_16_is_rejected() {
        let utf16 =
            |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        for (format, text) in [(BodyFormat::Json, r#"{"a": "ä"}"#), (BodyFormat::Yaml, "a: ä\r\n")]
        {
            let marked = format!("\u{feff}{text}");
            assert_eq!(read(format, marked.as_bytes()).unwrap().value, json!({"a": "ä"}));
            let big_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for rejected in [utf16(&marked), utf16(text), big_endian] {
                let error = read(format, &rejected).unwrap_err();
                assert_eq!(error.code, 400);
                assert!(error.message.contains("UTF-16"), "{}", error.message);
            }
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
        assert_eq!(duplicates, json!({"a": ".inf"}));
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
