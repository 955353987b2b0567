//! The `scale` subresource: the replicas of an object as an autoscaling/v1 Scale.

use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::validate;
use pontoon_store::Read;
use serde_json::{Map, Value, json};

use crate::error::{object_error, type_error};
use crate::kind::{Kind, Replicas};
use crate::objects::Objects;

/// The metadata that a Scale has of its object.
const METADATA: [&str; 5] = ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"];

impl Objects {
    /// The Scale of a workload or a custom object.
    pub async fn scale(
        &self,
        resource: &'static Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Value, Status> {
        resource.subresource("scale").ok_or_else(Status::no_such_path)?;
        let object = self.load(resource, Some(namespace), name, Read::Linearizable).await?;
        let scale = self.scale_of(&object)?;
        if scale["spec"]["replicas"].is_null() {
            // As in Kubernetes: an autoscaler must not take that for 0.
            let why = format!("the spec replicas field of {resource} \"{name}\" does not exist");
            return Err(Status::internal(why));
        }
        Ok(scale)
    }

    /// The Scale of an object, as the response to an update or patch of its scale.
    pub fn scale_of(&self, object: &Object) -> Result<Value, Status> {
        let (value, _) = object.value_and_managed_fields().map_err(|e| object_error(&e))?;
        scale_of(&*self.kind(object.resource)?, &value)
    }
}

/// The Scale of an object.
pub(crate) fn scale_of(kind: &dyn Kind, object: &Value) -> Result<Value, Status> {
    let Replicas { wanted, observed, selector } = kind.replicas(object)?;
    let member = |field: &str| Some((field.to_owned(), object["metadata"].get(field)?.clone()));
    let metadata: Map<String, Value> = METADATA.into_iter().filter_map(member).collect();
    let mut scale = json!({
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": metadata,
        "spec": wanted.map_or_else(|| json!({}), |replicas| json!({"replicas": replicas})),
        "status": {"replicas": observed},
    });
    if !selector.is_empty() {
        scale["status"]["selector"] = Value::String(selector);
    }
    Ok(scale)
}

/// Rejects a body that is not a Scale.
pub(crate) fn check_scale(body: &Value) -> Result<(), Status> {
    let fields = [("apiVersion", "autoscaling/v1"), ("kind", "Scale")];
    for (field, expected) in fields {
        let given = body.get(field).and_then(Value::as_str).unwrap_or_default();
        if !given.is_empty() && given != expected {
            let message =
                format!("the object provided is unrecognized: {field} must be {expected}");
            return Err(Status::bad_request(message));
        }
    }
    validate::create_only("Scale", body).map_err(|e| type_error(&e))
}
