//! Reads and changes single members of stored JSON. The others are only skipped, which takes a
//! small part of the time that it takes to decode and encode them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::layout::JsonLayout;
use super::scan::{MemberPosition, MemberRange, position};
use super::{BadObject, Json, Object, encoding};
use crate::validate::text_of;

/// An object whose `spec`, `status` and so on can be changed, but of its metadata only the
/// `managedFields`.
#[derive(Debug)]
pub struct ObjectEdit<'o> {
    object: &'o Object,
    /// The JSON up to the end of the metadata.
    head: Cow<'o, [u8]>,
    /// Where the head has the value of `managedFields`, if they are the first member.
    leading_managed_fields: Option<Range<usize>>,
    /// The JSON of the other members, by name.
    members: BTreeMap<Cow<'o, [u8]>, Cow<'o, [u8]>>,
}

impl Object {
    /// Begins a change of a few members. Nothing is decoded but what is read.
    pub fn edit(&self) -> Result<ObjectEdit<'_>, BadObject> {
        let text: &[u8] = &self.json.stored;
        let invalid = || BadObject::new(self.resource, text, "it is not valid JSON");
        let layout = self.layout().ok_or_else(invalid)?;
        let part = |range: &Range<usize>| Cow::Borrowed(&text[range.clone()]);
        Ok(ObjectEdit {
            object: self,
            head: part(&(0..layout.metadata_end)),
            leading_managed_fields: layout.managed_fields.clone(),
            members: layout.members.iter().map(|m| (part(&m.name), part(&m.value))).collect(),
        })
    }
}

impl ObjectEdit<'_> {
    /// The value at a path, such as `["spec", "nodeName"]`; `None` if it is missing or null.
    pub fn get<T: DeserializeOwned>(&self, path: &[&str]) -> Result<Option<T>, BadObject> {
        let Some((first, rest)) = path.split_first() else { return Ok(None) };
        let Some(top) = self.members.get(first.as_bytes()) else { return Ok(None) };
        let mut text: &[u8] = top;
        for name in rest {
            match position(text, name) {
                Some(MemberPosition::Value(value)) => text = &text[value],
                Some(MemberPosition::Gap { .. }) | None => return Ok(None),
            }
        }
        serde_json::from_slice(text).map_err(|e| self.object.decode_error(&e))
    }

    /// Sets the value at a path. Missing parents become objects.
    pub fn set(&mut self, path: &[&str], value: &Value) {
        let Some((first, rest)) = path.split_first() else { return };
        let old: &[u8] = match self.members.get(first.as_bytes()) {
            Some(text) => text,
            None => b"",
        };
        let new = with_value(old, rest, &text_of(value));
        self.members.insert(Cow::Owned(first.as_bytes().to_vec()), Cow::Owned(new));
    }

    /// The `managedFields` as JSON; `None` if the object has none.
    #[must_use]
    pub fn managed_fields(&self) -> Option<String> {
        let range = self.managed_fields_range()?;
        Some(String::from_utf8_lossy(&self.head[range]).into_owned())
    }

    /// Replaces the `managedFields`, if the object has any.
    pub fn replace_managed_fields(&mut self, json: &str) {
        if let Some(Range { start, end }) = self.managed_fields_range() {
            let head = [&self.head[..start], json.as_bytes(), &self.head[end..]].concat();
            self.head = Cow::Owned(head);
            if let Some(range) = &mut self.leading_managed_fields {
                range.end = start + json.len();
            }
        }
    }

    /// Where the head has the value of `managedFields`. They are the first member of the metadata,
    /// or in alphabetical order if a previous version has written them.
    fn managed_fields_range(&self) -> Option<Range<usize>> {
        if self.leading_managed_fields.is_some() {
            return self.leading_managed_fields.clone();
        }
        let metadata = encoding::head_len(self.object.resource, &self.head) - 1;
        match position(&self.head[metadata..], encoding::MANAGED_FIELDS)? {
            MemberPosition::Value(value) => Some(metadata + value.start..metadata + value.end),
            MemberPosition::Gap { .. } => None,
        }
    }

    /// The changed object, at the revision of the original.
    #[must_use]
    pub fn finish(self) -> Object {
        let length = |(name, value): (&Cow<'_, [u8]>, &Cow<'_, [u8]>)| name.len() + value.len() + 4;
        let length = self.head.len() + self.members.iter().map(length).sum::<usize>() + 1;
        let mut stored = Vec::with_capacity(length);
        let mut append = |prefix: &[u8], text: &[u8]| {
            stored.extend_from_slice(prefix);
            stored.extend_from_slice(text);
            stored.len() - text.len()..stored.len()
        };
        let metadata_end = append(b"", &self.head).end;
        let members = self.members.iter().map(|(name, value)| MemberRange {
            name: append(b",\"", name),
            value: append(b"\":", value),
        });
        let members = members.collect();
        stored.push(b'}');
        let layout =
            JsonLayout { managed_fields: self.leading_managed_fields, metadata_end, members };
        let json = Json { layout: Some(Box::new(layout)).into(), ..Json::new(Bytes::from(stored)) };
        let (resource, meta) = (self.object.resource, Arc::clone(&self.object.meta));
        Object { resource, meta, json: Arc::new(json) }
    }
}

