//! Completes what a version records about its environment. Pure.

use pontoon_stack_types::Stack;

/// Records who has deployed a checkout. Later writes resend that name with the version.
pub(super) fn record_user(new: &mut Stack, user: &str) {
    let checkout = new.spec.version.origin.as_mut().and_then(|origin| origin.checkout.as_mut());
    if let Some(checkout) = checkout.filter(|checkout| checkout.user.is_empty()) {
        user.clone_into(&mut checkout.user);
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
    fn a_checkout_keeps_its_first_user() {
        let mut stack = stack(&json!({"version": {"origin": {"checkout": {"id": "1"}}}}));
        record_user(&mut stack, "ann");
        record_user(&mut stack, "bob");
        assert_eq!(stack.spec.version.checkout().unwrap().user, "ann");
    }
}
