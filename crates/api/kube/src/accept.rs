//! Content negotiation: the response formats that a client's `Accept` header asks for.

use http::HeaderMap;
use http::header::{ACCEPT, ACCEPT_ENCODING};
use pontoon_model::status::Status;

/// The formats of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseFormat {
    Json,
    Yaml,
    /// A table, in this version of `meta.k8s.io`.
    Table(&'static str),
    /// `PartialObjectMetadata`, only the metadata of objects, in this version of `meta.k8s.io`.
    Partial(&'static str),
    /// Aggregated discovery, in this version of `apidiscovery.k8s.io`.
    Discovery(&'static str),
}

/// At most this many media ranges of an `Accept` header are read.
const MAX_RANGES: usize = 16;
/// The quality of a media range is counted in thousandths: this is `q=1`, the default.
const FULL_QUALITY: u16 = 1000;

/// The formats that the client accepts, in order of preference; 406 if none is supported.
pub(crate) fn accepted_formats(headers: &HeaderMap) -> Result<Vec<ResponseFormat>, Status> {
    let Some(accept) = headers.get(ACCEPT) else { return Ok(vec![ResponseFormat::Json]) };
    let text = accept.to_str().unwrap_or_default();
    let mut ranges: Vec<(ResponseFormat, u16)> =
        text.split(',').take(MAX_RANGES).filter_map(parse_range).collect();
    ranges.sort_by_key(|(_, quality)| std::cmp::Reverse(*quality));
    if ranges.is_empty() && !text.trim().is_empty() {
        return Err(not_acceptable());
    }
    if ranges.is_empty() {
        ranges.push((ResponseFormat::Json, FULL_QUALITY));
    }
    Ok(ranges.into_iter().map(|(format, _)| format).collect())
}

/// The preferred format for an object or a list.
pub(crate) fn object_format(headers: &HeaderMap) -> Result<ResponseFormat, Status> {
    let formats = accepted_formats(headers)?;
    let is_supported = |format: &ResponseFormat| !matches!(format, ResponseFormat::Discovery(_));
    formats.into_iter().find(is_supported).ok_or_else(not_acceptable)
}

/// The preferred format for a response that is not a stored object, such as a review, a scale or a
/// discovery document.
pub(crate) fn document_format(headers: &HeaderMap) -> Result<ResponseFormat, Status> {
    let is_supported =
        |format: &ResponseFormat| matches!(format, ResponseFormat::Json | ResponseFormat::Yaml);
    accepted_formats(headers)?.into_iter().find(is_supported).ok_or_else(not_acceptable)
}

/// Whether the client asks for OpenAPI v2 as protobuf, as Go clients do.
pub(crate) fn wants_openapi_protobuf(headers: &HeaderMap) -> bool {
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let rest = accept.strip_prefix("application/com.github.proto-openapi.spec.v2");
    let version = rest.and_then(|rest| rest.strip_prefix(['@', '.']));
    version.is_some_and(|version| version.starts_with("v1.0+protobuf"))
}

/// Whether the client accepts responses that are compressed with gzip.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).take(MAX_RANGES).any(|entry| {
        let (name, parameter) = entry.split_once(';').unwrap_or((entry, ""));
        let quality = parameter.trim().strip_prefix("q=").and_then(thousandths);
        name.trim().eq_ignore_ascii_case("gzip") && quality != Some(0)
    })
}

fn not_acceptable() -> Status {
    Status::not_acceptable(
        "only the following media types are accepted: application/json, application/yaml",
    )
}

/// A media range with its quality, such as `application/json;q=0.5`; `None` if it is not supported,
/// or excluded by `q=0`.
fn parse_range(range: &str) -> Option<(ResponseFormat, u16)> {
    let mut parts = range.split(';').map(str::trim);
    let media = parts.next()?.to_ascii_lowercase();
    let parameters: Vec<(&str, &str)> = parts.filter_map(|part| part.split_once('=')).collect();
    let parameter = |name: &str| parameters.iter().find(|(key, _)| *key == name).map(|(_, v)| *v);
    let quality = match parameter("q") {
        Some(text) => thousandths(text)?,
        None => FULL_QUALITY,
    };
    let format = match media.as_str() {
        "application/json" => json_format(parameter("as"), parameter("g"), parameter("v"))?,
        "*/*" | "application/*" => ResponseFormat::Json,
        "application/yaml" if parameter("as").is_none() => ResponseFormat::Yaml,
        _ => return None,
    };
    (quality > 0).then_some((format, quality))
}

