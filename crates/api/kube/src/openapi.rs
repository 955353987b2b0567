//! OpenAPI schemas for `kubectl apply`, `explain` and other tools: v3 for each group version, and
//! v2 for all. They are built from `definitions.json` and `own_kinds.json` on first use.

mod definitions;
mod paths;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use pontoon_model::resource::ResourceRegistry;
use pontoon_model::status::Status;
use serde_json::{Map, Value, json};

use crate::discovery;
use crate::respond;
use definitions::Definitions;
pub(crate) use definitions::{SCHEMAS, meta_schema_name, schema_name};

/// The encoded documents that were requested so far.
pub(crate) struct OpenApi {
    version: String,
    cache: Mutex<CachedDocuments>,
}

/// Documents by their group version.
#[derive(Default)]
struct CachedDocuments {
    /// The registry that they describe.
    registry: ResourceRegistry,
    documents: BTreeMap<String, Bytes>,
}

impl OpenApi {
    /// The version is part of the documents and of their URLs.
    pub(crate) fn new(version: &str) -> OpenApi {
        OpenApi { version: version.to_owned(), cache: Mutex::default() }
    }

    /// `/openapi/v3`: the index.
    pub(crate) fn index(&self, registry: &ResourceRegistry) -> Value {
        let (mut paths, hash) = (Map::new(), self.hash(registry));
        for group in discovery::group_names(registry) {
            for version in discovery::versions_of(registry, group) {
                let path = match group {
                    "" => format!("api/{version}"),
                    group => format!("apis/{group}/{version}"),
                };
                let url = format!("/openapi/v3/{path}?hash={hash}");
                paths.insert(path, json!({"serverRelativeURL": url}));
            }
        }
        json!({"paths": paths})
    }

    /// A hash of everything from which the documents are built.
    pub(crate) fn hash(&self, registry: &ResourceRegistry) -> String {
        let mut hasher = DefaultHasher::new();
        [SCHEMAS, definitions::OWN_SCHEMAS].hash(&mut hasher);
        self.version.hash(&mut hasher);
        for resource in registry.iter().filter(|resource| resource.is_custom) {
            resource.head.hash(&mut hasher);
        }
        format!("{:016X}", hasher.finish())
    }

    /// `/openapi/v3/api/v1` and its like.
    pub(crate) fn v3(
        &self,
        registry: &ResourceRegistry,
        group: &str,
        version: &str,
    ) -> Result<Bytes, Status> {
        self.cached(registry, discovery::group_version(group, version), || {
            let definitions = Definitions::load(registry, "#/components/schemas/")?;
            let schemas = definitions.of_group_version(registry, group, version);
            Ok(json!({
                "openapi": "3.0.0",
                "info": self.info(),
                "paths": paths::v3(registry, group, version),
                "components": {"schemas": schemas},
            }))
        })
    }

    /// `/openapi/v2`.
    pub(crate) fn v2(&self, registry: &ResourceRegistry) -> Result<Bytes, Status> {
        // No group version has this name.
        self.cached(registry, "v2/all".to_owned(), || {
            let definitions = Definitions::load(registry, "#/definitions/")?;
            Ok(json!({
                "swagger": "2.0",
                "info": self.info(),
                "paths": paths::v2(registry),
                "definitions": definitions.all(),
            }))
        })
    }

    /// `/openapi/v2` as protobuf, to which `kubectl` falls back for kinds that v3 does not have.
    /// The document is empty, because v3 has all kinds.
    pub(crate) fn v2_protobuf(&self) -> Vec<u8> {
        let title = protobuf_field(1, b"Kubernetes");
        let version = protobuf_field(2, self.version.as_bytes());
        let swagger = protobuf_field(1, b"2.0");
        let info = protobuf_field(2, &[title, version].concat());
        [swagger, info].concat()
    }

    fn info(&self) -> Value {
        json!({"title": "Kubernetes", "version": self.version})
    }

    /// A document from the cache, or else built and cached.
    fn cached(
        &self,
        registry: &ResourceRegistry,
        key: String,
        build: impl FnOnce() -> Result<Value, Status>,
    ) -> Result<Bytes, Status> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if !cache.registry.ptr_eq(registry) {
            *cache = CachedDocuments { registry: registry.clone(), documents: BTreeMap::new() };
        }
        if let Some(bytes) = cache.documents.get(&key) {
            return Ok(bytes.clone());
        }
        let bytes = Bytes::from(respond::to_json(&build()?)?);
        cache.documents.insert(key, bytes.clone());
        Ok(bytes)
    }
}

/// A length-delimited protobuf field.
fn protobuf_field(number: u8, content: &[u8]) -> Vec<u8> {
    const LENGTH_DELIMITED: u8 = 2;
    let mut field = vec![number << 3 | LENGTH_DELIMITED];
    let mut length = content.len();
    while length >= 0x80 {
        field.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    field.push(length as u8);
    field.extend_from_slice(content);
    field
}

#[cfg(test)]
mod tests;