/// The text of a value after the value at this path in it was set.
fn with_value(text: &[u8], path: &[&str], value: &[u8]) -> Vec<u8> {
    let Some((name, rest)) = path.split_first() else { return value.to_vec() };
    let (replaced, new) = match position(text, name) {
        Some(MemberPosition::Value(old)) => (old.clone(), with_value(&text[old], rest, value)),
        Some(MemberPosition::Gap { at, before, after }) => {
            let new = with_value(b"", rest, value);
            let name = format!(r#"{before}"{name}":"#);
            (at..at, [name.as_bytes(), &new, after.as_bytes()].concat())
        }
        // Not a JSON object: replace it.
        None => return with_value(b"{}", path, value),
    };
    [&text[..replaced.start], &new, &text[replaced.end..]].concat()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::resource::CONFIG_MAPS;

    /// An object with metadata, which has a member with every bracket, and these members.
    fn object(mut members: Value) -> Object {
        members["metadata"] = json!({"name": "a", "annotations": {"x": "}\",{[\\"}});
        Object::from_value(CONFIG_MAPS, members, 7).unwrap()
    }

    #[test]
    fn members_are_read_by_their_path() {
        let object = object(json!({"data": {"b": {"c": [1, 2]}, "d": "}\","}, "immutable": null}));
        let edit = object.edit().unwrap();
        let get = |path: &[&str]| edit.get::<Value>(path).unwrap();
        assert_eq!(get(&["data", "b", "c"]), Some(json!([1, 2])));
        assert_eq!(get(&["data", "d"]), Some(json!("}\",")));
        for missing in [&["a"][..], &["immutable"], &["data", "c"], &["data", "d", "e"]] {
            assert_eq!(get(missing), None, "{missing:?}");
        }
        assert!(edit.get::<u8>(&["data", "d"]).is_err());
    }

    #[test]
    fn an_object_is_changed_without_decoding_it() {
        let original = object(json!({"data": {"b": 1}}));
        let mut edit = original.edit().unwrap();
        edit.set(&["data", "a"], &json!({"x": "y"}));
        edit.set(&["binaryData", "c"], &json!(2));
        let expected = json!({"data": {"a": {"x": "y"}, "b": 1}, "binaryData": {"c": 2}});
        assert_eq!(edit.finish(), object(expected), "the same text");
    }

    #[test]
    fn managed_fields_are_replaced_where_they_are() {
        let (old, new) = (r#"[{"manager":"]}"}]"#, r#"[{"manager":"b"}]"#);
        let stored = |metadata: &str| {
            let text = format!("{}{metadata}}},\"data\":{{}}}}", CONFIG_MAPS.head);
            Object::from_stored(CONFIG_MAPS, Bytes::from(text), 7).unwrap()
        };
        let first = |fields: &str| stored(&format!(r#""managedFields":{fields},"labels":{{}}"#));
        let sorted =
            |fields: &str| stored(&format!(r#""labels":{{}},"managedFields":{fields},"name":"a""#));
        for (original, changed) in [(first(old), first(new)), (sorted(old), sorted(new))] {
            let mut edit = original.edit().unwrap();
            assert_eq!(edit.managed_fields().as_deref(), Some(old));
            edit.replace_managed_fields(new);
            let edited = edit.finish();
            assert_eq!(edited.layout(), changed.layout());
            assert_eq!(edited, changed);
        }
        let without = stored(r#""labels":{},"name":"a""#);
        let mut edit = without.edit().unwrap();
        edit.replace_managed_fields(new);
        assert_eq!(edit.managed_fields(), None);
        assert_eq!(edit.finish(), without);
    }

    #[test]
    fn spaces_and_invalid_json_are_tolerated() {
        let stored = |rest: &str| {
            let text = format!("{}\"name\":\"a\"}}{rest}", CONFIG_MAPS.head);
            Object::from_stored(CONFIG_MAPS, Bytes::from(text), 7).unwrap()
        };
        let pretty = stored(" , \"data\" : { \"a\" : 1 } ,\n \"x\" : 2 }");
        let mut edit = pretty.edit().unwrap();
        edit.set(&["data", "b"], &json!(3));
        let changed = edit.finish().value().unwrap();
        assert_eq!((&changed["data"], &changed["x"]), (&json!({"a": 1, "b": 3}), &json!(2)));
        for rest in ["", ",", ",\"", ",\"a", ",\"a\\", ",\"a\"", ",\"a\":", ",\"a\":{", ",\"a\":1"]
        {
            assert!(stored(rest).edit().is_err(), "{rest}");
        }
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<i32>().prop_map(Value::from),
            any::<bool>().prop_map(Value::from),
            r#"[a-c"\\{},:\[\]]{0,4}"#.prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 16, 3, |inner| {
            let members = prop::collection::btree_map("[a-c]", inner.clone(), 0..3);
            prop_oneof![
                prop::collection::vec(inner, 0..3).prop_map(Value::from),
                members.prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        /// The text is the same as if the object were decoded, changed and encoded.
        #[test]
        fn a_change_of_the_text_is_that_of_the_value(
            data in value(), path in prop::collection::vec("[a-c]", 0..3), new in value(),
        ) {
            let original = object(json!({ "data": data }));
            let names: Vec<&str> = ["data"].into_iter().chain(path.iter().map(String::as_str)).collect();
            let mut edit = original.edit().unwrap();
            edit.set(&names, &new);
            let mut expected = json!({ "data": data });
            let changed = names.iter().fold(&mut expected, |value, name| {
                if !value.is_object() {
                    *value = json!({});
                }
                &mut value[*name]
            });
            *changed = new;
            let (edited, expected) = (edit.finish(), object(expected));
            prop_assert_eq!(edited.layout(), expected.layout());
            prop_assert_eq!(edited, expected);
        }
    }
}
