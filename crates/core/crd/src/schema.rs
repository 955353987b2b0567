//! The schema of a version, in the form in which it is applied to objects. It has no descriptions,
//! and its patterns and rules are compiled when the first value needs them.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use pontoon_cel::{Pattern, Type};
use pontoon_model::managed_fields::MergeSchema;
use serde_json::Value;

use crate::format::Format;
use crate::json::{list, members, strings, text};
use crate::rule::Rule;

pub(crate) const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
pub(crate) const EMBEDDED_RESOURCE: &str = "x-kubernetes-embedded-resource";
pub(crate) const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
pub(crate) const LIST_TYPE: &str = "x-kubernetes-list-type";
pub(crate) const LIST_KEYS: &str = "x-kubernetes-list-map-keys";
pub(crate) const MAP_TYPE: &str = "x-kubernetes-map-type";
pub(crate) const VALIDATIONS: &str = "x-kubernetes-validations";

/// The keywords whose values are lists of schemas.
pub(crate) const JUNCTORS: [&str; 3] = ["allOf", "anyOf", "oneOf"];
/// The fields that a resource has, whatever its schema says.
pub(crate) const RESOURCE_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
/// The keywords of [`Constraints`].
pub(crate) const CONSTRAINTS: [&str; 18] = [
    "allOf",
    "anyOf",
    "enum",
    "exclusiveMaximum",
    "exclusiveMinimum",
    "format",
    "maxItems",
    "maxLength",
    "maxProperties",
    "maximum",
    "minItems",
    "minLength",
    "minProperties",
    "minimum",
    "multipleOf",
    "not",
    "oneOf",
    "pattern",
];
/// The other keywords that have a meaning in a structural schema.
pub(crate) const STRUCTURE: [&str; 17] = [
    "additionalProperties",
    "default",
    "description",
    "items",
    "nullable",
    "properties",
    "required",
    "title",
    "type",
    "uniqueItems",
    EMBEDDED_RESOURCE,
    INT_OR_STRING,
    LIST_KEYS,
    LIST_TYPE,
    MAP_TYPE,
    PRESERVE_UNKNOWN,
    VALIDATIONS,
];

/// The `type` of a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Any,
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
    IntOrString,
}

impl Kind {
    /// The types that a schema can name.
    pub(crate) const NAMED: [Self; 6] =
        [Self::Array, Self::Boolean, Self::Integer, Self::Number, Self::Object, Self::String];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Any => "",
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
            Self::IntOrString => "integer,string",
        }
    }

    fn of(json: &Value) -> Self {
        if json[INT_OR_STRING] == true {
            return Self::IntOrString;
        }
        Self::NAMED.into_iter().find(|kind| json["type"] == kind.name()).unwrap_or_default()
    }
}

/// The schema of a value.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(crate) kind: Kind,
    pub(crate) is_nullable: bool,
    pub(crate) preserves_unknown: bool,
    /// Whether this is the root, or an embedded resource.
    pub(crate) is_resource: bool,
    pub(crate) is_atomic_map: bool,
    /// `additionalProperties`, if that is not a schema.
    pub(crate) allows_others: Option<bool>,
    /// What this schema or one below it has. Walks skip the others.
    pub(crate) contains: Contents,
    /// Sorted by name.
    pub(crate) properties: Box<[(Box<str>, Schema)]>,
    /// The indexes of the properties that have a default.
    pub(crate) defaulted: Box<[usize]>,
    /// `additionalProperties`.
    pub(crate) values: Option<Box<Schema>>,
    pub(crate) items: Option<Box<Schema>>,
    /// The keys of a list of the type `map`; none for a `set`; `None` for an atomic one.
    pub(crate) list_keys: Option<Box<[String]>>,
    pub(crate) required: Box<[String]>,
    pub(crate) default: Option<Box<DefaultValue>>,
    pub(crate) constraints: Option<Box<Constraints>>,
    pub(crate) rules: Box<[Rule]>,
    /// The value's type in CEL, if it has one, and if a rule can see it.
    pub(crate) cel_type: Option<Type>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contents {
    pub(crate) defaults: bool,
    pub(crate) rules: bool,
    pub(crate) embedded_resources: bool,
    pub(crate) list_keys: bool,
}

#[derive(Debug)]
pub(crate) struct DefaultValue {
    pub(crate) value: Value,
    /// Its length as JSON.
    pub(crate) bytes: usize,
}

/// What a value of the right type must fulfil. Most schemas have none of it.
#[derive(Debug)]
pub(crate) struct Constraints {
    pub(crate) format: Option<Format>,
    pub(crate) width: Option<Width>,
    pub(crate) pattern: Option<Arc<LazyPattern>>,
    pub(crate) allowed_values: Vec<Value>,
    pub(crate) minimum: Option<Bound>,
    pub(crate) maximum: Option<Bound>,
    pub(crate) multiple_of: Option<f64>,
    pub(crate) length: Counts,
    pub(crate) items: Counts,
    pub(crate) properties: Counts,
    pub(crate) all_of: Vec<Schema>,
    pub(crate) any_of: Vec<Schema>,
    pub(crate) one_of: Vec<Schema>,
    pub(crate) not: Option<Schema>,
}

