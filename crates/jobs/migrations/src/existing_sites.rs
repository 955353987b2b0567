//! Before 0.7.0, sites ignored Traefik's entry points, and a wildcard certificate could cover
//! another namespace's host. An upgrade must not close these sites, so it records them as exempt.

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_controllers::existing_sites::{ANNOTATION, REVISION_ANNOTATION, record};
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::{INGRESSES, NAMESPACES};
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration =
    Migration { name: "existing-sites", protocol: 10, run: |context| Box::pin(run(context)) };

async fn run(context: &Context) -> Result<(), Status> {
    let objects = context.objects();
    let system = match objects.get(NAMESPACES, None, NAMESPACE_SYSTEM).await {
        // A new cluster may not have its namespaces yet.
        Err(status) if status.is_not_found() => {
            objects.bootstrap().await?;
            objects.get(NAMESPACES, None, NAMESPACE_SYSTEM).await?
        }
        system => system?,
    };
    if system.meta.annotations.contains_key(ANNOTATION) {
        return Ok(());
    }
    let ingresses = context.list(INGRESSES).await?;
    let record = record(ingresses.iter().filter_map(|one| one.typed::<Ingress>().ok()));
    let revision = objects.store().revision().to_string();
    let add_record = |namespace: &mut Value| {
        namespace["metadata"]["annotations"][ANNOTATION] = json!(record);
        namespace["metadata"]["annotations"][REVISION_ANNOTATION] = json!(revision);
        Ok(())
    };
    context.rewrite(&system, add_record).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;

    async fn put_ingress(store: &TestStore, name: &str, created: &str) {
        let metadata = json!({"namespace": "default", "name": name, "creationTimestamp": created});
        store.put(INGRESSES, json!({"metadata": metadata, "spec": {}})).await;
    }

    #[tokio::test]
    async fn only_the_sites_from_before_the_upgrade_are_exempt() {
        let old = "2026-01-01T00:00:00Z";
        for (has_site, expected) in [(false, "none"), (true, old)] {
            let store = TestStore::new().await;
            if has_site {
                store.put(NAMESPACES, json!({"metadata": {"name": NAMESPACE_SYSTEM}})).await;
                put_ingress(&store, "old", old).await;
            }
            assert_eq!(store.migrate(&MIGRATION).await, []);

            put_ingress(&store, "new", "2026-02-01T00:00:00Z").await;
            store.migrate(&MIGRATION).await;

            let system = store.get(NAMESPACES, "", NAMESPACE_SYSTEM).await;
            assert_eq!(system["metadata"]["annotations"][ANNOTATION], expected);
            assert!(system["metadata"]["annotations"][REVISION_ANNOTATION].is_string());
        }
    }
}
