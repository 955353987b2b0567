//! Adds the aggregated APIs to the discovery documents, from what the checks have last found.
//!
//! A group version of a Service replaces that of custom resources, and any in `metrics.k8s.io`
//! replaces the whole built-in group.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResource;
use pontoon_model::resource::{ResourceRegistry, compare_versions};
use serde::Deserialize;
use serde_json::{Value, json};

use super::remote::{Endpoint, Remote, Remotes};
use crate::{discovery, metrics_group};

/// The `groupPriorityMinimum` and `versionPriority` of custom resources.
pub(super) const CUSTOM_PRIORITIES: (i32, i32) = (1000, 100);

impl Remotes {
    /// Completes `/apis` in the older format.
    pub(crate) fn add_to_groups(&self, document: &mut Value) {
        self.add_groups(
            &mut document["groups"],
            "/name",
            |name| json!({"name": name}),
            |group| {
                self.add_to_group(group);
            },
        );
    }

    /// Completes `/apis/GROUP`.
    pub(crate) fn add_to_group(&self, group: &mut Value) {
        let name = group["name"].as_str().unwrap_or_default().to_owned();
        self.add_versions(&name, &mut group["versions"], |remote| {
            let version = &remote.checked.endpoint.version;
            json!({"groupVersion": format!("{name}/{version}"), "version": version})
        });
        group["preferredVersion"] = group["versions"][0].clone();
    }

    /// Completes `/apis` with aggregated discovery.
    pub(crate) fn add_to_aggregated(&self, document: &mut Value) {
        let new = |name: &str| json!({"metadata": {"name": name, "creationTimestamp": null}});
        self.add_groups(&mut document["items"], "/metadata/name", new, |group| {
            let name = group["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            self.add_versions(&name, &mut group["versions"], |remote| {
                let findings = remote.checked.findings();
                json!({
                    "version": remote.checked.endpoint.version,
                    "resources": findings.resources.as_deref().unwrap_or_default(),
                    "freshness": if findings.is_current { "Current" } else { "Stale" },
                })
            });
        });
    }

    /// Completes `/openapi/v3`.
    pub(crate) fn add_to_schemas(&self, index: &mut Value) {
        let Some(paths) = index["paths"].as_object_mut() else { return };
        for remote in &self.served {
            let path = remote.checked.endpoint.path();
            match remote.checked.findings().schema_url.as_ref().filter(|_| remote.is_available) {
                Some(url) => paths.insert(path, json!({"serverRelativeURL": url})),
                None => paths.remove(&path),
            };
        }
    }

    /// Adds the missing groups, completes all that are aggregated, and sorts by priority. Built-in
    /// groups stay first, so that no server takes their resources' names.
    fn add_groups(
        &self,
        groups: &mut Value,
        name_at: &str,
        new: impl Fn(&str) -> Value,
        complete: impl Fn(&mut Value),
    ) {
        let Some(groups) = groups.as_array_mut().filter(|_| !self.served.is_empty()) else {
            return;
        };
        let name_of = |group: &Value| {
            group.pointer(name_at).and_then(Value::as_str).unwrap_or_default().to_owned()
        };
        let mut priorities = BTreeMap::<&str, i32>::new();
        for remote in &self.served {
            let highest = priorities.entry(&remote.checked.endpoint.group).or_default();
            *highest = remote.group_priority.max(*highest);
        }
        for name in priorities.keys() {
            let known = groups.iter().position(|group| name_of(group) == *name);
            let index = known.unwrap_or_else(|| {
                groups.push(new(name));
                groups.len() - 1
            });
            complete(&mut groups[index]);
        }
        priorities.entry(metrics_group::GROUP).or_default();
        let built_in = discovery::group_names(&ResourceRegistry::default());
        priorities.extend(built_in.into_iter().map(|name| (name, i32::MAX)));
        groups.sort_by_cached_key(|group| {
            let priority = priorities.get(name_of(group).as_str());
            Reverse(priority.copied().unwrap_or(CUSTOM_PRIORITIES.0))
        });
    }

    /// Adds the aggregated versions of a group to its local ones, the preferred one first.
    fn add_versions(&self, group: &str, versions: &mut Value, entry: impl Fn(&Remote) -> Value) {
        if !self.has_group(group) {
            return;
        }
        let version_of = |entry: &Value| entry["version"].as_str().unwrap_or_default().to_owned();
        let local = versions.as_array().into_iter().flatten().filter(|local| {
            group != metrics_group::GROUP && self.find(group, &version_of(local)).is_none()
        });
        let mut all = Vec::from_iter(local.map(|local| (CUSTOM_PRIORITIES.1, local.clone())));
        let remotes = self.served.iter().filter(|remote| remote.checked.endpoint.group == group);
        all.extend(remotes.map(|remote| (remote.version_priority, entry(remote))));
        all.sort_by(|(a, one), (b, other)| {
            b.cmp(a).then_with(|| compare_versions(&version_of(one), &version_of(other)))
        });
        *versions = all.into_iter().map(|(_, entry)| entry).collect();
    }
}

/// The entries for aggregated discovery; `None` unless the document is an APIResourceList. Only
/// known fields of the right types pass: one bad entry would break `/apis` for all clients.
pub(super) fn resources(endpoint: &Endpoint, document: &[u8]) -> Option<Vec<Value>> {
    #[derive(Deserialize)]
    struct ResourceList {
        #[serde(rename = "groupVersion")]
        _group_version: String,
        resources: Option<Vec<APIResource>>,
    }
    let list: ResourceList = serde_json::from_slice(document).ok()?;
    let mut entries = BTreeMap::<&str, Value>::new();
    for resource in list.resources.iter().flatten() {
        let or = |own: &Option<String>, other: &str| {
            own.as_deref().filter(|own| !own.is_empty()).unwrap_or(other).to_owned()
        };
        let kind = json!({
            "group": or(&resource.group, &endpoint.group),
            "version": or(&resource.version, &endpoint.version),
            "kind": resource.kind,
        });
        let (name, subresource) = resource.name.split_once('/').unwrap_or((&resource.name, ""));
        // A subresource may be listed without its parent, which then has no kind.
        let entry = entries.entry(name).or_insert_with(|| {
            json!({
                "resource": name,
                "responseKind": {"group": "", "version": "", "kind": ""},
                "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
                "singularResource": "",
                "verbs": [],
            })
        });
        if subresource.is_empty() {
            entry["responseKind"] = kind;
            entry["singularResource"] = json!(resource.singular_name);
            entry["verbs"] = json!(resource.verbs);
            let names =
                [("shortNames", &resource.short_names), ("categories", &resource.categories)];
            for (field, names) in names.into_iter().filter(|(_, names)| names.is_some()) {
                entry[field] = json!(names);
            }
            continue;
        }
        let own =
            json!({"subresource": subresource, "responseKind": kind, "verbs": resource.verbs});
        match &mut entry["subresources"] {
            Value::Array(known) => known.push(own),
            none => *none = json!([own]),
        }
    }
    Some(entries.into_values().collect())
}
