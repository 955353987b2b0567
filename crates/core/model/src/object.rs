//! API objects. An [`Object`] is the JSON as it is stored, with decoded metadata. Clients get the
//! same JSON, unknown fields included. Only custom objects have `null`, and not in their metadata.

mod edit;
mod encoding;
mod fields;
mod kept;
mod layout;
mod meta;
mod pod;
mod scan;
mod typed_slot;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pontoon_codec::from_bytes;
use serde_json::Value;

use crate::defaults::remove_nulls;
use crate::resource::{Resource, Typed};

pub use edit::ObjectEdit;
pub use encoding::timestamp;
use layout::JsonLayout;
pub use meta::{Meta, OwnerReference};
pub use typed_slot::TypedSlot;

/// An object whose JSON is invalid.
#[derive(Debug, thiserror::Error)]
#[error("read a {kind} from {bytes} bytes of JSON: {reason}")]
pub struct BadObject {
    pub kind: &'static str,
    /// The length of the JSON; 0 if the object was never encoded.
    pub bytes: usize,
    pub reason: String,
}

impl BadObject {
    fn new(resource: &Resource, json: &[u8], reason: impl ToString) -> Self {
        Self { kind: resource.kind, bytes: json.len(), reason: reason.to_string() }
    }
}

/// An API object. Clones share the data.
#[derive(Clone, Debug)]
pub struct Object {
    pub resource: &'static Resource,
    pub meta: Arc<Meta>,
    json: Arc<Json>,
}

/// The JSON of an object, and what is derived from it on first use.
#[derive(Debug)]
struct Json {
    /// As in the store, without resourceVersion.
    stored: Bytes,
    /// As clients get it, with resourceVersion.
    served: OnceLock<Bytes>,
    /// The fields of field selectors.
    fields: OnceLock<Box<fields::SelectableFields>>,
    /// `None` if `stored` is malformed.
    layout: OnceLock<Option<Box<JsonLayout>>>,
    /// See [`Object::outdated`].
    is_outdated: bool,
    /// See [`Object::with_typed`].
    typed: TypedSlot,
}

impl Json {
    fn new(stored: Bytes) -> Self {
        let (served, fields, layout) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        Self { stored, served, fields, layout, is_outdated: false, typed: TypedSlot::default() }
    }
}

impl Object {
    /// Decodes a stored object, which was last written at `revision`.
    pub fn from_stored(
        resource: &'static Resource,
        stored: Bytes,
        revision: u64,
    ) -> Result<Self, BadObject> {
        if !encoding::has_head(resource, &stored) {
            // Stored as another resource, or written by another program, such as an etcd client:
            // normalize it.
            let mut value: Value = serde_json::from_slice(&stored)
                .map_err(|e| BadObject::new(resource, &stored, e))?;
            if let Some(version) = &resource.storage_version {
                value = (version.decode)(value);
            }
            return Self::from_value(resource, value, revision);
        }
        if encoding::has_stray_null(resource, &stored) {
            // An earlier version has written it.
            let value = serde_json::from_slice(&stored)
                .map_err(|e| BadObject::new(resource, &stored, e))?;
            let mut object = Self::from_value(resource, value, revision)?;
            Arc::make_mut(&mut object.meta).is_stored_with_nulls = object.stored() != stored;
            return Ok(object);
        }
        let meta = decode_meta(resource, &stored)?;
        Ok(Self::assemble(resource, meta, stored, revision))
    }

    /// [`Object::from_stored`] with the metadata of this version, which was decoded before. `None`
    /// for JSON that has to be normalized.
    pub fn with_meta(resource: &'static Resource, stored: Bytes, meta: Arc<Meta>) -> Option<Self> {
        let is_normal = encoding::has_head(resource, &stored) && !meta.is_stored_with_nulls;
        is_normal.then(|| Self { resource, meta, json: Arc::new(Json::new(stored)) })
    }

    /// An object from a JSON value. Its resourceVersion is replaced by `revision`.
    pub fn from_value(
        resource: &'static Resource,
        value: Value,
        revision: u64,
    ) -> Result<Self, BadObject> {
        Self::with_managed_fields(resource, &value, None, revision)
    }

