//! Plans the writes of a source's generated Ingresses.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, HTTPIngressRuleValue, Ingress, IngressRule, IngressSpec,
};
use pontoon_cache::{Cache, CachedObject, Key};
use pontoon_model::names::INGRESS_CLASS;
use pontoon_model::resource::INGRESSES;
use pontoon_model::traefik::{ANNOTATION_DEPENDS_ON, ANNOTATION_ROUTER, LABEL_GENERATED};
use serde_json::{Value, json};

use super::router::{Route, is_site_option};
use crate::edit;
use crate::generated_name::{SUFFIX_LENGTH, hash_text, join};
use crate::label_routes::site::restrictions;
use crate::plan::{PatchedPart, Plan, PlanAction};

/// The order of the writes, so that `/` is never open while `/admin` is unprotected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    WriteRestricted,
    WriteOpen,
    DeleteOpen,
    /// The Ingress without paths may have had a restricted route until now.
    WriteHosts,
    DeleteRestricted,
}

/// Plans the first step that isn't done. Each write makes the controller run again.
pub(super) fn plan(cache: &Cache, key: &Key, source: &CachedObject, wanted: &[Route]) -> Plan {
    let uid = source.meta().uid.as_str();
    let mut steps: BTreeMap<Step, Vec<PlanAction>> = BTreeMap::new();
    let mut kept = BTreeSet::new();
    for route in wanted {
        let own = choose_key(cache, key, uid, &route.id, &kept);
        let step = match restricts(&route.annotations) {
            _ if route.paths.values().all(Vec::is_empty) => Step::WriteHosts,
            true => Step::WriteRestricted,
            false => Step::WriteOpen,
        };
        if let Some(write) = write(cache, &own, route, (key, source)) {
            steps.entry(step).or_default().push(write);
        }
        kept.insert(own);
    }
    for (other, entry) in cache.dependents(uid) {
        let meta = entry.meta();
        if other.is(INGRESSES)
            && is_own(entry, uid)
            && !kept.contains(other)
            && !meta.is_terminating()
        {
            let step = if restricts(&meta.annotations) {
                Step::DeleteRestricted
            } else {
                Step::DeleteOpen
            };
            steps
                .entry(step)
                .or_default()
                .push(PlanAction::delete(other.clone(), meta.uid.clone()));
        }
    }

    let mut regarding = edit::object_reference(cache, key);
    regarding.api_version = Some(source.object.api_version().to_owned());
    let actions = steps.into_values().next().unwrap_or_default();
    Plan { actions, subject: Some(Box::new(regarding)), ..Plan::none() }
}

fn restricts(annotations: &BTreeMap<String, String>) -> bool {
    restrictions().any(|name| annotations.contains_key(name))
}

fn is_own(entry: &CachedObject, uid: &str) -> bool {
    entry.controller() == Some(uid) && entry.meta().labels.contains_key(LABEL_GENERATED)
}

/// The first name of a fixed sequence that no other Ingress has.
fn choose_key(cache: &Cache, source: &Key, uid: &str, id: &str, taken: &BTreeSet<Key>) -> Key {
    let base = source.name.replace('.', "-");
    let key = |n: u64| {
        let name = join(&base, &hash_text(&(uid, id, n), SUFFIX_LENGTH));
        Key::new(INGRESSES, source.namespace.as_deref(), &name)
    };
    let is_usable =
        |key: &Key| !taken.contains(key) && cache.entry(key).is_none_or(|entry| is_own(entry, uid));
    (0..u64::MAX).map(key).find(is_usable).expect("objects have only some of the names")
}

pub(super) fn spec(route: &Route) -> IngressSpec {
    let rule = |(host, paths): (&String, &Vec<HTTPIngressPath>)| IngressRule {
        host: (!host.is_empty()).then(|| host.clone()),
        http: (!paths.is_empty()).then(|| HTTPIngressRuleValue { paths: paths.clone() }),
    };
    IngressSpec {
        ingress_class_name: Some(INGRESS_CLASS.to_owned()),
        rules: Some(route.paths.iter().map(rule).collect()),
        tls: route.tls.clone().map(|tls| vec![tls]),
        default_backend: None,
    }
}

/// Creates or patches an Ingress; `None` if it's as it should be.
fn write(
    cache: &Cache,
    key: &Key,
    route: &Route,
    (source_key, source): (&Key, &CachedObject),
) -> Option<PlanAction> {
    let mut body = json!({"metadata": {"annotations": route.annotations}, "spec": spec(route)});
    if let Some(entry) = cache.entry(key) {
        let mut patch = edit::difference(&written_part(entry), &body)?;
        patch["metadata"]["resourceVersion"] = json!(entry.meta().resource_version.to_string());
        return Some(PlanAction::Patch { key: key.clone(), sub: PatchedPart::Whole, patch });
    }
    let mut owner = edit::controller_reference(source_key, &source.meta().uid);
    source.object.api_version().clone_into(&mut owner.api_version);
    body["apiVersion"] = json!(INGRESSES.api_version());
    body["kind"] = json!(INGRESSES.kind);
    let metadata = &mut body["metadata"];
    metadata["name"] = json!(key.name);
    metadata["labels"] = json!({LABEL_GENERATED: "true"});
    metadata["ownerReferences"] = json!([owner]);
    Some(PlanAction::Create { resource: INGRESSES, namespace: key.namespace.clone(), body })
}

/// The fields of a generated Ingress that come from its source.
fn written_part(entry: &CachedObject) -> Value {
    let is_written = |name: &str| {
        is_site_option(name) || [ANNOTATION_ROUTER, ANNOTATION_DEPENDS_ON].contains(&name)
    };
    let annotations = entry.meta().annotations.iter().filter(|(name, _)| is_written(name));
    let spec = entry.get::<Ingress>().map(|ingress| &ingress.spec);
    json!({"metadata": {"annotations": BTreeMap::from_iter(annotations)}, "spec": spec})
}
