//! The steps of admission that read LimitRanges and classes: defaults and limits of a namespace,
//! and what pods and Ingresses get from their classes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::LimitRange;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use pontoon_model::names::{ANNOTATION_DEFAULT_INGRESS_CLASS, ANNOTATION_INGRESS_CLASS};
use pontoon_model::object::{Object, newest_marked};
use pontoon_model::priority::{PodPriority, SystemClass};
use pontoon_model::resource::{
    INGRESS_CLASSES, LIMIT_RANGES, PODS, PRIORITY_CLASSES, RUNTIME_CLASSES, Resource, Typed,
};
use pontoon_model::runtime_class;
use pontoon_model::status::Status;
use pontoon_store::{KeyValue, Range, Read};
use serde_json::Value;

use crate::error::{object_error, read_error};
use crate::storage::Storage;

/// Gives a new object the defaults of its namespace's LimitRanges.
pub(crate) async fn set_default_limits(
    storage: &Storage,
    resource: &Resource,
    object: &mut Value,
) -> Result<(), Status> {
    if let Some(ranger) = resource.limit_ranger {
        let ranges = limit_ranges(storage, object).await?;
        (ranger.set_defaults)(&ranges, object);
    }
    Ok(())
}

/// Rejects an object that is outside its namespace's LimitRanges.
pub(crate) async fn check_limits(
    storage: &Storage,
    resource: &Resource,
    name: &str,
    object: &Value,
) -> Result<(), Status> {
    let Some(ranger) = resource.limit_ranger else { return Ok(()) };
    let ranges = limit_ranges(storage, object).await?;
    ranger.check(&ranges, object).map_err(|why| Status::forbidden(resource, name, &why))
}

/// Gives a new pod the priority of its class.
pub(crate) async fn set_priority(
    storage: &Storage,
    name: &str,
    pod: &mut Value,
) -> Result<(), Status> {
    let class = pod["spec"]["priorityClassName"].as_str();
    let priority = priority(storage, name, class.unwrap_or_default()).await?;
    priority.apply(pod).map_err(|why| Status::forbidden(PODS, name, &why))
}

/// The limit ranges of an object's namespace.
async fn limit_ranges(storage: &Storage, object: &Value) -> Result<Vec<LimitRange>, Status> {
    let namespace = object["metadata"]["namespace"].as_str();
    let ranges = storage.load_all(LIMIT_RANGES, namespace, Read::Local).await?;
    ranges.objects.iter().map(typed).collect()
}

/// The priority that a new pod gets from this class, or from the default one if it names none.
async fn priority(storage: &Storage, pod: &str, class: &str) -> Result<PodPriority, Status> {
    if class.is_empty() {
        let default = default_classes(storage).await?.into_iter().min_by_key(|class| class.value);
        return Ok(default.as_ref().map(PodPriority::from).unwrap_or_default());
    }
    if let Some(class) = SystemClass::find(class) {
        return Ok(PodPriority::from(class));
    }
    match load_class(storage, PRIORITY_CLASSES, class).await {
        Ok(class) => typed::<PriorityClass>(&class).map(|class| PodPriority::from(&class)),
        Err(status) if status.is_not_found() => {
            let why = format!("no PriorityClass with name {class} was found");
            Err(Status::forbidden(PODS, pod, &why))
        }
        Err(status) => Err(status),
    }
}

/// Loads a class that an object names.
async fn load_class(
    storage: &Storage,
    resource: &'static Resource,
    name: &str,
) -> Result<Object, Status> {
    match storage.load(resource, None, name, Read::Local).await {
        // This member's copy of the store may be stale.
        Err(status) if status.is_not_found() => {
            storage.load(resource, None, name, Read::Linearizable).await
        }
        found => found,
    }
}

/// Gives a new pod the overhead, the node selector and the tolerations of its RuntimeClass.
pub(crate) async fn apply_runtime_class(
    storage: &Storage,
    name: &str,
    pod: &mut Value,
) -> Result<(), Status> {
    let forbidden = |why: String| Status::forbidden(PODS, name, &why);
    let class = pod["spec"]["runtimeClassName"].as_str().unwrap_or_default();
    if class.is_empty() {
        return runtime_class::apply(None, pod).map_err(forbidden);
    }
    let class = match load_class(storage, RUNTIME_CLASSES, class).await {
        Err(status) if status.is_not_found() => {
            return Err(forbidden(format!("pod rejected: RuntimeClass \"{class}\" not found")));
        }
        found => found?.value().map_err(|e| object_error(&e))?,
    };
    runtime_class::apply(Some(&class), pod).map_err(forbidden)
}

/// Gives an Ingress without a class the default one, if there is one.
pub(crate) async fn set_ingress_class(
    storage: &Storage,
    ingress: &mut Value,
) -> Result<(), Status> {
    let annotations = &ingress["metadata"]["annotations"];
    if !annotations[ANNOTATION_INGRESS_CLASS].is_null()
        || !ingress["spec"]["ingressClassName"].is_null()
    {
        return Ok(());
    }
    let classes = storage.load_all(INGRESS_CLASSES, None, Read::Linearizable).await?.objects;
    let classes = classes.iter().map(|class| &*class.meta);
    if let Some(class) = newest_marked(classes, &[ANNOTATION_DEFAULT_INGRESS_CLASS])
        && let Some(Value::Object(spec)) = ingress.get_mut("spec")
    {
        spec.insert("ingressClassName".to_owned(), class.into());
    }
    Ok(())
}

/// Rejects a second default class.
pub(crate) async fn check_default_class(
    storage: &Storage,
    name: &str,
    class: &Value,
) -> Result<(), Status> {
    if class["globalDefault"] != true {
        return Ok(());
    }
    let classes = default_classes(storage).await?;
    let mut names = classes.iter().filter_map(|class| class.metadata.name.as_deref());
    match names.find(|other| *other != name) {
        None => Ok(()),
        Some(other) => {
            let why = format!(
                "PriorityClass {other} is already marked as default. Only one default can exist"
            );
            Err(Status::forbidden(PRIORITY_CLASSES, name, &why))
        }
    }
}

/// The default classes: at most one, unless two were created concurrently.
async fn default_classes(storage: &Storage) -> Result<Vec<PriorityClass>, Status> {
    let range = Range::prefix(PRIORITY_CLASSES.prefix(None));
    let classes = storage.store().range(range, Read::Local).await.map_err(|e| read_error(&e))?;
    // Most do not have the field: do not decode them for each new pod.
    let has_field = |class: &&Arc<KeyValue>| {
        String::from_utf8_lossy(&class.value).contains("\"globalDefault\"")
    };
    let mut defaults = Vec::new();
    for class in classes.kvs.iter().filter(has_field) {
        defaults.push(typed::<PriorityClass>(&storage.decode(PRIORITY_CLASSES, class)?)?);
    }
    defaults.retain(|class| class.global_default == Some(true));
    Ok(defaults)
}

fn typed<K: Typed>(object: &Object) -> Result<K, Status> {
    object.typed().map_err(|e| object_error(&e))
}
