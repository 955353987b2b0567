//! Admits the requests for subresources whose objects are not stored.

use futures::future::BoxFuture;
use pontoon_admission::Operation;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use crate::admission::interception::NotStored;
use crate::admission::plugin::BuiltInMutation;
use crate::body::metadata_mut;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::options::WriteOptions;

impl Objects {
    /// Admits a request for a subresource whose object is not stored, such as a `TokenRequest` or
    /// the options of an `exec`. Returns the object, which a plugin may have changed.
    pub fn admit_subresource<'a>(
        &'a self,
        target: ObjectRef<'a>,
        subresource: &'a str,
        operation: Operation,
        mut object: Value,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Value, Status>> {
        Box::pin(async move {
            let options = || match operation {
                Operation::Connect => Value::Null,
                _ => WriteOptions { dry_run, ..WriteOptions::default() }.to_value(operation),
            };
            let Some(plugins) = self.caller.interception(target, subresource, operation, options)
            else {
                return Ok(object);
            };
            let of_subresource = target.resource.subresource(subresource);
            let of_subresource = of_subresource.ok_or_else(Status::no_such_path)?;
            let built_in = NotStored { kind: of_subresource.kind };
            built_in.check(&object)?;
            object["kind"] = json!(of_subresource.kind);
            object["apiVersion"] = match of_subresource.group {
                "" => json!(of_subresource.version),
                group => json!(format!("{group}/{}", of_subresource.version)),
            };
            if operation == Operation::Create {
                let meta = metadata_mut(&mut object);
                meta.insert("name".to_owned(), json!(target.name));
                meta.extend(target.namespace.map(|name| ("namespace".to_owned(), json!(name))));
            }
            plugins.mutate(target.name, Some(&mut object), None, &built_in).await?;
            built_in.set_defaults(&mut object)?;
            plugins.validate(target.name, Some(&object), None).await?;
            Ok(object)
        })
    }
}
