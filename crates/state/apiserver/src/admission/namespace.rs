//! Admission of new objects by their namespace.

use pontoon_model::object::Object;
use pontoon_model::resource::{NAMESPACES, Resource};
use pontoon_model::status::Status;
use pontoon_store::Read;

use crate::storage::Storage;

/// Checks that the namespace of a new object exists and is not terminating. Returns it,
/// which must be unchanged when the object is written; `None` for cluster-scoped objects.
/// `name` is that of the object, for errors.
pub(crate) async fn check_namespace(
    storage: &Storage,
    resource: &'static Resource,
    namespace: Option<&str>,
    name: &str,
    read: Read,
) -> Result<Option<Object>, Status> {
    let Some(namespace) = namespace.filter(|_| resource.namespaced) else { return Ok(None) };
    let object = match storage.load(NAMESPACES, None, namespace, read).await {
        // This member's copy of the store may be stale.
        Err(status) if status.is_not_found() && read == Read::Local => {
            storage.load(NAMESPACES, None, namespace, Read::Linearizable).await?
        }
        result => result?,
    };
    if object.meta.is_terminating() {
        return Err(Status::namespace_terminating(resource, name, namespace));
    }
    Ok(Some(object))
}
