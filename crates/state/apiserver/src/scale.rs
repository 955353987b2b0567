//! The `scale` subresource: the replicas of an object as an autoscaling/v1 Scale.

use futures::future::BoxFuture;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_model::validate;
use pontoon_store::Read;
use serde_json::Value;

use crate::error::{object_error, type_error};
use crate::kind::scale_of;
use crate::kinds::kind_of;
use crate::objects::Objects;

impl Objects {
    /// The Scale of a workload or a custom object.
    pub fn scale<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Value, Status>> {
        Box::pin(async move {
            resource.subresource("scale").ok_or_else(Status::no_such_path)?;
            let object =
                self.storage.load(resource, Some(namespace), name, Read::Linearizable).await?;
            let scale = self.scale_of(&object)?;
            if scale["spec"]["replicas"].is_null() {
                // As in Kubernetes: an autoscaler must not take that for 0.
                let why =
                    format!("the spec replicas field of {resource} \"{name}\" does not exist");
                return Err(Status::internal(why));
            }
            Ok(scale)
        })
    }

    /// The Scale of an object, as the response to an update or patch of its scale.
    pub fn scale_of(&self, object: &Object) -> Result<Value, Status> {
        let (value, _) = object.value_and_managed_fields().map_err(|e| object_error(&e))?;
        scale_of(&*kind_of(&self.storage, object.resource)?, &value)
    }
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
