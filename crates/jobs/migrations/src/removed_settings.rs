//! Deletes the annotations of the settings that 0.7.0 removed.

use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::NAMESPACES;
use pontoon_model::settings::ANNOTATION_PREFIX;
use serde_json::Value;

use crate::Migration;

pub(crate) const MIGRATION: Migration = Migration {
    name: "delete-removed-settings",
    // Until then, nodes of the previous release still follow the settings, also after a rollback.
    protocol: 11,
    run: |context| {
        Box::pin(context.rewrite_all(NAMESPACES, |namespace| {
            delete_settings(namespace);
            Ok(())
        }))
    },
};

const REMOVED: [&str; 5] = [
    "ingress-cross-namespace",
    "ingress-normalize-paths",
    "pre-deploy-copies",
    "stack-grants",
    "volume-guard",
];

fn delete_settings(namespace: &mut Value) {
    if namespace["metadata"]["name"] == NAMESPACE_SYSTEM
        && let Some(Value::Object(annotations)) = namespace.pointer_mut("/metadata/annotations")
    {
        for name in REMOVED {
            annotations.remove(&format!("{ANNOTATION_PREFIX}{name}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::validate;
    use serde_json::json;

    use super::*;
    use crate::testing::TestStore;

    fn kube_system(annotations: &Value) -> Value {
        let metadata = json!({"name": NAMESPACE_SYSTEM, "annotations": annotations});
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    }

    #[tokio::test]
    async fn only_the_removed_settings_are_deleted() {
        let kept = json!({"settings.pontoon.io/kube-dns": "false", "example.com/owner": "ann"});
        let mut before = kept.clone();
        for name in REMOVED {
            before[format!("{ANNOTATION_PREFIX}{name}")] = json!("false");
        }
        let store = TestStore::new().await;
        store.put(NAMESPACES, kube_system(&before)).await;

        assert!(store.migrate(&MIGRATION).await.is_empty());
        let after = store.get(NAMESPACES, "", NAMESPACE_SYSTEM).await;
        assert_eq!(after["metadata"]["annotations"], kept);
    }

    #[test]
    fn a_removed_setting_blocks_no_write_but_cannot_be_set_again() {
        let is_valid = |new: &Value, old: &Value| {
            validate::update(NAMESPACES, &kube_system(new), &kube_system(old)).unwrap().is_empty()
        };
        let stored = json!({"settings.pontoon.io/stack-grants": "false"});
        let mut changed = stored.clone();
        changed["settings.pontoon.io/kube-dns"] = json!("false");

        assert!(is_valid(&changed, &stored));
        assert!(!is_valid(&stored, &json!({})));
    }
}
