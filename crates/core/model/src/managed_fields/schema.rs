//! How a value is divided among its owners.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::path;
use crate::patch::{Atomic, ListType, MergeType, OBJECT};
use crate::resource::Resource;

/// The schema of a value in a custom resource, as far as server-side apply needs it. Where there is
/// none, maps are divided into their fields, and lists are atomic.
pub trait MergeSchema: Sync {
    /// The schema of a declared field.
    fn field(&self, name: &str) -> Option<&dyn MergeSchema>;
    /// The schema of the items of a list, or of the values of a map.
    fn elements(&self) -> Option<&dyn MergeSchema>;
    /// The keys that identify the items of a list: none for a set, `None` for an atomic list.
    fn list_keys(&self) -> Option<&[String]>;
    fn is_atomic_map(&self) -> bool;
    /// Whether the value has `apiVersion`, `kind` and `metadata`.
    fn is_resource(&self) -> bool;
    /// The default. As that of a key, it identifies an item that omits the key.
    fn default_value(&self) -> Option<&Value>;
}

/// A resource, and how its objects are merged. That of a built-in kind follows from its `Resource`.
#[derive(Clone, Copy)]
pub struct MergeRules<'r> {
    pub(super) resource: &'r Resource,
    custom: Option<&'r dyn MergeSchema>,
}

impl<'r> MergeRules<'r> {
    /// The rules for a version of a custom kind.
    pub fn custom(resource: &'r Resource, schema: &'r dyn MergeSchema) -> Self {
        Self { resource, custom: Some(schema) }
    }

    pub(super) fn is_custom(self) -> bool {
        self.custom.is_some()
    }

    /// The schema of the resource's objects.
    pub(super) fn schema(self) -> Schema<'r> {
        self.custom.map_or_else(|| Schema::of_type(self.resource.merge), Schema::Custom)
    }
}

impl<'r> From<&'r Resource> for MergeRules<'r> {
    fn from(resource: &'r Resource) -> Self {
        Self { resource, custom: None }
    }
}

/// How one value of an object is divided, for merges outside of server-side apply.
#[derive(Clone, Copy)]
pub struct ValueRules<'r>(Schema<'r>);

impl<'r> From<MergeRules<'r>> for ValueRules<'r> {
    fn from(rules: MergeRules<'r>) -> Self {
        Self(rules.schema())
    }
}

impl ValueRules<'_> {
    /// The rules for a field of a map.
    #[must_use]
    pub fn field(self, name: &str) -> Self {
        Self(self.0.field(name))
    }

    /// The rules for the items of a list.
    #[must_use]
    pub fn item(self) -> Self {
        Self(self.0.item())
    }

    /// Whether a map is only replaced as a whole.
    pub fn is_atomic_map(self) -> bool {
        self.0.is_atomic_map()
    }

    /// The items of a list with their keys, such as `[name="web"]`. `None` if the list is atomic,
    /// or if its keys don't tell the items apart.
    pub fn keyed_items(self, items: &[Value]) -> Option<Vec<(String, &Value)>> {
        if !self.0.has_items() {
            return None;
        }
        let items = self.0.items(items).ok()?;
        let keys = BTreeSet::from_iter(items.iter().map(|(key, _)| key));
        if keys.len() < items.len() {
            return None;
        }
        Some(items.into_iter().map(|(key, item)| (path::display(&[key]), item)).collect())
    }
}

/// What is known about a value. Unless it says otherwise, lists are atomic, and maps are not.
#[derive(Clone, Copy)]
pub(super) enum Schema<'s> {
    BuiltIn {
        list_type: ListType<'static>,
        is_atomic_map: bool,
        of: &'static MergeType,
    },
    Custom(&'s dyn MergeSchema),
    /// A part of a custom resource that its schema preserves without describing it.
    Preserved,
}

