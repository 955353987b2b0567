//! OpenAPI schemas for `kubectl apply`, `explain` and other tools: v3 for each group version, and
//! v2 for all. A document is built when it is first asked for, and kept compressed until its kinds
//! change.

mod definitions;
mod gnostic;
mod group_version;
mod paths;

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use flate2::Compression;
use pontoon_crd::OpenApi as Dialect;
use pontoon_model::status::Status;
use serde::Serializer;
use serde_json::{Map, Value, json};
use tokio::sync::Mutex;

use crate::{gzip, respond};
use definitions::Definitions;
pub(crate) use definitions::{SCHEMAS, meta_schema_name, referenced_schema, schema_name};
pub(crate) use group_version::GroupVersion;

/// Higher levels take twice as long, and save a few percent.
const LEVEL: Compression = Compression::new(3);

/// The documents that were requested so far.
pub(crate) struct OpenApi {
    version: String,
    /// Each has its own lock, so that `kubectl` does not wait while v2 is built.
    v2: Cache,
    v3: Cache,
}

/// Compressed documents by their name, each with the hash of its kinds.
type Cache = Arc<Mutex<HashMap<String, (String, Bytes)>>>;

/// The encodings of version 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Json,
    Protobuf,
}

impl OpenApi {
    /// The version is part of the documents and of their URLs.
    pub(crate) fn new(version: &str) -> OpenApi {
        OpenApi { version: version.to_owned(), v2: Cache::default(), v3: Cache::default() }
    }

    /// `/openapi/v3`: the index. Forgets the documents that it no longer has.
    pub(crate) fn index(&self, all: &[GroupVersion]) -> Value {
        let entry = |one: &GroupVersion| {
            let (path, hash) = (one.path(), self.hash(std::slice::from_ref(one)));
            let url = format!("/openapi/v3/{path}?hash={hash}");
            (path, json!({"serverRelativeURL": url}))
        };
        let paths: Map<String, Value> = all.iter().map(entry).collect();
        if let Ok(mut documents) = self.v3.try_lock() {
            documents.retain(|path, _| paths.contains_key(path));
        }
        json!({"paths": paths})
    }

    /// A hash of everything from which the document of these group versions is built. It is the
    /// same on all managers.
    pub(crate) fn hash(&self, group_versions: &[GroupVersion]) -> String {
        static BUILT_IN: LazyLock<u64> =
            LazyLock::new(|| hash_of([SCHEMAS, definitions::OWN_SCHEMAS]));
        format!("{:016X}", hash_of((*BUILT_IN, &self.version, group_versions)))
    }

    /// `/openapi/v3/api/v1` and its like, compressed.
    pub(crate) async fn v3(&self, kinds: GroupVersion) -> Result<Bytes, Status> {
        let (hash, info) = (self.hash(std::slice::from_ref(&kinds)), self.info());
        cached(&self.v3, kinds.path(), hash, move || v3(&info, &kinds)).await
    }

    /// `/openapi/v2`, compressed.
    pub(crate) async fn v2(
        &self,
        all: Vec<GroupVersion>,
        encoding: Encoding,
    ) -> Result<Bytes, Status> {
        let (hash, info) = (self.hash(&all), self.info());
        let build = move || v2(&info, &all, encoding);
        cached(&self.v2, format!("{encoding:?}"), hash, build).await
    }

    fn info(&self) -> Value {
        json!({"title": "Kubernetes", "version": self.version})
    }
}

pub(crate) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A document from the cache, or else built and cached, even if its client gives up meanwhile.
async fn cached(
    cache: &Cache,
    name: String,
    hash: String,
    build: impl FnOnce() -> Result<Vec<u8>, Status> + Send + 'static,
) -> Result<Bytes, Status> {
    let mut documents = Arc::clone(cache).lock_owned().await;
    if let Some((_, document)) = documents.get(&name).filter(|(cached, _)| *cached == hash) {
        return Ok(document.clone());
    }
    gzip::off_runtime(move || {
        let document = gzip::compress(&build()?, LEVEL)?;
        documents.insert(name, (hash, document.clone()));
        Ok(document)
    })
    .await
}

fn v3(info: &Value, kinds: &GroupVersion) -> Result<Vec<u8>, Status> {
    let definitions = Definitions::load(Dialect::V3)?;
    let custom = kinds.custom.iter().flat_map(|kind| definitions.of_custom(kind));
    let mut schemas: Map<String, Value> = custom.collect();
    schemas.extend(definitions.used_by(kinds));
    let mut document = json!({"openapi": "3.0.0", "info": info});
    document["paths"] = Value::Object(paths::v3(kinds));
    document["components"]["schemas"] = Value::Object(schemas);
    respond::to_json(&document)
}

/// Custom schemas are decoded one at a time: hundreds would take gigabytes.
fn v2(info: &Value, all: &[GroupVersion], encoding: Encoding) -> Result<Vec<u8>, Status> {
    let definitions = Definitions::load(Dialect::V2)?;
    let custom = all.iter().flat_map(|kinds| &kinds.custom);
    let schemas = definitions.all().chain(custom.flat_map(|kind| definitions.of_custom(kind)));
    let paths = all.iter().flat_map(paths::v2);
    if encoding == Encoding::Protobuf {
        return Ok(gnostic::document(info, paths, schemas));
    }
    let mut json = format!(r#"{{"swagger":"2.0","info":{info},"paths":"#).into_bytes();
    put_object(&mut json, paths)?;
    json.extend_from_slice(br#","definitions":"#);
    put_object(&mut json, schemas)?;
    json.push(b'}');
    Ok(json)
}

fn put_object(
    json: &mut Vec<u8>,
    members: impl Iterator<Item = (String, Value)>,
) -> Result<(), Status> {
    let written = serde_json::Serializer::new(json).collect_map(members);
    written.map_err(|error| Status::internal(format!("write JSON: {error}")))
}

#[cfg(test)]
mod tests;