/// A quality (`q=0.5`) in thousandths.
fn thousandths(quality: &str) -> Option<u16> {
    let quality: f32 = quality.parse().ok()?;
    // In range after the clamp, so the cast only cuts decimals.
    Some((quality.clamp(0.0, 1.0) * 1000.0) as u16)
}

/// The format for `application/json;as=KIND;g=GROUP;v=VERSION`.
fn json_format(
    kind: Option<&str>,
    group: Option<&str>,
    version: Option<&str>,
) -> Option<ResponseFormat> {
    match (kind, group, version) {
        (None, _, _) => Some(ResponseFormat::Json),
        (Some("Table"), Some("meta.k8s.io"), Some("v1")) => Some(ResponseFormat::Table("v1")),
        (Some("Table"), Some("meta.k8s.io"), Some("v1beta1")) => {
            Some(ResponseFormat::Table("v1beta1"))
        }
        (
            Some("PartialObjectMetadata" | "PartialObjectMetadataList"),
            Some("meta.k8s.io"),
            Some(version),
        ) => {
            let versions = ["v1", "v1beta1"];
            versions.into_iter().find(|known| *known == version).map(ResponseFormat::Partial)
        }
        (Some("APIGroupDiscoveryList"), Some("apidiscovery.k8s.io"), Some("v2")) => {
            Some(ResponseFormat::Discovery("v2"))
        }
        (Some("APIGroupDiscoveryList"), Some("apidiscovery.k8s.io"), Some("v2beta1")) => {
            Some(ResponseFormat::Discovery("v2beta1"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_for(accept: &str) -> Option<ResponseFormat> {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, accept.parse().unwrap());
        object_format(&headers).ok()
    }

    #[test]
    fn accept_headers_of_common_clients() {
        let kubectl_get = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        assert_eq!(format_for(kubectl_get), Some(ResponseFormat::Table("v1")));
        assert_eq!(format_for("application/json, */*"), Some(ResponseFormat::Json));
        assert_eq!(
            format_for("application/vnd.kubernetes.protobuf, application/json"),
            Some(ResponseFormat::Json)
        );
        assert_eq!(format_for("application/vnd.kubernetes.protobuf"), None);
        assert_eq!(format_for("application/yaml"), Some(ResponseFormat::Yaml));
        assert_eq!(format_for("text/html"), None);
        assert_eq!(
            format_for("application/json;q=0.1,application/yaml;q=0.9"),
            Some(ResponseFormat::Yaml)
        );
        let metadata = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1beta1";
        assert_eq!(format_for(metadata), Some(ResponseFormat::Partial("v1beta1")));
        assert_eq!(format_for("application/json;as=Nonsense;g=x;v=v1"), None);
        assert_eq!(format_for("application/json;stream=watch"), Some(ResponseFormat::Json));
    }

    #[test]
    fn gzip_must_be_asked_for() {
        let accepts = |list: &str| {
            accepts_gzip(&HeaderMap::from_iter([(ACCEPT_ENCODING, list.parse().unwrap())]))
        };
        assert!(["gzip", "br, GZIP", "deflate;q=1, gzip; q=0.5"].into_iter().all(accepts));
        assert!(!["", "identity", "gzip;q=0", "notgzip"].into_iter().any(accepts));
    }

    #[test]
    fn only_objects_have_tables() {
        let mut headers = HeaderMap::new();
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
        headers.insert(ACCEPT, table.parse().unwrap());
        assert_eq!(document_format(&headers).unwrap_err().code, 406);
        headers.insert(ACCEPT, format!("{table},application/json").parse().unwrap());
        assert_eq!(document_format(&headers), Ok(ResponseFormat::Json));
    }
}
