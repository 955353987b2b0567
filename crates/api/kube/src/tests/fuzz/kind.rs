//! The kind whose objects a run writes.

use std::sync::LazyLock;

use pontoon_model::resource::{self, Resource};
use serde_json::{Value, json};

use super::changes::damage;
use super::dice::Dice;
use super::schemas::fitting;

/// An object of each built-in kind that is in a namespace.
static EXAMPLES: LazyLock<Vec<(&Resource, Value)>> = LazyLock::new(|| {
    let cases = include_str!("../../../testdata/reference/kinds.yaml");
    let cases: Vec<Value> = serde_saphyr::from_str(cases).unwrap();
    let with_resource = |mut case: Value| {
        let object = case["object"].take();
        let is_of_object = |one: &&Resource| {
            object["kind"] == one.kind && object["apiVersion"] == one.api_version()
        };
        let resource = resource::ALL.iter().copied().find(is_of_object)?;
        (resource.namespaced && object["metadata"]["namespace"].is_null())
            .then_some((resource, object))
    };
    cases.into_iter().filter_map(with_resource).collect()
});

/// A served version of the kind.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) api_version: String,
    pub(super) kind: String,
    /// The path of its objects.
    pub(super) collection: String,
    pub(super) subresources: Vec<String>,
    pub(super) is_stored: bool,
    pub(super) source: Source,
}

/// What objects are made from.
#[derive(Clone)]
pub(super) enum Source {
    Schema(Value),
    Example(Value),
}

impl Version {
    pub(super) fn all_of(definition: &Value, namespace: &str) -> Vec<Self> {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let spec = &definition["spec"];
        let scope = (spec["scope"] == "Namespaced").then(|| format!("/namespaces/{namespace}"));
        let scope = scope.unwrap_or_default();
        let read = |version: &Value| {
            let api_version = format!("{}/{}", text(&spec["group"]), text(&version["name"]));
            let has = |name: &&str| version["subresources"][*name].is_object();
            Self {
                kind: text(&spec["names"]["kind"]),
                collection: format!("/apis/{api_version}{scope}/widgets"),
                api_version,
                subresources: ["status", "scale"]
                    .into_iter()
                    .filter(has)
                    .map(String::from)
                    .collect(),
                is_stored: version["storage"] == true,
                source: Source::Schema(version["schema"]["openAPIV3Schema"].clone()),
            }
        };
        let versions = spec["versions"].as_array().unwrap().iter();
        versions.filter(|version| version["served"] == true).map(read).collect()
    }

    pub(super) fn built_in(dice: &mut Dice, namespace: &str) -> Self {
        let (resource, example) = dice.pick(&EXAMPLES);
        let (api_version, plural) = (resource.api_version(), resource.plural);
        let root = if resource.group.is_empty() { "api" } else { "apis" };
        let has = |name: &&str| resource.subresource(name).is_some();
        Self {
            kind: resource.kind.to_owned(),
            collection: format!("/{root}/{api_version}/namespaces/{namespace}/{plural}"),
            api_version,
            subresources: ["status", "scale"].into_iter().filter(has).map(String::from).collect(),
            is_stored: true,
            source: Source::Example(example.clone()),
        }
    }

    pub(super) fn is_custom(&self) -> bool {
        matches!(self.source, Source::Schema(_))
    }

    /// An object without a kind and a name.
    pub(super) fn object(&self, dice: &mut Dice) -> Value {
        let mut object = match &self.source {
            Source::Schema(schema) => fitting(dice, schema, 0),
            Source::Example(example) => {
                let mut object = example.clone();
                (0..dice.below(3)).for_each(|_| damage(dice, &mut object));
                object
            }
        };
        if !object.is_object() {
            object = json!({});
        }
        object["metadata"] = dice.json("metadata");
        object
    }

    /// Gives an object this kind, and a name.
    pub(super) fn identify(&self, object: &mut Value, name: &str) {
        object["apiVersion"] = json!(self.api_version);
        object["kind"] = json!(self.kind);
        if !object["metadata"].is_object() {
            object["metadata"] = json!({});
        }
        object["metadata"]["name"] = json!(name);
    }
}
