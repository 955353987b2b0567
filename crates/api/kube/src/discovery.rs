//! The discovery documents, from which clients learn the served resources: a list for each group
//! version, and aggregated discovery.

use std::collections::BTreeSet;

use pontoon_model::resource::{Resource, ResourceRegistry, compare_versions};
use pontoon_model::traefik::LEGACY_GROUP;
use serde_json::{Map, Value, json};

use crate::deprecated_kinds;
use crate::metrics_group as metrics;
use crate::review_kinds::{self, Review};

/// `/`: the paths of documents. `groups` is the document of `/apis`.
pub(crate) fn root(groups: &Value) -> Value {
    let fixed = "/.well-known/openid-configuration /api /api/v1 /apis /healthz /livez /metrics \
                 /openapi/v2 /openapi/v3 /openid/v1/jwks /readyz /version";
    let mut paths: BTreeSet<String> = fixed.split(' ').map(str::to_owned).collect();
    for group in groups["groups"].as_array().into_iter().flatten() {
        let versions = group["versions"].as_array().into_iter().flatten();
        let names = versions.map(|version| &version["groupVersion"]).chain([&group["name"]]);
        paths.extend(names.filter_map(Value::as_str).map(|name| format!("/apis/{name}")));
    }
    json!({"paths": paths})
}

/// `/api`: the versions of the core group.
pub(crate) fn core_versions(host: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": host}],
    })
}

/// `/apis`: the named groups.
pub(crate) fn groups(registry: &ResourceRegistry) -> Value {
    let names = group_names(registry).into_iter().filter(|name| !name.is_empty());
    let groups: Vec<Value> =
        names.map(|name| group(registry, name)).chain([metrics::group()]).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// `/apis/<group>`.
pub(crate) fn group_document(registry: &ResourceRegistry, name: &str) -> Value {
    let is_metrics = name == metrics::GROUP;
    let mut document = if is_metrics { metrics::group() } else { group(registry, name) };
    document["kind"] = "APIGroup".into();
    document["apiVersion"] = "v1".into();
    document
}

fn group(registry: &ResourceRegistry, name: &str) -> Value {
    let versions: Vec<Value> = versions_of(registry, name)
        .into_iter()
        .map(|version| json!({"groupVersion": format!("{name}/{version}"), "version": version}))
        .collect();
    json!({"name": name, "versions": versions, "preferredVersion": versions.first()})
}

/// `/api/v1` or `/apis/<group>/<version>`: the resources and subresources.
pub(crate) fn resources(registry: &ResourceRegistry, group: &str, version: &str) -> Value {
    let entries = registry.in_version(group, version).flat_map(|resource| {
        let subresources = resource.subresources.iter().map(move |subresource| {
            let mut entry = json!({
                "name": format!("{}/{}", resource.plural, subresource.name),
                "singularName": "",
                "namespaced": resource.namespaced,
                "kind": subresource.kind,
                "verbs": subresource.verbs,
            });
            if (subresource.group, subresource.version) != (resource.group, resource.version) {
                entry["group"] = subresource.group.into();
                entry["version"] = subresource.version.into();
            }
            entry
        });
        std::iter::once(resource_entry(resource)).chain(subresources)
    });
    let reviews = reviews_in(group, version).map(|review| {
        json!({
            "name": review.plural,
            "singularName": review.singular,
            "namespaced": review.namespaced,
            "kind": review.kind,
            "verbs": ["create"],
        })
    });
    let resources: Vec<Value> = match group {
        metrics::GROUP => metrics::resources().into(),
        "" => entries.chain(deprecated_kinds::resources()).collect(),
        _ => entries.chain(reviews).collect(),
    };
    json!({
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": group_version(group, version),
        "resources": resources,
    })
}

fn resource_entry(resource: &Resource) -> Value {
    let mut entry = json!({
        "name": resource.plural,
        "singularName": resource.singular,
        "namespaced": resource.namespaced,
        "kind": resource.kind,
        "verbs": resource.verbs,
    });
    add_names(&mut entry, resource);
    entry
}

fn add_names(entry: &mut Value, resource: &Resource) {
    if !resource.short_names.is_empty() {
        entry["shortNames"] = json!(resource.short_names);
    }
    if !resource.categories.is_empty() {
        entry["categories"] = json!(resource.categories);
    }
}

/// `/api` with aggregated discovery: the core group. `version` is that of the format.
pub(crate) fn aggregated_core(registry: &ResourceRegistry, version: &str) -> Value {
    aggregated(vec![aggregated_group(registry, "")], version)
}

/// `/apis` with aggregated discovery: the named groups.
pub(crate) fn aggregated_groups(registry: &ResourceRegistry, version: &str) -> Value {
    let names = group_names(registry).into_iter().filter(|name| !name.is_empty());
    let groups = names.map(|name| aggregated_group(registry, name));
    aggregated(groups.chain([metrics::aggregated_group()]).collect(), version)
}

fn aggregated(groups: Vec<Value>, version: &str) -> Value {
    json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": format!("apidiscovery.k8s.io/{version}"),
        "metadata": {},
        "items": groups,
    })
}