    /// [`Object::from_value`] with these `managedFields`, as JSON; `None` for those in the value.
    pub fn with_managed_fields(
        resource: &'static Resource,
        value: &Value,
        managed_fields: Option<&str>,
        revision: u64,
    ) -> Result<Self, BadObject> {
        if !value.is_object() {
            return Err(BadObject::new(resource, &[], "it is not a JSON object"));
        }
        let mut stored = encoding::encode(resource, value, managed_fields);
        if encoding::has_stray_null(resource, &stored) {
            let mut value = value.clone();
            remove_nulls(resource, &mut value);
            stored = encoding::encode(resource, &value, managed_fields);
        } else if let Some(meta) = Meta::of_value(&value["metadata"]) {
            return Ok(Self::assemble(resource, meta, stored, revision));
        }
        let meta = decode_meta(resource, &stored)?;
        Ok(Self::assemble(resource, meta, stored, revision))
    }

    /// The object of a watch bookmark, which has only a resourceVersion. `initial_events_end` marks
    /// the end of the initial list.
    pub fn bookmark(resource: &'static Resource, revision: u64, initial_events_end: bool) -> Self {
        let members_of_metadata = match initial_events_end {
            true => r#""annotations":{"k8s.io/initial-events-end":"true"}"#,
            false => "",
        };
        let stored = Bytes::from([resource.head, members_of_metadata, "}}"].concat());
        Self::assemble(resource, Meta::default(), stored, revision)
    }

    fn assemble(resource: &'static Resource, mut meta: Meta, stored: Bytes, revision: u64) -> Self {
        meta.resource_version = revision;
        kept::fit(&mut meta.owner_references);
        Self { resource, meta: Arc::new(meta), json: Arc::new(Json::new(stored)) }
    }

    /// The same object at another revision, as after a committed write.
    pub fn at(mut self, revision: u64) -> Self {
        Arc::make_mut(&mut self.meta).resource_version = revision;
        match Arc::get_mut(&mut self.json) {
            Some(json) => drop(json.served.take()),
            None => {
                let typed = self.json.typed.clone();
                self.json = Arc::new(Json { typed, ..Json::new(self.stored()) });
            }
        }
        self
    }

    /// The same object, of which the store has an older form: in a version that is no longer the
    /// storage version, or without newer defaults. It equals no object that is about to be written,
    /// so that even an update without changes stores it anew. That is how clients migrate objects.
    #[must_use]
    pub fn outdated(self) -> Self {
        Self { json: Arc::new(Json { is_outdated: true, ..Json::new(self.stored()) }), ..self }
    }

    /// The `apiVersion`, which is that of the resource unless that is unversioned.
    pub fn api_version(&self) -> &str {
        str::from_utf8(encoding::api_version(&self.json.stored)).unwrap_or_default()
    }

    /// The stored JSON.
    pub fn stored(&self) -> Bytes {
        self.json.stored.clone()
    }

    /// The object as the resource as which it is stored.
    pub fn in_storage_version(&self) -> Result<Self, BadObject> {
        match &self.resource.storage_version {
            None => Ok(self.clone()),
            Some(version) => {
                let value = (version.encode)(self.value()?);
                Self::from_value(version.resource, value, self.meta.resource_version)
            }
        }
    }

    /// The JSON for clients, with `metadata.resourceVersion`. It is built once and shared by all
    /// clones.
    pub fn json(&self) -> Bytes {
        let served = || {
            encoding::with_revision(self.resource, &self.json.stored, self.meta.resource_version)
        };
        self.json.served.get_or_init(served).clone()
    }

    /// The `metadata` of [`Object::json`], without decoding it.
    pub fn metadata_json(&self) -> Bytes {
        let json = self.json();
        let start = encoding::head_len(self.resource, &json) - 1;
        json.slice(start..scan::end_of_value(&json, start).unwrap_or(json.len()))
    }

