//! Reads the entry points in the HelmChartConfig with which k3s configures its Traefik.

use std::sync::Arc;

use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::names::NAMESPACE_SYSTEM;
use serde::Deserialize;
use serde_json::Value;

use super::lookup::spec_of;
use crate::entry_points::{EntryPoints, StaticOptions};

const GROUP: &str = "helm.cattle.io";
const PLURAL: &str = "helmchartconfigs";
const NAME: &str = "traefik";
/// Values without any of these words have nothing that applies, and aren't parsed.
const KEYWORDS: [&str; 3] = ["middlewares", "redirect", "options"];
/// Ends the reason why the configuration closes a route.
pub(super) const ORIGIN: &str = "the HelmChartConfig kube-system/traefik applies it to this route";

#[derive(Debug, thiserror::Error)]
#[error("the HelmChartConfig kube-system/traefik has invalid values ({0}); correct or delete it")]
pub(super) struct InvalidValues(String);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    values_content: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ChartValues {
    ports: Value,
    global_arguments: Option<Vec<String>>,
    additional_arguments: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Variable {
    name: String,
    value: Value,
}

pub(super) fn is_key(key: &Key) -> bool {
    (key.resource.group, key.resource.plural) == (GROUP, PLURAL)
        && (key.namespace(), key.name.as_str()) == (NAMESPACE_SYSTEM, NAME)
}

pub(super) fn entry(cache: &Cache) -> Option<&Arc<CachedObject>> {
    let kind = cache.registry.custom(GROUP, PLURAL)?;
    cache.entry(&Key::new(kind, Some(NAMESPACE_SYSTEM), NAME))
}

pub(super) fn entry_points(cache: &Cache) -> Result<EntryPoints, InvalidValues> {
    let spec = entry(cache).and_then(|entry| Spec::deserialize(spec_of(&entry.object)).ok());
    let text = spec.unwrap_or_default().values_content;
    let lowercase = text.to_ascii_lowercase();
    if !KEYWORDS.iter().any(|word| lowercase.contains(word)) {
        return Ok(EntryPoints::default());
    }

    let values = pontoon_yaml::to_json(&text).map_err(|error| InvalidValues(error.to_string()))?;
    let values = Option::<ChartValues>::deserialize(values)
        .map_err(|error| InvalidValues(error.to_string()))?
        .unwrap_or_default();
    let mut options = StaticOptions::default();
    for variable in values.env.iter().flatten() {
        options.add_variable(&variable.name, variable.value.as_str().unwrap_or_default());
    }
    options.add_chart_ports(&values.ports);
    let flags = values.global_arguments.iter().chain(&values.additional_arguments).flatten();
    options.add_flags(flags.map(String::as_str));
    Ok(options.entry_points())
}
