//! Creates the built-in IngressClass, and records on it once which Ingresses written for Traefik
//! an upgrade must not publish.

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_controllers::ingress::unserved_record;
use pontoon_model::names::{ANNOTATION_UNSERVED_INGRESSES, INGRESS_CLASS, INGRESS_CONTROLLER};
use pontoon_model::resource::{INGRESS_CLASSES, INGRESSES};
use pontoon_model::status::Status;
use pontoon_model::traefik::TRAEFIK_PROTOCOL;
use serde_json::{Value, json};

pub(super) async fn ensure(objects: &Objects) -> Result<(), Status> {
    let mut class =
        json!({"metadata": {"name": INGRESS_CLASS}, "spec": {"controller": INGRESS_CONTROLLER}});
    // After a downgrade, an earlier record would miss the Ingresses that were created meanwhile.
    if objects.store().protocol() < TRAEFIK_PROTOCOL {
        return objects.ensure(&[(INGRESS_CLASSES, class)], |_, _| None).await;
    }
    // The protocol version adds Traefik's kinds, but no watch reports that.
    objects.kinds().loaded_registry().await?;
    let existing = objects.get(INGRESS_CLASSES, None, INGRESS_CLASS).await;
    if existing.is_ok_and(|one| one.meta.annotations.contains_key(ANNOTATION_UNSERVED_INGRESSES)) {
        return Ok(());
    }
    // A damaged Ingress isn't served, and must not block the other default objects.
    let options = ListOptions::default();
    let (ingresses, _) = objects.list_intact(INGRESSES, None, &options).await?;
    let record =
        unserved_record(ingresses.items.iter().filter_map(|one| one.typed::<Ingress>().ok()));
    class["metadata"]["annotations"] = json!({ANNOTATION_UNSERVED_INGRESSES: record});
    objects.ensure(&[(INGRESS_CLASSES, class)], add_record).await
}

/// The existing class with the record; `None` if another manager has added it meanwhile.
fn add_record(existing: &Value, wanted: &Value) -> Option<Value> {
    let key = ANNOTATION_UNSERVED_INGRESSES;
    existing["metadata"]["annotations"][key].is_null().then(|| {
        let mut class = existing.clone();
        class["metadata"]["annotations"][key] = wanted["metadata"]["annotations"][key].clone();
        class
    })
}

#[cfg(test)]
mod tests {
    use pontoon_apiserver::WriteOptions;
    use pontoon_store::StoreConfig;

    use super::*;

    /// Ensures the class, creates an Ingress of the class `traefik`, and returns its uid and the
    /// record from before it.
    async fn ensure_and_create(objects: &Objects, name: &str) -> (String, Option<String>) {
        ensure(objects).await.unwrap();
        let class = objects.get(INGRESS_CLASSES, None, INGRESS_CLASS).await.unwrap();
        let spec = json!({"ingressClassName": "traefik", "rules": [{"host": "a.test"}]});
        let body = json!({"metadata": {"name": name}, "spec": spec});
        let options = WriteOptions::default();
        let ingress = objects.create(INGRESSES, Some("default"), body, &options).await.unwrap();
        (
            ingress.meta.uid.clone(),
            class.meta.annotations.get(ANNOTATION_UNSERVED_INGRESSES).cloned(),
        )
    }

    async fn objects_at(protocol: u32, dir: &std::path::Path) -> Objects {
        let config = StoreConfig { protocol, ..StoreConfig::new(dir, 1) };
        let objects = Objects::new(pontoon_cluster::testing::store(config).await);
        objects.bootstrap().await.unwrap();
        objects
    }

    #[tokio::test]
    async fn nothing_is_recorded_while_managers_can_be_downgraded() {
        let dir = tempfile::tempdir().unwrap();
        let objects = objects_at(TRAEFIK_PROTOCOL - 1, dir.path()).await;
        assert_eq!(ensure_and_create(&objects, "old").await.1, None);
    }

    #[tokio::test]
    async fn the_record_has_exactly_the_ingresses_from_before_it() {
        let dir = tempfile::tempdir().unwrap();
        let objects = objects_at(TRAEFIK_PROTOCOL, dir.path()).await;
        let (old, record) = ensure_and_create(&objects, "old").await;
        assert_eq!(record.as_deref(), Some(""));
        // An upgraded cluster has the Ingress, but no record.
        let options = pontoon_apiserver::DeleteOptions::default();
        objects.delete(INGRESS_CLASSES, None, INGRESS_CLASS, &options).await.unwrap();
        for name in ["new", "newer"] {
            assert_eq!(ensure_and_create(&objects, name).await.1, Some(format!("{old}=1")));
        }
    }

    #[test]
    fn the_record_is_written_only_once() {
        let class = |record: &str| {
            let annotations = json!({ANNOTATION_UNSERVED_INGRESSES: record});
            json!({"metadata": {"annotations": annotations}})
        };
        assert_eq!(add_record(&json!({"metadata": {}}), &class("a=1")), Some(class("a=1")));
        assert_eq!(add_record(&class(""), &class("a=1")), None);
    }
}
