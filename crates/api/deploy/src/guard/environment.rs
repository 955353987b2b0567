//! Completes what a version records about its environment. Pure.

use pontoon_stack_types::Stack;

/// Records who has deployed a checkout. Later writes resend that name with the version.
pub(super) fn record_user(new: &mut Stack, user: &str) {
    let checkout = new.spec.version.origin.as_mut().and_then(|origin| origin.checkout.as_mut());
    if let Some(checkout) = checkout.filter(|checkout| checkout.user.is_empty()) {
        user.clone_into(&mut checkout.user);
    }
}

/// An older stack starts to pass all its variables to `env_file: .env` when somebody changes them.
/// Only a rollback undoes that.
pub(super) fn extend_env_file(old: Option<&Stack>, new: &mut Stack) {
    let new = &mut new.spec;
    let Some(old) = old.map(|old| &old.spec) else {
        new.version.extends_env_file = true;
        return;
    };
    if new.rollback_to.is_none() || new.request == old.request {
        new.version.extends_env_file |=
            old.version.extends_env_file || old.version.variables != new.version.variables;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn stack(spec: &Value) -> Stack {
        serde_json::from_value(json!({ "spec": spec })).unwrap()
    }

    #[test]
    fn an_older_stack_changes_only_with_its_variables() {
        let older = json!({"version": {}});
        let newer = json!({"version": {"extendsEnvFile": true}});
        for (old, new, expected) in [
            (&older, json!({"request": "again", "version": {}}), false),
            (&older, json!({"version": {"variables": {"A": "1"}}}), true),
            (&newer, json!({"version": {}}), true),
            (&newer, json!({"request": "back", "rollbackTo": 1, "version": {}}), false),
        ] {
            let mut written = stack(&new);
            extend_env_file(Some(&stack(old)), &mut written);
            assert_eq!(written.spec.version.extends_env_file, expected, "{new}");
        }
    }

    #[test]
    fn a_checkout_keeps_its_first_user() {
        let mut stack = stack(&json!({"version": {"origin": {"checkout": {"id": "1"}}}}));
        record_user(&mut stack, "ann");
        record_user(&mut stack, "bob");
        assert_eq!(stack.spec.version.checkout().unwrap().user, "ann");
    }
}
