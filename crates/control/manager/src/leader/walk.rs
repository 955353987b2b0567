//! A walk over all objects of the cache in steps, between which the cache may change.

use pontoon_cache::{Cache, CacheChange, Key};

#[derive(Default)]
pub(super) struct Walk {
    /// The last key that was visited; `None` before the first object.
    position: Option<Key>,
    goal: Goal,
}

#[derive(Default)]
enum Goal {
    #[default]
    Reached,
    /// The last object. With a key, the walk then begins again and goes up to that key.
    End(Option<Key>),
    UpTo(Key),
}

impl Walk {
    /// Visits every object from now on. A walk that is under way goes once around from its
    /// position, so that many requests neither starve the last objects nor add up.
    pub(super) fn request(&mut self) {
        self.goal = Goal::End(self.position.clone());
    }

    pub(super) fn is_under_way(&self) -> bool {
        !matches!(self.goal, Goal::Reached)
    }

    /// The next objects, as if they had just been added.
    pub(super) fn step(&mut self, cache: &Cache, limit: usize) -> Vec<CacheChange> {
        if !self.is_under_way() {
            return Vec::new();
        }

        let changes = cache.changes_after(self.position.as_ref(), limit);
        self.position = changes.get(limit - 1).map(|change| change.key.clone());
        match (&self.goal, &self.position) {
            (Goal::End(Some(start)), None) => self.goal = Goal::UpTo(start.clone()),
            (Goal::UpTo(start), Some(position)) if position >= start => *self = Self::default(),
            (_, None) => *self = Self::default(),
            (_, Some(_)) => {}
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::object::Object;
    use pontoon_model::resource::{NAMESPACES, NODES};
    use serde_json::json;

    use super::*;

    #[test]
    fn every_object_is_visited_once_after_the_last_request() {
        let mut cache = Cache::default();
        for (resource, name) in [NODES, NAMESPACES].into_iter().cycle().zip('a'..='g') {
            let body = json!({"metadata": {"name": name, "uid": name}});
            let object = Object::from_value(resource, body, 1).unwrap();
            cache.apply(resource, None, &name.to_string(), Some(object)).unwrap();
        }

        for earlier_steps in 0..6 {
            let mut walk = Walk::default();
            walk.request();
            for _ in 0..earlier_steps {
                walk.step(&cache, 2);
            }

            walk.request();
            let visited = (0..20).flat_map(|_| walk.step(&cache, 2));
            let mut names = Vec::from_iter(visited.map(|change| change.key.name));
            names.sort();
            assert_eq!(names.concat(), "abcdefg", "after {earlier_steps} steps");
        }
    }
}
