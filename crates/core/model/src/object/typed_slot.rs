//! Carries the typed value of a new object from its validation to the cache of the same manager,
//! which then need not decode the object again.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::resource::Typed;

type AnyKind = Box<dyn Any + Send>;

/// A typed object, until it is taken. Clones share it. Empty by default.
#[derive(Clone, Debug, Default)]
pub struct TypedSlot(Option<Arc<Mutex<Option<AnyKind>>>>);

impl TypedSlot {
    pub(crate) fn new<K: Typed>(mut object: K) -> Self {
        // What is decoded from the store has neither.
        let metadata = object.metadata_mut();
        (metadata.self_link, metadata.managed_fields) = (None, None);
        Self(Some(Arc::new(Mutex::new(Some(Box::new(object))))))
    }

    pub fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|slot| slot.lock().is_none())
    }

    pub(super) fn take<K: Typed>(&self) -> Option<K> {
        let object = self.0.as_ref()?.lock().take()?;
        object.downcast().ok().map(|object| *object)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use crate::object::Object;
    use crate::resource::PODS;
    use crate::validate;

    #[test]
    fn a_validated_pod_is_taken_once_and_equals_the_decoded_pod() {
        let value = json!({
            "metadata": {"name": "a", "selfLink": "/a"},
            "spec": {"containers": [{"name": "c", "image": "i"}]},
        });
        let (_, slot) = validate::create_typed(PODS, &value).unwrap();
        let object = Object::from_value(PODS, value, 0).unwrap().with_typed(slot.clone());
        let stored = object.as_stored(&object.stored(), 7).unwrap();
        assert!(!slot.is_empty());

        for _ in 0..2 {
            let pod: Pod = stored.typed_to_keep().unwrap();
            assert!(slot.is_empty());
            assert_eq!(pod, stored.typed().unwrap());
            assert_eq!(pod.metadata.resource_version.as_deref(), Some("7"));
            assert_eq!(pod.spec.unwrap().containers.capacity(), 1);
        }
    }
}
