//! Writes to a store that has reached its quota.

use pontoon_model::resource::{CONFIG_MAPS, NAMESPACES};
use pontoon_rbac::Identity;
use serde_json::json;

use super::fixture;
use crate::options::{DeleteOptions, Patch, WriteOptions, WrittenPart};

#[tokio::test]
async fn deletions_and_settings_pass_even_when_the_reserve_is_used_up() {
    let (fixture, options) = (fixture().await, WriteOptions::default());
    let large = |name: &str| {
        let metadata = json!({"name": name, "finalizers": ["example.com/keep"]});
        json!({"metadata": metadata, "data": {"a": "x".repeat(1_000_000)}})
    };
    fixture.make(CONFIG_MAPS, large("first")).await.unwrap();
    fixture.store().set_quota(Some(1_000_000));

    let (client, namespace) = (fixture.as_user(Identity::new("ann", []).into()), Some("default"));
    let small = json!({"metadata": {"name": "new"}});
    let refused = client.create(CONFIG_MAPS, namespace, small, &options).await.unwrap_err();
    assert_eq!(refused.code, 500);
    assert!(refused.message.contains("etcdserver: mvcc: database space exceeded"), "{refused:?}");

    let own = client.with_reserve();
    let mut created = Vec::new();
    for number in 0..20 {
        let body = large(&format!("own-{number}"));
        created.push(own.create(CONFIG_MAPS, namespace, body, &options).await.is_ok());
    }
    assert_eq!(created.iter().filter(|is_created| **is_created).count(), 17, "16 MiB and one");

    let patch = async |resource, namespace, name, metadata| {
        let patch = Patch::Merge(json!({"metadata": metadata}));
        client.patch(resource, namespace, name, &patch, WrittenPart::None, &options).await
    };
    let setting = json!({"annotations": {"settings.pontoon.io/store-quota": "4Gi"}});
    patch(NAMESPACES, None, "kube-system", setting).await.unwrap();
    let label = json!({"labels": {"a": "b"}});
    assert_eq!(patch(CONFIG_MAPS, namespace, "first", label).await.unwrap_err().code, 500);
    let deleted = client.delete(CONFIG_MAPS, namespace, "first", &DeleteOptions::default()).await;
    assert!(deleted.unwrap().meta.is_terminating());
    patch(CONFIG_MAPS, namespace, "first", json!({"finalizers": null})).await.unwrap();
    assert!(fixture.get(CONFIG_MAPS, namespace, "first").await.unwrap_err().is_not_found());
}