    /// Appends [`Object::json`] to the JSON of a list. As in Kubernetes, only the items of a custom
    /// kind have `apiVersion` and `kind`.
    pub fn put_json(&self, list: &mut Vec<u8>) {
        let stored = &self.json.stored;
        let (head, tail) = stored.split_at(encoding::head_len(self.resource, stored));
        let head = if self.resource.is_custom { head } else { br#"{"metadata":{"# };
        encoding::put_after_head(list, head, self.meta.resource_version, tail);
    }

    /// The most bytes that [`Object::put_json`] appends.
    pub fn max_json_len(&self) -> usize {
        self.json.stored.len() + encoding::REVISION_MAX
    }

    /// [`Object::json`] without `managedFields`, for programs that need only the object.
    pub fn json_without_managed_fields(&self) -> Bytes {
        let mut json = Vec::new();
        self.put_json_without_managed_fields(&mut json);
        json.into()
    }

    /// Appends [`Object::json_without_managed_fields`].
    pub fn put_json_without_managed_fields(&self, out: &mut Vec<u8>) {
        let stored = &self.json.stored;
        let (head, tail) = stored.split_at(encoding::head_len(self.resource, stored));
        let rest = match self.managed_fields_range() {
            Some(range) => encoding::after_managed_fields(stored, &range),
            None => tail,
        };
        out.reserve(head.len() + encoding::REVISION_MAX + rest.len());
        encoding::put_after_head(out, head, self.meta.resource_version, rest);
    }

    /// Where the parts of the stored JSON are. `None` if it is malformed.
    fn layout(&self) -> Option<&JsonLayout> {
        let scan = || JsonLayout::of(self.resource, &self.json.stored).map(Box::new);
        self.json.layout.get_or_init(scan).as_deref()
    }

    /// See [`encoding::managed_fields`]. Does not scan the rest of the object.
    fn managed_fields_range(&self) -> Option<Range<usize>> {
        match self.json.layout.get() {
            Some(Some(layout)) => layout.managed_fields.clone(),
            _ => encoding::managed_fields(self.resource, &self.json.stored),
        }
    }

    /// The resourceVersion; `None` if the object is not stored.
    fn resource_version(&self) -> Option<String> {
        let version = self.meta.resource_version;
        (version != 0).then(|| version.to_string())
    }

    /// The object as a typed value, with its resourceVersion and without `managedFields`.
    pub fn typed<K: Typed>(&self) -> Result<K, BadObject> {
        let stored = &self.json.stored;
        let decoded = match self.managed_fields_range() {
            Some(range) => {
                from_bytes(&encoding::without_managed_fields(self.resource, stored, &range))
            }
            None => from_bytes(stored),
        };
        let mut typed: K = decoded.map_err(|e| self.decode_error(&e))?;
        typed.metadata_mut().resource_version = self.resource_version();
        Ok(typed)
    }

    /// The object as a JSON value, with its resourceVersion.
    pub fn value(&self) -> Result<Value, BadObject> {
        self.decode_value(&self.json.stored)
    }

    /// The object as a JSON value without `managedFields`, and these as JSON text. To decode them
    /// would take as long as the rest.
    pub fn value_and_managed_fields(&self) -> Result<(Value, Option<String>), BadObject> {
        let stored = &self.json.stored;
        if let Some(range) = self.managed_fields_range() {
            let managed_fields = String::from_utf8_lossy(&stored[range.clone()]).into_owned();
            let rest = encoding::without_managed_fields(self.resource, stored, &range);
            return Ok((self.decode_value(&rest)?, Some(managed_fields)));
        }
        let mut value = self.decode_value(stored)?;
        let meta = value.get_mut("metadata").and_then(Value::as_object_mut);
        let managed_fields = meta.and_then(|meta| meta.remove(encoding::MANAGED_FIELDS));
        Ok((value, managed_fields.map(|fields| fields.to_string())))
    }

    fn decode_value(&self, json: &[u8]) -> Result<Value, BadObject> {
        let mut value: Value = serde_json::from_slice(json).map_err(|e| self.decode_error(&e))?;
        let version = self.meta.resource_version;
        if version != 0
            && let Some(meta) = value.get_mut("metadata")
        {
            meta["resourceVersion"] = Value::String(version.to_string());
        }
        Ok(value)
    }

    /// The value of a field for field selectors; empty if unset.
    pub fn field(&self, path: &str) -> Cow<'_, str> {
        match path {
            "metadata.name" => Cow::Borrowed(&self.meta.name),
            "metadata.namespace" => {
                Cow::Borrowed(self.meta.namespace.as_deref().unwrap_or_default())
            }
            _ => {
                let stored = &self.json.stored;
                let read = || Box::new(fields::SelectableFields::read(self.resource, stored));
                let selectable = self.json.fields.get_or_init(read).get(path);
                // Other fields are decoded whenever they are needed.
                selectable.unwrap_or_else(|| Cow::Owned(fields::scalar_at(stored, path)))
            }
        }
    }

    /// The key in the store.
    pub fn key(&self) -> String {
        self.resource.key(self.meta.namespace.as_deref(), &self.meta.name)
    }

    fn decode_error(&self, error: &serde_json::Error) -> BadObject {
        BadObject::new(self.resource, &self.json.stored, error)
    }
}

/// Decodes only the metadata of stored JSON, which begins at the last byte of the resource's head.
fn decode_meta(resource: &Resource, stored: &[u8]) -> Result<Meta, BadObject> {
    let metadata = &stored[encoding::head_len(resource, stored) - 1..];
    Meta::read(metadata).map_err(|e| BadObject::new(resource, stored, e))
}

