//! The warnings about Traefik's objects and annotations. They depend on the objects that a route
//! refers to, so they come from the controller that translates the routes.

use std::sync::OnceLock;

use pontoon_model::object::Object;

/// Finds the warnings for an object. It must be quick for other kinds.
pub(crate) type Check = Box<dyn Fn(&Object) -> Vec<String> + Send + Sync>;

/// A server without controllers has no check, and no warnings.
#[derive(Default)]
pub(crate) struct TraefikWarnings(OnceLock<Check>);

impl TraefikWarnings {
    /// Only the first call has an effect.
    pub(crate) fn set(&self, check: Check) {
        drop(self.0.set(check));
    }

    pub(super) fn of(&self, object: &Object) -> Vec<String> {
        self.0.get().map(|check| check(object)).unwrap_or_default()
    }
}
