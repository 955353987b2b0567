//! Writes the `compose.override.yaml` that adapts an app from Dokploy to a cluster. The app's own
//! Compose file keeps its comments and line numbers.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::config::config_error;
use crate::error::{ComposeError, ComposeResult};
use crate::yaml::{self, YamlMap, YamlNode, YamlValue};

/// The network that Dokploy's proxy uses to reach services.
const PROXY_NETWORK: &str = "dokploy-network";
/// Templates often mount these without `:ro`, which needs a grant, only to share the server's time
/// zone.
const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// `routes` has the items of `x-ports` by service.
pub(super) fn override_file(
    compose: &str,
    routes: &BTreeMap<String, Vec<String>>,
) -> ComposeResult<String> {
    let documents = yaml::documents("docker-compose.yml", Path::new("/"), compose)?;
    let section = |name: &str| documents.first()?.map()?.get(name)?.map();
    let services = section("services").filter(|services| !services.is_empty());
    let services =
        services.ok_or_else(|| ComposeError::new("docker-compose.yml has no services"))?;
    if let Some(name) = routes.keys().find(|name| !services.contains_key(*name)) {
        return Err(config_error(format!("a domain points to {name}, which is not a service")));
    }

    let mut lines = vec!["# Pontoon's changes to the template.".to_owned(), "services:".to_owned()];
    for (name, service) in services {
        let mut fields = Vec::new();
        if let Some(routes) = routes.get(name) {
            fields.push(format!("    x-ports: {}", Value::from(routes.clone())));
        }
        if let Some(service) = service.map() {
            if service.contains_key("build") {
                return Err(ComposeError::new(format!(
                    "the service {name} is built from source, but templates can only use prebuilt \
                     images"
                )));
            }
            fields.extend(without(service, "ports", is_for_proxy));
            fields.extend(without(service, "volumes", is_time_zone));
        }
        let empty = if fields.is_empty() { " {}" } else { "" };
        lines.push(format!("  {}:{empty}", Value::from(name.as_str())));
        lines.extend(fields);
    }
    if section("networks").is_some_and(|networks| networks.contains_key(PROXY_NETWORK)) {
        lines.push(format!("networks:\n  {PROXY_NETWORK}: !override {{}}"));
    }
    Ok(lines.join("\n") + "\n")
}

/// The line that replaces a service's list with one that lacks some items.
fn without(service: &YamlMap, field: &str, is_dropped: fn(&YamlNode) -> bool) -> Option<String> {
    let YamlValue::List(items) = &service.get(field)?.value else { return None };
    let kept = Vec::from_iter(items.iter().filter(|item| !is_dropped(item)).map(to_json));
    (kept.len() < items.len()).then(|| format!("    {field}: !override {}", Value::from(kept)))
}

/// Dokploy's templates list a port without a public number to say where a service listens. Docker
/// would publish it on a random port, even for a database.
fn is_for_proxy(port: &YamlNode) -> bool {
    match &port.value {
        YamlValue::Text(text) => !text.replace(":-", "").replace(":?", "").contains(':'),
        YamlValue::Map(fields) => !fields.contains_key("published"),
        YamlValue::Null | YamlValue::List(_) => false,
    }
}

fn is_time_zone(mount: &YamlNode) -> bool {
    let short = mount.text().and_then(|text| text.split(':').next());
    let source = short.or_else(|| mount.map()?.get("source")?.text());
    source.is_some_and(|source| TIME_ZONE_FILES.contains(&source))
}

fn to_json(node: &YamlNode) -> Value {
    match &node.value {
        YamlValue::Null => Value::Null,
        YamlValue::Text(text) => text.as_str().into(),
        YamlValue::List(items) => items.iter().map(to_json).collect(),
        YamlValue::Map(map) => map.iter().map(|(name, it)| (name.clone(), to_json(it))).collect(),
    }
}
