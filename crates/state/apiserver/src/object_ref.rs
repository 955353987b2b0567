//! [`ObjectRef`], the target of a request.

use pontoon_model::object::Object;
use pontoon_model::resource::Resource;

/// Identifies an object.
#[derive(Clone, Copy, Debug)]
pub struct ObjectRef<'t> {
    pub resource: &'static Resource,
    pub namespace: Option<&'t str>,
    pub name: &'t str,
}

impl<'t> ObjectRef<'t> {
    pub(crate) fn of(object: &'t Object) -> Self {
        let meta = &object.meta;
        Self { resource: object.resource, namespace: meta.namespace.as_deref(), name: &meta.name }
    }
}
