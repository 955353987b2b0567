//! Ingresses that were written for Traefik: those of the class `traefik`, those that name its
//! middlewares, and those that configure its routers and rely on the default class of k3s.
//!
//! The built-in IngressClass has a record of those that must stay unpublished until their `spec`
//! changes. A migration fills it, and until the record exists, none is published.

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use pontoon_cache::Cache;
use pontoon_cache::operators::TRAEFIK;
use pontoon_model::names::{ANNOTATION_UNSERVED_INGRESSES, INGRESS_CLASS};
use pontoon_model::traefik::{ANNOTATION_MIDDLEWARES, ANNOTATION_PREFIX, CLASS, CONTROLLER};
use pontoon_routes::ingress::class_of;

/// The most Ingresses in the record. With more, the record is [`ALL`].
const RECORDED_MAX: usize = 1_000;
const ALL: &str = "*";

/// Whether an Ingress was written for Traefik.
pub(crate) fn is_for_traefik(ingress: &Ingress) -> bool {
    let mut names = ingress.metadata.annotations.iter().flatten().map(|(name, _)| name.as_str());
    match class_of(ingress) {
        Some(CLASS) => true,
        Some(_) => names.any(|name| name == ANNOTATION_MIDDLEWARES),
        None => names.any(|name| name.starts_with(ANNOTATION_PREFIX)),
    }
}

/// Whether an Ingress was written for Traefik, or would be served by the Traefik of k3s.
pub(crate) fn may_be_for_traefik(ingress: &Ingress) -> bool {
    class_of(ingress).is_none() || is_for_traefik(ingress)
}

/// The value of [`ANNOTATION_UNSERVED_INGRESSES`] for a cluster that has these Ingresses.
#[must_use]
pub fn unserved_record(ingresses: impl Iterator<Item = Ingress>) -> String {
    let entries: Vec<String> = ingresses
        .filter(is_for_traefik)
        .map(|ingress| {
            let uid = ingress.metadata.uid.unwrap_or_default();
            format!("{uid}={}", ingress.metadata.generation.unwrap_or_default())
        })
        .take(RECORDED_MAX + 1)
        .collect();
    if entries.len() > RECORDED_MAX { ALL.to_owned() } else { entries.join(",") }
}

/// Whether an IngressClass of any name has Traefik's controller.
pub(crate) fn has_own_class(cache: &Cache) -> bool {
    cache.list::<IngressClass>(None).any(|class| {
        class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER)
    })
}

/// Whether a real Traefik counts as installed. IngressRoutes from before an upgrade need no record:
/// they had their CRD, which counts.
pub(crate) fn is_installed(cache: &Cache) -> bool {
    has_own_class(cache) || TRAEFIK.iter().any(|traefik| traefik.is_in_charge(cache))
}

/// Whether the record keeps an Ingress as it was before the upgrade.
pub(crate) fn predates_upgrade(cache: &Cache, ingress: &Ingress) -> bool {
    let record = cache
        .get::<IngressClass>(None, INGRESS_CLASS)
        .and_then(|class| class.metadata.annotations.as_ref()?.get(ANNOTATION_UNSERVED_INGRESSES));
    record.is_none_or(|record| is_recorded(record, ingress))
}

/// Whether Pontoon serves this Ingress instead of Traefik.
pub(super) fn stands_in(cache: &Cache, ingress: &Ingress) -> bool {
    is_for_traefik(ingress) && !is_installed(cache) && !predates_upgrade(cache, ingress)
}

fn is_recorded(record: &str, ingress: &Ingress) -> bool {
    let meta = &ingress.metadata;
    let is_unchanged = |generation: &str| {
        // A deletion that waits for finalizers may raise the generation, too.
        meta.deletion_timestamp.is_some()
            || generation.parse::<i64>() == Ok(meta.generation.unwrap_or_default())
    };
    let mut entries = record.split(',').filter_map(|entry| entry.split_once('='));
    record == ALL
        || entries
            .any(|(uid, generation)| meta.uid.as_deref() == Some(uid) && is_unchanged(generation))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ingress(uid: &str, generation: i64, class: &str) -> Ingress {
        let meta = json!({"uid": uid, "generation": generation});
        let ingress = json!({"metadata": meta, "spec": {"ingressClassName": class}});
        serde_json::from_value(ingress).unwrap()
    }

    #[test]
    fn an_ingress_stays_in_the_record_until_it_changes() {
        let record =
            unserved_record([ingress("a", 2, CLASS), ingress("b", 1, "nginx")].into_iter());
        assert_eq!(record, "a=2");
        assert!(is_recorded(&record, &ingress("a", 2, CLASS)));
        assert!(!is_recorded(&record, &ingress("a", 3, CLASS)));
        assert!(!is_recorded(&record, &ingress("c", 2, CLASS)));
    }

    #[test]
    fn a_record_that_would_be_too_long_covers_all_ingresses() {
        let record = unserved_record(std::iter::repeat_n(ingress("a", 1, CLASS), RECORDED_MAX + 1));
        assert!(is_recorded(&record, &ingress("b", 1, CLASS)));
    }
}