/// Equal objects have the same JSON and revision.
impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.resource == other.resource
            && self.meta.resource_version == other.meta.resource_version
            && self.json.is_outdated == other.json.is_outdated
            && self.json.stored == other.json.stored
    }
}

impl Eq for Object {}

/// The name of the newest object that one of these annotations marks with `true`, such as the
/// default class.
pub fn newest_marked<'m>(
    objects: impl Iterator<Item = &'m Meta>,
    annotations: &[&str],
) -> Option<&'m str> {
    let is_marked = |object: &&Meta| {
        annotations.iter().any(|name| object.annotations.get(*name).is_some_and(|v| v == "true"))
    };
    let newest = objects
        .filter(is_marked)
        .min_by_key(|object| (Reverse(object.creation_timestamp), object.name.as_str()));
    newest.map(|object| object.name.as_str())
}

/// A timestamp for a field of a typed object. It is encoded in whole seconds.
pub fn time(at: jiff::Timestamp) -> Time {
    Time(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::{CustomKind, CustomNames, CustomResources, PODS};
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    fn pod() -> Value {
        json!({
            "status": {"phase": "Pending"},
            "metadata": {
                "uid": "u", "name": "a", "namespace": "n", "resourceVersion": "7",
                "creationTimestamp": "2026-11-23T10:00:00Z", "labels": {"a": "b"},
                "ownerReferences": [{"apiVersion": "v1", "kind": "X", "name": "x", "uid": "o", "controller": true}],
                "futureField": {"kept": true},
            },
            "kind": "Pod",
            "apiVersion": "v1",
            "spec": {"containers": [{"name": "c"}], "unknown": [1, 2]},
        })
    }

    #[test]
    fn stored_json_begins_with_the_head_and_has_no_resource_version() {
        let object = Object::from_value(PODS, pod(), 9).unwrap();
        let stored = object.stored();
        assert!(stored.starts_with(br#"{"apiVersion":"v1","kind":"Pod","metadata":{"creationTi"#));
        assert!(!String::from_utf8_lossy(&stored).contains("resourceVersion"));
        let again = Object::from_stored(PODS, stored, 9).unwrap();
        assert_eq!(again, object);
        assert_eq!(again.meta.labels["a"], "b");
        assert_eq!(again.meta.owner_references[0].uid, "o");
        assert_eq!(again.meta.creation_timestamp.unwrap().to_string(), "2026-11-23T10:00:00Z");
    }

    #[test]
    fn clients_get_the_resource_version_and_unknown_fields() {
        let object = Object::from_value(PODS, pod(), 12).unwrap();
        let mut expected = pod();
        expected["metadata"]["resourceVersion"] = json!("12");
        let served: Value = serde_json::from_slice(&object.json()).unwrap();
        assert_eq!(served, expected);
        assert_eq!(object.value().unwrap(), expected);
        let typed: Pod = object.typed().unwrap();
        assert_eq!(typed.metadata.resource_version.as_deref(), Some("12"));
        let newer = object.clone().at(13);
        let served: Value = serde_json::from_slice(&newer.json()).unwrap();
        assert_eq!(served["metadata"]["resourceVersion"], "13");
        for state in [newer, object.clone().at(0), object.at(u64::MAX)] {
            let mut in_list = Vec::new();
            state.put_json(&mut in_list);
            let with_type = [&br#"{"apiVersion":"v1","kind":"Pod","#[..], &in_list[1..]].concat();
            assert_eq!(with_type, state.json());
            assert!(in_list.len() <= state.max_json_len());
        }
    }

    #[test]
    fn managed_fields_are_read_only_when_they_are_needed() {
        let entry = json!({"manager": "m", "fieldsV1": {"k:{\"name\":\"]\"}": {}}});
        let mut managed = pod();
        managed["metadata"]["managedFields"] = json!([entry]);
        let text = managed["metadata"]["managedFields"].to_string();
        let object = Object::with_managed_fields(PODS, &pod(), Some(&text), 7).unwrap();
        assert_eq!(object, Object::from_value(PODS, managed.clone(), 7).unwrap());
        assert_eq!(object.value().unwrap(), managed);
        let rest: Value = serde_json::from_slice(&object.json_without_managed_fields()).unwrap();
        assert_eq!(rest, pod());
        assert_eq!(object.value_and_managed_fields().unwrap(), (pod(), Some(text.clone())));
        assert_eq!(object.typed::<Pod>().unwrap().metadata.managed_fields, None);
        // A previous version sorts the members of metadata.
        let head = PODS.head;
        let sorted = format!(r#"{head}"labels":{{"a":"b"}},"managedFields":{text},"name":"a"}}}}"#);
        let sorted = Object::from_stored(PODS, Bytes::from(sorted), 7).unwrap();
        let (value, managed_fields) = sorted.value_and_managed_fields().unwrap();
        assert_eq!(managed_fields, Some(text));
        assert!(value["metadata"]["managedFields"].is_null());
        let only = Object::with_managed_fields(PODS, &json!({}), Some("[]"), 0).unwrap();
        assert_eq!(only.value_and_managed_fields().unwrap().1.as_deref(), Some("[]"));
    }

    #[test]
    fn json_written_by_other_programs_is_normalized() {
        let foreign = Bytes::from(serde_json::to_vec_pretty(&pod()).unwrap());
        let object = Object::from_stored(PODS, foreign, 3).unwrap();
        assert_eq!(object, Object::from_value(PODS, pod(), 3).unwrap());
    }

    #[test]
    fn nulls_that_an_earlier_version_has_stored_are_not_served() {
        let tail = r#""annotations":null,"name":"null"},"spec":{"affinity":{"podAffinity":null}}}"#;
        let stored = Bytes::from([PODS.head, tail].concat());
        let object = Object::from_stored(PODS, stored.clone(), 0).unwrap();
        let expected = [PODS.head, r#""name":"null"},"spec":{"affinity":{}}}"#].concat();
        assert_eq!(object.json(), expected);
        assert!(Object::with_meta(PODS, stored, Arc::clone(&object.meta)).is_none());
        let rewritten = Object::from_stored(PODS, object.stored(), 0).unwrap();
        assert!(Object::with_meta(PODS, object.stored(), rewritten.meta).is_some());
    }

    fn widgets() -> CustomKind {
        let mut names = CustomNames::new("example.com", "Widget", "widgets", &["v1"]);
        names.versions[0].selectable_fields = vec!["spec.type".into(), "status.replicas".into()];
        CustomResources::default().intern(&names).unwrap()
    }

    #[test]
    fn custom_objects_keep_nulls_and_numbers() {
        let spec = json!({"a": null, "b": [null], "n": i64::MIN + 1, "x": 0.1 + 0.2, "type": 3});
        let value = json!({"metadata": {"name": "a", "labels": {"b": null}}, "spec": spec});
        let written = Object::from_value(widgets().served[0], value, 1).unwrap();
        let read = Object::from_stored(written.resource, written.stored(), 1).unwrap();
        assert_eq!(read.value().unwrap()["spec"], spec);
        assert_eq!(read.meta.labels["b"], "");
        assert_eq!([read.field("spec.type"), read.field("status.replicas")], ["3", ""]);
        assert_ne!(read.clone().outdated(), read);
    }

    #[test]
    fn objects_of_an_unversioned_resource_keep_their_version() {
        let value = json!({
            "apiVersion": "example.com/v1alpha1", "kind": "Widget", "spec": {"a": null},
            "metadata": {"name": "a", "resourceVersion": "3", "managedFields": [{"manager": "m"}]},
        });
        let foreign = Bytes::from(serde_json::to_vec_pretty(&value).unwrap());
        let object = Object::from_stored(widgets().stored, foreign, 3).unwrap();
        assert_eq!(Object::from_stored(object.resource, object.stored(), 3).unwrap(), object);
        assert_eq!(object.api_version(), "example.com/v1alpha1");
        let parse = |json: Bytes| serde_json::from_slice::<Value>(&json).unwrap();
        assert_eq!(parse(object.json()), value);
        assert_eq!(parse(object.metadata_json()), value["metadata"]);
        let (rest, _) = object.value_and_managed_fields().unwrap();
        assert_eq!(parse(object.json_without_managed_fields()), rest);
        assert_eq!(object.edit().unwrap().finish(), object);
        for text in [r#"{"apiVersion":""#, r#"{"apiVersion":"a\"#, r#"{"apiVersion":"a","kind""#] {
            assert!(Object::from_stored(object.resource, Bytes::from(text), 1).is_err(), "{text}");
        }
    }

    #[test]
    fn invalid_json_is_an_error() {
        for text in ["", "{}x", "[1]", r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":1}}"#]
        {
            assert!(Object::from_stored(PODS, Bytes::from(text), 1).is_err(), "{text}");
        }
    }

    #[test]
    fn bookmarks_have_a_resource_version() {
        let initial_events_end = true;
        let bookmark = Object::bookmark(PODS, 5, initial_events_end);
        let mark: Value = serde_json::from_slice(&bookmark.json()).unwrap();
        assert_eq!(mark["metadata"]["resourceVersion"], "5");
        assert_eq!(mark["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    }
}
