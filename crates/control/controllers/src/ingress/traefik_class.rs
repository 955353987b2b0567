//! The ingress class `traefik`, which manifests written for k3s use.
//!
//! Earlier versions didn't serve this class, and an upgrade must not publish a site. So the first
//! leader that knows the class records the existing Ingresses on the built-in IngressClass. Each
//! stays unserved until its `spec` changes. Without the record, none is served.

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use pontoon_cache::Cache;
use pontoon_model::names::{ANNOTATION_UNSERVED_INGRESSES, INGRESS_CLASS};
use pontoon_routes::ingress::class_of;

pub(super) const NAME: &str = "traefik";
/// Traefik also serves the class while its own IngressClass has another name.
const CONTROLLER: &str = "traefik.io/ingress-controller";
/// The most Ingresses in the record. With more, the record is [`ALL`].
const RECORDED_MAX: usize = 1_000;
const ALL: &str = "*";

/// The value of [`ANNOTATION_UNSERVED_INGRESSES`] for a cluster that has these Ingresses.
#[must_use]
pub fn unserved_record(ingresses: impl Iterator<Item = Ingress>) -> String {
    let entries: Vec<String> = ingresses
        .filter(|ingress| class_of(ingress) == Some(NAME))
        .map(|ingress| {
            let uid = ingress.metadata.uid.unwrap_or_default();
            format!("{uid}={}", ingress.metadata.generation.unwrap_or_default())
        })
        .take(RECORDED_MAX + 1)
        .collect();
    if entries.len() > RECORDED_MAX { ALL.to_owned() } else { entries.join(",") }
}

/// Whether nodes serve an Ingress of this class, given that no IngressClass has the name.
pub(super) fn is_served(cache: &Cache, ingress: &Ingress) -> bool {
    let has_traefik = cache.list::<IngressClass>(None).any(|class| {
        class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER)
    });
    let record = cache
        .get::<IngressClass>(None, INGRESS_CLASS)
        .and_then(|class| class.metadata.annotations.as_ref()?.get(ANNOTATION_UNSERVED_INGRESSES));
    !has_traefik && record.is_some_and(|record| !is_recorded(record, ingress))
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
        let record = unserved_record([ingress("a", 2, NAME), ingress("b", 1, "nginx")].into_iter());
        assert_eq!(record, "a=2");
        assert!(is_recorded(&record, &ingress("a", 2, NAME)));
        assert!(!is_recorded(&record, &ingress("a", 3, NAME)));
        assert!(!is_recorded(&record, &ingress("c", 2, NAME)));
    }

    #[test]
    fn a_record_that_would_be_too_long_covers_all_ingresses() {
        let record = unserved_record(std::iter::repeat_n(ingress("a", 1, NAME), RECORDED_MAX + 1));
        assert!(is_recorded(&record, &ingress("b", 1, NAME)));
    }
}