fn aggregated_group(registry: &ResourceRegistry, name: &str) -> Value {
    let mut meta = Map::new();
    if !name.is_empty() {
        meta.insert("name".to_owned(), name.into());
    }
    meta.insert("creationTimestamp".to_owned(), Value::Null);
    let versions: Vec<Value> = versions_of(registry, name)
        .into_iter()
        .map(|version| {
            let mut resources: Vec<Value> = registry
                .in_version(name, version)
                .map(aggregated_resource)
                .chain(reviews_in(name, version).map(aggregated_review))
                .collect();
            if name.is_empty() {
                resources.extend(deprecated_kinds::aggregated_resources());
            }
            json!({"version": version, "resources": resources, "freshness": "Current"})
        })
        .collect();
    json!({"metadata": meta, "versions": versions})
}

fn aggregated_resource(resource: &'static Resource) -> Value {
    let subresources: Vec<Value> = resource
        .subresources
        .iter()
        .map(|subresource| {
            json!({
                "subresource": subresource.name,
                "responseKind":
                    group_version_kind(subresource.group, subresource.version, subresource.kind),
                "verbs": subresource.verbs,
            })
        })
        .collect();
    let mut entry = json!({
        "resource": resource.plural,
        "responseKind": group_version_kind(resource.group, resource.version, resource.kind),
        "scope": scope(resource.namespaced),
        "singularResource": resource.singular,
        "verbs": resource.verbs,
    });
    add_names(&mut entry, resource);
    if !subresources.is_empty() {
        entry["subresources"] = subresources.into();
    }
    entry
}

fn aggregated_review(review: &'static Review) -> Value {
    json!({
        "resource": review.plural,
        "responseKind": group_version_kind(review.group, review.version, review.kind),
        "scope": scope(review.namespaced),
        "singularResource": review.singular,
        "verbs": ["create"],
    })
}

fn group_version_kind(group: &str, version: &str, kind: &str) -> Value {
    json!({"group": group, "version": version, "kind": kind})
}

fn scope(namespaced: bool) -> &'static str {
    if namespaced { "Namespaced" } else { "Cluster" }
}

/// All groups but that of metrics, the core group (empty) first. Clients take the first group that
/// has a resource's name, so the built-in ones come before those of custom resources.
pub(crate) fn group_names(registry: &ResourceRegistry) -> Vec<&'static str> {
    let of_resources = registry.iter().map(|resource| (resource.is_custom, resource.group));
    let of_reviews = review_kinds::ALL.iter().map(|review| (false, review.group));
    // `kubectl get ingressroutes` must find those of Traefik's present group.
    let rank = |(is_custom, name): (bool, &'static str)| (is_custom, name == LEGACY_GROUP, name);
    let ordered: BTreeSet<_> = of_resources.chain(of_reviews).map(rank).collect();
    let mut seen = BTreeSet::from([metrics::GROUP]);
    ordered.into_iter().map(|(.., name)| name).filter(|name| seen.insert(name)).collect()
}

/// The versions of a group, the preferred one first.
pub(crate) fn versions_of(registry: &ResourceRegistry, group: &str) -> Vec<&'static str> {
    let of_reviews = review_kinds::ALL.iter().filter(|review| review.group == group);
    let mut versions: Vec<&'static str> = of_reviews.map(|review| review.version).collect();
    versions.extend(registry.versions(group));
    versions.sort_unstable_by(|one, other| compare_versions(one, other));
    versions.dedup();
    versions
}

/// The reviews of a group version.
pub(crate) fn reviews_in(group: &str, version: &str) -> impl Iterator<Item = &'static Review> {
    review_kinds::ALL.iter().filter(move |r| r.group == group && r.version == version)
}

/// `v1` or `apps/v1`.
fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}
