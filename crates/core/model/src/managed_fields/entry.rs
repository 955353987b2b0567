//! The entries of `managedFields`. A write concerns few of them. The others stay the text that they
//! are in the stored object.

use std::borrow::Cow;

use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::field_set::FieldSet;
use crate::object::timestamp;

/// The only value of `fieldsType`.
const FIELDS_TYPE: &str = "FieldsV1";

/// How a manager has set its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum ManagerOperation {
    Apply,
    Update,
}

/// The fields of a manager. The members are in alphabetical order, as in JSON that was decoded and
/// encoded by others: a client that sends them back changes nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ManagerEntry<'t> {
    #[serde(borrow)]
    pub(super) api_version: Cow<'t, str>,
    #[serde(borrow)]
    fields_type: Cow<'t, str>,
    #[serde(borrow, default)]
    fields_v1: EntryFields<'t>,
    #[serde(borrow, default, skip_serializing_if = "str::is_empty")]
    pub(super) manager: Cow<'t, str>,
    pub(super) operation: ManagerOperation,
    #[serde(borrow, default, skip_serializing_if = "str::is_empty")]
    pub(super) subresource: Cow<'t, str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) time: Option<String>,
}

#[derive(Clone, Debug)]
enum EntryFields<'t> {
    Text(&'t RawValue),
    Decoded(FieldSet),
}

impl<'t> ManagerEntry<'t> {
    /// An entry without a time.
    pub(super) fn new(
        manager: &'t str,
        operation: ManagerOperation,
        api_version: String,
        subresource: &'t str,
        fields: FieldSet,
    ) -> Self {
        Self {
            api_version: Cow::Owned(api_version),
            fields_type: Cow::Borrowed(FIELDS_TYPE),
            fields_v1: EntryFields::Decoded(fields),
            manager: Cow::Borrowed(manager),
            operation,
            subresource: Cow::Borrowed(subresource),
            time: None,
        }
    }

    pub(super) fn with_time(self, time: Option<String>) -> Self {
        Self { time, ..self }
    }

    /// Whether the entry is for these writes.
    pub(super) fn is_of(
        &self,
        manager: &str,
        operation: ManagerOperation,
        subresource: &str,
    ) -> bool {
        self.operation == operation && self.manager == manager && self.subresource == subresource
    }

    /// The fields; none if they are malformed, which only other programs can have written.
    pub(super) fn fields(&self) -> Cow<'_, FieldSet> {
        match &self.fields_v1 {
            EntryFields::Text(text) => {
                Cow::Owned(serde_json::from_str(text.get()).unwrap_or_default())
            }
            EntryFields::Decoded(fields) => Cow::Borrowed(fields),
        }
    }

    pub(super) fn has_fields(&self) -> bool {
        match &self.fields_v1 {
            EntryFields::Text(text) => text.get() != "{}",
            EntryFields::Decoded(fields) => !fields.is_empty(),
        }
    }

    /// Adds fields.
    pub(super) fn add(&mut self, fields: FieldSet) {
        if let EntryFields::Decoded(own) = &mut self.fields_v1 {
            own.add(fields);
            return;
        }
        let mut own = self.fields().into_owned();
        if own.add(fields) {
            self.fields_v1 = EntryFields::Decoded(own);
        }
    }

    /// Removes fields. They are only decoded if there may be something to remove.
    pub(super) fn remove(&mut self, fields: &FieldSet) {
        if !self.may_have_any(fields) {
            return;
        }
        let mut own = self.fields().into_owned();
        if own.remove(fields) {
            self.fields_v1 = EntryFields::Decoded(own);
        }
    }

    /// False only if the entry has none of these fields.
    pub(super) fn may_have_any(&self, fields: &FieldSet) -> bool {
        match &self.fields_v1 {
            EntryFields::Text(text) => {
                fields.first_elements().any(|element| text.get().contains(element))
            }
            EntryFields::Decoded(own) => !own.is_empty() && !fields.is_empty(),
        }
    }

    /// Kubernetes' order of the entries.
    fn order(&self) -> (ManagerOperation, Option<&str>, &str, &str, &str) {
        let (version, subresource) = (&*self.api_version, &*self.subresource);
        (self.operation, self.time.as_deref(), &*self.manager, version, subresource)
    }
}

impl Default for EntryFields<'_> {
    fn default() -> Self {
        Self::Decoded(FieldSet::default())
    }
}

impl<'de: 't, 't> Deserialize<'de> for EntryFields<'t> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&RawValue>::deserialize(deserializer).map(Self::Text)
    }
}

impl Serialize for EntryFields<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => text.serialize(serializer),
            Self::Decoded(fields) => fields.serialize(serializer),
        }
    }
}

/// Reads `managedFields`; `None` if they are malformed.
pub(super) fn parse(text: &str) -> Option<Vec<ManagerEntry<'_>>> {
    serde_json::from_str(text).ok()
}

/// Encodes `managedFields`; `None` if no entry has fields.
pub(super) fn encode(mut entries: Vec<ManagerEntry<'_>>) -> Option<String> {
    entries.retain(ManagerEntry::has_fields);
    entries.sort_by(|a, b| a.order().cmp(&b.order()));
    if entries.is_empty() {
        return None;
    }
    Some(serde_json::to_string(&entries).expect("writing JSON to memory cannot fail"))
}

/// Whether two `managedFields` differ in nothing but their times.
#[must_use]
pub fn differ_only_in_times(a: &str, b: &str) -> bool {
    let without_times = |text: &str| {
        let mut entries = parse(text)?;
        entries.iter_mut().for_each(|entry| entry.time = None);
        encode(entries)
    };
    a == b || without_times(a) == without_times(b)
}

/// What the object in a request says about its `managedFields`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SentManagedFields {
    /// Nothing, nothing valid, or what is stored. Clients that do not know them cannot remove them
    /// by mistake.
    Keep,
    /// An empty list, or a list with an empty entry: from now on nobody owns any field.
    Reset,
    /// The client replaces them.
    Replace(String),
}

impl SentManagedFields {
    /// Reads the member of the object's metadata. `stored` are the `managedFields` of the stored
    /// object.
    #[must_use]
    pub fn read(sent: Option<&Value>, stored: Option<&str>) -> Self {
        let Some(Value::Array(entries)) = sent else { return Self::Keep };
        let is_empty = |entry: &Value| entry.as_object().is_some_and(Map::is_empty);
        if entries.is_empty() || (entries.len() == 1 && is_empty(&entries[0])) {
            return Self::Reset;
        }
        let text = serde_json::to_string(entries).unwrap_or_default();
        if Some(text.as_str()) == stored {
            return Self::Keep;
        }
        normalize(&text).map_or(Self::Keep, Self::Replace)
    }
}

/// The `managedFields` of a client in the usual form; `None` if they are malformed or empty.
fn normalize(text: &str) -> Option<String> {
    let mut entries = parse(text)?;
    for entry in &mut entries {
        if entry.fields_type != FIELDS_TYPE || entry.api_version.is_empty() {
            return None;
        }
        if let EntryFields::Text(text) = entry.fields_v1 {
            let fields: FieldSet = serde_json::from_str(text.get()).ok()?;
            entry.fields_v1 = EntryFields::Decoded(fields.normalized().ok()?);
        }
        if let Some(time) = &mut entry.time {
            *time = timestamp(time.parse::<Timestamp>().ok()?);
        }
    }
    encode(entries)
}
