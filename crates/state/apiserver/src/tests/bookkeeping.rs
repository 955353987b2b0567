//! Tests for the writes of clients that don't see Pontoon's bookkeeping.

use std::sync::Arc;

use pontoon_model::names::ANNOTATION_CONFIG_HASH as RECORD;
use pontoon_model::resource::CONFIG_MAPS;
use serde_json::{Value, json};

use super::fixture;
use crate::ClientRequest;
use crate::options::{Configuration, Patch, WriteOptions, WrittenPart};

const NAMESPACE: Option<&str> = Some("default");

fn config_map(annotations: &Value) -> Value {
    let metadata = json!({"name": "c", "annotations": annotations});
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_of_a_client_changes_the_bookkeeping() {
    let fixture = fixture().await;
    let stored = fixture.make(CONFIG_MAPS, config_map(&json!({RECORD: "kept"}))).await.unwrap();
    let (forged, options) = (config_map(&json!({RECORD: "forged"})), WriteOptions::by("client"));
    let (client, sub) = (fixture.without_plugins().hiding_bookkeeping(), WrittenPart::None);

    let replaced =
        client.update(CONFIG_MAPS, NAMESPACE, "c", config_map(&json!({})), sub, &options);
    assert_eq!(replaced.await.unwrap(), stored, "nothing is written");

    let path = "/metadata/annotations";
    for (patch, warnings) in [
        (Patch::Merge(json!({"metadata": {"annotations": null}})), 0),
        (Patch::Json(json!([{"op": "add", "path": path, "value": {"a": "b"}}])), 0),
        (Patch::Json(json!([{"op": "test", "path": path, "value": {"a": "b"}}])), 0),
        (Patch::Strategic(forged.clone()), 1),
        (Patch::Apply(Configuration { value: forged, force: false }), 1),
    ] {
        let request = Arc::new(ClientRequest::default());
        let client = client.for_client(Arc::clone(&request));
        let patched = client.patch(CONFIG_MAPS, NAMESPACE, "c", &patch, sub, &options).await;
        assert_eq!(patched.unwrap().meta.annotations[RECORD], "kept");
        assert_eq!(request.notes().warnings.len(), warnings);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_cannot_write_bookkeeping() {
    let fixture = fixture().await;
    let client = fixture.without_plugins().hiding_bookkeeping();
    let body = config_map(&json!({RECORD: "sent"}));
    let created =
        client.create(CONFIG_MAPS, NAMESPACE, body, &WriteOptions::default()).await.unwrap();
    assert!(!created.meta.annotations.contains_key(RECORD));
}
