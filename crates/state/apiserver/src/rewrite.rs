//! Changes how an object is stored, for migrations.

use futures::future::BoxFuture;
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use serde_json::Value;

use crate::allocation::AllocationChanges;
use crate::error::object_error;
use crate::object_ref::ObjectRef;
use crate::objects::Objects;
use crate::writer::{FirstVersion, ObjectWrite, at_once};

/// Edits an object's JSON, which has no `managedFields`.
type Convert<'c> = &'c (dyn Fn(&mut Value) -> Result<(), Status> + Sync);

impl Objects {
    /// Changes any part of an object without validation and admission, and keeps its generation.
    /// After a concurrent write, `convert` gets the newer version. It must not change the name,
    /// or allocated addresses and ports.
    pub fn rewrite<'a>(
        &'a self,
        object: &'a Object,
        convert: Convert<'a>,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(async move {
            let decide = move |current: &Object| {
                let (mut value, managed_fields) =
                    current.value_and_managed_fields().map_err(|e| object_error(&e))?;
                convert(&mut value)?;
                Ok(ObjectWrite::Put(value, managed_fields, AllocationChanges::default()))
            };
            let first = FirstVersion::Cached(object.clone());
            let dry_run = false;
            self.writer().change(ObjectRef::of(object), first, dry_run, at_once(decide)).await
        })
    }
}