/// A format that limits the range of a number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Width {
    Int32,
    Float,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound {
    pub(crate) value: f64,
    pub(crate) is_exclusive: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    min: Option<i64>,
    max: Option<i64>,
}

impl Counts {
    /// The minimum, if the count is below it.
    pub(crate) fn missed(self, count: usize) -> Option<i64> {
        self.min.filter(|min| i64::try_from(count).is_ok_and(|count| count < *min))
    }

    /// The maximum, if the count is above it.
    pub(crate) fn exceeded(self, count: usize) -> Option<i64> {
        self.max.filter(|max| i64::try_from(count).is_ok_and(|count| count > *max))
    }
}

/// A pattern, shared by all places of a schema that have it.
#[derive(Debug)]
pub(crate) struct LazyPattern {
    pub(crate) text: String,
    compiled: OnceLock<Option<Pattern>>,
}

impl LazyPattern {
    pub(crate) fn is_compiled(&self) -> bool {
        self.compiled.get().is_some()
    }

    /// `None` for an invalid pattern, which no stored CRD has.
    pub(crate) fn compiled(&self) -> Option<&Pattern> {
        self.compiled.get_or_init(|| Pattern::new(&self.text).ok()).as_ref()
    }
}

impl Schema {
    /// Reads an `openAPIV3Schema`. What validation would refuse is ignored.
    pub(crate) fn of_root(json: &Value) -> Self {
        Reader::default().read(json, Place { is_root: true, is_seen_by_rules: false })
    }

    pub(crate) fn property(&self, name: &str) -> Option<&Self> {
        let index = self.properties.binary_search_by(|(known, _)| (**known).cmp(name)).ok()?;
        Some(&self.properties[index].1)
    }

    /// The schema of an object's member: a property, or a value of a map.
    pub(crate) fn member(&self, name: &str) -> Option<&Self> {
        self.property(name).or(self.values.as_deref())
    }

    /// The keys of a list of the type `map`.
    pub(crate) fn map_keys(&self) -> Option<&[String]> {
        self.list_keys.as_deref().filter(|keys| !keys.is_empty())
    }

    fn find_contents(&self, is_root: bool) -> Contents {
        let mut all = Contents {
            defaults: self.default.is_some(),
            rules: !self.rules.is_empty(),
            embedded_resources: self.is_resource && !is_root,
            list_keys: self.list_keys.is_some(),
        };
        let properties = self.properties.iter().map(|(_, schema)| schema);
        for below in properties.chain(self.values.as_deref()).chain(self.items.as_deref()) {
            all.defaults |= below.contains.defaults;
            all.rules |= below.contains.rules;
            all.embedded_resources |= below.contains.embedded_resources;
            all.list_keys |= below.contains.list_keys;
        }
        all
    }

    /// The type in CEL, from those of the schemas below.
    fn find_cel_type(&self, format: &str) -> Option<Type> {
        Some(match (self.kind, format) {
            (Kind::Any, _) => return None,
            (Kind::IntOrString, _) => Type::Dyn,
            (Kind::Boolean, _) => Type::Bool,
            (Kind::Integer, _) => Type::Int,
            (Kind::Number, _) => Type::Double,
            (Kind::String, "byte") => Type::Bytes,
            (Kind::String, "duration") => Type::Duration,
            (Kind::String, "date" | "date-time") => Type::Timestamp,
            (Kind::String, _) => Type::String,
            (Kind::Array, _) => {
                let item = self.items.as_ref()?.cel_type.clone()?;
                match self.list_keys.as_deref() {
                    None => Type::list(item),
                    Some([]) => Type::set(item),
                    Some(keys) => Type::keyed_list(item, keys.to_vec()),
                }
            }
            (Kind::Object, _) => match &self.values {
                Some(values) => Type::map(values.cel_type.clone()?),
                None => self.object_type(),
            },
        })
    }

    fn object_type(&self) -> Type {
        let typed = self.properties.iter();
        let typed = typed.filter_map(|(name, schema)| Some((&**name, schema.cel_type.clone()?)));
        let mut fields: Vec<(&str, Type)> = typed.collect();
        let names = ["name", "generateName"];
        // Rules see more of an embedded resource's metadata only if all of this is declared.
        let is_declared = RESOURCE_FIELDS.iter().all(|name| self.property(name).is_some())
            && names.iter().all(|name| {
                self.property("metadata").is_some_and(|meta| meta.property(name).is_some())
            });
        if self.is_resource && !is_declared {
            fields.retain(|(name, _)| !RESOURCE_FIELDS.contains(name));
            let metadata = Type::object(names.map(|name| (name, Type::String)));
            fields.extend(RESOURCE_FIELDS.into_iter().zip([Type::String, Type::String, metadata]));
        }
        Type::object(fields)
    }
}

impl MergeSchema for Schema {
    fn field(&self, name: &str) -> Option<&dyn MergeSchema> {
        Some(self.property(name)?)
    }

