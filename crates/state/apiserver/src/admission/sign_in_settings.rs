//! The step of admission that guards the settings for signing in. Whoever can name an issuer can
//! sign in as anybody, so the permission to change the namespace `kube-system` is not enough.

use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::{NAMESPACES, Resource};
use pontoon_model::settings::{ALL, Setting};
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use serde_json::Value;

pub(crate) fn applies_to(resource: &Resource, name: &str) -> bool {
    name == NAMESPACE_SYSTEM && resource == NAMESPACES
}

/// Rejects a change of such a setting, unless an administrator makes it.
pub(crate) async fn check(user: &Identity, new: &Value, old: Option<&Value>) -> Result<(), Status> {
    let is_changed = |setting: &Setting| {
        let annotation = setting.annotation();
        let [old, new] = [old.unwrap_or(&Value::Null), new]
            .map(|namespace| &namespace["metadata"]["annotations"][&annotation]);
        old != new
    };
    let changed = ALL.into_iter().filter(Setting::is_of_sign_in).find(is_changed);
    let Some(Setting { name, .. }) = changed.filter(|_| !user.is_master()) else { return Ok(()) };
    let why =
        format!("only administrators (the group system:masters) can change the setting {name}");
    Err(Status::forbidden(NAMESPACES, NAMESPACE_SYSTEM, &why))
}
