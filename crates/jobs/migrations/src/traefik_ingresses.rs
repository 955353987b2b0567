//! Before 0.6.0, many Ingresses that were written for Traefik weren't served. An upgrade must not
//! publish them, so they are listed on the built-in IngressClass.
//!
//! Changing the Ingresses themselves wouldn't be enough: a GitOps tool would revert that at once.

use k8s_openapi::api::networking::v1::Ingress;
use pontoon_apiserver::WriteOptions;
use pontoon_controllers::ingress::unserved_record;
use pontoon_model::names::{
    ANNOTATION_UNSERVED_INGRESSES, INGRESS_CLASS, INGRESS_CONTROLLER, MANAGER_API_SERVER,
};
use pontoon_model::resource::{INGRESS_CLASSES, INGRESSES};
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::{Context, Migration};

pub(crate) const MIGRATION: Migration =
    Migration { name: "traefik-ingresses", protocol: 10, run: |context| Box::pin(run(context)) };

async fn run(context: &Context) -> Result<(), Status> {
    let objects = context.objects();
    let class = match objects.get(INGRESS_CLASSES, None, INGRESS_CLASS).await {
        Ok(class) if class.meta.annotations.contains_key(ANNOTATION_UNSERVED_INGRESSES) => {
            return Ok(());
        }
        // The first releases had no IngressClass.
        Err(status) if status.is_not_found() => {
            let spec = json!({"controller": INGRESS_CONTROLLER});
            let class = json!({"metadata": {"name": INGRESS_CLASS}, "spec": spec});
            let options = WriteOptions::by(MANAGER_API_SERVER);
            objects.create(INGRESS_CLASSES, None, class, &options).await?
        }
        class => class?,
    };

    let ingresses = context.list(INGRESSES).await?;
    let record = unserved_record(ingresses.iter().filter_map(|one| one.typed::<Ingress>().ok()));
    let add_record = |class: &mut Value| {
        class["metadata"]["annotations"][ANNOTATION_UNSERVED_INGRESSES] = json!(record);
        Ok(())
    };
    context.rewrite(&class, add_record).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;

    async fn put_ingress(store: &TestStore, name: &str, class: &str) {
        let metadata = json!({"namespace": "default", "name": name, "uid": name, "generation": 2});
        let spec = json!({"ingressClassName": class});
        store.put(INGRESSES, json!({"metadata": metadata, "spec": spec})).await;
    }

    #[tokio::test]
    async fn only_the_traefik_ingresses_from_before_the_upgrade_are_listed() {
        for has_class in [false, true] {
            let store = TestStore::new().await;
            if has_class {
                store.put(INGRESS_CLASSES, json!({"metadata": {"name": INGRESS_CLASS}})).await;
            }
            put_ingress(&store, "old", "traefik").await;
            put_ingress(&store, "served", "nginx").await;
            assert_eq!(store.migrate(&MIGRATION).await, []);

            put_ingress(&store, "new", "traefik").await;
            store.migrate(&MIGRATION).await;

            let class = store.get(INGRESS_CLASSES, "", INGRESS_CLASS).await;
            assert_eq!(class["metadata"]["annotations"][ANNOTATION_UNSERVED_INGRESSES], "old=2");
        }
    }
}
