//! Lets the sites of previews share a wildcard certificate, so that a branch costs no order.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_cache::relations::Relation;
use pontoon_cache::{Cache, CacheChange, CachedObject, Key};
use pontoon_model::certificate_problem::{CertificateProblem, CertificateProblemKind};
use pontoon_model::names::ANNOTATION_ACME_WILDCARDS;
use pontoon_model::resource::{INGRESSES, NAMESPACES, SECRETS};
use pontoon_routes::certificate::inspect;
use pontoon_routes::ingress::References;
use serde_json::{Value, json};

use crate::ingress::{has_same_routes, is_of_preview, owner_of, wildcards};

/// How a preview's host gets its certificate.
#[derive(Debug, PartialEq, Eq)]
enum Choice {
    /// From the Secret of another Ingress in its namespace.
    Given(String),
    Wildcard,
    /// The order of the wildcard fails, and the host has a certificate of its own meanwhile.
    Both,
    Own,
}

/// The field `tls` of a preview's Ingress with these hosts.
pub(super) fn tls(cache: &Cache, namespace: &str, hosts: &[&str]) -> Value {
    let (mut entries, mut ordered) = (Vec::new(), BTreeSet::new());
    for host in hosts.iter().copied().map(str::to_owned) {
        let wildcard = format!("*.{}", host.split_once('.').unwrap_or_default().1);
        match choose(cache, namespace, &wildcard) {
            Choice::Given(secret) => entries.push(json!({"hosts": [host], "secretName": secret})),
            Choice::Wildcard => ordered.extend([wildcard]),
            Choice::Both => ordered.extend([wildcard, host]),
            Choice::Own => ordered.extend([host]),
        }
    }

    entries.extend((!ordered.is_empty()).then(|| json!({ "hosts": ordered })));
    Value::Array(entries)
}

fn choose(cache: &Cache, namespace: &str, wildcard: &str) -> Choice {
    let relation = Relation::Host(wildcard.to_owned());
    let all = cache.related::<Ingress>(&relation);
    let near = all.filter(|ingress| ingress.metadata.namespace.as_deref() == Some(namespace));
    let (previews, others): (Vec<_>, Vec<_>) = near.partition(|ingress| is_of_preview(ingress));
    let secret_of = |ingress: &&Arc<Ingress>| {
        let name = References::of(ingress).hosts.remove(wildcard)??.secret?;
        cache.entry(&Key::new(SECRETS, Some(namespace), &name))
    };

    let mut given = others.iter().filter_map(secret_of);
    if let Some(secret) = given.find(|secret| is_certified(secret, wildcard)) {
        return Choice::Given(secret.meta().name.clone());
    }

    let has_dns =
        cache.setting_annotations().is_some_and(|all| all.contains_key(ANNOTATION_ACME_WILDCARDS));
    let is_free = others.is_empty()
        && owner_of(cache, wildcard, None).is_none_or(|owner| owner.namespace == namespace);
    // No CA certifies all names of a top-level domain.
    if !has_dns
        || !is_free
        || wildcard.matches('.').count() < 2
        || wildcards::check(cache, namespace, wildcard).is_err()
    {
        return Choice::Own;
    }

    let has_failed = previews.iter().find_map(secret_of).is_some_and(|secret| {
        let problem = CertificateProblem::read(&secret.meta().annotations);
        problem.is_some_and(|problem| problem.kind == CertificateProblemKind::NotIssued)
            && !is_certified(secret, wildcard)
    });
    if has_failed { Choice::Both } else { Choice::Wildcard }
}

fn is_certified(secret: &CachedObject, wildcard: &str) -> bool {
    let certificate = secret.object.typed().ok().and_then(|secret| inspect(&secret).ok());
    certificate.is_some_and(|found| {
        !found.is_self_signed && found.names.iter().any(|name| name == wildcard)
    })
}

/// The workloads of all previews, if a change is about a wildcard.
pub(super) fn keys(change: &CacheChange, cache: &Cache) -> Vec<Key> {
    let names_wildcard = |ingress: &Arc<Ingress>| {
        References::of(ingress).hosts.keys().any(|host| host.starts_with("*."))
    };
    let key = &change.key;
    let matters = if key.is(NAMESPACES) {
        let has_dns = |state: &&Arc<CachedObject>| {
            state.meta().annotations.contains_key(ANNOTATION_ACME_WILDCARDS)
        };
        change.states().filter(has_dns).count() == 1
    } else if key.is(SECRETS) {
        let relation = Relation::ServedWith(key.namespace().to_owned(), key.name.clone());
        cache.related::<Ingress>(&relation).any(names_wildcard)
    } else {
        key.is(INGRESSES)
            && !has_same_routes(change)
            && change.states().filter_map(|state| state.get::<Ingress>()).any(names_wildcard)
    };
    if !matters {
        return Vec::new();
    }

    let previews = cache.list::<Ingress>(None).filter(|ingress| is_of_preview(ingress));
    let owners = previews.flat_map(|ingress| ingress.metadata.owner_references.iter().flatten());
    owners.filter_map(|owner| Some(cache.by_uid(&owner.uid)?.0.clone())).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use pontoon_model::resource::Resource;
    use pontoon_model::stack::LABEL_PREVIEW_OF;

    use super::*;

    const WILDCARD: &str = "*.try.example.com";

    fn write(cache: &mut Cache, resource: &'static Resource, mut value: Value) {
        value["metadata"]["uid"] = value["metadata"]["name"].clone();
        let object = Object::from_value(resource, value, 1).unwrap();
        let (namespace, name) = (object.meta.namespace.clone(), object.meta.name.clone());
        cache.apply(resource, namespace.as_deref(), &name, Some(object)).unwrap();
    }

    #[test]
    fn previews_order_a_wildcard_where_they_can_get_it() {
        let mut cache = Cache::default();
        assert_eq!(choose(&cache, "shop", WILDCARD), Choice::Own);

        let system =
            json!({"name": "kube-system", "annotations": {ANNOTATION_ACME_WILDCARDS: "true"}});
        write(&mut cache, NAMESPACES, json!({ "metadata": system }));
        let shared = tls(&cache, "shop", &["a.try.example.com", "b.try.example.com"]);
        assert_eq!(shared, json!([{"hosts": [WILDCARD]}]));
        assert_eq!(choose(&cache, "shop", "*.com"), Choice::Own);

        let metadata =
            json!({"namespace": "shop", "name": "a", "labels": {LABEL_PREVIEW_OF: "shop"}});
        write(&mut cache, INGRESSES, json!({"metadata": metadata, "spec": {"tls": shared}}));
        assert_eq!(choose(&cache, "shop", WILDCARD), Choice::Wildcard);
        assert_eq!(choose(&cache, "blog", WILDCARD), Choice::Own);

        let problem =
            CertificateProblem { kind: CertificateProblemKind::NotIssued, text: "no zone".into() };
        let (name, annotations) = (
            "pontoon-wildcard-tls-try.example.com",
            CertificateProblem::annotations(Some(&problem)),
        );
        let metadata = json!({"namespace": "shop", "name": name, "annotations": annotations});
        write(&mut cache, SECRETS, json!({ "metadata": metadata }));
        assert_eq!(choose(&cache, "shop", WILDCARD), Choice::Both);
    }
}
