//! Records warnings as events of the object that they are about.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use jiff::Timestamp;
use pontoon_apiserver::{Objects, WriteOptions};
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::object::{Object, time};
use pontoon_model::resource::EVENTS;
use serde_json::json;

const REASON: &str = "UnsupportedConfiguration";
/// The most events for one write. An object can have a warning for each of its fields.
const EVENTS_MAX: usize = 8;

/// Records each warning once, until its event expires. A failure is only logged.
pub(super) async fn record(objects: &Objects, object: &Object, warnings: &[String]) {
    let meta = &object.meta;
    let namespace = meta.namespace.as_deref().unwrap_or(NAMESPACE_DEFAULT);
    for warning in warnings.iter().take(EVENTS_MAX) {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(warning);
        let name = format!("{}.{hash:x}", meta.uid);
        if objects.get_local(EVENTS, Some(namespace), &name).await.is_ok() {
            continue;
        }
        let now = time(Timestamp::now());
        let event = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"namespace": namespace, "name": name},
            "involvedObject": {
                "apiVersion": object.api_version(),
                "kind": object.resource.kind,
                "namespace": meta.namespace,
                "name": meta.name,
                "uid": meta.uid,
            },
            "type": "Warning",
            "reason": REASON,
            "message": warning,
            "source": {"component": "pontoon-api"},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        });
        let options = WriteOptions::default();
        if let Err(status) = objects.create(EVENTS, Some(namespace), event, &options).await {
            tracing::debug!(status.message, "cannot record a warning as an event");
        }
    }
}