    fn elements(&self) -> Option<&dyn MergeSchema> {
        Some(self.items.as_deref().or(self.values.as_deref())?)
    }

    fn list_keys(&self) -> Option<&[String]> {
        // `managedFields` can name only the scalar items of a set.
        let has_parts = |items: &Self| matches!(items.kind, Kind::Array | Kind::Object);
        let keys = self.list_keys.as_deref();
        keys.filter(|keys| !keys.is_empty() || !self.items.as_deref().is_some_and(has_parts))
    }

    fn is_atomic_map(&self) -> bool {
        self.is_atomic_map
    }

    fn is_resource(&self) -> bool {
        self.is_resource
    }

    fn default_value(&self) -> Option<&Value> {
        self.default.as_ref().map(|default| &default.value)
    }
}

#[derive(Clone, Copy, Default)]
struct Place {
    is_root: bool,
    is_seen_by_rules: bool,
}

#[derive(Default)]
struct Reader<'j> {
    patterns: HashMap<&'j str, Arc<LazyPattern>>,
}

impl<'j> Reader<'j> {
    fn read(&mut self, json: &'j Value, place: Place) -> Schema {
        let rules: Box<[Rule]> = list(&json[VALIDATIONS]).iter().map(Rule::read).collect();
        let is_seen_by_rules = place.is_seen_by_rules || !rules.is_empty();
        let below = Place { is_root: false, is_seen_by_rules };
        let properties = members(&json["properties"]);
        let mut properties: Box<[(Box<str>, Schema)]> =
            properties.map(|(name, json)| (name.as_str().into(), self.read(json, below))).collect();
        properties.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        let default = json.get("default").filter(|value| !value.is_null()).map(|value| {
            Box::new(DefaultValue { value: value.clone(), bytes: value.to_string().len() })
        });
        let mut schema = Schema {
            kind: Kind::of(json),
            is_nullable: json["nullable"] == true,
            preserves_unknown: json[PRESERVE_UNKNOWN] == true,
            is_resource: place.is_root || json[EMBEDDED_RESOURCE] == true,
            is_atomic_map: json[MAP_TYPE] == "atomic",
            allows_others: json["additionalProperties"].as_bool(),
            contains: Contents::default(),
            defaulted: (0..properties.len())
                .filter(|index| properties[*index].1.default.is_some())
                .collect(),
            properties,
            values: self.read_optional(&json["additionalProperties"], below).map(Box::new),
            items: self.read_optional(&json["items"], below).map(Box::new),
            list_keys: match text(&json[LIST_TYPE]) {
                "set" => Some(Box::default()),
                "map" => Some(strings(&json[LIST_KEYS]).map(str::to_owned).collect()),
                _ => None,
            },
            required: strings(&json["required"]).map(str::to_owned).collect(),
            default,
            constraints: self.read_constraints(json),
            rules,
            cel_type: None,
        };
        schema.contains = schema.find_contents(place.is_root);
        if is_seen_by_rules {
            schema.cel_type = schema.find_cel_type(text(&json["format"]));
        }
        schema
    }

    fn read_optional(&mut self, json: &'j Value, place: Place) -> Option<Schema> {
        json.is_object().then(|| self.read(json, place))
    }

    fn read_constraints(&mut self, json: &'j Value) -> Option<Box<Constraints>> {
        let format = Format::named(text(&json["format"]));
        let width = match (Kind::of(json), text(&json["format"])) {
            (Kind::Integer, "int32") => Some(Width::Int32),
            (Kind::Number, "float") => Some(Width::Float),
            _ => None,
        };
        let constrains = |key: &String| key != "format" && CONSTRAINTS.contains(&key.as_str());
        if format.is_none() && width.is_none() && !json.as_object()?.keys().any(constrains) {
            return None;
        }
        let counts =
            |min: &str, max: &str| Counts { min: json[min].as_i64(), max: json[max].as_i64() };
        let bound = |limit: &str, exclusive: &str| {
            Some(Bound { value: json[limit].as_f64()?, is_exclusive: json[exclusive] == true })
        };
        let [all_of, any_of, one_of] = JUNCTORS.map(|junctor| {
            let schemas = list(&json[junctor]).iter();
            schemas.map(|json| self.read(json, Place::default())).collect::<Vec<Schema>>()
        });
        let pattern = json["pattern"].as_str().map(|text| {
            let new = || Arc::new(LazyPattern { text: text.to_owned(), compiled: OnceLock::new() });
            Arc::clone(self.patterns.entry(text).or_insert_with(new))
        });
        Some(Box::new(Constraints {
            format,
            width,
            pattern,
            allowed_values: list(&json["enum"]).to_vec(),
            minimum: bound("minimum", "exclusiveMinimum"),
            maximum: bound("maximum", "exclusiveMaximum"),
            multiple_of: json["multipleOf"].as_f64(),
            length: counts("minLength", "maxLength"),
            items: counts("minItems", "maxItems"),
            properties: counts("minProperties", "maxProperties"),
            all_of,
            any_of,
            one_of,
            not: self.read_optional(&json["not"], Place::default()),
        }))
    }
}
