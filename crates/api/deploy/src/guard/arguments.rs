//! Refuses the arguments of `deploy --image` while the previous release may become the leader,
//! because it would run the image without them. Pure.

use pontoon_stack_types::Stack;

const ARGUMENTS_PROTOCOL: u32 = 11;

pub(super) fn check(stack: &Stack, protocol: u32) -> Result<(), &'static str> {
    let has_arguments = stack.spec.version.app.as_ref().is_some_and(|app| !app.args.is_empty());
    if has_arguments && protocol < ARGUMENTS_PROTOCOL {
        return Err(
            "arguments for --image are available one hour after all managers are upgraded; \
                    until then, set `command` in a Compose file",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn arguments_wait_for_the_new_protocol() {
        let stack = |args: &[&str]| -> Stack {
            let app = json!({"image": "a", "args": args});
            serde_json::from_value(json!({"spec": {"version": {"app": app}}})).unwrap()
        };
        assert!(check(&stack(&["serve"]), 10).is_err());
        assert!(check(&stack(&["serve"]), 11).is_ok());
        assert!(check(&stack(&[]), 10).is_ok());
    }
}
