//! The types of expressions, and of the JSON that a schema describes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The words that can't be names. As a field, each can also be written like `__namespace__`.
pub(crate) const RESERVED: &str = "as break const continue else false for function if import in \
    let loop namespace null package return true var void while";
pub(crate) const PATCH_OBJECT: &str = "Object";
pub(crate) const JSON_PATCH: &str = "JSONPatch";

/// What is known of a value before evaluation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Type {
    /// Anything.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    /// In JSON, a string in base64.
    Bytes,
    /// In JSON, a string with a date, or a date and a time.
    Timestamp,
    /// In JSON, a string such as `1h30m`.
    Duration,
    List(Arc<ListType>),
    Map(Arc<MapType>),
    Object(Arc<ObjectType>),
    Optional(Arc<Type>),
    /// The type of `int` and of `type(1)`.
    Type,
    /// A library's type, such as `net.IP`.
    Opaque(&'static str),
    /// The type of a literal such as `Object.spec{}`.
    Message(Arc<str>),
    /// Not decided yet, like the items of `[]`.
    Free,
}

#[derive(Debug, PartialEq, Eq)]
pub struct ListType {
    pub(crate) item: Type,
    pub(crate) identity: Identity,
}

/// What tells the items of a list apart, when it is compared or added to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    Position,
    Value,
    /// The values of these fields.
    Keys(Vec<String>),
}

#[derive(Debug, PartialEq, Eq)]
pub struct MapType {
    pub(crate) key: Type,
    pub(crate) value: Type,
}

#[derive(Debug, PartialEq, Eq)]
pub struct ObjectType {
    /// By their names in JSON.
    pub(crate) fields: BTreeMap<String, Type>,
}

impl Type {
    /// A list whose order counts.
    pub fn list(item: Type) -> Type {
        Type::List(Arc::new(ListType { item, identity: Identity::Position }))
    }

    /// A list of the type `set`.
    pub fn set(item: Type) -> Type {
        Type::List(Arc::new(ListType { item, identity: Identity::Value }))
    }

    /// A list of the type `map`. Its keys are fields of the items, named as in JSON.
    pub fn keyed_list(item: Type, keys: Vec<String>) -> Type {
        Type::List(Arc::new(ListType { item, identity: Identity::Keys(keys) }))
    }

    /// A map whose keys are strings.
    pub fn map(value: Type) -> Type {
        Type::map_from(Type::String, value)
    }

    pub(crate) fn map_from(key: Type, value: Type) -> Type {
        Type::Map(Arc::new(MapType { key, value }))
    }

    /// An object with these fields, named as in JSON. Expressions see no others.
    pub fn object<N: Into<String>>(fields: impl IntoIterator<Item = (N, Type)>) -> Type {
        let fields = fields.into_iter().map(|(name, field)| (name.into(), field)).collect();
        Type::Object(Arc::new(ObjectType { fields }))
    }

    pub fn optional(value: Type) -> Type {
        Type::Optional(Arc::new(value))
    }

    /// The type of `Object{}`.
    pub fn patch_object() -> Type {
        Type::Message(PATCH_OBJECT.into())
    }

    /// The type of `JSONPatch{}`.
    pub fn json_patch() -> Type {
        Type::Message(JSON_PATCH.into())
    }

    /// Whether a value of this type may be one of the other.
    pub fn fits(&self, other: &Type) -> bool {
        self.join(other).is_some()
    }

    /// The type that covers both, unless they contradict each other.
    pub(crate) fn join(&self, other: &Type) -> Option<Type> {
        Some(match (self, other) {
            (Type::Free, known) | (known, Type::Free) => known.clone(),
            (Type::Dyn, _) | (_, Type::Dyn) => Type::Dyn,
            (Type::Null, known) | (known, Type::Null) if known.is_nullable() => known.clone(),
            (Type::List(a), Type::List(b)) => Type::list(a.item.join(&b.item)?),
            (Type::Map(a), Type::Map(b)) => {
                Type::map_from(a.key.join(&b.key)?, a.value.join(&b.value)?)
            }
            (Type::Optional(a), Type::Optional(b)) => Type::optional(a.join(b)?),
            (Type::Object(a), Type::Object(b)) => {
                let is_alike = Arc::ptr_eq(a, b) || a.fields.keys().eq(b.fields.keys());
                is_alike.then(|| self.clone())?
            }
            _ => (self == other).then(|| self.clone())?,
        })
    }

    fn is_nullable(&self) -> bool {
        matches!(
            self,
            Type::Timestamp
                | Type::Duration
                | Type::Object(_)
                | Type::Optional(_)
                | Type::Opaque(_)
                | Type::Message(_)
        )
    }

    /// The number of its parts, where an object is one.
    pub(crate) fn size(&self) -> usize {
        1 + match self {
            Type::List(list) => list.item.size(),
            Type::Map(map) => map.key.size() + map.value.size(),
            Type::Optional(value) => value.size(),
            _ => 0,
        }
    }

    /// This type with `Dyn` in place of the parts that `is_erased` accepts.
    pub(crate) fn erase(&self, is_erased: fn(&Type) -> bool) -> Type {
        match self {
            _ if is_erased(self) => Type::Dyn,
            Type::List(list) => Type::list(list.item.erase(is_erased)),
            Type::Map(map) => Type::map_from(map.key.erase(is_erased), map.value.erase(is_erased)),
            Type::Optional(value) => Type::optional(value.erase(is_erased)),
            _ => self.clone(),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Type::Dyn | Type::Free => "dyn",
            Type::Null => "null",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::Uint => "uint",
            Type::Double => "double",
            Type::String => "string",
            Type::Bytes => "bytes",
            Type::Timestamp => "timestamp",
            Type::Duration => "duration",
            Type::List(list) => return write!(f, "list({})", list.item),
            Type::Map(map) => return write!(f, "map({}, {})", map.key, map.value),
            Type::Object(_) => "object",
            Type::Optional(value) => return write!(f, "optional_type({value})"),
            Type::Type => "type",
            Type::Opaque(name) => name,
            Type::Message(name) => name,
        })
    }
}

pub(crate) fn is_reserved(word: &str) -> bool {
    RESERVED.split(' ').any(|reserved| reserved == word)
}

/// The name in JSON of an object's field: `a-b` for `a__dash__b`.
pub(crate) fn unescape(field: &str) -> Cow<'_, str> {
    const ESCAPES: [(&str, &str); 4] =
        [("__underscores__", "__"), ("__dot__", "."), ("__dash__", "-"), ("__slash__", "/")];
    if !field.as_bytes().contains(&b'_') {
        return field.into();
    }
    let word = field.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    if let Some(word) = word.filter(|word| is_reserved(word)) {
        return word.into();
    }
    let (mut name, mut rest) = (String::new(), field);
    while let Some(first) = rest.chars().next() {
        let same = &rest[..first.len_utf8()];
        let escape = ESCAPES.into_iter().find(|(escaped, _)| rest.starts_with(escaped));
        let (escaped, plain) = escape.unwrap_or((same, same));
        name.push_str(plain);
        rest = &rest[escaped.len()..];
    }
    name.into()
}
