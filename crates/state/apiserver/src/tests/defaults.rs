//! Tests for default objects.

use pontoon_model::resource::CONFIG_MAPS;
use serde_json::{Value, json};

use super::fixture;

#[tokio::test(flavor = "multi_thread")]
async fn default_objects_are_created_and_reconciled() {
    let fixture = fixture().await;
    let metadata = json!({"name": "m", "namespace": "default"});
    let wanted = [(CONFIG_MAPS, json!({"metadata": metadata, "data": {"a": "1"}}))];
    let keep = |_: &Value, _: &Value| None;
    fixture.ensure(&wanted, keep).await.unwrap();
    fixture.ensure(&wanted, keep).await.unwrap();
    assert_eq!(fixture.value(CONFIG_MAPS, "m").await["data"], json!({"a": "1"}));
    let add_key = |existing: &Value, _: &Value| {
        let mut updated = existing.clone();
        updated["data"]["b"] = json!("2");
        Some(updated)
    };
    fixture.ensure(&wanted, add_key).await.unwrap();
    assert_eq!(fixture.value(CONFIG_MAPS, "m").await["data"], json!({"a": "1", "b": "2"}));
}
