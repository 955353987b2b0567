//! Reads what was stored in every way that clients do.

use serde_json::Value;

use super::client::{Call, Client, JSON};
use super::kind::Version;

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const METADATA: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
const OPENAPI_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// A name as a step of a path.
pub(super) fn escaped(name: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    name.bytes().map(escape).collect()
}

/// The objects of a version. A list, a watch, a table and single reads must agree on them.
pub(super) async fn objects(client: &mut Client, version: &Version) -> Vec<Value> {
    let collection = &version.collection;
    let listed = client.get(collection).await["items"].as_array().unwrap().clone();
    let mut read = Vec::new();
    for item in &listed {
        let name = escaped(item["metadata"]["name"].as_str().unwrap());
        let object = client.get(&format!("{collection}/{name}")).await;
        // The items of a built-in kind may lack `apiVersion` and `kind`.
        assert!(item.as_object().unwrap().iter().all(|(name, value)| object[name] == *value));
        read.push(object);
    }
    assert!(client.watched(collection).await == read, "{collection}: a watch has other objects");
    for (media_type, rows) in [(TABLE, "rows"), (METADATA, "items")] {
        let call = Call::read(&format!("{collection}?includeObject=Object"), media_type);
        let rows = client.must(call).await.json()[rows].as_array().map_or(0, Vec::len);
        assert_eq!(rows, read.len(), "{collection} as {media_type}");
    }
    client.must(Call::read(collection, "application/yaml")).await;
    read
}

/// Checks that discovery and OpenAPI have the versions. Version 2 has all kinds, and takes long.
pub(super) async fn documents(client: &mut Client, versions: &[Version], reads_v2: bool) {
    let has = |schemas: &Value, version: &Version| {
        let is_of_version = |schema: &Value| {
            let kind = &schema["x-kubernetes-group-version-kind"][0];
            let [group, name] = ["group", "version"].map(|part| kind[part].as_str().unwrap_or(""));
            kind["kind"] == version.kind && format!("{group}/{name}") == version.api_version
        };
        schemas.as_object().unwrap().values().any(is_of_version)
    };
    for version in versions {
        let api_version = &version.api_version;
        let resources = client.get(&format!("/apis/{api_version}")).await;
        assert_eq!(resources["resources"][0]["kind"], version.kind);
        let document = client.get(&format!("/openapi/v3/apis/{api_version}")).await;
        assert!(has(&document["components"]["schemas"], version), "v3 lacks {api_version}");
    }
    if reads_v2 {
        let document = client.must(Call::read("/openapi/v2", JSON)).await.json();
        assert!(versions.iter().all(|one| has(&document["definitions"], one)), "v2 lacks one");
        client.must(Call::read("/openapi/v2", OPENAPI_PROTOBUF)).await;
    }
}
