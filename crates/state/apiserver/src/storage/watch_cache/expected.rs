//! The objects that this manager is creating. When the store reports them, they need no decoding.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use pontoon_model::object::Object;
use pontoon_store::KeyValue;

/// Further and larger objects are decoded from the store, like those of other managers.
const OBJECTS_MAX: usize = 512;
const OBJECT_BYTES_MAX: usize = 16 << 10;

/// New objects by their keys in the store.
#[derive(Default)]
pub(crate) struct ExpectedObjects(Mutex<HashMap<Bytes, Object>>);

impl ExpectedObjects {
    pub(crate) fn add(&self, object: &Object) {
        let key = Bytes::from(object.key());
        let mut objects = self.0.lock();
        if objects.len() < OBJECTS_MAX && object.stored().len() <= OBJECT_BYTES_MAX {
            objects.insert(key, object.clone());
        }
    }

    /// The object in this value, if exactly that was expected.
    pub(super) fn take(&self, kv: &KeyValue) -> Option<Object> {
        let expected = self.0.lock().remove(&kv.key)?;
        expected.as_stored(&kv.value, kv.mod_revision)
    }

    /// Forgets all objects, because those of failed writes are never taken.
    pub(super) fn clear(&self) {
        *self.0.lock() = HashMap::new();
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::PODS;
    use serde_json::json;

    use super::*;

    fn pod(name: &str, uid: &str) -> Object {
        let metadata = json!({"namespace": "n", "name": name, "uid": uid});
        Object::from_value(PODS, json!({ "metadata": metadata }), 0).unwrap()
    }

    fn stored(object: &Object) -> KeyValue {
        let (key, value) = (object.key().into(), object.stored());
        KeyValue { key, value, create_revision: 7, mod_revision: 7, version: 1, lease: 0 }
    }

    #[test]
    fn the_loser_of_a_race_for_a_name_is_not_taken_for_the_winner() {
        let (expected, ours) = (ExpectedObjects::default(), pod("a", "ours"));
        expected.add(&ours);
        assert_eq!(expected.take(&stored(&pod("a", "theirs"))), None);

        expected.add(&ours);
        assert_eq!(expected.take(&stored(&ours)), Some(ours.clone().at(7)));
        assert_eq!(expected.take(&stored(&ours)), None);
    }

    #[test]
    fn failed_writes_use_bounded_memory() {
        let expected = ExpectedObjects::default();
        expected.add(&pod("large", &"x".repeat(OBJECT_BYTES_MAX)));
        assert!(expected.0.lock().is_empty());

        (0..=OBJECTS_MAX).for_each(|number| expected.add(&pod(&number.to_string(), "")));
        assert_eq!(expected.0.lock().len(), OBJECTS_MAX);
    }
}
