//! The format of stored JSON. It begins with the `head` of its resource, which ends after the brace
//! that opens the metadata: `{"apiVersion":"v1","kind":"Pod","metadata":{`. So the resourceVersion,
//! which is not stored, can be inserted at a known position. `managedFields` come first, so that
//! they can be left out when the object is decoded: they are as long as the rest.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;

use super::scan::{end_of_value, has_null};
use crate::resource::Resource;

/// The member of metadata that is encoded first.
pub(super) const MANAGED_FIELDS: &str = "managedFields";
const MANAGED_FIELDS_MEMBER: &[u8] = br#""managedFields":"#;

/// What each head has before the value of `apiVersion`.
const BEFORE_API_VERSION: &str = r#"{"apiVersion":""#;

/// The `apiVersion` at the beginning of stored JSON.
pub(super) fn api_version(stored: &[u8]) -> &[u8] {
    let rest = stored.strip_prefix(BEFORE_API_VERSION.as_bytes()).unwrap_or_default();
    rest.split(|byte| matches!(byte, b'"' | b'\\')).next().unwrap_or_default()
}

/// Whether JSON begins with the head of the resource; with any `apiVersion`, if that is
/// unversioned.
pub(super) fn has_head(resource: &Resource, json: &[u8]) -> bool {
    if !resource.is_unversioned() {
        return json.starts_with(resource.head.as_bytes());
    }
    let (before, after) = resource.head.as_bytes().split_at(BEFORE_API_VERSION.len());
    json.strip_prefix(before).is_some_and(|rest| rest[api_version(json).len()..].starts_with(after))
}

/// The length of the head of stored JSON.
pub(super) fn head_len(resource: &Resource, stored: &[u8]) -> usize {
    resource.head.len() + if resource.is_unversioned() { api_version(stored).len() } else { 0 }
}

/// Appends the head for a value.
fn put_head(out: &mut Vec<u8>, resource: &Resource, value: &Value) {
    let (before, after) = resource.head.as_bytes().split_at(BEFORE_API_VERSION.len());
    out.extend_from_slice(before);
    if resource.is_unversioned() {
        let own = value["apiVersion"].as_str().unwrap_or_default().bytes();
        out.extend(own.filter(|byte| byte.is_ascii_alphanumeric() || b"-./".contains(byte)));
    }
    out.extend_from_slice(after);
}

/// Whether stored JSON has a `null` where the objects of the resource have none.
pub(super) fn has_stray_null(resource: &Resource, stored: &[u8]) -> bool {
    if !resource.is_custom {
        return has_null(stored);
    }
    let metadata = head_len(resource, stored) - 1;
    end_of_value(stored, metadata).is_some_and(|end| has_null(&stored[metadata..end]))
}

/// Encodes an object for the store, with the resource's head and without resourceVersion.
/// `managed_fields` are JSON; `None` for those in the value. A value that is not an object becomes
/// an empty one.
pub(super) fn encode(
    resource: &'static Resource,
    value: &Value,
    managed_fields: Option<&str>,
) -> Bytes {
    let meta = value.get("metadata");
    let in_value = || meta?.get(MANAGED_FIELDS).filter(|fields| !fields.is_null());
    let managed_fields = managed_fields.map(Cow::Borrowed);
    let managed_fields = managed_fields.or_else(|| Some(in_value()?.to_string().into()));
    let mut out = Vec::with_capacity(1024 + managed_fields.as_deref().map_or(0, str::len));
    put_head(&mut out, resource, value);
    if let Some(managed_fields) = managed_fields {
        out.extend_from_slice(MANAGED_FIELDS_MEMBER);
        out.extend_from_slice(managed_fields.as_bytes());
    }
    put_members(&mut out, meta, &["resourceVersion", "selfLink", MANAGED_FIELDS]);
    out.push(b'}');
    put_members(&mut out, Some(value), &["apiVersion", "kind", "metadata"]);
    out.push(b'}');
    out.into()
}

/// Appends the members of a JSON object, if it is one, without those that are `omitted`.
fn put_members(out: &mut Vec<u8>, object: Option<&Value>, omitted: &[&str]) {
    let members = object.and_then(Value::as_object).into_iter().flatten();
    for (name, value) in members.filter(|(name, _)| !omitted.contains(&name.as_str())) {
        // Not before the first member of the metadata.
        if out.last() != Some(&b'{') {
            out.push(b',');
        }
        serde_json::to_writer(&mut *out, name).expect("writing JSON to memory cannot fail");
        out.push(b':');
        serde_json::to_writer(&mut *out, value).expect("writing JSON to memory cannot fail");
    }
}

/// Where stored JSON has the value of `managedFields`. `None` if it has none, or if a previous
/// version wrote it, which sorted the members of metadata.
pub(super) fn managed_fields(resource: &Resource, stored: &[u8]) -> Option<Range<usize>> {
    let head = head_len(resource, stored);
    let start = head + MANAGED_FIELDS_MEMBER.len();
    if stored.get(head..start)? != MANAGED_FIELDS_MEMBER {
        return None;
    }
    Some(start..end_of_value(stored, start)?)
}

/// Stored JSON without the `managedFields` in this range.
pub(super) fn without_managed_fields(
    resource: &Resource,
    stored: &[u8],
    range: &Range<usize>,
) -> Vec<u8> {
    [&stored[..head_len(resource, stored)], after_managed_fields(stored, range)].concat()
}

/// Stored JSON from the member after the `managedFields` in this range.
pub(super) fn after_managed_fields<'s>(stored: &'s [u8], range: &Range<usize>) -> &'s [u8] {
    let rest = &stored[range.end..];
    rest.strip_prefix(b",").unwrap_or(rest)
}

/// The length of the member `resourceVersion` with the longest revision and a comma.
pub(super) const REVISION_MAX: usize = r#""resourceVersion":"18446744073709551615","#.len();

/// [`put_with_revision`] into a new buffer.
pub(super) fn with_revision(resource: &Resource, stored: &Bytes, revision: u64) -> Bytes {
    if revision == 0 {
        return stored.clone();
    }
    let mut out = Vec::with_capacity(stored.len() + REVISION_MAX);
    put_with_revision(&mut out, resource, stored, revision);
    out.into()
}

/// Appends stored JSON, with the resourceVersion as metadata's first member unless it is 0: the
/// object is not stored yet.
fn put_with_revision(out: &mut Vec<u8>, resource: &Resource, stored: &[u8], revision: u64) {
    let (head, tail) = stored.split_at(head_len(resource, stored));
    put_after_head(out, head, revision, tail);
}

/// [`put_with_revision`] for stored JSON of which `tail` follows the head.
pub(super) fn put_after_head(out: &mut Vec<u8>, head: &[u8], revision: u64, tail: &[u8]) {
    out.extend_from_slice(head);
    if revision != 0 {
        let comma = if tail.first() == Some(&b'}') { "" } else { "," };
        out.extend_from_slice(format!(r#""resourceVersion":"{revision}"{comma}"#).as_bytes());
    }
    out.extend_from_slice(tail);
}

/// A timestamp in the format of metadata: UTC, whole seconds.
pub fn timestamp(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