/// The parts of a value that can have different owners.
pub(super) enum ValueParts<'v> {
    /// A scalar or an atomic value.
    Whole,
    /// `null`, `{}`, `[]`, or no value.
    Empty,
    Fields(&'v Map<String, Value>),
    /// The items of a list with their path elements.
    Items(Vec<(String, &'v Value)>),
}

impl Schema<'_> {
    fn of_type(of: &'static MergeType) -> Self {
        Self::BuiltIn { list_type: ListType::Atomic, is_atomic_map: false, of }
    }

    pub(super) fn field(self, name: &str) -> Self {
        match self {
            Self::BuiltIn { of, .. } => {
                let field = of.field(name);
                let is_atomic_map = field.atomic == Atomic::Map;
                Self::BuiltIn { list_type: field.list_type(), is_atomic_map, of: field.of }
            }
            Self::Custom(schema) if name == "metadata" && schema.is_resource() => {
                Self::of_type(&OBJECT).field(name)
            }
            Self::Custom(schema) => {
                let field = schema.field(name).or_else(|| schema.elements());
                field.map_or(Self::Preserved, Self::Custom)
            }
            Self::Preserved => self,
        }
    }

    /// The schema of the items of a list.
    pub(super) fn item(self) -> Self {
        match self {
            Self::BuiltIn { is_atomic_map, of, .. } => {
                Self::BuiltIn { list_type: ListType::Atomic, is_atomic_map, of }
            }
            Self::Custom(schema) => schema.elements().map_or(Self::Preserved, Self::Custom),
            Self::Preserved => self,
        }
    }

    /// Whether the name is the key of an entry in a map of a custom resource, not a declared field.
    /// Like an item of a list, such an entry has owners apart from those of its parts.
    pub(super) fn is_entry(self, name: &str) -> bool {
        match self {
            Self::BuiltIn { .. } => false,
            Self::Custom(schema) if name == "metadata" && schema.is_resource() => false,
            Self::Custom(schema) => schema.field(name).is_none(),
            Self::Preserved => true,
        }
    }

    /// Whether fields that are null or an empty list differ from absent ones. In Kubernetes' own
    /// types they do not.
    pub(super) fn keeps_empty_fields(self) -> bool {
        !matches!(self, Self::BuiltIn { .. })
    }

    fn is_atomic_map(self) -> bool {
        match self {
            Self::BuiltIn { is_atomic_map, .. } => is_atomic_map,
            Self::Custom(schema) => schema.is_atomic_map(),
            Self::Preserved => false,
        }
    }

    /// Whether this is a list whose items have owners.
    fn has_items(self) -> bool {
        match self {
            Self::BuiltIn { list_type, .. } => list_type != ListType::Atomic,
            Self::Custom(schema) => schema.list_keys().is_some(),
            Self::Preserved => false,
        }
    }

    /// Divides a value. A list is atomic if one of its items cannot be told from the others.
    pub(super) fn parts(self, value: Option<&Value>) -> ValueParts<'_> {
        match value {
            None | Some(Value::Null) => ValueParts::Empty,
            Some(Value::Object(_)) if self.is_atomic_map() => ValueParts::Whole,
            Some(Value::Object(map)) if map.is_empty() => ValueParts::Empty,
            Some(Value::Object(map)) => ValueParts::Fields(map),
            Some(Value::Array(_)) if !self.has_items() => ValueParts::Whole,
            Some(Value::Array(items)) if items.is_empty() => ValueParts::Empty,
            Some(Value::Array(items)) => {
                self.items(items).map_or(ValueParts::Whole, ValueParts::Items)
            }
            Some(_) => ValueParts::Whole,
        }
    }

    fn items(self, items: &[Value]) -> Result<Vec<(String, &Value)>, String> {
        items.iter().map(|item| Ok((self.path_element(item)?, item))).collect()
    }

    fn path_element(self, item: &Value) -> Result<String, String> {
        match self {
            Self::BuiltIn { list_type, .. } => path::item(list_type, item),
            Self::Custom(list) => match list.list_keys() {
                Some([]) | None => path::item(ListType::Set, item),
                Some(keys) => path::keyed_item(keys, item, |key| {
                    list.elements()?.field(key)?.default_value().cloned()
                }),
            },
            Self::Preserved => path::item(ListType::Atomic, item),
        }
    }

    /// Checks all lists in a value: that they are lists, and that each item has its own keys.
    /// `path` leads to the value. The error says where it is.
    pub(super) fn check_lists(self, value: &Value, path: &mut Vec<String>) -> Result<(), String> {
        let is_list = self.has_items();
        match value {
            Value::Object(map) if !is_list && !self.is_atomic_map() => {
                for (name, value) in map {
                    path.push(path::field(name));
                    self.field(name).check_lists(value, path)?;
                    path.pop();
                }
            }
            Value::Array(items) if is_list => {
                let items =
                    self.items(items).map_err(|why| format!("{}: {why}", path::display(path)))?;
                let mut elements = BTreeSet::new();
                for (element, value) in items {
                    if !elements.insert(element.clone()) {
                        let (at, key) = (path::display(path), path::display(&[element]));
                        return Err(format!("{at}: duplicate entries for key {key}"));
                    }
                    path.push(element);
                    self.item().check_lists(value, path)?;
                    path.pop();
                }
            }
            _ if is_list && !value.is_null() => {
                return Err(format!("{}: must be a list", path::display(path)));
            }
            _ => {}
        }
        Ok(())
    }
}
