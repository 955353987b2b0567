//! Objects in the form in which a cache keeps them, perhaps by the hundred thousand.

use std::sync::Arc;

use bytes::Bytes;

use super::{BadObject, Json, Object, TypedSlot};
use crate::resource::Typed;

impl Object {
    /// The same object with its typed value, which was decoded from the same JSON value.
    #[must_use]
    pub fn with_typed(self, typed: TypedSlot) -> Self {
        Self { json: Arc::new(Json { typed, ..Json::new(self.stored()) }), ..self }
    }

    /// [`Object::from_stored`] without decoding; `None` unless `stored` is this object's JSON.
    pub fn as_stored(&self, stored: &Bytes, revision: u64) -> Option<Self> {
        (self.json.stored == *stored).then(|| {
            let json = Json { typed: self.json.typed.clone(), ..Json::new(stored.clone()) };
            Self { json: Arc::new(json), ..self.clone() }.at(revision)
        })
    }

    /// [`Object::typed`] without spare capacity. A list that is decoded from text has room for at
    /// least four items, and a container or a volume takes about 2 kB.
    pub fn typed_to_keep<K: Typed + Clone>(&self) -> Result<K, BadObject> {
        let Some(mut typed) = self.json.typed.take::<K>() else {
            return self.typed().map(|decoded| K::clone(&decoded));
        };
        typed.metadata_mut().resource_version = self.resource_version();
        debug_assert_eq!(typed.to_json_text().get(), self.typed::<K>()?.to_json_text().get());
        Ok(typed)
    }

    /// The same object, which does not keep alive what its clones derive, such as the copy of the
    /// JSON that watchers get.
    #[must_use]
    pub fn detached(self) -> Self {
        let (layout, is_outdated) = (self.json.layout.clone(), self.json.is_outdated);
        Self { json: Arc::new(Json { layout, is_outdated, ..Json::new(self.stored()) }), ..self }
    }
}

/// Removes the spare capacity of a list. After `shrink_to_fit`, the allocator would keep a block of
/// which half is used.
pub(super) fn fit<T>(list: &mut Vec<T>) {
    if list.capacity() > list.len() {
        let mut exact = Vec::with_capacity(list.len());
        exact.append(list);
        *list = exact;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::resource::PODS;

    #[test]
    fn a_detached_object_does_not_keep_the_json_of_watchers() {
        let watched = Object::from_value(PODS, json!({"metadata": {"name": "a"}}), 1).unwrap();
        let kept = watched.clone().detached();
        let served = watched.json();
        assert_eq!(kept, watched);

        drop(watched);
        assert!(served.is_unique());
    }
}
